//! The definitions of a database's tables. They are stored as JSON under keys of the database, so changing them is
//! transactional.

mod references;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::{Field, Schema};
use datafusion::sql::sqlparser::ast::Expr;
use pyralog_client::{Permission, Rights, Scope};
use pyralog_engine::bridge::SharedCell;
use pyralog_search::{Method, Metric};
use pyralog_values::{Environment, Type};
use pyralog_wire::name::user_of;
use serde::{Deserialize, Serialize};

use crate::category::Category;
use crate::cell::{self, Bytes, StorageId};
use crate::column_type::ColumnType;
use crate::dialect;
use crate::error::{Result, fail};
use crate::graph::{Graph, missing_graph};
use crate::module::{Module, Modules, Trigger};
use crate::rules::RowRules;
use crate::storage::Transaction;
pub use crate::view::StoredView;
pub(crate) use references::{ConstraintModes, Reference};

const TABLE_KIND: &str = "table";
const CATEGORY_KIND: &str = "category";
const GRAPH_KIND: &str = "graph";
const MODULE_KIND: &str = "module";
pub(crate) const VIEW_KIND: &str = "view";

/// The definitions in one state of a database.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The tables, collections and keyspaces, by name.
    pub tables: BTreeMap<String, Arc<Table>>,
    /// The views, by name.
    pub views: BTreeMap<String, Arc<StoredView>>,
    /// The schema categories, by name.
    pub(crate) categories: BTreeMap<String, Arc<Category>>,
    /// The graphs, by name.
    pub(crate) graphs: BTreeMap<String, Arc<Graph>>,
    pub(crate) modules: Arc<Modules>,
}

/// The data model of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Model {
    /// Rows with declared columns.
    #[default]
    Relational,
    /// Documents, with the columns `id` and `doc`.
    Collection,
    /// Keys and values, with the columns `key`, `value`, `version` and `expires_at`.
    Keyspace,
    /// Quads, with the columns `s`, `p`, `o`, `datatype` and `g`.
    Rdf {
        /// Whether SPARQL also matches the triples that follow from the rules of RDFS.
        has_rdfs_entailment: bool,
    },
}

impl Model {
    pub(crate) fn is_rdf(self) -> bool {
        matches!(self, Self::Rdf { .. })
    }
}

/// The definition of a table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Table {
    /// The name.
    pub name: String,
    /// A number that no other table of the database has had. Unlike the name and the ids of the indexes, it never changes.
    #[serde(default)]
    pub(crate) number: u32,
    /// The data model.
    pub model: Model,
    /// The columns. A column's position is its *slot*, which is also the position of its cell in a row. It never changes.
    pub columns: Vec<Column>,
    /// The indexes. The first is the primary key, whose entries hold the rows.
    pub indexes: Vec<Index>,
    /// The full-text and vector indexes.
    #[serde(default)]
    pub search_indexes: Vec<SearchIndex>,
    /// The `CHECK` constraints: their SQL expressions by name.
    pub checks: BTreeMap<String, String>,
    /// The foreign keys.
    pub foreign_keys: Vec<ForeignKey>,
    /// The slots by which the columnar file is sorted.
    pub cluster_by: Vec<usize>,
    /// The log that receives the table's changes.
    pub feed: Option<String>,
    /// The privileges of accounts and roles.
    pub grants: BTreeMap<String, BTreeSet<Privilege>>,
    /// The names of the sequences of identity columns, by slot.
    #[serde(default)]
    pub(crate) sequence_names: BTreeMap<usize, String>,
    /// The triggers, in the order in which they run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) triggers: Vec<Trigger>,
    #[serde(skip)]
    pub(crate) rules: SharedCell<Option<Arc<RowRules>>>,
}

/// The definition of a column.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Column {
    /// The name, or `None` if the column is internal or has been dropped.
    pub name: Option<String>,
    /// The type.
    #[serde(deserialize_with = "crate::column_type::stored")]
    pub column_type: ColumnType,
    /// Whether null is rejected.
    pub is_required: bool,
    /// The source of values that a statement does not supply.
    pub fill: Fill,
}

