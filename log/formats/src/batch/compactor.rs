//! Rewrites a batch without some of its records, for compaction.

use super::{
    BatchHeader, BodyKind, BuilderConfig, Codec, Flags, Record, Rows, RowsBuilder, Session,
};
use crate::limits::{BATCH_BYTES_MAX, RECORDS_PER_BATCH_MAX};

/// Rewrites batches without some of their records. The remaining records keep their offsets, create times, headers,
/// sequence numbers and ids. A column of offset deltas stores each record's original position in the batch, which
/// determines its offset, sequence number and id.
///
/// ```
/// use pyralog_formats::batch::{Batch, BuilderConfig, Decoder, Record, RowsBuilder, BatchCompactor};
///
/// let mut builder = RowsBuilder::new(BuilderConfig::default());
/// for value in [b"old", b"new"] {
///     builder.push(&Record { value: Some(value), ..Record::default() })?;
/// }
/// let bytes = builder.finish(None)?;
/// let batch = Batch::parse(&bytes)?;
/// let mut decoder = Decoder::new();
/// let rows = decoder.rows(&batch)?;
///
/// let mut thinned = Vec::new();
/// assert!(BatchCompactor::default().thin(batch.header(), &rows, |row| row == 1, &mut thinned));
/// let batch = Batch::parse(&thinned)?;
/// assert_eq!((batch.header().record_count, batch.header().removed), (1, 1));
/// let mut decoder = Decoder::new();
/// assert_eq!(decoder.rows(&batch)?.get(0).map(|row| row.offset.get()), Some(1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct BatchCompactor {
    builder: RowsBuilder,
}

impl Default for BatchCompactor {
    fn default() -> Self {
        Self { builder: RowsBuilder::new(BuilderConfig::default()) }
    }
}

impl BatchCompactor {
    /// Rebuilds the batch given by `header` and `rows` into `out`, keeping only the rows for whose index `keep` returns
    /// true. At least one row must be kept. The result is unsealed, so call [`super::seal_after_gap`] to restore the
    /// owner's fields. A rows body keeps its codec.
    ///
    /// Returns false if the remaining rows and the delta column do not fit in one batch. The caller must then discard
    /// `out`.
    pub fn thin(
        &mut self,
        header: &BatchHeader,
        rows: &Rows<'_>,
        keep: impl Fn(usize) -> bool,
        out: &mut Vec<u8>,
    ) -> bool {
        let config = BuilderConfig {
            // A Kafka body or an encrypted body may be compressed internally although its header has no codec, so
            // compress the rewritten rows with LZ4.
            codec: if header.body_kind == BodyKind::Rows { header.codec } else { Codec::Lz4 },
            batch_bytes_max: BATCH_BYTES_MAX,
            records_max: RECORDS_PER_BATCH_MAX,
            schema_id: header.schema_id,
            flags: header.flags,
        };
        self.builder.thin(config, header.offset_count());
        for index in (0..rows.len()).filter(|index| keep(*index)) {
            let Some(row) = rows.get(index) else { break };
            let headers: Vec<_> = row.headers.iter().collect();
            let (key, value, create_time) = (row.key, row.value, row.create_time);
            let record = Record { key, value, create_time, headers: &headers };
            let Ok(delta) = u32::try_from(rows.offset_delta(index)) else { return false };
            if self.builder.push(&record).is_err() {
                return false;
            }
            self.builder.push_offset_delta(delta);
        }
        let session: Option<Session> = header.session;
        self.builder.finish_into(out, session).is_ok()
    }

    /// Builds an unsealed placeholder for a batch into `out`. The placeholder has the offsets and the producer session of
    /// the batch, but only one empty control record, which readers skip.
    ///
    /// # Panics
    /// Panics if `header` is not the header of a valid batch.
    pub fn erase(&mut self, header: &BatchHeader, out: &mut Vec<u8>) {
        let config =
            BuilderConfig { codec: Codec::None, flags: Flags::CONTROL, ..BuilderConfig::default() };
        self.builder.thin(config, header.offset_count());
        let record = Record { create_time: header.max_create_time, ..Record::default() };
        self.builder.push(&record).expect("an empty record fits");
        self.builder.push_offset_delta(header.offset_count() - 1);
        self.builder.finish_into(out, header.session).expect("a batch of one record is valid");
    }
}
