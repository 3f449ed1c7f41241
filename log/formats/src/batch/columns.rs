//! Growable column buffers that a builder fills and reuses.

use super::ALIGNMENT;
use super::directory::ColumnKind;
use super::layout::BinaryKinds;
use crate::ids::Timestamp;

/// A validity bitmap, least significant bit first. The bits are stored only after the first null entry is added.
#[derive(Default)]
pub(super) struct Bitmap {
    bits: Vec<u8>,
    len: usize,
    nulls: bool,
}

impl Bitmap {
    /// Adds an entry.
    #[inline]
    pub(super) fn push(&mut self, valid: bool) {
        if self.nulls || !valid {
            self.store(valid);
        }
        self.len += 1;
    }

    /// Stores the bit of the next entry, and the bits of the earlier entries if this is the first null.
    #[cold]
    fn store(&mut self, valid: bool) {
        if !std::mem::replace(&mut self.nulls, true) {
            self.bits.resize(self.len / 8, u8::MAX);
            if !self.len.is_multiple_of(8) {
                self.bits.push((1 << (self.len % 8)) - 1);
            }
        }
        if self.len.is_multiple_of(8) {
            self.bits.push(0);
        }
        let last = self.bits.last_mut().expect("a byte is pushed for every eight entries");
        *last |= u8::from(valid) << (self.len % 8);
    }

    /// Adds `len` null entries. Must be called before any entry is pushed.
    fn backfill(&mut self, len: usize) {
        assert_eq!(self.len, 0, "backfill must precede the first push");
        self.nulls = len > 0;
        self.bits.resize(len.div_ceil(8), 0);
        self.len = len;
    }

    /// Returns the bits, or `None` if no entry is null.
    pub(super) fn bits(&self) -> Option<&[u8]> {
        self.nulls.then_some(&self.bits)
    }

    fn clear(&mut self) {
        self.bits.clear();
        self.len = 0;
        self.nulls = false;
    }
}

/// A binary column: the bytes, the offsets into them and a validity bitmap.
#[derive(Default)]
pub(super) struct BinaryColumn {
    pub(super) bytes: Vec<u8>,
    /// Little-endian `i32` offsets. There is one more offset than there are entries.
    pub(super) offsets: Vec<u8>,
    pub(super) validity: Bitmap,
    /// The position in `bytes` at which the first entry starts.
    start: usize,
}

impl BinaryColumn {
    /// Adds an entry. A null entry occupies no bytes.
    #[expect(clippy::inline_always, reason = "the call costs as much as adding a small record")]
    #[inline(always)]
    pub(super) fn push(&mut self, entry: Option<&[u8]>) {
        self.bytes.extend_from_slice(entry.unwrap_or_default());
        push_i32(&mut self.offsets, self.bytes.len() - self.start);
        self.validity.push(entry.is_some());
    }

    /// Adds `len` null entries. Must be called before any entry is pushed.
    pub(super) fn backfill(&mut self, len: usize) {
        self.validity.backfill(len);
        self.offsets.resize((len + 1) * 4, 0);
    }

    /// Clears the offsets and the validity bitmap. New entries begin at position `start` in `bytes`.
    pub(super) fn restart(&mut self, start: usize) {
        self.start = start;
        self.offsets.clear();
        push_i32(&mut self.offsets, 0);
        self.validity.clear();
    }

    /// Removes all entries.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.restart(0);
    }

    /// Calls `append` with the bytes, the offsets and, if any entry is null, the validity bitmap.
    pub(super) fn for_each_buffer(
        &self,
        kinds: BinaryKinds,
        append: &mut impl FnMut(ColumnKind, &[u8]),
    ) {
        append(kinds.bytes, &self.bytes);
        append(kinds.offsets, &self.offsets);
        if let Some(bits) = self.validity.bits() {
            append(kinds.validity, bits);
        }
    }
}

/// The columns for record headers, which store one key-value map per record.
#[derive(Default)]
pub(super) struct HeaderColumns {
    /// Cumulative header counts as little-endian `i32`: one per record, plus one.
    pub(super) offsets: Vec<u8>,
    pub(super) keys: BinaryColumn,
    pub(super) values: BinaryColumn,
    count: usize,
}