/// The source of a column's values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Fill {
    /// Null.
    Null,
    /// A default, as an SQL expression.
    Default(String),
    /// The next value of a sequence.
    Identity(Identity),
    /// An SQL expression over the other columns, which statements cannot override.
    Generated(String),
    /// A number that grows with every change of the row.
    Version,
    /// Null, because the column has been dropped.
    Dropped,
}

/// The sequence of an identity column.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Identity {
    pub(crate) sequence: StorageId,
    /// The first value.
    pub start: i64,
    /// The first value of the counter `sequence`, if it is not `start`.
    #[serde(default)]
    pub(crate) restart: Option<i64>,
    /// The difference between consecutive values.
    pub increment: i64,
    /// Whether statements cannot supply a value.
    pub is_always: bool,
    /// Whether the column was declared with `GENERATED`, rather than as `serial`. Earlier definitions do not say.
    #[serde(default)]
    pub is_declared: bool,
}

/// The definition of an index.
///
/// The key of an entry is the index's id and the cells of its columns. Unless these identify the row, the row's key follows.
/// The value is the row's key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Index {
    pub(crate) id: StorageId,
    /// The name, or `None` for an index that the table needs but the user has not declared.
    pub name: Option<String>,
    /// The indexed columns. An expression is an internal generated column.
    pub slots: Vec<usize>,
    /// Whether no two rows may have the same values, unless one of these is null.
    pub is_unique: bool,
    /// Whether the index was declared as a constraint, instead of by `CREATE INDEX`.
    pub is_constraint: bool,
    /// The positions of the columns that were declared `DESC`. Only the system catalog shows this, and the entries ascend.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub descending: Vec<usize>,
}

/// The definition of a full-text or vector index. It has no entries in the database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SearchIndex {
    /// The name.
    pub name: String,
    /// The indexed column. An expression is an internal generated column.
    pub slot: usize,
    /// The kind and its options.
    pub method: Method,
}

/// The definition of a foreign key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ForeignKey {
    /// The name of the constraint.
    pub name: String,
    /// The referencing columns, in the order of the parent's index.
    pub slots: Vec<usize>,
    /// The name of the referenced table.
    pub parent: String,
    /// The referenced columns, which are those of a unique index.
    pub parent_slots: Vec<usize>,
    /// The action when a referenced row is deleted.
    pub on_delete: ReferentialAction,
    /// The action when a referenced key changes.
    pub on_update: ReferentialAction,
    /// Whether the constraint is checked at commit, instead of after each statement.
    pub is_deferred: bool,
}

/// The effect that a change of a referenced row has on the referencing rows.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReferentialAction {
    /// The change fails, unless the key exists again when the constraint is checked.
    NoAction,
    /// The change fails.
    Restrict,
    /// The rows are deleted, or get the new key.
    Cascade,
    /// The referencing columns become null.
    SetNull,
    /// The referencing columns get their defaults.
    SetDefault,
}

/// An operation on a table that can be granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Privilege {
    /// Reading rows.
    Select,
    /// Adding rows.
    Insert,
    /// Changing rows.
    Update,
    /// Removing rows.
    Delete,
}

impl Privilege {
    /// All privileges.
    pub const ALL: [Self; 4] = [Self::Select, Self::Insert, Self::Update, Self::Delete];

    /// Returns the keyword in SQL.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Select => "SELECT",
            Self::Insert => "INSERT",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
        }
    }
}

/// Returns the names under which an account holds privileges: that of its user, followed by its roles.
pub fn grantees(rights: &Rights) -> impl Iterator<Item = &str> {
    std::iter::once(user_of(&rights.account)).chain(rights.roles.iter().map(String::as_str))
}

/// Returns the key of a definition.
pub(crate) fn key(kind: &str, name: &str) -> Vec<u8> {
    let mut key = StorageId::CATALOG.key();
    cell::push_bytes(&mut key, kind.as_bytes());
    cell::push_bytes(&mut key, name.as_bytes());
    key
}

