//! Values of `PostgreSQL`'s type `jsonb`: their canonical text, their order, containment and changes.
//!
//! The canonical text keeps the scale of a number, so `1.0` and `1` are equal values with different texts. Comparisons
//! therefore use [`Jsonb::equality_key`] or [`Jsonb::order_key`].

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::error::{Result, check_limit, invalid};
use crate::json::{Json, check_result};
use crate::limits::{NUMBER_DIGITS_MAX, NUMBER_SCALE_MAX};

/// A parsed value.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the variants are the JSON types of the same names")]
pub enum Jsonb {
    Null,
    String(String),
    Number(Decimal),
    Boolean(bool),
    Array(Vec<Self>),
    /// The members by the length and the text of their keys.
    Object(BTreeMap<(usize, String), Self>),
}

/// An exact number with the value 0.`digits` × 10^`exponent`.
#[derive(Clone, Debug)]
pub struct Decimal {
    is_negative: bool,
    /// The digits without leading and trailing zeros. Zero has none.
    digits: String,
    exponent: i64,
    /// The number of digits that the canonical text has after the point.
    scale: i64,
}

/// A change at the end of a path.
#[derive(Debug)]
pub enum Edit {
    /// Replaces the value, if it exists.
    Replace(Jsonb),
    /// Replaces or adds the value.
    Set(Jsonb),
    /// Adds an element before the one at the path, or a new member.
    InsertBefore(Jsonb),
    /// Adds an element after the one at the path, or a new member.
    InsertAfter(Jsonb),
    /// Removes the value.
    Remove,
}

impl Decimal {
    /// Parses a valid JSON number.
    fn parse(text: &str) -> Result<Self> {
        let (mantissa, shift) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let shift = i64::from(shift.parse::<i32>().map_err(|error| invalid("number", error))?);
        let unsigned = mantissa.trim_start_matches('-');
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let all = [whole, fraction].concat();
        let significant = all.trim_start_matches('0');
        let scale = signed(fraction.len()) - shift;
        let exponent = if significant.is_empty() { 0 } else { signed(significant.len()) - scale };
        check_limit("the number of digits before the point", count(exponent), NUMBER_DIGITS_MAX)?;
        check_limit("the number of digits after the point", count(scale), NUMBER_SCALE_MAX)?;
        let digits = significant.trim_end_matches('0').to_owned();
        let is_negative = text.starts_with('-') && !digits.is_empty();
        Ok(Self { is_negative, digits, exponent, scale })
    }

    fn write(&self, scale: i64, out: &mut String) {
        let digit = |at: i64| {
            let known = usize::try_from(at).ok().and_then(|at| self.digits.as_bytes().get(at));
            known.map_or('0', |it| char::from(*it))
        };
        out.push_str(if self.is_negative { "-" } else { "" });
        out.extend(((self.exponent - 1).min(0)..self.exponent).map(digit));
        out.push_str(if scale > 0 { "." } else { "" });
        out.extend((self.exponent..self.exponent + scale).map(digit));
    }

    fn push_key(&self, out: &mut Vec<u8>) {
        let mask = if self.is_negative { u8::MAX } else { 0 };
        out.push(
            u8::from(!self.is_negative) + u8::from(!self.is_negative && !self.digits.is_empty()),
        );
        let exponent = (self.exponent ^ i64::MIN).to_be_bytes();
        out.extend(exponent.into_iter().chain(self.digits.bytes()).chain([0]).map(|it| it ^ mask));
    }
}

impl Jsonb {
    /// Parses a text. The last of several members with one key wins.
    ///
    /// # Errors
    /// Fails if the text is malformed, exceeds a limit, or has the character U+0000.
    pub fn parse(text: &str) -> Result<Self> {
        Self::convert(Json::parse(text)?)
    }

