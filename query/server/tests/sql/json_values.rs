//! Values keep their JSON when a function, `COPY` or `INSERT` converts them.

use std::fs;

use pyralog_query::output::Format;

use crate::databases::Shop;
use crate::files::Local;
use crate::server::Served;

/// `d.a`, `v` and `xs[].a` are only sometimes objects, and `d.l` and `w` only sometimes lists. `m.s` has a string that looks like a number.
const RECORDS: [&str; 3] = [
    r#"{"id":1,"d":{"n":1,"a":1,"l":5},"m":{"n":1,"s":1},"xs":[{"a":1},{"a":{"b":2}}],"v":1,"w":3,"s":9}"#,
    r#"{"id":2,"d":{"n":2,"a":{"b":2},"l":[6,7]},"m":{"n":2,"s":"1"},"xs":[{"a":"x"}],"v":{"b":3},"w":[4,5],"s":true}"#,
    r#"{"id":3,"d":{"n":3,"a":"t","l":[8]},"m":{"n":3,"s":"u"},"xs":[],"v":"q","w":[],"s":100}"#,
];

fn local() -> Local {
    let local = Local::new();
    local.write("a.jsonl", RECORDS.join("\n"));
    local
}

/// Returns the values of a query on `t` with spaces between them, or its error.
fn values(local: &mut Local, query: &str) -> String {
    let found = local.csv(&format!("WITH RECURSIVE t AS (SELECT * FROM '@/a.jsonl') {query}"));
    if found.starts_with("error") {
        return found;
    }
    found.lines().skip(1).collect::<Vec<_>>().join(" ").replace('"', "")
}

#[test]
fn a_json_function_sees_the_original_values_by_any_route() {
    let mut local = local();
    let all = "1 {b:2} t";
    for (query, expected) in [
        ("SELECT d ->> 'a' FROM t", all),
        ("SELECT e ->> 'a' FROM (SELECT d AS e FROM t)", all),
        ("SELECT e ->> 'l' FROM (SELECT d FROM t) u(e)", "5 [6,7] [8]"),
        ("SELECT coalesce(NULL, d) ->> '$.a' FROM t", all),
        ("SELECT CASE WHEN id > 0 THEN d END -> 'a' FROM t", all),
        ("SELECT {'x': d}['x'] ->> 'a' FROM t", all),
        ("SELECT (array_agg(d ORDER BY id))[1] ->> 'a' FROM t", "1"),
        ("SELECT first_value(d) OVER (ORDER BY id) ->> 'l' FROM t", "5 5 5"),
        ("SELECT (SELECT d FROM t WHERE id = 3) ->> 'a'", "t"),
        (
            "SELECT count(*) FROM t WHERE EXISTS (SELECT 1 FROM range(2) r WHERE d ->> 'a' = r.value::TEXT)",
            "1",
        ),
        ("SELECT min(e ->> 'a') FROM (SELECT NULL AS e UNION ALL SELECT d FROM t)", "1"),
        (
            ", r AS (SELECT d AS e, 'none' AS a, 0 AS i FROM t UNION ALL SELECT e, e ->> 'a', 1 FROM r WHERE i = 0) SELECT min(a) FROM r",
            "1",
        ),
        ("SELECT e ->> 'a' FROM (SELECT unnest(xs) AS e FROM t)", "1 {b:2} x"),
        ("SELECT e ->> 'a' FROM t, unnest(xs) u(e)", "1 {b:2} x"),
        ("SELECT xs[1] ->> 'a', json_array_length(xs), cardinality(xs) FROM t", "1,2,2 x,1,1 ,0,0"),
        ("SELECT json_type(e) FROM (SELECT v AS e FROM t)", "number object string"),
        ("SELECT json_type(e) FROM (SELECT w AS e FROM t)", "number array array"),
        ("SELECT json_type(e, 's') FROM (SELECT m AS e FROM t)", "number string string"),
        ("SELECT length(json_extract(v, '$')::TEXT) FROM t", "1 7 3"),
        (
            "SELECT json_type(MAP {'k': w}['k']), MAP {'k': s} -> 'k' FROM t",
            "number,9 array,true array,100",
        ),
        ("SELECT json_type({'k': v}['k']) FROM t", "number object string"),
        (
            "SELECT json_type(v), json_type(w) FROM t WHERE v = 'q' OR w = 3",
            "number,number string,array",
        ),
        ("SELECT json_type([s], 0) FROM t", "number boolean number"),
        // The other fields keep their types.
        ("SELECT d.n + 1, json_type(d, 'l') FROM t", "2,number 3,array 4,array"),
        ("SELECT m.n + 1, m ->> 's' FROM t", "2,1 3,1 4,u"),
        ("SELECT m.n + 1, json_type(m, 's') FROM t", "2,number 3,string 4,string"),
        ("SELECT d.a.b::INT + 1 FROM t WHERE d ->> 'n' = '2'", "3"),
    ] {
        assert_eq!(values(&mut local, query), expected, "{query}");
        assert_eq!(local.warnings(), "", "{query}");
    }
}

