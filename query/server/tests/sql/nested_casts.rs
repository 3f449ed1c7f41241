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
            ("TIMESTAMP '2026-01-01 10:00:00.9'", "TIMESTAMP(0)"),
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
                format!("get_field(TRY_CAST({{'a': 1, 'b': v}} AS STRUCT<b {to}, a INT>), 'b')"),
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
        ("('[[1, 2], [3.5]]'::INT[][])[2][1] AS x", "4"),
        ("('{\"t\":null}' -> 't')::TEXT[] IS NULL AS x", "true"),
        ("TRY_CAST('a' AS TEXT[]) IS NULL AS x", "true"),
    ] {
        assert_eq!(local.csv(&format!("SELECT {query}")), format!("x\n{expected}\n"), "{query}");
    }
    assert!(local.csv("SELECT 'a'::TEXT[]").contains("is not a list"));
}

#[test]
fn only_the_parts_that_remain_are_cast() {
    for query in [
        "get_field(u::STRUCT<n INT>, 'n') AS x FROM (SELECT {'s': 'a', 'n': '2'} AS u)",
        "(s::INT[])[1] AS x FROM (SELECT * FROM (VALUES (['a']), (['2']), (['b'])) v(s) LIMIT 1 OFFSET 1)",
    ] {
        assert_eq!(Local::new().csv(&format!("SELECT {query}")), "x\n2\n", "{query}");
    }
}

