//! The types of values: their names in GraphQL and in SQL, and the conversion of inputs to parameters.

use crate::input::Input;
use crate::response::{Error, Result};
use crate::statement::Parameter;

/// The type of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are named after their SQL or GraphQL types")]
pub enum Scalar {
    Boolean,
    Int,
    BigInt,
    Decimal,
    Real,
    Double,
    Text,
    /// Text whose trailing blanks are ignored.
    Char,
    Uuid,
    Bytes,
    Date,
    Time,
    LocalDateTime,
    DateTime,
    Interval,
    Json,
    Vector,
    Tensor,
}

/// The types that GraphQL does not define, with their descriptions.
pub(crate) const CUSTOM_SCALARS: [(Scalar, &str); 12] = [
    (Scalar::BigInt, "A 64-bit integer as a string. An input can also be a number."),
    (Scalar::Decimal, "An exact number as a string. An input can also be a number."),
    (Scalar::Uuid, "A UUID as a string."),
    (Scalar::Bytes, "Bytes as a string of hexadecimal digits."),
    (Scalar::Date, "A date in ISO 8601 format."),
    (Scalar::Time, "A time of day in ISO 8601 format."),
    (Scalar::LocalDateTime, "A date and time without a time zone, in ISO 8601 format."),
    (Scalar::DateTime, "An instant in ISO 8601 format."),
    (Scalar::Interval, "An SQL interval as a string."),
    (Scalar::Json, "Any JSON value."),
    (Scalar::Vector, "A list of numbers."),
    (Scalar::Tensor, "Nested lists of numbers or booleans."),
];

impl Scalar {
    /// Returns the GraphQL type, and the SQL type to which an operand is cast if it needs a cast.
    fn names(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::Boolean => ("Boolean", Some("boolean")),
            Self::Int => ("Int", None),
            Self::BigInt => ("BigInt", None),
            Self::Decimal => ("Decimal", Some("numeric")),
            Self::Real => ("Float", Some("real")),
            Self::Double => ("Float", Some("double precision")),
            Self::Text | Self::Char => ("String", None),
            Self::Uuid => ("UUID", Some("uuid")),
            Self::Bytes => ("Bytes", Some("bytea")),
            Self::Date => ("Date", Some("date")),
            Self::Time => ("Time", Some("time")),
            Self::LocalDateTime => ("LocalDateTime", Some("timestamp")),
            Self::DateTime => ("DateTime", Some("timestamptz")),
            Self::Interval => ("Interval", Some("interval")),
            Self::Json => ("JSON", Some("jsonb")),
            Self::Vector => ("Vector", None),
            Self::Tensor => ("Tensor", None),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        self.names().0
    }

    /// Returns SQL that converts text to this type.
    pub(crate) fn cast(self, sql: &str) -> String {
        self.names().1.map_or_else(|| sql.to_owned(), |name| format!("CAST({sql} AS {name})"))
    }

    /// Returns whether this is text.
    #[must_use]
    pub fn is_text(self) -> bool {
        matches!(self, Self::Text | Self::Char)
    }

    pub(crate) fn is_float(self) -> bool {
        matches!(self, Self::Real | Self::Double)
    }

    pub(crate) fn is_comparable(self) -> bool {
        !matches!(self, Self::Vector | Self::Tensor)
    }

    /// Returns whether values are equal only if their JSON texts are.
    pub(crate) fn has_one_text(self) -> bool {
        matches!(self, Self::Boolean | Self::Int | Self::BigInt | Self::Text | Self::Uuid)
    }

    /// Returns the type of a sum or an average, if this is a number.
    pub(crate) fn total(self) -> Option<Self> {
        match self {
            Self::Int | Self::BigInt | Self::Decimal => Some(Self::Decimal),
            _ => self.is_float().then_some(Self::Double),
        }
    }

    /// Returns the type of a minimum or a maximum, if this type has them.
    pub(crate) fn extreme(self) -> Option<Self> {
        let is_time =
            matches!(self, Self::Date | Self::Time | Self::LocalDateTime | Self::DateTime);
        (self.total().is_some() || self.is_text() || is_time).then_some(self)
    }

    /// Converts an input. The database checks the syntax of text, as it does for SQL.
    pub(crate) fn parameter(self, input: &Input) -> Result<Parameter> {
        let invalid = || {
            let shown: String = input.to_string().chars().take(100).collect();
            Error::input(format!("{shown} is not a valid {}", self.name()))
        };
        Ok(match (self, input) {
            (_, Input::Null) => Parameter::Null,
            (Self::Json, _) | (Self::Vector | Self::Tensor, Input::List(_)) => {
                Parameter::Text(input.to_string())
            }
            (Self::Boolean, Input::Boolean(value)) => Parameter::Boolean(*value),
            (Self::Int | Self::BigInt, Input::Number(text) | Input::Text(text)) => {
                Parameter::Integer(text.parse().map_err(|_| invalid())?)
            }
            // The database would drop the time.
            (Self::Date, Input::Text(text)) if text.contains(':') => return Err(invalid()),
            (Self::Bytes, Input::Text(digits)) => Parameter::Text(format!("\\x{digits}")),
            (Self::Decimal | Self::Real | Self::Double, Input::Number(text))
            | (_, Input::Text(text)) => Parameter::Text(text.clone()),
            _ => return Err(invalid()),
        })
    }

    /// Converts a cell of [`crate::Rows`].
    pub(crate) fn cell_parameter(self, cell: &[u8]) -> Result<Parameter> {
        let text = String::from_utf8_lossy(cell).into_owned();
        match (self, serde_json::from_slice(cell).unwrap_or_default()) {
            (Self::Json, serde_json::Value::String(json)) => Ok(Parameter::Text(json)),
            (_, serde_json::Value::String(text)) => self.parameter(&Input::Text(text)),
            (_, serde_json::Value::Null) => Ok(Parameter::Null),
            (_, serde_json::Value::Bool(value)) => self.parameter(&Input::Boolean(value)),
            (Self::Vector, _) => Ok(Parameter::Text(text)),
            _ => self.parameter(&Input::Number(text)),
        }
    }
}
