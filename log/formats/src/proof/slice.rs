//! Chunk slices: parts of some content, with a proof that they belong to the content that has a given BLAKE3 hash.
//!
//! BLAKE3 hashes 1 KiB chunks and combines them in a binary tree. A slice is a pre-order traversal (walk) of that tree,
//! left before right. A subtree with no disclosed chunk is encoded as its chaining value. A fully disclosed subtree is
//! encoded as its bytes, and any other subtree as its two halves. Replaying the traversal computes the hash of the
//! whole content.
//!
//! ```text
//! | content length u32 | runs u32 | runs x (first chunk u32, chunks u32) | the walk |
//! ```
//!
//! A chunk's chaining value depends on its position in the content. If a disclosed chunk leads to the correct hash, it
//! is therefore the real chunk at that position, even if the slice claims a false content length. The length itself is
//! proven only if the last chunk is disclosed. A caller that needs the length must read it from the disclosed bytes (a
//! batch header has it) and compare it with the claimed length.
//!
//! The `bao-tree` crate was rejected because it keeps the tree in a file next to the content and encodes for network
//! streaming. Here the prover has the whole content and the verifier has a few chunks, so `blake3::hazmat` and one
//! recursion are enough.

use std::borrow::Cow;
use std::ops::Range;

use blake3::hazmat::{
    ChainingValue, HasherExt, Mode, left_subtree_len, merge_subtrees_non_root, merge_subtrees_root,
};
use blake3::{CHUNK_LEN, Hash, Hasher};

use crate::layout::u32_at;
use crate::limits::{BATCH_BYTES_MAX, SLICE_RUNS_MAX};

/// Length in bytes of the fixed fields before the run table.
const FIXED_BYTES: usize = 8;

/// Length in bytes of one entry in the run table.
const RUN_BYTES: usize = 8;

/// The reason that bytes are not a valid slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SliceError {
    /// The input ends within the slice, or has extra bytes after it.
    #[error("the length of the slice does not match its content")]
    Length,
    /// The content is empty or exceeds the maximum batch size.
    #[error("the slice claims {found} bytes of content, but it must have 1 to {BATCH_BYTES_MAX}")]
    Content {
        /// The claimed length of the content in bytes.
        found: usize,
    },
    /// The slice has no chunk runs or too many, or the runs are out of order, touch each other or extend beyond the
    /// content.
    #[error("the slice's chunk runs are invalid, out of order, or outside the content")]
    Runs,
}

/// A range of consecutive chunk indexes, counted from 0.
type Run = Range<usize>;

/// Builds a slice that discloses the chunks of `content` that contain `ranges`. The ranges may overlap and be in any
/// order. Hashes the whole content, which takes 0.2 ms per MiB.
///
/// # Panics
/// Panics if the content is empty or longer than [`BATCH_BYTES_MAX`], if `ranges` is empty, or if a range is empty or
/// out of bounds. These arguments are never untrusted input.
#[must_use]
pub fn disclose(content: &[u8], ranges: &[Range<usize>]) -> Vec<u8> {
    assert!(
        (1..=BATCH_BYTES_MAX).contains(&content.len()),
        "invalid content length: {} bytes",
        content.len()
    );
    let runs = runs_of(content.len(), ranges);
    let number = |value: usize| {
        u32::try_from(value).expect("the value is below BATCH_BYTES_MAX").to_le_bytes()
    };
    let mut out = Vec::new();
    out.extend_from_slice(&number(content.len()));
    out.extend_from_slice(&number(runs.len()));
    for run in &runs {
        out.extend_from_slice(&number(run.start));
        out.extend_from_slice(&number(run.len()));
    }
    encode_subtree(content, 0..content.len(), &runs, &mut out);
    out
}

