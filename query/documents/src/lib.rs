//! SQL functions for documents: `JSONPath`, JSON Patch, JSON Schema and `XPath`.
#![forbid(unsafe_code)]

pub mod limits;

mod error;
mod functions;
mod json;
mod patch;
mod path;
mod schema;
mod xml;
mod xpath_work;

pub use error::DocumentError;
pub use functions::functions;
pub use json::check_json;
pub use xml::check_xml;
