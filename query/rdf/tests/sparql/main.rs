//! Tests on a store in memory. `query/tables/judge` runs the W3C's tests and the comparison with Apache Jena on a real server.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod entailment;
mod expressions;
mod formats;
mod limits;
mod patterns;
mod store;
mod updates;
