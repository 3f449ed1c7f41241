//! What the values of a field have been: found by looking, widened when a record does not fit.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use serde::{Deserialize, Serialize};

use super::cursor::{Cursor, Malformed};
use crate::limits::{DEPTH_MAX, FIELDS_MAX};

/// The name of the part of an object field that holds values which are no objects.
const OTHER: &str = "_other";

/// Metadata of a column of text in which numbers stand too, so that comparisons with numbers work: see `crate::coercion`.
pub(crate) const MIXED: &str = "pyralog.mixed";

/// The largest integer up to which a double holds all of them.
const EXACT_MAX: u64 = 1 << 53;

/// What the values of a field have been so far. Kinds only widen: [`Kind::join`] holds everything that either side held.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// Nothing but null.
    #[default]
    Null,
    /// `true` and `false`.
    Bool,
    /// Integers that a double holds exactly.
    Small,
    /// Integers of 64 bits.
    Int,
    /// Integers of up to 38 digits.
    Whole,
    /// Numbers with a point or an exponent, and small integers.
    Float,
    /// Strings.
    Text,
    /// Strings, numbers and truth values by turns: kept as text.
    Mixed,
    /// Anything, kept as it is written: objects with too many names, and what lies too deep.
    Json,
    /// Objects.
    Object(Fields),
    /// Lists. A value that is no list counts as a list of one.
    List(Box<Kind>),
}

/// The fields of objects, in the order in which they were first seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fields {
    /// Names and kinds.
    pub(crate) named: Vec<(String, Kind)>,
    /// What stood in the place of an object.
    pub(crate) other: Box<Kind>,
}

impl Fields {
    /// Adds what another record has.
    pub(crate) fn widen(&mut self, seen: Self) {
        let mut hint = 0;
        for (name, kind) in seen.named {
            match position(&self.named, &name, &mut hint) {
                Some(index) => {
                    let known = std::mem::take(&mut self.named[index].1);
                    self.named[index].1 = known.join(kind);
                }
                None => self.named.push((name, kind)),
            }
        }
        *self.other = std::mem::take(&mut *self.other).join(*seen.other);
    }

    /// The fields of the object at the cursor.
    pub(crate) fn of(cursor: &mut Cursor<'_>, depth: usize) -> Result<Self, Malformed> {
        let mut fields = Self::default();
        let (mut is_first, mut hint) = (true, 0);
        if !cursor.take(b'{') {
            return Err(Malformed);
        }
        while let Some(name) = cursor.field(&mut is_first)? {
            let name = name.decoded();
            let kind = Kind::of(cursor, depth + 1)?;
            // Of a name that occurs twice, the first value counts.
            if position(&fields.named, &name, &mut hint).is_none() {
                fields.named.push((name.into_owned(), kind));
            }
        }
        Ok(fields)
    }

    /// The parts of the Arrow struct: names and kinds.
    pub(crate) fn parts(&self) -> Vec<(String, Kind)> {
        let mut parts = self.named.clone();
        if *self.other != Kind::Null {
            parts.push((free_name(OTHER, |name| self.has(name)), (*self.other).clone()));
        }
        parts
    }

    /// Whether there is a field of this name.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.named.iter().any(|(known, _)| known == name)
    }
}

/// `name`, with as many underscores behind it as it takes to be free.
pub(crate) fn free_name(name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let mut free = name.to_owned();
    while is_taken(&free) {
        free.push('_');
    }
    free
}

/// The place of a name. Records mostly have their fields in the same order, so the search begins behind the last hit.
fn position(named: &[(String, Kind)], name: &str, hint: &mut usize) -> Option<usize> {
    let start = (*hint).min(named.len());
    let (before, behind) = named.split_at(start);
    let found = behind.iter().position(|(known, _)| known == name).map(|index| start + index);
    let found = found.or_else(|| before.iter().position(|(known, _)| known == name));
    if let Some(index) = found {
        *hint = index + 1;
    }
    found
}

