//! Compares the shortcuts for counts and paths with plain enumeration, and the algorithms with LDBC Graphalytics.

use std::collections::BTreeMap;
use std::path::Path;

use pyralog_graph::{Edge, Node};
use serde_json::json;

use crate::graph::{MemoryGraph, Runner};

/// Returns a graph with loops, parallel relationships and cycles of two.
fn random_graph(seed: u64) -> MemoryGraph {
    let (mut random, mut graph) = (fastrand::Rng::with_seed(seed), MemoryGraph::default());
    for id in 0..6 {
        let (labels, properties) = (
            vec![["A", "B"][random.usize(..2)].into()],
            [("k".into(), random.i64(..3).rem_euclid(3).into())],
        );
        graph.nodes.insert(id, Node { labels, properties: properties.into() });
    }
    for id in 0..9 {
        let (kind, source, target) =
            (["S", "T"][random.usize(..2)].into(), random.i64(0..6), random.i64(0..6));
        graph.edges.insert(
            id,
            Edge { kind, source, target, properties: [("w".into(), (id % 3).into())].into() },
        );
    }
    graph
}

#[test]
fn counting_gives_the_number_of_listed_matches() {
    let runner = Runner::new(1 << 30);
    let arrows = ["-->", "<--", "--", "-[:S]->", "-[:S|T {w: 1}]-", "-[*0..2]->"];
    for seed in 0..400 {
        let (mut random, mut graph) = (fastrand::Rng::with_seed(seed), random_graph(seed));
        // Chains in one direction have a shortcut of their own.
        let arrows =
            if seed % 2 == 0 { &arrows[..] } else { &["-->", "-->", "-[:S]->", "-[{w: 1}]->"] };
        let steps = (1..=random.usize(1..5)).map(|index| {
            [
                arrows[random.usize(..arrows.len())],
                &format!("(n{index}"),
                ["", "", ":A", " {k: 1}"][random.usize(..4)],
                ")",
            ]
            .concat()
        });
        let (pattern, key) =
            (steps.collect::<String>(), ["0", "id(n0)", "n1.k"][random.usize(..3)]);
        let [counted, listed] = ["count(*)", "sum(1)"].map(|total| {
            runner.rows(
                &mut graph,
                &format!("MATCH (n0){pattern} RETURN {key} AS key, {total} ORDER BY key"),
            )
        });
        assert_eq!(counted, listed, "seed {seed}: {pattern} by {key}");
    }
}

#[test]
fn shortest_paths_are_the_shortest_of_all_paths() {
    let runner = Runner::new(1 << 30);
    for seed in 0..40 {
        let mut graph = random_graph(seed);
        let arrow = ["-[*]->", "<-[:S*0..2]-", "-[*..3]-", "-[*0.. {w: 1}]-"]
            [fastrand::Rng::with_seed(seed).usize(..4)];
        let mut run = |start: &str, result: &str| {
            let query =
                format!("{start} WITH * WHERE a <> b OR length(p) = 0 {result} ORDER BY a, b, p");
            runner.rows(&mut graph, &query)
        };
        let all = run(
            &format!("MATCH p = (a){arrow}(b)"),
            "WITH a, b, collect(p) AS all, min(length(p)) AS least UNWIND [p IN all WHERE length(p) = least] AS p RETURN a, b, p",
        );
        let lengths = run(&format!("MATCH p = (a){arrow}(b)"), "RETURN a, b, min(length(p)) AS p");
        for start in ["", "MATCH (b)", "MATCH (a), (b)"] {
            let found = run(
                &format!("{start} MATCH p = allShortestPaths((a){arrow}(b))"),
                "RETURN a, b, p",
            );
            assert_eq!(found, all, "seed {seed}: {start} {arrow}");
            let found = run(
                &format!("{start} MATCH p = shortestPath((a){arrow}(b))"),
                "RETURN a, b, length(p) AS p",
            );
            assert_eq!(found, lengths, "seed {seed}: {start} {arrow}");
        }
    }
}

#[test]
fn numbers_compare_exactly_and_group_by_value() {
    let (runner, mut graph) = (Runner::new(1 << 30), MemoryGraph::default());
    let query = "UNWIND [9007199254740993, 9007199254740992.0, 1, 1.0, -0.0, 0, -1.5] AS x \
                 WITH x, count(*) AS n ORDER BY x RETURN n, x = 9007199254740992.0";
    let expected = json!([[1, false], [2, false], [2, false], [1, true], [1, false]]);
    assert_eq!(runner.rows(&mut graph, query), expected);
}

fn table(path: &Path) -> Vec<Vec<String>> {
    let text = std::fs::read_to_string(path).unwrap();
    text.lines().map(|line| line.split_whitespace().map(str::to_owned).collect()).collect()
}

#[test]
fn the_procedures_return_the_results_of_graphalytics() {
    let Some(directory) = crate::suite("graphalytics/example") else { return };
    let runner = Runner::new(1 << 30);
    for (name, direction, source) in [("directed", "outgoing", 1), ("undirected", "both", 2)] {
        let (mut graph, file) = (MemoryGraph::default(), |suffix: &str| {
            table(&directory.join(format!("example-{name}{suffix}")))
        });
        graph.nodes.extend(file(".v").iter().map(|it| (it[0].parse().unwrap(), Node::default())));
        graph.edges.extend((0..).zip(file(".e")).map(|(id, it)| {
            let properties = [("w".into(), it[2].parse::<f64>().unwrap().into())].into();
            (
                id,
                Edge {
                    kind: "E".into(),
                    source: it[0].parse().unwrap(),
                    target: it[1].parse().unwrap(),
                    properties,
                },
            )
        }));
        let direction = format!("direction: '{direction}'");
        for (suffix, call) in [
            ("-PR", format!("pagerank({{{direction}, iterations: 2}}) YIELD node, score")),
            ("-BFS", format!("bfs({{{direction}, source: {source}}}) YIELD node, depth")),
            (
                "-SSSP",
                format!(
                    "shortest_paths({{{direction}, source: {source}, weight: 'w'}}) YIELD node, distance"
                ),
            ),
            ("-WCC", "components() YIELD node, component".to_owned()),
            ("-CDLP", "communities({iterations: 2}) YIELD node, community".to_owned()),
            ("-LCC", format!("clustering({{{direction}}}) YIELD node, coefficient")),
        ] {
            let rows = runner
                .rows(&mut graph, &format!("CALL graph.{call} AS value RETURN id(node), value"));
            let found: BTreeMap<_, _> = rows
                .as_array()
                .unwrap()
                .iter()
                .map(|it| (it[0].to_string(), it[1].as_f64().unwrap()))
                .collect();
            for row in file(suffix) {
                // An unreachable node has an infinite distance, or the greatest integer as its depth.
                match (found.get(&row[0]), row[1].parse::<f64>().unwrap()) {
                    (None, expected) => assert!(expected > 9e18, "{name}{suffix} {row:?}"),
                    (Some(found), expected) => {
                        assert!((found - expected).abs() < 1e-6, "{name}{suffix} {row:?}: {found}");
                    }
                }
            }
        }
    }
}
