//! Graphs in databases. `query/graph/tests` tests the language; these tests cover storage, transactions and SQL.

use serde_json::json;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, NoTls};

use crate::accounts::{ANN, Protocol, ROOT, World, assert_refused};
use crate::databases::Shop;
use crate::rpc::Rpc;

const FRIENDS: &str = "CREATE GRAPH g; CYPHER g $$
    CREATE (a:Person {name: 'Ada', age: 36})-[:KNOWS {since: date('2020-02-29')}]->(b:Person {name: 'Bob', age: 9}),
        (b)-[:KNOWS]->(:Person {name: 'Cy', age: 10.5}) $$";

const SOCIAL: &str = r#"
    CREATE TABLE users (id INT PRIMARY KEY, name TEXT, age INT, joined DATE, karma NUMERIC(4, 1));
    CREATE TABLE posts (id INT PRIMARY KEY, author INT REFERENCES users, title TEXT);
    CREATE TABLE follows (fan INT, idol INT, since INT);
    CREATE COLLECTION bios;
    INSERT INTO users VALUES (1, 'Ada', 36, '2020-01-02', 1.5), (2, 'Bob', 30, NULL, NULL), (3, 'Cy', 20, NULL, NULL), (4, 'Di', 40, NULL, NULL);
    INSERT INTO posts VALUES (1, 2, 'tea'), (2, 3, 'cake');
    INSERT INTO follows VALUES (1, 2, 2020), (1, 3, 2021), (2, 3, 2022), (3, 3, 2023), (1, 9, 2024);
    INSERT INTO bios VALUES ('Bob', '{"city": "Oslo"}');
    CREATE PROPERTY GRAPH social
        VERTEX TABLES (users LABEL User, posts KEY (id) LABEL Post PROPERTIES (id, title))
        EDGE TABLES (
            follows SOURCE KEY (fan) REFERENCES users DESTINATION KEY (idol) REFERENCES users (id) LABEL FOLLOWS,
            posts SOURCE KEY (author) REFERENCES users DESTINATION KEY (id) REFERENCES posts LABEL WROTE NO PROPERTIES)"#;

/// A query that builds the adjacency index of a graph.
const WARM_UP: &str = "CYPHER g $$ CALL graph.components() $$";

#[track_caller]
fn assert_fails(shop: &Shop, sql: &str, words: &str) {
    let failure = shop.run(sql).unwrap_err();
    assert!(failure.contains(words), "{sql}: {failure}");
}

/// Runs `test` with two connections to the database.
fn connected(shop: &Shop, test: impl AsyncFnOnce(&Client, &Client)) {
    let mut program = shop.serve();
    let address = program.postgres();
    let (host, port) = address.split_once(':').unwrap();
    let config = format!("host={host} port={port} user=me dbname=shop");
    let connect = async || {
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
        tokio::spawn(connection);
        client
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { test(&connect().await, &connect().await).await });
}

async fn run(client: &Client, sql: &str) -> Result<(), String> {
    client.batch_execute(sql).await.map_err(|error| error.code().unwrap().code().to_owned())
}

async fn value(client: &Client, query: &str) -> serde_json::Value {
    let sql = format!("SELECT to_jsonb(c.v) FROM CYPHER(g, $$ {query} $$) c (v)");
    client.query_one(&sql, &[]).await.unwrap().get(0)
}

#[test]
fn results_have_sql_types_or_compare_as_json() {
    let shop = Shop::new(FRIENDS);
    shop.check("CYPHER g $$ MATCH (a)-[*]->(b) RETURN toString(a.name) AS name, count(*) AS n ORDER BY n $$", "name,n\nBob,1\nAda,2\n");
    let ages = "CYPHER(g, 'MATCH (p:Person) RETURN p.name AS name, p.age AS age')";
    shop.check(&format!("SELECT age FROM {ages} ORDER BY age"), "age\n9\n10.5\n36\n");
    shop.check(
        &format!("SELECT name FROM {ages} AS p (name text, age real) WHERE age > 9 ORDER BY 1"),
        "name\nAda\nCy\n",
    );
    assert_fails(&shop, &format!("SELECT 1 FROM {ages} WHERE age > 9"), "jsonb");
    assert_fails(&shop, &format!("SELECT 1 FROM {ages} WHERE name = 'Ada'::text"), "jsonb");
    shop.check("SELECT r->'properties'->>'since' AS s FROM CYPHER(g, 'MATCH ({age: $a})-[r]->() RETURN r', a => 30 + 6)", "s\n2020-02-29\n");
    shop.check("CYPHER g 'MATCH ()-[r]->() RETURN max(r.since.year) + size($l) AS y' USING l => ARRAY[1, 2]", "y\n2022\n");
    shop.check(&format!("CREATE TEMP VIEW v AS SELECT * FROM {ages}; CYPHER g 'CREATE (:Person)'; SELECT count(*) AS n FROM v"), "n\n4\n");
    assert_fails(&shop, "SELECT * FROM CYPHER(g, 'CREATE (n) RETURN n')", "cannot change a graph");
    assert_fails(&shop, "CYPHER g $$ MATCH (n)\n RETURN m $$", "line 2, column 9");
    assert_fails(&shop, "CYPHER h 'RETURN 1'", "there is no graph `h`");
}

