//! The types of the columns that hold JSON fields.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use serde::{Deserialize, Serialize};

use crate::mixed::TextClass;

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
    Text,
    /// Strings, some or all of which are timestamps.
    Time,
    /// Values of any type, as text: the content of a string, and the JSON text of any other value.
    Mixed,
    /// Mixed values with a string whose content is the text of another JSON value.
    Ambiguous,
    Object(Fields),
    /// Lists. Any other value is read as a list with one element.
    List(Box<Kind>),
    /// Values of any type, as JSON text. Inference never gives this type.
    Json,
    /// Some fields of objects, which may have others. Inference never gives this type.
    Selection(Fields),
}

/// The type of a struct column.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fields {
    /// The names and types of the fields, in the order of their first appearance.
    pub(crate) named: Vec<(String, Kind)>,
    /// The type of the values that are not objects.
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

/// A step of a path into a value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Selector {
    Field(String),
    /// Any item of a list.
    Item,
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
        use Kind::{Float, Int, Mixed, Null, Small, Text, Time, Whole};
        match (&*self, &other) {
            (own, other) if own == other => {}
            (_, Null) | (Int | Whole | Float, Small) | (Whole, Int) | (Time, Text) => {}
            (Null, _) | (Small, Int | Whole | Float) | (Int, Whole) | (Text, Time) => *self = other,
            _ => *self = Mixed,
        }
    }

    /// Returns whether a cast converts a column of this type to the values that reading the records as `wider` yields.
    pub(crate) fn casts_to(&self, wider: &Self) -> bool {
        match (self, wider) {
            (Self::Small, Self::Int | Self::Float)
            | (Self::Text | Self::Time, Self::Time | Self::Mixed | Self::Ambiguous)
            | (Self::Mixed, Self::Ambiguous) => true,
            (Self::Object(own), Self::Object(wider)) if own.other == wider.other => {
                let casts = |(name, kind): &(String, Self)| {
                    wider.get(name).is_some_and(|it| *kind == Self::Null || kind.casts_to(it))
                };
                // The name of `_other` depends on the other names.
                own == wider || *own.other == Self::Null && own.named.iter().all(casts)
            }
            (own, wider) => own == wider,
        }
    }

    /// Returns the type of the part at a path.
    pub(crate) fn part_mut(&mut self, path: &[Selector]) -> Option<&mut Self> {
        path.iter().try_fold(self, |kind, step| match (kind, step) {
            (Self::List(items), Selector::Item) => Some(&mut **items),
            (Self::Object(fields), Selector::Field(name)) => {
                fields.named.iter_mut().find(|it| it.0 == *name).map(|it| &mut it.1)
            }
            _ => None,
        })
    }

    /// Makes the ambiguous parts JSON text.
    pub(crate) fn keep_json_types(&mut self) {
        match self {
            Self::Ambiguous => *self = Self::Json,
            Self::List(items) => items.keep_json_types(),
            Self::Object(fields) => {
                fields.named.iter_mut().for_each(|it| it.1.keep_json_types());
                fields.other.keep_json_types();
            }
            _ => {}
        }
    }

    pub(crate) fn data_type(&self) -> DataType {
        match self {
            Self::Bool => DataType::Boolean,
            Self::Small | Self::Int => DataType::Int64,
            Self::Whole => DataType::Decimal128(38, 0),
            Self::Decimal(places) => DataType::Decimal128(38, places.cast_signed()),
            Self::Float => DataType::Float64,
            Self::Null | Self::Text | Self::Time | Self::Mixed | Self::Ambiguous | Self::Json => {
                DataType::Utf8View
            }
            Self::Object(fields) | Self::Selection(fields) => {
                let parts = fields.parts();
                DataType::Struct(parts.iter().map(|(name, kind)| kind.field(name)).collect())
            }
            Self::List(items) => DataType::List(items.item_field()),
        }
    }

    pub(crate) fn field(&self, name: &str) -> FieldRef {
        Arc::new(self.class().mark(Field::new(name, self.data_type(), true)))
    }

    /// Returns the field for the items of a list of this type. The list has their class.
    pub(crate) fn item_field(&self) -> FieldRef {
        Arc::new(Field::new_list_field(self.data_type(), true))
    }

    fn class(&self) -> TextClass {
        match self {
            Self::Time => TextClass::Times,
            Self::Mixed => TextClass::Mixed,
            Self::Ambiguous => TextClass::Ambiguous,
            Self::Json => TextClass::Json,
            Self::List(items) => items.class(),
            _ => TextClass::Plain,
        }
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
