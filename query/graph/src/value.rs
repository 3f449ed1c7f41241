//! The values of Cypher, with their equality and comparison.
//!
//! Lists and maps share their elements, so a short query can describe a huge value. Each therefore knows the size and depth
//! that it would have as a tree, and no value beyond the limits is ever built.

pub(crate) mod encoding;
pub(crate) mod json;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use crate::error::{Error, Result};
use crate::limits::{VALUE_BYTES_MAX, VALUE_DEPTH_MAX};
use crate::temporal::{self, Argument, Clocks, Temporal};
use crate::typing::Type;

/// The name of a variable, label, relationship type or property.
pub type Name = Arc<str>;

/// The entries of a map, or the properties of a node or relationship.
pub type Properties = BTreeMap<Name, Value>;

/// A value. The operator `==` compares representations, so it differs from Cypher's `=` for numbers and null.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    /// The absence of a value.
    #[default]
    Null,
    /// A boolean.
    Boolean(bool),
    /// An integer.
    Integer(i64),
    /// A floating-point number.
    Float(f64),
    /// A string.
    String(Arc<str>),
    /// A date, time or duration.
    Temporal(TemporalValue),
    /// A list.
    List(Arc<Nested<Vec<Value>>>),
    /// A map.
    Map(Arc<Nested<Properties>>),
    /// The id of a node.
    Node(i64),
    /// The id of a relationship.
    Relationship(i64),
    /// The ids of the nodes of a path, with those of its relationships between them.
    Path(Arc<[i64]>),
}

/// A date, time or duration.
#[derive(Clone, Debug, PartialEq)]
pub struct TemporalValue(pub(crate) Arc<Temporal>);

/// The content of a list or map. Its size and depth are within the limits.
#[derive(Debug, Default, PartialEq)]
pub struct Nested<T> {
    items: T,
    bytes: usize,
    depth: usize,
}

/// The result of comparing two values that are not null and have comparable types.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relation {
    Ordered(Ordering),
    /// One of two numbers is NaN.
    Unordered,
}

impl Value {
    /// Builds a list.
    ///
    /// # Errors
    /// Fails if the list is too large or too deeply nested.
    pub fn list(items: impl IntoIterator<Item = Self>) -> Result<Self> {
        Self::try_list(items.into_iter().map(Ok))
    }

    pub(crate) fn try_list(items: impl IntoIterator<Item = Result<Self>>) -> Result<Self> {
        let mut list = Nested::<Vec<Self>>::default();
        items.into_iter().try_for_each(|item| list.push(item?))?;
        Ok(Self::List(Arc::new(list)))
    }

    /// Builds a map.
    ///
    /// # Errors
    /// Fails if the map is too large or too deeply nested.
    pub fn map(entries: impl IntoIterator<Item = (Name, Self)>) -> Result<Self> {
        Self::try_map(entries.into_iter().map(Ok))
    }

    pub(crate) fn try_map(entries: impl IntoIterator<Item = Result<(Name, Self)>>) -> Result<Self> {
        let mut map = Nested::<Properties>::default();
        for entry in entries {
            let (key, value) = entry?;
            map.bytes += size_of::<Self>() + key.len();
            map.measure(&value)?;
            map.items.insert(key, value);
        }
        Ok(Self::Map(Arc::new(map)))
    }

