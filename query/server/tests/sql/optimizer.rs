//! Queries for which an optimization of `DataFusion` would change the result. The expected rows are those of `PostgreSQL`.

use crate::files::Local;

/// Three times on two days. Their order by time of day differs from their own.
const TIMES: &str = "CREATE VIEW t AS SELECT * FROM (VALUES (TIMESTAMP '2024-01-01 01:00:00', 5),
    (TIMESTAMP '2024-01-01 15:00:00', 10), (TIMESTAMP '2024-01-02 02:00:00', 50)) v(ts, n)";

/// Runs `setup`, and then checks the rows of each query. They are separated by spaces.
pub(crate) fn check(setup: &str, cases: &[(&str, &str)]) {
    let mut local = Local::new();
    let done = local.csv(setup);
    assert!(!done.starts_with("error"), "{done}");
    for (sql, expected) in cases {
        let result = local.csv(sql);
        let rows = result.lines().skip(1).collect::<Vec<_>>().join(" ");
        assert_eq!(rows, *expected, "{sql}\n{result}");
    }
}

#[test]
fn ignore_nulls_after_a_call_applies_to_the_outer_function() {
    let window = |call: &str| format!("SELECT {call} OVER (ORDER BY i) FROM t ORDER BY i");
    check(
        "CREATE VIEW t AS SELECT * FROM (VALUES (1, -7), (2, NULL), (3, 0)) t(i, x)",
        &[
            (&window("last_value(abs(x) IGNORE NULLS)"), "7 7 0"),
            (&window("last_value(2 * nullif(x, 0) IGNORE NULLS)"), "-14 -14 -14"),
            (
                &window("count(*) + last_value(sum(x) IGNORE NULLS)")
                    .replace("FROM t", "FROM t GROUP BY i"),
                "-6 -6 1",
            ),
            ("SELECT cardinality(array_agg(abs(x) IGNORE NULLS)) FROM t", "2"),
            ("SELECT cardinality(array_agg(x) IGNORE NULLS) FROM t", "2"),
        ],
    );
}

#[test]
fn columns_with_one_name_stay_apart() {
    let setup =
        "COPY (SELECT value AS id, value + 100000 AS cid FROM range(1000)) TO '@/o.parquet';
        COPY (SELECT value + 100000 AS id FROM range(100)) TO '@/c.parquet';
        COPY (SELECT 100020 AS cid) TO '@/a.parquet'";
    let joined = "FROM '@/o.parquet' o JOIN '@/c.parquet' c ON o.cid = c.id";
    check(
        setup,
        &[
            (&format!("SELECT o.id {joined} JOIN '@/a.parquet' a ON a.cid = c.id"), "20"),
            (&format!("SELECT o.id, c.id {joined} ORDER BY c.id DESC LIMIT 1"), "99,100099"),
            (
                "WITH t AS (SELECT * FROM (VALUES (1, {b: 'x'})) v(a, s)), q AS (SELECT a * 10 AS a, s FROM t WHERE a > 0)
                 SELECT a, s.b FROM q",
                "10,x",
            ),
            (
                "SELECT a FROM (SELECT value AS a FROM range(3)) WHERE a IN (SELECT value + 2 AS a FROM range(3))",
                "2",
            ),
            (
                "SELECT c.id FROM (VALUES (10, 1)) o(id, cid) RIGHT JOIN (VALUES (1, 'x'), (2, 'x')) c(id, k) ON o.cid = c.id
                 WHERE o.id IS NULL AND c.k = 'x'",
                "2",
            ),
            ("SELECT 1 IN (SELECT 1), 1 IN (SELECT 2)", "true,false"),
            ("SELECT EXISTS (SELECT 1), EXISTS (SELECT 1 FROM range(0))", "true,false"),
        ],
    );
}

