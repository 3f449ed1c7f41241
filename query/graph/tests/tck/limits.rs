//! Tests the limits of queries: size, nesting, memory and cancellation.

use std::sync::Arc;

use futures_util::StreamExt as _;
use pyralog_graph::limits::{CLAUSES_MAX, EXPRESSION_HEIGHT_MAX, NESTING_MAX};
use pyralog_graph::{Environment, ErrorClass, Execution, Plan, Query};
use serde_json::json;

use crate::graph::{MemoryGraph, Runner};

const COMPLETE_GRAPH: &str = "UNWIND range(1, 12) AS i CREATE (n) WITH collect(n) AS all \
                              UNWIND all AS a UNWIND all AS b CREATE (a)-[:T]->(b)";

fn failure(runner: &Runner, graph: &mut MemoryGraph, query: &str) -> (ErrorClass, String) {
    let failure = runner.run(graph, query, &Environment::default()).unwrap_err();
    (failure.class, failure.message)
}

#[test]
fn a_syntax_error_has_its_line_and_column() {
    let found =
        failure(&Runner::new(1 << 30), &mut MemoryGraph::default(), "MATCH (é)\nRETURN é, b");
    assert_eq!(found.1, "the variable `b` is not defined at line 2, column 11 of the Cypher query");
}

#[test]
fn queries_and_values_beyond_the_limits_are_rejected() {
    let (runner, mut graph) = (Runner::new(1 << 30), MemoryGraph::default());
    let nested = |open: &str, close: &str| {
        format!("RETURN {}1{}", open.repeat(NESTING_MAX), close.repeat(NESTING_MAX))
    };
    for query in [
        nested("(", ")"),
        nested("[", "]"),
        nested("NOT ", ""),
        nested("EXISTS { MATCH ({a: ", "}) }"),
        format!("RETURN 1{}", " + 1".repeat(EXPRESSION_HEIGHT_MAX + 1)),
        format!("RETURN {{}}{}", ".a".repeat(EXPRESSION_HEIGHT_MAX + 1)),
        format!("{}RETURN 1", "WITH 1 AS a ".repeat(CLAUSES_MAX)),
        format!("MATCH (){} RETURN 1", "--()".repeat(3000)),
        "RETURN reduce(list = [], i IN range(1, 1000) | [list])".to_owned(),
        "RETURN reduce(list = [], i IN range(1, 90) | [list, list])".to_owned(),
    ] {
        assert_eq!(failure(&runner, &mut graph, &query).0, ErrorClass::Limit, "{}", &query[..40]);
    }
}

#[test]
fn the_longest_chain_of_clauses_runs() {
    let query = format!("WITH 0 AS a {}RETURN a", "WITH a + 1 AS a ".repeat(CLAUSES_MAX - 2));
    assert_eq!(
        Runner::new(1 << 30).rows(&mut MemoryGraph::default(), &query),
        json!([[CLAUSES_MAX - 2]])
    );
}

#[test]
fn collecting_unbounded_paths_ends_at_the_memory_limit() {
    let (runner, mut graph) = (Runner::new(8 << 20), MemoryGraph::default());
    runner.rows(&mut graph, COMPLETE_GRAPH);
    for query in ["MATCH (a) RETURN [(a)-[r*]->() | r]", "MATCH ()-[r*]->() CREATE ()"] {
        assert!(
            failure(&runner, &mut graph, query).1.starts_with("Resources exhausted"),
            "{query}"
        );
    }
}

#[test]
fn sorts_and_aggregations_spill_and_keep_the_order_of_rows() {
    let query = "UNWIND range(1, 40000) AS i WITH i, reduce(s = 'abcdefgh', j IN [1, 2, 3, 4, 5] | s + s) AS padding ORDER BY -i \
                 WITH i % 10000 AS key, padding, collect(i) AS all, avg(i) AS mean \
                 WHERE all[0] - all[3] = 30000 AND all[1] > all[2] AND mean = all[3] + 15000 RETURN count(padding)";
    assert_eq!(Runner::new(16 << 20).rows(&mut MemoryGraph::default(), query), json!([[10_000]]));
}

#[test]
fn dropping_the_stream_ends_an_unbounded_search() {
    let (runner, mut graph) = (Runner::new(1 << 30), MemoryGraph::default());
    runner.rows(&mut graph, COMPLETE_GRAPH);
    // The first part fills a batch, so the second is running when that arrives.
    let query = "UNWIND range(1, 4097) AS i OPTIONAL MATCH (a) WHERE i = 4097 MATCH (b) WHERE id(b) = 1 \
                 AND (a IS NULL OR COUNT { (a)-[*]->() } = 0) RETURN i";
    let plan = Plan::new(&Query::parse(query).unwrap(), &Environment::default()).unwrap();
    let execution = Execution::new(plan, Box::new(graph.overlay(&runner.context)));
    runner.runtime.block_on(async {
        let mut stream = execution.start(Arc::clone(&runner.context)).await.unwrap();
        assert_eq!(stream.next().await.unwrap().unwrap().num_rows(), 4096);
        drop(stream);
        execution.finish(|_, _| ()).await;
    });
}
