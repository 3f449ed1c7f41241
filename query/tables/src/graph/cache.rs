//! The adjacency indexes of the native graphs of a database.
//!
//! An index is an image of a graph at one offset. Each statement adds the ids that have changed since then, which the store's list
//! of changes provides, and those that its own transaction has changed. When these become many, the image is dropped, and the
//! next statement that reads much of the graph builds another.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::common::DataFusionError;
use pyralog_engine::bridge::SharedCell;
use pyralog_graph::{Budget, Changes, Error, ErrorClass, Image, ImageBuilder, Overlay};

use super::failure;
use super::native::{decode_edge, decode_node, integer};
use super::schema::GraphTables;
use crate::cell::{Bytes, StorageId};
use crate::error::Result;
use crate::limits::{GRAPH_CHANGES_DIVISOR, GRAPH_CHANGES_MIN};
use crate::storage::{Snapshot, Transaction};

/// The ids of the nodes, of the edges and of the edges' two indexes.
type GraphIds = [StorageId; 4];

/// The images of one database, which its statements share.
pub(crate) struct GraphCache {
    entries: SharedCell<BTreeMap<GraphIds, Entry>>,
    bytes_max: usize,
}

#[derive(Clone)]
struct Entry {
    /// The incarnation of the local store that the offsets refer to.
    generation: String,
    /// `None` if the graph has exceeded the memory limit. It is not tried again until it has changed much.
    image: Option<Arc<Image>>,
    image_offset: u64,
    /// The changes between `image_offset` and `offset`.
    changes: Arc<Changes>,
    offset: u64,
}

impl GraphCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { entries: SharedCell::default(), bytes_max }
    }

    /// Returns the overlay for the states of the nodes and the edges, which have one snapshot. With a budget, it builds a
    /// missing image.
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
        let mut entry = match (self.find(ids, snapshot)?, budget) {
            (Some(entry), _) => entry,
            (None, Some(budget)) if is_defined(ids, snapshot) => {
                self.build(ids, snapshot, budget)?
            }
            (None, _) => return Ok(None),
        };
        let own = |id| if id == ids[0] { nodes } else { edges }.changes(id).map(|it| Ok(it?.0));
        let is_usable = entry.add_changes(ids, own)?;
        Ok(entry.image.filter(|_| is_usable).map(|image| Overlay { image, changes: entry.changes }))
    }

    /// Returns an entry that has at least the changes up to a snapshot.
    fn find(&self, ids: GraphIds, snapshot: &Snapshot) -> Result<Option<Entry>> {
        let entry = self.entries.read(|all| all.get(&ids).cloned()).filter(|it| {
            it.generation == snapshot.generation()
                && it.image_offset <= snapshot.offset
                && it.offset >= snapshot.horizon
        });
        let Some(mut entry) = entry else { return Ok(None) };
        let from = entry.offset;
        if from >= snapshot.offset {
            return Ok(Some(entry));
        }
        entry.offset = snapshot.offset;
        let is_usable = entry.add_changes(ids, |id| snapshot.changes(id, from))?;
        self.entries.change(|all| {
            if all
                .get(&ids)
                .is_some_and(|it| it.image_offset == entry.image_offset && it.offset < entry.offset)
            {
                all.remove(&ids);
                all.extend(is_usable.then(|| (ids, entry.clone())));
            }
        });
        Ok(is_usable.then_some(entry))
    }

    fn build(&self, ids: GraphIds, snapshot: &Snapshot, budget: &Budget) -> Result<Entry> {
        let image = match read_image(ids, snapshot, budget) {
            Err(error) if is_too_large(&error) => None,
            image => Some(Arc::new(image.map_err(failure)?)),
        };
        let (generation, offset) = (snapshot.generation().to_owned(), snapshot.offset);
        let entry =
            Entry { generation, image, image_offset: offset, changes: Arc::default(), offset };
        self.entries.change(|all| {
            // An old transaction does not replace a later image.
            all.retain(|key, it| {
                it.generation == entry.generation
                    && (it.image_offset > offset || *key != ids && is_defined(*key, snapshot))
            });
            let bytes = all
                .values()
                .chain([&entry])
                .filter_map(|it| it.image.as_ref())
                .map(|it| it.bytes());
            if bytes.sum::<usize>() > self.bytes_max {
                all.clear();
            }
            all.entry(ids).or_insert_with(|| entry.clone());
        });
        Ok(entry)
    }
}

impl Entry {
    /// Adds the keys that `changed` returns for each id. Returns `false` if the changes are too many.
    fn add_changes<I: Iterator<Item = Result<Bytes>>>(
        &mut self,
        ids: GraphIds,
        changed: impl Fn(StorageId) -> I,
    ) -> Result<bool> {
        let sets: [fn(&mut Changes) -> &mut BTreeSet<i64>; 4] =
            [|it| &mut it.nodes, |it| &mut it.edges, |it| &mut it.adjacent, |it| &mut it.adjacent];
        let limit = GRAPH_CHANGES_MIN
            + self.image.as_ref().map_or(0, |it| it.entities()) / GRAPH_CHANGES_DIVISOR;
        for (id, set) in ids.into_iter().zip(sets) {
            for key in changed(id) {
                let set = set(Arc::make_mut(&mut self.changes));
                // Every key begins with the id of its row, or with that of the node whose relationship it is.
                set.insert(integer(&key?, 1).map_err(failure)?);
                if set.len() > limit {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

/// Returns whether the tables and indexes exist in a snapshot. The rows of others are incomplete.
fn is_defined(ids: GraphIds, snapshot: &Snapshot) -> bool {
    snapshot.catalog.storage_ids().filter(|it| ids.contains(it)).count() == ids.len()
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
