//! Graph algorithms over a compressed sparse row (CSR) adjacency structure.
//!
//! The definitions are those of the LDBC Graphalytics benchmark specification, section 2.3. Every
//! result is indexed by vertex and depends only on the edge list. Every function fails with
//! [`AlgorithmError::Cancelled`] once its callback returns `false`.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

/// A step visits one vertex or edge. At 100 ns for a cache miss, this many steps take 7 ms.
const STEPS_PER_CALLBACK: usize = 1 << 16;

type Result<T, E = AlgorithmError> = std::result::Result<T, E>;

/// A callback that is called regularly, and returns `false` to cancel the computation.
pub(crate) type Proceed<'a> = &'a mut dyn FnMut() -> bool;

/// The edges of a vertex that an algorithm follows. `Both` treats the graph as undirected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Outgoing,
    Incoming,
    Both,
}

/// An adjacent vertex, and the number of the edge that connects to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Neighbor {
    pub(crate) vertex: u32,
    pub(crate) edge: u32,
}

/// An immutable directed multigraph. It takes 8 bytes per vertex and 16 bytes per edge.
pub(crate) struct Csr {
    vertex_count: u32,
    outgoing: Adjacency,
    incoming: Adjacency,
}

/// The tree of shortest paths from one source.
#[derive(Debug, PartialEq)]
pub(crate) struct ShortestPaths {
    /// The length of the shortest path, which is infinite if there is none.
    pub(crate) distances: Vec<f64>,
    /// The previous vertex and the last edge of that path.
    pub(crate) predecessors: Vec<Option<Neighbor>>,
}

/// The reason why an algorithm returned no result.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum AlgorithmError {
    #[error("the graph algorithm was cancelled")]
    Cancelled,
    #[error("vertex {vertex} is not in the graph")]
    UnknownVertex { vertex: u32 },
    #[error("the graph has {count} edges, but the maximum is {}", u32::MAX)]
    TooManyEdges { count: usize },
    #[error("weights must be zero or positive, but edge {edge} has weight {weight}")]
    InvalidWeight { edge: u32, weight: f64 },
    #[error("expected {expected} edge weights, found {found}")]
    WeightCount { expected: usize, found: usize },
    #[error("the damping factor must be between 0 and 1, but is {damping}")]
    InvalidDamping { damping: f64 },
}

impl Csr {
    /// Builds the graph from `(source, target)` pairs. The number of an edge is its index.
    ///
    /// # Errors
    /// Fails if an endpoint is not below `vertex_count`, or if the edge count exceeds `u32`.
    pub(crate) fn new(
        vertex_count: u32,
        edges: &[(u32, u32)],
        proceed: Proceed<'_>,
    ) -> Result<Self> {
        let count = edges.len();
        u32::try_from(count).map_err(|_| AlgorithmError::TooManyEdges { count })?;
        let progress = &mut Progress::new(proceed);
        let outgoing = Adjacency::new(vertex_count, &edges.iter().copied(), progress)?;
        let incoming =
            Adjacency::new(vertex_count, &edges.iter().map(|it| (it.1, it.0)), progress)?;
        Ok(Self { vertex_count, outgoing, incoming })
    }

    /// Returns the outgoing, then the incoming neighbors of a vertex, each in edge order.
    ///
    /// # Panics
    /// Panics if `vertex` is not in the graph.
    pub(crate) fn neighbors(
        &self,
        vertex: u32,
        direction: Direction,
    ) -> impl Iterator<Item = Neighbor> {
        let [outgoing, incoming] = self.rows(vertex, direction);
        outgoing.iter().chain(incoming).copied()
    }

    /// Returns the number of items in [`Self::neighbors`], and panics in the same case.
    pub(crate) fn degree(&self, vertex: u32, direction: Direction) -> usize {
        let [outgoing, incoming] = self.rows(vertex, direction);
        outgoing.len() + incoming.len()
    }

