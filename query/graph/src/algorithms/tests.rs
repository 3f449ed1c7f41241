//! Tests the algorithms, mainly against the Graphalytics validation graphs in `PYRALOG_SUITES`.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    AlgorithmError, Csr, Direction, Neighbor, ShortestPaths, breadth_first_search, float, index,
    label_propagation, local_clustering_coefficient, page_rank, shortest_paths,
    weakly_connected_components,
};

/// The relative error that Graphalytics accepts in floating-point results.
const TOLERANCE: f64 = 1e-4;

/// A validation graph. Its vertices are numbered in the order of their `ids`.
struct SuiteGraph {
    ids: Vec<u32>,
    csr: Csr,
    weights: Vec<f64>,
    direction: Direction,
}

impl SuiteGraph {
    /// Reads the vertex and edge files `path.v` and `path.e`, or else the adjacency lists in `path`.
    fn read(path: &str, direction: Direction) -> Self {
        let id = |text: &String| text.parse::<u32>().unwrap();
        let (mut ids, mut edges) = (BTreeSet::new(), BTreeMap::new());
        let mut add = |from: u32, to: u32, weight: f64| {
            // An undirected edge appears in the adjacency lists of both endpoints.
            let is_flipped = direction == Direction::Both && from > to;
            edges.insert(if is_flipped { (to, from) } else { (from, to) }, weight);
        };
        if std::fs::exists(format!("{path}.e")).unwrap() {
            ids.extend(rows(&format!("{path}.v")).iter().flatten().map(id));
            for row in rows(&format!("{path}.e")) {
                add(id(&row[0]), id(&row[1]), row[2].parse().unwrap());
            }
        } else {
            for row in rows(path) {
                ids.extend(row.iter().map(id));
                row[1..].iter().for_each(|to| add(id(&row[0]), id(to), 1.0));
            }
        }
        let ids = Vec::from_iter(ids);
        let vertex = |id| u32::try_from(ids.binary_search(id).unwrap()).unwrap();
        let pairs: Vec<_> = edges.keys().map(|(from, to)| (vertex(from), vertex(to))).collect();
        let csr = Csr::new(ids.len().try_into().unwrap(), &pairs, &mut || true).unwrap();
        Self { ids, csr, weights: edges.into_values().collect(), direction }
    }

    /// Runs an algorithm. The source of every search in the suite is the smallest vertex.
    fn run(&self, algorithm: &str, iterations: u32) -> Result<Vec<f64>, AlgorithmError> {
        let (csr, direction, proceed) = (&self.csr, self.direction, &mut || true);
        let ids = |labels: Vec<u32>| labels.iter().map(|it| self.ids[index(*it)].into()).collect();
        Ok(match algorithm {
            "bfs" => (breadth_first_search(csr, direction, 0, proceed)?.into_iter())
                .map(|depth| depth.map_or(float(usize::MAX / 2), f64::from))
                .collect(),
            "cdlp" => ids(label_propagation(csr, iterations, proceed)?),
            "lcc" => local_clustering_coefficient(csr, direction, proceed)?,
            "pr" => page_rank(csr, direction, 0.85, iterations, proceed)?,
            "sssp" => shortest_paths(csr, direction, 0, &self.weights, proceed)?.distances,
            _ => ids(weakly_connected_components(csr, proceed)?),
        })
    }

    fn check(&self, algorithm: &str, iterations: u32, output: &str) {
        let (found, rows) = (self.run(algorithm, iterations).unwrap(), rows(output));
        assert_eq!(found.len(), rows.len(), "{output}");
        for row in rows {
            let found = found[self.ids.binary_search(&row[0].parse().unwrap()).unwrap()];
            let expected: f64 = row[1].parse().unwrap();
            let is_close = expected.is_finite() && (found - expected).abs() <= TOLERANCE * expected;
            assert!(is_close || found.total_cmp(&expected).is_eq(), "{output}: {row:?}: {found}");
        }
    }
}

fn rows(path: &str) -> Vec<Vec<String>> {
    let text = std::fs::read_to_string(path).unwrap();
    let rows = text.lines().map(|line| line.split_whitespace().map(String::from).collect());
    rows.filter(|row: &Vec<_>| !row.is_empty()).collect()
}

#[test]
fn graphalytics_suite_passes() {
    let Ok(suites) = std::env::var("PYRALOG_SUITES") else {
        // No package registry has the suite, so its absence is not a failure.
        return eprintln!("SKIPPED: PYRALOG_SUITES is not set");
    };
    // The iteration counts are the parameters with which the suite's outputs were produced.
    for (direction, short, long, page_rank_iterations) in
        [(Direction::Outgoing, "dir", "directed", 14), (Direction::Both, "undir", "undirected", 26)]
    {
        let example = format!("{suites}/graphalytics/example/example-{long}");
        for algorithm in ["bfs", "cdlp", "lcc", "pr", "sssp", "wcc"] {
            let output = format!("{example}-{}", algorithm.to_uppercase());
            SuiteGraph::read(&example, direction).check(algorithm, 2, &output);
            let prefix = format!("{suites}/graphalytics/{algorithm}/{short}");
            let iterations = if algorithm == "pr" { page_rank_iterations } else { 5 };
            let graph = SuiteGraph::read(&format!("{prefix}-input"), direction);
            graph.check(algorithm, iterations, &format!("{prefix}-output"));
        }
    }
}

/// Returns a triangle with a parallel edge and a self-loop, and one isolated vertex.
fn multigraph() -> Csr {
    Csr::new(4, &[(0, 1), (0, 1), (1, 2), (0, 2), (2, 2)], &mut || true).unwrap()
}

#[test]
fn shortest_paths_name_their_edges_and_reject_invalid_weights() {
    let run =
        |weights| shortest_paths(&multigraph(), Direction::Outgoing, 0, weights, &mut || true);
    let via = |vertex, edge| Some(Neighbor { vertex, edge });
    let distances = vec![0.0, 1.0, 2.0, f64::INFINITY];
    let predecessors = vec![None, via(0, 1), via(1, 2), None];
    assert_eq!(run(&[2.0, 1.0, 1.0, 3.0, 0.0]), Ok(ShortestPaths { distances, predecessors }));
    for weights in [&[-1.0; 5], &[f64::NAN; 5]] {
        assert!(matches!(run(weights), Err(AlgorithmError::InvalidWeight { edge: 0, .. })));
    }
}

#[test]
fn clustering_ignores_self_loops_and_parallel_edges() {
    let found = local_clustering_coefficient(&multigraph(), Direction::Outgoing, &mut || true);
    assert_eq!(found, Ok(vec![0.5, 0.5, 0.5, 0.0]));
}

#[test]
fn callback_cancels_a_running_algorithm() {
    let mut calls = 0..3;
    let proceed = &mut || calls.next().is_some();
    let found = page_rank(&multigraph(), Direction::Both, 0.85, u32::MAX, proceed);
    assert_eq!(found, Err(AlgorithmError::Cancelled));
}
