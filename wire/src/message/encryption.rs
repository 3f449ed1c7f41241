//! Messages about logs that are encrypted at rest. Readers and writers need none of them: the server encrypts and decrypts.

use pyralog_formats::ids::{LogId, Offset, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

use crate::config::LogOptions;
use crate::message::{Fetch, FetchFrom, ReadLevel};

/// The key of a log, encrypted with a master key. The catalog and backups store this as it is.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct WrappedKey {
    /// The name of the master key.
    pub master: String,
    /// Of no use without that.
    pub bytes: Vec<u8>,
}

/// Creates a log with a new key.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CreateEncryptedLog {
    /// Its name.
    pub name: String,
    /// What its creator says about it.
    pub options: LogOptions,
    /// The master key that wraps its key.
    pub master: String,
}

/// Wraps the key of a log with another master key. No record is written again.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RewrapKey {
    /// The name of the log.
    pub name: String,
    /// The new master key.
    pub master: String,
}

/// Asks whether a log is encrypted.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DescribeKey {
    /// The name of the log.
    pub name: String,
}

/// The answer to [`DescribeKey`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct KeyDescription {
    /// The log that has the name.
    pub log: LogId,
    /// Its key, if it has one.
    pub key: Option<WrappedKey>,
}

/// Reads batches without decrypting them, for a backup. It does not wait for records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FetchEncrypted {
    /// The log.
    pub log: LogId,
    /// The partition within it.
    pub partition: PartitionId,
    /// The first offset.
    pub from: Offset,
    /// As in a [`Fetch`].
    pub bytes_max: u32,
}

impl From<FetchEncrypted> for Fetch {
    fn from(FetchEncrypted { log, partition, from, bytes_max }: FetchEncrypted) -> Self {
        let (from, level) = (FetchFrom::Offset(from), ReadLevel::Committed);
        Self { log, partition, from, bytes_min: 0, bytes_max, wait_ms: 0, level }
    }
}
