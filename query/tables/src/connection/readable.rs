//! The definitions of the tables that an account may read, for interfaces that derive their schema from them.

use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::sql::sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr, FunctionArguments};
use pyralog_client::Rights;

use super::Connection;
use crate::catalog::{Catalog, Model, Privilege, Table};
use crate::dialect::{last_name, parse_expression};
use crate::error::Result;
use crate::graph::{Graph, schema::table_names};

/// The part of a catalog that an account may read.
#[derive(Default)]
pub struct ReadableCatalog {
    /// The tables, ordered by name.
    pub tables: Vec<ReadableTable>,
    /// The edge tables of all graphs. They may name tables that the account cannot read.
    pub edges: Vec<ReadableEdge>,
    whole: Arc<Catalog>,
}

/// A table that an account may read.
pub struct ReadableTable {
    /// The definition.
    pub table: Arc<Table>,
    /// The changes that the account may make.
    pub privileges: Vec<Privilege>,
}

/// A table or log whose rows are the edges of a graph.
pub struct ReadableEdge {
    /// The label of the edges.
    pub label: String,
    /// The name of the table.
    pub table: String,
    /// For the source and the destination: the columns of the edge, the table of the node, and its key.
    pub ends: [(Vec<String>, String, Vec<String>); 2],
}

impl Connection {
    /// Returns the tables that an account may read, in the snapshot of the open transaction if there is one.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    #[boxed]
    pub async fn readable(&self, rights: &Rights) -> Result<ReadableCatalog> {
        let Some(view) = self.view(&mut *self.state.lock().await).await? else {
            return Ok(ReadableCatalog::default());
        };
        let whole = Arc::clone(&view.transaction.catalog);
        let may = |table: &Table, it| view.database.authorize(rights, table, &[it]).is_ok();
        let tables = whole.tables.values().filter(|it| may(it, Privilege::Select)).map(|table| {
            let mut privileges = vec![Privilege::Insert, Privilege::Update, Privilege::Delete];
            privileges.retain(|it| !table.model.is_rdf() && may(table, *it));
            ReadableTable { table: Arc::clone(table), privileges }
        });
        let edges = whole.graphs.values().flat_map(|it| edges(it)).collect();
        Ok(ReadableCatalog { tables: tables.collect(), edges, whole })
    }
}

impl ReadableCatalog {
    /// Returns whether a statement reads a table instead of the log with this name.
    #[must_use]
    pub fn hides(&self, log: &str) -> bool {
        self.whole.find(log).is_some()
    }
}

impl ReadableTable {
    /// Returns the JSON Schema of a collection that has one.
    #[must_use]
    pub fn document_schema(&self) -> Option<serde_json::Value> {
        let mut checks =
            self.table.checks.values().filter(|_| self.table.model == Model::Collection);
        checks.find_map(|sql| {
            let Expr::Function(call) = parse_expression(sql).ok()? else { return None };
            let FunctionArguments::List(list) = call.args else { return None };
            let [FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Value(schema))), document] =
                &list.args[..]
            else {
                return None;
            };
            let is_schema = last_name(&call.name) == "json_matches_schema"
                && document.to_string().trim_matches('"') == self.table.label(Table::CONTENT_SLOT);
            serde_json::from_str(&schema.value.clone().into_string().filter(|_| is_schema)?).ok()
        })
    }
}

fn edges(graph: &Graph) -> Vec<ReadableEdge> {
    if graph.is_native() {
        let [nodes, table] = table_names(&graph.name);
        let ends =
            ["src", "dst"].map(|it| (vec![it.to_owned()], nodes.clone(), vec!["id".to_owned()]));
        return vec![ReadableEdge { label: "nodes".to_owned(), table, ends }];
    }
    let edges = graph.edges.iter().map(|edge| ReadableEdge {
        label: edge.element.labels.concat(),
        table: edge.element.table.clone(),
        ends: edge.ends.each_ref().map(|end| {
            let vertex = &graph.vertices[end.vertex];
            (end.columns.clone(), vertex.element.table.clone(), vertex.key.clone())
        }),
    });
    edges.collect()
}
