//! Property graphs in a database.
//!
//! A *native graph* is two ordinary tables, so it has their transactions, history, feeds, grants and backups. A *mapped graph* is
//! a definition over existing tables and logs, which `CREATE PROPERTY GRAPH` creates.

pub(crate) mod cache;
pub(crate) mod call;
pub(crate) mod join;
pub(crate) mod mapped;
pub(crate) mod native;
pub(crate) mod schema;
pub(crate) mod syntax;
mod values;

use datafusion::common::DataFusionError;
use pyralog_engine::failure::Failure;
use pyralog_graph::{Error, ErrorClass};
use serde::{Deserialize, Serialize};

use crate::error::fail;

/// The definition of a graph.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Graph {
    pub(crate) name: String,
    /// The tables of a mapped graph. A native graph has none.
    pub(crate) vertices: Vec<VertexTable>,
    pub(crate) edges: Vec<EdgeTable>,
}

/// A table or log whose rows are nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct VertexTable {
    pub(crate) element: ElementTable,
    /// The columns that identify a row.
    pub(crate) key: Vec<String>,
}

/// A table or log whose rows are relationships. It has one label.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EdgeTable {
    pub(crate) element: ElementTable,
    /// The source and the destination.
    pub(crate) ends: [EdgeEnd; 2],
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ElementTable {
    pub(crate) table: String,
    pub(crate) labels: Vec<String>,
    /// The columns that are properties, or `None` for all.
    pub(crate) properties: Option<Vec<String>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EdgeEnd {
    /// The columns that hold the key of the node.
    pub(crate) columns: Vec<String>,
    /// The position of its table among the vertex tables.
    pub(crate) vertex: usize,
}

impl Graph {
    pub(crate) fn is_native(&self) -> bool {
        self.vertices.is_empty()
    }
}

pub(crate) fn missing_graph(name: &str) -> Failure {
    fail("42P01", format!("there is no graph `{name}`")).hint("CREATE GRAPH creates one")
}

/// Converts an error of Cypher.
pub(crate) fn failure(error: Error) -> Failure {
    match error.class() {
        ErrorClass::External => DataFusionError::from(error).into(),
        _ => own_failure(&error),
    }
}

/// Converts the error of a running Cypher query.
pub(crate) fn stream_failure(error: DataFusionError) -> Failure {
    if let Some(own) = Error::within(&error) { own_failure(own) } else { error.into() }
}

fn own_failure(error: &Error) -> Failure {
    let code = match error.class() {
        ErrorClass::Syntax => "42601",
        ErrorClass::Type => "42804",
        ErrorClass::ParameterMissing => "42P02",
        ErrorClass::Procedure => "42883",
        ErrorClass::Arithmetic if error.detail() == "DivisionByZero" => "22012",
        ErrorClass::Arithmetic => "22003",
        ErrorClass::Constraint => "23503",
        ErrorClass::EntityNotFound => "55000",
        ErrorClass::Unsupported => "0A000",
        ErrorClass::Limit => "54000",
        _ => "22023",
    };
    fail(code, error.to_string())
}
