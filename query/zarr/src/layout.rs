//! The locations and the decoding of the chunks of an array.
//!
//! A shard is a file with several chunks and an index, which has a 64-bit offset and length for each chunk in row-major order. Here
//! "chunk" always means the unit that is decoded, and never a whole shard.

use std::ops::Range;

use pyralog_tensor::{Element, Result};

use crate::codec::Pipeline;
use crate::corrupt;
use crate::slice::{Part, Slice};

/// The storage of a readable array. The size of a chunk is within the limit.
#[derive(Debug)]
pub struct Layout {
    pub(crate) element: Element,
    pub(crate) shape: Vec<usize>,
    /// The shape of every chunk, also of those that extend beyond the array. No length is 0.
    pub(crate) chunk: Vec<usize>,
    /// The distance between neighbouring elements along each axis of a decoded chunk.
    pub(crate) strides: Vec<usize>,
    pub(crate) fill: Vec<u8>,
    pub(crate) pipeline: Pipeline,
    pub(crate) key_prefix: Option<&'static str>,
    pub(crate) key_separator: &'static str,
    pub(crate) index: Option<ShardIndex>,
}

#[derive(Debug)]
pub(crate) struct ShardIndex {
    /// The number of chunks of a shard along each axis.
    pub(crate) counts: Vec<usize>,
    pub(crate) pipeline: Pipeline,
    /// The size of the encoded index.
    pub(crate) bytes: usize,
    pub(crate) is_at_end: bool,
}

impl Layout {
    /// Returns the shape of a chunk.
    #[must_use]
    pub fn chunk_shape(&self) -> &[usize] {
        &self.chunk
    }

    /// Returns the greatest size of a chunk or a shard index, at any stage of its decoding.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.pipeline.bytes_max.max(self.index.as_ref().map_or(0, |it| it.bytes))
    }

    /// Applies a subscript, in the form of [`pyralog_tensor::Operation::Subscript`].
    ///
    /// # Errors
    /// Fails if the subscript does not suit the shape, or if the result exceeds the limits of a tensor.
    pub fn slice(&self, pattern: &str, integers: &[i64]) -> Result<Slice<'_>> {
        Slice::new(self, pattern, integers)
    }

    /// Returns the path of the file that holds a chunk, relative to the array. If that is a shard, also returns the chunk's number in it.
    #[must_use]
    pub fn locate(&self, part: &Part) -> (String, Option<usize>) {
        let (mut names, mut number) = (Vec::from_iter(self.key_prefix.map(str::to_owned)), 0);
        for (axis, position) in part.chunk().enumerate() {
            let count = self.index.as_ref().map_or(1, |it| it.counts[axis]);
            names.push((position / count).to_string());
            number = number * count + position % count;
        }
        let key = if names.is_empty() { "0".to_owned() } else { names.join(self.key_separator) };
        (key, self.index.as_ref().map(|_| number))
    }

    /// Returns the position of the index in a shard of this size.
    ///
    /// # Errors
    /// Fails if the file is too short, or if the array has no shards.
    pub fn index_range(&self, file_bytes: u64) -> Result<Range<u64>> {
        let index = self.shard_index()?;
        let rest = file_bytes.checked_sub(index.bytes as u64);
        let rest = rest.ok_or_else(|| corrupt("the shard is shorter than its index"))?;
        Ok(if index.is_at_end { rest..file_bytes } else { 0..file_bytes - rest })
    }

    /// Returns the position of each chunk in a shard, or `None` for a missing chunk.
    ///
    /// # Errors
    /// Fails if the index is corrupt, or has a chunk that is too large or outside the file.
    pub fn decode_index(&self, bytes: Vec<u8>, file_bytes: u64) -> Result<Vec<Option<Range<u64>>>> {
        let index = self.shard_index()?.pipeline.decode(bytes)?;
        let entry = |pair: &[[u8; 8]; 2]| match pair.map(u64::from_le_bytes) {
            [u64::MAX, u64::MAX] => Ok(None),
            [start, len]
                if len <= self.pipeline.bytes_max as u64
                    && start.saturating_add(len) <= file_bytes =>
            {
                Ok(Some(start..start + len))
            }
            _ => Err(corrupt("the shard index has a chunk that is too large or outside the file")),
        };
        index.as_chunks().0.as_chunks().0.iter().map(entry).collect()
    }

    /// Decodes a chunk for [`Slice::copy`].
    ///
    /// # Errors
    /// Fails if the bytes are corrupt, or do not decode to the size of a chunk.
    pub fn decode(&self, bytes: Vec<u8>) -> Result<Vec<u8>> {
        self.pipeline.decode(bytes)
    }

    fn shard_index(&self) -> Result<&ShardIndex> {
        self.index.as_ref().ok_or_else(|| corrupt("the array has no shards"))
    }
}