impl Kind {
    /// The kind of the value at the cursor, which moves behind it.
    pub(crate) fn of(cursor: &mut Cursor<'_>, depth: usize) -> Result<Self, Malformed> {
        match cursor.peek() {
            b'"' => cursor.text().map(|_| Self::Text),
            b'{' | b'[' if depth >= DEPTH_MAX => cursor.raw().map(|_| Self::Json),
            b'{' => Ok(Self::Object(Fields::of(cursor, depth)?).bounded()),
            b'[' => {
                cursor.take(b'[');
                let (mut items, mut is_first) = (Self::Null, true);
                while cursor.item(&mut is_first)? {
                    items = items.join(Self::of(cursor, depth + 1)?);
                }
                Ok(Self::List(Box::new(items)))
            }
            _ => Self::of_scalar(cursor.raw()?),
        }
    }

    /// The kind of a token that is no string.
    pub(crate) fn of_scalar(token: &[u8]) -> Result<Self, Malformed> {
        match token {
            b"null" => return Ok(Self::Null),
            b"true" | b"false" => return Ok(Self::Bool),
            [b'-', b'0'..=b'9', ..] | [b'0'..=b'9', ..] => {}
            _ => return Err(Malformed),
        }
        let digits = token.strip_prefix(b"-").unwrap_or(token);
        if !digits.iter().all(u8::is_ascii_digit) {
            let number = std::str::from_utf8(token).ok().and_then(|text| text.parse::<f64>().ok());
            let number = number.ok_or(Malformed)?;
            // What a double cannot hold stays as it is written.
            return Ok(if number.is_finite() { Self::Float } else { Self::Mixed });
        }
        Ok(match integer(token) {
            Some(number) if number.unsigned_abs() <= EXACT_MAX => Self::Small,
            Some(_) => Self::Int,
            None if digits.len() <= 38 => Self::Whole,
            None => Self::Mixed,
        })
    }

    /// What holds the values of both.
    pub(crate) fn join(self, other: Self) -> Self {
        use Kind::{Bool, Float, Int, Json, List, Mixed, Null, Object, Small, Text, Whole};
        match (self, other) {
            (Null, kind) | (kind, Null) => kind,
            (Json, _) | (_, Json) => Json,
            (List(a), List(b)) => List(Box::new(a.join(*b))),
            (List(items), one) | (one, List(items)) => List(Box::new(items.join(one))),
            (Object(mut a), Object(b)) => {
                a.widen(b);
                Object(a).bounded()
            }
            (Object(mut fields), kind) | (kind, Object(mut fields)) => {
                *fields.other = std::mem::take(&mut *fields.other).join(kind);
                Object(fields)
            }
            (a, b) if a == b => a,
            (Small, Int) | (Int, Small) => Int,
            (Small | Int, Whole) | (Whole, Small | Int) => Whole,
            (Small, Float) | (Float, Small) => Float,
            (Bool | Small | Int | Whole | Float | Text | Mixed, _) => Mixed,
        }
    }

    /// The kind itself, or JSON text if its objects have so many names that these must be data.
    fn bounded(self) -> Self {
        match self {
            Self::Object(fields) if fields.named.len() > FIELDS_MAX => Self::Json,
            kind => kind,
        }
    }

    /// Whether the column of this kind also holds values of `other`.
    #[cfg(test)]
    pub(crate) fn holds(&self, other: &Self) -> bool {
        self.clone().join(other.clone()) == *self
    }

    /// The Arrow type.
    pub(crate) fn data_type(&self) -> DataType {
        match self {
            Self::Bool => DataType::Boolean,
            Self::Small | Self::Int => DataType::Int64,
            Self::Whole => DataType::Decimal128(38, 0),
            Self::Float => DataType::Float64,
            Self::Null | Self::Text | Self::Mixed | Self::Json => DataType::Utf8View,
            Self::Object(fields) if fields.named.is_empty() => DataType::Utf8View,
            Self::Object(fields) => {
                let parts = fields.parts();
                DataType::Struct(parts.iter().map(|(name, kind)| kind.field(name)).collect())
            }
            Self::List(items) => DataType::List(items.field("item")),
        }
    }

    /// The Arrow field of this name.
    pub(crate) fn field(&self, name: &str) -> FieldRef {
        let field = Field::new(name, self.data_type(), true);
        if *self == Self::Mixed {
            return Arc::new(field.with_metadata([(MIXED.to_owned(), String::new())].into()));
        }
        Arc::new(field)
    }
}

/// An integer of 64 bits.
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
