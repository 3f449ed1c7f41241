//! The values of arguments, with their variables replaced.

use std::fmt;

use apollo_compiler::ast::Value;
use apollo_compiler::response::{JsonMap, JsonValue};
use apollo_compiler::{Name, Node};
use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer};
use serde_json::value::RawValue;

use crate::limits::VALUES_MAX;
use crate::response::{Error, Result};

/// The significant digits with which any double can be written.
const DOUBLE_DIGITS: usize = 17;

/// The places up to which a number counts as an exact amount, as in the types of logs.
const AMOUNT_PLACES_MAX: usize = 9;

/// A value that has been validated against its type. Its `Display` is JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Input {
    Null,
    Boolean(bool),
    /// The digits, because a double may lack some of them.
    Number(String),
    /// A string, or the value of an enum.
    Text(String),
    List(Vec<Input>),
    Object(Vec<(String, Input)>),
}

/// The variables of an operation.
pub(crate) struct Variables<'a> {
    values: &'a JsonMap,
    /// The number of values that have been produced.
    count: usize,
}

impl Input {
    /// Returns a member of an object, unless it is absent or null.
    pub(crate) fn get(&self, name: &str) -> Option<&Self> {
        self.members()
            .iter()
            .find(|it| it.0 == name)
            .map(|it| &it.1)
            .filter(|it| **it != Self::Null)
    }

    /// Returns a member that is not nullable. A variable with a default value can still make it null.
    pub(crate) fn require(&self, name: &str) -> Result<&Self> {
        self.get(name).ok_or_else(|| Error::input(format!("`{name}` must not be null")))
    }

    pub(crate) fn members(&self) -> &[(String, Self)] {
        if let Self::Object(members) = self { members } else { &[] }
    }

    /// Returns the items of a list. GraphQL accepts a single value in place of a list.
    pub(crate) fn items(&self) -> &[Self] {
        match self {
            Self::List(items) => items,
            Self::Null => &[],
            single => std::slice::from_ref(single),
        }
    }

    /// Fails unless this is an object. Validation does not notice a list variable in place of a nested object.
    pub(crate) fn object(&self) -> Result<&[(String, Self)]> {
        let Self::Object(members) = self else { return Err(Error::input("expected an object")) };
        Ok(members)
    }

    /// Returns the text of a member.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        if let Self::Text(text) = self.get(name)? { Some(text) } else { None }
    }

    /// Returns a member that is a number of rows.
    pub(crate) fn count(&self, name: &str) -> Result<Option<usize>> {
        let Some(Self::Number(digits)) = self.get(name) else { return Ok(None) };
        digits.parse().map(Some).map_err(|_| Error::input(format!("`{name}` must not be negative")))
    }
}

impl fmt::Display for Input {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let comma = |index| if index == 0 { "" } else { "," };
        match self {
            Self::Null => out.write_str("null"),
            Self::Boolean(value) => write!(out, "{value}"),
            Self::Number(digits) => out.write_str(digits),
            Self::Text(text) => write!(out, "{}", serde_json::Value::from(&**text)),
            Self::List(items) => {
                out.write_str("[")?;
                for (index, item) in items.iter().enumerate() {
                    write!(out, "{}{item}", comma(index))?;
                }
                out.write_str("]")
            }
            Self::Object(members) => {
                out.write_str("{")?;
                for (index, (name, value)) in members.iter().enumerate() {
                    write!(out, "{}{}:{value}", comma(index), serde_json::Value::from(&**name))?;
                }
                out.write_str("}")
            }
        }
    }
}

impl<'a> Variables<'a> {
    pub(crate) fn new(values: &'a JsonMap) -> Self {
        Self { values, count: 0 }
    }