    fn rows(&self, vertex: u32, direction: Direction) -> [&[Neighbor]; 2] {
        match direction {
            Direction::Outgoing => [self.outgoing.row(vertex), &[]],
            Direction::Incoming => [&[], self.incoming.row(vertex)],
            Direction::Both => [self.outgoing.row(vertex), self.incoming.row(vertex)],
        }
    }

    fn per_vertex<T: Clone>(&self, value: T) -> Vec<T> {
        vec![value; index(self.vertex_count)]
    }
}

/// The edges in one direction. The row of vertex `v` is `entries[starts[v]..starts[v + 1]]`.
struct Adjacency {
    starts: Vec<u32>,
    entries: Vec<Neighbor>,
}

impl Adjacency {
    /// Groups the edges by their first vertex with a stable counting sort.
    fn new(
        vertex_count: u32,
        edges: &(impl ExactSizeIterator<Item = (u32, u32)> + Clone),
        progress: &mut Progress<'_>,
    ) -> Result<Self> {
        let mut starts = vec![0_u32; index(vertex_count) + 1];
        for (vertex, _) in edges.clone() {
            progress.advance(1)?;
            starts[check_vertex(vertex, vertex_count)? + 1] += 1;
        }
        for at in 1..starts.len() {
            starts[at] += starts[at - 1];
        }
        let (mut next, mut entries) = (starts.clone(), vec![Neighbor::default(); edges.len()]);
        for ((from, vertex), edge) in edges.clone().zip(0..) {
            progress.advance(1)?;
            entries[index(next[index(from)])] = Neighbor { vertex, edge };
            next[index(from)] += 1;
        }
        Ok(Self { starts, entries })
    }

    fn row(&self, vertex: u32) -> &[Neighbor] {
        &self.entries[index(self.starts[index(vertex)])..index(self.starts[index(vertex) + 1])]
    }
}

/// Counts steps, and calls the callback at the first one and then every [`STEPS_PER_CALLBACK`].
struct Progress<'a> {
    proceed: Proceed<'a>,
    steps_left: usize,
}

impl<'a> Progress<'a> {
    fn new(proceed: Proceed<'a>) -> Self {
        Self { proceed, steps_left: 0 }
    }

    fn advance(&mut self, steps: usize) -> Result<()> {
        if let Some(left) = self.steps_left.checked_sub(steps) {
            self.steps_left = left;
            return Ok(());
        }
        self.steps_left = STEPS_PER_CALLBACK;
        if (self.proceed)() { Ok(()) } else { Err(AlgorithmError::Cancelled) }
    }

    /// Returns the neighbors of a vertex, and counts the steps of visiting them.
    fn visit<'g>(
        &mut self,
        graph: &'g Csr,
        vertex: u32,
        direction: Direction,
    ) -> Result<impl Iterator<Item = Neighbor> + use<'g>> {
        self.advance(1 + graph.degree(vertex, direction))?;
        Ok(graph.neighbors(vertex, direction))
    }
}

/// Returns the ranks after a fixed number of iterations. They sum to 1, because the rank of a
/// vertex without edges to follow is distributed evenly over all vertices.
///
/// # Errors
/// Fails if `damping` is not between 0 and 1.
pub(crate) fn page_rank(
    graph: &Csr,
    direction: Direction,
    damping: f64,
    iterations: u32,
    proceed: Proceed<'_>,
) -> Result<Vec<f64>> {
    if !(0.0..=1.0).contains(&damping) {
        return Err(AlgorithmError::InvalidDamping { damping });
    }
    let (mut progress, count) = (Progress::new(proceed), f64::from(graph.vertex_count));
    let (mut ranks, mut received) = (graph.per_vertex(1.0 / count), graph.per_vertex(0.0));
    for _ in 0..iterations {
        progress.advance(1)?;
        let mut dangling = 0.0;
        for (rank, vertex) in ranks.iter().zip(0..) {
            let (neighbors, degree) =
                (progress.visit(graph, vertex, direction)?, graph.degree(vertex, direction));
            if degree == 0 {
                dangling += rank;
            } else {
                let share = rank / float(degree);
                neighbors.for_each(|it| received[index(it.vertex)] += share);
            }
        }
        let base = (1.0 - damping + damping * dangling) / count;
        for (rank, received) in ranks.iter_mut().zip(&mut received) {
            *rank = base + damping * std::mem::take(received);
        }
    }
    Ok(ranks)
}

