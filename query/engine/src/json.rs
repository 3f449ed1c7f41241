//! Reads the fields of JSON records directly into Arrow columns, without building a document.
//!
//! [`Cursor`] steps over the tokens of one record. [`ObservedFields`] accumulates the types that each field has had,
//! [`Kind`] is the column type that follows from them, and [`Reader`] fills the columns that a query needs.
//!
//! The value of a field does not depend on which other fields a query reads. It is the value at the field's first
//! occurrence, provided that the text can be tokenized up to the next name or the end of the object. Reading can therefore
//! stop after the last required field, and a skipped value is validated only as far as needed to find its end.

mod column;
mod cursor;
mod digits;
mod kind;
mod layouts;
mod observed;
mod reader;
#[cfg(test)]
mod tests;

pub(crate) use cursor::Cursor;
pub use digits::is_double;
pub(crate) use digits::{Digits, fraction_digits};
pub(crate) use kind::{Fields, Kind, OTHER, free_name};
pub(crate) use layouts::Layouts;
pub(crate) use observed::{ObservedFields, is_malformed_object, is_readable};
pub(crate) use reader::Reader;