#[test]
fn a_conversion_to_text_sees_the_original_values_by_any_route() {
    let mut local = local();
    for value in ["e::TEXT", "TRY_CAST(e AS TEXT)", "concat(e)", "upper(e)"] {
        let query = format!("SELECT {value} FROM (SELECT w AS e FROM t)");
        assert_eq!(values(&mut local, &query), "3 [4,5] []", "{value}");
    }
    for (query, expected) in [
        ("SELECT string_agg(w, ';' ORDER BY id) FROM t", "3;[4,5];[]"),
        ("SELECT e::TEXT FROM (SELECT d.a AS e FROM t)", "1 {b:2} t"),
        ("SELECT a.v::TEXT FROM t a JOIN t b ON a.v = b.v ORDER BY a.id", "1 {b:3} q"),
    ] {
        assert_eq!(values(&mut local, query), expected, "{query}");
    }
}

#[test]
fn a_materialized_view_has_the_text_of_its_query() {
    let shop = Shop::new("USE shop");
    shop.served.fill("l", 1, RECORDS);
    shop.run("CREATE MATERIALIZED VIEW counts AS SELECT w, count(*) AS n FROM l GROUP BY w")
        .unwrap();
    for condition in
        ["w::TEXT = '3'", "concat(w, '!') = '3!'", "length(w) = 5", "to_json(w)::TEXT = '3'"]
    {
        shop.check(&format!("SELECT count(*) AS n FROM counts WHERE {condition}"), "n\n1\n");
    }
}

#[test]
fn jsonb_is_compared_with_a_part_of_a_record_by_value() {
    let shop = Shop::new("USE shop");
    shop.served.fill("l", 1, RECORDS);
    let list = "'[4, 5.0]'::JSONB";
    for condition in [
        format!("(value -> 'w')::JSONB = {list}"),
        format!("(value -> 'w')::JSONB IN ({list}, '7')"),
        format!("(value -> 'w')::JSONB IS NOT DISTINCT FROM {list}"),
        format!("(value -> 'w')::JSONB IN (SELECT {list})"),
        format!("CASE (value -> 'w')::JSONB WHEN {list} THEN true END"),
    ] {
        shop.check(&format!("SELECT id FROM l WHERE {condition}"), "id\n2\n");
    }
    let failure = shop.run(&format!("SELECT id FROM l WHERE value ->> 'w' IN ({list})"));
    assert!(failure.unwrap_err().contains("no operator text = jsonb"));
}

