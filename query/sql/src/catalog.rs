//! The interface through which the binder finds tables, and the functions that only its host has.

use std::sync::Arc;

use datafusion::logical_expr::TableSource;
use pyralog_values::Result;

use crate::Bound;
use crate::ast::{ObjectName, Query};
use crate::functions::Declaration;

/// The names that a statement can use, besides those that it defines and the built-in functions.
pub trait Catalog {
    /// Returns the relation with a name, as it is written. The binder has already tried the `WITH` queries.
    ///
    /// # Errors
    /// Fails if the relation exists, but cannot be read.
    fn relation(&self, name: &ObjectName) -> Result<Option<Relation>>;

    /// Returns further declarations with a name. One hides a later or built-in one with the same parameters.
    fn functions(&self, _name: &str) -> Vec<Arc<Declaration>> {
        Vec::new()
    }
}

/// The catalog of an expression that can use no table.
#[derive(Debug)]
pub struct NoCatalog;

impl Catalog for NoCatalog {
    fn relation(&self, _: &ObjectName) -> Result<Option<Relation>> {
        Ok(None)
    }
}

/// The meaning of a name in `FROM`.
#[derive(Clone)]
pub enum Relation {
    /// Rows that are scanned.
    Table(Table),
    /// A query that sees none of the statement's own names.
    View {
        /// The query.
        query: Arc<Query>,
        /// The names of its first columns.
        columns: Vec<String>,
    },
    /// A query that has already been bound.
    Plan(Bound),
}

/// Rows that are scanned.
#[derive(Clone)]
pub struct Table {
    /// The rows. Each column has the [type of its field](pyralog_values::Type::of_field), and may have a foreign representation.
    pub source: Arc<dyn TableSource>,
    /// The name by which a statement refers to it without an alias.
    pub name: String,
    /// Whether the names of the columns come from JSON or a file, so that an unquoted name finds one in any letter case.
    pub has_foreign_names: bool,
    /// Whether another program has written the floats, which may then have a negative zero or any NaN.
    pub has_foreign_floats: bool,
    /// Whether a null record may have values in its nullable fields, as in an Arrow file.
    pub has_masked_values: bool,
    /// The columns that no `*` includes and no `NATURAL JOIN` compares. They can be selected by name.
    pub hidden: Vec<String>,
    /// The column that a plain `*` omits if the query reads no other table, because the other columns hold its data.
    pub redundant: Option<String>,
    /// The columns that all tables of this kind have. A `NATURAL JOIN` of two such tables ignores them.
    pub built_in: Vec<String>,
    /// The column of JSON text whose fields can be selected like columns, as `alias.field`.
    pub document: Option<String>,
    /// The columns of the primary key. A query that groups by them can select the others.
    pub primary_key: Vec<String>,
}

impl Table {
    /// Creates a table whose columns are all ordinary.
    pub fn new(name: impl Into<String>, source: Arc<dyn TableSource>) -> Self {
        Self {
            source,
            name: name.into(),
            has_foreign_names: false,
            has_foreign_floats: false,
            has_masked_values: false,
            hidden: Vec::new(),
            redundant: None,
            built_in: Vec::new(),
            document: None,
            primary_key: Vec::new(),
        }
    }
}
