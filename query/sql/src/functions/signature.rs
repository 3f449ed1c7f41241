//! The signatures of functions, and the notation in which they are declared.

use pyralog_tensor::TensorType;
use pyralog_values::{Members, Type};

/// The name, the parameters and the result of a function, written as in `substr(text, int4, int4) text`.
///
/// | notation | meaning |
/// |---|---|
/// | `int4`, `text[]`, `vector`, `tensor` | a type, by its name in `pg_type`; see [`Pattern::Exact`] |
/// | `any`, `T`, `T[]`, `record`, `map` | the other [patterns](Pattern) |
/// | `concat(any...)` | the last parameter occurs at least once |
/// | `make_date(year int4, …)` | a parameter that a call can name |
/// | `lpad(text, int4, text = ' ')` | a parameter with a default, which is read like a string literal |
/// | `setof text` | the implementation returns an array, whose elements become rows |
/// | `(key text, value jsonb)` | a result that is a row |
///
/// A name that starts with `$` is for the binder and for rewrites. No statement can call it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signature {
    /// The name in lower case, or the symbol of an operator.
    pub name: String,
    /// The parameters.
    pub parameters: Vec<Pattern>,
    /// The name of each parameter, which may be empty.
    pub parameter_names: Vec<String>,
    /// The defaults of the last parameters.
    pub defaults: Vec<String>,
    /// Whether the last parameter can be repeated.
    pub is_variadic: bool,
    /// The result, or that of each row of a set.
    pub result: Pattern,
    /// Whether the function returns a set.
    pub returns_set: bool,
}

/// The types that a parameter accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pattern {
    /// A type, and those that are implicitly cast to it. An argument keeps its length, scale or shape, so `numeric` also stands for
    /// [`Type::Decimal`]. An integer that is converted to `numeric` becomes one.
    Exact(Type),
    /// `any`: a value of any type, which is not converted. An unknown type becomes text.
    Any,
    /// `T`: the common type of all such arguments, like `anycompatible` in `PostgreSQL`.
    Element,
    /// `T[]`: an array of that type.
    Array,
    /// `record`: any record.
    Record,
    /// `map`: any map. The type of its values is `T`.
    Map,
}

impl Signature {
    /// Parses the notation.
    ///
    /// # Panics
    /// Panics if it is invalid.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let parts =
            text.split_once('(').and_then(|(name, rest)| Some((name, rest.split_once(") ")?)));
        let (name, (list, result)) = parts.unwrap_or_else(|| panic!("`{text}` is not a signature"));
        let row = result.strip_prefix("setof ");
        let mut signature = Self::new(name, Vec::new(), Pattern::parse(row.unwrap_or(result)));
        signature.is_variadic = list.ends_with("...");
        signature.returns_set = row.is_some();
        for parameter in list.trim_end_matches("...").split(", ").filter(|it| !it.is_empty()) {
            let (parameter, default) =
                parameter.split_once(" = ").map_or((parameter, None), |it| (it.0, Some(it.1)));
            let (name, pattern) = parameter.split_once(' ').unwrap_or(("", parameter));
            signature.parameters.push(Pattern::parse(pattern));
            signature.parameter_names.push(name.to_owned());
            signature.defaults.extend(default.map(|it| it.trim_matches('\'').to_owned()));
        }
        signature
    }

    /// Creates a signature whose parameters have neither names nor defaults.
    #[must_use]
    pub fn new(name: &str, parameters: Vec<Pattern>, result: Pattern) -> Self {
        Self {
            name: name.to_owned(),
            parameter_names: vec![String::new(); parameters.len()],
            parameters,
            defaults: Vec::new(),
            is_variadic: false,
            result,
            returns_set: false,
        }
    }

    /// Returns whether a call can have this many arguments.
    pub(crate) fn accepts(&self, count: usize) -> bool {
        count + self.defaults.len() >= self.parameters.len()
            && (self.is_variadic || count <= self.parameters.len())
    }

    /// Returns the parameter for the argument at a position.
    pub(crate) fn parameter(&self, position: usize) -> &Pattern {
        &self.parameters[position.min(self.parameters.len() - 1)]
    }
}

impl Pattern {
    fn parse(text: &str) -> Self {
        match text {
            "any" => Self::Any,
            "T" => Self::Element,
            "T[]" => Self::Array,
            "record" => Self::Record,
            "map" => Self::Map,
            _ => Self::Exact(parse_type(text)),
        }
    }
}

fn parse_type(text: &str) -> Type {
    if let Some(element) = text.strip_suffix("[]") {
        return parse_type(element).array();
    }
    if let Some(fields) = text.strip_prefix('(').and_then(|it| it.strip_suffix(')')) {
        let fields = fields.split(", ").filter_map(|it| it.split_once(' '));
        let fields: Members = fields.map(|(name, it)| (name.to_owned(), parse_type(it))).collect();
        return Type::Record(fields.row_if(true));
    }
    let named = Type::named(text).or_else(|| TensorType::parse(text)?.ok().map(Type::Tensor));
    named.unwrap_or_else(|| panic!("there is no type `{text}`"))
}

impl std::fmt::Display for Pattern {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self {
            Self::Exact(sql_type) => return sql_type.fmt(out),
            Self::Any => "any",
            Self::Element => "anycompatible",
            Self::Array => "anycompatiblearray",
            Self::Record => "record",
            Self::Map => "map",
        })
    }
}