#[test]
fn nested_numbers_that_become_text_cause_a_warning() {
    for (query, warns) in [
        ("SELECT tags FROM t UNION ALL SELECT n FROM t", true),
        ("SELECT CASE WHEN n[1] > 9 THEN {'k': tags} ELSE {'k': n} END FROM t", true),
        ("SELECT {'a': tags, 'b': n} FROM t UNION ALL SELECT {'b': n, 'a': tags} FROM t", false),
        ("SELECT mixed FROM t UNION ALL SELECT n FROM t", false),
    ] {
        let mut local = Local::new();
        local.write("t.jsonl", r#"{"tags":["a"],"n":[9],"mixed":[1,"a"]}"#);
        assert!(!local.csv(&format!("WITH t AS (FROM '@/t.jsonl') {query}")).starts_with("error"));
        assert_eq!(local.warnings().contains("text"), warns, "{query}");
    }
}

#[test]
fn a_literal_in_a_struct_is_rounded_like_any_other() {
    for (query, expected) in [
        ("SELECT ({'a': 2.5}::STRUCT<a INT>)['a'] AS x", "3"),
        ("SELECT (struct('b', 0.5 + 2)::STRUCT<c0 TEXT, c1 INT>)['c1'] AS x", "3"),
        ("SELECT ([{'a': [1.005]}]::STRUCT<a DECIMAL(4, 2)[]>[])[1]['a'][1] AS x", "1.01"),
        ("SELECT TRY_CAST({'a': 1e10, 'b': 2.5} AS STRUCT<a INT, b INT>)['b'] AS x", "3"),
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
fn a_number_that_is_cast_to_a_time_does_not_move_to_1970() {
    for (value, expected) in [
        ("1774740600.25::TIMESTAMP", "2026-03-28T23:30:00.250"),
        ("1774740600::INT::TIMESTAMP", "2026-03-28T23:30:00"),
        ("1774740600250::TIMESTAMP(3)", "2026-03-28T23:30:00.250"),
        ("1774740600000000001::BIGINT UNSIGNED::TIMESTAMP", "2026-03-28T23:30:00.000000001"),
        ("([1774740600.5]::TIMESTAMP[])[1]", "2026-03-28T23:30:00.500"),
        ("[20260101]::DATE[]", "unlikely to be a number of days"),
        ("1705314600123::TIMESTAMP(0)", "unlikely to be a number of seconds"),
        ("TRY_CAST(1705314600123 AS TIMESTAMP(0)) IS NULL", "true"),
        ("1708473599.999::TIMESTAMP(0)", "2024-02-21T00:00:00"),
        ("to_date(20240115::DOUBLE)", "unlikely to be a number of days"),
        ("20454.75::DOUBLE::DATE", "2026-01-01"),
        ("20454 = DATE '2026-01-01'", "true"),
        ("20240115 > DATE '2024-02-01'", "unlikely to be a number of days"),
        ("DATE '2024-02-01' IN (1705314600, 5)", "unlikely to be a number of days"),
        ("to_date(20454)", "2026-01-01"),
        ("to_date(1772359200)", "unlikely to be a number of days"),
        ("extract(epoch FROM TIMESTAMP '2026-03-01 10:00:01.002')", "1772359201.002"),
        ("extract(epoch FROM '2026-03-01T11:00:01.002+01:00')", "1772359201.002"),
        ("20454::DATE", "2026-01-01"),
        ("TRY_CAST(1774740600 AS TIMESTAMP(6)) IS NULL", "true"),
        ("1774740600::TIMESTAMP(6)", "unlikely to be a number of microseconds"),
        ("1774740600250.5::TIMESTAMP", "unlikely to be a number of nanoseconds"),
        ("20260101::DATE", "unlikely to be a number of days"),
    ] {
        let found = Local::new().csv(&format!("SELECT {value} AS x"));
        let is_error = found.starts_with("error")
            && expected.starts_with("unlikely")
            && found.contains(expected);
        assert!(is_error || found == format!("x\n{expected}\n"), "{value}: {found}");
    }
    let unquoted = Local::new().csv("SELECT DATE '2024-02-01' > 2024-06-01");
    assert!(unquoted.contains("a difference of numbers"), "{unquoted}");
}

#[test]
fn a_placeholder_does_not_change_the_times_of_numbers() {
    let mut local = Local::new();
    local
        .write("t.jsonl", r#"{"t":1772359200123} {"t":""} {"t":"2026-03-02T00:00:00"} {"t":2026}"#);
    let found = local.csv("SELECT TRY_CAST(t AS TIMESTAMP(3)) AS x FROM '@/t.jsonl'");
    assert_eq!(found, "x\n2026-03-01T10:00:00.123\n\n2026-03-02T00:00:00\n\n");
}

#[test]
fn comparing_a_mixed_column_with_a_time_causes_a_warning() {
    for (condition, warns) in [
        ("t >= '2026-03-01'", true),
        ("now() > t", true),
        ("t::TIMESTAMP >= '2026-03-01'", false),
        ("t > 5", false),
    ] {
        let mut local = Local::new();
        local.write("t.jsonl", r#"{"t":1772359200} {"t":"2026-03-02T00:00:00"}"#);
        local.csv(&format!("SELECT * FROM '@/t.jsonl' WHERE {condition}"));
        assert_eq!(local.warnings().contains("match no time"), warns, "{condition}");
    }
}

#[test]
fn nested_values_are_exported_unchanged_or_not_at_all() {
    let mut local = Local::new();
    local.write("t.jsonl", r#"{"o":{"z":1}} {"o":{"z":"2"}}"#);
    let found = local.csv(
        "COPY (FROM '@/t.jsonl') TO '@/t.csv'; SELECT json_type(o, '$.z') AS x FROM '@/t.csv'",
    );
    assert_eq!(found, "x\nnumber\nstring\n");
    let error = local.csv("COPY (SELECT [arrow_cast(1772359200, 'Date32')] AS d) TO '@/d.json'");
    assert!(error.contains("out of range"), "{error}");
}

#[test]
fn unnest_may_follow_lateral() {
    let sql = "SELECT count(*) AS n FROM (VALUES ([1, 2]), ([])) o(l) LEFT JOIN LATERAL unnest(o.l) AS u(x) ON true";
    assert_eq!(Local::new().csv(sql), "n\n3\n");
}
