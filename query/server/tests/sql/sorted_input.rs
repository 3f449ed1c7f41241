//! Operations without an `ORDER BY` use the order of a sorted subquery. The expected rows are those of `DuckDB` and `PostgreSQL`.

use crate::databases::Shop;
use crate::files::Local;
use crate::optimizer::check;

/// Its rows are 5, 4, 3, 2, 1 and 0, sorted by a key that it does not select.
const SORTED: &str = "SET datafusion.execution.batch_size = 2;
    CREATE VIEW s AS SELECT i, i % 2 AS k FROM range(6) r(i) ORDER BY -i * 2";

#[test]
fn an_aggregate_uses_the_order_of_its_input() {
    check(
        SORTED,
        &[
            (
                "SELECT string_agg(i::TEXT, ''), first_value(i), last_value(i), sum(i) FROM s",
                "543210,5,0,15",
            ),
            (
                "SELECT k, array_agg(i) FROM s WHERE i > 0 GROUP BY k ORDER BY k",
                r#"0,"[4,2]" 1,"[5,3,1]""#,
            ),
            ("SELECT string_agg(i::TEXT, '' ORDER BY i), any_value(i) FROM s", "012345,5"),
            (
                "SELECT string_agg(i::TEXT, '') FROM (SELECT i FROM s a ORDER BY (SELECT sum(i) FROM s WHERE k = a.k), i)",
                "024135",
            ),
            ("SELECT first_value(n) FROM (SELECT i + 1 AS n FROM s LIMIT 3 OFFSET 1) t", "5"),
            (
                "WITH w AS (SELECT * FROM s ORDER BY k, i) SELECT string_agg(i::TEXT, '') FROM w",
                "024135",
            ),
            (
                "SELECT (SELECT string_agg(i::TEXT, '') FROM (SELECT i FROM range(4) r(i) WHERE i % 2 = j ORDER BY i DESC)) FROM range(2) o(j) ORDER BY j",
                "20 31",
            ),
        ],
    );
}

#[test]
fn a_window_and_distinct_on_use_the_order_of_their_input() {
    let window = |calls: &str| format!("SELECT {calls} FROM s ORDER BY i");
    check(
        SORTED,
        &[
            (&window("row_number() OVER (), rank() OVER ()"), "6,1 5,1 4,1 3,1 2,1 1,1"),
            (
                &window("lag(i) OVER (PARTITION BY k), row_number() OVER ()"),
                "2,6 3,5 4,4 5,3 ,2 ,1",
            ),
            (
                &window("sum(i) OVER (ROWS UNBOUNDED PRECEDING), sum(i) OVER ()"),
                "15,15 15,15 14,15 12,15 9,15 5,15",
            ),
            ("SELECT row_number() OVER (), * FROM s LIMIT 2", "1,5,1 2,4,0"),
            ("SELECT DISTINCT ON (k) i FROM s", "4 5"),
            ("SELECT DISTINCT ON (k) i FROM s ORDER BY k DESC", "5 4"),
            (
                "SELECT string_agg(i::TEXT, '') FROM (SELECT DISTINCT ON (i % 4) i FROM range(6) r(i) ORDER BY i % 4 DESC, i DESC)",
                "3254",
            ),
            ("SELECT i, count(*) OVER () FROM s LIMIT 3", "5,6 4,6 3,6"),
            ("SELECT sum(i) OVER (ROWS 1 PRECEDING) + 1 FROM s", "6 10 8 6 4 2"),
        ],
    );
}

#[test]
fn a_limit_uses_the_order_of_its_input_despite_correlation_or_subqueries() {
    let each = |value: &str| format!("SELECT {value} FROM range(2) o(j) ORDER BY j");
    check(
        SORTED,
        &[
            (&each("(SELECT i FROM s WHERE k = j LIMIT 1)"), "4 5"),
            (&each("(SELECT i FROM s WHERE k <> j LIMIT 1 OFFSET 1)"), "3 2"),
            (
                &each("(SELECT i FROM (SELECT * FROM s WHERE k = j ORDER BY i DESC) t LIMIT 1)"),
                "4 5",
            ),
            (
                &each(
                    "(SELECT string_agg(i::TEXT, '') FROM (SELECT i FROM s WHERE k = j LIMIT 2) t)",
                ),
                "42 53",
            ),
            (
                "SELECT i FROM range(2) o(j), LATERAL (SELECT i FROM s WHERE k = j LIMIT 2) t ORDER BY i",
                "2 3 4 5",
            ),
            ("SELECT i FROM s WHERE i IN (SELECT * FROM range(5)) LIMIT 3", "4 3 2"),
            ("SELECT i, (SELECT sum(i) FROM s WHERE k = a.k) FROM s a LIMIT 3", "5,9 4,6 3,9"),
        ],
    );
}

