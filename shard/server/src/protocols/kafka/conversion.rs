//! Converts batches written by Kafka clients to the columnar format.
//!
//! Kafka batches are normally stored unchanged. For a reader that uses another protocol, the core that receives the
//! fetch converts them. The exception is a log whose records the server itself reads or proves. Such a log stores
//! columnar batches, so that each batch is converted only once, when it is appended.

use pyralog_log::batch::kafka::{ConversionCompression, to_columns};
use pyralog_log::batch::{BatchError, BodyKind, Items, has_body};
use pyralog_runtime::yield_if_needed;
use pyralog_wire::{Integrity, LogConfig, Response};

use crate::service::{CoreReply, Payload};

/// Returns the converted batches to append instead of `payload`, if the log stores only columnar batches and `payload`
/// contains Kafka batches.
pub(crate) fn convert_for_append(
    config: &LogConfig,
    payload: &[u8],
) -> Option<Result<Vec<u8>, BatchError>> {
    let is_read_here =
        config.key_index || config.compaction.is_on || config.integrity != Integrity::None;
    if !is_read_here || !has_body(payload, BodyKind::Kafka) {
        return None;
    }
    let converted = Items::new(payload).batches().map(|batch| match batch? {
        batch if batch.header().body_kind != BodyKind::Kafka => Ok(batch.bytes().to_vec()),
        batch => to_columns(&batch.verify_unsealed()?, ConversionCompression::AsBefore),
    });
    Some(converted.collect::<Result<Vec<_>, _>>().map(|batches| batches.concat()))
}

/// Returns whether a response contains batches that [`convert_fetch_reply`] would convert.
pub(crate) fn has_kafka_batches(reply: &CoreReply) -> bool {
    matches!(reply.response, Response::Fetch(_) | Response::FetchKey(_))
        && reply.payload.pieces().any(|piece| has_body(piece, BodyKind::Kafka))
}

/// Converts the Kafka batches of a response to the columnar format. Shortens the result to `bytes_max`, but keeps at
/// least one batch.
pub(crate) async fn convert_fetch_reply(mut reply: CoreReply, bytes_max: usize) -> CoreReply {
    let (mut converted, mut bytes) = (Vec::new(), 0);
    let batches = reply.payload.pieces().flat_map(|piece| Items::new(piece).batches().flatten());
    for batch in batches {
        let is_of_kafka = batch.header().body_kind == BodyKind::Kafka;
        // Conversion fails only for a malformed body that a native client appended. Such a batch is passed on
        // unchanged, and the reader rejects it.
        let columns =
            is_of_kafka.then(|| to_columns(&batch, ConversionCompression::Plain).ok()).flatten();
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
    if let Some(held) = &mut reply.reservation {
        held.resize(bytes as u64);
    }
    CoreReply { payload: Payload::Bytes(converted), ..reply }
}
