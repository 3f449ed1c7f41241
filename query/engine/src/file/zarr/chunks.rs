//! Reads slices of arrays. It fetches several chunks at once, and of a shard only the index and the chunks that it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use datafusion::execution::memory_pool::MemoryReservation;
use futures_util::future::try_join_all;
use pyralog_tensor::Tensor;
use pyralog_zarr::Layout;

use super::StoredArray;
use crate::bridge::wait_for;
use crate::failure::Failure;
use crate::limits::{ZARR_CACHE_DIVISOR, ZARR_REQUESTS_MAX};
use crate::tensors::Budget;

/// An estimate of the size of a cache entry without its data.
const ENTRY_BYTES: usize = 128;

/// The file of a chunk within its array, and its number if that file is a shard.
type ChunkKey = (String, Option<usize>);

/// The position of each chunk of a shard. It is empty if the shard is missing.
type ShardIndex = Vec<Option<Range<u64>>>;

/// A reader that caches the chunks of the last array that it has read.
pub(super) struct ChunkReader {
    budget: Budget,
    /// The size of the cache above which the next miss clears it.
    cache_bytes_max: usize,
    array: String,
    /// The decoded chunks, with `None` for those that are missing in the store.
    chunks: BTreeMap<ChunkKey, Option<Vec<u8>>>,
    indexes: BTreeMap<String, ShardIndex>,
    cached: MemoryReservation,
    results: MemoryReservation,
}

impl ChunkReader {
    /// Creates a reader for a query with this memory limit.
    pub(super) fn new(budget: &Budget, memory: usize) -> Self {
        Self {
            budget: budget.clone(),
            cache_bytes_max: memory / ZARR_CACHE_DIVISOR,
            array: String::new(),
            chunks: BTreeMap::new(),
            indexes: BTreeMap::new(),
            cached: budget.reservation(),
            results: budget.reservation(),
        }
    }

    /// Reads a slice. Its memory stays reserved until the reader is dropped.
    pub(super) fn read(
        &mut self,
        stored: &StoredArray,
        pattern: &str,
        integers: &[i64],
    ) -> Result<Tensor<'static>, Failure> {
        let layout = stored.array.layout.as_ref().map_err(Clone::clone)?;
        let slice = layout.slice(pattern, integers).map_err(|error| match error.code {
            "54000" => Failure::from(error).hint("read a part of the array, such as tensor[0:100]"),
            _ => error.into(),
        })?;
        if self.array != stored.name {
            self.clear();
            self.array.clone_from(&stored.name);
        }
        self.results.try_grow(slice.bytes())?;
        let (mut elements, mut parts) = (slice.filled(), slice.parts().peekable());
        let requests = (self.cache_bytes_max / layout.bytes_max()).clamp(1, ZARR_REQUESTS_MAX);
        while parts.peek().is_some() {
            self.budget.check_time()?;
            let (keys, window): (Vec<_>, Vec<_>) =
                parts.by_ref().take(requests).map(|it| (layout.locate(&it), it)).unzip();
            if !keys.iter().all(|it| self.chunks.contains_key(it)) {
                self.load(stored, layout, &keys)?;
            }
            for (key, part) in keys.iter().zip(&window) {
                if let Some(chunk) = &self.chunks[key] {
                    slice.copy(part, chunk, &mut elements);
                }
            }
        }
        Ok(slice.tensor(elements)?)
    }

    fn clear(&mut self) {
        (self.chunks, self.indexes) = Default::default();
        self.cached.free();
    }

    /// Adds chunks to the cache.
    fn load(
        &mut self,
        stored: &StoredArray,
        layout: &Layout,
        keys: &[ChunkKey],
    ) -> Result<(), Failure> {
        if self.cached.size() > self.cache_bytes_max {
            self.clear();
        }
        let keys: Vec<_> = keys.iter().filter(|it| !self.chunks.contains_key(it)).collect();
        // A codec holds its input, its output and one block.
        let in_flight = self.budget.reservation();
        in_flight.try_grow((keys.len() + 2) * layout.bytes_max())?;
        let shards = keys.iter().filter(|it| it.1.is_some() && !self.indexes.contains_key(&it.0));
        let shards: BTreeSet<_> = shards.map(|it| &it.0).collect();
        let read = shards.iter().map(|file| async move {
            read_index(stored, layout, file).await.map_err(|it| it.within(&format!("shard {file}")))
        });
        for (file, index) in shards.iter().zip(wait_for(try_join_all(read))?) {
            self.cached.try_grow(ENTRY_BYTES + size_of_val(&index[..]))?;
            self.indexes.insert((*file).clone(), index);
        }
        let fetched =
            wait_for(try_join_all(keys.iter().map(|key| self.fetch(stored, layout, key))))?;
        for (key, bytes) in keys.into_iter().zip(fetched) {
            let chunk = bytes.map(|it| layout.decode(it)).transpose();
            let chunk =
                chunk.map_err(|it| Failure::from(it).within(&format!("chunk {}", key.0)))?;
            in_flight.shrink(layout.bytes_max());
            self.cached.try_grow(ENTRY_BYTES + chunk.as_ref().map_or(0, Vec::capacity))?;
            self.chunks.insert(key.clone(), chunk);
        }
        Ok(())
    }

    async fn fetch(
        &self,
        stored: &StoredArray,
        layout: &Layout,
        (name, number): &ChunkKey,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let file = stored.directory.join(name)?;
        Ok(match number.map(|it| self.indexes[name].get(it)) {
            None => file.read_if_exists(layout.bytes_max()).await?,
            Some(Some(Some(range))) => Some(file.read(range.clone()).await?),
            Some(_) => None,
        })
    }
}

async fn read_index(
    stored: &StoredArray,
    layout: &Layout,
    name: &str,
) -> Result<ShardIndex, Failure> {
    let file = stored.directory.join(name)?;
    let Some(size) = file.size().await? else { return Ok(Vec::new()) };
    Ok(layout.decode_index(file.read(layout.index_range(size)?).await?, size)?)
}
