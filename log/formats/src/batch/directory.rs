//! The directory of a rows body, which lists the columns that are present and their positions.
//!
//! A body starts with the directory length (`u32`) and the directory, an rkyv archive. The columns follow in
//! [`ColumnKind`] order, each at a multiple of 64 bytes. The directory has one presence bit per column kind, and one
//! byte range for each bit that is set. A column therefore cannot occur twice, and one pass over the ranges detects
//! overlaps. A list with a kind in each entry was rejected because it is larger and needs more validation.

use std::ops::Range;

use rkyv::rancor::Failure;
use rkyv::{Archive, Serialize};

use super::{ALIGNMENT, BatchError, ColumnFault};
use crate::layout::u32_at;
use crate::limits::DIRECTORY_BYTES_MAX;

/// Size in bytes of the length field that precedes the directory.
pub(super) const LENGTH_BYTES: usize = 4;

/// The number of column kinds.
pub(super) const COLUMNS: usize = 14;

/// The kind of data in a column. The numbers are part of the format and define the order of the columns.
///
/// The value bytes come first so that a builder can write them directly to their final position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum ColumnKind {
    ValueBytes = 0,
    ValueOffsets = 1,
    ValueValidity = 2,
    KeyBytes = 3,
    KeyOffsets = 4,
    KeyValidity = 5,
    CreateTimes = 6,
    HeaderOffsets = 7,
    HeaderKeyBytes = 8,
    HeaderKeyOffsets = 9,
    HeaderValueBytes = 10,
    HeaderValueOffsets = 11,
    HeaderValueValidity = 12,
    OffsetDeltas = 13,
}

impl ColumnKind {
    /// All kinds, in numeric order.
    pub(super) const ALL: [Self; COLUMNS] = [
        Self::ValueBytes,
        Self::ValueOffsets,
        Self::ValueValidity,
        Self::KeyBytes,
        Self::KeyOffsets,
        Self::KeyValidity,
        Self::CreateTimes,
        Self::HeaderOffsets,
        Self::HeaderKeyBytes,
        Self::HeaderKeyOffsets,
        Self::HeaderValueBytes,
        Self::HeaderValueOffsets,
        Self::HeaderValueValidity,
        Self::OffsetDeltas,
    ];

    /// Returns the name of the column for error messages.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::ValueBytes => "value bytes",
            Self::ValueOffsets => "value offsets",
            Self::ValueValidity => "value validity",
            Self::KeyBytes => "key bytes",
            Self::KeyOffsets => "key offsets",
            Self::KeyValidity => "key validity",
            Self::CreateTimes => "create times",
            Self::HeaderOffsets => "header offsets",
            Self::HeaderKeyBytes => "header key bytes",
            Self::HeaderKeyOffsets => "header key offsets",
            Self::HeaderValueBytes => "header value bytes",
            Self::HeaderValueOffsets => "header value offsets",
            Self::HeaderValueValidity => "header value validity",
            Self::OffsetDeltas => "offset deltas",
        }
    }

    /// Returns the `BatchError` for `fault` in this column.
    pub(super) const fn fault(self, fault: ColumnFault) -> BatchError {
        BatchError::Column { column: self.name(), fault }
    }
}

/// The serialized form of the directory.
#[derive(Archive, Serialize)]
struct Directory {
    /// Bit `k` is set if the column of kind `k` is present.
    present: u16,
    /// One extent per set bit, in bit order.
    extents: Vec<Extent>,
}

/// The byte range of a column, relative to the start of the body.
#[derive(Archive, Serialize)]
struct Extent {
    offset: u32,
    len: u32,
}

/// The byte ranges of the columns of a body. Invariant: the ranges are aligned, ordered and disjoint, and lie within
/// that body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Extents([Option<(u32, u32)>; COLUMNS]);

impl Extents {
    /// Adds a column while a body is being built. Columns must be added in order.
    ///
    /// # Panics
    /// Panics if the range does not fit in `u32`. The body size limit is far below `u32::MAX`.
    pub(super) fn set(&mut self, kind: ColumnKind, place: Range<usize>) {
        let fits = "the body is smaller than BATCH_BYTES_MAX";
        let offset = u32::try_from(place.start).expect(fits);
        let len = u32::try_from(place.len()).expect(fits);
        self.0[kind as usize] = Some((offset, len));
    }