    /// Parses a temporal value as the function `constructor`, such as `date`, does.
    ///
    /// # Errors
    /// Fails if there is no such function, or if the text is invalid.
    pub fn temporal(constructor: &str, text: &str) -> Result<Self> {
        let value = temporal::call(constructor, &[Argument::String(text)], Clocks::at(0))?;
        Ok(value.into())
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    /// Returns the type of the value, without that of its elements.
    pub(crate) fn kind(&self) -> Type {
        match self {
            Self::Null => Type::NULL,
            Self::Boolean(_) => Type::BOOLEAN,
            Self::Integer(_) => Type::INTEGER,
            Self::Float(_) => Type::FLOAT,
            Self::String(_) => Type::STRING,
            Self::Temporal(_) => Type::TEMPORAL,
            Self::List(_) => Type::LIST,
            Self::Map(_) => Type::MAP,
            Self::Node(_) => Type::NODE,
            Self::Relationship(_) => Type::RELATIONSHIP,
            Self::Path(_) => Type::PATH,
        }
    }

    /// Returns the memory that the value takes if it shares nothing.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::String(text) => text.len(),
                Self::Temporal(_) => size_of::<Temporal>(),
                Self::List(list) => list.bytes,
                Self::Map(map) => map.bytes,
                Self::Path(ids) => size_of_val(&**ids),
                _ => 0,
            }
    }

    pub(crate) fn as_float(&self) -> Option<f64> {
        match self {
            Self::Integer(value) => Some(to_float(*value)),
            Self::Float(value) => Some(*value),
            _ => None,
        }
    }

    /// Returns the result of `toString`, or `None` if the value has no such text.
    #[must_use]
    pub fn to_text(&self) -> Option<String> {
        Some(match self {
            Self::Boolean(value) => value.to_string(),
            Self::Integer(value) => value.to_string(),
            Self::Float(value) => format!("{value:?}").replace("inf", "Infinity"),
            Self::String(text) => text.to_string(),
            Self::Temporal(value) => value.0.to_string(),
            _ => return None,
        })
    }

    pub(crate) fn path_nodes(&self) -> Result<Self> {
        let Self::Path(ids) = self else { return Err(self.mismatch(Type::PATH)) };
        Self::list(ids.iter().step_by(2).copied().map(Self::Node))
    }

    pub(crate) fn path_relationships(&self) -> Result<Self> {
        let Self::Path(ids) = self else { return Err(self.mismatch(Type::PATH)) };
        Self::list(ids.iter().skip(1).step_by(2).copied().map(Self::Relationship))
    }

    /// Returns the error for a value that does not have the type `expected`.
    pub(crate) fn mismatch(&self, expected: Type) -> Error {
        Error::wrong_type(format_args!("expected {expected}, but found {}", self.kind()))
    }

    /// Returns the result of `=`. `None` stands for null.
    pub(crate) fn equals(&self, other: &Self) -> Option<bool> {
        match (self, other) {
            (Self::Null, _) | (_, Self::Null) => None,
            (Self::Integer(_), Self::Float(_)) | (Self::Float(_), Self::Integer(_)) => {
                Some(self.compare(other) == Some(Relation::Ordered(Ordering::Equal)))
            }
            (Self::List(left), Self::List(right)) if left.len() == right.len() => {
                all_equal(left.iter().zip(right.iter()))
            }
            (Self::Map(left), Self::Map(right)) if left.keys().eq(right.keys()) => {
                all_equal(left.values().zip(right.values()))
            }
            _ => Some(self == other),
        }
    }

    /// Compares values for `<` and its relatives. `None` stands for null.
    pub(crate) fn compare(&self, other: &Self) -> Option<Relation> {
        let ordering = match (self, other) {
            (Self::Integer(left), Self::Integer(right)) => Some(left.cmp(right)),
            (Self::Float(left), Self::Float(right)) => left.partial_cmp(right),
            (Self::Integer(left), Self::Float(right)) => split(*left).partial_cmp(&(*right, 0)),
            (Self::Float(left), Self::Integer(right)) => (*left, 0).partial_cmp(&split(*right)),
            (Self::Boolean(left), Self::Boolean(right)) => Some(left.cmp(right)),
            (Self::String(left), Self::String(right)) => Some(left.cmp(right)),
            (Self::Temporal(left), Self::Temporal(right)) => Some(left.0.compare(&right.0)?),
            (Self::List(left), Self::List(right)) => {
                let mut pairs = left.iter().zip(right.iter());
                match pairs.find(|(left, right)| left.equals(right) != Some(true)) {
                    Some((left, right)) => return left.compare(right),
                    None => Some(left.len().cmp(&right.len())),
                }
            }
            _ => return None,
        };
        Some(ordering.map_or(Relation::Unordered, Relation::Ordered))
    }
}

impl<T> Nested<T> {
    /// Accounts for a new element.
    fn measure(&mut self, item: &Value) -> Result<()> {
        let depth = match item {
            Value::List(list) => list.depth + 1,
            Value::Map(map) => map.depth + 1,
            _ => 0,
        };
        (self.bytes, self.depth) = (self.bytes + item.bytes(), self.depth.max(depth));
        if self.depth >= VALUE_DEPTH_MAX {
            return Err(Error::limit("a value", VALUE_DEPTH_MAX, "levels of lists and maps"));
        }
        check_size(self.bytes)
    }
}

impl Nested<Vec<Value>> {
    pub(crate) fn push(&mut self, item: Value) -> Result<()> {
        self.measure(&item).map(|()| self.items.push(item))
    }
}

impl<T> Deref for Nested<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.items
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self::Boolean(value)
    }
}

impl From<i64> for Value {
    fn from(value: i64) -> Self {
        Self::Integer(value)
    }
}

impl From<usize> for Value {
    fn from(count: usize) -> Self {
        Self::Integer(count.try_into().unwrap_or(i64::MAX))
    }
}

impl From<f64> for Value {
    fn from(value: f64) -> Self {
        Self::Float(value)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::String(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::String(text.into())
    }
}

impl From<Temporal> for Value {
    fn from(value: Temporal) -> Self {
        Self::Temporal(TemporalValue(Arc::new(value)))
    }
}

impl<T: Into<Self>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

/// Fails if a value of this size exceeds the limit.
pub(crate) fn check_size(bytes: usize) -> Result<()> {
    if bytes > VALUE_BYTES_MAX {
        return Err(Error::limit("a value", VALUE_BYTES_MAX >> 20, "MiB"));
    }
    Ok(())
}

/// Returns the nearest float.
#[expect(clippy::cast_precision_loss, reason = "Cypher rounds an integer that meets a float")]
pub(crate) fn to_float(integer: i64) -> f64 {
    integer as f64
}

/// Removes the fraction of a float. Returns `None` if the result is not an integer of 64 bits.
#[expect(clippy::cast_possible_truncation, reason = "the second conversion checks the range")]
pub(crate) fn truncate(float: f64) -> Option<i64> {
    i64::try_from(float as i128).ok().filter(|_| !float.is_nan())
}

/// Returns the nearest float and the rest of an integer. Such pairs compare like the exact numbers.
#[expect(clippy::cast_possible_truncation, reason = "the rest is at most 512")]
fn split(integer: i64) -> (f64, i16) {
    let nearest = to_float(integer);
    (nearest, (i128::from(integer) - nearest as i128) as i16)
}

fn all_equal<'a>(pairs: impl Iterator<Item = (&'a Value, &'a Value)>) -> Option<bool> {
    let mut result = Some(true);
    for (left, right) in pairs {
        match left.equals(right) {
            Some(false) => return Some(false),
            Some(true) => {}
            None => result = None,
        }
    }
    result
}