#[test]
fn a_scan_selects_the_fields_of_a_struct() {
    let mut local = Local::new();
    local.write("t.ndjson", r#"{"kind": "a", "s": {"x": 1, "y": 2}}"#);
    let plan = local
        .csv("EXPLAIN SELECT s.x AS x, count(*) FROM '@/t.ndjson' WHERE kind = 'a' GROUP BY 1");
    assert!(plan.contains("__datafusion_extracted"), "{plan}");
}

#[test]
fn a_cast_has_neither_the_order_nor_the_extremes_of_its_operand() {
    check(
        &format!("{TIMES}; COPY (SELECT * FROM t) TO '@/t.parquet'"),
        &[
            ("SELECT n FROM '@/t.parquet' WHERE ts::time > TIME '12:00:00'", "10"),
            ("SELECT min(ts::time), max(ts::time) FROM '@/t.parquet'", "01:00:00,15:00:00"),
            ("SELECT min(n::text), max(n::text) FROM '@/t.parquet'", "10,50"),
            ("SELECT row_number() OVER (ORDER BY ts) FROM t ORDER BY ts::time", "1 3 2"),
        ],
    );
}

#[test]
fn a_cast_of_a_unique_column_is_not_unique() {
    check(
        &format!("{TIMES}; CREATE VIEW g AS SELECT ts, -max(n) AS n FROM t GROUP BY ts"),
        &[
            ("SELECT count(*) FROM g GROUP BY ts::date, n", "1 1 1"),
            ("SELECT count(*) AS c FROM g GROUP BY ts::date ORDER BY c", "1 2"),
            ("SELECT n FROM g ORDER BY ts::date, n", "-10 -5 -50"),
        ],
    );
}

#[test]
fn a_unique_column_is_not_unique_after_a_join() {
    let joined = "(SELECT k, count(*) AS n FROM (VALUES (1), (2)) v(k) GROUP BY k) g
        JOIN (VALUES (1, 9), (1, 3), (2, 8), (2, 4), (1, 5)) w(k, x) ON g.k = w.k";
    check(
        "SELECT 1",
        &[
            (
                &format!("SELECT g.k, x FROM {joined} GROUP BY g.k, x ORDER BY g.k, x"),
                "1,3 1,5 1,9 2,4 2,8",
            ),
            (
                &format!("SELECT DISTINCT g.k, x FROM {joined} ORDER BY g.k, x"),
                "1,3 1,5 1,9 2,4 2,8",
            ),
        ],
    );
}

#[test]
fn a_filter_applies_to_the_rows_for_which_it_is_written() {
    check(
        "SELECT 1",
        &[
            ("SELECT * FROM (SELECT 2 AS a, count(*) FROM range(3)) WHERE a = 1", ""),
            ("SELECT count(*) FROM range(3) HAVING (SELECT count(*) FROM range(2)) > 100", ""),
            ("SELECT * FROM range(1) LEFT JOIN (SELECT count(*) FROM range(3)) x ON false", "0,"),
            (
                "SELECT * FROM (SELECT 2 AS a, count(*) FROM range(3) HAVING count(*) >= 0) WHERE a = 1",
                "",
            ),
            (
                "SELECT * FROM (SELECT 2 AS a, count(*) FROM range(3) GROUP BY ROLLUP (value)) WHERE a = 1",
                "",
            ),
            (
                "SELECT max(r) < 0.5 FROM (SELECT random() AS r FROM range(200) GROUP BY r) WHERE r < 0.5",
                "true",
            ),
        ],
    );
}

#[test]
fn a_sort_is_kept_unless_its_input_is_sorted() {
    check(
        "SELECT 1",
        &[
            (
                "SELECT c, a, count(*) FROM (VALUES ('x', 1), ('x', 2), ('y', 1)) v(c, a) WHERE c = 'x' GROUP BY ROLLUP (c, a) ORDER BY c, a",
                "x,1,1 x,2,1 x,,2 ,,2",
            ),
            (
                "SELECT i, max(x) OVER (ORDER BY i) AS m FROM (VALUES (1, NULL), (2, 5)) v(i, x) ORDER BY m LIMIT 1",
                "2,5",
            ),
            (
                "SELECT i, count(x) OVER (ORDER BY i ROWS BETWEEN 1 PRECEDING AND 1 PRECEDING) AS m
                 FROM (VALUES (1, 1), (2, NULL), (3, 1)) v(i, x) ORDER BY m, i",
                "1,0 3,0 2,1",
            ),
            (
                "SELECT x.a, y.b FROM (SELECT * FROM (VALUES (1, 10), (1, 20)) v(a, b) ORDER BY b LIMIT 5) y
                 JOIN (SELECT * FROM (VALUES (1), (1), (2)) v(a) ORDER BY a LIMIT 6) x ON x.a = y.a ORDER BY x.a, y.b",
                "1,10 1,10 1,20 1,20",
            ),
            (
                "SELECT sum(a) FROM (SELECT a FROM (VALUES (1, 3), (2, 1), (3, 2)) v(a, c) ORDER BY c OFFSET 1)",
                "4",
            ),
            (
                "WITH v(a, b) AS (VALUES (1, 2), (2, 1)) SELECT a, b, b AS c FROM v UNION ALL SELECT a, b, a FROM v ORDER BY 3, 1, 2",
                "1,2,1 2,1,1 1,2,2 2,1,2",
            ),
            (
                "SELECT count(a) OVER (PARTITION BY b ORDER BY c, a) AS l FROM (SELECT DISTINCT value % 3 AS a, value % 2 AS b, value % 2 AS c FROM range(9))
                 WHERE a = 2",
                "1 1",
            ),
        ],
    );
}

#[test]
fn aggregates_see_all_their_rows() {
    check(
        "COPY (SELECT value AS id FROM range(100000)) TO '@/t.parquet'",
        &[
            ("SELECT min(id), max(id + 1) FROM '@/t.parquet' WHERE id % 2 = 0", "0,99999"),
            (
                "SELECT DISTINCT count(*) OVER (ORDER BY v RANGE BETWEEN 3 PRECEDING AND 1 PRECEDING)
                 FROM (SELECT CASE WHEN value < 0 THEN value END AS v FROM range(9000))",
                "9000",
            ),
            (
                "SELECT DISTINCT x FROM (VALUES ('nan'::double), ('nan'::double), (1.5), (2.5)) v(x) ORDER BY x DESC LIMIT 2",
                "NaN 2.5",
            ),
            (
                "SELECT first_value(a ORDER BY b, b) FROM (VALUES (1, 1, 1), (2, 2, 1)) v(a, b, c) GROUP BY c",
                "1",
            ),
        ],
    );
}

#[test]
fn a_required_column_can_be_missing_from_another_file() {
    check(
        "COPY (SELECT 1 AS a) TO '@/0.parquet'; COPY (SELECT 2 AS a, 3 AS b) TO '@/1.parquet'",
        &[
            ("SELECT a FROM '@/*.parquet' WHERE b IS NULL", "1"),
            ("SELECT a, b FROM '@/*.parquet' ORDER BY a", "1, 2,3"),
        ],
    );
}

#[test]
fn functions_keep_the_types_and_the_rows_of_their_arguments() {
    check(
        TIMES,
        &[
            ("SELECT count(*) FROM t WHERE ifnull(ts, ts) >= '2024-01-01 05:00:00'", "2"),
            ("SELECT nvl(12345678901234567.89::decimal(30, 2), 0)", "12345678901234567.89"),
            ("SELECT to_char(DATE '2024-01-31', f) FROM (VALUES ('%Y'), ('%m')) v(f)", "2024 01"),
            ("SELECT count(*) FROM t WHERE ifnull(ts, '2000-01-01') >= '2024-01-01 05:00:00'", "2"),
            ("SELECT max(ifnull(n, '7')), max(nvl2('a', n, 0)) FROM t WHERE n < 50", "10,10"),
            ("SELECT z % 1 FROM (VALUES (1.5::decimal(5, 2))) v(z)", "0.50"),
            ("SELECT count(coalesce(nullif(random() < 0.5, true), true)) FROM range(200)", "200"),
        ],
    );
}

/// A table in which each of two columns has a null.
const NULLS: &str = "CREATE TABLE t AS SELECT * FROM (VALUES (1, NULL, 4), (2, 4, 9), (3, 9, 9), (4, 5, NULL)) v(id, a, b)";

#[test]
fn each_key_of_a_join_has_its_own_rule_for_nulls() {
    let (same, equal) = ("x.a IS NOT DISTINCT FROM y.a", "x.b = z.b AND x.id = z.id");
    let ids = |from: &str| format!("SELECT x.id FROM t x {from} ORDER BY 1");
    check(
        NULLS,
        &[
            (&ids(&format!("JOIN t y ON {same} JOIN t z ON {equal}")), "1 2 3"),
            (&ids(&format!("JOIN t z ON {equal} JOIN t y ON {same}")), "1 2 3"),
            (&ids(&format!("JOIN t y ON {same} WHERE x.b = y.b")), "1 2 3"),
            (&ids(&format!("LEFT JOIN t y ON {same} WHERE x.b = y.b")), "1 2 3"),
            (&ids(&format!("JOIN t y ON {same} CROSS JOIN range(1)")), "1 2 3 4"),
        ],
    );
    let plan =
        Local::new().csv(&format!("{NULLS}; EXPLAIN {}", ids(&format!("JOIN t y ON {same}"))));
    assert!(plan.contains("HashJoinExec"), "{plan}");
}

#[test]
fn a_list_with_a_case_is_not_constant() {
    let case = "CASE WHEN b IS NULL THEN 4 ELSE b END";
    check(
        NULLS,
        &[
            (&format!("SELECT id FROM t WHERE a IN (1, 2, 3, {case})"), "3"),
            (&format!("SELECT id FROM t WHERE a = 1 OR a = 2 OR a = 3 OR a = {case}"), "3"),
            (&format!("SELECT id FROM t WHERE a + 0 NOT IN (1, {case})"), "2 4"),
        ],
    );
}

#[test]
fn a_year_is_compared_with_any_number() {
    check(
        TIMES,
        &[
            ("SELECT count(*) FROM t WHERE extract(year FROM ts) < 9999", "3"),
            ("SELECT count(*) FROM t WHERE extract(year FROM ts) BETWEEN 1000 AND 2262", "3"),
            ("SELECT count(*) FROM (SELECT date_part('year', ts) AS y FROM t) WHERE y <> 0", "3"),
        ],
    );
}

#[test]
fn windows_work_in_every_clause() {
    check(
        NULLS,
        &[
            (
                "SELECT id FROM t WINDOW w AS (PARTITION BY b ORDER BY id) QUALIFY row_number() OVER w = 2",
                "3",
            ),
            (
                "SELECT min(id) FROM t GROUP BY b WINDOW w AS (ORDER BY b) ORDER BY count(*) OVER w",
                "1 2 4",
            ),
            (
                "SELECT sum(id) OVER w, max(b) OVER w FROM t WINDOW w AS (PARTITION BY id % 2) ORDER BY id",
                "4,9 6,9 4,9 6,9",
            ),
            (
                "SELECT rank() OVER (ORDER BY id) - rank() OVER (ORDER BY id DESC) FROM t ORDER BY id",
                "-3 -1 1 3",
            ),
            (
                "SELECT count(*) OVER (ORDER BY to_timestamp(b) - to_timestamp(0)) FROM t ORDER BY id",
                "1 3 3 4",
            ),
            ("SELECT sum(id) OVER (ORDER BY struct(id / 2) DESC) FROM t ORDER BY id", "10 9 9 4"),
        ],
    );
}

#[test]
fn computed_keys_are_sorted() {
    let numbered =
        "(SELECT a, row_number() OVER (ORDER BY a) AS n FROM (VALUES (1), (NULL), (NULL)) v(a))";
    check(
        NULLS,
        &[
            (&format!("SELECT a > 0 OR n > 2, 0 FROM {numbered} ORDER BY 1"), "true,0 true,0 ,0"),
            (
                "SELECT value::text, count(*) FROM range(9, 11) GROUP BY value ORDER BY 1",
                "10,1 9,1",
            ),
        ],
    );
}

#[test]
fn an_export_keeps_columns_with_one_name() {
    for file in ["'@/a.json'", "'@/a.parquet'", "'@/a.csv'"] {
        let setup =
            format!("COPY (SELECT * FROM (VALUES (1)) a(id), (VALUES (2)) b(id)) TO {file}");
        check(&setup, &[(&format!("SELECT id, id_2 FROM {file}"), "1,2")]);
    }
}

#[test]
fn sorted_files_are_sorted_again() {
    let setup = "SET datafusion.execution.target_partitions = 1;
        COPY (SELECT a FROM range(4) r(a) ORDER BY a) TO '@/y.parquet' OPTIONS ('format.max_row_group_size' 2);
        COPY (SELECT * FROM (VALUES (1), (NULL)) v(a) ORDER BY a) TO '@/x1.parquet';
        COPY (SELECT * FROM (VALUES (2), (3)) v(a) ORDER BY a) TO '@/x2.parquet'";
    check(
        setup,
        &[
            (
                "SELECT * FROM (SELECT a FROM '@/y.parquet' ORDER BY a LIMIT 2) ORDER BY a DESC",
                "1 0",
            ),
            ("SELECT a, 0 FROM '@/x*.parquet' ORDER BY a", "1,0 2,0 3,0 ,0"),
        ],
    );
}

#[test]
fn a_limit_takes_the_first_rows_of_the_whole_result() {
    let ahead = "OVER (ORDER BY id ROWS BETWEEN CURRENT ROW AND 1 FOLLOWING)";
    check(
        NULLS,
        &[
            (
                &format!(
                    "SELECT sum(s) {ahead} FROM (SELECT id, sum(id) {ahead} AS s FROM t) ORDER BY id LIMIT 1"
                ),
                "8",
            ),
            (
                "SELECT value FROM range(20000) ORDER BY [nullif(value, 19999)] DESC LIMIT 1",
                "19999",
            ),
            ("SELECT id FROM (SELECT id FROM t ORDER BY id DESC) LIMIT 2", "4 3"),
            (
                "WITH s AS (SELECT id, a FROM t ORDER BY a) SELECT id FROM s WHERE id > 1 LIMIT 2",
                "2 4",
            ),
        ],
    );
}

#[test]
fn extreme_constants_and_keys_are_exact() {
    let peers =
        "count(*) OVER (ORDER BY 'NaN'::double + value RANGE BETWEEN 2 PRECEDING AND 1 PRECEDING)";
    check(
        NULLS,
        &[
            (&format!("SELECT min(n) FROM (SELECT {peers} AS n FROM range(9000))"), "9000"),
            (
                "SELECT count(*) FROM (VALUES (0.0::double), (1)) v(a) WHERE a IN (-0.0, 7, 8, 9)",
                "1",
            ),
            (
                "SELECT count(*) FROM (VALUES (0.0::double), (1)) v(a) WHERE a >= 0.0 AND a > -0.0",
                "1",
            ),
            (
                "SELECT date_trunc('millisecond', TIMESTAMP '1969-12-31 23:59:58.5555')",
                "1969-12-31T23:59:58.555",
            ),
            (
                "SELECT '0.10000000000000000001'::decimal(37, 20) + value = (SELECT 0.1 FROM range(1)) FROM range(1)",
                "false",
            ),
            ("SELECT sum(id) OVER (ORDER BY DATE '2020-01-28' + id::int) FROM t", "1 3 6 10"),
            (
                &format!(
                    "SELECT sum(id) OVER (ORDER BY id ROWS BETWEEN CURRENT ROW AND {} FOLLOWING) FROM t",
                    i64::MAX
                ),
                "10 9 7 4",
            ),
        ],
    );
}

#[test]
fn a_sorted_subquery_stays_in_order_across_batches() {
    let sql =
        "SELECT i + 1 FROM (SELECT i FROM range(300) r(i) ORDER BY i DESC) WHERE i > 3 LIMIT 200";
    let rows: Vec<_> = (101..=300).rev().map(|it| it.to_string()).collect();
    check("SET datafusion.execution.batch_size = 2", &[(sql, &rows.join(" "))]);
}

#[test]
fn only_the_key_of_a_grouping_counts_as_unique() {
    let sql = "SELECT * FROM (
            SELECT c AS a, b, min(2) OVER (PARTITION BY b ORDER BY a RANGE BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING) AS c
            FROM (SELECT sum(i) AS a, count(i) AS b, i % 3 AS c FROM range(8) r(i) GROUP BY 3))
        WHERE a <> 0 ORDER BY b, c NULLS FIRST, a NULLS FIRST LIMIT 4 OFFSET 1";
    check(NULLS, &[(sql, "1,3,2")]);
    check(
        "CREATE VIEW g AS SELECT count(*) AS n, i AS k FROM range(4) r(i) GROUP BY i ORDER BY n LIMIT 9",
        &[
            ("SELECT * FROM g ORDER BY n, k DESC", "1,3 1,2 1,1 1,0"),
            ("SELECT string_agg(k::text, '' ORDER BY n, k DESC) FROM g", "3210"),
            ("SELECT row_number() OVER (ORDER BY n, k DESC) FROM g ORDER BY k", "4 3 2 1"),
        ],
    );
}

