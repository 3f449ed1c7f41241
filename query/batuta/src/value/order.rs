//! The total order of all values, which defines equality and the order of maps and sets.
//!
//! Values of different types are ordered by type. Lists and vectors are one type, and collections compare by size first.

use std::cmp::Ordering;

use triomphe::Arc;

use super::{Text, Value};
use crate::error::Result;
use crate::meter::{Meter, Metered as _};
use crate::number;

/// Implements `=`. A NaN differs from itself, except inside a collection, where a map must be able to find it as a key.
pub(crate) fn equal(a: &Value, b: &Value, meter: &mut Meter) -> Result<bool> {
    match (a, b) {
        (Value::Float(a), Value::Float(b)) => {
            Ok(a.get().partial_cmp(&b.get()) == Some(Ordering::Equal))
        }
        _ => Ok(order(a, b, meter)?.is_eq()),
    }
}

#[expect(clippy::inline_always, reason = "it is the inner loop of searching and sorting")]
#[inline(always)]
pub(crate) fn order(a: &Value, b: &Value, meter: &mut Meter) -> Result<Ordering> {
    match (a, b) {
        (Value::Int(a), Value::Int(b)) => Ok(a.cmp(b)),
        (Value::Keyword(a), Value::Keyword(b)) | (Value::String(a), Value::String(b)) => {
            order_text(a, b, meter)
        }
        _ => order_other(a, b, meter),
    }
}

#[inline]
fn order_text(a: &Text, b: &Text, meter: &mut Meter) -> Result<Ordering> {
    if a.0.prefix != b.0.prefix {
        return Ok(a.0.prefix.cmp(&b.0.prefix));
    }
    if a.len().min(b.len()) <= size_of::<u64>() || Arc::ptr_eq(&a.0, &b.0) {
        return Ok(a.len().cmp(&b.len()));
    }
    meter.scan(if a.len() < b.len() { a } else { b })?;
    Ok(str::cmp(a, b))
}

fn order_other(a: &Value, b: &Value, meter: &mut Meter) -> Result<Ordering> {
    if a.rank() != b.rank() {
        return Ok(a.rank().cmp(&b.rank()));
    }
    if let (Some(a), Some(b)) = (a.elements(), b.elements()) {
        return order_all(a.len().cmp(&b.len()), a.zip(b), meter);
    }
    match (a, b) {
        (Value::Nil | Value::False | Value::True, _) => Ok(a.is_truthy().cmp(&b.is_truthy())),
        (Value::Char(a), Value::Char(b)) => Ok(a.get().cmp(&b.get())),
        (Value::Symbol(a), Value::Symbol(b)) => order_text(&a.text, &b.text, meter),
        (Value::Map(a), Value::Map(b)) | (Value::Set(a), Value::Set(b)) => {
            order_all(a.len().cmp(&b.len()), a.flatten().zip(b.flatten()), meter)
        }
        (Value::Reduced(a), Value::Reduced(b)) => {
            order_all(Ordering::Equal, a.elements().zip(b.elements()), meter)
        }
        // Addresses would differ between runs, so closures compare by their code and the values that they have captured.
        (Value::Closure(a), Value::Closure(b)) => {
            let captures = a.captures.iter().zip(b.captures.iter());
            order_all(a.function.id.cmp(&b.function.id), captures, meter)
        }
        (Value::Builtin(a), Value::Builtin(b)) => Ok(a.name.cmp(b.name)),
        (Value::HostFunction(a), Value::HostFunction(b)) => order_text(a, b, meter),
        (Value::Regex(a), Value::Regex(b)) => order_text(&a.pattern, &b.pattern, meter),
        (Value::Handle(a), Value::Handle(b)) => Ok((a.kind, a.id).cmp(&(b.kind, b.id))),
        _ => number::order(a, b, meter),
    }
}

/// Returns `first` unless it is `Equal`, and otherwise the order of the first pair that differs.
fn order_all<'a>(
    first: Ordering,
    pairs: impl Iterator<Item = (&'a Value, &'a Value)>,
    meter: &mut Meter,
) -> Result<Ordering> {
    if first.is_ne() {
        return Ok(first);
    }
    meter.nested(|meter| {
        for (a, b) in pairs {
            meter.charge(1)?;
            let ordering = order(a, b, meter)?;
            if ordering.is_ne() {
                return Ok(ordering);
            }
        }
        Ok(Ordering::Equal)
    })
}

impl Value {
    /// Returns a number that never decreases along the total order, and that differs for most numbers and texts.
    #[inline]
    pub(super) fn abbreviation(&self) -> u64 {
        let join = |detail: u64| u64::from(self.rank()) << 60 | detail >> 4;
        match self {
            Self::Keyword(text) | Self::String(text) => {
                // The first seven bytes, and then the length up to eight.
                join(text.0.prefix & !0xff | (text.len().min(8) as u64) << 4)
            }
            _ => join(number::approximate(self).map_or(0, |float| {
                // The bits of a float are in its order once the sign is flipped, and the rest as well if it is negative.
                let bits = if float.is_nan() { u64::MAX >> 1 } else { (float + 0.0).to_bits() };
                if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
            })),
        }
    }

    /// Returns whether no other value has the same abbreviation.
    #[inline]
    pub(super) fn has_unique_abbreviation(&self) -> bool {
        matches!(self, Self::Keyword(text) | Self::String(text) if text.len() < 8)
    }

    /// Returns the position of the value's type in the total order.
    #[inline]
    pub(crate) fn rank(&self) -> u8 {
        match self {
            Self::Nil => 0,
            Self::False | Self::True => 1,
            Self::Int(_) | Self::Float(_) | Self::Rational(_) => 2,
            Self::Char(_) => 3,
            Self::String(_) => 4,
            Self::Keyword(_) => 5,
            Self::Symbol(_) => 6,
            Self::List(_) | Self::Vector(_) => 7,
            Self::Map(_) => 8,
            Self::Set(_) => 9,
            Self::Builtin(_) => 10,
            Self::Closure(_) => 11,
            Self::HostFunction(_) => 12,
            Self::Regex(_) => 13,
            Self::Reduced(_) => 14,
            Self::Handle(_) => 15,
        }
    }
}
