//! Large and invalid requests: each either works, or ends with a clear error.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pyralog_rdf::limits::{NESTING_MAX, PATTERNS_MAX, VARIABLES_MAX};
use pyralog_rdf::{Environment, Error};

use crate::store::{MemoryStore, environment, repeat, request};

#[test]
fn nesting_works_up_to_its_limit() {
    let store = MemoryStore::with(":a :p :a");
    for (start, [open, inner, close], end) in [
        ("FILTER(", ["!(", "1", ")"], "|| true)"),
        ("FILTER(", ["SUBSTR(", "'a'", ", 1)"], ")"),
        ("FILTER(", ["REPLACE(", "'a'", ", 'b', 'c')"], ")"),
        ("FILTER(", ["1 || 1 && 1 = 1 + 1 * -(", "1", ")"], ")"),
        ("{", ["?s :p ?o OPTIONAL {", "", "}"], "}"),
        ("{", ["?s :p ?o FILTER EXISTS {", "", "}"], "}"),
        ("{", ["SELECT * {", "", "}"], "}"),
        ("{ ?s", ["^(:q|:p/", ":p", ")?"], "?o }"),
        ("{ ?s :p", ["[ :p", "?o", "]"], "}"),
    ] {
        let query = |depth| {
            format!(
                "SELECT * {{ {start} {} {inner} {} {end} }}",
                open.repeat(depth),
                close.repeat(depth)
            )
        };
        assert_eq!(store.rows(&query(NESTING_MAX - 2)).unwrap().len(), 1, "{open}");
        assert!(matches!(store.rows(&query(NESTING_MAX)), Err(Error::Limit(_))), "{open}");
    }
}

#[test]
fn long_requests_work() {
    let store = MemoryStore::with(&repeat(20_000, " . ", |it| format!(":s :p {it}")));
    for pattern in [
        format!("VALUES ?o {{ {} }} :s :p ?o", repeat(50_000, " ", |it| (it + 19_999).to_string())),
        format!("FILTER(0 {} = 50000)", "+1".repeat(50_000)),
        format!("FILTER({})", repeat(20_000, " || ", |it| format!("{it} = 19999"))),
        repeat(5000, " UNION ", |it| format!("{{ :s :p {} }}", it + 19_999)),
        repeat(2000, " ", |it| format!("OPTIONAL {{ :s :q ?o{it} }}")),
    ] {
        assert_eq!(store.rows(&format!("SELECT * {{ {pattern} }}")).unwrap().len(), 1);
    }
}

#[test]
fn an_invalid_or_excessive_request_reports_its_cause() {
    let doubling = |start, step: &str| {
        let steps = repeat(40, " ", |it| {
            format!("BIND(COALESCE({}, 0) AS ?v{})", step.replace('#', &format!("?v{it}")), it + 1)
        });
        format!("BIND({start} AS ?v0) {steps}")
    };
    for (pattern, cause) in [
        (
            "\n ?s ?p }".to_owned(),
            "line 2, column 8: expected a variable, an IRI or a literal, found `}`",
        ),
        ("\n?s x:p 'é' ".to_owned(), "line 2, column 4: the prefix `x:` is not defined"),
        ("SERVICE :a { ?s ?p ?o }".to_owned(), "SERVICE is not supported"),
        ("FILTER(:f(1))".to_owned(), "the function <e:f> is not supported"),
        (":s :p :o . ".repeat(PATTERNS_MAX + 1), "20000 patterns"),
        (repeat(VARIABLES_MAX + 1, " . ", |it| format!(":s :p ?v{it}")), "10000 variables"),
        (doubling("'ab'", "CONCAT(#, #)"), "a string can have 16 MiB"),
        (doubling("1.1", "# * #"), "10000 digits"),
        (format!("FILTER(REGEX('{}', '(a{{0,99}}){{200}}b'))", "a".repeat(100_000)), "too large"),
    ] {
        let error =
            MemoryStore::default().rows(&format!("ASK {{ {pattern} }}")).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn only_operators_that_keep_rows_need_memory() {
    let store = MemoryStore::with(&repeat(200, " . ", |it| format!(":s{it} :p :s{}", it + 1)));
    let (product, small) =
        ("{ ?a ?b ?c . ?d ?e ?f }", || Environment { memory: 400_000, ..environment() });
    for (query, fits) in [
        (format!("SELECT (COUNT(*) AS ?n) {product}"), true),
        (format!("SELECT ?a {product} ORDER BY ?f LIMIT 5"), true),
        (format!("SELECT * {product} ORDER BY ?f"), false),
        (format!("SELECT DISTINCT * {product}"), false),
        (format!("SELECT ?a {product} GROUP BY ?a ?d"), false),
        (format!("CONSTRUCT {{ ?a :p ?d }} {product}"), false),
        (
            format!(
                "SELECT * {{ BIND(1 AS ?x) {{}} {{ SELECT * {product} }} {{ SELECT * {product} }} }}"
            ),
            false,
        ),
    ] {
        let result = store.result(&query, "*/*", small());
        assert!(
            if fits { result.is_ok() } else { matches!(result, Err(Error::Memory)) },
            "{query}"
        );
    }
}

#[test]
fn a_cancellation_ends_a_join_that_reads_nothing() {
    let (is_cancelled, mut rows) = (Arc::<AtomicBool>::default(), 0);
    let product = repeat(30, " ", |it| format!("VALUES ?v{it} {{ 1 2 3 }}"));
    let query = request(&format!("SELECT DISTINCT ?x {{ {product} }}"));
    let environment = Environment { is_cancelled: Arc::clone(&is_cancelled), ..environment() };
    let result = pyralog_rdf::select(&query, &MemoryStore::default(), environment, |_| {
        rows += 1;
        is_cancelled.store(true, Ordering::Relaxed);
        Ok(())
    });
    assert!(matches!((result, rows), (Err(Error::Cancelled), 1)));
}

#[test]
fn a_damaged_request_never_panics() {
    let text = r#"SELECT ?s (GROUP_CONCAT(DISTINCT ?o; SEPARATOR='é') AS ?n) FROM NAMED <e:g> { ?s (:p|^!(a|:q\-))*/:p+ [ :p (1.5e0 "\u00e9"@en) ], ?o
        OPTIONAL { GRAPH ?g { _:b ?p """x"""^^xsd:date } } MINUS { VALUES (?s ?t) { (:a UNDEF) } }
        BIND(REPLACE(STR("2024-02-29T01:02:03.5+01:00"^^xsd:dateTime - "-P1Y2DT3.5S"^^xsd:duration), "[\\d-[2]]{1,2}(.)", "$1") AS ?r)
        } GROUP BY ?s HAVING(SUM(?o) >= -.5) ORDER BY DESC(?n) LIMIT 2"#;
    let (store, mut random) =
        (MemoryStore::with(":a :p :a, (1.5e0 'é'@en)"), fastrand::Rng::with_seed(1));
    let letters: Vec<_> = text.replace("FROM NAMED <e:g>", "").chars().collect();
    store.rows(text).unwrap();
    for _ in 0..1500 {
        let (mut damaged, at) = (letters.clone(), random.usize(..letters.len() - 2));
        damaged.splice(at..at + random.usize(..3), random.choice(&letters).copied());
        drop(store.rows(&damaged.into_iter().collect::<String>()));
    }
}