impl Catalog {
    pub(crate) fn load(entries: impl Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<Self> {
        let (mut catalog, mut modules) = (Self::default(), BTreeMap::new());
        for entry in entries {
            let (key, json) = entry?;
            let unreadable = |error| {
                fail("XX001", format!("a definition in the database is unreadable: {error}"))
            };
            match cell::text(cell::cell(&key, 1)).as_deref() {
                Some(TABLE_KIND) => {
                    let table: Table = serde_json::from_slice(&json).map_err(unreadable)?;
                    catalog.tables.insert(table.name.clone(), Arc::new(table));
                }
                Some(VIEW_KIND) => {
                    let view: StoredView = serde_json::from_slice(&json).map_err(unreadable)?;
                    catalog.views.insert(view.name.clone(), Arc::new(view));
                }
                Some(CATEGORY_KIND) => {
                    let category: Category = serde_json::from_slice(&json).map_err(unreadable)?;
                    catalog.categories.insert(category.name.clone(), Arc::new(category));
                }
                Some(GRAPH_KIND) => {
                    let graph: Graph = serde_json::from_slice(&json).map_err(unreadable)?;
                    catalog.graphs.insert(graph.name.clone(), Arc::new(graph));
                }
                Some(MODULE_KIND) => {
                    let module: Module = serde_json::from_slice(&json).map_err(unreadable)?;
                    modules.insert(module.name.clone(), module);
                }
                _ => {}
            }
        }
        Ok(Self { modules: Modules::new(modules), ..catalog })
    }

    /// Returns the table with this name, or else with the name in lower case.
    pub(crate) fn find(&self, name: &str) -> Option<&Arc<Table>> {
        self.tables.get(name).or_else(|| self.tables.get(&name.to_lowercase()))
    }

    /// Returns the ids of all tables and indexes.
    pub(crate) fn storage_ids(&self) -> impl Iterator<Item = StorageId> {
        self.tables.values().flat_map(|table| &table.indexes).map(|index| index.id)
    }

    /// Returns the foreign keys that refer to a table, each as its table and its position there.
    pub(crate) fn references_to(&self, parent: &str) -> Vec<(Arc<Table>, usize)> {
        let keys = self.tables.values().flat_map(|child| {
            let keys =
                child.foreign_keys.iter().enumerate().filter(|(_, key)| key.parent == parent);
            keys.map(|(position, _)| (Arc::clone(child), position))
        });
        keys.collect()
    }
}

impl Transaction {
    /// Returns a table. The commit fails if another transaction changes its definition.
    pub(crate) fn table(&self, name: &str) -> Result<Arc<Table>> {
        self.guard_key(&key(TABLE_KIND, name));
        self.catalog
            .tables
            .get(name)
            .cloned()
            .ok_or_else(|| fail("42P01", format!("there is no table `{name}`")))
    }

    pub(crate) fn save_table(&mut self, table: Table) -> Result<Arc<Table>> {
        let json = serde_json::to_vec(&table).expect("the keys of its maps are strings");
        self.put(&key(TABLE_KIND, &table.name), json.into())?;
        let table = Arc::new(Table { rules: SharedCell::default(), ..table });
        Arc::make_mut(&mut self.catalog).tables.insert(table.name.clone(), Arc::clone(&table));
        Ok(table)
    }

    pub(crate) fn save_category(&mut self, category: Category) -> Result<()> {
        let json = serde_json::to_vec(&category).expect("it has no maps");
        self.put(&key(CATEGORY_KIND, &category.name), json.into())?;
        Arc::make_mut(&mut self.catalog)
            .categories
            .insert(category.name.clone(), Arc::new(category));
        Ok(())
    }

    pub(crate) fn remove_category(&mut self, name: &str) -> Result<()> {
        Arc::make_mut(&mut self.catalog).categories.remove(name);
        self.delete(&key(CATEGORY_KIND, name))
    }

    /// Returns a graph. The commit fails if another transaction drops it.
    pub(crate) fn graph(&self, name: &str) -> Result<Arc<Graph>> {
        self.guard_key(&key(GRAPH_KIND, name));
        self.catalog.graphs.get(name).cloned().ok_or_else(|| missing_graph(name))
    }

    pub(crate) fn save_graph(&mut self, graph: Graph) -> Result<()> {
        let json = serde_json::to_vec(&graph).expect("it has no maps");
        self.put(&key(GRAPH_KIND, &graph.name), json.into())?;
        Arc::make_mut(&mut self.catalog).graphs.insert(graph.name.clone(), Arc::new(graph));
        Ok(())
    }

