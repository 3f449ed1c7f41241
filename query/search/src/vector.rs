//! An approximate index of nearest neighbors: an HNSW graph of `usearch`, which chooses its SIMD kernels at run time.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hasher as _};

use pyralog_tensor::Element;
use usearch::{Index, IndexOptions, MetricKind, ScalarKind};

use crate::error::{Result, internal};
use crate::limits::{CANDIDATES_DIVISOR, CANDIDATES_MIN, SEARCHES_MAX, SEQUENTIAL_VECTORS_MAX};
use crate::method::{Hnsw, Metric};

/// The entry of a row without a distance, such as a null.
const ABSENT: u64 = u64::MAX;
/// The entry of a row that the kernels cannot measure. It is a candidate of every search.
const IRREGULAR: u64 = u64::MAX - 1;

/// The vectors of some rows, which are numbered from 0 in the order of their insertion.
///
/// Equal vectors share a node. Many separate nodes at one point would use up each other's links, and disconnect the graph. The
/// key of a node is its first row, so a search needs no hash lookup for the nodes that it visits.
pub struct VectorIndex {
    graph: Index,
    metric: Metric,
    /// The greatest magnitude of an element that neither the stored type nor a sum of squares overflows on.
    element_max: f32,
    /// For each row, the hash of its point; or else [`ABSENT`] or [`IRREGULAR`].
    entries: Vec<u64>,
    /// The first row that has each entry, and for each row the next one in the list of its entry.
    first: HashMap<u64, u32>,
    next: Vec<Option<u32>>,
}

/// One attempt of a search whose rows must also satisfy a condition.
///
/// Each round reads more candidates, until enough satisfy it. The caller reads all rows if the rounds end before that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Round {
    wanted: usize,
    count_max: usize,
    /// The number of candidates to read.
    pub count: usize,
}

/// The effort of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Effort {
    /// The candidates that it keeps.
    pub ef_search: usize,
    /// Whether it also returns all rows that are as near as its last one, because the query has further sort keys.
    pub keeps_ties: bool,
}

impl Round {
    /// Returns the first round of a search for `wanted` of these many rows.
    #[must_use]
    pub fn first(wanted: usize, rows: usize) -> Option<Self> {
        let count_max = (rows / CANDIDATES_DIVISOR).max(CANDIDATES_MIN);
        (wanted <= count_max).then_some(Self { wanted, count_max, count: wanted })
    }

    /// Returns the round after one in which too few candidates have `passed`.
    #[must_use]
    pub fn next(self, passed: usize) -> Option<Self> {
        let factor = (2 * self.wanted).div_ceil(passed.max(1)).clamp(2, 16);
        let count = (self.count * factor).min(self.count_max);
        let may_suffice =
            count * (passed + 1) >= self.count * self.wanted || count < self.count_max;
        (count > self.count && may_suffice).then_some(Self { count, ..self })
    }
}

impl VectorIndex {
    /// Creates an empty index for vectors with these elements.
    ///
    /// # Errors
    /// Fails if there is not enough memory.
    pub fn new(options: Hnsw, element: Element, dimensions: usize) -> Result<Self> {
        // An `f16` holds every `i8`, and also the fractions that a query may have.
        let (quantization, element_max) = match element {
            Element::F16 | Element::I8 => (ScalarKind::F16, 65_504.0),
            _ => (ScalarKind::F32, 1e16),
        };
        let graph = Index::new(&IndexOptions {
            dimensions,
            // Normalized vectors are in the same order by this distance as by the cosine. Their product would round the distances
            // among similar vectors to equal values, which keeps such nodes from linking to any others.
            metric: if options.metric == Metric::InnerProduct {
                MetricKind::IP
            } else {
                MetricKind::L2sq
            },
            quantization,
            connectivity: options.m,
            expansion_add: options.ef_construction,
            // A search keeps at least as many candidates as it returns.
            expansion_search: 1,
            multi: false,
        });
        let (graph, (entries, first, next)) = (graph.map_err(internal)?, Default::default());
        graph.reserve_capacity_and_threads(1, SEARCHES_MAX).map_err(internal)?;
        Ok(Self { graph, metric: options.metric, element_max, entries, first, next })
    }

    /// Returns the number of rows.
    #[must_use]
    pub fn rows(&self) -> usize {
        self.entries.len()
    }

