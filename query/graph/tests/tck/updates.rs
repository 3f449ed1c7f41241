//! Tests the values that `SET` reads, which the TCK does not cover.

use serde_json::json;

use crate::graph::{MemoryGraph, Runner};

const CHAIN: &str =
    "CREATE ({k: 1, x: 1, y: 2})-[:T]->({k: 2, x: 3, y: 4})-[:T]->({k: 3, x: 5, y: 6})";

/// Returns `x` and `y` of each node of [`CHAIN`] after an update.
fn after(update: &str) -> serde_json::Value {
    let runner = Runner::new(1 << 30);
    let mut graph = MemoryGraph::default();
    runner.rows(&mut graph, CHAIN);
    runner.rows(&mut graph, update);
    runner.rows(&mut graph, "MATCH (n) RETURN n.x, n.y ORDER BY n.k")
}

#[test]
fn set_reads_the_values_from_before_its_clause() {
    for (update, expected) in [
        ("MATCH (n) SET n.x = n.y, n.y = n.x", json!([[2, 1], [4, 3], [6, 5]])),
        ("MATCH (n) SET n.x = n.y SET n.y = n.x", json!([[2, 2], [4, 4], [6, 6]])),
        ("MATCH (n) SET n += {x: 0}, n.y = n.x", json!([[0, 1], [0, 3], [0, 5]])),
        ("MATCH (a {k: 1})-->(b) SET a = b, b = a", json!([[1, 2], [3, 4], [5, 6]])),
        ("MATCH (a)-->(b) WITH a, b ORDER BY a.k SET b.x = a.x", json!([[1, 2], [1, 4], [3, 6]])),
        ("MERGE (n {k: 1}) ON MATCH SET n.x = n.y, n.y = n.x", json!([[2, 1], [3, 4], [5, 6]])),
    ] {
        assert_eq!(after(update), expected, "{update}");
    }
}

#[test]
fn rows_with_the_same_target_accumulate() {
    for update in [
        "UNWIND [10, 20] AS i MATCH (n {k: 1}) SET n.x = n.x + i, n.y = n.x",
        "UNWIND [10, 20] AS i MERGE (n {k: 1}) ON MATCH SET n.x = n.x + i, n.y = n.x",
    ] {
        assert_eq!(after(update), json!([[31, 11], [3, 4], [5, 6]]), "{update}");
    }
}
