//! Type annotations, which are checked when a value is bound or returned.

use crate::builtins::{self, TestFn};
use crate::error::{Result, error};
use crate::memory::Charge;
use crate::meter::{Meter, Metered as _};
use crate::namespace::Namespaces;
use crate::value::{Map, Text, Value};

/// The named types, with the built-in predicates that define them.
const NAMED: [(&str, &str); 19] = [
    ("Any", "any?"),
    ("Bool", "boolean?"),
    ("Char", "char?"),
    ("Float", "float?"),
    ("Fn", "ifn?"),
    ("Int", "integer?"),
    ("Keyword", "keyword?"),
    ("List", "list?"),
    ("Map", "map?"),
    ("Nil", "nil?"),
    ("Number", "number?"),
    ("Ratio", "rational?"),
    ("Decimal", "decimal?"),
    ("Result", "any?"),
    ("Set", "set?"),
    ("String", "string?"),
    ("Symbol", "symbol?"),
    ("Unit", "nil?"),
    ("Vector", "vector?"),
];

/// A type, with the description of the value that must have it.
#[derive(Debug)]
pub(crate) struct Annotation {
    /// The pattern that binds the value, or `None` for the result of a function.
    pub(crate) subject: Option<Value>,
    pub(crate) form: Value,
    pub(crate) expected: Type,
}

impl Annotation {
    pub(crate) fn accepts(&self, value: &Value, meter: &mut Meter) -> Result<bool> {
        self.expected.accepts(value, meter)
    }

    pub(crate) fn check(&self, value: &Value, meter: &mut Meter) -> Result<()> {
        if self.accepts(value, meter)? {
            return Ok(());
        }
        let subject =
            self.subject.as_ref().map_or_else(|| "the result".to_owned(), Value::to_string);
        Err(error!(Type, "{subject} must have the type {}, but is {value}", self.form))
    }
}

/// A set of values.
#[derive(Debug)]
pub(crate) struct Type {
    shape: Shape,
    /// The types of the components. Each shape describes their order.
    parts: Vec<Type>,
    _charge: Charge,
}

#[derive(Debug)]
enum Shape {
    Predicate(TestFn),
    /// One of the elements of a set.
    Member(Map),
    /// A list or a vector of the only part.
    Sequence,
    /// A map or a set, from the first part to the second.
    Entries(TestFn),
    /// A map that has one part for each of these keys. A missing key counts as `nil`.
    Record(Map),
    /// A value of any part.
    Union,
    /// An error of the first part, or a success of the second.
    Result,
}

impl Type {
    pub(crate) fn parse(form: &Value, names: &Namespaces, meter: &mut Meter) -> Result<Self> {
        let mut parse_all = |shape, forms: &mut dyn Iterator<Item = &Value>| {
            let parts = forms.map(|form| meter.nested(|meter| Self::parse(form, names, meter)));
            Ok(Self::new(shape, parts.collect::<Result<_>>()?))
        };
        let is_arrow = |form: &Value| form.is_marker("->");
        match form {
            Value::Nil => Ok(Self::predicate("nil?")),
            Value::Symbol(symbol) => {
                Self::named(&symbol.text, names).map_err(|error| error.at(form.location()))
            }
            Value::Vector(vector) if vector.len() == 1 => {
                parse_all(Shape::Sequence, &mut vector.elements())
            }
            Value::Vector(vector)
                if vector.get(vector.len().wrapping_sub(2)).is_some_and(is_arrow) =>
            {
                Ok(Self::predicate("ifn?"))
            }
            Value::Set(set) if set.len() == 1 => {
                parse_all(Shape::Entries(builtins::predicate("set?")), &mut set.flatten())
            }
            // Keywords sort before all forms that are types, except `nil`.
            Value::Map(map) if matches!(map.flatten().next(), Some(Value::Keyword(_))) => {
                parse_all(Shape::Record(map.clone()), &mut map.entries().map(|(_, form)| form))
            }
            Value::Map(map) if map.len() == 1 => {
                parse_all(Shape::Entries(builtins::predicate("map?")), &mut map.flatten())
            }
            Value::List(list) if list.first().is_some_and(|head| head.is_marker("or")) => {
                parse_all(Shape::Union, &mut list.elements().skip(1))
            }
            _ => Err(error!(Compile, "{form} is not a type").at(form.location())),
        }
    }

