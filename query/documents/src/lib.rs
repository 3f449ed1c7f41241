//! SQL functions for documents: `JSONPath`, JSON Patch, JSON Schema and `XPath`.
#![forbid(unsafe_code)]

pub mod limits;

mod error;
mod functions;
mod interruption;
mod json;
mod jsonb;
mod patch;
mod path;
mod schema;
mod xml;
mod xpath_work;

pub use error::DocumentError;
pub use functions::functions;
pub use interruption::interrupt_with;
pub use json::{check_json, elements, member};
pub use jsonb::{Decimal, Edit, Jsonb};
pub use xml::check_xml;
