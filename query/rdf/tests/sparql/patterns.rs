//! Graph patterns, aggregates and the choice of join methods.

use pyralog_rdf::{Quad, Store as _};

use crate::store::{MemoryStore, repeat};

#[test]
fn alternatives_keep_duplicates_but_repetitions_do_not() {
    let store = MemoryStore::with(":a :p :b; :q :b");
    store.check("SELECT ?o { :a :p|:q ?o }", ":b|:b");
    store.check("SELECT ?o { :a !:r ?o }", ":b|:b");
    store.check("SELECT ?o { :a (:p|:q)+ ?o }", ":b");
}

#[test]
fn an_empty_path_connects_only_constants_and_nodes_of_the_graph() {
    let store = MemoryStore::with(":a :p :b");
    store.check("SELECT ?o { :x :p* ?o }", ":x");
    store.check("SELECT ?o { VALUES ?s { :x :b } ?s :p* ?o }", ":b");
    store.check("SELECT ?s { VALUES ?s { :x } FILTER EXISTS { ?s :p* ?o } }", ":x");
}

#[test]
fn the_default_graph_is_the_set_union_of_its_sources() {
    let store = MemoryStore::with(
        "GRAPH :g { :a :p :b, :c } GRAPH :h { :a :p :b } GRAPH :f { :a :p :c, :d }",
    );
    store.check("SELECT ?o FROM :g FROM :h FROM :g { ?s ?p ?o }", ":b|:c");
    store.check("SELECT ?o FROM NAMED :g { ?s ?p ?o }", "");
    store.check("SELECT ?g FROM NAMED :h { GRAPH ?g { ?s ?p ?o } }", ":h");
    store.check("SELECT ?g { GRAPH ?g { FILTER NOT EXISTS { ?s ?p :d } } }", ":g|:h");
    store.check("SELECT ?x { GRAPH :missing { BIND(:a AS ?x) } }", "");
}

#[test]
fn aggregates_see_only_variables_and_accept_all_terms() {
    let store = MemoryStore::with(":a :p 1, :b");
    store.check("SELECT (COUNT(DISTINCT *) AS ?n) { ?s :p [] }", r#""1"^^integer"#);
    store.check("SELECT (COUNT(DISTINCT *) AS ?n) { ?s :p/^:p ?t }", r#""1"^^integer"#);
    store.check("SELECT (GROUP_CONCAT(?o) AS ?n) { ?s :p ?o }", r#""1 e:b""#);
    store.check(
        "SELECT (SUM(?o) AS ?n) (MIN(?o+0) AS ?a) (MAX(?o+0) AS ?b) { ?s :p ?o }",
        r#"  "1"^^integer"#,
    );
}

#[test]
fn a_nested_group_does_not_see_outer_variables() {
    let store = MemoryStore::with(":a :p :b . :c :q :d . :d :r :e");
    store.check("SELECT ?x { ?x :p :b { ?y :q ?z OPTIONAL { ?z :r ?x } } }", "");
    store.check("SELECT ?x { ?x :p :b { ?y :q ?z FILTER(!BOUND(?x)) } }", ":a");
    store.check("SELECT ?x { ?x :p :b { ?y :q ?z MINUS { ?x :p :b } } }", ":a");
    store.check("SELECT ?z { ?x :p :b OPTIONAL { ?y :q ?z FILTER(?x = :a) } }", ":d");
}

#[test]
fn a_random_value_is_drawn_once_for_each_solution_of_its_own_group() {
    let count = |pattern| {
        format!(
            "SELECT (COUNT(DISTINCT ?u) AS ?n) {{ VALUES ?x {{ 1 2 }} BIND(1 AS ?y) {pattern} }}"
        )
    };
    MemoryStore::default().check(&count("BIND(UUID() AS ?u)"), r#""2"^^integer"#);
    let restricted = "BIND(UUID() AS ?u) VALUES ?z { :a :b } FILTER(?z IN (:a, :b))";
    MemoryStore::default().check(&count(restricted), r#""2"^^integer"#);
    MemoryStore::default().check(&count("{ BIND(UUID() AS ?u) }"), r#""1"^^integer"#);
}

fn people() -> MemoryStore {
    MemoryStore::with(&repeat(1500, " . ", |it| {
        format!(
            ":s{it} a :Person; :age {}; :knows :s{} . GRAPH :g{} {{ :s{it} :in :x }} :x :y :z",
            it * 7 % 400,
            (it + 1) % 1500,
            it % 2
        )
    }))
}

#[test]
fn joins_start_with_the_smallest_pattern_and_read_little() {
    let store = people();
    for (query, rows, scans_max, entries_max) in [
        ("SELECT * { ?s a :Person; :knows ?o . ?o :age 7 }", 4, 9, 12),
        ("SELECT * { ?s a :Person; :knows ?o } LIMIT 3", 3, 4, 6),
        ("SELECT * { ?s :age ?a FILTER(?s IN (:s1, :s2, :s1)) }", 2, 2, 2),
        // These switch to a hash table.
        ("SELECT * { ?s :knows/:knows ?o }", 1500, 258, 3300),
        ("SELECT * { :s0 :knows+ ?o }", 1500, 258, 1800),
        ("SELECT * { ?s a :Person BIND(1 AS ?one) GRAPH ?g { ?s :in :x } }", 1500, 258, 3300),
    ] {
        store.reads.take();
        assert_eq!(store.rows(query).unwrap().len(), rows, "{query}");
        let (scans, entries) = store.reads.get();
        assert!(scans <= scans_max && entries <= entries_max, "{query}: {scans}, {entries}");
    }
}

#[test]
fn a_sort_with_a_limit_returns_the_start_of_the_full_sort() {
    let store = people();
    for projection in ["?s ?a", "DISTINCT ?a"] {
        let query = format!("SELECT {projection} {{ ?s :age ?a }} ORDER BY DESC(?a) ?s");
        let all = store.rows(&query).unwrap();
        assert_eq!(store.rows(&format!("{query} OFFSET 5 LIMIT 20")).unwrap(), all[5..25]);
    }
}

#[test]
fn an_image_has_the_matches_of_its_store_in_the_same_order() {
    let store = MemoryStore::with(
        ":a :p :b, 1, '1', '', :a . :b :p :a; :q 1, 'é'@fr . :p :p :p . GRAPH :g { :a :p :b . :c :q 1 }",
    );
    let image = pyralog_rdf::Image::of(&store, 1 << 20).unwrap();
    let missing = ["e:b", "e:z", "1", "", "e:g"].map(str::to_owned);
    for (quad, mask) in
        store.quads().iter().chain([&missing]).flat_map(|it| (0..32).map(move |mask| (it, mask)))
    {
        let pattern = std::array::from_fn(|it| (mask >> it & 1 == 1).then_some(&*quad[it]));
        let is_wanted =
            |quad: &Quad<'_>| pattern.iter().zip(quad).all(|(a, b)| a.is_none_or(|it| it == *b));
        let mut expected = Vec::new();
        let mut add = |quad: Quad<'_>| {
            expected.extend(is_wanted(&quad).then(|| quad.join(" ")));
            Ok(())
        };
        store.scan(pattern, &mut add).unwrap();
        let found: Vec<_> =
            image.matches(pattern).filter(is_wanted).map(|it| it.join(" ")).collect();
        assert_eq!(found, expected, "{pattern:?}");
    }
    assert!(matches!(pyralog_rdf::Image::of(&store, 500), Err(pyralog_rdf::Error::Memory)));
}
