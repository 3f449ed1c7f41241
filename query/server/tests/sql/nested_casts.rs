//! Casts of lists and structs, and of text to lists.

use crate::files::Local;

#[test]
fn each_part_is_cast_like_a_single_value() {
    for zone in ["UTC", "Europe/Berlin"] {
        let mut local = Local::new();
        local.csv(&format!("SET TIME ZONE '{zone}'"));
        for (value, to) in [
            ("2.5::DOUBLE", "INT"),
            ("2.5::DECIMAL(4, 1)", "INT"),
            ("'2.5'", "INT"),
            ("'x'", "INT"),
            ("'1e2'", "DECIMAL(10, 2)"),
            ("1e300::DOUBLE", "REAL"),
            ("1.5::DECIMAL(60, 44)", "DOUBLE"),
            ("123456789012345.67::DOUBLE", "DECIMAL(38, 6)"),
            ("TIMESTAMP '2026-01-01 10:00:00'", "TEXT"),
            ("TIMESTAMP '2026-03-29 02:30:00'", "TIMESTAMPTZ"),
            ("TIMESTAMPTZ '2026-07-01 23:30:00Z'", "TIMESTAMP"),
            ("TIMESTAMPTZ '2150-07-01 22:30:00Z'", "DATE"),
            ("'2026-01-01 10:00'", "TIMESTAMP"),
            ("INTERVAL '90 minutes'", "TEXT"),
            ("'90'", "INTERVAL"),
            ("'0930'", "TIME"),
        ] {
            let mut select =
                |it: String| local.csv(&format!("SELECT {it} AS x FROM (SELECT {value} AS v)"));
            let single = select(format!("TRY_CAST(v AS {to})"));
            assert!(!single.starts_with("error"), "{single}");
            for nested in [
                format!("(TRY_CAST([NULL, v] AS {to}[]))[2]"),
                format!("(TRY_CAST([[v]] AS {to}[][]))[1][1]"),
                format!("(TRY_CAST({{'a': 1, 'b': v}} AS STRUCT<a INT, b {to}>)).b"),
            ] {
                assert_eq!(select(nested.clone()), single, "{nested} of {value} in {zone}");
            }
        }
    }
    assert_eq!(Local::new().csv("SELECT ([2.5]::INT[])[1] AS x"), "x\n3\n");
}

#[test]
fn text_is_read_as_a_list() {
    let mut local = Local::new();
    local.write("t.csv", "id,tags\n1,\"[\"\"a\"\",\"\"b\"\"]\"\n2,\"{b,c}\"\n3,['b']\n4,\n5,[]\n");
    for (query, expected) in [
        ("count(*) AS x FROM '@/t.csv' WHERE 'b' = ANY(tags::TEXT[])", "3"),
        ("count(tag) AS x FROM '@/t.csv', unnest(tags::TEXT[]) AS u(tag)", "5"),
        ("('[[1, 2], [3]]'::INT[][])[2][1] AS x", "3"),
        ("('{\"t\":null}' ->> 't')::TEXT[] IS NULL AS x", "true"),
        ("TRY_CAST('a' AS TEXT[]) IS NULL AS x", "true"),
    ] {
        assert_eq!(local.csv(&format!("SELECT {query}")), format!("x\n{expected}\n"), "{query}");
    }
    assert!(local.csv("SELECT 'a'::TEXT[]").contains("malformed array literal"));
}

#[test]
fn only_the_parts_that_remain_are_cast() {
    for query in [
        "(u::STRUCT<n INT>).n AS x FROM (SELECT CASE WHEN value > 0 THEN {'n': chr(97 - 47 * value)} END AS u FROM range(2)) OFFSET 1",
        "(s::INT[])[1] AS x FROM (SELECT * FROM (VALUES (['a']), (['2']), (['b'])) v(s) LIMIT 1 OFFSET 1)",
    ] {
        assert_eq!(Local::new().csv(&format!("SELECT {query}")), "x\n2\n", "{query}");
    }
}

#[test]
fn a_literal_in_a_struct_is_rounded_like_any_other() {
    for (query, expected) in [
        ("SELECT ({'a': 2.5}::STRUCT<a INT>)['a'] AS x", "3"),
        ("SELECT (struct('b', 0.5 + 2)::STRUCT<c0 TEXT, c1 INT>)['c1'] AS x", "3"),
        ("SELECT ([{'a': [1.005]}]::STRUCT<a DECIMAL(4, 2)[]>[])[1]['a'][1] AS x", "1.01"),
        ("SELECT ({'a': 2.5::DOUBLE}::STRUCT<a INT>)['a'] AS x", "2"),
        (
            "CREATE TABLE t AS SELECT {'n': 1::DECIMAL(38, 2)} AS s; UPDATE t SET s = {'n': 12345678901234567.89}; SELECT s['n'] AS x FROM t",
            "12345678901234567.89",
        ),
    ] {
        assert_eq!(Local::new().csv(query), format!("x\n{expected}\n"), "{query}");
    }
}

#[test]
fn a_placeholder_does_not_change_the_times_of_numbers() {
    let mut local = Local::new();
    local.write(
        "t.jsonl",
        r#"{"t":1772359200.123} {"t":""} {"t":"2026-03-02T00:00:00"} {"t":2026}"#,
    );
    let found = local.csv("SELECT TRY_CAST(t AS TIMESTAMP(3)) AS x FROM '@/t.jsonl'");
    assert_eq!(found, "x\n2026-03-01T10:00:00.123\n\n2026-03-02T00:00:00\n\n");
}

#[test]
fn nested_values_are_exported_unchanged_or_not_at_all() {
    let mut local = Local::new();
    local.write("t.jsonl", r#"{"o":{"z":1}} {"o":{"z":"2"}}"#);
    let found = local.csv(
        "COPY (FROM '@/t.jsonl') TO '@/t.csv'; SELECT json_type(o, '$.z') AS x FROM '@/t.csv'",
    );
    assert_eq!(found, "x\nnumber\nstring\n");
}

#[test]
fn unnest_may_follow_lateral() {
    let sql = "SELECT count(*) AS n FROM (VALUES ([1, 2]), ([])) o(l) LEFT JOIN LATERAL unnest(o.l) AS u(x) ON true";
    assert_eq!(Local::new().csv(sql), "n\n3\n");
}
