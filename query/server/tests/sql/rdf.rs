//! RDF stores in SQL and over HTTP. `query/tables/judge` runs the W3C's tests.

use crate::databases::Shop;
use crate::schemas::{check_examples, run, with_server};

const COUNT: &str = "SELECT n FROM SPARQL(r, 'SELECT (COUNT(*) AS ?n) { ?s ?p ?o }')";

/// Returns the output of loading a file.
fn load(shop: &Shop, name: &str, content: &[u8]) -> Result<String, String> {
    let path = shop.cache.path().join(name);
    std::fs::write(&path, content).unwrap();
    shop.run(&format!("COPY r FROM '{}'", path.display()))
}

#[test]
fn the_examples_of_the_manual_work() {
    check_examples("rdf.md");
}

#[test]
fn long_literals_that_start_alike_stay_distinct() {
    let (shop, start) = (Shop::new("CREATE RDF STORE r"), "é".repeat(10_000));
    let data = format!(
        "\u{feff}<a:1> <a:p> \"{start}x\" . <a:2> <a:p> \"{start}y\" . <a:1> <a:p> \"{start}x\" ."
    );
    assert_eq!(load(&shop, "long.ttl", data.as_bytes()).unwrap(), "count\n2\n");
    shop.check(
        &format!("SELECT s FROM SPARQL(r, 'SELECT ?s {{ ?s ?p \"{start}y\" }}')"),
        "s\na:2\n",
    );
    for pattern in ["?s ?p ?o", "?s <a:p> ?o"] {
        let query = format!(
            "SELECT length(o), right(o, 1) FROM SPARQL(r, 'SELECT ?o {{ {pattern} }}') ORDER BY 2"
        );
        shop.check(&query, "\n10001,x\n10001,y\n");
    }
}

#[test]
fn a_failed_load_names_its_cause_and_changes_nothing() {
    let shop = Shop::new("CREATE RDF STORE r");
    let entities = (1..40).map(|it| format!("<!ENTITY e{it} \"&e{0};&e{0};\">", it - 1));
    let bomb =
        format!("<!DOCTYPE r [<!ENTITY e0 \"x\">{}]><r/>", entities.collect::<Vec<_>>().concat());
    for (name, content, cause) in [
        ("a.ttl", &b"<a:1> <a:p> 1 .\n<a:2> <a:p> ."[..], "line 2 column 13"),
        ("a.nt", b"\xFF\xFE<\0", "UTF-16"),
        ("a.txt", b"", "needs FORMAT"),
        ("a.rdf", bomb.as_bytes(), "an XML entity can have"),
    ] {
        let error = load(&shop, name, content).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    shop.check(COUNT, "n\n0\n");
}

#[test]
fn statements_cannot_break_a_store_or_call_an_address() {
    let shop = Shop::new("CREATE RDF STORE r; CREATE TABLE t (a INT)");
    let sum = "+1".repeat(1900);
    shop.check(&format!("SELECT * FROM SPARQL(r, 'SELECT (0{sum} AS ?n) {{}}')"), "n\n1900\n");
    let nested = format!(
        "SELECT * FROM SPARQL(r, 'SELECT ({}-1{} AS ?n) {{}}')",
        "ABS(".repeat(60),
        ")".repeat(60)
    );
    shop.check(&nested, "n\n1\n");
    for (sql, cause) in [
        ("INSERT INTO r VALUES ('a', 'b', 'c', '', '')", "is an RDF store"),
        ("UPDATE r SET o = 'x'", "is an RDF store"),
        ("CREATE INDEX ON r (lower(o))", "is an RDF store"),
        ("ALTER TABLE r DROP COLUMN g", "is an RDF store"),
        ("SPARQL t 'DROP ALL'", "not an RDF store"),
        ("SPARQL r 'LOAD <a:b>'", "LOAD is not supported"),
        (
            "SELECT * FROM SPARQL(r, 'ASK { SERVICE <a:b> { ?s ?p ?o } }')",
            "SERVICE is not supported",
        ),
        ("SELECT * FROM SPARQL(r, 'ASK {\n ?s ?p }')", "error at 2:"),
        (&format!("SELECT * FROM SPARQL(r, 'ASK {{ FILTER(0{sum}{sum}) }}')"), "4000 tokens"),
    ] {
        let error = shop.run(sql).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_product_ends_at_the_memory_or_time_limit() {
    let numbers = (0..1000).map(|it| it.to_string()).collect::<Vec<_>>().join(", ");
    let shop = Shop::new(&format!(
        "CREATE RDF STORE r; SPARQL r 'INSERT DATA {{ <a:s> <a:p> {numbers} }}'"
    ));
    let product = "{ ?a ?b ?c . ?d ?e ?f . ?g ?h ?i . ?j ?k ?l }";
    for (query, limit, cause) in [
        (format!("SELECT * {product} ORDER BY ?l"), ["--max-memory", "64MiB"], "memory limit"),
        (format!("SELECT (COUNT(*) AS ?n) {product}"), ["--max-time", "1s"], "time"),
    ] {
        let output = shop
            .command(&format!("SELECT * FROM SPARQL(r, '{query}')"))
            .args(limit)
            .output()
            .unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && error.contains(cause), "{error}");
    }
}

#[test]
fn triples_are_part_of_serializable_transactions() {
    with_server(async |first, second, _| {
        run(first, "CREATE RDF STORE r; CREATE TABLE t (a INT)").await.unwrap();
        // Each transaction adds a triple only if there is none.
        for (client, subject) in [(first, "a:1"), (second, "a:2")] {
            let insert = format!(
                "INSERT {{ <{subject}> <a:p> 1 }} WHERE {{ FILTER NOT EXISTS {{ ?s <a:p> ?o }} }}"
            );
            run(client, &format!("BEGIN; INSERT INTO t VALUES (1); SPARQL r $$ {insert}; $$"))
                .await
                .unwrap();
            assert_eq!(run(client, COUNT).await.unwrap(), ["1"]);
        }
        run(first, "COMMIT").await.unwrap();
        assert!(run(second, "COMMIT").await.unwrap_err().starts_with("40001"));
        assert!(
            run(first, "SPARQL r 'DROP ALL; LOAD <a:b>'").await.unwrap_err().starts_with("0A000")
        );
        assert_eq!(run(second, "SELECT s, a FROM r, t").await.unwrap(), ["a:1,1"]);
    });
}
