//! Messages about logs that are encrypted at rest. Readers and writers do not need them, because the server encrypts
//! and decrypts.

use pyralog_formats::ids::{LogId, Offset, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

use crate::config::LogOptions;
use crate::message::{Fetch, FetchFrom, ReadLevel};

/// The key of a log, encrypted with a master key. The catalog and backups store this type unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct WrappedKey {
    /// The name of the master key.
    pub master: String,
    /// The encrypted key, which is unusable without the master key.
    pub bytes: Vec<u8>,
}

/// Creates an encrypted log with a new key.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CreateEncryptedLog {
    /// The name.
    pub name: String,
    /// The settings of the log.
    pub options: LogOptions,
    /// The name of the master key that wraps the log's key.
    pub master: String,
}

/// Wraps the key of a log with another master key. No record is rewritten.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RewrapKey {
    /// The name of the log.
    pub name: String,
    /// The name of the new master key.
    pub master: String,
}

/// Requests the wrapped key of a log, which shows whether the log is encrypted.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DescribeKey {
    /// The name of the log.
    pub name: String,
}

/// The response to [`DescribeKey`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct KeyDescription {
    /// The id of the log with the requested name.
    pub log: LogId,
    /// The log's wrapped key, or `None` if the log is not encrypted.
    pub key: Option<WrappedKey>,
}

/// Reads batches without decrypting them, for a backup. It does not wait for records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FetchEncrypted {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The first offset.
    pub from: Offset,
    /// The maximum size of the payload in bytes, as in a [`Fetch`].
    pub bytes_max: u32,
}

impl From<FetchEncrypted> for Fetch {
    fn from(FetchEncrypted { log, partition, from, bytes_max }: FetchEncrypted) -> Self {
        let (from, level) = (FetchFrom::Offset(from), ReadLevel::Committed);
        Self { log, partition, from, bytes_min: 0, bytes_max, wait_ms: 0, level }
    }
}
