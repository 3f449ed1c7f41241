//! One SQL for every source, with `PostgreSQL` as its specification.
//!
//! ```text
//! text --syntax--> syntax tree --binder--> typed logical plan
//!                                 |
//!                  a catalog of tables, and the declarations of functions and operators
//! ```
//!
//! The binder resolves names, types, casts and overloads once. `DataFusion` optimizes and executes the plan, and never decides what a
//! statement means. `docs/internals/decisions/0061-binder.md` gives the reasons for the design.

#![forbid(unsafe_code)]

pub mod functions;
pub mod limits;
pub mod suggestion;
pub mod syntax;
pub mod walk;

mod binder;
mod catalog;
mod type_name;

pub use binder::{
    ASOF_MARKER, Binder, Bound, Invocation, NOW, Options, Parameter, Typed, VOLATILE_QUERY, Window,
};
pub use catalog::{Catalog, NoCatalog, Relation, Table};
pub use datafusion::sql::sqlparser::ast;
pub use type_name::declared_type;