    fn convert(json: Json<'_>) -> Result<Self> {
        let checked = |text: String| {
            if text.contains('\0') {
                Err(invalid("JSON", "jsonb cannot hold \\u0000"))
            } else {
                Ok(text)
            }
        };
        Ok(match json {
            Json::Scalar("null") => Self::Null,
            Json::Scalar(word @ ("true" | "false")) => Self::Boolean(word == "true"),
            Json::Scalar(text) if text.starts_with('"') => Self::String(checked(
                serde_json::from_str(text).map_err(|it| invalid("JSON", it))?,
            )?),
            Json::Scalar(text) => Self::Number(Decimal::parse(text)?),
            Json::Array(items) => {
                Self::Array(items.into_iter().map(Self::convert).collect::<Result<_>>()?)
            }
            Json::Object(members) => {
                let member =
                    |(key, it): (String, _)| Ok(((key.len(), checked(key)?), Self::convert(it)?));
                Self::Object(members.into_iter().map(member).collect::<Result<_>>()?)
            }
        })
    }

    /// Returns the canonical text.
    ///
    /// # Errors
    /// Fails if the text exceeds the size of a document.
    pub fn to_text(&self) -> Result<String> {
        let mut out = String::new();
        self.write(|it| it.scale, &mut out).map(|()| out)
    }

    /// Returns a text that only equal values share. Its numbers have no trailing zeros.
    ///
    /// # Errors
    /// Fails like [`Self::to_text`].
    pub fn equality_key(&self) -> Result<String> {
        let mut out = String::new();
        self.write(|it| signed(it.digits.len()) - it.exponent, &mut out).map(|()| out)
    }

    fn write(&self, scale: fn(&Decimal) -> i64, out: &mut String) -> Result<()> {
        let quoted = |text: &str| Value::from(text).to_string();
        match self {
            Self::Null => out.push_str("null"),
            Self::String(text) => out.push_str(&quoted(text)),
            Self::Number(number) => number.write(scale(number), out),
            Self::Boolean(value) => out.push_str(if *value { "true" } else { "false" }),
            Self::Array(items) => {
                out.push('[');
                for (index, item) in items.iter().enumerate() {
                    out.push_str(if index > 0 { ", " } else { "" });
                    item.write(scale, out)?;
                }
                out.push(']');
            }
            Self::Object(members) => {
                out.push('{');
                for (index, ((_, key), value)) in members.iter().enumerate() {
                    out.extend([if index > 0 { ", " } else { "" }, &quoted(key), ": "]);
                    value.write(scale, out)?;
                }
                out.push('}');
            }
        }
        check_result(out.len())
    }

    /// Returns bytes that compare like the value.
    #[must_use]
    pub fn order_key(&self) -> Vec<u8> {
        let mut key = Vec::new();
        // `PostgreSQL` sorts an empty array below every scalar, but only at the top level.
        if !matches!(self, Self::Array(items) if items.is_empty()) {
            self.push_key(&mut key);
        }
        key
    }