/// Returns the sorted, non-adjacent runs of chunks that contain `ranges`.
fn runs_of(len: usize, ranges: &[Range<usize>]) -> Vec<Run> {
    let chunks = ranges.iter().map(|range| {
        assert!(
            range.start < range.end && range.end <= len,
            "invalid range {range:?} for content of {len} bytes"
        );
        range.start / CHUNK_LEN..range.end.div_ceil(CHUNK_LEN)
    });
    let mut sorted: Vec<Run> = chunks.collect();
    sorted.sort_unstable_by_key(|run| run.start);
    let mut runs: Vec<Run> = Vec::with_capacity(sorted.len());
    for run in sorted {
        match runs.last_mut() {
            Some(last) if run.start <= last.end => last.end = last.end.max(run.end),
            _ => runs.push(run),
        }
    }
    assert!((1..=SLICE_RUNS_MAX).contains(&runs.len()), "{} runs", runs.len());
    runs
}

/// The extent to which a subtree is disclosed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disclosure {
    Nothing,
    Part,
    All,
}

/// Returns how much of the subtree at byte range `place` is disclosed by `runs`.
fn disclosure_of(place: &Range<usize>, runs: &[Run]) -> Disclosure {
    let chunks = place.start / CHUNK_LEN..place.end.div_ceil(CHUNK_LEN);
    let touched = |run: &&Run| run.start < chunks.end && chunks.start < run.end;
    match runs.iter().find(touched) {
        None => Disclosure::Nothing,
        Some(run) if run.start <= chunks.start && chunks.end <= run.end => Disclosure::All,
        Some(_) => Disclosure::Part,
    }
}

/// Splits a subtree of more than one chunk into its left and right halves.
fn halves(place: &Range<usize>) -> (Range<usize>, Range<usize>) {
    let left = usize::try_from(left_subtree_len(place.len() as u64))
        .expect("the left half is smaller than the subtree");
    let middle = place.start + left;
    (place.start..middle, middle..place.end)
}

/// Computes the chaining value of the subtree `bytes`, which begins at `start`. The subtree must not be the whole
/// content.
fn chaining_value(start: usize, bytes: &[u8]) -> ChainingValue {
    Hasher::new().set_input_offset(start as u64).update(bytes).finalize_non_root()
}

/// Appends the encoding of the subtree at `place` to `out`, disclosing the chunks in `runs`.
fn encode_subtree(content: &[u8], place: Range<usize>, runs: &[Run], out: &mut Vec<u8>) {
    match disclosure_of(&place, runs) {
        Disclosure::Nothing => out.extend_from_slice(&chaining_value(place.start, &content[place])),
        Disclosure::All => out.extend_from_slice(&content[place]),
        Disclosure::Part => {
            // A single chunk is never partly disclosed, so this subtree has two halves. The recursion depth is at most
            // 13, because 8 MiB is 2^13 chunks.
            let (left, right) = halves(&place);
            encode_subtree(content, left, runs, out);
            encode_subtree(content, right, runs, out);
        }
    }
}

/// A decoded slice. Invariant: if [`Slice::hash`] equals the hash of some content, [`Slice::read`] returns that
/// content's bytes at the requested positions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slice<'a> {
    hash: Hash,
    content_len: usize,
    /// The byte range and bytes of each disclosed run, in order.
    runs: Vec<(Range<usize>, Cow<'a, [u8]>)>,
}

impl<'a> Slice<'a> {
    /// Decodes an untrusted slice and computes its hash.
    ///
    /// # Errors
    /// Returns a [`SliceError`] unless the bytes are exactly what [`disclose`] writes for some content.
    pub fn open(bytes: &'a [u8]) -> Result<Self, SliceError> {
        let (fixed, rest) = bytes.split_at_checked(FIXED_BYTES).ok_or(SliceError::Length)?;
        let (content_len, count) = (u32_at(fixed, 0) as usize, u32_at(fixed, 4) as usize);
        if !(1..=BATCH_BYTES_MAX).contains(&content_len) {
            return Err(SliceError::Content { found: content_len });
        }
        if !(1..=SLICE_RUNS_MAX).contains(&count) {
            return Err(SliceError::Runs);
        }
        let (table, rest) = rest.split_at_checked(count * RUN_BYTES).ok_or(SliceError::Length)?;
        let runs = read_runs(table, content_len)?;
        let mut walk = SliceDecoder { rest, runs: &runs, parts: Vec::new() };
        let hash = walk.root(0..content_len)?;
        if !walk.rest.is_empty() {
            return Err(SliceError::Length);
        }
        let runs = join(walk.parts);
        Ok(Self { hash, content_len, runs })
    }

