//! Streams: sequences of batches and commit marks, each a multiple of 64 bytes long.
//!
//! Append payloads, fetch payloads and the part of a segment after its header are all streams. The first four bytes of
//! an item identify its type. This module finds commit marks but does not decode them: the `mark` module does.

use super::{ALIGNMENT, BATCH_MAGIC, Batch, BatchError, BodyKind};
use crate::layout::u32_at;

/// The magic at the start of a commit mark, `PYM1`, as a little-endian number.
pub const MARK_MAGIC: u32 = u32::from_le_bytes(*b"PYM1");

/// Length of a commit mark in bytes.
pub const MARK_BYTES: usize = 64;

const _: () =
    assert!(MARK_BYTES.is_multiple_of(ALIGNMENT), "the item after a commit mark must be aligned");

/// One item of a stream.
#[derive(Clone, Copy, Debug)]
pub enum Item<'a> {
    /// A batch whose header passed the structural checks. Its checksums have not been verified.
    Batch(Batch<'a>),
    /// A commit mark, of which only the magic has been checked. Clients skip commit marks.
    Mark(&'a [u8; MARK_BYTES]),
}

impl Item<'_> {
    /// Returns the length of the item in the stream, in bytes.
    #[must_use]
    pub const fn total_len(&self) -> usize {
        match self {
            Self::Batch(batch) => batch.bytes().len(),
            Self::Mark(_) => MARK_BYTES,
        }
    }
}

/// Returns the first item of a stream and the remaining bytes, or `None` if the stream is empty.
///
/// # Errors
/// Returns [`BatchError::Magic`] if the item is neither a batch nor a commit mark, and otherwise the errors of
/// [`Batch::split_first`].
#[inline]
pub fn split_first(stream: &[u8]) -> Result<Option<(Item<'_>, &[u8])>, BatchError> {
    if stream.is_empty() {
        return Ok(None);
    }
    if stream.len() < 4 {
        return Err(BatchError::Truncated { expected: MARK_BYTES, found: stream.len() });
    }
    match u32_at(stream, 0) {
        BATCH_MAGIC => {
            let (batch, rest) = Batch::split_first(stream)?;
            Ok(Some((Item::Batch(batch), rest)))
        }
        MARK_MAGIC => match stream.split_first_chunk() {
            Some((mark, rest)) => Ok(Some((Item::Mark(mark), rest))),
            None => Err(BatchError::Truncated { expected: MARK_BYTES, found: stream.len() }),
        },
        found => Err(BatchError::Magic { found }),
    }
}

/// An iterator over the items of a stream. It ends after the first error.
#[derive(Clone, Debug)]
pub struct Items<'a> {
    rest: &'a [u8],
    position: usize,
}

impl<'a> Items<'a> {
    /// Iterates over `stream` from its start.
    #[must_use]
    pub const fn new(stream: &'a [u8]) -> Self {
        Self { rest: stream, position: 0 }
    }

    /// Returns the byte position of the next item in the stream, or of the item that caused an error.
    #[must_use]
    pub const fn position(&self) -> usize {
        self.position
    }

    /// Iterates over the batches only, skipping commit marks.
    pub fn batches(self) -> impl Iterator<Item = Result<Batch<'a>, BatchError>> {
        self.filter_map(|item| match item {
            Ok(Item::Batch(batch)) => Some(Ok(batch)),
            Ok(Item::Mark(_)) => None,
            Err(error) => Some(Err(error)),
        })
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Result<Item<'a>, BatchError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match split_first(self.rest) {
            Ok(None) => None,
            Ok(Some((item, rest))) => {
                self.position += self.rest.len() - rest.len();
                self.rest = rest;
                Some(Ok(item))
            }
            Err(error) => {
                self.rest = &[];
                Some(Err(error))
            }
        }
    }
}

impl std::iter::FusedIterator for Items<'_> {}

/// Returns whether any batch in the stream has a body of this kind.
#[must_use]
pub fn has_body(stream: &[u8], kind: BodyKind) -> bool {
    Items::new(stream).batches().flatten().any(|batch| batch.header().body_kind == kind)
}
