//! Tests of GraphQL queries and mutations. `query/graphql/judge` compares generated queries with the reference implementation.

mod subscriptions;

use pyralog_shard::DataConfig;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::accounts::{ANN, Protocol, ROOT, Who, World, header};
use crate::http::Program;
use crate::rpc::Rpc;
use crate::server::Served;

/// A log server and a query server without accounts.
struct Api {
    program: Program,
    served: Served,
    _folder: TempDir,
}

impl Api {
    fn start(statements: &str, arguments: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
        let program = Program::start_with(
            &served,
            arguments,
            &[("XDG_CACHE_HOME", folder.path().join("cache"))],
        );
        let api = Self { program, served, _folder: folder };
        api.sql(statements);
        api
    }

    fn sql(&self, statements: &str) {
        let mut rpc = Rpc::connect(&self.program);
        for statement in
            statements.split(";\n").flat_map(|it| it.split("; ")).filter(|it| !it.is_empty())
        {
            let result = rpc.sql(statement);
            assert!(result.is_array(), "{statement}: {result}");
        }
    }

    fn with(&self, query: &str, variables: &Value) -> Value {
        post(&self.program, None, &json!({ "query": query, "variables": variables }))
    }

    #[track_caller]
    fn data(&self, query: &str) -> Value {
        data(self.with(query, &Value::Null))
    }

    /// Returns the code and the message of the first error.
    fn error(&self, query: &str) -> String {
        let response = self.with(query, &Value::Null);
        format!(
            "{} {}",
            response["errors"][0]["extensions"]["code"], response["errors"][0]["message"]
        )
    }
}

fn post(program: &Program, who: Who, body: &Value) -> Value {
    program
        .ask(
            "POST /graphql",
            &(header(who) + "Content-Type: application/json\r\n"),
            &body.to_string(),
        )
        .json()
}

#[track_caller]
fn data(mut response: Value) -> Value {
    assert_eq!(response.get("errors"), None);
    response["data"].take()
}

const SHOP: &str = r#"CREATE TABLE users (id SERIAL PRIMARY KEY, name TEXT NOT NULL, email TEXT UNIQUE, age INT);
    CREATE TABLE orders (id BIGSERIAL PRIMARY KEY, user_id INT REFERENCES users, total NUMERIC(10, 2) CHECK (total >= 0));
    CREATE COLLECTION products SCHEMA '{"required": ["name"], "properties": {"name": {"type": "string"}, "price": {"type": "number"}}}';
    CREATE TABLE items (order_id BIGINT REFERENCES orders, line INT, product_id TEXT REFERENCES products, PRIMARY KEY (order_id, line));
    INSERT INTO users (name, email, age) VALUES ('Ada', 'a@x', 36), ('Ben', NULL, 18), ('Cleo', NULL, 20);
    INSERT INTO orders (user_id, total) VALUES (1, 9.5), (2, 1);
    INSERT INTO products VALUES ('t', '{"name": "tea", "price": 4.75}');
    INSERT INTO items VALUES (1, 1, 't'), (1, 2, 't')"#;

#[test]
fn the_example_of_the_paper_runs() {
    let found = Api::start(SHOP, &[]).data(
        "query { users(age_gt: 18) { name email orders { id total products { name price } } } }",
    );
    let order =
        json!({ "id": "1", "total": "9.50", "products": [{ "name": "tea", "price": 4.75 }] });
    let users = json!([{ "name": "Ada", "email": "a@x", "orders": [order] }, { "name": "Cleo", "email": null, "orders": [] }]);
    assert_eq!(found, json!({ "users": users }));
}

