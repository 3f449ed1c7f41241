//! Reads the high-water marks of the id generator directly from a data directory, whether or not a server is running.

use std::path::Path;

use pyralog_seq::obelisk_file::{names, peek};
use pyralog_seq::scarab::EPOCH_UNIX_MS;
use pyralog_shard::data_dir::SCARAB_DIR;

/// The id high-water mark of one shard. The shard may have existed only in an earlier run of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IdHighWaterMark {
    /// The mark's name, such as `shard-0`.
    pub(crate) name: String,
    /// The high-water mark in milliseconds since the Unix epoch, or the reason why it is unknown. All ids that the
    /// shard has issued have an earlier timestamp.
    pub(crate) unix_ms: Result<u64, String>,
}

/// Returns the marks in a data directory, sorted by name. The list is empty if no server ever issued ids there.
///
/// # Errors
/// Returns a one-sentence message if the marks cannot be listed.
pub(crate) fn read(data: &Path) -> Result<Vec<IdHighWaterMark>, String> {
    let folder = data.join(SCARAB_DIR);
    crate::host::run_on_executor("marks", move || async move { collect(&folder).await })
}

async fn collect(folder: &Path) -> Result<Vec<IdHighWaterMark>, String> {
    let mut marks = Vec::new();
    for name in names(folder).await.map_err(|error| error.to_string())? {
        let value = peek(folder, &name).await;
        let unix_ms = value.map(|ms| EPOCH_UNIX_MS.saturating_add(ms));
        marks.push(IdHighWaterMark { name, unix_ms: unix_ms.map_err(|error| error.to_string()) });
    }
    Ok(marks)
}
