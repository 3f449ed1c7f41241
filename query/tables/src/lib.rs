//! Databases: tables, document collections, keyspaces and RDF stores, with transactions across all of them.
//!
//! ```text
//! connection --> ddl, change, point --> writer, access --> storage --> the database's log
//!            \-> the engine --> provider --> access, columnar, search
//! ```
//!
//! `docs/models/tables.md` is the manual, and `docs/internals/decisions/0030-databases.md` gives the reasons for the design.
#![forbid(unsafe_code)]

pub mod catalog;
pub mod limits;
pub mod module;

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
mod derived;
mod dialect;
mod error;
mod execution;
mod expression;
mod feed;
mod functions;
mod graph;
mod iceberg;
mod images;
mod lookup;
mod maintenance;
mod model_function;
mod point;
mod provider;
mod rdf;
mod rewrite;
mod row_assignment;
mod rows;
mod rules;
mod search;
mod sequence;
mod shared_read;
mod space;
mod statement;
mod storage;
mod temporary;
mod view;
mod writer;

pub use category::syntax::SchemaCommand;
pub use column_type::{ColumnType, TimeType};
pub use connection::{
    Connection, CopyInput, Interface, PointCypher, PointRequest, RdfAction, RdfCommand, ShortMode,
    TransactionStatus, is_not_short,
};
pub use connection::{ReadableCatalog, ReadableEdge, ReadableTable};
pub use copy::CopyFrom;
pub use databases::{DEFAULT_DATABASE, DatabaseOptions, Databases, LOG_PREFIX};
pub use execution::Outcome;
pub use graph::syntax::GraphCommand;
pub use iceberg::IcebergCatalog;
pub use iceberg::syntax::IcebergCommand;
pub use point::Shape;
pub use rdf::NOT_ACCEPTABLE;
pub use search::EarlySearch;
pub use shared_read::{Arrival, SharedRead};
pub use statement::{
    Alteration, Command, IdentityChange, Statement, controls_transaction, parse,
    unsupported_statement,
};
pub use storage::Isolation;
