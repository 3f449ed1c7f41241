//! Short statements, which do not wait for analytical queries.

use std::net::TcpStream;

use pyralog_query::limits::WAITING_MAX;
use serde_json::json;
use tokio_postgres::NoTls;

use crate::databases::Shop;
use crate::http::Program;
use crate::rpc::Rpc;

const SCHEMA: &str = "CREATE TABLE large (id INT PRIMARY KEY, code INT); CREATE INDEX by_code ON large (code);
    INSERT INTO large SELECT value, value % 5000 FROM range(15000); CREATE TABLE small (id INT PRIMARY KEY, n INT)";

fn serve(shop: &Shop) -> Program {
    let variables = [("XDG_CACHE_HOME", shop.cache.path().to_owned())];
    Program::start_with(&shop.served, &["--postgres", "127.0.0.1:0", "--max-queries=1"], &variables)
}

/// Starts a query that runs until its client disconnects, and as many more as can wait.
fn fill_queue(program: &Program) -> Vec<TcpStream> {
    let endless = "SELECT max(value) FROM generate_series(1, 1000000000000000)";
    // A query that has sent its result may still have its place, which would later be free.
    program.wait_for_queries(0);
    let send = |_| program.send("POST /sql", "Content-Type: application/sql\r\n", endless);
    let clients = (0..=WAITING_MAX).map(send).collect();
    program.wait_for_queries(WAITING_MAX + 1);
    clients
}

#[test]
fn transactions_commit_over_both_protocols_while_the_queue_is_full() {
    let shop = Shop::new(SCHEMA);
    let mut program = serve(&shop);
    let address = program.postgres();
    let _clients = fill_queue(&program);
    let mut rpc = Rpc::on_shop(&program);
    for (sql, expected) in [
        ("SELECT count(*) FROM large", json!("53000")),
        ("UPDATE large SET code = 0", json!("53000")),
        ("CREATE INDEX ON large (code, id)", json!("53000")),
        ("SELECT * FROM small, generate_series(1, 3)", json!("53000")),
        ("CREATE INDEX ON small (n)", json!([])),
        ("BEGIN", json!([])),
        ("CREATE TABLE other (id INT)", json!([])),
        ("INSERT INTO small SELECT id, code FROM large WHERE code = 7", json!([[3]])),
        ("UPDATE large SET code = -1 WHERE id BETWEEN 1 AND 4", json!([[4]])),
        ("WITH s AS (SELECT * FROM small) SELECT sum(id) FROM s", json!([[15021]])),
        ("COMMIT", json!([])),
    ] {
        assert_eq!(rpc.sql(sql), expected, "{sql}");
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let url = format!("postgresql://me@{address}/shop");
        let (mut client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
        tokio::spawn(connection);
        let transaction = client.transaction().await.unwrap();
        transaction.batch_execute("ALTER TABLE other ADD name TEXT").await.unwrap();
        assert_eq!(transaction.execute("DELETE FROM small WHERE id > $1", &[&7]).await.unwrap(), 2);
        let row = transaction.query_one("SELECT max(id) FROM large WHERE code = $1", &[&-1]).await;
        assert_eq!(row.unwrap().get::<_, i32>(0), 4);
        transaction.commit().await.unwrap();
    });
    shop.check("SELECT id, (SELECT count(name) FROM other) FROM small", "\n7,0\n");
}

#[test]
fn a_statement_that_is_not_short_takes_effect_once_and_keeps_its_transaction() {
    let shop = Shop::new(SCHEMA);
    let program = serve(&shop);
    let mut rpc = Rpc::on_shop(&program);
    for (sql, expected) in [
        ("BEGIN", json!([])),
        ("INSERT INTO small VALUES (1, 1)", json!([[1]])),
        ("UPDATE large SET code = code + 1", json!([[15000]])),
        ("SELECT min(code), count(*) FROM large", json!([[1, 15000]])),
        ("COMMIT", json!([])),
    ] {
        assert_eq!(rpc.sql(sql), expected, "{sql}");
    }
    shop.check("SELECT max(code), (SELECT n FROM small) FROM large", "\n5000,1\n");
    // Both read few rows, but one has a large result, and the other never ends.
    let _clients = fill_queue(&program);
    for sql in [
        "SELECT repeat('x', 9000000) FROM small",
        "WITH RECURSIVE r AS (SELECT n FROM small UNION ALL SELECT n FROM r) SELECT count(*) FROM r",
    ] {
        assert_eq!(rpc.sql(sql), "53000", "{sql}");
    }
}

#[test]
fn explain_names_the_index() {
    let shop = Shop::new(SCHEMA);
    let program = serve(&shop);
    let mut rpc = Rpc::on_shop(&program);
    for (condition, line) in [
        ("id > 7", "IndexScanExec: table=large, index=large_pkey (id)"),
        ("code IN (1, 2)", "IndexScanExec: table=large, index=by_code (code)"),
        ("id + code = 3", "TableScanExec: table=large"),
    ] {
        let plan = rpc.sql(&format!("EXPLAIN SELECT * FROM large WHERE {condition}")).to_string();
        assert!(plan.contains(line), "{plan}");
    }
}

#[test]
fn only_a_cypher_query_that_reads_much_waits_in_the_queue() {
    let shop = Shop::new("CREATE GRAPH g; CYPHER g 'CREATE (:A)-[:T]->(:B)'");
    let mut program = serve(&shop);
    let url = format!("postgresql://me@{}/shop", program.postgres());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
        tokio::spawn(connection);
        let query = "CYPHER g 'MATCH (:A)-->(b) UNWIND range(1, $n) AS i RETURN count(*)' USING n => $1::int";
        let statement = client.prepare(query).await.unwrap();
        let count = async |n: i32| {
            let row = client.query_one(&statement, &[&n]).await;
            row.map(|it| it.get::<_, i64>(0)).map_err(|it| it.code().unwrap().code().to_owned())
        };
        assert_eq!(count(50_000).await, Ok(50_000));
        let _clients = fill_queue(&program);
        assert_eq!(count(3).await, Ok(3));
        assert_eq!(count(50_000).await, Err("53000".to_owned()));
    });
}

#[test]
fn only_a_sparql_query_that_reads_much_waits_in_the_queue() {
    let numbers = (0..200).map(|it| it.to_string()).collect::<Vec<_>>().join(", ");
    let shop = Shop::new(&format!(
        "CREATE RDF STORE r; SPARQL r 'INSERT DATA {{ <a:s> <a:p> {numbers} }}'"
    ));
    let program = serve(&shop);
    let count = |pattern: &str| {
        let headers = "Content-Type: application/sparql-query\r\nAccept: text/csv\r\n";
        program.ask(
            "POST /sparql/shop/r",
            headers,
            &format!("SELECT (COUNT(*) AS ?n) {{ {pattern} }}"),
        )
    };
    let product = "?a ?b ?c . ?d ?e ?f";
    assert_eq!(count(product).body, "n\r\n40000\r\n");
    let _clients = fill_queue(&program);
    assert_eq!(count("?s ?p ?o").body, "n\r\n200\r\n");
    assert_eq!(count(product).status, 503);
}