/// Returns the smallest number of edges from `source` to each vertex that it reaches.
///
/// # Errors
/// Fails if `source` is not in the graph.
pub(crate) fn breadth_first_search(
    graph: &Csr,
    direction: Direction,
    source: u32,
    proceed: Proceed<'_>,
) -> Result<Vec<Option<u32>>> {
    let (mut progress, mut depths) = (Progress::new(proceed), graph.per_vertex(None));
    depths[check_vertex(source, graph.vertex_count)?] = Some(0);
    let mut queue = VecDeque::from([(source, 0)]);
    while let Some((from, depth)) = queue.pop_front() {
        for Neighbor { vertex, .. } in progress.visit(graph, from, direction)? {
            if depths[index(vertex)].is_none() {
                depths[index(vertex)] = Some(depth + 1);
                queue.push_back((vertex, depth + 1));
            }
        }
    }
    Ok(depths)
}

/// Runs Dijkstra's algorithm from `source`. `weights` is indexed by edge number.
///
/// # Errors
/// Fails if `source` is not in the graph, or if any weight is missing, negative or NaN.
pub(crate) fn shortest_paths(
    graph: &Csr,
    direction: Direction,
    source: u32,
    weights: &[f64],
    proceed: Proceed<'_>,
) -> Result<ShortestPaths> {
    let (expected, found) = (graph.outgoing.entries.len(), weights.len());
    if expected != found {
        return Err(AlgorithmError::WeightCount { expected, found });
    }
    if let Some((&weight, edge)) = weights.iter().zip(0..).find(|it| it.0.is_nan() || *it.0 < 0.0) {
        return Err(AlgorithmError::InvalidWeight { edge, weight });
    }
    let mut progress = Progress::new(proceed);
    let (mut distances, mut predecessors) =
        (graph.per_vertex(f64::INFINITY), graph.per_vertex(None));
    distances[check_vertex(source, graph.vertex_count)?] = 0.0;
    // Floats that are not negative have the same order as their bit patterns.
    let mut heap = BinaryHeap::from([Reverse((0.0_f64.to_bits(), source))]);
    while let Some(Reverse((bits, from))) = heap.pop() {
        progress.advance(1)?;
        let distance = f64::from_bits(bits);
        if distance > distances[index(from)] {
            continue;
        }
        for Neighbor { vertex, edge } in progress.visit(graph, from, direction)? {
            let candidate = distance + weights[index(edge)];
            if candidate < distances[index(vertex)] {
                distances[index(vertex)] = candidate;
                predecessors[index(vertex)] = Some(Neighbor { vertex: from, edge });
                heap.push(Reverse((candidate.to_bits(), vertex)));
            }
        }
    }
    Ok(ShortestPaths { distances, predecessors })
}

/// Returns the smallest vertex of each vertex's component, ignoring the direction of edges.
pub(crate) fn weakly_connected_components(graph: &Csr, proceed: Proceed<'_>) -> Result<Vec<u32>> {
    let (mut progress, mut stack) = (Progress::new(proceed), Vec::new());
    let mut components: Vec<u32> = (0..graph.vertex_count).collect();
    for root in 0..graph.vertex_count {
        if components[index(root)] == root {
            stack.push(root);
        }
        while let Some(from) = stack.pop() {
            for Neighbor { vertex, .. } in progress.visit(graph, from, Direction::Both)? {
                if components[index(vertex)] > root {
                    components[index(vertex)] = root;
                    stack.push(vertex);
                }
            }
        }
    }
    Ok(components)
}

