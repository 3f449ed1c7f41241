//! The in-memory caches that the sessions of one process share.

use std::collections::BTreeMap;

use crate::bridge::SharedCell;
use crate::copied::Footers;
use crate::inference::LogSchema;
use crate::limits::CACHED_SCHEMAS_MAX;

/// The schemas of logs and the footers of their columnar copies. Clones share their content.
#[derive(Clone, Debug, Default)]
pub struct QueryCache {
    /// The schemas by log identity. They may be newer than those in the catalog.
    schemas: SharedCell<BTreeMap<String, LogSchema>>,
    pub(crate) footers: Footers,
}

impl QueryCache {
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
