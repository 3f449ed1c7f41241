//! Decodes the records fetched from the source cluster, with their offsets.

use std::collections::BTreeSet;

use pyralog_formats::batch::kafka::{BadRecords, FORMAT_AT, KafkaBatch, PREFIX_BYTES};
use pyralog_formats::batch::{Codec, Record};
use pyralog_formats::ids::Offset;

use super::{Fetched, SourceError, offset};
use crate::limits::SOURCE_BATCH_BYTES_MAX;

/// A record with its offset and the codec of its batch. If a Pyralog log cannot store the record, the result is `Err`.
pub type SourceRecord<'a> = (Offset, Codec, Result<Record<'a>, BadRecords>);

impl Fetched {
    /// Calls `take` for each committed or non-transactional record from the offset `from` on. Returns the offset after
    /// the last batch.
    ///
    /// # Errors
    /// Fails if a batch cannot be decoded, or if `take` returns an error.
    pub fn each<E: From<SourceError>>(
        &self,
        from: Offset,
        mut take: impl FnMut(SourceRecord<'_>) -> Result<(), E>,
    ) -> Result<Offset, E> {
        let (mut rest, mut next) = (&*self.records, from);
        let mut aborted_producers = BTreeSet::new();
        let mut aborted: Vec<_> = self.aborted.iter().collect();
        aborted.sort_by_key(|transaction| std::cmp::Reverse(transaction.first_offset));
        while let Some((bytes, others)) = split(rest) {
            rest = others;
            let corrupt = |bad: BadRecords| {
                let problem = match bad {
                    BadRecords::Corrupt(problem) => problem,
                    BadRecords::OldFormat => {
                        "the batch uses a format from before Kafka 0.11, which is not supported"
                            .to_owned()
                    }
                    other => other.to_string(),
                };
                let base = bytes.first_chunk().copied().map_or(0, i64::from_be_bytes);
                SourceError::Corrupt { offset: offset(base), problem }
            };
            let batch = KafkaBatch::parse(bytes).map_err(corrupt)?;
            batch.verify().map_err(corrupt)?;
            let producer = batch.producer().map_or(-1, |producer| producer.id);
            let last = batch.base_offset().saturating_add(batch.last_delta().into());
            while let Some(begun) = aborted.pop_if(|it| it.first_offset <= last) {
                aborted_producers.insert(begun.producer_id);
            }
            if batch.is_control() {
                aborted_producers.remove(&producer); // A control batch ends the transaction.
            } else if !batch.is_transactional() || !aborted_producers.contains(&producer) {
                let taken = batch.each(SOURCE_BATCH_BYTES_MAX, |delta, record| {
                    let at = offset(batch.base_offset().saturating_add(delta));
                    if at < from {
                        return Ok(());
                    }
                    take((at, batch.codec(), record.copied())).map_err(RecordVisitError::Callback)
                });
                taken.map_err(|error| match error {
                    RecordVisitError::Batch(bad) => corrupt(bad).into(),
                    RecordVisitError::Callback(error) => error,
                })?;
            }
            next = next.max(offset(last.saturating_add(1)));
        }
        Ok(next)
    }
}

/// Splits off the first complete batch. The last batch of a response may be truncated.
pub(super) fn split(records: &[u8]) -> Option<(&[u8], &[u8])> {
    let len = records.get(8..PREFIX_BYTES)?.first_chunk()?;
    let len = usize::try_from(i32::from_be_bytes(*len)).ok()?;
    records.split_at_checked(PREFIX_BYTES + len).filter(|(batch, _)| batch.len() > FORMAT_AT)
}

/// An error from either decoding a batch or the caller's callback.
enum RecordVisitError<E> {
    Batch(BadRecords),
    Callback(E),
}

impl<E> From<BadRecords> for RecordVisitError<E> {
    fn from(bad: BadRecords) -> Self {
        Self::Batch(bad)
    }
}