#[test]
fn values_of_every_type_are_stored_compared_and_paged() {
    let columns = [
        ("BOOLEAN", json!([false, true])),
        ("SMALLINT", json!([-7, 7])),
        ("BIGINT", json!(["9007199254740993", "9223372036854775807"])),
        ("NUMERIC(30, 3)", json!(["-0.100", "12345678901234567890.125"])),
        ("NUMERIC", json!(["1.50", "10"])),
        ("REAL", json!([0.1, 0.3])),
        ("DOUBLE PRECISION", json!([0.1, 1e300])),
        ("TEXT", json!(["'' \\' \") OR TRUE; -- $1", "é\n"])),
        ("CHAR(3)", json!(["a  ", "ab "])),
        ("BYTEA", json!(["00ff", "ab"])),
        ("DATE", json!(["1999-12-31", "2026-01-01"])),
        ("TIME", json!(["01:02:03.000004", "23:00:00"])),
        ("TIMESTAMP", json!(["2026-01-01T00:00:00", "2026-01-01T00:00:00.000001"])),
        ("TIMESTAMPTZ", json!(["2026-01-01T00:00:00Z", "2026-01-01T00:00:00.000001Z"])),
        ("INTERVAL", json!(["2 days 03:00:01.5", "1 year 2 mons"])),
        (
            "UUID",
            json!(["00000000-0000-0000-0000-00000000000a", "f0000000-0000-0000-0000-000000000000"]),
        ),
        ("JSON", json!(["null", { "a": [1, "'"] }])),
        ("JSONB", json!([2, 10])),
    ];
    let definitions: Vec<_> =
        columns.iter().enumerate().map(|(index, it)| format!("c{index} {}", it.0)).collect();
    let api = Api::start(
        &format!("CREATE TABLE t (id INT PRIMARY KEY, {})", definitions.join(", ")),
        &[],
    );
    let rows = [(1, 1), (2, 2), (3, 0), (4, 1), (5, 2)].map(|(id, choice)| {
        let cells = columns
            .iter()
            .enumerate()
            .map(|(index, it)| (format!("c{index}"), it.1[choice].clone()));
        cells.chain([("id".to_owned(), id.into())]).collect::<Value>()
    });
    let names: Vec<_> = (0..columns.len()).map(|index| format!("c{index}")).collect();
    let create = format!(
        "mutation ($rows: [TInput!]!) {{ createT(input: $rows) {{ rows {{ id {} }} }} }}",
        names.join(" ")
    );
    assert_eq!(data(api.with(&create, &json!({ "rows": rows })))["createT"]["rows"], json!(rows));
    let noon = r#"{ t(where: {c10: {gte: "2026-01-01T12:00:00Z"}}) { id } }"#;
    assert!(api.error(noon).contains("is not a valid Date"));
    for (name, (_, values)) in names.iter().zip(&columns) {
        let filter =
            json!({ "a": { name: { "eq": values[0] } }, "b": { name: { "in": [values[1]] } } });
        let found = data(api.with(
            "query ($a: TFilter, $b: TFilter) { a: t(where: $a) { id } b: t(where: $b) { id } }",
            &filter,
        ));
        assert_eq!(found, json!({ "a": [{ "id": 3 }], "b": [{ "id": 1 }, { "id": 4 }] }), "{name}");
        assert_eq!(
            paged_ids(&api, &format!("{{field: {name}}}"), "first: 2, after"),
            [3, 1, 4, 2, 5],
            "{name}"
        );
    }
    assert_eq!(paged_ids(&api, "{field: c1, direction: DESC}", "first: 1, after"), [2, 5, 1, 4, 3]);
    assert_eq!(paged_ids(&api, "{field: c1}", "last: 1, before"), [5, 2, 4, 1, 3]);
}

/// Returns the ids of all pages of `t`. `paging` ends with the name of the argument for the cursor.
fn paged_ids(api: &Api, order: &str, paging: &str) -> Vec<i64> {
    let fields = "edges { cursor node { id } } pageInfo { hasNextPage hasPreviousPage }";
    let query = format!(
        "query ($c: String) {{ p: tConnection(orderBy: {order}, {paging}: $c) {{ {fields} }} }}"
    );
    let (mut ids, mut cursor) = (Vec::new(), Value::Null);
    for _ in 0..10 {
        let page = data(api.with(&query, &json!({ "c": cursor })))["p"].take();
        for edge in page["edges"].as_array().unwrap() {
            ids.extend(edge["node"]["id"].as_i64());
            cursor = edge["cursor"].clone();
        }
        if page["pageInfo"] == json!({ "hasNextPage": false, "hasPreviousPage": false }) {
            break;
        }
    }
    ids
}

