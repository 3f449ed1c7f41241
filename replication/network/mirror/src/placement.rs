//! Turns the batches of a source into appends that give each record the same offset in the mirror.
//!
//! Bodies are copied unchanged, so compressed batches and Kafka batches are not decoded. A batch loses its producer
//! session and its transactional flag: the source returns only committed records, and a control batch in place of
//! aborted ones. Offsets without records become the gap before the next batch.

use std::ops::Range;

use pyralog_client::{Integrity, LogConfig, Offset};
use pyralog_formats::batch::kafka::{ConversionCompression, to_columns};
use pyralog_formats::batch::{
    Batch, BatchError, BodyKind, BuilderConfig, Codec, Flags, Owner, Record, RowsBuilder,
    nothing_in, reflag, seal, seal_after_gap,
};
use pyralog_formats::limits::{BATCH_BYTES_MAX, RECORDS_PER_BATCH_MAX};

/// The position of the producer session in a batch header; see `docs/internals/formats.md`.
const SESSION_BYTES: Range<usize> = 104..124;

/// The maximum number of offsets in the batches of one append, which is the server's limit.
const APPEND_OFFSETS_MAX: u64 = 2 * RECORDS_PER_BATCH_MAX as u64;

/// The number of empty records in a padding batch. The builder reserves up to 16 bytes for each.
const PADDING_RECORDS: u64 = BATCH_BYTES_MAX as u64 / 16;

/// The maximum number of missing offsets in a log with proofs. They take 131,072 padding batches of less than 1 KiB.
const PADDED_OFFSETS_MAX: u64 = 1 << 36;

/// The payload of one append request.
#[derive(Debug, Default)]
pub(crate) struct PlacedBatches {
    pub(crate) bytes: Vec<u8>,
    /// The number of records that readers see.
    pub(crate) records: u64,
    /// The end of the partition after the append.
    pub(crate) end: Offset,
    offsets: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlacementError {
    /// The mirror ends inside a batch of the source, so the logs have different batches.
    Misaligned(Offset),
    /// The log has proofs, and too many offsets are missing.
    GapTooLarge(u64),
    Invalid(BatchError),
}

/// Collects the appends for one partition.
#[derive(Debug)]
pub(crate) struct Placer {
    /// The end of the partition after all collected appends.
    end: Offset,
    has_proofs: bool,
    needs_columns: bool,
    appends: Vec<PlacedBatches>,
    /// The capacity of the next append.
    capacity_bytes: usize,
}

impl Placer {
    pub(crate) fn new(end: Offset, config: &LogConfig) -> Self {
        let has_proofs = config.integrity != Integrity::None;
        let needs_columns = has_proofs || config.key_index || config.compaction.is_on;
        Self { end, has_proofs, needs_columns, appends: Vec::new(), capacity_bytes: 0 }
    }

    pub(crate) const fn end(&self) -> Offset {
        self.end
    }

    /// Announces the total size of the next batches. Growing a buffer instead would copy them twice.
    pub(crate) const fn reserve(&mut self, bytes: usize) {
        self.capacity_bytes = bytes;
    }

    pub(crate) fn take(&mut self) -> Vec<PlacedBatches> {
        std::mem::take(&mut self.appends)
    }

    /// Adds a batch of the source, unless the mirror already has it.
    pub(crate) fn place(&mut self, batch: &Batch<'_>) -> Result<(), PlacementError> {
        let header = batch.header();
        if header.next_offset() <= self.end {
            return Ok(());
        }
        if header.owner.base_offset < self.end {
            return Err(PlacementError::Misaligned(self.end));
        }
        if header.body_kind == BodyKind::Kafka && self.needs_columns {
            let columns = to_columns(batch, ConversionCompression::AsBefore)?;
            return self.place(&Batch::parse(&columns)?);
        }
        if self.has_proofs {
            self.skip_to(header.owner.base_offset)?;
        }
        let gap = header.owner.base_offset.since(self.end);
        let is_visible = !header.flags.contains(Flags::CONTROL);
        let records = if is_visible { header.record_count.into() } else { 0 };
        let copy =
            self.push(batch.bytes(), header.owner.base_offset..header.next_offset(), records);
        if header.session.is_some() {
            copy[SESSION_BYTES].fill(0);
            reflag(copy, header.flags.without(Flags::TRANSACTIONAL))?;
        }
        seal_after_gap(copy, header.owner, gap);
        Ok(())
    }

