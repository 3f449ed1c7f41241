//! The full-text and vector indexes of tables.
//!
//! Only its definition is in the log. Each process derives the content, as [`crate::derived`] describes, and keeps it in memory and in a
//! file. A thread updates it in the background once queries have spent about as long on changed rows as the update takes.

mod content;
pub(crate) mod point;
mod scan;
mod view;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use pyralog_engine::bridge::{SharedCell, run_blocking};
use pyralog_engine::settings::Settings;
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};

use crate::catalog::{SearchIndex, Table};
use crate::databases::OpenDatabase;
use crate::derived::Origin;
use crate::error::{Result, storage};
use crate::limits::{SEARCH_CHANGES_DIVISOR, SEARCH_CHANGES_MIN, SEARCH_DEMAND_FACTOR};
use crate::storage::{Isolation, Snapshot, Transaction};
use content::{Content, Recipe, Resources};
pub use view::EarlySearch;
pub(crate) use view::{IndexView, NearestSearch};

/// The search indexes of a database.
pub(crate) struct SearchFiles {
    /// The directory, or `None` if the database is encrypted.
    folder: Option<PathBuf>,
    resources: Resources,
    entries: SharedCell<Vec<Arc<Entry>>>,
}

/// One index. Its file is named `NAME-GENERATION-OFFSET`.
struct Entry {
    recipe: Recipe,
    name: String,
    folder: Option<PathBuf>,
    resources: Resources,
    current: SharedCell<Option<Version>>,
    /// Admits one thread that loads or updates the content.
    turn: Arc<Mutex<()>>,
    /// The changed rows that queries have read since the last update.
    demand: AtomicUsize,
    /// Whether the last update has failed. Only [`SearchFiles::build`] tries again.
    has_failed: AtomicBool,
}

#[derive(Clone)]
struct Version {
    origin: Origin,
    content: Arc<Content>,
}

impl SearchFiles {
    pub(crate) fn new(folder: Option<PathBuf>, settings: &Settings) -> Self {
        let resources = Resources { memory: settings.memory, threads: settings.threads };
        Self { folder, resources, entries: SharedCell::default() }
    }

    fn entry(&self, table: &Table, index: &SearchIndex) -> Arc<Entry> {
        let recipe = Recipe::of(table, index);
        let find = |all: &Vec<Arc<Entry>>| all.iter().find(|it| it.recipe == recipe).cloned();
        self.entries.read(find).unwrap_or_else(|| {
            let (current, turn, demand, has_failed) = Default::default();
            let (name, folder, resources) = (recipe.name(), self.folder.clone(), self.resources);
            let mut entry = Arc::new(Entry {
                recipe,
                name,
                folder,
                resources,
                current,
                turn,
                demand,
                has_failed,
            });
            self.entries.change(|all| match find(all) {
                Some(first) => entry = first,
                None => all.push(Arc::clone(&entry)),
            });
            entry
        })
    }

    /// Returns an index as a transaction sees it, or `None` if the query must read all rows. The cost grows with the changes.
    pub(crate) fn find(
        database: &OpenDatabase,
        transaction: &Transaction,
        (table, index): (&Table, &SearchIndex),
    ) -> Result<Option<IndexView>> {
        let (entry, latest) =
            (database.search.entry(table, index), database.storage.follower.latest());
        let version = entry.current.read(Clone::clone).or_else(|| {
            let _turn = entry.turn.try_lock().ok()?;
            run_blocking(|| entry.load(&latest))
        });
        let Some(Version { origin, content }) = version.filter(|it| it.origin.serves(&latest))
        else {
            entry.update_later(latest);
            return Ok(None);
        };
        if !origin.serves(&transaction.snapshot) {
            return Ok(None);
        }
        let rows = content.rows().max(SEARCH_CHANGES_MIN);
        let changed = origin.changed_keys(transaction, entry.recipe.id).take(rows + 1);
        let changed = changed.collect::<Result<Vec<_>>>()?;
        let (demand, is_usable) =
            (entry.demand.fetch_add(changed.len(), Relaxed), changed.len() <= rows);
        if !is_usable || demand > rows * SEARCH_DEMAND_FACTOR {
            entry.update_later(latest);
        }
        Ok(is_usable.then(|| IndexView::new(content, changed)))
    }

    /// Returns an index as it was last updated, if it is in memory. It may have rows that no longer exist.
    pub(crate) fn last_version(&self, table: &Table, index: &SearchIndex) -> Option<IndexView> {
        let version = self.entry(table, index).current.read(Clone::clone)?;
        Some(IndexView::new(version.content, Vec::new()))
    }

    /// Brings an index up to date. The work continues if the future is dropped.
    pub(crate) async fn build(
        database: &OpenDatabase,
        table: &Table,
        index: &SearchIndex,
    ) -> Result<()> {
        let entry = database.search.entry(table, index);
        let turn = Arc::clone(&entry.turn).lock_owned().await;
        entry.start(database.storage.follower.latest(), turn).await.map_err(storage)?
    }

