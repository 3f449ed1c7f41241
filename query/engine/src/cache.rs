//! The in-memory caches that the sessions of one process share.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use pyralog_client::Offset;

use crate::bridge::SharedCell;
use crate::copied::CopyCache;
use crate::derived::{DerivedRoot, SharedCache};
use crate::inference::LogSchema;
use crate::limits::CACHED_SCHEMAS_MAX;
use crate::reuse::ReusedAggregates;
use crate::search::log_index::OpenIndexes;
use crate::settings::Settings;

/// The schemas of logs, the footers and columns of their columnar copies, their open indexes, and partial
/// aggregates. Clones share their content.
#[derive(Clone, Debug, Default)]
pub struct QueryCache {
    /// The schemas by log identity. They may be newer than those in the catalog.
    schemas: SharedCell<BTreeMap<String, LogSchema>>,
    /// The newest erasures that this process has seen, by log identity.
    erasures: SharedCell<BTreeMap<String, Vec<Offset>>>,
    pub(crate) copies: CopyCache,
    pub(crate) indexes: OpenIndexes,
    pub(crate) aggregates: ReusedAggregates,
    /// The directory for the derived files of encrypted logs, once one has been read. It is `None` if it is not writable.
    encrypted: Arc<OnceLock<Option<Arc<DerivedRoot>>>>,
    shared: Arc<OnceLock<Arc<SharedCache>>>,
}

impl QueryCache {
    /// Creates a cache that also keeps this many bytes of decoded columns, for a process that runs many queries.
    #[must_use]
    pub fn with_columns(bytes_max: usize) -> Self {
        Self { copies: CopyCache::new(bytes_max), ..Self::default() }
    }

    /// Returns the client for the shared cache, if the settings name one.
    pub(crate) fn shared(&self, settings: &Settings) -> Option<Arc<SharedCache>> {
        let url = settings.shared_cache.as_ref()?;
        Some(Arc::clone(self.shared.get_or_init(|| Arc::new(SharedCache::new(url)))))
    }

    /// Returns the directory for the derived files of encrypted logs, and creates it in `cache` on first use.
    pub(crate) fn encrypted_root(&self, cache: &Path) -> Option<Arc<DerivedRoot>> {
        self.encrypted.get_or_init(|| DerivedRoot::encrypted(cache).ok()).clone()
    }

    /// Returns the directories that have derived files.
    pub(crate) fn roots(&self, cache: Option<&Path>) -> Vec<Arc<DerivedRoot>> {
        cache
            .map(DerivedRoot::shared)
            .into_iter()
            .chain(self.encrypted.get().cloned().flatten())
            .collect()
    }

    /// Drops all cached records and aggregates if a log has new erasures. No query would use the outdated ones, but they may
    /// contain erased data.
    pub(crate) fn note_erasures(&self, log: &str, ends: &[Offset]) {
        if self.erasures.read(|all| all.get(log).is_none_or(|known| known != ends)) {
            self.erasures.change(|all| drop(all.insert(log.to_owned(), ends.to_vec())));
            self.copies.clear();
            self.indexes.clear();
            self.aggregates.clear();
        }
    }

    pub(crate) fn schema(&self, log: &str) -> LogSchema {
        self.schemas.read(|schemas| schemas.get(log).cloned().unwrap_or_default())
    }

    pub(crate) fn change_schema(&self, log: &str, change: impl FnOnce(&mut LogSchema)) {
        self.schemas.change(|schemas| {
            if schemas.len() >= CACHED_SCHEMAS_MAX && !schemas.contains_key(log) {
                schemas.pop_first();
            }
            change(schemas.entry(log.to_owned()).or_default());
        });
    }
}
