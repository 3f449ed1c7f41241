//! Sends a batch to its partition.

use pyralog_formats::ids::{LogId, Offset, PartitionId};
use pyralog_wire::message::{Acks, Append, AppendIf, Appended};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply};
use tokio::time::{Duration, Instant, sleep};

use super::{RecordsContext, ask};
use crate::limits::{APPEND_LINGER, BUSY_MAX};

/// Appends a batch. Retries for up to `BUSY_MAX` while the server is busy.
pub(super) async fn append_with_retry(
    records: &RecordsContext,
    (log, partition): (LogId, u32),
    expected_end: Option<Offset>,
    batch: Vec<u8>,
) -> Result<Appended, ErrorReply> {
    let partition = PartitionId::new(partition);
    let deadline = Instant::now() + BUSY_MAX;
    loop {
        let outcome = if let Some(expected_end) = expected_end {
            let append = AppendIf { log, partition, expected_end, waits_for_all: false };
            ask!(records.service, AppendIf, append, batch.clone())
        } else {
            let append = Append { log, partition, durability: None, acks: Acks::Quorum };
            ask!(records.service, Append, append, batch.clone())
        };
        match outcome {
            Err(error) if error.is(ErrorCode::Busy) && Instant::now() < deadline => {
                let ms = match error.detail {
                    ErrorDetail::RetryAfter { ms } => ms,
                    _ => 0,
                };
                sleep(Duration::from_millis(ms).max(APPEND_LINGER)).await;
            }
            outcome => return outcome.map(|(appended, _)| appended),
        }
    }
}
