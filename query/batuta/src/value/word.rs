//! Floats and characters, stored as 64-bit integers.
//!
//! If every variant of an enum holds one integer or pointer of the same size, the compiler passes the enum in two registers.
//! With an `f64`, a `char` or a `bool` in [`Value`], it builds each value in memory and copies it from there. The CPU cannot
//! forward such stores to the load, and the stall doubles the running time of arithmetic.

use super::Value;

/// An `f64`.
#[derive(Clone, Copy, Debug)]
pub struct Float(u64);

impl Float {
    /// Returns the number.
    #[inline]
    #[must_use]
    pub fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

/// A `char`.
#[derive(Clone, Copy, Debug)]
pub struct Char(u64);

impl Char {
    /// Returns the character.
    #[must_use]
    pub fn get(self) -> char {
        // The code has come from a `char`, so the default is never used.
        u32::try_from(self.0).ok().and_then(char::from_u32).unwrap_or_default()
    }
}

impl From<f64> for Value {
    #[inline]
    fn from(float: f64) -> Self {
        Self::Float(Float(float.to_bits()))
    }
}

impl From<char> for Value {
    fn from(c: char) -> Self {
        Self::Char(Char(c.into()))
    }
}

impl From<bool> for Value {
    #[inline]
    fn from(bool: bool) -> Self {
        if bool { Self::True } else { Self::False }
    }
}
