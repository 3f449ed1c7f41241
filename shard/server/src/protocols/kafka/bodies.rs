//! Where batches that Kafka's clients have written become columns.
//!
//! They are stored as they came. Readers of other protocols get columns from the core that they have asked. Logs whose records
//! the server reads or proves itself store columns, so that it converts once.

use pyralog_log::batch::kafka::{Packing, to_columns};
use pyralog_log::batch::{BatchError, BodyKind, Items, has_body};
use pyralog_runtime::yield_if_needed;
use pyralog_wire::{Integrity, LogConfig, Response};

use crate::data_dir::membership::FEATURE_LEVEL;
use crate::service::{CoreReply, Payload};
use crate::shard::Shard;

/// The [`FEATURE_LEVEL`] from which on nodes know bodies of Kafka.
const LEVEL_OF_BODIES: u32 = 3;

/// What is appended in place of `payload`, if the log stores columns only and some of the batches are of Kafka.
pub(crate) fn for_log(
    shard: &Shard,
    config: &LogConfig,
    payload: &[u8],
) -> Option<Result<Vec<u8>, BatchError>> {
    let level = shard.directory.as_ref().map_or(FEATURE_LEVEL, |it| it.members().level());
    let is_read_here =
        config.key_index || config.compaction.is_on || config.integrity != Integrity::None;
    if (!is_read_here && level >= LEVEL_OF_BODIES) || !has_body(payload, BodyKind::Kafka) {
        return None;
    }
    let converted = Items::new(payload).batches().map(|batch| match batch? {
        batch if batch.header().body_kind != BodyKind::Kafka => Ok(batch.bytes().to_vec()),
        batch => to_columns(&batch.verify_unsealed()?, Packing::AsBefore),
    });
    Some(converted.collect::<Result<Vec<_>, _>>().map(|batches| batches.concat()))
}

/// Whether an answer has records that [`for_reader`] would change.
pub(crate) fn are_in(reply: &CoreReply) -> bool {
    matches!(reply.response, Response::Fetch(_) | Response::FetchKey(_))
        && reply.payload.pieces().any(|piece| has_body(piece, BodyKind::Kafka))
}

/// The answer with columns only. It ends sooner if they are more than `bytes_max`, and has at least one batch.
pub(crate) async fn for_reader(mut reply: CoreReply, bytes_max: usize) -> CoreReply {
    let (mut converted, mut bytes) = (Vec::new(), 0);
    let batches = reply.payload.pieces().flat_map(|piece| Items::new(piece).batches().flatten());
    for batch in batches {
        let is_of_kafka = batch.header().body_kind == BodyKind::Kafka;
        // Err: a native client has made it up. The reader refuses it, like any body that makes no sense.
        let columns = is_of_kafka.then(|| to_columns(&batch, Packing::Plain).ok()).flatten();
        let columns = columns.unwrap_or_else(|| batch.bytes().to_vec());
        if bytes > 0 && bytes + columns.len() > bytes_max {
            if let Response::Fetch(fetched) = &mut reply.response {
                fetched.next_offset = batch.header().covered_from();
            }
            break;
        }
        bytes += columns.len();
        converted.push(columns.into());
        yield_if_needed().await;
    }
    if let Some(held) = &mut reply.held {
        held.resize(bytes as u64);
    }
    CoreReply { payload: Payload::Bytes(converted), ..reply }
}
