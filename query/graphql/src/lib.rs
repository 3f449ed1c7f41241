//! GraphQL: the schema of a catalog, and the translation of operations to SQL.
//!
//! ```text
//! Catalog --> Schema --+
//!                      +--> Operation --> Statement --> Database --> Rows --> Response
//! Request -------------+              \-> Subscription <-- Event
//! ```
//!
//! The package does no I/O. Its statements run through the same pipeline as those of SQL clients, with their permissions and limits.
//!
//! `docs/clients/graphql.md` is the manual, and `docs/internals/decisions/0051-graphql.md` gives the reasons for the design.
#![forbid(unsafe_code)]

pub mod limits;

mod catalog;
mod cursor;
mod execution;
mod filter;
mod input;
mod mutation;
mod names;
mod plan;
mod request;
mod response;
mod scalar;
mod schema;
mod statement;
mod subscription;

pub use catalog::{Catalog, Column, Edge, ForeignKey, Privileges, Table};
pub use execution::Database;
pub use request::{Operation, OperationKind, Parameters, Request};
pub use response::{Error, Response};
pub use scalar::Scalar;
pub use schema::Schema;
pub use statement::{Parameter, Rows, Statement};
pub use subscription::{Event, Position, Start, Subscription};