#[test]
fn unnest_keeps_the_order_of_its_input() {
    check(
        SORTED,
        &[
            ("SELECT unnest([i, 9, k]) FROM s LIMIT 5", "5 9 1 4 9"),
            (
                "SELECT string_agg(e::TEXT, '') FROM (SELECT unnest([k, i]) AS e FROM s)",
                "150413021100",
            ),
            ("SELECT unnest([k, k]) AS e FROM s ORDER BY i LIMIT 3", "0 0 1"),
            ("SELECT i, unnest([k]) AS e FROM s ORDER BY e, i LIMIT 2", "0,0 2,0"),
        ],
    );
}

#[test]
fn a_result_and_its_copies_keep_the_order_of_many_batches() {
    let mut local = Local::new();
    local.csv(
        "COPY (SELECT i * 7 % 1000 AS i, md5(i::TEXT) AS t FROM range(1000) r(i)) TO '@/t.jsonl';
         SET datafusion.execution.batch_size = 4; CREATE VIEW t AS SELECT i, t FROM '@/t.jsonl'",
    );
    let numbers = |text: &str| -> Vec<String> {
        let lines = text.lines().map(|it| it.trim_start_matches(r#"{"i":"#));
        lines
            .filter_map(|it| Some(it.split_once(',')?.0.to_owned()))
            .filter(|it| it != "i")
            .collect()
    };
    let expected: Vec<_> = (0..1000).map(|it| it.to_string()).collect();
    for query in [
        "SELECT i, t FROM t ORDER BY i",
        "SELECT i, max(t) AS t FROM t GROUP BY i ORDER BY i",
        "SELECT i, lag(t) OVER (ORDER BY i), 0 FROM t ORDER BY i",
        "SELECT i, t FROM t WHERE i <= (SELECT max(i) FROM t) ORDER BY i",
        "SELECT i, md5(t), (SELECT max(i) FROM t) FROM (SELECT * FROM t ORDER BY i) s",
        "SELECT i, md5(t) FROM (SELECT *, rank() OVER (ORDER BY i) AS r FROM t ORDER BY i) s WHERE r > 0",
        "SELECT i, md5(i::TEXT) FROM range(1000) r(i) ORDER BY i",
    ] {
        assert_eq!(numbers(&local.csv(query)), expected, "{query}");
        for name in ["out.jsonl", "out.csv"] {
            local.csv(&format!("COPY ({query}) TO '@/{name}'"));
            let text = std::fs::read_to_string(local.path(name)).unwrap();
            assert_eq!(numbers(&text), expected, "{query} in {name}");
        }
    }
}

#[test]
fn the_elements_of_sorted_rows_keep_their_order_across_batches() {
    let mut local = Local::new();
    let found = local.csv(
        "SET datafusion.execution.batch_size = 4;
         SELECT unnest([3 * i, 3 * i + 1, 3 * i + 2]) AS e, row_number() OVER () AS n
         FROM (SELECT i * 7 % 500 AS i FROM range(500) r(i) ORDER BY 1) s",
    );
    let expected: Vec<_> = (0..1500).map(|it| format!("{it},{}", it / 3 + 1)).collect();
    assert_eq!(found.lines().skip(1).collect::<Vec<_>>(), expected);
}

#[test]
fn limits_unnest_and_windows_without_keys_use_the_order_of_a_table() {
    check(
        "COPY (SELECT i FROM range(2000) r(i)) TO '@/t.parquet';
         SET datafusion.execution.batch_size = 4; CREATE VIEW t AS SELECT i FROM '@/t.parquet' WHERE md5(i::TEXT) <> ''",
        &[
            ("SELECT unnest([i, -i]) FROM t LIMIT 3 OFFSET 3000", "1500 -1500 1501"),
            ("SELECT e FROM t, unnest([i, -i]) u(e) LIMIT 3 OFFSET 3000", "1500 -1500 1501"),
            ("SELECT max(abs(n - i)) FROM (SELECT i, row_number() OVER ()::INT AS n FROM t, unnest([i]) u(e)) s", "1"),
            ("SELECT array_to_string(array_agg(DISTINCT i * 5 ORDER BY i * 5), '-') FROM t WHERE i < 4", "0-5-10-15"),
            ("SELECT max(i) FROM (SELECT i FROM t WHERE i > 6 LIMIT 1) s", "7"),
            ("SELECT min(i), max(i) FROM (SELECT i FROM t LIMIT 900 OFFSET 1000) s", "1000,1899"),
            ("CREATE TABLE a AS SELECT i FROM t LIMIT 900 OFFSET 1000; SELECT min(i), max(i) FROM a", "1000,1899"),
            ("INSERT INTO a SELECT i FROM t LIMIT 900 OFFSET 100; SELECT count(DISTINCT i), min(i) FROM a", "1800,100"),
            ("CREATE TABLE b AS SELECT i, row_number() OVER () AS n FROM t; SELECT count(*) FROM b WHERE n = i + 1", "2000"),
            ("SELECT i, count(*) OVER () FROM t LIMIT 2 OFFSET 1500", "1500,2000 1501,2000"),
            (
                "SELECT count(*) FROM (SELECT i, row_number() OVER () AS n, lag(i) OVER () AS p FROM t) s WHERE n = i + 1 AND p = i - 1",
                "1999",
            ),
        ],
    );
}

#[test]
fn the_first_list_of_each_group_fits_in_memory() {
    check(
        "CREATE VIEW t AS SELECT i, [i, 1] AS l FROM range(30000) r(i)",
        &[
            ("SELECT count(l) FROM (SELECT DISTINCT ON (i) i, l FROM t)", "30000"),
            (
                "SELECT count(a), count(b) FROM (SELECT first_value(l) AS a, any_value(l) AS b FROM t GROUP BY i)",
                "30000,30000",
            ),
        ],
    );
}

#[test]
fn json_agg_uses_the_order_of_a_table_query() {
    let shop = Shop::new(
        "USE shop; CREATE TABLE t (a INT PRIMARY KEY, b TEXT); INSERT INTO t VALUES (1, 'x'), (2, NULL), (3, 'y')",
    );
    shop.check(
        "SELECT json_agg(a)::TEXT AS j FROM (SELECT a FROM t ORDER BY b DESC) s",
        "j\n\"[2, 3, 1]\"\n",
    );
}

#[test]
fn a_correlated_subquery_uses_the_order_of_its_list() {
    check(
        "CREATE VIEW t AS SELECT i, ['a', 'b', (i * 7919 % 1000)::TEXT] AS l FROM range(300) r(i);
         CREATE VIEW n AS SELECT [[i, -1], [], [-2]] AS l FROM range(300) r(i)",
        &[
            ("SELECT DISTINCT (SELECT x FROM unnest(l) u(x) LIMIT 1) FROM t", "a"),
            (
                "SELECT DISTINCT x FROM t, LATERAL (SELECT x FROM unnest(l) u(x) WHERE x <> 'a' LIMIT 1) s",
                "b",
            ),
            (
                "SELECT DISTINCT x, p FROM t, LATERAL (SELECT x, row_number() OVER () AS p FROM unnest(l) u(x)) s WHERE p < 3 ORDER BY p",
                "a,1 b,2",
            ),
            (
                "SELECT DISTINCT (SELECT unnest(x) FROM unnest(l) u(x) LIMIT 1 OFFSET 1) FROM n",
                "-1",
            ),
            (
                "SELECT DISTINCT (SELECT y FROM unnest(l) u(x), unnest(x) w(y) LIMIT 1 OFFSET 2) FROM n",
                "-2",
            ),
            (
                "SELECT i, x FROM (SELECT * FROM t ORDER BY i DESC) s, unnest(l) u(x) LIMIT 2",
                "299,a 299,b",
            ),
        ],
    );
}