#[test]
fn a_product_uses_all_places_of_its_factors() {
    let setup = "CREATE VIEW t AS SELECT '1.000000000000000001'::decimal(38, 18) + value AS v FROM range(1)";
    let sql = "SELECT v * v * 1000000000000::decimal(13, 0) FROM t";
    check(setup, &[(sql, "1000000000000.000002000000000000000001000000000000")]);
}

#[test]
fn unusual_operands_have_results() {
    check(
        NULLS,
        &[
            ("SELECT cosine_distance([1.0, 1.0, 1.0], [1.0, 1.0, 1.0])", "0.0"),
            (r#"SELECT json_extract_path_text('{"a": ["x"]}', 'a', '0'), NULL"#, "x,"),
            (
                r#"SELECT parse_access_log('host:80 ::1 - - [01/Mar/2026:10:00:00 +0100] "GET /" 200 1') IS NULL"#,
                "true",
            ),
            ("SELECT -rank() OVER (ORDER BY id) FROM t", "-1 -2 -3 -4"),
        ],
    );
}

#[test]
fn a_key_can_be_any_expression() {
    // The filter spreads the rows over several streams.
    let setup = "COPY (SELECT value AS id, chr(100 - value) AS s FROM range(5)) TO '@/t.ndjson';
        CREATE VIEW t AS SELECT * FROM '@/t.ndjson' WHERE id > 0";
    check(
        setup,
        &[
            ("SELECT id FROM t ORDER BY 1 - sqrt(id)", "4 3 2 1"),
            ("SELECT id FROM t ORDER BY -ln(id) LIMIT 2", "4 3"),
            ("SELECT id FROM t ORDER BY upper(s) > 'A', id", "3 1 2 4"),
            ("SELECT id FROM t ORDER BY id + 1 < (SELECT max(id) FROM t), id", "3 4 1 2"),
            ("SELECT rank() OVER (ORDER BY id + 1 < 4) FROM t ORDER BY id", "3 3 1 1"),
            ("SELECT sum(id) OVER (PARTITION BY abs(id) < 2) FROM t ORDER BY id", "1 9 9 9"),
            (
                "SELECT sum(id) OVER w + count(*) OVER w FROM t WINDOW w AS (PARTITION BY abs(id) < 3 ORDER BY -abs(id)) ORDER BY id",
                "5 3 9 5",
            ),
            ("SELECT string_agg(s, '' ORDER BY abs(id) < 3, id) FROM t GROUP BY id > 0", "a`cb"),
            (
                "SELECT array_to_string(array_agg(DISTINCT abs(id) < 3 ORDER BY abs(id) < 3), '/') FROM t",
                "f/t",
            ),
            ("SELECT DISTINCT ON (abs(id) < 3) id FROM t ORDER BY abs(id) < 3, id", "3 1"),
        ],
    );
}

#[test]
fn a_constant_of_a_subquery_can_be_either_operand() {
    let count = |inner: &str, outer: &str| {
        format!(
            "SELECT count(*) FROM (SELECT x, 2 AS c, NULL::BIGINT AS n FROM '@/t.ndjson' WHERE {inner}) WHERE {outer}"
        )
    };
    check(
        "COPY (SELECT value AS x FROM range(5)) TO '@/t.ndjson'",
        &[
            (&count("x = 2", "c = x"), "1"),
            (&count("x = 2", "x = c"), "1"),
            (&count("x = 3", "c = x"), "0"),
            (&count("x >= 2", "c < x"), "2"),
            (&count("x > 2", "c <= x"), "2"),
            (&count("x <= 2", "c > x"), "2"),
            (&count("x < 2", "c >= x"), "2"),
            (&count("x > 2", "x > n"), "0"),
            (&count("x > 2", "n < x"), "0"),
        ],
    );
}

#[test]
fn the_average_of_integers_comes_from_their_exact_sum() {
    check(
        "CREATE VIEW t AS SELECT * FROM (VALUES (1, 9007199254740993), (2, -9007199254740992), (3, NULL), (4, NULL)) v(id, b)",
        &[
            (
                "SELECT avg(b)::REAL, avg(DISTINCT id % 2)::REAL, avg(b) FILTER (WHERE id > 2) FROM t",
                "0.5,0.5,",
            ),
            ("SELECT avg(-b)::REAL FROM t GROUP BY id < 3 ORDER BY 1 LIMIT 1", "-0.5"),
            (
                "SELECT avg(b) OVER (ORDER BY id ROWS 1 PRECEDING) IS NULL FROM t ORDER BY id",
                "false false false true",
            ),
            (
                "SELECT (avg(b) OVER ())::REAL, sum(b) OVER (), count(b) OVER () FROM t LIMIT 1",
                "0.5,1,2",
            ),
            (
                "SELECT avg(d) OVER () * 2 = sum(d) OVER () FROM (SELECT b::DECIMAL(70, 2) AS d FROM t) LIMIT 1",
                "true",
            ),
            (
                "SELECT avg(b)::BIGINT FROM (VALUES (0), (9007199254740993), (9007199254740993)) v(b)",
                "6004799503160662",
            ),
        ],
    );
}

#[test]
fn computed_dates_and_fields_work_as_filters_and_keys() {
    let setup = "COPY (SELECT value AS id, value % 2 AS g, DATE '2024-01-01' + value AS d, {n: chr(97 + value), a: value} AS s,
            TIME '01:00:00' AS c FROM range(3)) TO '@/t.parquet';
        COPY (SELECT id, g, s FROM '@/t.parquet') TO '@/t.ndjson';
        CREATE VIEW t AS SELECT * FROM '@/t.parquet'";
    check(
        setup,
        &[
            ("SELECT id FROM t WHERE d - DATE '2024-01-01' = 1", "1"),
            ("SELECT id FROM t WHERE DATE '2024-01-03' - d > 1", "0"),
            ("SELECT count(*) FROM t WHERE c BETWEEN TIME '01:00:00' AND TIME '02:00:00'", "3"),
            ("SELECT d + 1, count(*) FROM t WHERE id = 0 GROUP BY ROLLUP (d + 1) ORDER BY 1", "2024-01-02,1 ,1"),
            ("SELECT grouping(d - id) FROM t GROUP BY CUBE (d - id) ORDER BY 1", "0 1"),
            ("SELECT a.id FROM '@/t.ndjson' a JOIN t b ON a.s.a + 2 = b.id", "0"),
            ("SELECT id, g FROM t WHERE id = 1 UNION ALL SELECT 3, id FROM t WHERE id = 2 ORDER BY 1", "1,1 3,2"),
            ("SELECT id, g FROM t INTERSECT (SELECT s.a, id FROM t) ORDER BY 1", "0,0 1,1"),
            (
                "SELECT 5, 5 AS x UNION ALL (SELECT a.g, a.id FROM t a UNION SELECT g, id FROM t ORDER BY id LIMIT 1) ORDER BY 2",
                "0,0 5,5",
            ),
            ("SELECT a.id, b.id FROM t a, t b WHERE a.id < b.id EXCEPT SELECT 0, id FROM t", "1,2"),
            ("SELECT a.id FROM t a SEMI JOIN t b ON a.id = b.id + 2", "2"),
            ("SELECT a.id FROM t a ANTI JOIN t b ON a.id = b.id + 1", "0"),
            (
                "SELECT q.j FROM '@/t.ndjson' a, LATERAL (SELECT b.id AS j FROM '@/t.ndjson' b WHERE b.g = a.g
                 ORDER BY (SELECT count(*) FROM '@/t.ndjson' z WHERE z.g = b.g), b.id LIMIT 1) q ORDER BY a.id",
                "0 1 0",
            ),
        ],
    );
}

