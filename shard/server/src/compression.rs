//! Decides what is compressed: batches when they are appended, if their log names a codec, and closed segments in the background.

use pyralog_log::batch::kafka::{ConversionCompression, KafkaBatch, to_columns};
use pyralog_log::batch::{Batch, BatchError, BodyKind, Codec, Flags, Items, compress};
use pyralog_log::ids::Timestamp;
use pyralog_log::partition_file::Partition;
use pyralog_wire::message::LogProperty;
use pyralog_wire::name::is_internal;

use crate::partitions::{OwnedPartition, Partitions};
use crate::shard::CoreContext;

/// The first feature level that reads compressed segments. Replicas share their objects, and a node may still be downgraded.
const FEATURE_LEVEL: u32 = 10;

/// Returns the batches to append instead of `payload`, if the log names a codec.
///
/// # Errors
/// Fails if a batch is invalid.
pub(crate) fn compress_for_append(
    core: &CoreContext,
    owned: &OwnedPartition,
    payload: &[u8],
) -> Result<Option<Vec<u8>>, BatchError> {
    let Some(codec) = codec_of(core, owned).filter(|it| *it != Codec::None) else {
        return Ok(None);
    };
    let mut batches = Vec::new();
    for batch in Items::new(payload).batches() {
        let batch = batch?;
        batches.extend_from_slice(compressed(batch, codec)?.as_deref().unwrap_or(batch.bytes()));
    }
    Ok(Some(batches))
}

/// Returns a smaller form of a batch, unless its producer has compressed it or a mirror has copied it.
fn compressed(batch: Batch<'_>, codec: Codec) -> Result<Option<Vec<u8>>, BatchError> {
    let header = batch.header();
    if header.is_sealed() || header.codec != Codec::None || header.flags.contains(Flags::CONTROL) {
        return Ok(None);
    }
    // The new checksum would hide corruption, so the old one is verified first.
    let smaller = match header.body_kind {
        BodyKind::Rows => compress(&batch.verify_unsealed()?, codec),
        BodyKind::Kafka
            if KafkaBatch::parse(batch.stored_body()).is_ok_and(|it| it.codec() == Codec::None) =>
        {
            compress(
                &Batch::parse(&to_columns(
                    &batch.verify_unsealed()?,
                    ConversionCompression::Plain,
                )?)?,
                codec,
            )
        }
        _ => None,
    };
    Ok(smaller.filter(|it| it.len() < batch.bytes().len()))
}

fn codec_of(core: &CoreContext, owned: &OwnedPartition) -> Option<Codec> {
    LogProperty::codec(core.catalog.borrow().properties(owned.log()))
}

/// Returns the partition if its closed segments are compressed. A lookup by key, or the recovery of state, would become slower.
pub(crate) fn compressible(core: &CoreContext, owned: &OwnedPartition) -> Option<Partition> {
    let config = owned.config();
    let is_state = config.compaction.is_on || config.key_index || is_internal(owned.name());
    let is_supported = core.directory().is_none_or(|it| it.members().level() >= FEATURE_LEVEL);
    owned
        .partition()
        .ok()
        .filter(|_| is_supported && !is_state && codec_of(core, owned) != Some(Codec::None))
}

/// Compresses one segment whose last append precedes `time`. Returns whether there may be another.
pub(crate) async fn compress_segment(
    partitions: &Partitions,
    owned: &OwnedPartition,
    partition: &Partition,
    time: Timestamp,
) -> bool {
    let outcome = partition.compress(time, &partitions.limiter).await;
    let warn = |error: &_| tracing::warn!(log = owned.name(), partition = %owned.number(), %error, "cannot compress a segment");
    outcome.inspect_err(warn).unwrap_or(false)
}