    pub(crate) fn remove_graph(&mut self, name: &str) -> Result<()> {
        Arc::make_mut(&mut self.catalog).graphs.remove(name);
        self.delete(&key(GRAPH_KIND, name))
    }

    /// Replaces all modules. Only the one with this name may differ.
    pub(crate) fn save_module(&mut self, name: &str, modules: Arc<Modules>) -> Result<()> {
        let json = modules.all.get(name).map(|it| serde_json::to_vec(it).expect("it has no maps"));
        Arc::make_mut(&mut self.catalog).modules = modules;
        self.put(&key(MODULE_KIND, name), json.unwrap_or_default().into())
    }

    pub(crate) fn remove_table(&mut self, name: &str) -> Result<()> {
        Arc::make_mut(&mut self.catalog).tables.remove(name);
        self.delete(&key(TABLE_KIND, name))
    }
}

impl Table {
    /// The slot of a collection's documents and of a keyspace's values.
    pub(crate) const CONTENT_SLOT: usize = 1;
    /// The slot of a keyspace's expiry times.
    pub(crate) const EXPIRY_SLOT: usize = 3;

    pub(crate) fn primary(&self) -> &Index {
        &self.indexes[0]
    }

    /// Returns whether a user has a privilege on this table, or the corresponding permission on the log of its database.
    #[must_use]
    pub fn allows(&self, rights: &Rights, log: &str, privilege: Privilege) -> bool {
        let permission =
            if privilege == Privilege::Select { Permission::Read } else { Permission::Write };
        let mut holders = grantees(rights).filter_map(|name| self.grants.get(name));
        rights.allow(permission, Scope::Log, log) || holders.any(|held| held.contains(&privilege))
    }

    /// Returns the slot and name of each column that users see.
    pub fn visible(&self) -> impl Iterator<Item = (usize, &str)> {
        self.columns
            .iter()
            .enumerate()
            .filter_map(|(slot, column)| Some((slot, column.name.as_deref()?)))
    }

    pub(crate) fn find_slot(&self, name: &str) -> Option<usize> {
        self.visible().find(|(_, known)| *known == name).map(|(slot, _)| slot)
    }

    pub(crate) fn slot(&self, name: &str) -> Result<usize> {
        self.find_slot(name)
            .ok_or_else(|| fail("42703", format!("table `{}` has no column `{name}`", self.name)))
    }

    /// Returns the name of a column, or the expression of an internal one.
    #[must_use]
    pub fn label(&self, slot: usize) -> &str {
        match &self.columns[slot] {
            Column { name: Some(label), .. } | Column { fill: Fill::Generated(label), .. } => label,
            _ => "",
        }
    }

    pub(crate) fn field(&self, slot: usize) -> Field {
        self.columns[slot].column_type.sql_type().field(self.label(slot))
    }

    /// Returns the columns that users see.
    #[must_use]
    pub fn schema(&self) -> Schema {
        Schema::new(self.visible().map(|(slot, _)| self.field(slot)).collect::<Vec<_>>())
    }

    /// Converts values for storing them in a column.
    pub(crate) fn assign(
        &self,
        slot: usize,
        values: ArrayRef,
        source: &Type,
        environment: &Environment,
    ) -> Result<ArrayRef> {
        let assigned = self.columns[slot].column_type.assign(values, source, environment);
        assigned.map_err(|failure| failure.within(&format!("column `{}`", self.label(slot))))
    }

    /// Returns the `jsonb` column whose key an internal column holds, or else `slot` itself.
    #[must_use]
    pub fn indexed_column(&self, slot: usize) -> usize {
        let Column { name: None, fill: Fill::Generated(sql), .. } = &self.columns[slot] else {
            return slot;
        };
        let column = sql
            .strip_prefix(crate::functions::EQUALITY_KEY)
            .and_then(|it| it.strip_prefix("(\"")?.strip_suffix("\")"));
        column.and_then(|it| self.find_slot(it)).unwrap_or(slot)
    }

    /// Returns the columns that the SQL of a `CHECK` constraint names.
    #[must_use]
    pub fn checked_slots(&self, sql: &str) -> Vec<usize> {
        let Ok(expr) = dialect::parse_expression(sql) else { return Vec::new() };
        let is_named = |name: &str| {
            dialect::contains(
                &expr,
                |it| matches!(it, Expr::Identifier(it) if dialect::name(it) == name),
            )
        };
        self.visible().filter(|it| is_named(it.1)).map(|it| it.0).collect()
    }