    /// Returns the byte range of the column in the body, or `None` if the column is absent.
    pub(super) fn get(&self, kind: ColumnKind) -> Option<Range<usize>> {
        let (offset, len) = self.0[kind as usize]?;
        Some(offset as usize..offset as usize + len as usize)
    }

    /// Returns the byte range of a required column in the body.
    ///
    /// # Errors
    /// Returns [`ColumnFault::Presence`] if the column is absent.
    pub(super) fn required_range(&self, kind: ColumnKind) -> Result<Range<usize>, BatchError> {
        self.get(kind).ok_or(kind.fault(ColumnFault::Presence))
    }

    /// Writes the directory length and the directory into `room`, which is the start of a body.
    ///
    /// # Panics
    /// Panics if `room` is too small. [`DIRECTORY_BYTES_MAX`] bytes plus the length field are always enough.
    pub(super) fn write(&self, room: &mut [u8]) {
        let extent = |place: &(u32, u32)| Extent { offset: place.0, len: place.1 };
        let extents: Vec<_> = self.0.iter().flatten().map(extent).collect();
        let present =
            self.0.iter().rev().fold(0, |bits, place| bits << 1 | u16::from(place.is_some()));
        let directory = Directory { present, extents };
        let archive = rkyv::api::high::to_bytes_in::<_, Failure>(&directory, Vec::new());
        let archive = archive.expect("writing to a Vec cannot fail");
        assert!(
            archive.len() <= DIRECTORY_BYTES_MAX,
            "a directory of {} bytes exceeds the limit",
            archive.len()
        );
        let len = u32::try_from(archive.len()).expect("the length is at most DIRECTORY_BYTES_MAX");
        room[..LENGTH_BYTES].copy_from_slice(&len.to_le_bytes());
        room[LENGTH_BYTES..LENGTH_BYTES + archive.len()].copy_from_slice(&archive);
    }

    /// Reads the directory of `body` and validates the positions of the columns.
    ///
    /// # Errors
    /// Returns [`BatchError::Truncated`], [`BatchError::TooLarge`], [`BatchError::Directory`] or [`ColumnFault::Place`]
    /// if the directory is invalid.
    pub(super) fn read(body: &[u8]) -> Result<Self, BatchError> {
        let truncated = |expected| BatchError::Truncated { expected, found: body.len() };
        if body.len() < LENGTH_BYTES {
            return Err(truncated(LENGTH_BYTES));
        }
        let len = u32_at(body, 0) as usize;
        if len > DIRECTORY_BYTES_MAX {
            let (what, max) = ("directory length", DIRECTORY_BYTES_MAX);
            return Err(BatchError::TooLarge { what, max, found: len });
        }
        let end = LENGTH_BYTES + len;
        let archive = body.get(LENGTH_BYTES..end).ok_or(truncated(end))?;
        Self::read_archive(archive, body.len())
    }

    /// Reads the archived directory of a body that is `body_len` bytes long.
    ///
    /// # Errors
    /// Returns [`BatchError::Directory`] if the archive is invalid, and [`ColumnFault::Place`] if a column's position
    /// is invalid.
    pub(super) fn read_archive(archive: &[u8], body_len: usize) -> Result<Self, BatchError> {
        let directory = rkyv::access::<ArchivedDirectory, Failure>(archive);
        let directory = directory.map_err(|_| BatchError::Directory)?;
        Self::validate_extents(directory, LENGTH_BYTES + archive.len(), body_len)
    }

    /// Validates and copies the column extents, which must lie between `cursor` and `end`.
    fn validate_extents(
        directory: &ArchivedDirectory,
        mut cursor: usize,
        end: usize,
    ) -> Result<Self, BatchError> {
        let present = directory.present.to_native();
        if present >> COLUMNS != 0 || present.count_ones() as usize != directory.extents.len() {
            return Err(BatchError::Directory);
        }
        let mut places = Self::default();
        let kinds = ColumnKind::ALL.into_iter().filter(|kind| present >> *kind as u8 & 1 == 1);
        for (kind, extent) in kinds.zip(directory.extents.iter()) {
            let (offset, len) =
                (extent.offset.to_native() as usize, extent.len.to_native() as usize);
            let inside = offset.checked_add(len).is_some_and(|after| after <= end);
            if !offset.is_multiple_of(ALIGNMENT) || offset < cursor || !inside {
                return Err(kind.fault(ColumnFault::Place { offset, len }));
            }
            places.set(kind, offset..offset + len);
            cursor = offset + len;
        }
        Ok(places)
    }
}