    /// Prepares for the removal of the history before `horizon`. It also builds new indexes, and removes dropped ones.
    pub(crate) fn keep_current(&self, latest: &Arc<Snapshot>, horizon: u64) {
        let tables = latest.catalog.tables.values();
        let defined: Vec<_> = tables
            .flat_map(|table| table.search_indexes.iter().map(|it| self.entry(table, it)))
            .collect();
        for entry in &defined {
            let is_current = |Version { origin, content }: &Version| {
                let changes_max = content.rows() / SEARCH_CHANGES_DIVISOR + SEARCH_CHANGES_MIN;
                origin.serves(latest)
                    && origin.offset >= horizon
                    && latest.changes(entry.recipe.id, origin.offset).nth(changes_max).is_none()
            };
            if !entry.current.read(Clone::clone).as_ref().is_some_and(is_current) {
                entry.update_later(Arc::clone(latest));
            }
        }
        // An index that is being built may belong to an open transaction.
        let is_used = |it: &Arc<Entry>| {
            defined.iter().any(|other| Arc::ptr_eq(it, other)) || it.turn.try_lock().is_err()
        };
        self.entries.change(|all| all.retain(is_used));
        for path in files(self.folder.as_deref()) {
            if !self.entries.read(|all| all.iter().any(|it| it.suffix(&path).is_some())) {
                fs::remove_file(path).ok(); // The next sweep tries again.
            }
        }
    }
}

fn files(folder: Option<&Path>) -> impl Iterator<Item = PathBuf> {
    folder.into_iter().flat_map(fs::read_dir).flatten().flatten().map(|it| it.path())
}

impl Entry {
    /// Returns the rest of a file's name, if it belongs to this index.
    fn suffix<'a>(&self, path: &'a Path) -> Option<&'a str> {
        path.file_name()?.to_str()?.strip_prefix(&self.name)?.strip_prefix('-')
    }

    fn path(&self, origin: &Origin) -> Option<PathBuf> {
        Some(
            self.folder
                .as_ref()?
                .join(format!("{}-{}-{}", self.name, origin.generation, origin.offset)),
        )
    }

    /// Returns the version in memory, or else reads a file that serves a snapshot. The caller has the turn.
    fn load(&self, snapshot: &Snapshot) -> Option<Version> {
        let read = |path: PathBuf| {
            let (generation, offset) = self.suffix(&path)?.rsplit_once('-')?;
            let origin = Origin { generation: generation.to_owned(), offset: offset.parse().ok()? };
            let bytes = origin.serves(snapshot).then(|| fs::read(&path).ok())??;
            let version =
                Version { origin, content: Arc::new(Content::decode(self.recipe, &bytes)?) };
            self.current.change(|it| *it = Some(version.clone()));
            Some(version)
        };
        self.current.read(Clone::clone).or_else(|| files(self.folder.as_deref()).find_map(read))
    }

    fn update_later(self: &Arc<Self>, snapshot: Arc<Snapshot>) {
        if !self.has_failed.load(Relaxed)
            && let Ok(turn) = Arc::clone(&self.turn).try_lock_owned()
        {
            let entry = Arc::clone(self);
            pyralog_engine::bridge::detach_blocking("table_index", move || {
                drop(entry.take_turn(snapshot, turn));
            });
        }
    }

    /// Updates the index on a thread of its own, which does not delay the end of the process.
    fn start(
        self: &Arc<Self>,
        snapshot: Arc<Snapshot>,
        turn: OwnedMutexGuard<()>,
    ) -> oneshot::Receiver<Result<()>> {
        let (entry, (sender, receiver)) = (Arc::clone(self), oneshot::channel());
        // The statement may have been cancelled.
        std::thread::spawn(move || drop(sender.send(entry.take_turn(snapshot, turn))));
        receiver
    }

    fn take_turn(&self, snapshot: Arc<Snapshot>, _turn: OwnedMutexGuard<()>) -> Result<()> {
        self.has_failed.store(true, Relaxed); // It stays set after a panic.
        let result = self.update(snapshot);
        self.has_failed.store(result.is_err(), Relaxed);
        self.demand.store(0, Relaxed);
        result
    }

    fn update(&self, snapshot: Arc<Snapshot>) -> Result<()> {
        let (origin, old) = (Origin::of(&snapshot), self.load(&snapshot));
        if old.as_ref().is_some_and(|it| {
            it.origin.generation == origin.generation && it.origin.offset >= origin.offset
        }) {
            return Ok(());
        }
        let old = old.filter(|it| it.origin.serves(&snapshot));
        let view = Transaction::new(snapshot, Isolation::Snapshot, 0);
        let (content, unchanged_file) = match old {
            None => (Arc::new(Content::build(self.recipe, &view, self.resources)?), None),
            Some(old) => {
                match old.origin.changed_keys(&view, self.recipe.id).collect::<Result<Vec<_>>>()? {
                    changed if changed.is_empty() => (old.content, self.path(&old.origin)),
                    changed => {
                        (Arc::new(old.content.updated(&view, changed, self.resources)?), None)
                    }
                }
            }
        };
        let path = self.path(&origin);
        self.current.change(|it| *it = Some(Version { origin, content: Arc::clone(&content) }));
        if let Some(path) = path {
            self.save(&content, unchanged_file, &path).ok(); // Without a file, the next process builds the index again.
        }
        Ok(())
    }

    /// Replaces the file. It is not synced, because its checksum reveals a loss.
    fn save(&self, content: &Content, unchanged_file: Option<PathBuf>, path: &Path) -> Result<()> {
        if unchanged_file.is_some_and(|it| fs::rename(it, path).is_ok()) {
            return Ok(());
        }
        let old: Vec<_> =
            files(self.folder.as_deref()).filter(|it| self.suffix(it).is_some()).collect();
        let part = path.with_extension("part");
        path.parent().and_then(|it| fs::create_dir(it).ok()); // It usually exists.
        fs::remove_file(&part).ok(); // A clone of the store may share it.
        fs::write(&part, content.encode()?)
            .and_then(|()| fs::rename(&part, path))
            .map_err(storage)?;
        old.iter()
            .filter(|it| *it != path && **it != part)
            .try_for_each(fs::remove_file)
            .map_err(storage)
    }
}
