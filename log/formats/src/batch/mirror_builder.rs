//! Builds batches for a mirror, in which records keep the offsets that they have in the source log.
//!
//! Offsets without a record become gaps, like the gaps that compaction leaves. Both logs therefore have the same
//! records at the same offsets, and an offset saved for one log is also valid for the other.

use std::ops::Range;

use super::{
    BatchHeader, BuilderConfig, Codec, Flags, Owner, PushError, Record, RowsBuilder, seal_after_gap,
};
use crate::ids::Offset;
use crate::limits::RECORDS_PER_BATCH_MAX;

/// Collects records into sealed batches, which a partition appends at the offsets in their headers.
///
/// ```
/// use pyralog_formats::batch::{Codec, Items, MirrorBatchBuilder, Record};
///
/// let (mut builder, mut batches) = (MirrorBatchBuilder::new(0.into()), Vec::new());
/// for offset in [7, 9] {
///     builder.push(offset.into(), &Record::default(), Codec::None, &mut batches)?;
/// }
/// builder.finish(20.into(), &mut batches);
/// let offsets = Items::new(&batches).batches().map(|batch| {
///     let header = *batch.unwrap().header();
///     header.covered_from().get()..header.next_offset().get()
/// });
/// assert_eq!(offsets.collect::<Vec<_>>(), [0..10, 10..20]);
/// # Ok::<(), pyralog_formats::batch::PushError>(())
/// ```
pub struct MirrorBatchBuilder {
    builder: RowsBuilder,
    /// The end offset of the last finished batch.
    end: Offset,
    /// The offset of the first record in the open batch.
    base: Offset,
    batch: Vec<u8>,
    flags: Flags,
}

impl MirrorBatchBuilder {
    /// Creates a placer for a log whose end offset is `end`.
    #[must_use]
    pub fn new(end: Offset) -> Self {
        let builder = RowsBuilder::new(BuilderConfig::default());
        Self { builder, end, base: end, batch: Vec::new(), flags: Flags::default() }
    }

    /// Sets whether the builder accepts [large records](Flags::LARGE).
    #[must_use]
    pub fn with_large_records(self, allows: bool) -> Self {
        Self { flags: if allows { Flags::LARGE } else { Flags::default() }, ..self }
    }

    /// Adds a record at `offset`, which must be greater than all earlier offsets. Full batches are appended to `out`.
    /// If the record starts a new batch, that batch is compressed with `codec`.
    ///
    /// # Errors
    /// Returns [`PushError::TooLarge`] if the record cannot fit in any batch. The caller may skip the record and
    /// continue.
    ///
    /// # Panics
    /// Panics if `offset` is below the end of the last finished batch.
    pub fn push(
        &mut self,
        offset: Offset,
        record: &Record<'_>,
        codec: Codec,
        out: &mut Vec<u8>,
    ) -> Result<(), PushError> {
        assert!(offset >= self.end, "offset {offset} is below the log's end offset {}", self.end);
        if !self.builder.is_empty() && offset.since(self.base) < RECORDS_PER_BATCH_MAX as u64 {
            match self.builder.push(record) {
                Ok(()) => {
                    self.record_offset_delta(offset);
                    return Ok(());
                }
                Err(PushError::Full) => {}
                Err(too_large) => return Err(too_large),
            }
        }
        self.close(out);
        self.builder
            .thin(BuilderConfig { codec, flags: self.flags, ..BuilderConfig::default() }, 0);
        self.builder.push(record)?;
        self.base = offset;
        self.record_offset_delta(offset);
        Ok(())
    }

    fn record_offset_delta(&mut self, offset: Offset) {
        let delta = u32::try_from(offset.since(self.base))
            .expect("the delta is below RECORDS_PER_BATCH_MAX");
        self.builder.push_offset_delta(delta);
    }

    /// Finishes the last batch. If the log would end before `end`, adds a batch that marks the remaining offsets as
    /// having no records.
    pub fn finish(&mut self, end: Offset, out: &mut Vec<u8>) {
        self.close(out);
        if self.end < end {
            out.extend_from_slice(&nothing_in(self.end..end));
            self.end = end;
        }
    }

    fn close(&mut self, out: &mut Vec<u8>) {
        if self.builder.is_empty() {
            return;
        }
        self.builder
            .finish_into(&mut self.batch, None)
            .expect("the batch has records and no session");
        let owner = Owner { base_offset: self.base, ..Owner::default() };
        seal_after_gap(&mut self.batch, owner, self.base.since(self.end));
        let header = BatchHeader::parse(&self.batch).expect("it was just created");
        self.end = header.next_offset();
        out.extend_from_slice(&self.batch);
    }
}

/// Returns a sealed control batch that covers `offsets` and has no records that readers can see.
///
/// # Panics
/// Panics if `offsets` is empty.
#[must_use]
pub fn nothing_in(offsets: Range<Offset>) -> Vec<u8> {
    let mut builder =
        RowsBuilder::new(BuilderConfig { flags: Flags::CONTROL, ..BuilderConfig::default() });
    builder.push(&Record::default()).expect("an empty record fits");
    let mut batch = builder.finish(None).expect("a batch of one record is valid");
    let gap_before = offsets.end.since(offsets.start) - 1;
    let base_offset = Offset::new(offsets.end.get() - 1);
    seal_after_gap(&mut batch, Owner { base_offset, ..Owner::default() }, gap_before);
    batch
}
