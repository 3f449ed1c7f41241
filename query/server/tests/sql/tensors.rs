//! Vectors and tensors together with the other features. `query/tables/judge` compares them with pgvector and `NumPy`.

use pyralog_shard::DataConfig;

use crate::databases::Shop;
use crate::server::Served;

const ITEMS: &str = "CREATE TABLE items (id INT PRIMARY KEY, v VECTOR(2), t TENSOR<f32>[?, 2]);
    INSERT INTO items VALUES (1, '[1,0]', '[[1,2],[3,4]]'), (2, '[0,1]', '[[-0.0,NaN]]'), (3, NULL, NULL)";

#[track_caller]
pub(crate) fn check_errors(shop: &Shop, cases: &[(&str, &str)]) {
    for (sql, expected) in cases {
        let error = shop.run(sql).unwrap_err();
        assert!(error.contains(expected), "{sql}: {error}");
    }
}

#[test]
fn a_transaction_with_rows_and_vectors_is_atomic_and_survives_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let start = || {
        Shop::on(
            Served::start_with(DataConfig::Dir(data.path().join("data"))),
            tempfile::tempdir().unwrap(),
        )
    };
    let shop = start();
    shop.run(&format!("CREATE DATABASE shop; CREATE TABLE notes (text TEXT); {ITEMS}")).unwrap();
    let change =
        "BEGIN; INSERT INTO notes VALUES ('a'); UPDATE items SET v = v + '[1,1]', t = t * 2";
    shop.run(&format!("{change}; COMMIT; {change}; ROLLBACK")).unwrap();
    check_errors(
        &shop,
        &[
            (
                &format!("{change}; INSERT INTO items (id, v) VALUES (4, '[1]'); COMMIT"),
                "expected 2 dimensions, not 1",
            ),
            (
                &format!("{change}; UPDATE items SET t = t[0]; COMMIT"),
                "expected a value of type tensor<f32>[?,2]",
            ),
        ],
    );
    drop(shop);
    start().check(
        "SELECT *, (SELECT count(*) FROM notes) AS notes FROM items ORDER BY v <-> '[0,9]'",
        "id,v,t,notes\n2,\"[1,2]\",\"[[-0,\"\"NaN\"\"]]\",1\n1,\"[2,1]\",\"[[2,4],[6,8]]\",1\n3,,,1\n",
    );
}

#[test]
fn equal_tensors_are_equal_wherever_values_are_compared() {
    let shop = Shop::new(&format!("{ITEMS}; INSERT INTO items (id, t) VALUES (4, '[[0,-nan]]')"));
    for (sql, count) in [
        ("SELECT 1 FROM items WHERE t = '[[0,NaN]]'", 2),
        ("SELECT 1 FROM items WHERE id = 2 AND t = '[[0,NaN]]'", 1),
        ("SELECT 1 FROM items WHERE t = TENSOR '[[1,2],[3,4]]' AND t <> '[1,2,3,4]'", 1),
        ("SELECT DISTINCT t FROM items", 3),
        ("SELECT t FROM items GROUP BY t HAVING count(*) = 2", 1),
        ("SELECT t FROM items UNION SELECT t::tensor<f64> FROM items", 3),
        ("SELECT 1 FROM items a JOIN items b USING (t)", 5),
        ("SELECT 1 FROM items WHERE t[0] IN (SELECT t[-1] FROM items)", 2),
    ] {
        shop.check(&format!("SELECT count(*) AS n FROM ({sql}) s"), &format!("n\n{count}\n"));
    }
    shop.check("DELETE FROM items WHERE id = 2 AND t = '[[0,NaN]]' RETURNING id", "id\n2\n");
}