    pub(crate) fn accepts(&self, value: &Value, meter: &mut Meter) -> Result<bool> {
        let parts = self.parts.iter();
        match (&self.shape, value) {
            (Shape::Predicate(test), _) => Ok(test(value)),
            (Shape::Member(set), _) => Ok(set.get(value, meter)?.is_some()),
            (Shape::Sequence, _) => match value.elements() {
                Some(elements) => {
                    any(parts.cycle().zip(elements), false, meter).map(|found| !found)
                }
                None => Ok(false),
            },
            (Shape::Entries(is_kind), Value::Map(map) | Value::Set(map)) if is_kind(value) => {
                Ok(!any(parts.cycle().zip(map.flatten()), false, meter)?)
            }
            (Shape::Record(fields), Value::Map(map)) => {
                for (part, (key, _)) in parts.zip(fields.entries()) {
                    let field = map.get(key, meter)?.unwrap_or(&Value::Nil);
                    if !meter.nested(|meter| part.accepts(field, meter))? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            (Shape::Union, _) => any(parts.map(|part| (part, value)), true, meter),
            (Shape::Result, _) => match builtins::as_result(value) {
                Some(Err(error)) => self.parts[0].accepts(error, meter),
                Some(Ok(success)) => self.parts[1].accepts(success, meter),
                None => Ok(false),
            },
            _ => Ok(false),
        }
    }

    fn named(symbol: &Text, names: &Namespaces) -> Result<Self> {
        let name = symbol.split_name().1;
        if let Some((error, success)) = symbol.split_once('!') {
            let (error, success) =
                (Self::named(&error.into(), names)?, Self::named(&success.into(), names)?);
            // `Result!T` allows any error.
            let error =
                if matches!(error.shape, Shape::Result) { Self::predicate("any?") } else { error };
            return Ok(Self::new(Shape::Result, vec![error, success]));
        }
        match (NAMED.iter().find(|(known, _)| *known == name), names.value(symbol)) {
            (Some(("Result", _)), _) => {
                Ok(Self::new(Shape::Result, vec![Self::predicate("any?"), Self::predicate("any?")]))
            }
            (Some((_, predicate)), _) => Ok(Self::predicate(predicate)),
            // A single lowercase letter is a type variable.
            _ if name.len() == 1 && name.starts_with(char::is_lowercase) => {
                Ok(Self::predicate("any?"))
            }
            (_, Some(Value::Set(set))) => Ok(Self::new(Shape::Member(set.clone()), Vec::new())),
            _ => Err(error!(Compile, "unknown type {symbol}")),
        }
    }

    fn predicate(name: &str) -> Self {
        Self::new(Shape::Predicate(builtins::predicate(name)), Vec::new())
    }

    fn new(shape: Shape, parts: Vec<Self>) -> Self {
        Self { shape, parts, _charge: Charge::default() }
    }
}

impl Drop for Type {
    fn drop(&mut self) {
        crate::memory::release(std::mem::take(&mut self.parts));
    }
}

/// Returns whether the check of any value against its type has this outcome.
fn any<'a>(
    pairs: impl Iterator<Item = (&'a Type, &'a Value)>,
    outcome: bool,
    meter: &mut Meter,
) -> Result<bool> {
    for (expected, value) in pairs {
        if meter.nested(|meter| expected.accepts(value, meter))? == outcome {
            return Ok(true);
        }
    }
    Ok(false)
}
