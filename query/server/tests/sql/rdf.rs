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
fn a_large_load_adds_each_new_triple_once() {
    let shop = Shop::new("CREATE RDF STORE r; SPARQL r 'INSERT DATA { <a:7> <a:p> 7; <a:q> 1 }'");
    let triples = (0..9000).map(|it| format!("<a:{0}> <a:p> {0} .\n", it * 7 % 5000));
    let data = triples.collect::<Vec<_>>().concat();
    assert_eq!(load(&shop, "twice.ttl", data.as_bytes()).unwrap(), "count\n4999\n");
    assert_eq!(load(&shop, "again.ttl", data.as_bytes()).unwrap(), "count\n0\n");
    shop.check(COUNT, "n\n5001\n");
    shop.check(
        "SELECT s FROM SPARQL(r, 'SELECT ?s { ?s <a:p> 4321 . ?s ?p 4321 }')",
        "s\na:4321\n",
    );
}

#[test]
fn predicates_and_edges_can_be_arrows() {
    let shop = Shop::new(
        "CREATE TABLE makers (iri TEXT PRIMARY KEY); INSERT INTO makers VALUES ('a:m'), ('a:n');
         CREATE RDF STORE r; SPARQL r 'INSERT DATA { <a:1> <a:by> <a:m>; <a:p> 1 }'; CREATE GRAPH g;
         CREATE SCHEMA CATEGORY c AS (
             ARROW made_by: r (CASE WHEN p = 'a:by' THEN o END) -> makers PARTIAL,
             ARROW carrier: g_edges (CASE WHEN type = 'SHIPS' THEN properties ->> 'by' END) -> makers PARTIAL)",
    );
    for violation in [
        "SPARQL r 'INSERT DATA { <a:2> <a:by> <a:x> }'",
        "CYPHER g $$ CREATE ()-[:SHIPS {by: 'a:x'}]->() $$",
        "DELETE FROM makers WHERE iri = 'a:m'",
    ] {
        assert!(shop.run(violation).unwrap_err().contains("violates the arrow"), "{violation}");
    }
    shop.run(
        "BEGIN; SPARQL r 'DELETE DATA { <a:1> <a:by> <a:m> }; INSERT DATA { <a:2> <a:by> <a:n> }';
         CYPHER g $$ CREATE ()-[:SHIPS {by: 'a:n'}]->() $$; DELETE FROM makers WHERE iri = 'a:m'; COMMIT;
         DROP SCHEMA CATEGORY c; SPARQL r 'INSERT DATA { <a:2> <a:by> <a:x> }'",
    )
    .unwrap();
    shop.check(COUNT, "n\n3\n");
}