    fn push_key(&self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.push(0),
            Self::String(text) => out.extend([1].into_iter().chain(text.bytes()).chain([0])),
            Self::Number(number) => {
                out.push(2);
                number.push_key(out);
            }
            Self::Boolean(value) => out.extend([3, u8::from(*value)]),
            Self::Array(items) => {
                out.extend([4].into_iter().chain(items.len().to_be_bytes()));
                for item in items {
                    item.push_key(out);
                }
            }
            Self::Object(members) => {
                out.extend([5].into_iter().chain(members.len().to_be_bytes()));
                for ((_, key), value) in members {
                    out.extend(key.bytes().chain([0]));
                    value.push_key(out);
                }
            }
        }
    }

    fn is_scalar(&self) -> bool {
        !matches!(self, Self::Array(_) | Self::Object(_))
    }

    /// Evaluates `self @> other`.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        match self {
            Self::Array(items) if other.is_scalar() => items.iter().any(|it| it.covers(other)),
            _ => self.covers(other),
        }
    }

    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Object(own), Self::Object(wanted)) => {
                wanted.iter().all(|(key, value)| own.get(key).is_some_and(|it| it.covers(value)))
            }
            (Self::Array(own), Self::Array(wanted)) => {
                let scalars: BTreeSet<_> =
                    own.iter().filter(|it| it.is_scalar()).map(Self::order_key).collect();
                wanted.iter().all(|value| {
                    if value.is_scalar() {
                        scalars.contains(&value.order_key())
                    } else {
                        own.iter().any(|it| it.covers(value))
                    }
                })
            }
            _ => self.is_scalar() && other.is_scalar() && self.order_key() == other.order_key(),
        }
    }

    /// Evaluates `self ? key`.
    #[must_use]
    pub fn has_key(&self, key: &str) -> bool {
        match self {
            Self::Object(members) => members.contains_key(&member_key(key)),
            Self::Array(items) => items.iter().any(|it| it.is_string(key)),
            scalar => scalar.is_string(key),
        }
    }

    fn is_string(&self, wanted: &str) -> bool {
        matches!(self, Self::String(text) if text == wanted)
    }

    /// Evaluates `self || other`.
    #[must_use]
    pub fn concat(self, other: Self) -> Self {
        let items = |value| if let Self::Array(items) = value { items } else { vec![value] };
        match (self, other) {
            (Self::Object(mut members), Self::Object(more)) => {
                members.extend(more);
                Self::Object(members)
            }
            (left, right) => Self::Array(items(left).into_iter().chain(items(right)).collect()),
        }
    }

    /// Removes the member with this key, or the elements that are this string.
    ///
    /// # Errors
    /// Fails for a scalar.
    pub fn remove_key(&mut self, key: &str) -> Result<()> {
        match self {
            Self::Object(members) => drop(members.remove(&member_key(key))),
            Self::Array(items) => items.retain(|it| !it.is_string(key)),
            _ => return Err(invalid("operand", "cannot delete from a scalar")),
        }
        Ok(())
    }

    /// Applies a change at a path. Nothing changes if the parent of its last step does not exist.
    ///
    /// # Errors
    /// Fails if a step into an array is not an integer.
    pub fn edit(&mut self, path: &[&str], edit: Edit) -> Result<()> {
        let Some((step, rest)) = path.split_first() else { return Ok(()) };
        match self {
            Self::Object(members) => match (members.get_mut(&member_key(step)), edit) {
                (Some(child), edit) if !rest.is_empty() => child.edit(rest, edit)?,
                (Some(child), Edit::Set(value) | Edit::Replace(value)) => *child = value,
                (Some(_), Edit::InsertBefore(_) | Edit::InsertAfter(_)) => {
                    return Err(invalid("operand", "cannot replace existing key"));
                }
                (Some(_), Edit::Remove) => drop(members.remove(&member_key(step))),
                (None, Edit::Set(value) | Edit::InsertBefore(value) | Edit::InsertAfter(value))
                    if rest.is_empty() =>
                {
                    drop(members.insert(member_key(step), value));
                }
                (None, _) => {}
            },
            Self::Array(items) => {
                let index: i32 = (step.trim_start().parse())
                    .map_err(|_| invalid("path", format!("{step:?} is not an integer")))?;
                match (position(index.into(), items.len()), edit) {
                    (Some(at), edit) if !rest.is_empty() => items[at].edit(rest, edit)?,
                    (Some(at), Edit::Set(value) | Edit::Replace(value)) => items[at] = value,
                    (Some(at), Edit::InsertBefore(value)) => items.insert(at, value),
                    (Some(at), Edit::InsertAfter(value)) => items.insert(at + 1, value),
                    (Some(at), Edit::Remove) => drop(items.remove(at)),
                    (
                        None,
                        Edit::Set(value) | Edit::InsertBefore(value) | Edit::InsertAfter(value),
                    ) if rest.is_empty() => {
                        items.insert(if index < 0 { 0 } else { items.len() }, value);
                    }
                    (None, _) => {}
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Returns the position of an element. A negative index counts from the end.
pub(crate) fn position(index: i64, len: usize) -> Option<usize> {
    usize::try_from(if index < 0 { index + signed(len) } else { index }).ok().filter(|at| *at < len)
}

fn member_key(key: &str) -> (usize, String) {
    (key.len(), key.to_owned())
}

fn signed(len: usize) -> i64 {
    i64::try_from(len).unwrap_or(i64::MAX)
}

fn count(digits: i64) -> usize {
    usize::try_from(digits).unwrap_or(0)
}
