//! What queries have found out about logs and copies, for the next ones.
//!
//! What is in memory saves the queries of a server another look. From one run of the program to the next, only what a look does not tell
//! is worth it: the shape of a log whose records did not fit. It is a cache: a file that cannot be read or written costs a query that
//! runs twice.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::bridge::SharedCell;
use crate::copied::Footers;
use crate::limits::{LOOKS_MAX, RECALL_BYTES_MAX};
use crate::log::{Log, PartitionRange};
use crate::shape::RecordSchema;

/// The form of the files. Others are not read.
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Kept {
    version: u32,
    shape: RecordSchema,
}

/// What some records of a log were like.
pub(crate) type Looks = Vec<(PartitionRange, RecordSchema)>;

/// A folder with a file for each log, and what is only in memory. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct QueryCache {
    folder: Option<PathBuf>,
    looks: SharedCell<BTreeMap<String, Looks>>,
    /// The footers of copies.
    pub(crate) footers: Footers,
}

impl QueryCache {
    /// In this folder, if there is one.
    #[must_use]
    pub fn new(folder: Option<PathBuf>) -> Self {
        Self { folder, ..Self::default() }
    }

    /// What the last look at a log has seen.
    pub(crate) fn looks(&self, log: &str) -> Looks {
        self.looks.read(|looks| looks.get(log).cloned().unwrap_or_default())
    }

    /// Keeps what a look at a log has seen.
    pub(crate) fn keep_looks(&self, log: &str, seen: Looks) {
        self.looks.change(|looks| {
            if looks.len() >= LOOKS_MAX {
                looks.clear();
            }
            looks.insert(log.to_owned(), seen);
        });
    }

    fn path(&self, log: &str) -> Option<PathBuf> {
        Some(self.folder.as_ref()?.join(format!("{log}.json")))
    }

    /// What is known of a log. `log` tells it from all others, also from earlier ones of its name.
    pub(crate) fn get(&self, log: &str) -> Option<RecordSchema> {
        let file = std::fs::OpenOptions::new().read(true).open(self.path(log)?).ok()?;
        let mut text = Vec::new();
        file.take(RECALL_BYTES_MAX).read_to_end(&mut text).ok()?;
        let kept: Kept = serde_json::from_slice(&text).ok()?;
        (kept.version == VERSION).then_some(kept.shape)
    }

    /// Keeps what is known of a log, unless it is encrypted: the names of its fields come from its records.
    pub(crate) fn put_for(&self, log: &Log, shape: &RecordSchema) {
        if !log.is_encrypted {
            self.put(&log.identity, shape);
        }
    }

    fn put(&self, log: &str, shape: &RecordSchema) {
        if let Some(path) = self.path(log) {
            write(&path, shape).ok(); // See above.
        }
    }
}

/// Writes another file and renames it, so that no reader gets half of one.
fn write(path: &Path, shape: &RecordSchema) -> std::io::Result<()> {
    crate::copies::create_private_dir(path.parent().unwrap_or(path))?;
    let part = path.with_extension(format!("{}.part", std::process::id()));
    let text = serde_json::to_vec(&Kept { version: VERSION, shape: shape.clone() })?;
    std::fs::File::create(&part)?.write_all(&text)?;
    std::fs::rename(part, path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::Record;

    #[test]
    fn a_shape_comes_back_as_it_was_and_damage_is_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let cache = QueryCache::new(Some(folder.path().join("a/b")));
        let mut shape = RecordSchema::default();
        shape.see(&Record { value: Some(br#"{"a":[1,{"b":null}],"c":"x"}"#), ..Record::default() });
        assert_eq!(cache.get("1-2"), None);
        cache.put("1-2", &shape);
        assert_eq!(cache.get("1-2"), Some(shape));
        std::fs::write(cache.path("1-2").unwrap(), "{").unwrap();
        assert_eq!(cache.get("1-2"), None);
        QueryCache::new(None).put("1-2", &RecordSchema::default());
    }
}