    /// Moves the end to `end` with batches that readers do not see.
    pub(crate) fn skip_to(&mut self, end: Offset) -> Result<(), PlacementError> {
        if end <= self.end {
            return Ok(());
        }
        if !self.has_proofs {
            self.push(&nothing_in(self.end..end), Offset::new(end.get() - 1)..end, 0);
            return Ok(());
        }
        if end.since(self.end) > PADDED_OFFSETS_MAX {
            return Err(PlacementError::GapTooLarge(end.since(self.end)));
        }
        // A Merkle tree covers every offset, so the log cannot have a gap.
        let mut last = (0, Vec::new());
        while self.end < end {
            let count = end.since(self.end).min(PADDING_RECORDS);
            if last.0 != count {
                last = (count, padding(count));
            }
            let base_offset = self.end;
            let copy = self.push(&last.1, base_offset..Offset::new(base_offset.get() + count), 0);
            seal(copy, Owner { base_offset, ..Owner::default() });
        }
        Ok(())
    }

    /// Copies a batch into an append that has room for it, and returns the copy.
    fn push(&mut self, batch: &[u8], offsets: Range<Offset>, records: u64) -> &mut [u8] {
        let count = offsets.end.since(offsets.start);
        let has_room = |it: &PlacedBatches| {
            it.offsets + count <= APPEND_OFFSETS_MAX
                && it.bytes.len() + batch.len() <= BATCH_BYTES_MAX
        };
        if !self.appends.last().is_some_and(has_room) {
            let bytes = Vec::with_capacity(std::mem::take(&mut self.capacity_bytes));
            self.appends.push(PlacedBatches { bytes, ..PlacedBatches::default() });
        }
        let append = self.appends.last_mut().expect("an append was just added");
        let start = append.bytes.len();
        append.bytes.extend_from_slice(batch);
        append.offsets += count;
        append.records += records;
        (append.end, self.end) = (offsets.end, offsets.end);
        &mut append.bytes[start..]
    }
}

impl From<BatchError> for PlacementError {
    fn from(error: BatchError) -> Self {
        Self::Invalid(error)
    }
}

/// Returns a control batch of `count` empty records.
fn padding(count: u64) -> Vec<u8> {
    let mut builder = RowsBuilder::new(BuilderConfig {
        codec: Codec::Zstd,
        batch_bytes_max: BATCH_BYTES_MAX,
        records_max: RECORDS_PER_BATCH_MAX,
        schema_id: 0,
        flags: Flags::CONTROL,
    });
    for _ in 0..count {
        builder.push(&Record::default()).expect("`PADDING_RECORDS` empty records fit");
    }
    builder.finish(None).expect("the batch has records")
}

#[cfg(test)]
mod tests {
    use pyralog_formats::batch::{Items, Outcome, marker};

    use super::*;

    fn marker_at(offset: u64) -> Vec<u8> {
        let mut batch =
            marker(7.into(), 1, Outcome::Committed, (1, pyralog_client::Timestamp::ZERO));
        seal(&mut batch, Owner { base_offset: offset.into(), ..Owner::default() });
        batch
    }

    /// Returns the gap and the end of each batch, grouped by append.
    fn layout(placer: &mut Placer) -> Vec<Vec<(u64, u64)>> {
        let of_batch = |batch: Result<Batch<'_>, _>| {
            let header = *batch.and_then(Batch::verify).unwrap().header();
            assert_eq!((header.session, header.flags), (None, Flags::CONTROL));
            (header.gap_before, header.next_offset().get())
        };
        let appends = placer.take();
        appends.iter().map(|it| Items::new(&it.bytes).batches().map(of_batch).collect()).collect()
    }

    #[test]
    fn missing_offsets_become_gaps_and_known_batches_are_dropped() {
        let mut placer = Placer::new(5.into(), &LogConfig::default());
        for offset in [4, 5, 9] {
            placer.place(&Batch::parse(&marker_at(offset)).unwrap()).unwrap();
        }
        placer.skip_to(20.into()).unwrap();
        assert_eq!(layout(&mut placer), [[(0, 6), (3, 10), (9, 20)]]);
    }

    #[test]
    fn a_log_with_proofs_is_padded_within_the_limits_of_an_append() {
        let (mut placer, full) = (Placer::new(0.into(), &LogConfig::audit()), PADDING_RECORDS);
        placer.place(&Batch::parse(&marker_at(4 * full + 3)).unwrap()).unwrap();
        let first = (1..=4).map(|count| (0, count * full)).collect();
        assert_eq!(layout(&mut placer), [first, vec![(0, 4 * full + 3), (0, 4 * full + 4)]]);
        assert!(padding(full).len() < 1024);
        assert!(matches!(placer.skip_to(Offset::MAX), Err(PlacementError::GapTooLarge(_))));
    }

    #[test]
    fn a_batch_that_overlaps_the_end_is_rejected() {
        let mut batch = padding(3);
        seal(&mut batch, Owner::default());
        let placed =
            Placer::new(2.into(), &LogConfig::default()).place(&Batch::parse(&batch).unwrap());
        assert_eq!(placed, Err(PlacementError::Misaligned(2.into())));
    }
}
