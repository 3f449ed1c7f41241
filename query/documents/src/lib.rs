//! Functions for documents: `JSONPath`, JSON Patch, JSON Schema and `XPath`.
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
pub use functions::{Compiled, FUNCTIONS, Function, Output};
pub use interruption::interrupt_with;
pub use json::{check_json, elements, member, members, next_token, unquote};
pub use jsonb::{Decimal, Edit, Jsonb};
pub use xml::check_xml;