#[test]
fn a_sort_by_equal_or_constant_keys_is_planned() {
    check(
        "COPY (SELECT value AS id FROM range(12)) TO '@/t.ndjson';
        CREATE VIEW p AS SELECT id % 4 AS b, id % 3 AS c FROM '@/t.ndjson' WHERE id < 9",
        &[(
            "SELECT * FROM (SELECT c AS a, b, b AS c FROM (SELECT c + 1 AS a, c % 2 AS b, b AS c FROM p WHERE c = 2) t WHERE b = a - 3) z
             WHERE a <> 1 ORDER BY c, b, a LIMIT 50",
            "0,0,0 2,0,0",
        )],
    );
}

#[test]
fn a_sort_and_its_limit_follow_rows_that_once_had_that_order() {
    let setup = "SET datafusion.execution.batch_size = 2;
        CREATE VIEW t AS SELECT value * 7 % 20 AS id, value % 2 AS x FROM range(20) WHERE value >= 0";
    let numbered = "SELECT id, x, row_number() OVER (ORDER BY x, id) + id AS n FROM t";
    check(
        setup,
        &[
            (
                &format!(
                    "SELECT id FROM ({numbered} ORDER BY x LIMIT 99) WHERE n > 0 ORDER BY x, id LIMIT 3"
                ),
                "0 2 4",
            ),
            (
                &format!(
                    "SELECT n, count(*) OVER (ORDER BY x) FROM ({numbered}) ORDER BY x, id LIMIT 2"
                ),
                "1,10 4,10",
            ),
            (
                "SELECT * FROM (SELECT x, id FROM t WHERE id < 9 ORDER BY x LIMIT 99) ORDER BY x, id DESC",
                "0,8 0,6 0,4 0,2 0,0 1,7 1,5 1,3 1,1",
            ),
        ],
    );
}

#[test]
fn the_total_of_a_rollup_ignores_the_order_of_its_key() {
    let ranked = "SELECT v, rank() OVER (ORDER BY k) AS r FROM t";
    check(
        "CREATE VIEW t AS SELECT * FROM (VALUES (1, 30), (2, 10), (2, 20)) v(k, v)",
        &[(
            &format!(
                "SELECT r, (array_agg(v ORDER BY v))[1] FROM ({ranked}) GROUP BY ROLLUP (r) ORDER BY r"
            ),
            "1,30 2,10 ,10",
        )],
    );
}