    /// Returns arguments or the fields of an object. One whose variable has no value is omitted.
    pub(crate) fn object<'v>(
        &mut self,
        members: impl Iterator<Item = (&'v Name, &'v Node<Value>)>,
    ) -> Result<Input> {
        let mut object = Vec::new();
        for (name, value) in members {
            object.extend(self.resolve(value)?.map(|it| (name.to_string(), it)));
        }
        Ok(Input::Object(object))
    }

    /// Returns a value, or `None` for a variable that has none.
    pub(crate) fn resolve(&mut self, value: &Value) -> Result<Option<Input>> {
        let input = match value {
            Value::Variable(name) => {
                return self.values.get(name.as_str()).map(|it| self.convert(it)).transpose();
            }
            Value::Null => Input::Null,
            Value::Boolean(value) => Input::Boolean(*value),
            Value::Enum(name) => Input::Text(name.to_string()),
            Value::String(text) => Input::Text(text.clone()),
            Value::Int(number) => Input::Number(number.as_str().to_owned()),
            Value::Float(number) => Input::Number(number.as_str().to_owned()),
            Value::List(items) => {
                let items = items.iter().map(|it| Ok(self.resolve(it)?.unwrap_or(Input::Null)));
                Input::List(items.collect::<Result<_>>()?)
            }
            Value::Object(members) => self.object(members.iter().map(|it| (&it.0, &it.1)))?,
        };
        self.counted(input).map(Some)
    }

    /// Returns a variable within a value that has no value itself.
    pub(crate) fn missing<'v>(&self, value: &'v Value) -> Option<&'v Name> {
        match value {
            Value::Variable(name) => Some(name).filter(|it| !self.values.contains_key(it.as_str())),
            Value::List(items) => items.iter().find_map(|it| self.missing(it)),
            Value::Object(members) => members.iter().find_map(|it| self.missing(&it.1)),
            _ => None,
        }
    }

    fn convert(&mut self, value: &JsonValue) -> Result<Input> {
        let input = match value {
            JsonValue::Null => Input::Null,
            JsonValue::Bool(value) => Input::Boolean(*value),
            JsonValue::Number(number) => Input::Number(number.to_string()),
            JsonValue::String(text) => Input::Text(text.as_str().to_owned()),
            JsonValue::Array(items) => {
                Input::List(items.iter().map(|it| self.convert(it)).collect::<Result<_>>()?)
            }
            JsonValue::Object(members) => {
                let members =
                    members.iter().map(|(name, it)| Ok((name.as_str().into(), self.convert(it)?)));
                Input::Object(members.collect::<Result<_>>()?)
            }
        };
        self.counted(input)
    }

    fn counted(&mut self, input: Input) -> Result<Input> {
        let bytes = match &input {
            Input::Text(text) | Input::Number(text) => text.len(),
            other => other.members().iter().map(|it| it.0.len()).sum(),
        };
        self.count += 1 + bytes / 64;
        if self.count > VALUES_MAX {
            return Err(Error::limit(format!("the arguments have more than {VALUES_MAX} values")));
        }
        Ok(input)
    }
}

/// Deserializes the variables of a request. They become 64-bit numbers, so one with more digits is an error.
pub(crate) fn exact_variables<'de, D: Deserializer<'de>>(
    input: D,
) -> std::result::Result<Option<JsonMap>, D::Error> {
    let raw = Box::<RawValue>::deserialize(input)?;
    // Without these two escapes, every second piece between quotes is outside the strings.
    let text = raw.get().replace(r"\\", "").replace("\\\"", "");
    let outside = text.split('"').step_by(2);
    let mut tokens =
        outside.flat_map(|it| it.split(|c: char| !c.is_ascii_alphanumeric() && !".+-".contains(c)));
    if let Some(number) = tokens.find(|it| is_rounded(it)) {
        return Err(D::Error::custom(format!(
            "{number:.80} has too many digits: send it as a string"
        )));
    }
    serde_json::from_str(raw.get()).map_err(D::Error::custom)
}

/// Returns whether a token is a number that loses digits as a 64-bit number. A double with a long fraction need not have its shortest text.
fn is_rounded(token: &str) -> bool {
    let Ok(number) = token.parse::<serde_json::Number>() else { return false };
    let mantissa = |it: &str| it.split(['e', 'E']).next().unwrap_or(it).to_owned();
    let digits = |it: &str| mantissa(it).replace(['-', '.'], "").trim_matches('0').to_owned();
    let own = digits(token);
    let is_printed_double = |double: f64| {
        mantissa(token).split_once('.').is_some_and(|it| it.1.len() > AMOUNT_PLACES_MAX)
            && (1..=DOUBLE_DIGITS).contains(&own.len())
            && digits(&format!("{double:.*e}", own.len() - 1)) == own
    };
    digits(&number.to_string()) != own && !number.as_f64().is_some_and(is_printed_double)
}
