//! The [images](crate::images) of graphs, which are their adjacency indexes.
//!
//! The first statement that reads much of a native graph builds its image. The image of a mapped graph serves until one of its
//! tables changes.

use pyralog_values::time::Zone;
use std::sync::Arc;

use datafusion::common::DataFusionError;
use pyralog_graph::{Budget, Changes, Error, ErrorClass, Image, ImageBuilder, Overlay};

use super::mapped::MappedGraph;
use super::native::{decode_edge, decode_node, integer};
use super::schema::GraphTables;
use super::{Graph, failure};
use crate::catalog::{Catalog, Model, Table};
use crate::cell::StorageId;
use crate::error::Result;
use crate::images::{Entries, ImageCache, Images, TableImage, is_defined};
use crate::storage::{Snapshot, Transaction};

/// The ids of the nodes, of the edges and of the edges' two indexes.
type GraphIds = [StorageId; 4];

#[derive(Clone)]
pub(crate) struct MappedEntry {
    pub(crate) graph: MappedGraph,
    /// The definitions of the tables. A rebuilt store has another catalog.
    catalog: Arc<Catalog>,
    /// An offset at which the tables have the content of `graph`.
    offset: u64,
}

impl TableImage for Image {
    type Changes = Changes;

    fn entries(images: &mut Images) -> &mut Entries<Self> {
        &mut images.graphs
    }

    fn size(&self) -> (usize, usize) {
        (self.entities(), self.bytes())
    }

    fn record(changes: &mut Changes, position: usize, key: &[u8]) -> Result<usize> {
        let set = match position {
            0 => &mut changes.nodes,
            1 => &mut changes.edges,
            _ => &mut changes.adjacent,
        };
        // Every key begins with the id of its row, or with that of the node whose relationship it is.
        set.insert(integer(key, 1).map_err(failure)?);
        Ok(set.len())
    }
}

impl ImageCache {
    /// Returns the overlay for the states of the nodes and the edges, which have one snapshot. With a budget, it builds a
    /// missing image. One that has exceeded the memory limit is not tried again until the graph has changed much.
    pub(super) fn overlay(
        &self,
        [nodes, edges]: [&Transaction; 2],
        tables: &GraphTables,
        budget: Option<&Budget>,
    ) -> Result<Option<Overlay>> {
        let [outgoing, incoming] = &tables.adjacency;
        let ids =
            [tables.nodes.primary(), tables.edges.primary(), outgoing, incoming].map(|it| it.id);
        let snapshot = &*nodes.snapshot;
        let entry = match (self.find(&ids, snapshot)?, budget) {
            (Some(entry), _) => entry,
            (None, Some(budget)) if is_defined(&ids, snapshot) => {
                let image = match read_image(ids, snapshot, budget) {
                    Err(error) if is_too_large(&error) => None,
                    image => Some(image.map_err(failure)?),
                };
                self.add(&ids, snapshot, image)
            }
            (None, _) => return Ok(None),
        };
        let own = |id| if id == ids[0] { nodes } else { edges }.changes(id).map(|it| Ok(it?.0));
        Ok(entry.with_changes(&ids, own)?.map(|(image, changes)| Overlay { image, changes }))
    }

    /// Returns a mapped graph as a transaction sees it, if the cache has that state. `tables` is from [`shared_tables`].
    pub(crate) fn mapped(
        &self,
        (name, time_zone): (&str, Zone),
        tables: &[Arc<Table>],
        Transaction { snapshot, .. }: &Transaction,
    ) -> Option<MappedGraph> {
        let name = (name.to_owned(), time_zone.to_string());
        let entry = self.images.read(|all| all.mapped.get(&name).cloned())?;
        let is_unchanged =
            |table: &Arc<Table>| snapshot.undo(table.primary().id, entry.offset).next().is_none();
        let is_current = Arc::ptr_eq(&entry.catalog, &snapshot.catalog)
            && (snapshot.horizon..=snapshot.offset).contains(&entry.offset)
            && (entry.offset == snapshot.offset || tables.iter().all(is_unchanged));
        is_current.then_some(entry.graph)
    }

    /// Stores a mapped graph that has been loaded in a transaction for which [`shared_tables`] has a result.
    pub(crate) fn keep(
        &self,
        graph: MappedGraph,
        time_zone: Zone,
        Transaction { snapshot, .. }: &Transaction,
    ) {
        let name = (graph.definition.name.clone(), time_zone.to_string());
        let catalog = Arc::clone(&snapshot.catalog);
        self.images.change(|all| {
            all.mapped.retain(|key, it| {
                Arc::ptr_eq(&it.catalog, &catalog) && (*key != name || it.offset > snapshot.offset)
            });
            all.make_room(graph.bytes(), self.bytes_max);
            all.mapped.entry(name).or_insert(MappedEntry {
                graph,
                catalog,
                offset: snapshot.offset,
            });
        });
    }
}

/// Returns the tables of a mapped graph, if their content depends only on the snapshot of a transaction. That is not so for logs,
/// for keys that expire, and after the transaction's own changes.
pub(crate) fn shared_tables(graph: &Graph, transaction: &Transaction) -> Option<Vec<Arc<Table>>> {
    let elements = graph.vertices.iter().map(|it| &it.element);
    let tables = elements.chain(graph.edges.iter().map(|it| &it.element)).map(|element| {
        let table = transaction.table(&element.table).ok()?;
        (table.model != Model::Keyspace && !transaction.has_changed(table.primary().id))
            .then_some(table)
    });
    let has_own_definitions = !Arc::ptr_eq(&transaction.catalog, &transaction.snapshot.catalog);
    if has_own_definitions { None } else { tables.collect() }
}

fn read_image(
    [nodes, edges, ..]: GraphIds,
    snapshot: &Snapshot,
    budget: &Budget,
) -> pyralog_graph::Result<Image> {
    let mut builder = ImageBuilder::new(budget)?;
    for entry in snapshot.scan(nodes.range()) {
        let (id, node) = decode_node(&entry.map_err(Error::external)?.1)?;
        builder.add_node(id, &node)?;
    }
    for entry in snapshot.scan(edges.range()) {
        let (id, edge) = decode_edge(&entry.map_err(Error::external)?.1)?;
        builder.add_edge(id, &edge)?;
    }
    builder.finish()
}

fn is_too_large(error: &Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|it| it.downcast_ref());
    error.class() == ErrorClass::Limit
        || matches!(cause, Some(DataFusionError::ResourcesExhausted(_)))
}