    /// Returns the hash of the whole content, as computed from the slice.
    #[must_use]
    pub const fn hash(&self) -> Hash {
        self.hash
    }

    /// Returns the claimed length of the content. The module documentation explains when this length is proven.
    #[must_use]
    pub const fn content_len(&self) -> usize {
        self.content_len
    }

    /// Returns the bytes in `range`, or `None` if any of them is not disclosed.
    #[must_use]
    pub fn read(&self, range: Range<usize>) -> Option<&[u8]> {
        let within = |place: &Range<usize>| place.start <= range.start && range.end <= place.end;
        let (place, bytes) = self.runs.iter().find(|(place, _)| within(place))?;
        bytes.get(range.start - place.start..range.end - place.start)
    }
}

/// Reads the table of runs.
fn read_runs(table: &[u8], content_len: usize) -> Result<Vec<Run>, SliceError> {
    let chunks = content_len.div_ceil(CHUNK_LEN);
    let mut runs: Vec<Run> = Vec::with_capacity(table.len() / RUN_BYTES);
    for run in table.as_chunks::<RUN_BYTES>().0 {
        let (first, count) = (u32_at(run, 0) as usize, u32_at(run, 4) as usize);
        // Adjacent runs are invalid, because they would have been encoded as one run.
        let is_after = runs.last().is_none_or(|last| first > last.end);
        if count == 0 || !is_after || first >= chunks || count > chunks - first {
            return Err(SliceError::Runs);
        }
        runs.push(first..first + count);
    }
    Ok(runs)
}

/// Merges adjacent parts, because one run can span several subtrees.
fn join(parts: Vec<(Range<usize>, &[u8])>) -> Vec<(Range<usize>, Cow<'_, [u8]>)> {
    let mut runs: Vec<(Range<usize>, Cow<'_, [u8]>)> = Vec::new();
    for (place, bytes) in parts {
        match runs.last_mut() {
            Some((last, joined)) if last.end == place.start => {
                joined.to_mut().extend_from_slice(bytes);
                last.end = place.end;
            }
            _ => runs.push((place, Cow::Borrowed(bytes))),
        }
    }
    runs
}

/// The state of a traversal of a slice's tree.
struct SliceDecoder<'a, 'r> {
    rest: &'a [u8],
    runs: &'r [Run],
    parts: Vec<(Range<usize>, &'a [u8])>,
}

impl<'a> SliceDecoder<'a, '_> {
    /// Computes the hash of the content. `place` is the byte range of the whole content.
    fn root(&mut self, place: Range<usize>) -> Result<Hash, SliceError> {
        if disclosure_of(&place, self.runs) == Disclosure::All {
            return Ok(blake3::hash(self.take_part(place)?));
        }
        let (left, right) = halves(&place);
        let (left, right) = (self.subtree(left)?, self.subtree(right)?);
        Ok(merge_subtrees_root(&left, &right, Mode::Hash))
    }

    /// Computes the chaining value of a subtree.
    fn subtree(&mut self, place: Range<usize>) -> Result<ChainingValue, SliceError> {
        match disclosure_of(&place, self.runs) {
            Disclosure::Nothing => {
                let (value, rest) = self.rest.split_first_chunk().ok_or(SliceError::Length)?;
                self.rest = rest;
                Ok(*value)
            }
            Disclosure::All => {
                let start = place.start;
                Ok(chaining_value(start, self.take_part(place)?))
            }
            Disclosure::Part => {
                let (left, right) = halves(&place);
                let (left, right) = (self.subtree(left)?, self.subtree(right)?);
                Ok(merge_subtrees_non_root(&left, &right, Mode::Hash))
            }
        }
    }

    /// Consumes the bytes of a fully disclosed subtree.
    fn take_part(&mut self, place: Range<usize>) -> Result<&'a [u8], SliceError> {
        let (bytes, rest) = self.rest.split_at_checked(place.len()).ok_or(SliceError::Length)?;
        self.rest = rest;
        self.parts.push((place, bytes));
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests;
