//! Messages that look up the newest record with a given key.

use pyralog_formats::ids::{LogId, Offset, PartitionId};
use rkyv::with::Skip;
use rkyv::{Archive, Deserialize, Serialize};

use crate::message::data::ReadLevel;

/// Reads the newest record with a given key from one partition of a log that has a key index.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FetchKey {
    /// The log id.
    pub log: LogId,
    /// The partition that the producer's partitioner chose for the key.
    pub partition: PartitionId,
    /// The key, at most [`pyralog_formats::limits::KEY_BYTES_MAX`] bytes.
    pub key: Vec<u8>,
    /// The required freshness of the response. Added in protocol version 2.
    #[rkyv(with = Skip)]
    pub level: ReadLevel,
}

/// The response to a [`FetchKey`].
///
/// The payload is the sealed batch that contains the record. It is empty if no record was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct KeyFetched {
    /// Whether a record with the key exists.
    pub found: bool,
    /// The offset of the newest record with the key, or zero if there is none.
    pub offset: Offset,
    /// Oldest offset of the partition.
    pub low: Offset,
    /// The offset after the partition's last committed record. The result covers the records before this offset.
    pub high: Offset,
}
