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
pub(crate) mod functions;
mod kind;
mod layouts;
mod literal;
mod observed;
mod reader;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use cursor::Cursor;
pub use digits::is_double;
pub(crate) use digits::{Digits, shortest_text};
pub(crate) use kind::{Fields, Kind, OTHER, Selector, free_name};
pub(crate) use layouts::Layouts;
pub(crate) use literal::as_json;
pub use literal::mixed_document;
pub(crate) use observed::{IrregularPart, ObservedFields, is_malformed_object, is_readable};
pub(crate) use reader::Reader;
pub(crate) use writer::encode;
pub use writer::{JSONB, JsonEncoders, is_json, json_of_text, nested_json};