    /// Returns the size in memory, approximately.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let node = self.graph.dimensions()
            * if self.graph.scalar_kind() == ScalarKind::F16 { 2 } else { 4 };
        self.graph.size() * (node + 8 * self.graph.connectivity()) + 64 * self.rows()
    }

    /// Appends a row for each vector.
    ///
    /// # Errors
    /// Fails if there is not enough memory. The index is then unusable.
    pub fn extend(&mut self, vectors: &[Option<Vec<f32>>], threads: usize) -> Result<()> {
        let mut nodes = Vec::new();
        for vector in vectors {
            let point = vector.as_deref().map_or(Err(ABSENT), |it| self.point(it));
            let entry = point.as_deref().map_or_else(|entry| *entry, point_hash);
            nodes.extend(self.push(entry)?.map(u64::from).zip(point.ok()));
        }
        let (graph, size) = (&self.graph, self.graph.size() + nodes.len());
        if size > graph.capacity() {
            graph.reserve_capacity_and_threads(size + size / 2, SEARCHES_MAX).map_err(internal)?;
        }
        let threads =
            if size > SEQUENTIAL_VECTORS_MAX { threads.clamp(1, SEARCHES_MAX) } else { 1 };
        let share = nodes.len().div_ceil(threads).max(1);
        let add = |nodes: &[(u64, Vec<f32>)]| {
            nodes.iter().try_for_each(|(key, point)| graph.add(*key, point).map_err(internal))
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                nodes.chunks(share).map(|it| scope.spawn(move || add(it))).collect();
            threads.into_iter().try_for_each(|it| it.join().map_err(|_| internal("a panic"))?)
        })
    }

    /// Appends a row, and returns its number if it is the first with its entry.
    fn push(&mut self, entry: u64) -> Result<Option<u32>> {
        let row = u32::try_from(self.rows()).map_err(internal)?;
        let first = *self.first.entry(entry).or_insert(row);
        let next = self.next.get_mut(first as usize).and_then(|it| it.replace(row));
        self.entries.push(entry);
        self.next.push(next);
        Ok((first == row).then_some(row))
    }

    /// Returns what the graph stores for a vector, or else its entry.
    fn point(&self, vector: &[f32]) -> std::result::Result<Vec<f32>, u64> {
        // The kernels assume finite numbers.
        if vector.len() != self.graph.dimensions()
            || !vector.iter().all(|it| it.abs() <= self.element_max)
        {
            return Err(IRREGULAR);
        }
        if self.metric != Metric::Cosine {
            return Ok(vector.to_vec());
        }
        match vector.iter().map(|it| it * it).sum::<f32>().sqrt() {
            0.0 => Err(ABSENT),
            norm => Ok(vector.iter().map(|it| it / norm).collect()),
        }
    }

    fn rows_from(&self, first: Option<u32>) -> impl Iterator<Item = u32> {
        std::iter::successors(first, |row| self.next[*row as usize])
    }

    /// Returns the rows that no search returns, although they may be near. A query must read them in addition.
    pub fn irregular_rows(&self) -> impl Iterator<Item = u32> {
        self.rows_from(self.first.get(&IRREGULAR).copied())
    }

    /// Returns up to `count` of the rows that are `included`, nearest first. It returns none if it cannot search for this vector now.
    #[must_use]
    pub fn search(
        &self,
        query: &[f32],
        count: usize,
        Effort { ef_search, keeps_ties }: Effort,
        included: impl Fn(u32) -> bool,
    ) -> Vec<u32> {
        let Ok(point) = self.point(query) else { return Vec::new() };
        let rows = |key: u64| self.rows_from(key.try_into().ok()).filter(|row| included(*row));
        // The last of the candidates that a search keeps are the least reliable.
        let width = ef_search.max(2 * count);
        let found = self.graph.filtered_search(&point, width, |key| rows(key).next().is_some());
        let Ok(found) = found else { return Vec::new() };
        let nodes = found.keys.iter().zip(&found.distances);
        let mut all = nodes.flat_map(|(key, distance)| rows(*key).map(move |row| (row, distance)));
        let mut nearest: Vec<_> = all.by_ref().take(count).collect();
        if let Some(&(_, last)) = nearest.last().filter(|_| keeps_ties) {
            // Nodes that the search has not kept may be as near.
            if found.distances.get(width - 1).is_some_and(|it| it <= last) {
                return Vec::new();
            }
            nearest.extend(all.take_while(|it| it.1 <= last));
        }
        nearest.into_iter().map(|it| it.0).collect()
    }

    /// Appends the content to `out`. It has no checksum.
    ///
    /// # Errors
    /// Fails if the library does.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<()> {
        out.extend((self.rows() as u64).to_le_bytes());
        out.extend(self.entries.iter().flat_map(|it| it.to_le_bytes()));
        let start = out.len();
        out.resize(start + self.graph.serialized_length(), 0);
        self.graph.save_to_buffer(&mut out[start..]).map_err(internal)
    }

    /// Fills an empty index with the result of [`Self::encode`] for the same options. The library trusts these bytes, so the caller
    /// must have verified a checksum.
    ///
    /// # Errors
    /// Fails if the bytes are truncated.
    pub fn decode(mut self, bytes: &[u8]) -> Result<Self> {
        let parts = bytes.split_first_chunk().and_then(|(rows, rest)| {
            rest.split_at_checked(usize::try_from(u64::from_le_bytes(*rows)).ok()?.checked_mul(8)?)
        });
        let (entries, graph) = parts.ok_or_else(|| internal("it is truncated"))?;
        for entry in entries.as_chunks().0 {
            self.push(u64::from_le_bytes(*entry))?;
        }
        self.graph.load_from_buffer(graph).map_err(internal)?;
        Ok(self)
    }
}

/// Returns the entry of a point. After a collision, a search could miss one of the two rows.
fn point_hash(point: &[f32]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(&point.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>());
    hasher.finish() >> 1
}