#[test]
fn a_transaction_changes_rows_and_graphs_together() {
    let shop = Shop::new(&format!("{FRIENDS}; CREATE TABLE t (n BIGINT)"));
    let changes = "CYPHER g $$ MATCH (n {name: 'Bob'}) DETACH DELETE n $$; INSERT INTO t SELECT * FROM CYPHER(g, 'MATCH (n) RETURN count(*)')";
    let state = "SELECT (SELECT max(n) FROM t) AS n, count(*) AS edges FROM g_edges";
    shop.check(&format!("BEGIN; {changes}; ROLLBACK; {state}"), "n,edges\n,2\n");
    assert_fails(
        &shop,
        "CYPHER g $$ MATCH (n) SET n.age = 1 DELETE n $$",
        "still has relationships",
    );
    shop.check(
        &format!(
            "BEGIN; SAVEPOINT s; CYPHER g 'CREATE ()'; ROLLBACK TO s; {changes}; COMMIT; {state}"
        ),
        "n,edges\n2,0\n",
    );
    shop.check("CYPHER g 'MATCH (n) RETURN toFloat(sum(n.age)) AS total'", "total\n46.5\n");
}

#[test]
fn the_tables_of_a_graph_can_be_loaded_but_not_broken() {
    let shop =
        Shop::new("CREATE GRAPH g; CYPHER g 'CREATE CONSTRAINT FOR (p:P) REQUIRE p.k IS UNIQUE'");
    shop.check(
        r#"INSERT INTO g_nodes SELECT n, '["P"]', json_build_object('k', n) FROM generate_series(1, 1500) AS s (n);
        INSERT INTO g_edges (src, type, dst) SELECT n, 'NEXT', n + 1 FROM generate_series(1, 1499) AS s (n);
        CYPHER g $$ MATCH p = shortestPath((:P {k: 1.0})-[*]-(:P {k: 1500})) CREATE (n:P) RETURN length(p) AS l, id(n) AS id $$"#,
        "l,id\n1499,1501\n",
    );
    for (sql, words) in [
        ("CYPHER g 'CREATE (:P {k: 7.0})'", "unique constraint `g_P_k_key`"),
        ("CYPHER g 'CREATE (n {k: 7}) SET n:P'", "unique constraint"),
        ("INSERT INTO g_nodes VALUES (0, '[]', '[1]')", "must be a JSON object"),
        ("INSERT INTO g_edges (src, type, dst) VALUES (1, 'T', 0)", "foreign key"),
        ("DROP TABLE g_edges", "would break the graph"),
        ("DROP INDEX g_edges_src_type_dst_idx", "would break the graph"),
        ("ALTER TABLE g_nodes RENAME COLUMN labels TO tags", "would break the graph"),
        ("CREATE GRAPH g", "already exists"),
    ] {
        assert_fails(&shop, sql, words);
    }
    shop.check("CYPHER g 'DROP CONSTRAINT g_P_k_key'; CYPHER g 'CREATE (:P {k: 7})'", "count\n1\n");
    shop.check("CYPHER g 'CREATE INDEX FOR (p:P) ON (p.k)'; CYPHER g 'MATCH (p:P) WHERE p.k IN [7, 8] RETURN count(p)'", "\n3\n");
    shop.check("DROP GRAPH g; DROP GRAPH IF EXISTS g; CREATE GRAPH g; CYPHER g 'MATCH (n) RETURN count(n)'", "\n0\n");
}

