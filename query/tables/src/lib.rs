//! Databases: tables, document collections and keyspaces, with transactions across all of them.
//!
//! ```text
//! connection --> ddl, change, point --> writer, access --> storage --> the database's log
//!            \-> the engine --> provider --> access, columnar
//! ```
//!
//! `docs/models/tables.md` is the manual, and `docs/internals/decisions/0030-databases.md` gives the reasons for the design.
#![forbid(unsafe_code)]

pub mod catalog;
pub mod limits;
pub mod uuid;

mod access;
mod category;
mod cell;
mod change;
mod column_type;
mod columnar;
mod connection;
mod copy;
mod databases;
mod ddl;
mod dialect;
mod error;
mod execution;
mod expression;
mod feed;
mod lookup;
mod maintenance;
mod point;
mod provider;
mod rewrite;
mod row_comparison;
mod rows;
mod rules;
mod shared_read;
mod space;
mod statement;
mod storage;
mod writer;

pub use category::syntax::SchemaCommand;
pub use column_type::{ColumnType, TYPE_KEY, parse_bytea};
pub use connection::{Connection, CopyInput, Interface, PointRequest, ShortMode, is_not_short};
pub use copy::CopyFrom;
pub use databases::{DEFAULT_DATABASE, DatabaseOptions, Databases, LOG_PREFIX};
pub use dialect::install;
pub use execution::Outcome;
pub use point::Shape;
pub use shared_read::{Arrival, SharedRead};
pub use statement::{Command, Statement, controls_transaction, parse};
pub use storage::Isolation;