#[test]
fn an_encoded_document_beside_objects_is_read() {
    let mut local = Local::new();
    local.write("a.jsonl", [r#"{"v":{"a":1}}"#, r#"{"v":"{\"a\":2}"}"#].join("\n"));
    assert_eq!(values(&mut local, "SELECT e ->> 'a' FROM (SELECT v AS e FROM t)"), "1 2");
    assert_eq!(values(&mut local, "SELECT json_type({'k': v}, 'k') FROM t"), "object string");
}

#[test]
fn a_map_with_keys_from_records_has_fields() {
    let query = r#"SELECT m['9'], m."true" FROM (SELECT map([s], [id]) AS m FROM t WHERE id < 3)"#;
    assert_eq!(values(&mut local(), query), "1, ,2");
}

#[test]
fn a_map_keeps_its_mixed_values() {
    let mut local = local();
    for value in ["m['k']", "map_extract(m, 'k')[1]", "map_values(m)[1]"] {
        let query = format!("SELECT min({value}) FROM (SELECT MAP {{'k': s}} AS m FROM t)");
        assert_eq!(values(&mut local, &query), "9", "{value}");
    }
    let copy = "COPY (SELECT MAP {'7': s} AS m FROM '@/a.jsonl' LIMIT 2) TO '@/out.jsonl'";
    assert_eq!(local.csv(copy), "count\n2\n");
    let written = fs::read_to_string(local.path("out.jsonl")).unwrap();
    assert_eq!(written, "{\"m\":{\"7\":9}}\n{\"m\":{\"7\":true}}\n");
}

#[test]
fn the_functions_of_postgresql_build_the_original_json() {
    let shop = Shop::new("USE shop");
    shop.served.fill("l", 1, RECORDS);
    let json = |query: &str| {
        let output = shop.command_in(&format!("SELECT {query}"), "json").output().unwrap();
        let row: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        row["j"].as_str().map_or_else(|| row["j"].clone(), |it| it.parse().unwrap()).to_string()
    };
    let record = serde_json::from_str::<serde_json::Value>(RECORDS[1]).unwrap().to_string();
    let rows = "(SELECT id, d, m, xs, v, w, s FROM l) t WHERE id = 2";
    assert_eq!(json(&format!("row_to_json(t) AS j FROM {rows}")), record);
    for (query, expected) in [
        ("json_agg(v ORDER BY id) AS j FROM l", r#"[1,{"b":3},"q"]"#),
        ("to_jsonb(array_agg(s ORDER BY id)) AS j FROM l", "[9,true,100]"),
        (
            "json_build_array(m, w, coalesce(s, s), s::TEXT) AS j FROM l WHERE id = 1",
            r#"[{"n":1,"s":1},3,9,"9"]"#,
        ),
        ("jsonb_agg(v::JSONB ORDER BY id) AS j FROM l", r#"[1,{"b":3},"q"]"#),
        ("to_json(array_agg(json_build_array(id))) AS j FROM l WHERE id = 1", "[[1]]"),
        ("json_agg(a) AS j FROM (VALUES ('[1]'::JSON), (NULL), ('2')) v(a)", "[[1],null,2]"),
        ("to_json(MAP {'k': s}) AS j FROM l WHERE id = 1", r#"{"k":9}"#),
        ("json_path_query(to_jsonb(d), '$.a') AS j FROM l WHERE id = 1", "[1]"),
        (
            "json_build_array((SELECT json_agg(id) FROM l WHERE id = 1), (SELECT s FROM l WHERE id = 1)) AS j",
            "[[1],9]",
        ),
        ("to_json(q) AS j FROM (SELECT (SELECT json_agg(id) FROM l WHERE id = 1) AS q)", "[1]"),
        ("to_json(ARRAY['1', '[2]']::JSON[]) AS j", "[1,[2]]"),
        ("to_json(json_path_query(value, '$.id')::JSON) AS j FROM l WHERE id = 1", "[1]"),
        ("to_json(array_agg(value ->> 'w')::JSONB[]) AS j FROM l WHERE id = 2", "[[4,5]]"),
        ("d::JSONB AS j FROM l WHERE id = 1", r#"{"a":1,"l":5,"n":1}"#),
        ("json_build_array(value -> 'w') AS j FROM l WHERE id = 2", "[[4,5]]"),
    ] {
        assert_eq!(json(query), expected, "{query}");
    }
    let output =
        shop.command("SELECT json_agg(m.s ORDER BY id)::TEXT AS j FROM l").output().unwrap();
    assert!(String::from_utf8(output.stdout).unwrap().contains(r#"[1, ""1"", ""u""]"#));
    assert_eq!(output.stderr, b"");
}

#[test]
fn json_columns_are_written_as_values() {
    let shop = Shop::new(
        r#"USE shop; CREATE TABLE t (a JSON, b JSONB, c TEXT); INSERT INTO t VALUES (E'{"k":\n1}', '[2, "3"]', '4')"#,
    );
    shop.served.fill("l", 1, []);
    let rows = "SELECT a, b, c, b -> 1 AS d, b::TEXT AS e, ARRAY[b] AS f, to_json(c) AS g, ARRAY[a] AS h FROM t";
    let line = r#"{"a":{"k":1},"b":[2,"3"],"c":"4","d":"3","e":"[2, \"3\"]","f":[[2,"3"]],"g":"4","h":[{"k":1}]}"#;
    let path = shop.cache.path().join("out.jsonl");
    shop.check(&format!("COPY ({rows}) TO '{}'", path.display()), "count\n1\n");
    assert_eq!(fs::read_to_string(path).unwrap(), format!("{line}\n"));
    shop.run(&format!("INSERT INTO l {rows}")).unwrap();
    shop.check("SELECT value FROM l", &format!("\"{}\"\n", line.replace('"', "\"\"")));
}

#[test]
fn a_temporary_table_rejects_invalid_json() {
    let shop = Shop::new("USE shop");
    let create = "CREATE TEMP TABLE x AS SELECT '{}'::JSON AS j, ['1'::JSONB] AS l";
    for (change, error) in [
        ("UPDATE x SET j = 'no'", "invalid JSON"),
        ("INSERT INTO x SELECT 'no', l FROM x", "invalid JSON"),
        ("INSERT INTO x SELECT j, ['no'] FROM x", "without a cast"),
    ] {
        let failure = shop.run(&format!("{create}; {change}")).unwrap_err();
        assert!(failure.contains(error), "{change}: {failure}");
    }
    shop.check(
        &format!("{create}; UPDATE x SET j = '[2]'; SELECT to_json(x) FROM x"),
        "[2],\"\"l\"\":[1]}\"\n",
    );
}

#[test]
fn a_placeholder_among_timestamps_sorts_as_its_text_does() {
    let mut local = Local::new();
    let times = ["2026-03-01 23:30:00 -0800 PST", "", "-", "2026-03-02T07:00:00Z"];
    local.write("t.jsonl", times.map(|it| format!("{{\"t\":\"{it}\"}}\n")).concat());
    let found = local.csv("SELECT max(t)::TIMESTAMPTZ AS a, min(t) = '' AS b FROM '@/t.jsonl'");
    assert_eq!(found, "a,b\n2026-03-02T07:30:00Z,true\n");
}

#[test]
fn malformed_records_cause_a_warning() {
    for (record, warns) in [
        (r#"{"n":1,234}"#, true),
        (r#"{"n":1}{"n":2}"#, true),
        (r#"{"n":1,"s":"cut"#, true),
        ("{started}", false),
    ] {
        let served = Served::start();
        served.fill("e", 1, [r#"{"n":5}"#, record]);
        let (mut session, _) = served.session();
        let sql = "SELECT count(*) AS n FROM e WHERE n = 5 OR NOT json_exists(value, '$')";
        assert_eq!(served.ask_in(&mut session, sql, Format::Csv).unwrap(), "n\n2\n", "{record}");
        assert_eq!(
            session.take_warnings().iter().any(|it| it.contains("malformed")),
            warns,
            "{record}"
        );
    }
}

#[test]
fn only_the_name_of_a_zone_may_follow_an_offset() {
    for (text, expected) in [
        ("2026-03-01 10:00:00 +0000 UTC m=+0.001", "true"),
        ("2026-03-01 07:00:00 -0300 -03", "true"),
        ("2026-03-01T11:00+01:00[Europe/Paris]", "true"),
        ("2026-03-01T11:00:00+01:00[Europe/Paris]", "true"),
        ("2026-03-01 10:00:00 +0000 INFO", "false"),
        ("2026-03-01T10:00:00Z[main]", "false"),
    ] {
        let sql = format!(
            "SELECT (TRY_CAST('{text}' AS TIMESTAMPTZ) = '2026-03-01T10:00:00Z') IS TRUE AS x"
        );
        assert_eq!(Local::new().csv(&sql), format!("x\n{expected}\n"), "{text}");
    }
}

#[test]
fn a_mixed_value_is_ordered_as_its_other_operand() {
    let mut local = Local::new();
    local.write("t.jsonl", "{\"m\":1000}\n{\"m\":\"timeout\"}\n");
    let found = local.csv("SELECT m > '300'::text AS a, m > ANY('{300}') AS b FROM '@/t.jsonl'");
    assert_eq!(found, "a,b\nfalse,true\ntrue,\n");
}