#[test]
fn concurrent_transactions_keep_a_graph_consistent() {
    connected(&Shop::new(FRIENDS), async |first, second| {
        let link = "CYPHER g $$ MATCH (a {name: 'Ada'}), (z:Z) CREATE (a)-[:T]->(z) $$";
        let (merge, delete) =
            ("CYPHER g $$ MERGE (:Z {k: 1}) $$", "CYPHER g $$ MATCH (z:Z) DETACH DELETE z $$");
        let snapshot = "BEGIN ISOLATION LEVEL REPEATABLE READ";
        for (begin, open, committed) in
            [("BEGIN", merge, merge), (snapshot, delete, link), (snapshot, link, delete)]
        {
            run(first, &format!("{begin}; {open}")).await.unwrap();
            run(second, committed).await.unwrap();
            assert_eq!(run(first, "COMMIT").await, Err("40001".to_owned()), "{open}");
        }
        // With an index, only equal values conflict.
        run(first, "CYPHER g 'CREATE INDEX FOR (z:Z) ON (z.k)'").await.unwrap();
        for (key, expected) in [(2, Ok(())), (3, Err("40001".to_owned()))] {
            run(first, &format!("BEGIN; CYPHER g 'MERGE (:Z {{k: {key}}})'")).await.unwrap();
            run(second, &format!("CYPHER g 'MERGE (:Z {{k: {}}})'", 2 * key - 3)).await.unwrap();
            assert_eq!(run(first, "COMMIT").await, expected);
        }
        let merges = [first, second].map(|it| run(it, "CYPHER g 'MERGE (:Z {k: 4})'"));
        assert_eq!(futures_util::future::join_all(merges).await, [Ok(()), Ok(())]);
        assert_eq!(
            value(first, "MATCH (z:Z) WITH z.k AS k ORDER BY k RETURN collect(k)").await,
            json!([1, 2, 3, 4])
        );
    });
}

