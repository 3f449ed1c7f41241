//! The [images](crate::images) of RDF stores.
//!
//! An image serves a pattern whose subject, predicate or object occurs in no changed quad. It is built in the background, once
//! queries have read enough from the table to pay for that.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use pyralog_engine::bridge::SharedCell;
use pyralog_rdf::{Image, Pattern};

use super::{QUAD_INDEXES, QuadReader, object_key};
use crate::catalog::Table;
use crate::cell::{self, StorageId};
use crate::databases::OpenDatabase;
use crate::error::Result;
use crate::images::{Entries, Images, TableImage, is_defined};
use crate::limits::{RDF_IMAGE_BYTES_PER_READ, RDF_IMAGE_READS_MIN};
use crate::storage::{Isolation, Transaction};

/// The hashes of the subjects, the predicates and the objects of the changed quads.
type ChangedTerms = [BTreeSet<u64>; QUAD_INDEXES];

/// For each store, the entries that queries must still read before its image is built. It is zero during a build.
pub(crate) type Demand = SharedCell<BTreeMap<StorageId, usize>>;

#[derive(Clone)]
pub(super) struct Overlay {
    image: Arc<Image>,
    changes: Arc<ChangedTerms>,
}

impl TableImage for Image {
    type Changes = ChangedTerms;

    fn entries(images: &mut Images) -> &mut Entries<Self> {
        &mut images.stores
    }

    fn size(&self) -> (usize, usize) {
        (self.quads(), self.bytes())
    }

    fn record(changes: &mut ChangedTerms, position: usize, key: &[u8]) -> Result<usize> {
        changes[position].insert(hash(cell::cell(key, 1)));
        Ok(changes[position].len())
    }
}

impl Overlay {
    pub(super) fn find(
        database: &OpenDatabase,
        transaction: &Transaction,
        table: &Table,
    ) -> Result<Option<Self>> {
        let ids = index_ids(table);
        let Some(entry) = database.images.find(&ids, &transaction.snapshot)? else {
            return Ok(None);
        };
        let found = entry.with_changes(&ids, |id| transaction.changes(id).map(|it| Ok(it?.0)))?;
        Ok(found.map(|(image, changes)| Self { image, changes }))
    }

    /// Returns the image, if it has the current matches of a pattern.
    pub(super) fn image_for(&self, [s, p, o, ..]: Pattern<'_>) -> Option<&Image> {
        let is_unchanged = |text: Option<&str>, changed: &BTreeSet<u64>| {
            text.is_some_and(|text| {
                let mut cell = Vec::new();
                cell::push_bytes(&mut cell, text.as_bytes());
                !changed.contains(&hash(&cell))
            })
        };
        let [subjects, predicates, objects] = &*self.changes;
        let is_current = subjects.is_empty()
            || is_unchanged(s, subjects)
            || is_unchanged(p, predicates)
            || is_unchanged(o.map(object_key).as_deref(), objects);
        is_current.then_some(&self.image)
    }
}

impl OpenDatabase {
    /// Counts entries that a query has read from the table of a store, and starts to build its image if they suffice.
    pub(super) fn count_quad_reads(self: &Arc<Self>, table: &Arc<Table>, reads: usize) {
        let (id, mut is_due) = (table.primary().id, false);
        self.quad_demand.change(|all| {
            let missing = all.entry(id).or_insert(RDF_IMAGE_READS_MIN);
            is_due = (1..=reads).contains(missing);
            *missing = missing.saturating_sub(reads);
        });
        if is_due {
            let (database, table) = (Arc::clone(self), Arc::clone(table));
            // Without the image, queries keep reading the table.
            pyralog_engine::bridge::detach_blocking("rdf_image", move || {
                database.build_quad_image(table);
            });
        }
    }

    fn build_quad_image(&self, table: Arc<Table>) {
        let (snapshot, ids) = (self.storage.follower.latest(), index_ids(&table));
        let mut bytes = 0;
        if is_defined(&ids, &snapshot) {
            let transaction = Transaction::new(Arc::clone(&snapshot), Isolation::Snapshot, 0);
            let image = Image::of(&QuadReader::new(transaction, table), self.images.bytes_max).ok();
            bytes = image.as_ref().map_or(self.images.bytes_max, Image::bytes);
            self.images.add(&ids, &snapshot, image);
        }
        let missing = RDF_IMAGE_READS_MIN + bytes / RDF_IMAGE_BYTES_PER_READ;
        self.quad_demand.change(|all| _ = all.insert(ids[0], missing));
    }
}

fn index_ids(table: &Table) -> Vec<StorageId> {
    table.indexes[..QUAD_INDEXES].iter().map(|it| it.id).collect()
}

fn hash(cell: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(cell)
}
