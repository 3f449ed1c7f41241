//! Reads and changes a native graph within a transaction.
//!
//! Changes go through the writer of tables. The foreign keys of the edges therefore make a new relationship conflict with the
//! concurrent deletion of its node, at every isolation level.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use pyralog_client::Rights;
use pyralog_graph::{Budget, Edge, EntityKind, Error, Hop, Node, Overlay, Side, Store, Value};

use super::schema::{EDGE_COLUMNS, GraphTables, NODE_COLUMNS, OWN_CHECK, property_key};
use crate::access::Access;
use crate::catalog::{Fill, Privilege, Table};
use crate::cell::{self, Bytes};
use crate::connection::View;
use crate::error::{Result, storage};
use crate::expression::Planner;
use crate::limits::KEY_BYTES_MAX;
use crate::rows;
use crate::sequence::LastValues;
use crate::storage::{Entries, Isolation, Transaction};
use crate::writer::Writer;

type GraphResult<T> = pyralog_graph::Result<T>;

/// A native graph in the view of one statement.
pub(crate) struct NativeGraph {
    pub(crate) view: View,
    /// The state of the edges for `AS OF`, which gives each table a transaction of its own.
    past_edges: Option<Transaction>,
    tables: GraphTables,
    /// The user and the planner, if the statement may change the graph. It then reads only the tables.
    writer: Option<(Rights, Arc<Planner>)>,
    overlay: OnceLock<Overlay>,
}

impl NativeGraph {
    /// Opens a graph for a statement that only reads it.
    pub(crate) fn reader(
        view: View,
        past_edges: Option<Transaction>,
        tables: GraphTables,
    ) -> Result<Self> {
        let graph = Self { view, past_edges, tables, writer: None, overlay: OnceLock::new() };
        // A serializable transaction that uses the overlay conflicts with every change of the graph.
        if graph.view.transaction.isolation == Isolation::Snapshot {
            graph.load_overlay(None)?;
        }
        Ok(graph)
    }

    pub(crate) fn writer(
        view: View,
        tables: GraphTables,
        rights: Rights,
        planner: Arc<Planner>,
    ) -> Self {
        Self {
            view,
            past_edges: None,
            tables,
            writer: Some((rights, planner)),
            overlay: OnceLock::new(),
        }
    }

    fn edge_state(&self) -> &Transaction {
        self.past_edges.as_ref().unwrap_or(&self.view.transaction)
    }

    /// Takes the overlay from the cache. With a budget, it is built if necessary.
    fn load_overlay(&self, budget: Option<&Budget>) -> Result<()> {
        let (transaction, tables) = (&self.view.transaction, &self.tables);
        let found =
            self.view.database.images.overlay([transaction, self.edge_state()], tables, budget)?;
        if let Some(overlay) = found {
            if transaction.isolation == Isolation::Serializable {
                Access::all(&tables.nodes).guard(transaction);
                Access::all(&tables.edges).guard(transaction);
            }
            self.overlay.get_or_init(|| overlay);
        }
        Ok(())
    }

    /// Adds, replaces or deletes a row. `cells` has the columns that belong to the graph.
    fn write(&mut self, table: &Arc<Table>, id: i64, cells: Option<Vec<u8>>) -> Result<()> {
        let (rights, planner) =
            self.writer.as_ref().ok_or_else(|| storage("the graph is read-only"))?;
        let View { database, transaction } = &mut self.view;
        let old = transaction.peek(&row_key(table, id))?;
        let privilege = match (&old, &cells) {
            (_, None) => Privilege::Delete,
            (None, _) => Privilege::Insert,
            _ => Privilege::Update,
        };
        database.authorize(rights, table, &[privilege])?;
        let mut writer = Writer::new(transaction, &database.storage, planner);
        let mut new = cells.map(Bytes::from);
        // The graph's own check always holds. Only further columns, indexes on expressions and checks need to be evaluated.
        if let Some(row) = &mut new
            && let own = cell::cells(row).count()
            && (table.columns.len() > own || table.checks.keys().any(|it| it != OWN_CHECK))
        {
            let types = (0..own).map(|slot| (slot, table.columns[slot].column_type));
            let values = rows::decode(std::slice::from_ref(row), &types.collect::<Vec<_>>())?;
            let values = values.into_iter().enumerate().collect();
            let mut rows = match &old {
                Some(old) => writer.changed_rows(table, std::slice::from_ref(old), values)?,
                None => writer.new_rows(table, values, 1)?,
            };
            *row = rows.swap_remove(0);
        }
        writer.replace(table, old.as_ref(), new.as_ref())?;
        writer.finish()
    }
}

