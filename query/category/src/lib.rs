//! Schemas as categories, and the rewrites of a query plan.
#![forbid(unsafe_code)]

mod rewrite;
mod schema;

pub use rewrite::rewrites;
pub use schema::{Arrow, Category};