#[test]
fn a_failed_load_names_its_cause_and_changes_nothing() {
    let shop = Shop::new("CREATE RDF STORE r");
    let truncated = b"<r:RDF xmlns:r='http://www.w3.org/1999/02/22-rdf-syntax-ns#'><r:Bag/>";
    for (name, content, cause) in [
        ("a.ttl", &b"<a:1> <a:p> 1 .\n<a:2> <a:p> ."[..], "line 2, column 13"),
        ("a.txt", b"", "needs FORMAT"),
        ("a.rdf", truncated, "incomplete"),
    ] {
        let error = load(&shop, name, content).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    shop.check(COUNT, "n\n0\n");
}

#[test]
fn statements_cannot_break_a_store_or_call_an_address() {
    let shop = Shop::new("CREATE RDF STORE r; CREATE TABLE t (a INT)");
    for (sql, cause) in [
        ("INSERT INTO r VALUES ('a', 'b', 'c', '', '')", "is an RDF store"),
        ("UPDATE r SET o = 'x'", "is an RDF store"),
        ("CREATE UNIQUE INDEX ON r (lower(o))", "is an RDF store"),
        ("ALTER TABLE r DROP COLUMN g", "is an RDF store"),
        ("SPARQL t 'DROP ALL'", "not an RDF store"),
        ("SPARQL r 'LOAD <a:b>'", "LOAD is not supported"),
        (
            "SELECT * FROM SPARQL(r, 'ASK { SERVICE <a:b> { ?s ?p ?o } }')",
            "SERVICE is not supported",
        ),
        ("SELECT * FROM SPARQL(r, 'ASK {\n ?s ?p }')", "line 2, column 8"),
        ("SELECT * FROM SPARQL(r)", "takes a name and a string"),
        ("COPY t TO 'a.ttl'", "not an RDF store"),
        ("COPY (SELECT * FROM t) TO 'a.ttl'", "needs an RDF store"),
        ("CREATE RDF STORE s WITH (entailment = 'owl')", "entailment = 'rdfs'"),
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

#[test]
fn the_copy_in_memory_is_never_stale() {
    with_server(async |first, second, _| {
        let numbers = (0..500).map(|it| it.to_string()).collect::<Vec<_>>().join(", ");
        let data = format!("<a:s> <a:n> {numbers} . <a:1> <a:p> 1 . <a:2> <a:p> 2");
        run(first, &format!("CREATE RDF STORE r; SPARQL r 'INSERT DATA {{ {data} }}'"))
            .await
            .unwrap();
        // This query reads enough to start the copy.
        let all = vec!["{ ?s ?p ?o }"; 50].join(" UNION ");
        let read = run(first, &COUNT.replace("?s ?p ?o", &all)).await;
        assert_eq!(read.unwrap(), ["25100"]);
        run(second, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1 FROM r LIMIT 1")
            .await
            .unwrap();
        let patterns = ["?s ?p ?o", "<a:1> ?p ?o", "?s <a:p> ?o", "?s ?p 2", "<a:2> <a:p> ?o"];
        let counts = patterns.map(|it| format!("({})", COUNT.replace("?s ?p ?o", it))).join(", ");
        let counts = format!("SELECT concat_ws(' ', {counts})");
        for (change, expected) in [
            ("SELECT 1", "502 1 2 2 1"),
            ("SPARQL r 'INSERT DATA { <a:1> <a:q> 2 }'", "503 2 2 3 1"),
            ("BEGIN; SPARQL r 'DELETE WHERE { <a:2> ?p ?o }'", "502 2 1 2 0"),
            ("ROLLBACK; DELETE FROM r WHERE s = 'a:1'", "501 0 1 2 1"),
            ("TRUNCATE r", "0 0 0 0 0"),
        ] {
            run(first, change).await.unwrap();
            assert_eq!(run(first, &counts).await.unwrap(), [expected], "{change}");
            assert_eq!(run(second, &counts).await.unwrap(), ["502 1 2 2 1"], "{change}");
        }
    });
}

#[test]
fn a_dump_replaces_its_file_only_if_it_is_complete() {
    let shop = Shop::new(
        r#"CREATE RDF STORE r; CREATE RDF STORE copy;
        SPARQL r $$ INSERT DATA { <a:s> <a:p> "a,\"\n\n\r" GRAPH <a:g> { <a:s> <a:p> 1, 2 } } $$"#,
    );
    let path = |name: &str| shop.cache.path().join(name).display().to_string();
    let difference = "SELECT count(*) AS n FROM (SELECT * FROM r EXCEPT SELECT * FROM copy)";
    for (name, options, missing) in
        [("a.nq", "", 0), ("a.trig", "", 0), ("a.rdf", "OPTIONS (graph 'default')", 2)]
    {
        let file = path(name);
        let sql = format!("COPY r TO '{file}' {options}; TRUNCATE copy; COPY copy FROM '{file}'");
        shop.check(&format!("{sql}; {difference}"), &format!("n\n{missing}\n"));
    }
    let file = path("a.txt");
    shop.check(&format!("COPY r TO '{file}' STORED AS turtle OPTIONS (graph 'a:g')"), "count\n2\n");
    let before = std::fs::read_to_string(&file).unwrap();
    let error = shop.run(&format!("COPY r TO '{file}' STORED AS turtle")).unwrap_err();
    assert!(error.contains("has named graphs"), "{error}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), before);
}

#[test]
fn views_and_queries_read_the_current_or_an_earlier_state() {
    with_server(async |client, _, program| {
        run(client, "CREATE RDF STORE r; SPARQL r 'INSERT DATA { <a:s> <a:p> 1 }'").await.unwrap();
        let now = "SELECT t FROM SPARQL(r, 'SELECT (NOW() AS ?t) {}')";
        let time = run(client, now).await.unwrap().remove(0);
        run(client, &format!("CREATE TEMP VIEW v AS {COUNT}")).await.unwrap();
        run(client, "CREATE RDF VIEW w ON r AS 'SELECT (MAX(?o) AS ?m) { ?s ?p ?o }'")
            .await
            .unwrap();
        run(client, "SPARQL r 'INSERT DATA { <a:s> <a:p> 5 }'").await.unwrap();
        assert_eq!(run(client, "SELECT * FROM v, w").await.unwrap(), ["2,5"]);
        let earlier = COUNT.replace("(r,", &format!("(r AS OF '{time}',"));
        assert_eq!(run(client, &earlier).await.unwrap(), ["1"]);
        let request = format!("POST /sparql/pyralog/r?as_of={time}");
        let headers = "Content-Type: application/sparql-query\r\nAccept: text/csv\r\n";
        assert_eq!(program.ask(&request, headers, "SELECT ?o { ?s ?p ?o }").body, "o\r\n1\r\n");
        let answer =
            program.ask("POST /sql?format=csv", "Content-Type: application/sql\r\n", COUNT);
        assert_eq!(answer.body, "n\n2\n");
        run(client, "DROP RDF VIEW w").await.unwrap();
        assert!(run(client, "COPY r TO 'a.nq'").await.unwrap_err().contains("read-only"));
    });
}

#[test]
fn http_requests_have_the_usual_statuses() {
    let shop = Shop::new("CREATE RDF STORE r");
    let (program, quad) = (shop.serve(), "<a:s> <a:p> <a:o> <a:g> .\n");
    for (request, headers, body, status) in [
        ("POST /rdf/shop/r", "Content-Type: application/n-quads\r\n", quad, 204),
        ("PUT /rdf/shop/r?graph=a:g", "Content-Type: text/turtle\r\n", "<a:s> <a:p> 1 . x", 422),
        ("PUT /rdf/shop/r", "Content-Type: application/n-quads\r\n", "", 400),
        ("DELETE /rdf/shop/r?grap=a:g", "", "", 400),
        ("DELETE /rdf/shop/r?graph=a:g&as_of=1", "", "", 400),
        ("GET /rdf/shop/r", "Accept: text/turtle\r\n", "", 406),
        ("GET /rdf/shop/missing", "", "", 404),
        ("GET /sparql/missing/r?query=ASK%7B%7D", "", "", 404),
        ("GET /sparql/shop/r?query=ASK", "", "", 400),
    ] {
        let answer = program.ask(request, headers, body);
        assert_eq!(answer.status, status, "{request}: {answer:?}");
    }
    assert_eq!(program.ask("GET /rdf/r?database=shop", "", "").body, quad);
}
