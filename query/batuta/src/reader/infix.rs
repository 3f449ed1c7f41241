//! Translates Sulise's infix profile to prefix forms.
//!
//! The infix syntax has the same tokens and brackets as the prefix syntax, so the ordinary reader reads it. This module then
//! regroups the elements of each list by the precedence of its operators. Macros see only the result.

use crate::error::{Location, Result, error};
use crate::memory::Cells;
use crate::meter::{Meter, Metered};
use crate::value::{List, Map, Symbol, Value};

/// The binary operators, from the lowest precedence to the highest. All associate to the left.
const TIERS: [&[&str]; 6] = [
    &["|>"],
    &["or"],
    &["and"],
    &["==", "!=", "<", "<=", ">", ">="],
    &["+", "-"],
    &["*", "/", "%"],
];

/// Translates a sequence of operands and operators.
pub(crate) fn translate(
    forms: &[Value],
    location: Option<&Location>,
    meter: &mut Meter,
) -> Result<Value> {
    Translator { location, meter }.group(forms).map_err(|error| error.at(location))
}

struct Translator<'a> {
    location: Option<&'a Location>,
    meter: &'a mut Meter,
}

impl Metered for Translator<'_> {
    fn meter(&mut self) -> &mut Meter {
        self.meter
    }
}

impl Translator<'_> {
    /// Translates the contents of parentheses. `f a $ b` stands for `f a (b)`.
    fn group(&mut self, forms: &[Value]) -> Result<Value> {
        self.meter.charge(forms.len())?;
        if let Some(at) = forms.iter().position(|form| form.is_marker("$")) {
            let argument = self.nested(|this| this.group(&forms[at + 1..]))?;
            return self.application(&forms[..at], Some(argument));
        }
        match forms {
            [] => Ok(Value::List(List::default())),
            [operator] if is_operator(operator) => Ok(function_of(operator)),
            _ => self.binary(forms, 0),
        }
    }

    fn binary(&mut self, forms: &[Value], tier: usize) -> Result<Value> {
        let Some(operators) = TIERS.get(tier) else { return self.unary(forms) };
        // An operator without a left operand is a prefix operator.
        let splits = |at: &usize| {
            operators.iter().any(|name| forms[*at].is_marker(name)) && !is_operator(&forms[at - 1])
        };
        let mut ends = (1..forms.len()).filter(splits).chain([forms.len()]);
        let mut at = ends.next().unwrap_or(forms.len());
        let mut left = self.binary(&forms[..at], tier + 1)?;
        for end in ends {
            let (operator, right) = (&forms[at], &forms[at + 1..end]);
            left = if operator.is_marker("|>") {
                self.application(right, Some(left))?
            } else {
                let right = self.binary(right, tier + 1)?;
                self.list(vec![function_of(operator), left, right], operator)
            };
            at = end;
        }
        Ok(left)
    }

    fn unary(&mut self, forms: &[Value]) -> Result<Value> {
        match forms {
            [operator, operand @ ..]
                if !operand.is_empty()
                    && (operator.is_marker("-") || operator.is_marker("not")) =>
            {
                let operand = self.nested(|this| this.unary(operand))?;
                Ok(self.list(vec![operator.clone(), operand], operator))
            }
            _ => self.application(forms, None),
        }
    }

    /// Translates juxtaposed forms, with an additional last argument that is already translated.
    fn application(&mut self, forms: &[Value], last: Option<Value>) -> Result<Value> {
        if let Some(operator) = forms.iter().find(|form| is_operator(form)) {
            let error = error!(Syntax, "the operator {operator} needs two operands");
            return Err(error.at(operator.location()));
        }
        let (first, parts) = match forms {
            [] => return Err(error!(Syntax, "an operand is missing")),
            [only] if last.is_none() => return self.primary(only),
            [function, Value::List(arguments)] if arguments.is_empty() => (function, &forms[..1]),
            [function, ..] => (function, forms),
        };
        let mut call = self.primaries(parts.iter())?.into_vec();
        call.extend(last);
        Ok(self.list(call, first))
    }

    fn primary(&mut self, form: &Value) -> Result<Value> {
        self.nested(|this| match form {
            Value::List(list) if list.first().is_some_and(|head| head.is_marker("quote")) => {
                Ok(form.clone())
            }
            Value::List(list) => {
                let forms = Cells::gather(list.elements().cloned(), this.meter)?;
                translate(&forms, list.location().or(this.location), this.meter)
            }
            Value::Vector(vector) => Ok(Value::Vector(this.primaries(vector.elements())?.into())),
            Value::Map(map) => {
                Map::from_cells(this.primaries(map.flatten())?, this.meter).map(Value::Map)
            }
            Value::Set(set) => {
                Map::from_cells(this.primaries(set.flatten())?, this.meter).map(Value::Set)
            }
            Value::Symbol(symbol) => this.fields(symbol, form),
            _ => Ok(form.clone()),
        })
    }

    fn primaries<'a>(&mut self, forms: impl Iterator<Item = &'a Value>) -> Result<Cells> {
        let mut translated = Cells::default();
        for form in forms {
            translated.push(self.primary(form)?);
        }
        Ok(translated)
    }

    /// Translates `order.customer.name` to `(:name (:customer order))`.
    fn fields(&mut self, symbol: &Symbol, form: &Value) -> Result<Value> {
        let name = symbol.text.split_name().1;
        let Some((_, fields)) =
            name.split_once('.').filter(|_| !name.split('.').any(str::is_empty))
        else {
            return Ok(form.clone());
        };
        let object = &symbol.text[..symbol.text.len() - fields.len() - 1];
        let object = Symbol::checked(object, form.location().cloned())?;
        fields.split('.').try_fold(object, |object, field| {
            self.meter.charge(1)?;
            Ok(self.list(vec![Value::keyword(field), object], form))
        })
    }

    /// Creates a list at the position of `anchor`.
    fn list(&self, forms: Vec<Value>, anchor: &Value) -> Value {
        Value::List(List::located(forms.into(), anchor.location().or(self.location).cloned()))
    }
}

fn is_operator(form: &Value) -> bool {
    TIERS.iter().copied().flatten().any(|name| form.is_marker(name))
}

fn function_of(operator: &Value) -> Value {
    let renamed = [("==", "batuta/="), ("!=", "batuta/not="), ("%", "batuta/mod")];
    let found = renamed.iter().find(|(name, _)| operator.is_marker(name));
    found.map_or_else(|| operator.clone(), |(_, function)| Value::symbol(function))
}
