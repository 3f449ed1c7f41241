//! The copies of graphs and RDF stores in memory, which the statements on a database share.
//!
//! An *image* is the state of some tables at one offset. Each statement adds what has changed since then, which the store's list of
//! changes provides, and what its own transaction has changed. It reads those parts from the tables, so an image is never stale.
//! When the changes become many, the image is dropped.

use std::collections::BTreeMap;
use std::sync::Arc;

use pyralog_engine::bridge::SharedCell;

use crate::cell::{Bytes, StorageId};
use crate::error::Result;
use crate::graph::cache::MappedEntry;
use crate::limits::{IMAGE_CHANGES_DIVISOR, IMAGE_CHANGES_MIN};
use crate::storage::Snapshot;

/// The entries of one kind, by the ids of the tables and indexes whose changes they follow.
pub(crate) type Entries<I> = BTreeMap<Vec<StorageId>, Entry<I>>;

type WithChanges<I> = (Arc<I>, Arc<<I as TableImage>::Changes>);

/// A kind of image.
pub(crate) trait TableImage: Sized {
    /// The parts of an image that may be outdated.
    type Changes: Clone + Default;

    fn entries(images: &mut Images) -> &mut Entries<Self>;

    /// Returns the number of rows, and the size in memory.
    fn size(&self) -> (usize, usize);

    /// Records a changed key of the id at `position`, and returns the number of such records.
    fn record(changes: &mut Self::Changes, position: usize, key: &[u8]) -> Result<usize>;
}

pub(crate) struct ImageCache {
    pub(crate) images: SharedCell<Images>,
    pub(crate) bytes_max: usize,
}

#[derive(Default)]
pub(crate) struct Images {
    pub(crate) graphs: Entries<pyralog_graph::Image>,
    pub(crate) stores: Entries<pyralog_rdf::Image>,
    /// By name and time zone, which the values of a `timestamptz` have.
    pub(crate) mapped: BTreeMap<(String, String), MappedEntry>,
}

pub(crate) struct Entry<I: TableImage> {
    /// The incarnation of the local store that the offsets refer to.
    generation: String,
    /// `None` if the image would exceed the memory limit.
    image: Option<Arc<I>>,
    image_offset: u64,
    /// The changes between `image_offset` and `offset`.
    changes: Arc<I::Changes>,
    offset: u64,
}

impl ImageCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { images: SharedCell::default(), bytes_max }
    }

    /// Returns an entry that has at least the changes up to a snapshot.
    pub(crate) fn find<I: TableImage>(
        &self,
        ids: &[StorageId],
        snapshot: &Snapshot,
    ) -> Result<Option<Entry<I>>> {
        let mut entry = None;
        self.images.change(|all| entry = I::entries(all).get(ids).cloned());
        let entry = entry.filter(|it| {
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
        self.images.change(|all| {
            let is_older =
                |it: &Entry<I>| it.image_offset == entry.image_offset && it.offset < entry.offset;
            let all = I::entries(all);
            if all.get(ids).is_some_and(is_older) {
                all.remove(ids);
                all.extend(is_usable.then(|| (ids.to_vec(), entry.clone())));
            }
        });
        Ok(is_usable.then_some(entry))
    }

    /// Stores the image of a snapshot, and removes those of dropped tables.
    pub(crate) fn add<I: TableImage>(
        &self,
        ids: &[StorageId],
        snapshot: &Snapshot,
        image: Option<I>,
    ) -> Entry<I> {
        let (generation, offset) = (snapshot.generation().to_owned(), snapshot.offset);
        let (image, changes) = (image.map(Arc::new), Arc::default());
        let entry = Entry { generation, image, image_offset: offset, changes, offset };
        self.images.change(|all| {
            // An old transaction does not replace a later image.
            I::entries(all).retain(|key, it| {
                it.generation == entry.generation
                    && (it.image_offset > offset || key != ids && is_defined(key, snapshot))
            });
            all.make_room(entry.size().1, self.bytes_max);
            I::entries(all).entry(ids.to_vec()).or_insert_with(|| entry.clone());
        });
        entry
    }
}

impl Images {
    pub(crate) fn make_room(&mut self, bytes: usize, bytes_max: usize) {
        let (graphs, stores) = (self.graphs.values(), self.stores.values());
        let sizes = graphs.map(Entry::size).chain(stores.map(Entry::size)).map(|it| it.1);
        let used: usize = sizes.chain(self.mapped.values().map(|it| it.graph.bytes())).sum();
        if used + bytes > bytes_max {
            *self = Self::default();
        }
    }
}

impl<I: TableImage> Entry<I> {
    /// Returns the image and its changes, including the keys that `own` returns for each id, unless these are too many.
    pub(crate) fn with_changes<K: Iterator<Item = Result<Bytes>>>(
        mut self,
        ids: &[StorageId],
        own: impl Fn(StorageId) -> K,
    ) -> Result<Option<WithChanges<I>>> {
        let is_usable = self.add_changes(ids, own)?;
        Ok(self.image.filter(|_| is_usable).map(|image| (image, self.changes)))
    }

    fn size(&self) -> (usize, usize) {
        self.image.as_deref().map_or_default(I::size)
    }

    fn add_changes<K: Iterator<Item = Result<Bytes>>>(
        &mut self,
        ids: &[StorageId],
        changed: impl Fn(StorageId) -> K,
    ) -> Result<bool> {
        let limit = IMAGE_CHANGES_MIN + self.size().0 / IMAGE_CHANGES_DIVISOR;
        for (position, id) in ids.iter().enumerate() {
            for key in changed(*id) {
                if I::record(Arc::make_mut(&mut self.changes), position, &key?)? > limit {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

impl<I: TableImage> Clone for Entry<I> {
    fn clone(&self) -> Self {
        let (image, changes) = (self.image.clone(), Arc::clone(&self.changes));
        Self { generation: self.generation.clone(), image, changes, ..*self }
    }
}

/// Returns whether the tables and indexes exist in a snapshot. The rows of others are incomplete.
pub(crate) fn is_defined(ids: &[StorageId], snapshot: &Snapshot) -> bool {
    snapshot.catalog.storage_ids().filter(|it| ids.contains(it)).count() == ids.len()
}
