//! The types of the columns that hold JSON fields.

use std::sync::Arc;

use datafusion::arrow::datatypes::FieldRef;
use pyralog_values::Type;
use serde::{Deserialize, Serialize};

/// The name of the struct field that holds the values that are not objects.
pub(crate) const OTHER: &str = "_other";

/// The largest magnitude up to which a double represents every integer.
const EXACT_MAX: u64 = 1 << 53;

/// The type of a column.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// Only nulls.
    #[default]
    Null,
    Bool,
    /// Integers that a double represents exactly.
    Small,
    /// 64-bit integers.
    Int,
    /// Integers of up to 38 digits.
    Whole,
    /// Numbers with a fraction or an exponent, and small integers.
    Float,
    /// Numbers of up to 38 digits with this many decimal places, some of which are [not doubles](super::Digits).
    Decimal(u8),
    /// Numbers that keep the places with which they are written. Only a column of delimited text has this type.
    Numeric,
    Text,
    /// Strings, some or all of which are timestamps.
    Time,
    /// Strings that a registered schema declares as dates.
    Date,
    /// Strings that a registered schema declares as timestamps without a zone.
    LocalTimestamp,
    /// Strings that a registered schema declares as instants.
    Timestamp,
    /// Values of any type, in the encoding of [`pyralog_values::mixed`].
    Mixed,
    Object(Fields),
    /// Lists. Any other value is read as a list with one element.
    List(Box<Kind>),
    /// Some fields of objects, which may have others. Inference never gives this type.
    Selection(Fields),
}

/// The type of a struct column.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fields {
    /// The names and types of the fields, in the order of their first appearance.
    pub(crate) named: Vec<(String, Kind)>,
    /// The type of the values that are not objects. Only the struct of an Iceberg table has any.
    pub(crate) other: Box<Kind>,
}

impl Fields {
    /// Returns the names and types of the Arrow struct's fields.
    pub(crate) fn parts(&self) -> Vec<(String, Kind)> {
        let mut parts = self.named.clone();
        if *self.other != Kind::Null {
            parts.push((free_name(OTHER, |name| self.get(name).is_some()), (*self.other).clone()));
        }
        parts
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Kind> {
        self.named.iter().find(|(known, _)| known == name).map(|(_, kind)| kind)
    }
}

/// Appends underscores to `name` until it is not taken.
pub(crate) fn free_name(name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let mut free = name.to_owned();
    while is_taken(&free) {
        free.push('_');
    }
    free
}

impl Kind {
    /// Returns the type of a token that is not a string. A token that JSON does not define, such as Python's `None`, is
    /// kept as text, so that it does not hide the fields after it.
    pub(crate) fn of_token(token: &[u8]) -> Self {
        let digits = token.strip_prefix(b"-").unwrap_or(token);
        match digits {
            _ if token == b"null" => Self::Null,
            _ if matches!(token, b"true" | b"false") => Self::Bool,
            b"NaN" | b"Infinity" => Self::Float,
            [b'0'..=b'9', ..] if digits.iter().all(u8::is_ascii_digit) => match integer(token) {
                Some(number) if number.unsigned_abs() <= EXACT_MAX => Self::Small,
                Some(_) => Self::Int,
                None if digits.len() <= 38 => Self::Whole,
                None => Self::Mixed,
            },
            [b'0'..=b'9', ..] if parse::<f64>(token).is_some_and(f64::is_finite) => Self::Float,
            _ => Self::Mixed,
        }
    }

    /// Widens a scalar type, so that it also holds every value of `other` exactly.
    pub(crate) fn widen(&mut self, other: Self) {
        use Kind::{
            Date, Float, Int, LocalTimestamp, Mixed, Null, Small, Text, Time, Timestamp, Whole,
        };
        match (&*self, &other) {
            (own, other) if own == other => {}
            (_, Null) | (Int | Whole | Float, Small) | (Whole, Int) => {}
            (Null, _) | (Small, Int | Whole | Float) | (Int, Whole) => *self = other,
            (
                Text | Time | Date | LocalTimestamp | Timestamp,
                Text | Time | Date | LocalTimestamp | Timestamp,
            ) => *self = Time,
            _ => *self = Mixed,
        }
    }

    /// Returns whether a cast converts a column of this type to the values that reading the records as `wider` yields.
    pub(crate) fn casts_to(&self, wider: &Self) -> bool {
        match (self, wider) {
            (Self::Small, Self::Int | Self::Float) | (Self::Text, Self::Time) => true,
            (Self::Object(own), Self::Object(wider)) => {
                let casts = |(name, kind): &(String, Self)| {
                    wider.get(name).is_some_and(|it| *kind == Self::Null || kind.casts_to(it))
                };
                own.named.iter().all(casts)
            }
            (own, wider) => own == wider,
        }
    }

    pub(crate) fn sql_type(&self) -> Type {
        match self {
            Self::Null => Type::Unknown,
            Self::Bool => Type::Boolean,
            Self::Small | Self::Int => Type::BigInt,
            Self::Whole => Type::Decimal(38, 0),
            Self::Decimal(places) => Type::Decimal(38, *places),
            Self::Numeric => Type::Numeric,
            Self::Float => Type::Double,
            Self::Text => Type::Text,
            Self::Time => Type::TimestampText,
            Self::Date => Type::Date,
            Self::LocalTimestamp => Type::Timestamp,
            Self::Timestamp => Type::TimestampTz,
            Self::Mixed => Type::Mixed,
            Self::Object(fields) | Self::Selection(fields) => Type::Record(
                fields.parts().into_iter().map(|(name, kind)| (name, kind.sql_type())).collect(),
            ),
            Self::List(items) => items.sql_type().array(),
        }
    }

    pub(crate) fn field(&self, name: &str) -> FieldRef {
        Arc::new(self.sql_type().field(name))
    }
}

/// Parses a token as a number.
pub(crate) fn parse<T: std::str::FromStr>(token: &[u8]) -> Option<T> {
    std::str::from_utf8(token).ok()?.parse().ok()
}

/// Parses a token as a 64-bit integer.
pub(crate) fn integer(token: &[u8]) -> Option<i64> {
    let (is_negative, digits) = match token {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || digits.len() > 19 {
        return None;
    }
    let mut number = 0_u64;
    for digit in digits {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        number = number * 10 + u64::from(digit); // 19 digits fit.
    }
    if is_negative { 0_i64.checked_sub_unsigned(number) } else { i64::try_from(number).ok() }
}