#[test]
fn names_that_are_invalid_or_taken_get_other_ones() {
    let sql = r#"CREATE TABLE "a b" ("not" INT, "1" INT, "q"");---" INT, "__x" INT, "q_" INT); CREATE TABLE a_b (id INT PRIMARY KEY);
        CREATE TABLE query (id INT); CREATE TABLE "a_bByKey" (id INT); INSERT INTO "a b" VALUES (1, 2, 3, 4, 5), (1, 2, 3, 4, 5)"#;
    let api = Api::start(sql, &[]);
    api.served.fill("a.b", 1, ["x"]);
    let found = api.data("{ a_b { id } a_b_2(not_2_eq: 1) { __typename not_2 x1 q______ x__x q_ } a_b_3 { value } a_bByKey_2(id: 1) { id } query { id } }");
    let row = json!({ "__typename": "AB2", "not_2": 1, "x1": 2, "q______": 3, "x__x": 4, "q_": 5 });
    assert_eq!(
        found,
        json!({ "a_b": [], "a_b_2": [row, row], "a_b_3": [{ "value": "x" }], "a_bByKey_2": null, "query": [] })
    );
}

#[test]
fn a_new_table_does_not_take_over_the_mutations_of_another() {
    let api = Api::start(r#"CREATE TABLE users (id INT); CREATE TABLE "Users" (id INT)"#, &[]);
    assert!(
        api.error("mutation { createUsers(input: {id: 1}) { count } }").contains("InvalidQuery")
    );
    api.data("mutation { create_users(input: {id: 1}) { count } }");
    assert_eq!(
        api.data("{ users { id } Users { id } }"),
        json!({ "users": [{ "id": 1 }], "Users": [] })
    );
}

#[test]
fn a_mutation_neither_ignores_a_condition_nor_rounds_a_variable() {
    let api = Api::start(
        "CREATE TABLE t (id INT PRIMARY KEY, boss INT REFERENCES t, n NUMERIC DEFAULT 7)",
        &[],
    );
    let created =
        api.data("mutation { createT(input: [{id: 1, boss: 2}, {id: 2, n: 3}]) { rows { n } } }");
    assert_eq!(created["createT"]["rows"], json!([{ "n": "7" }, { "n": "3" }]));
    let delete = "mutation($id: Int) { deleteT(where: {id: {eq: $id, gt: 0}}) { count } }";
    assert!(api.error(delete).contains("$id has no value"));
    let update = "mutation($n: Decimal) { updateT(where: {id: {eq: 1}}, set: {n: $n}) { count } }";
    for (number, status) in
        [("123456789012345678901234567890", 400), (r#""123456789012345678901234567890""#, 200)]
    {
        let body =
            format!(r#"{{"query": "{update}", "variables": {{"n": {number}, "s": "\"\\"}}}}"#);
        assert_eq!(
            api.program.ask("POST /graphql", "Content-Type: application/json\r\n", &body).status,
            status
        );
    }
    assert!(api.error("{ t { nmae } }").contains("nmae"));
}

#[test]
fn logs_graphs_documents_and_searches_are_fields() {
    let sql = "CREATE GRAPH g; CYPHER g $$ CREATE (a {n: 1})-[:T]->(b {n: 2}), (a)-[:U]->(b) $$;
        CREATE TABLE notes (id INT PRIMARY KEY, body TEXT, v VECTOR(2), f REAL); CREATE INDEX ON notes USING hnsw (v vector_cosine_ops);
        CREATE INDEX ON notes USING inverted (body) WITH (tokenizer = 'english');
        INSERT INTO notes VALUES (1, 'boils and some other words', '[1,0]', 'NaN'), (2, 'boiled', '[0,1]', 1), (3, 'cold', '[1,1]', 2)";
    let api = Api::start(&format!("{SHOP}; {sql}"), &[]);
    api.served.fill(
        "events",
        2,
        [r#"{"n":7,"value":1}"#, "plain words", r#"{"n":"8"}"#, r#"{"n":true}"#],
    );
    for (query, expected) in [
        (
            r#"events(where: {json: {path: "$.n", gt: 5}}) { offset time n: json(path: "$.n") }"#,
            json!([{ "offset": "0", "time": "2026-01-01T00:00:00Z", "n": 7 }]),
        ),
        (
            r#"events(search: {field: value, query: "words"}) { partition key json }"#,
            json!([{ "partition": 1, "key": null, "json": null }]),
        ),
        (
            r#"eventsAggregate(where: {time: {gt: "2026-01-01T00:00:01Z"}}) { count }"#,
            json!({ "count": 2 }),
        ),
        (
            "eventsConnection(last: 1, orderBy: {field: value}) { nodes { json } }",
            json!({ "nodes": [{ "json": { "n": true } }] }),
        ),
        ("eventsByKey(partition: 1, offset: 0) { value }", json!({ "value": "plain words" })),
        (
            r#"g_nodes(where: {properties: {path: "$.n", eq: 1}}) { nodesOut { properties } nodesIn { id } }"#,
            json!([{ "nodesOut": [{ "properties": { "n": 2 } }], "nodesIn": [] }]),
        ),
        (
            r#"products(price_lt: 5, name_like: "t%") { doc(path: "$.name") }"#,
            json!([{ "doc": "tea" }]),
        ),
        (
            r#"notes(search: {field: body, query: "boiling", tokenizer: ENGLISH}) { id }"#,
            json!([{ "id": 2 }, { "id": 1 }]),
        ),
        (
            r#"notes(where: {body: {match: "boiled", tokenizer: ENGLISH}}) { id }"#,
            json!([{ "id": 1 }, { "id": 2 }]),
        ),
        (r#"notes(where: {body: {match: "boiled"}}) { id }"#, json!([{ "id": 2 }])),
        (
            r#"notes(search: {field: body, query: "boiled"}) { _snippet(words: 1, start: "<'", end: ">") }"#,
            json!([{ "_snippet": "<'boiled>" }]),
        ),
        ("notes(limit: 1) { _snippet }", json!([{ "_snippet": null }])),
        (
            "notes(nearest: {field: v, vector: [0, 2]}, limit: 1) { v _score }",
            json!([{ "v": [0, 1], "_score": 0.0 }]),
        ),
    ] {
        assert_eq!(api.data(&format!("{{ r: {query} }}"))["r"], expected, "{query}");
    }
    let response = api.with("{ notes(limit: 2) { f } }", &Value::Null);
    assert_eq!(response["data"], json!({ "notes": [{ "f": null }, { "f": 1.0 }] }));
    assert_eq!(response["errors"][0]["path"], json!(["notes", 0, "f"]));
}

#[test]
fn nested_writes_share_keys_and_a_transaction() {
    let api = Api::start(SHOP, &[]);
    let create = |total: i32| {
        let order =
            format!(r#"{{total: {total}, items: {{line: 1, product: {{doc: {{name: "pot"}}}}}}}}"#);
        format!(
            r#"mutation {{ r: createUsers(input: [{{name: "Dev"}}, {{name: "Eva", orders: [{{}}, {order}]}}]) {{
            count rows {{ name orders {{ total products {{ name }} }} }} }} }}"#
        )
    };
    assert!(api.error(&create(-1)).contains("violates the check constraint"));
    let orders = json!([{ "total": null, "products": [] }, { "total": "2.00", "products": [{ "name": "pot" }] }]);
    let rows = json!([{ "name": "Dev", "orders": [] }, { "name": "Eva", "orders": orders }]);
    assert_eq!(api.data(&create(2))["r"], json!({ "count": 2, "rows": rows }));
    assert_eq!(api.data("{ usersAggregate { count } }")["usersAggregate"]["count"], 5);
    assert!(
        api.error(
            r#"mutation { createUsers(input: {name: "x", orders: {user_id: 1}}) { count } }"#
        )
        .contains("also set")
    );
    let upsert = r#"mutation { r: createUsers(input: {id: 1, name: "A"}, upsert: true) { rows { name age } } }"#;
    assert_eq!(api.data(upsert)["r"]["rows"], json!([{ "name": "A", "age": 36 }]));
    let update = "mutation { r: updateItems(where: {order: {user: {id: {eq: 1}}}}, set: {product_id: null}) { rows { line product { id } } } }";
    assert_eq!(
        api.data(update)["r"]["rows"],
        json!([{ "line": 1, "product": null }, { "line": 2, "product": null }])
    );
    let delete = "mutation { r: deleteUsers(where: {not: {orders: {id: {gt: 0}}}}) { count rows { name } } }";
    assert_eq!(
        api.data(delete)["r"],
        json!({ "count": 2, "rows": [{ "name": "Cleo" }, { "name": "Dev" }] })
    );
}

#[test]
fn fields_of_a_mutation_fail_together_only_in_a_transaction() {
    let api = Api::start(SHOP, &[]);
    let fields = "{ a: updateUsers(where: {id: {eq: 1}}, set: {age: 1}) { count } b: deleteUsers(where: {id: {eq: 2}}) { count }
        c: deleteUsers(where: {id: {eq: 3}}) { count } }";
    for (directive, expected, ages) in [
        ("@transaction", Value::Null, json!([{ "age": 36 }, { "age": 18 }, { "age": 20 }])),
        (
            "",
            json!({ "a": { "count": 1 }, "b": null, "c": { "count": 1 } }),
            json!([{ "age": 1 }, { "age": 18 }]),
        ),
    ] {
        let response = api.with(&format!("mutation {directive} {fields}"), &Value::Null);
        let error = &response["errors"][0];
        assert_eq!(
            (&response["data"], &error["path"], &error["extensions"]["sqlstate"]),
            (&expected, &json!(["b"]), &json!("23503"))
        );
        assert_eq!(api.data("{ users { age } }")["users"], ages);
    }
    for filter in [
        "{line: {eq: $n}}",
        "{line: {eq: $n, ne: null}}",
        "{or: [{line: {eq: $n}}, {line: {eq: 9}}]}",
    ] {
        assert!(
            api.error(&format!(
                "mutation ($n: Int) {{ deleteItems(where: {filter}) {{ count }} }}"
            ))
            .contains("InvalidInput")
        );
    }
}

#[test]
fn concurrent_transactions_are_retried_and_a_query_sees_one_snapshot() {
    let api = Api::start(SHOP, &[]);
    std::thread::scope(|scope| {
        for writer in 0..3 {
            let program = &api.program;
            scope.spawn(move || {
                for number in 5 * writer..5 * writer + 5 {
                    let query = format!("mutation @transaction {{ updateUsers(where: {{id: {{eq: 2}}}}, set: {{age: {number}}}) {{ count }}
                        updateOrders(where: {{id: {{eq: 2}}}}, set: {{total: {number}}}) {{ count }} }}");
                    data(post(program, None, &json!({ "query": query })));
                    let found = data(post(program, None, &json!({ "query": "{ u: usersByKey(id: 2) { age } o: ordersByKey(id: 2) { total } }" })));
                    assert_eq!(found["o"]["total"], format!("{}.00", found["u"]["age"]));
                }
            });
        }
    });
}

#[test]
fn a_mutation_of_many_rows_is_applied_once() {
    let api = Api::start(
        "CREATE TABLE t (n INT); CREATE TABLE marks (n INT); INSERT INTO t SELECT * FROM generate_series(1, 10001)",
        &[],
    );
    for directive in ["", "@transaction"] {
        let found = api.data(&format!("mutation {directive} {{ createMarks(input: {{}}) {{ count }} updateT(where: {{n: {{gt: 0}}}}, set: {{n: 1}}) {{ count }} }}"));
        assert_eq!(found["updateT"]["count"], 10_001);
    }
    assert_eq!(
        api.data("{ marks { n } tAggregate { sum { n } } }"),
        json!({ "marks": [{ "n": null }, { "n": null }], "tAggregate": { "sum": { "n": "10001" } } })
    );
}

#[test]
fn depth_cost_and_size_are_limited() {
    let sql = "CREATE TABLE t (id INT PRIMARY KEY, up_id INT REFERENCES t, s TEXT);
        INSERT INTO t SELECT n, 1, CASE WHEN n = 1 THEN repeat('x', 1000000) END FROM generate_series(1, 100) AS s (n)";
    let api = Api::start(sql, &[]);
    let nested = |open: &str, count, core: &str| {
        open.repeat(count) + core + &"}".repeat(count * open.matches('{').count())
    };
    let aliases = |count, field: &str| {
        (0..count).map(|it| format!("a{it}: {field}")).collect::<Vec<_>>().join(" ")
    };
    let doubling = (0..30).map(|it| {
        format!("fragment F{it} on T {{ a: up {{ ...F{0} }} b: up {{ ...F{0} }} }}", it + 1)
    });
    for (query, words) in [
        (format!("{{ t {{ {} }} }}", nested("up {", 16, "id")), "nest fields 16 levels"),
        (format!("{{ t(where: {}) {{ id }} }}", nested("{not: ", 16, "{}")), "nested 16 levels"),
        (
            format!(
                "{{ t {{ ...F20 }} }} {} fragment F30 on T {{ id }}",
                doubling.skip(20).collect::<String>()
            ),
            "1000 fields",
        ),
        (format!("{{ {} }}", aliases(33, "t { id }")), "32 tables"),
        (format!("{{ t(id_in: [{}]) {{ id }} }}", "1 ".repeat(10_001)), "10000 values"),
        (format!("{{ t(limit: 26) {{ {} }} }}", nested("up { tByUpId {", 2, "id")), "250000 rows"),
        (format!("{{ tByKey(id: 1) {{ {} }} }}", aliases(17, "s")), "larger than 16 MiB"),
        (
            format!(
                "mutation {{ updateT(where: {{id: {{eq: 1}}}}, set: {{up_id: 2}}) {{ rows {{ {} }} }} }}",
                aliases(17, "s")
            ),
            "larger than 16 MiB",
        ),
    ] {
        let error = api.error(&query);
        assert!(error.contains("LimitExceeded") && error.contains(words), "{words}: {error}");
    }
    assert_eq!(api.data("{ tByKey(id: 1) { up_id } }")["tByKey"]["up_id"], 1);
    assert!(api.error(&nested("{ t ", 200, "")).contains("recursion limit"));
    assert!(
        api.error(r#"{ tConnection(after: "WyJ4IixbMV1d") { totalCount } }"#)
            .contains("cursor is invalid")
    );
    let limited = Program::start(&api.served, &["--max-rows", "99", "--max-bytes", "1000"]);
    for (query, words) in
        [("{ t { id } }", "more than 99 rows"), ("{ t(limit: 1) { s } }", "max_bytes")]
    {
        let response = post(&limited, None, &json!({ "query": query })).to_string();
        assert!(response.contains(words), "{response}");
    }
}

#[test]
fn the_schema_has_only_what_the_account_may_use() {
    let world = World::new();
    let root = |sql: &str| world.sql(Protocol::Postgres, ROOT, sql).unwrap();
    let ask = |who, query: &str| post(&world.program, who, &json!({ "query": query }));
    let names = || {
        data(ask(ANN, "{ __schema { types { name fields { name } inputFields { name } } } }"))
            .to_string()
    };
    root("CREATE TABLE pay (id INT PRIMARY KEY); CREATE TABLE notes (id INT PRIMARY KEY, ref_id INT REFERENCES pay);
        CREATE TABLE tags (id INT PRIMARY KEY); CREATE TABLE links (a INT REFERENCES notes, b INT REFERENCES tags, PRIMARY KEY (a, b));
        CREATE CHANGEFEED FOR notes; GRANT INSERT ON pay TO ann");
    assert_eq!(ask(None, "{ __typename }")["error"]["code"], "LoginRequired");
    world.grant(&["read:query"]);
    assert_eq!(data(ask(ANN, "{ _empty }")), json!({ "_empty": null }));
    world.grant(&["read:query", "read:log:orders", "write:log:secret"]);
    root("GRANT SELECT, UPDATE ON notes TO ann; GRANT SELECT ON tags TO ann");
    let schema = names();
    for name in [
        "pay",
        "Pay",
        "\"ref\"",
        "secret",
        "links",
        "createNotes",
        "deleteNotes",
        "updateTags",
        "notesChanges",
    ] {
        assert!(!schema.contains(name), "{name}");
    }
    assert!(schema.contains("updateNotes") && schema.contains("ordersRecords"));
    assert_eq!(
        data(ask(ANN, "{ orders { json } }")),
        json!({ "orders": [{ "json": { "item": "tea" } }] })
    );
    for query in [
        "{ pay { id } }",
        "{ notes(where: {ref: {}}) { id } }",
        "{ notes { tags { id } } }",
        "{ secret { value } }",
    ] {
        data(ask(ROOT, query));
        assert_eq!(ask(ANN, query)["errors"][0]["extensions"]["code"], "InvalidQuery", "{query}");
    }
    root("REVOKE SELECT ON notes FROM ann");
    assert!(!names().contains("notes"));
}

#[test]
fn filters_handle_nulls_and_empty_parts() {
    let api = Api::start(
        r#"CREATE TABLE t (id INT PRIMARY KEY, doc JSONB); INSERT INTO t VALUES (1, '{"a": null}'), (2, '{"a": "null"}'), (3, '{}')"#,
        &[],
    );
    for (filter, count) in [
        (r#"doc: {path: "$.a", isNull: true}"#, 2),
        (r#"doc: {path: "$.a", isNull: false}"#, 1),
        ("not: {}", 3),
        ("or: [{}, {id: {eq: 1}}]", 1),
        ("and: []", 3),
        ("or: []", 0),
    ] {
        let rows = api.data(&format!("{{ t(where: {{{filter}}}) {{ id }} }}"));
        assert_eq!(rows["t"].as_array().unwrap().len(), count, "{filter}");
    }
    let error = api.error("mutation { deleteT(where: {doc: {path: null, ne: 1}}) { count } }");
    assert!(error.contains("`path` must not be null"), "{error}");
}

#[test]
fn a_variable_that_would_be_rounded_is_an_error() {
    let api = Api::start("CREATE TABLE t (id INT)", &[]);
    for (number, is_rounded) in [
        ("99999999999999.99", true),
        ("1.234567890123456789e5", true),
        ("1e-400", true),
        ("0.10000000000000001", false),
        ("-19.990", false),
        ("9007199254740993", false),
    ] {
        let request =
            format!("GET /graphql?query=%7B__typename%7D&variables=%7B%22n%22:{number}%7D");
        let response = api.program.ask(&request, "", "").body;
        assert!(
            response.contains(if is_rounded { "too many digits" } else { "Query" }),
            "{response}"
        );
    }
}

#[test]
fn a_filter_whose_variable_has_no_value_is_an_error() {
    let api = Api::start(SHOP, &[]);
    for query in [
        "query($v: Int) { users(where: {id: {eq: $v}}) { id } }",
        "query($v: Int) { users(id_eq: $v) { id } }",
        "query($v: UsersFilter) { usersAggregate(filter: $v) { count } }",
        "query($v: Decimal) { users(where: {orders: {total: {eq: $v}}}) { id } }",
        "query($v: Decimal) { users { orders(where: {total: {eq: $v}}) { id } } }",
    ] {
        assert!(api.error(query).contains("$v has no value"), "{query}");
    }
    let optional = "query($v: UsersFilter = {}) { usersAggregate(where: $v) { count } }";
    assert_eq!(api.data(optional)["usersAggregate"]["count"], 3);
    let emptied = api.with(optional, &json!({ "v": { "id": {} } }));
    assert_eq!(emptied["errors"][0]["message"], "the filter of `id` has no comparison");
    assert_eq!(
        api.data("{ users(where: {orders: {}}) { id } }")["users"].as_array().unwrap().len(),
        2
    );
}