#[test]
fn history_feeds_graphs_and_logs_carry_vectors() {
    let shop = Shop::new(&format!("{ITEMS}; CREATE CHANGEFEED FOR items INTO feed"));
    let offset = shop.run(r#"SELECT max(_offset) + 1 FROM "_db.shop""#).unwrap();
    shop.run("UPDATE items SET v = '[4,4]', t = t[:1] WHERE id = 1").unwrap();
    let earlier =
        format!("SELECT v FROM items AS OF {} WHERE id = 1", offset.lines().last().unwrap());
    shop.check(&earlier, "v\n\"[1,0]\"\n");
    shop.check(
        "SELECT f.before.v::vector <-> f.after.v AS d, tensor_sum(f.before.t) AS s FROM feed f",
        "d,s\n5.0,10\n",
    );
    shop.check(
        "CREATE PROPERTY GRAPH g VERTEX TABLES (items LABEL Item);
         SELECT v <-> '[4,1]' AS d, x FROM CYPHER(g, 'MATCH (i:Item {id: 1}) RETURN i.v, i.t[0][1]') AS c (v VECTOR(2), x REAL)",
        "d,x\n3.0,2.0\n",
    );
    shop.served.fill("copied", 1, [r#"{"id": 9, "v": [0.5, 0]}"#]);
    shop.run("INSERT INTO copied SELECT id, v FROM items WHERE id = 2").unwrap();
    shop.check("SELECT id FROM copied ORDER BY v::vector <=> [0, 3]", "id\n2\n9\n");
    shop.check(
        "INSERT INTO items (id, v) SELECT id, v FROM copied WHERE id = 9 RETURNING v",
        "v\n\"[0.5,0]\"\n",
    );
}

#[test]
fn queries_on_logs_keep_their_meaning() {
    let shop = Shop::new("");
    shop.served.fill("events", 1, [r#"{"vector": [3, 4], "tensor": 1, "newaxis": 2}"#]);
    shop.check(
        "SELECT DISTINCT ON (tensor) [1, 2] AS a,  tensor <=> NULL AS c, vector[1:1] AS d, vector[newaxis] AS e,
             inner_product(vector, vector) AS f, tensor 'g', tensor <-1 AS h FROM events WHERE [1, 2] <> [3, 4]",
        "a,c,d,e,f,g,h\n\"[1,2]\",false,[3],4,25.0,1,false\n",
    );
}

#[test]
fn the_columnar_copy_of_a_large_table_has_its_vectors() {
    let shop = Shop::new("CREATE TABLE t (id INT PRIMARY KEY, v VECTOR(2, i8))");
    shop.run("INSERT INTO t SELECT value, CASE WHEN value > 69000 THEN [value % 100, 1] END FROM range(70000); ANALYZE t").unwrap();
    shop.run("UPDATE t SET v = '[120,0]' WHERE id = 5").unwrap();
    assert!(shop.run("EXPLAIN SELECT sum(v) FROM t").unwrap().contains("ColumnarScanExec"));
    shop.check("SELECT sum(v), count(v) FROM t", "\"[49620,999]\",1000\n");
    shop.check("SELECT id FROM t ORDER BY v <-> '[119.5,0]', id LIMIT 2", "id\n5\n69099\n");
}

#[test]
fn invalid_and_unsupported_uses_are_errors() {
    check_errors(
        &Shop::new(ITEMS),
        &[
            ("CREATE INDEX ON items USING ivfflat (v vector_l2_ops)", "ivfflat is not supported"),
            ("CREATE UNIQUE INDEX ON items (t)", "a tensor in a key or an index"),
            ("SELECT '[0.5]'::vector(1, i8)", "must be an integer"),
            ("SELECT TENSOR<i8> '[100]' * 2", "out of range for type i8"),
            ("SELECT t + TENSOR '[1,2,3]' FROM items WHERE false", "cannot be broadcast"),
            ("SELECT t[1] FROM items", "has no index 1"),
            ("SELECT t[[0, 1]] FROM items", "cannot be used as bigint"),
            ("SELECT unnest(v) FROM items", "no function"),
            ("SELECT * FROM unnest('[1]'::vector)", "no function"),
            ("SELECT sum(t) FROM items", "cannot be aggregated"),
        ],
    );
}

#[test]
fn large_results_meet_the_limits() {
    let shop = Shop::new("");
    let ones = |count| format!("array_repeat(1.0::real, {count})::tensor");
    let square = |count| format!("({0}[:, NEWAXIS] * {0})", format_args!("({})", ones(count)));
    let error = |sql: String, options: &[&str]| {
        String::from_utf8(shop.command(&sql).args(options).output().unwrap().stderr).unwrap()
    };
    let rows = |value: String| {
        format!("SELECT max(tensor_sum({value})) FROM generate_series(1, 5000) AS s (n)")
    };
    for (found, expected) in [
        (error(format!("SELECT {}", square(10_000)), &[]), "a tensor can have 67108864 elements"),
        (error(rows(format!("{} * n", square(400))), &["--max-memory", "64MiB"]), "memory limit"),
        (
            error(rows(format!("({} * n) @ {}", ones(1000), square(1000))), &["--max-time", "2s"]),
            "ended after 2s",
        ),
    ] {
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn a_safetensors_file_is_replaced_whole_and_checked_when_it_is_read() {
    let shop = Shop::new(ITEMS);
    let path = shop.cache.path().join("a.safetensors");
    let (write, read) = (
        |query: &str| format!("COPY ({query}) TO '{}'", path.display()),
        format!("SELECT * FROM read_safetensors('{}') WHERE name = 't1'", path.display()),
    );
    shop.check(&write("SELECT 't' || id, t FROM items WHERE id < 3"), "count\n2\n");
    check_errors(
        &shop,
        &[
            (&write("SELECT 't' || id, t FROM items"), "cannot hold a null"),
            (&write("SELECT 'a', v FROM items WHERE id < 3"), "repeated"),
            (&write("SELECT * FROM items"), "two columns"),
        ],
    );
    shop.check(&read, "name,dtype,shape,tensor\nt1,f32,\"[2,2]\",\"[[1,2],[3,4]]\"\n");
    let server = shop.serve();
    let ask = |sql: &str| server.ask("POST /sql", "Content-Type: application/sql\r\n", sql).body;
    assert!(ask(&read).contains("does not read files"));
    assert!(ask(&write("SELECT 'a', TENSOR '[1]'")).contains("read-only"));
    let bytes = std::fs::read(&path).unwrap();
    std::fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
    check_errors(
        &shop,
        &[(&read, "not a valid Safetensors file: the tensor `t2` ends after the file")],
    );
}

#[test]
fn a_cast_to_a_number_keeps_the_value_of_an_element() {
    let shop = Shop::new(
        "CREATE TABLE n (id INT PRIMARY KEY, x TENSOR); INSERT INTO n VALUES
            (1, TENSOR<f32> '[1073741824]'), (2, TENSOR '[9007199254740993]'), (3, '[1,NaN]'), (4, NULL)",
    );
    shop.check(
        "SELECT tensor_max(x)::bigint AS a, (x::bigint[])[1] AS b, (x::float8[])[1] = tensor_max(x)::float8 AS c FROM n WHERE id <> 3 ORDER BY id",
        "1073741824,1073741824,true\n9007199254740993,9007199254740993,true\n,,\n",
    );
    shop.check("SELECT tensor_max(x)::float8 AS a FROM n WHERE id = 3", "a\nNaN\n");
    check_errors(&shop, &[("SELECT x::float8 FROM n", "as many nested arrays as it has axes")]);
}

#[test]
fn a_condition_guards_the_distance_of_vectors_with_other_lengths() {
    let shop = Shop::new(
        "CREATE TABLE m (id INT, model TEXT, v VECTOR); INSERT INTO m VALUES (1, 'a', '[1,2]'), (2, 'b', '[1,2,3]'), (3, 'a', '[9,9]')",
    );
    shop.check("SELECT id FROM m WHERE v <-> '[1,1]' < 5 AND model = 'a'", "id\n1\n");
    shop.check(
        "DELETE FROM m WHERE vector_dims(v) = 2 AND v <-> '[1,1]' > 5 RETURNING id",
        "id\n3\n",
    );
}

#[test]
fn the_cosine_is_right_beyond_the_range_of_squared_elements() {
    Shop::new("").check(
        "SELECT round((v <=> '[1,0]') * 1000) AS cosine
         FROM (SELECT x, ARRAY[x, x]::vector AS v FROM (VALUES (1e-30::float8), (1e30::float8)) t(x))",
        "cosine\n293.0\n293.0\n",
    );
}

#[test]
fn a_second_sort_key_orders_all_rows_with_the_same_distance() {
    let shop = Shop::new(
        "CREATE TABLE equal (id INT PRIMARY KEY, v VECTOR(2));
         INSERT INTO equal SELECT i, CASE WHEN i <= 200 THEN '[1,0]'::vector ELSE ARRAY[-i, 1000]::vector END FROM generate_series(1, 1000) s(i);
         CREATE INDEX ON equal USING hnsw (v vector_l2_ops)",
    );
    let page = |offset: u8| {
        format!("SELECT id FROM equal ORDER BY v <-> '[1,0]', id LIMIT 2 OFFSET {offset}")
    };
    let plan = shop.command(&format!("EXPLAIN {}", page(10))).output().unwrap();
    assert!(str::from_utf8(&plan.stdout).unwrap().contains("SearchExec"));
    shop.check(&page(10), "id\n11\n12\n");
    shop.check(&page(199), "id\n200\n201\n");
}

#[test]
fn sorting_lists_by_the_cosine_operator_is_an_error() {
    let shop = Shop::new("");
    shop.served.fill("points", 1, [r#"{"id": 1, "v": [0.5, 2]}"#, r#"{"id": 2, "v": [1, 0]}"#]);
    for sql in [
        "SELECT id FROM points ORDER BY v <=> [1, 0] LIMIT 1",
        "SELECT v <=> [1.5, 0] AS d, TENSOR '[1]' FROM points ORDER BY d",
        "SELECT rank() OVER (ORDER BY a.v <=> b.v) FROM points a, points b",
        "SELECT id FROM points ORDER BY value -> 'v' <=> '[1,0]'",
        "SELECT id FROM points ORDER BY (value::text::jsonb -> 'v') <=> '[1,0]'",
    ] {
        check_errors(&shop, &[(sql, "has no vector operand")]);
    }
    shop.check("SELECT id FROM points ORDER BY v IS NOT DISTINCT FROM [1, 0] DESC", "id\n2\n1\n");
}

#[test]
fn elements_stay_exact_in_arithmetic_and_in_cypher() {
    let shop = Shop::new(&format!("{ITEMS}; UPDATE items SET v = '[0.1,2]' WHERE id = 1"));
    shop.check(
        "SELECT TENSOR<u64> '[1]' + 9223372036854775809 AS a, TENSOR<f32> '3' AS b",
        "[9223372036854775810],3\n",
    );
    shop.check(
        "CREATE PROPERTY GRAPH g VERTEX TABLES (items LABEL Item);
         SELECT * FROM CYPHER(g, 'MATCH (i:Item {id: 1}) RETURN i.v[0], i.v[1] / 4') AS c (x FLOAT8, y FLOAT8)",
        "x,y\n0.10000000149011612,0.5\n",
    );
    check_errors(&shop, &[("SELECT NOT v FROM items", "cannot be used as boolean")]);
}
