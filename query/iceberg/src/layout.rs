//! The names of the files of a table, and the rule by which unreferenced files are deleted.
//!
//! A commit creates `vN.metadata.json` if that file does not exist. Every other file has the version `N` for which it was written in
//! its name, and only that commit can add it to the table. History is linear, so a file that is missing from a snapshot of version
//! `N` or later is in no later snapshot either. This rule needs no clock, and is safe however long another writer pauses.

use std::collections::BTreeSet;

use crate::limits::METADATA_FILES_MAX;

/// The directory of the Parquet files.
pub const DATA: &str = "data";

/// The directory of all other files.
pub const METADATA: &str = "metadata";

/// The file from which readers without a catalog learn the current version.
pub const VERSION_HINT: &str = "version-hint.text";

/// The start of the names of data files, manifests and temporary files. It sorts before the names of metadata files.
const PREFIX: &str = "pyralog-";

/// Returns the name of the metadata file of a version.
#[must_use]
pub fn metadata_name(version: u64) -> String {
    format!("v{version}.metadata.json")
}

/// Returns the version of a metadata file, or `None` for any other name.
#[must_use]
pub fn metadata_version(name: &str) -> Option<u64> {
    name.strip_prefix('v')?.strip_suffix(".metadata.json")?.parse().ok()
}

/// Returns the name of a file for the commit of `version`. The random `attempt` distinguishes competing writers.
#[must_use]
pub fn file_name(version: u64, attempt: u64, suffix: &str) -> String {
    format!("{PREFIX}{version}-{attempt:016x}-{suffix}")
}

/// Returns the last segment of a path.
#[must_use]
pub fn name_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// The files that a table still needs.
#[derive(Debug)]
pub struct RetainedFiles {
    /// The current version.
    pub current: u64,
    /// The version of the oldest snapshot that has not expired.
    pub oldest: u64,
    /// The names of the files of that snapshot.
    pub names: BTreeSet<String>,
}

impl RetainedFiles {
    /// Returns whether a file can be deleted. Files of other programs are never deleted.
    #[must_use]
    pub fn is_garbage(&self, name: &str) -> bool {
        if let Some(version) = metadata_version(name) {
            return version.saturating_add(METADATA_FILES_MAX) <= self.current;
        }
        let version = name.strip_prefix(PREFIX).and_then(|it| it.split_once('-')?.0.parse().ok());
        version.is_some_and(|version: u64| version <= self.oldest) && !self.names.contains(name)
    }
}