    /// Returns whether an index of any kind has this name.
    pub(crate) fn has_index(&self, name: &str) -> bool {
        self.indexes.iter().any(|it| it.name.as_deref() == Some(name))
            || self.search_indexes.iter().any(|it| it.name == name)
    }

    /// Returns whether an index of any kind has a column.
    pub(crate) fn is_indexed(&self, slot: usize) -> bool {
        self.indexes.iter().any(|it| it.slots.contains(&slot))
            || self.search_indexes.iter().any(|it| it.slot == slot)
    }

    pub(crate) fn vector_index(&self, slot: usize, metric: Metric) -> Option<&SearchIndex> {
        let fits = |it: &&SearchIndex| matches!(it.method, Method::Hnsw(options) if options.metric == metric);
        self.search_indexes.iter().filter(|it| it.slot == slot).find(fits)
    }

    pub(crate) fn unique_index(&self, slots: &[usize]) -> Option<&Index> {
        self.indexes.iter().find(|index| index.is_unique && index.slots == slots)
    }

    /// Returns the key of the row that some cells refer to in these columns. A `char(n)` ignores their trailing blanks.
    pub(crate) fn referenced_key(&self, slots: &[usize], cells: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(cells.len());
        for (slot, cell) in slots.iter().zip(cell::cells(cells)) {
            key.extend_from_slice(&if self.is_char(*slot) {
                cell::trimmed(cell)
            } else {
                cell::key(cell)
            });
        }
        key
    }

    pub(crate) fn is_char(&self, slot: usize) -> bool {
        matches!(self.columns[slot].column_type, ColumnType::Char(_))
    }

    /// Returns whether a row of a keyspace has expired at this time.
    pub(crate) fn has_expired(&self, row: &[u8], time_us: i64) -> bool {
        self.model == Model::Keyspace
            && cell::integer(cell::cell(row, Self::EXPIRY_SLOT))
                .is_some_and(|end| end <= time_us.into())
    }
}

/// Appends some cells of a row, and returns whether none is null.
pub(crate) fn push_cells(out: &mut Vec<u8>, row: &[u8], slots: &[usize]) -> bool {
    slots.iter().fold(true, |is_complete, slot| {
        let cell = cell::cell(row, *slot);
        out.extend_from_slice(&cell::key(cell));
        is_complete && cell != cell::NULL
    })
}

impl Index {
    /// Returns the SQL of the last column of a partial unique index. It is null in the other rows, so they never conflict.
    pub(crate) fn partial_column(predicate: &Expr) -> String {
        format!("CASE WHEN {predicate} THEN true END")
    }

    /// Returns the declared columns, and the predicate if this is a partial unique index.
    #[must_use]
    pub fn declaration<'a>(&'a self, table: &'a Table) -> (&'a [usize], Option<&'a str>) {
        let partial =
            self.slots.split_last().filter(|it| self.is_unique && !it.1.is_empty()).and_then(
                |(last, declared)| {
                    let predicate = table
                        .label(*last)
                        .strip_prefix("CASE WHEN ")?
                        .strip_suffix(" THEN true END")?;
                    Some((declared, Some(predicate)))
                },
            );
        partial.unwrap_or((&self.slots, None))
    }

    /// Returns the start of the keys of the rows that have these first cells.
    pub(crate) fn prefix(&self, cells: &[u8]) -> Vec<u8> {
        let mut key = self.id.key();
        key.extend_from_slice(cells);
        key
    }

    /// Returns the key of a row's entry if the row's values identify it, and otherwise the prefix of that key as an error.
    pub(crate) fn unique_key(&self, row: &[u8]) -> std::result::Result<Vec<u8>, Vec<u8>> {
        let mut key = self.id.key();
        if push_cells(&mut key, row, &self.slots) && self.is_unique { Ok(key) } else { Err(key) }
    }

    /// Returns the key of a row's entry.
    pub(crate) fn key(&self, row: &[u8], table: &Table) -> Vec<u8> {
        self.unique_key(row).unwrap_or_else(|mut key| {
            push_cells(&mut key, row, &table.primary().slots);
            key
        })
    }
}
