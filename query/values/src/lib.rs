//! SQL types and values, with `PostgreSQL` as their specification.
//!
//! A [`Type`] has one Arrow representation, one text form and one binary form. A [`Datum`] is a single value, and [`column`] converts
//! between datums and Arrow arrays. Nothing here knows plans or statements.

#![forbid(unsafe_code)]

pub mod binary;
pub mod cast;
pub mod column;
pub mod foreign;
pub mod json;
pub mod key;
pub mod limits;
pub mod mixed;
pub mod text;
pub mod time;

mod datum;
mod environment;
mod error;
mod numeric;
mod sql_type;

pub use datum::Datum;
pub use environment::{Environment, check_interrupt, interrupt_with};
pub use error::{Error, Place, Result};
pub use numeric::{Numeric, Rounding};
pub use sql_type::{Category, Declared, Members, Modifier, OidKind, Type};

#[cfg(test)]
mod tests;