#[test]
fn the_adjacency_index_follows_every_change() {
    connected(&Shop::new(FRIENDS), async |first, second| {
        let query = "MATCH (a:Person)-[r:KNOWS]->(b) WITH a.name + b.name + coalesce(r.w, '') AS e ORDER BY e RETURN collect(e)";
        run(first, WARM_UP).await.unwrap();
        run(second, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1 FROM g_nodes").await.unwrap();
        let start: String =
            first.query_one("SELECT now()::text FROM g_nodes LIMIT 1", &[]).await.unwrap().get(0);
        for (change, expected) in [
            (
                "CYPHER g $$ MATCH (c {name: 'Cy'}) CREATE (c)-[:KNOWS]->(:Person {name: 'Di'}) $$",
                json!(["AdaBob", "BobCy", "CyDi"]),
            ),
            (
                "CYPHER g $$ MATCH (a {name: 'Ada'})-[r]->() SET a.name = 'Al', r.w = '!' $$",
                json!(["AlBob!", "BobCy", "CyDi"]),
            ),
            ("UPDATE g_edges SET type = 'KNEW' WHERE id = 2", json!(["AlBob!", "CyDi"])),
            (
                "BEGIN ISOLATION LEVEL REPEATABLE READ; CYPHER g $$ MATCH (d {name: 'Di'}) DETACH DELETE d $$",
                json!(["AlBob!"]),
            ),
            ("ROLLBACK; CYPHER g $$ MATCH (a {name: 'Al'}) REMOVE a:Person $$", json!(["CyDi"])),
            ("CYPHER g $$ UNWIND range(1, 1100) AS i CREATE () $$", json!(["CyDi"])),
            (WARM_UP, json!(["CyDi"])),
        ] {
            run(first, change).await.unwrap();
            assert_eq!(value(first, query).await, expected, "{change}");
            assert_eq!(value(second, query).await, json!(["AdaBob", "BobCy"]), "{change}");
            let past = first
                .query_one(&format!("CYPHER g AS OF '{start}' $$ {query} $$"), &[])
                .await
                .unwrap();
            assert_eq!(past.get::<_, serde_json::Value>(0), json!(["AdaBob", "BobCy"]), "{change}");
        }
    });
}

#[test]
fn a_label_that_a_node_has_lost_no_longer_matches() {
    connected(&Shop::new(FRIENDS), async |client, _| {
        let query = "MATCH ()-[:KNOWS]->(:Person) RETURN count(*)";
        run(client, WARM_UP).await.unwrap();
        assert_eq!(value(client, query).await, json!(2));
        run(client, "CYPHER g $$ MATCH (b {name: 'Bob'}) REMOVE b:Person $$").await.unwrap();
        assert_eq!(value(client, query).await, json!(1));
    });
}

#[test]
fn the_image_of_a_mapped_graph_is_never_stale() {
    connected(&Shop::new(SOCIAL), async |first, second| {
        let query = "CYPHER social 'MATCH (:User {id: 1.0})-[:FOLLOWS]->(b) RETURN count(b)'";
        let count = async |it: &Client| it.query_one(query, &[]).await.unwrap().get::<_, i64>(0);
        run(second, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1 FROM users").await.unwrap();
        for (change, expected) in [
            ("INSERT INTO bios VALUES ('Cy', '{}')", 2),
            ("INSERT INTO follows VALUES (1, 4)", 3),
            ("BEGIN; INSERT INTO users (id) VALUES (9)", 4),
            ("ROLLBACK", 3),
            ("BEGIN; TRUNCATE follows", 0),
            ("ROLLBACK; DELETE FROM users WHERE id = 4", 2),
            ("TRUNCATE follows", 0),
        ] {
            run(first, change).await.unwrap();
            let counts = [count(first).await, count(first).await, count(second).await];
            assert_eq!(counts, [expected, expected, 2], "{change}");
        }
        // A query on the image counts as a read of the tables.
        count(first).await;
        run(first, &format!("BEGIN; {query}; INSERT INTO bios VALUES ('Di', '{{}}')"))
            .await
            .unwrap();
        run(second, "ROLLBACK; INSERT INTO follows VALUES (1, 2)").await.unwrap();
        assert_eq!(run(first, "COMMIT").await, Err("40001".to_owned()));
    });
}

#[test]
fn every_protocol_passes_parameters() {
    let shop = Shop::new(FRIENDS);
    connected(&shop, async |client, _| {
        let sql = "CYPHER g $$ UNWIND $rows AS row CREATE (n:N {k: row.k + $add, t: $text}) RETURN n.k, count(*) $$ \
                   USING rows => $1::jsonb, add => $2::bigint, text => $3";
        let statement = client.prepare(sql).await.unwrap();
        assert_eq!(
            statement.columns().iter().map(|it| it.type_().clone()).collect::<Vec<_>>(),
            [Type::JSONB, Type::INT8]
        );
        let row =
            client.query_one(&statement, &[&json!([{"k": 1}]), &2_i64, &"it''s"]).await.unwrap();
        assert_eq!(row.get::<_, serde_json::Value>(0), json!(3));
        let row = client
            .query_one(
                "CYPHER g 'MATCH (n:N {k: $k}) RETURN toString(n.t)' USING k => $1::int",
                &[&3],
            )
            .await;
        assert_eq!(row.unwrap().get::<_, &str>(0), "it''s");
        let typed = [(&json!([1, 2]) as _, Type::JSONB)];
        let rows =
            client.query_typed("CYPHER g 'UNWIND $x AS v RETURN v' USING x => $1", &typed).await;
        assert_eq!(rows.unwrap().len(), 2);
        let infinite = "SELECT * FROM CYPHER(g, 'RETURN toString($x)', x => $1::float8)";
        let row = client.query_one(infinite, &[&f64::INFINITY]).await;
        assert_eq!(row.unwrap().get::<_, &str>(0), "Infinity");
        let named = "CYPHER g 'MATCH (n:N) SET n.k = $k' USING k => :k";
        assert_eq!(run(client, named).await, Err("42P02".to_owned()));
        assert_eq!(client.execute("CYPHER g 'MATCH (n:N) DELETE n'", &[]).await.unwrap(), 1);
    });
    let program = shop.serve();
    let post = |sql: &str| {
        let body = json!({"sql": sql, "args": ["Cy"], "database": "shop"}).to_string();
        program.ask("POST /sql", "Content-Type: application/json\r\n", &body).body
    };
    let found = post("CYPHER g 'MATCH (n {name: $n}) RETURN n' USING n => $1");
    assert!(found.contains("Person"), "{found}");
    let refused = post("CYPHER g 'CREATE ({name: $n})' USING n => $1");
    assert!(refused.contains("read-only"), "{refused}");
    let created = Rpc::on_shop(&program).sql("CYPHER g 'CREATE (n {k: 42}) RETURN n.k'");
    assert!(created.to_string().contains("42"), "{created}");
}

#[test]
fn a_query_needs_the_privileges_on_the_tables() {
    let world = World::new();
    world.grant(&["read:query"]);
    let root = |sql: &str| world.sql(Protocol::Postgres, ROOT, sql).unwrap();
    root(&format!(
        "{FRIENDS}; CREATE TABLE t (id INT PRIMARY KEY); CREATE PROPERTY GRAPH p VERTEX TABLES (t)"
    ));
    for (privilege, table, sql) in [
        ("SELECT", "g_edges", "CYPHER g 'MATCH (n) RETURN n'"),
        ("SELECT", "g_nodes", "SELECT * FROM graph_pagerank(g AS OF (now()))"),
        ("INSERT", "g_edges", "CYPHER g 'CREATE ()-[:T]->()'"),
        ("UPDATE", "g_nodes", "CYPHER g 'MATCH (n) SET n.k = 1'"),
        ("DELETE", "g_edges", "CYPHER g 'MATCH (n) DETACH DELETE n'"),
        ("SELECT", "t", "CYPHER p 'MATCH (n) RETURN n'"),
        ("SELECT", "t", "SELECT * FROM GRAPH (n:t)"),
    ] {
        root(&format!(
            "GRANT ALL ON g_nodes, g_edges, t TO ann; REVOKE {privilege} ON {table} FROM ann"
        ));
        assert_refused(
            world.sql(Protocol::Postgres, ANN, sql),
            "42501",
            &format!("{privilege} on `{table}`"),
        );
        root(&format!("GRANT {privilege} ON {table} TO ann"));
        world.sql(Protocol::Postgres, ANN, sql).unwrap();
    }
    for sql in ["DROP GRAPH g", "CYPHER g 'CREATE INDEX FOR (n:N) ON (n.k)'"] {
        assert_refused(world.sql(Protocol::Postgres, ANN, sql), "42501", "ann lacks");
    }
}

#[test]
fn an_unbounded_path_ends_at_the_time_limit() {
    let shop = Shop::new(
        "CREATE GRAPH g; CYPHER g 'UNWIND range(1, 9) AS i CREATE ()'; CYPHER g 'MATCH (a), (b) CREATE (a)-[:T]->(b)'",
    );
    let output = shop
        .command("CYPHER g 'MATCH ()-[*]->() RETURN count(*)'")
        .args(["--max-time", "1s"])
        .output()
        .unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    assert!(message.contains("ended after 1s"), "{message}");
}

#[test]
fn patterns_in_sql_are_joins_of_the_tables() {
    let shop = Shop::new(SOCIAL);
    for (sql, expected) in [
        (
            "SELECT u.name, COUNT(follower) FROM users u JOIN GRAPH (u)-[:FOLLOWS]->(follower) WHERE u.age > 25 GROUP BY u.name ORDER BY 1",
            "name,count\nAda,2\nBob,1\n",
        ),
        (
            "SELECT u.name, COUNT(f) AS n FROM users u LEFT JOIN GRAPH social (U)<-[e:FOLLOWS WHERE e.since > 2020]-(f) GROUP BY 1 ORDER BY 1",
            "name,n\nAda,0\nBob,0\nCy,3\nDi,0\n",
        ),
        (
            "SELECT x.name, b.city AS city FROM GRAPH (alice:User {id: 1})-[:FOLLOWS]->(x) JOIN DOCUMENT bios b ON b.id = x.name",
            "name,city\nBob,Oslo\n",
        ),
        ("SELECT p.title FROM GRAPH (u:User {id: 2})-[:FOLLOWS]->()-[]->(p:Post)", "title\ncake\n"),
        (
            "SELECT * FROM GRAPH_TABLE (social MATCH (a IS User)-[IS FOLLOWS]-(b), (b)->(p IS Post) WHERE a.id = 3 COLUMNS (b.name, p.title AS t)) g ORDER BY t",
            "name,t\nCy,cake\nBob,tea\n",
        ),
        (
            "SELECT count(*) AS n FROM users u JOIN GRAPH social g ON g.src = u.id WHERE g.type = 'WROTE'",
            "n\n2\n",
        ),
        (
            "CREATE GRAPH g; CYPHER g 'CREATE ()-[:FOLLOWS]->()-[:LIKES]->()';
             SELECT u.name FROM users u LEFT JOIN g_edges e ON e.src = u.id WHERE e.type = 'FOLLOWS'",
            "name\nAda\n",
        ),
        ("SELECT max(dst) AS n FROM GRAPH social WHERE src = 1", "n\n9\n"),
        (
            "WITH follows AS (SELECT 1 AS fan) SELECT count(*) AS n FROM GRAPH (a)-[:FOLLOWS]->(a)",
            "n\n1\n",
        ),
        (
            "CREATE TABLE graph (id INT); INSERT INTO graph (id) VALUES (7); SELECT a FROM graph social (a)",
            "a\n7\n",
        ),
    ] {
        shop.check(sql, expected);
    }
    for (sql, words) in [
        ("SELECT 1 FROM GRAPH (a:User)-->(b)", "begins a comment"),
        ("SELECT 1 FROM GRAPH (a)-[:FOLLOWS*2]->(b)", "variable length"),
        ("SELECT 1 FROM GRAPH (a)-[]->(b)", "several tables"),
        ("SELECT 1 FROM posts p JOIN GRAPH (p)-[:FOLLOWS]->(b)", "no tables of the graph"),
        ("CREATE PROPERTY GRAPH p VERTEX TABLES (follows)", "primary key"),
        ("CREATE PROPERTY GRAPH p VERTEX TABLES (users PROPERTIES (nick))", "nick"),
        ("CYPHER social 'CREATE ()'", "not supported"),
        ("DROP TABLE follows; CYPHER social 'RETURN 1'", "`social` needs `follows`"),
    ] {
        assert_fails(&shop, sql, words);
    }
}

#[test]
fn a_mapped_graph_does_not_guess_about_aliases_and_types() {
    let shop = Shop::new(SOCIAL);
    let lonely = |pattern| {
        format!("SELECT id FROM users u WHERE NOT EXISTS (SELECT 1 FROM GRAPH {pattern})")
    };
    assert_fails(&shop, &lonely("(u)-[:FOLLOWS]->(f)"), "alias of an outer query");
    shop.check(&lonely("(a)-[:FOLLOWS]->(f) WHERE a.id = u.id"), "id\n4\n");
    shop.served.fill("calls", 1, [r#"{"a":1,"b":2,"w":1}"#, r#"{"a":2,"b":3,"w":"x"}"#]);
    shop.check(
        "CREATE PROPERTY GRAPH phone VERTEX TABLES (users)
             EDGE TABLES (calls SOURCE KEY (a) REFERENCES users DESTINATION KEY (b) REFERENCES users);
         CYPHER phone $$ MATCH ()-[r]->() WHERE r.w = 1 RETURN r.w + 1 AS n $$",
        "n\n2\n",
    );
    let days = "CREATE TABLE days (d DATE PRIMARY KEY); CREATE TABLE trips (a TIMESTAMP, b TIMESTAMP);
        CREATE PROPERTY GRAPH t VERTEX TABLES (days) EDGE TABLES (trips SOURCE KEY (a) REFERENCES days DESTINATION KEY (b) REFERENCES days);
        CYPHER t $$ MATCH ()-->() RETURN count(*) $$";
    assert_fails(&shop, days, "do not have the types");
}

#[test]
fn cypher_and_algorithms_read_tables_and_logs() {
    let shop = Shop::new(SOCIAL);
    shop.check(
        "CYPHER social $$ MATCH (a:User {id: 1})-[:FOLLOWS*]->()-[:WROTE]->(p) RETURN DISTINCT p.title AS t, a.joined + duration('P1D') AS d, a.karma AS k ORDER BY t $$",
        "t,d,k\ncake,2020-01-03,1.5\ntea,2020-01-03,1.5\n",
    );
    shop.served.fill(
        "calls",
        1,
        [r#"{"caller":4,"callee":1,"cost":2}"#, r#"{"caller":1,"callee":3,"cost":0.5}"#],
    );
    shop.check(
        "CREATE PROPERTY GRAPH phone VERTEX TABLES (users)
             EDGE TABLES (calls SOURCE KEY (caller) REFERENCES users DESTINATION KEY (callee) REFERENCES users);
         SELECT name, distance FROM graph_shortest_paths(phone, source => 4, weight => 'cost') JOIN users USING (id) WHERE distance > 0 ORDER BY 2 DESC LIMIT 1",
        "name,distance\nCy,2.5\n",
    );
    shop.check(
        "SELECT b.name FROM users a JOIN GRAPH (a)-[c:calls]->(b) WHERE c.cost < 1",
        "name\nCy\n",
    );
    shop.check(
        "CREATE TEMP VIEW sizes AS SELECT n, (SELECT count(*) FROM calls) AS m FROM CYPHER(phone, 'MATCH ()-->() RETURN count(*) AS n');
         SELECT * FROM sizes; INSERT INTO calls (caller, callee) VALUES (3, 4); SELECT * FROM sizes",
        "n,m\n2,2\ncount\n1\nn,m\n3,3\n",
    );
    assert_fails(&shop, "SELECT * FROM graph_bfs(phone, start => 1)", "no option `start`");
}

#[test]
fn cypher_fails_to_read_a_number_that_a_float_would_change() {
    let shop = Shop::new(
        r#"CREATE TABLE t (id INT PRIMARY KEY, a NUMERIC(30, 2), j JSONB);
        INSERT INTO t VALUES (1, 12345678901234567.89, '["\" 0.12345678901234567890", 9007199254740993, 1e300]'),
            (2, 100000000000000100, '{"x": 12345678901234567890}'), (3, 0.1, NULL);
        CREATE PROPERTY GRAPH g VERTEX TABLES (t)
            EDGE TABLES (t SOURCE KEY (id) REFERENCES t DESTINATION KEY (id) REFERENCES t LABEL SELF);
        CREATE PROPERTY GRAPH keyed VERTEX TABLES (t KEY (a))"#,
    );
    for query in [
        "MATCH (n) RETURN count(DISTINCT n.a)",
        "MATCH (n {id: 2}) RETURN n.a = 100000000000000100",
        "MATCH (n {id: 2}) RETURN n.j",
        "MATCH (n {id: 1}) RETURN n",
        "MATCH (n {id: 1}) RETURN properties(n)",
        "MATCH ({id: 1})-[r]->() RETURN r.a",
        "MATCH ({id: 1})-[r]->() RETURN r",
    ] {
        assert_fails(&shop, &format!("CYPHER g $$ {query} $$"), "more digits than a float");
    }
    assert_fails(&shop, "CYPHER keyed $$ MATCH (n) RETURN count(*) $$", "more digits than a float");
    let parameter = "SELECT * FROM CYPHER(g, 'RETURN $x', x => 12345678901234567.89)";
    assert_fails(&shop, parameter, "more digits than a float");
    shop.check("CYPHER g $$ MATCH (n {id: 3}) RETURN n.a AS a $$", "a\n0.1\n");
    shop.check(
        "CYPHER g $$ MATCH (n {id: 1})-[r]->() RETURN n.j[1] AS x, type(r) AS y $$",
        "x,y\n9007199254740993,SELF\n",
    );
}

#[test]
fn a_native_graph_rejects_a_number_that_a_later_change_would_round() {
    let shop = Shop::new("CREATE GRAPH g");
    let insert = |it| format!(r#"INSERT INTO g_nodes (properties) VALUES ('{{"x": {it}}}')"#);
    for number in ["18446744073709551617", "1e-400", "[0.12345678901234567891]"] {
        assert_fails(&shop, &insert(number), "more digits than a float");
    }
    shop.run(&insert("0.10000000000000001")).unwrap();
}

#[test]
fn the_mixed_fields_of_a_log_keep_their_json_types() {
    let shop = Shop::new(
        "CREATE TABLE spans (i INTERVAL PRIMARY KEY); CREATE PROPERTY GRAPH s VERTEX TABLES (spans)",
    );
    let records = [
        r#"{"k":1,"m":"12","o":{"m":"1e3"}}"#,
        r#"{"k":2,"m":12,"o":{"m":5}}"#,
        r#"{"k":3,"m":true,"p":{"a":1}}"#,
        r#"{"k":4,"p":{"b":1},"o":7}"#,
    ];
    shop.served.fill("l", 1, records);
    shop.run("CREATE PROPERTY GRAPH g VERTEX TABLES (l KEY (k))").unwrap();
    for (condition, key) in [
        ("n.m = '12'", 1),
        ("n.o = {m: '1e3'}", 1),
        ("n.p = {a: 1}", 3),
        ("n.o = 7", 4),
        ("n.m = 12", 2),
        ("n.m = true", 3),
        ("n.m IS NULL", 4),
    ] {
        shop.check(
            &format!("CYPHER g $$ MATCH (n) WHERE {condition} RETURN n.k AS k $$"),
            &format!("k\n{key}\n"),
        );
    }
    assert_fails(&shop, "CYPHER s $$ MATCH (n) RETURN n $$", "whose key is an interval");
}
