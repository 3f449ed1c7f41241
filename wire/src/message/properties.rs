//! Messages about the properties of a log: settings that the catalog stores as text, next to the [`LogConfig`].
//!
//! The layout of `LogConfig` is frozen, so further settings are properties. The Kafka listener stores topic configs in
//! them, under Kafka's names.

use pyralog_formats::batch::Codec;
use pyralog_formats::ids::LogId;
use pyralog_formats::limits::VALUE_BYTES_MAX;
use pyralog_formats::partitioner::KeyPartitioner;
use rkyv::{Archive, Deserialize, Serialize};

use crate::config::{LogConfig, LogOptions};
use crate::{ErrorCode, ErrorReply};

/// A named setting of a log. The catalog stores this type unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogProperty {
    /// The name.
    pub name: String,
    /// The value.
    pub value: String,
}

impl LogProperty {
    /// The name of the property that limits the size of a Kafka batch, in bytes.
    pub const MESSAGE_BYTES: &str = "max.message.bytes";

    /// The name of the property that names the codec with which the server compresses new batches; see [`Self::codec`].
    pub const COMPRESSION: &str = "compression.type";

    /// The name of the property that limits the time for which compaction keeps a superseded record, in milliseconds.
    pub const COMPACTION_LAG_MAX: &str = "max.compaction.lag.ms";

    /// The name of the property that sets the share of new bytes, from 0 to 1, at which a compaction run starts.
    pub const DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";

    /// The name of the property that sets the smallest write quorum, as far as the log has that many replicas.
    pub const QUORUM_MIN: &str = "min.insync.replicas";

    /// The name of the property that names the log's [`KeyPartitioner`]. It is fixed at creation.
    pub const PARTITIONER: &str = "pyralog.partitioner";

    /// The name of the property that makes a log a mirror, which accepts only batches that specify their offsets. The
    /// value tells a rejected producer where the records come from.
    pub const MIRROR: &str = "pyralog.mirror";

    /// The name of the property that makes a log reject batches that specify their offsets. It fences the process that
    /// filled the log while it was a mirror.
    pub const PROMOTED: &str = "pyralog.promoted";

    /// The name of the property that lets writers without an account append with a proof of work. The value is the
    /// maximum number of such records per second on each node.
    pub const PUBLIC: &str = "pyralog.public";

    /// The name of the property that names the JSON field from which HTTP and `pyralog produce` take the time of a record.
    pub const TIME_FIELD: &str = "pyralog.time.field";

    /// Returns the value of [`Self::TIME_FIELD`].
    #[must_use]
    pub fn time_field(properties: &[Self]) -> Option<&str> {
        Some(&properties.iter().find(|it| it.name == Self::TIME_FIELD)?.value)
    }

    /// Returns the partitioner of a log with these properties.
    ///
    /// # Errors
    /// Fails if the partitioner is unknown to this release.
    pub fn partitioner(properties: &[Self]) -> Result<KeyPartitioner, ErrorReply> {
        let Some(Self { value, .. }) = properties.iter().find(|it| it.name == Self::PARTITIONER)
        else {
            return Ok(KeyPartitioner::Crc32c);
        };
        KeyPartitioner::from_name(value).ok_or_else(|| {
            let text = format!("this release does not support the partitioner {value:.64}: it has murmur2 and crc32c");
            ErrorReply::new(ErrorCode::InvalidConfig, text)
        })
    }

    /// Returns the codec that is closest to [`Self::COMPRESSION`], or `None` if the producers choose.
    #[must_use]
    pub fn codec(properties: &[Self]) -> Option<Codec> {
        match &*properties.iter().find(|it| it.name == Self::COMPRESSION)?.value {
            "uncompressed" => Some(Codec::None),
            "lz4" | "snappy" => Some(Codec::Lz4),
            "zstd" | "gzip" => Some(Codec::Zstd),
            _ => None,
        }
    }

    /// Returns the value of [`Self::PUBLIC`], unless it is missing, invalid or zero.
    #[must_use]
    pub fn public_rate(properties: &[Self]) -> Option<u32> {
        let rate = properties.iter().find(|it| it.name == Self::PUBLIC)?;
        rate.value.parse().ok().filter(|it| *it > 0)
    }

    /// Returns whether a log with these properties accepts large records. It does if its [`Self::MESSAGE_BYTES`] exceeds
    /// the ordinary limit for values.
    #[must_use]
    pub fn allow_large_records(properties: &[Self]) -> bool {
        let limit = properties.iter().find(|it| it.name == Self::MESSAGE_BYTES);
        limit.and_then(|it| it.value.parse().ok()) > Some(VALUE_BYTES_MAX)
    }

    /// Returns the encoded size of a list of properties, in bytes.
    #[must_use]
    pub fn total_bytes(properties: &[Self]) -> usize {
        let fixed = size_of::<ArchivedLogProperty>();
        properties.iter().map(|it| fixed + it.name.len() + it.value.len()).sum()
    }
}

impl From<KeyPartitioner> for LogProperty {
    fn from(partitioner: KeyPartitioner) -> Self {
        Self { name: Self::PARTITIONER.to_owned(), value: partitioner.name().to_owned() }
    }
}

/// Creates or alters a log and replaces its properties, atomically. The response is the log's description.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ConfigureLog {
    /// The name of the log.
    pub name: String,
    /// The settings of a new log. For an existing log, only the changeable settings apply.
    pub options: LogOptions,
    /// The complete new list of properties.
    pub properties: Vec<LogProperty>,
    /// The properties that the existing log must still have, or `None` to create the log. If the log has other
    /// properties, the request fails with `Busy`.
    pub previous: Option<Vec<LogProperty>>,
    /// The master key that encrypts a new log, instead of the server's default. It must be `None` for an existing log.
    pub master: Option<String>,
}

/// Requests the properties of a log.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DescribeProperties {
    /// The name of the log.
    pub name: String,
}

/// The response to [`DescribeProperties`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogProperties {
    /// The id of the log.
    pub log: LogId,
    /// The configuration of the log, from the same version of the catalog as the properties.
    pub config: LogConfig,
    /// The properties, in the order in which they were set.
    pub properties: Vec<LogProperty>,
}