/// Returns a community label for each vertex. Every vertex starts as its own label. In each
/// iteration, all vertices simultaneously adopt the smallest of the most frequent labels among
/// their neighbors. A neighbor counts once per edge, in either direction.
pub(crate) fn label_propagation(
    graph: &Csr,
    iterations: u32,
    proceed: Proceed<'_>,
) -> Result<Vec<u32>> {
    let (mut progress, mut counts) = (Progress::new(proceed), graph.per_vertex(0_usize));
    let mut labels: Vec<u32> = (0..graph.vertex_count).collect();
    let (mut next, mut seen) = (labels.clone(), Vec::new());
    for _ in 0..iterations {
        for vertex in 0..graph.vertex_count {
            let neighbors = progress.visit(graph, vertex, Direction::Both)?;
            seen.extend(neighbors.map(|it| labels[index(it.vertex)]));
            for label in &seen {
                counts[index(*label)] += 1;
            }
            // Taking the counts also resets them for the next vertex.
            let votes =
                seen.drain(..).map(|it| (Reverse(std::mem::take(&mut counts[index(it)])), it));
            next[index(vertex)] = votes.min().map_or(vertex, |(_, label)| label);
        }
        if next == labels {
            break;
        }
        std::mem::swap(&mut labels, &mut next);
    }
    Ok(labels)
}

/// Returns for each vertex the fraction of ordered pairs of its neighbors that an edge connects.
/// Neighbors are adjacent in either direction. With [`Direction::Both`], an edge connects its
/// endpoints in both orders. Self-loops and parallel edges are ignored.
pub(crate) fn local_clustering_coefficient(
    graph: &Csr,
    direction: Direction,
    proceed: Proceed<'_>,
) -> Result<Vec<f64>> {
    let mut progress = Progress::new(proceed);
    // Each adjacent pair is listed at its endpoint of lower degree, with the number of directions
    // in which it is connected. Every triangle is then found once, in O(edges^1.5) steps overall.
    let rank = |vertex| (graph.degree(vertex, Direction::Both), vertex);
    let (mut starts, mut pairs, mut degrees) = (vec![0], Vec::new(), graph.per_vertex(0_usize));
    let mut marks = graph.per_vertex(0_u8);
    for from in 0..graph.vertex_count {
        for (side, bit) in [(Direction::Outgoing, 0b01), (Direction::Incoming, 0b10)] {
            let bits = if direction == Direction::Both { 0b11 } else { bit };
            progress.visit(graph, from, side)?.for_each(|it| marks[index(it.vertex)] |= bits);
        }
        for Neighbor { vertex, .. } in graph.neighbors(from, Direction::Both) {
            let bits = std::mem::take(&mut marks[index(vertex)]);
            if bits != 0 && rank(from) < rank(vertex) {
                pairs.push((vertex, 1 + u8::from(bits == 0b11)));
                degrees[index(from)] += 1;
                degrees[index(vertex)] += 1;
            }
        }
        starts.push(pairs.len());
    }
    let row = |vertex| &pairs[starts[index(vertex)]..starts[index(vertex) + 1]];
    let mut links = graph.per_vertex(0_usize);
    for first in 0..graph.vertex_count {
        for &(vertex, count) in row(first) {
            marks[index(vertex)] = count;
        }
        for &(second, first_second) in row(first) {
            progress.advance(1 + row(second).len())?;
            for &(third, second_third) in row(second).iter().filter(|it| marks[index(it.0)] != 0) {
                links[index(first)] += usize::from(second_third);
                links[index(second)] += usize::from(marks[index(third)]);
                links[index(third)] += usize::from(first_second);
            }
        }
        for &(vertex, _) in row(first) {
            marks[index(vertex)] = 0;
        }
    }
    let coefficient = |(links, degree)| match degree {
        0 | 1 => 0.0,
        _ => float(links) / (float(degree) * float(degree - 1)),
    };
    Ok(links.into_iter().zip(degrees).map(coefficient).collect())
}

fn check_vertex(vertex: u32, vertex_count: u32) -> Result<usize> {
    (vertex < vertex_count).then_some(index(vertex)).ok_or(AlgorithmError::UnknownVertex { vertex })
}

fn index(number: u32) -> usize {
    // The cast is lossless on 32-bit and 64-bit targets.
    number as usize
}

#[expect(clippy::cast_precision_loss, reason = "counts of edges are far below 2^53")]
fn float(count: usize) -> f64 {
    count as f64
}
