//! The schema registry: its state, its operations, and the compatibility rules of Avro, JSON Schema and Protobuf.
//!
//! The registry has the same paths, responses and error codes as Confluent Schema Registry. Its [`State`] is built from
//! the records of a log. [`evaluate_request`] evaluates a request against that state without I/O, and returns the
//! response and the records to append. A [`ValueDecoder`] converts the values of a registered schema to JSON.

#![forbid(unsafe_code)]

mod avro;
mod decode;
mod json_schema;
pub mod limits;
mod operations;
mod pairs;
mod protobuf;
mod request;
mod schema;
mod state;

pub use decode::{LogicalType, PathStep, ValueDecoder, ValueType, split_schema_id};
pub use operations::{AfterCheck, Outcome, evaluate_request};
pub use request::{RegistryError, RegistryRequest};
pub use schema::CompatibilityCheck;
pub use state::{Change, State};