impl HeaderColumns {
    /// Adds the headers of a record.
    pub(super) fn push(&mut self, headers: &[(&str, Option<&[u8]>)]) {
        for (key, value) in headers {
            self.keys.push(Some(key.as_bytes()));
            self.values.push(*value);
        }
        self.count += headers.len();
        push_i32(&mut self.offsets, self.count);
    }

    /// Adds `len` records that have no headers. Must be called before any record is pushed.
    pub(super) fn backfill(&mut self, len: usize) {
        self.offsets.resize((len + 1) * 4, 0);
    }

    /// Removes all records.
    pub(super) fn clear(&mut self) {
        self.offsets.clear();
        push_i32(&mut self.offsets, 0);
        self.keys.clear();
        self.values.clear();
        self.count = 0;
    }
}

/// The smallest and largest create time in a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CreateTimeSpan {
    pub(super) min: Timestamp,
    pub(super) max: Timestamp,
}

impl CreateTimeSpan {
    /// Returns this span, widened to contain `time`.
    fn with(self, time: Timestamp) -> Self {
        Self { min: self.min.min(time), max: self.max.max(time) }
    }
}

/// The column of create times.
///
/// The smallest create time is not known in advance, so each delta is first stored relative to the first record's
/// create time, modulo 2^32. The final deltas are obtained by subtracting the stored delta of the smallest create time
/// from every delta. This works because the create times span less than 2^32 us. The subtraction is skipped if the
/// first create time is the smallest.
#[derive(Default)]
pub(super) struct CreateTimes {
    /// One little-endian `u32` per record.
    deltas: Vec<u8>,
    first: Timestamp,
    pub(super) span: Option<CreateTimeSpan>,
}

impl CreateTimes {
    /// Returns whether the span stays below 2^32 us when `time` is added.
    pub(super) fn fits_in_span(&self, time: Timestamp) -> bool {
        let wider = self.span.filter(|span| span.max != time).map(|span| span.with(time));
        wider.is_none_or(|span| u32::try_from(span.max.since_us(span.min)).is_ok())
    }

    /// Adds a create time.
    pub(super) fn push(&mut self, time: Timestamp) {
        debug_assert!(
            self.fits_in_span(time),
            "the caller must check that the create time fits in the batch's time span"
        );
        match &mut self.span {
            Some(span) if span.max == time => {}
            Some(span) => *span = span.with(time),
            None => (self.first, self.span) = (time, Some(CreateTimeSpan { min: time, max: time })),
        }
        self.deltas.extend_from_slice(&modular(time, self.first).to_le_bytes());
    }

    /// Returns the deltas from the smallest time, or `None` if all times are equal.
    pub(super) fn deltas(&mut self) -> Option<&[u8]> {
        let span = self.span.filter(|span| span.min != span.max)?;
        let shift = modular(span.min, self.first);
        if shift != 0 {
            for delta in self.deltas.as_chunks_mut::<4>().0 {
                *delta = u32::from_le_bytes(*delta).wrapping_sub(shift).to_le_bytes();
            }
            self.first = span.min;
        }
        Some(&self.deltas)
    }

    /// Removes all times.
    pub(super) fn clear(&mut self) {
        self.deltas.clear();
        self.span = None;
    }
}

/// Returns `time - first` modulo 2^32.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the result is intentionally modulo 2^32"
)]
const fn modular(time: Timestamp, first: Timestamp) -> u32 {
    time.get().wrapping_sub(first.get()) as u32
}

/// Appends an offset.
///
/// # Panics
/// Panics if `offset` exceeds `i32::MAX`. The batch size limit is far below that value.
pub(super) fn push_i32(offsets: &mut Vec<u8>, offset: usize) {
    let offset = i32::try_from(offset).expect("offsets are below BATCH_BYTES_MAX");
    offsets.extend_from_slice(&offset.to_le_bytes());
}

/// Pads `bytes` with zeros to a multiple of 64.
pub(super) fn pad(bytes: &mut Vec<u8>) {
    bytes.resize(bytes.len().next_multiple_of(ALIGNMENT), 0);
}