impl Store for NativeGraph {
    fn nodes(&self) -> Box<dyn Iterator<Item = GraphResult<(i64, Node)>> + '_> {
        let (transaction, table) = (&self.view.transaction, &self.tables.nodes);
        let entries = Access::all(table).read(transaction, table, transaction.isolation);
        Box::new(entries.map(|entry| decode_node(&entry.map_err(Error::external)?.1)))
    }

    fn node(&self, id: i64) -> GraphResult<Option<Node>> {
        let row = read_row(&self.view.transaction, &self.tables.nodes, id)?;
        row.map(|row| Ok(decode_node(&row)?.1)).transpose()
    }

    fn edge(&self, id: i64) -> GraphResult<Option<Edge>> {
        let row = read_row(self.edge_state(), &self.tables.edges, id)?;
        row.map(|row| Ok(decode_edge(&row)?.1)).transpose()
    }

    fn hops(&self, node: i64, side: Side, kind: Option<&str>) -> GraphResult<Vec<Hop>> {
        let mut prefix = self.tables.adjacency[usize::from(side == Side::Incoming)].id.key();
        cell::push_integer(&mut prefix, node.into());
        if let Some(it) = kind {
            cell::push_bytes(&mut prefix, it.as_bytes());
        }
        let keys = read_prefix(self.edge_state(), prefix).map(|entry| entry.map(|it| it.0));
        let mut keys = keys.collect::<Result<Vec<_>>>().map_err(Error::external)?;
        keys.sort_unstable();
        keys.iter().map(|key| Ok(Hop { node: integer(key, 3)?, edge: integer(key, 4)? })).collect()
    }

    fn seek(&self, label: &str, key: &str, values: &[Value]) -> GraphResult<Option<Vec<i64>>> {
        let Some(index) = self.tables.property_index(label, key) else { return Ok(None) };
        let keys: std::collections::BTreeSet<_> = values.iter().map(property_key).collect();
        let entries = keys.into_iter().flat_map(|key| {
            let mut prefix = self.tables.nodes.indexes[index].id.key();
            cell::push_bytes(&mut prefix, key.as_bytes());
            read_prefix(&self.view.transaction, prefix)
        });
        entries.map(|entry| integer(&entry.map_err(Error::external)?.1, 1).map(Some)).collect()
    }

    fn overlay(&self) -> Option<&Overlay> {
        self.overlay.get()
    }

    fn prepare_overlay(&self, budget: &Budget) -> GraphResult<()> {
        if self.writer.is_some() || self.overlay.get().is_some() {
            return Ok(());
        }
        self.load_overlay(Some(budget)).map_err(Error::external)
    }

    fn new_id(&mut self, kind: EntityKind) -> GraphResult<i64> {
        let table = if kind == EntityKind::Node { &self.tables.nodes } else { &self.tables.edges };
        let Fill::Identity(identity) = table.columns[0].fill else {
            unreachable!("it has been checked")
        };
        // A load with SQL can have used the next ids.
        loop {
            let ids = identity.take(&self.view.database.storage, 1, &LastValues::default());
            let id = ids.map_err(Error::external)?[0];
            if self.view.transaction.peek(&row_key(table, id)).map_err(Error::external)?.is_none() {
                return Ok(id);
            }
        }
    }

    fn set_node(&mut self, id: i64, node: Option<&Node>) -> GraphResult<()> {
        let cells = node.map(|node| {
            let mut row = Vec::new();
            cell::push_integer(&mut row, id.into());
            cell::push_bytes(&mut row, node.format_labels().as_bytes());
            cell::push_bytes(&mut row, Value::format_properties(&node.properties).as_bytes());
            row
        });
        self.write(&Arc::clone(&self.tables.nodes), id, cells).map_err(Error::external)
    }

    fn set_edge(&mut self, id: i64, edge: Option<&Edge>) -> GraphResult<()> {
        let cells = edge.map(|edge| {
            let mut row = Vec::new();
            cell::push_integer(&mut row, id.into());
            cell::push_integer(&mut row, edge.source.into());
            cell::push_bytes(&mut row, edge.kind.as_bytes());
            cell::push_integer(&mut row, edge.target.into());
            cell::push_bytes(&mut row, Value::format_properties(&edge.properties).as_bytes());
            row
        });
        self.write(&Arc::clone(&self.tables.edges), id, cells).map_err(Error::external)
    }
}

fn row_key(table: &Table, id: i64) -> Vec<u8> {
    let mut key = table.primary().id.key();
    cell::push_integer(&mut key, id.into());
    key
}

fn read_row(transaction: &Transaction, table: &Table, id: i64) -> GraphResult<Option<Bytes>> {
    let key = row_key(table, id);
    if transaction.isolation == Isolation::Serializable {
        transaction.guard_key(&key);
    }
    transaction.peek(&key).map_err(Error::external)
}

fn read_prefix(transaction: &Transaction, prefix: Vec<u8>) -> Entries {
    if prefix.len() > KEY_BYTES_MAX {
        return Box::new(std::iter::empty());
    }
    let range = cell::with_prefix(prefix);
    if transaction.isolation == Isolation::Serializable {
        transaction.guard_range(&range);
    }
    transaction.peek_range(range)
}

pub(super) fn decode_node(row: &[u8]) -> GraphResult<(i64, Node)> {
    let labels = Node::parse_labels(&text(row, 1)?)?;
    let properties = Value::parse_properties(&text(row, NODE_COLUMNS.len() - 1)?)?;
    Ok((integer(row, 0)?, Node { labels, properties }))
}

pub(super) fn decode_edge(row: &[u8]) -> GraphResult<(i64, Edge)> {
    let (source, kind, target) = (integer(row, 1)?, text(row, 2)?.into(), integer(row, 3)?);
    let properties = Value::parse_properties(&text(row, EDGE_COLUMNS.len() - 1)?)?;
    Ok((integer(row, 0)?, Edge { kind, source, target, properties }))
}

/// Decodes a cell of a row or key.
pub(super) fn integer(cells: &[u8], position: usize) -> GraphResult<i64> {
    let value = cell::integer(cell::cell(cells, position)).and_then(|it| it.try_into().ok());
    value.ok_or_else(|| Error::external(storage("an id in a graph is not an integer")))
}

fn text(cells: &[u8], position: usize) -> GraphResult<Cow<'_, str>> {
    let text = cell::text(cell::cell(cells, position));
    text.ok_or_else(|| Error::external(storage("a column of a graph is not text")))
}
