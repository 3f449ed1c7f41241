//! The number `500` and the string `"500"` stay distinct in JSON, although a mixed column shows both as the same text.

use std::fs;

use crate::databases::Shop;
use crate::files::Local;

const RECORDS: [&str; 4] = [
    r#"{"id":1,"s":500,"m":{"s":true},"l":[7,"7"]}"#,
    r#"{"id":2,"s":"500","m":{"s":"true"},"l":["x"]}"#,
    r#"{"id":3,"s":"a\"b","m":{"s":"{}"},"l":[]}"#,
    r#"{"id":4}"#,
];

fn local() -> Local {
    let local = Local::new();
    local.write("a.jsonl", RECORDS.join("\n"));
    local
}

/// Returns the values of the only column `v` in a copy of a query on `t`, with spaces between them.
fn copied(local: &mut Local, query: &str) -> String {
    let count = local
        .csv(&format!("COPY (WITH t AS (SELECT * FROM '@/a.jsonl') {query}) TO '@/out.jsonl'"));
    assert!(count.starts_with("count"), "{query}: {count}");
    let lines = fs::read_to_string(local.path("out.jsonl")).unwrap();
    let values =
        lines.lines().map(|it| it.strip_prefix(r#"{"v":"#).map_or("-", |it| &it[..it.len() - 1]));
    values.collect::<Vec<_>>().join(" ")
}

#[test]
fn a_copy_has_the_original_types_by_any_route() {
    let mut local = local();
    let all = r#"500 "500" "a\"b" -"#;
    for (query, expected) in [
        ("SELECT s AS v FROM t", all),
        (
            "SELECT b.s AS v FROM t a JOIN t b USING (id) WHERE a.s IS NOT DISTINCT FROM b.s ORDER BY id",
            all,
        ),
        ("SELECT s AS v FROM t WHERE s = 500 ORDER BY id DESC LIMIT 2", r#""500" 500"#),
        ("SELECT m.s AS v FROM t", r#"true "true" "{}" -"#),
        ("SELECT m AS v FROM t", r#"{"s":true} {"s":"true"} {"s":"{}"} -"#),
        ("SELECT l AS v FROM t", r#"[7,"7"] ["x"] [] -"#),
        ("SELECT l[1] AS v FROM t", r#"7 "x" - -"#),
        ("SELECT unnest(l) AS v FROM t", r#"7 "7" "x""#),
        ("SELECT v FROM t, unnest(l) u(v)", r#"7 "7" "x""#),
        ("SELECT s AS v FROM t, unnest(l) u(e)", r#"500 500 "500""#),
        ("SELECT {'k': s, 'n': id} AS v FROM t WHERE id = 1", r#"{"k":500,"n":1}"#),
        ("SELECT array_agg(s ORDER BY id) AS v FROM t", r#"[500,"500","a\"b",null]"#),
        ("SELECT [s, 'x'] AS v FROM t WHERE id < 3", r#"[500,"x"] ["500","x"]"#),
        ("SELECT coalesce(s, 'null') AS v FROM t", r#"500 "500" "a\"b" "null""#),
        ("SELECT coalesce(s, trim('12')) AS v FROM t", r#"500 "500" "a\"b" "12""#),
        ("SELECT coalesce(s, id::TEXT) AS v FROM t", r#"500 "500" "a\"b" "4""#),
        ("SELECT any_value(s) AS v FROM t WHERE id = 1", "500"),
        ("SELECT s AS v FROM t WHERE id = 1 GROUP BY ROLLUP (s) ORDER BY 1", "500 -"),
        ("SELECT m -> 's' AS v FROM t WHERE m.s = 'true'", r#"true "true""#),
        ("SELECT CASE WHEN id < 3 THEN s ELSE id END AS v FROM t", r#"500 "500" 3 4"#),
        (
            "SELECT lead(s) OVER (ORDER BY id DESC) AS v FROM t ORDER BY id DESC",
            r#""a\"b" "500" 500 -"#,
        ),
        ("SELECT min(s) AS v FROM t GROUP BY id ORDER BY id", all),
        ("SELECT DISTINCT s AS v FROM t WHERE id <> 2 ORDER BY 1", r#"500 "a\"b" -"#),
        ("SELECT (SELECT s FROM t WHERE id = 1) AS v", "500"),
        (
            "SELECT v FROM (SELECT id, s AS v FROM t WHERE id < 3 UNION ALL SELECT 3, 'all') ORDER BY id",
            r#"500 "500" "all""#,
        ),
        (
            "SELECT json_get(d, '$a') AS v FROM (VALUES ('{\"$a\":1}'), ('{\"$a\":\"1\"}'), ('{\"$a\":null}')) u(d)",
            r#"1 "1" -"#,
        ),
        ("SELECT s::TEXT AS v FROM t WHERE id = 1", r#""500""#),
    ] {
        assert_eq!(copied(&mut local, query), expected, "{query}");
        assert_eq!(local.warnings(), "", "{query}");
    }
}

#[test]
fn a_number_or_a_boolean_beside_mixed_values_keeps_its_type() {
    let mut local = Local::new();
    local.write("a.jsonl", "{\"id\":1,\"s\":7}\n{\"id\":2,\"s\":\"x\"}");
    for (query, expected) in [
        ("SELECT CASE WHEN id = 2 THEN s ELSE 5 END AS v FROM t", r#"5 "x""#),
        ("SELECT CASE WHEN id = 2 THEN s ELSE id < 2 END AS v FROM t", r#"true "x""#),
        ("SELECT CASE WHEN id = 2 THEN s ELSE '5' END AS v FROM t", r#""5" "x""#),
        ("SELECT CASE WHEN id = 2 THEN s ELSE '5'::TEXT END AS v FROM t", r#""5" "x""#),
        ("SELECT CASE WHEN id = 2 THEN s ELSE id * 1.10 END AS v FROM t", r#"1.10 "x""#),
        ("SELECT s AS v FROM t UNION ALL SELECT id * 1.10 FROM t ORDER BY 1", r#"1.10 2.20 7 "x""#),
        (
            "SELECT 1 AS v UNION ALL SELECT 2.5 UNION ALL SELECT s FROM t ORDER BY 1",
            r#"1 2.5 7 "x""#,
        ),
        (
            "SELECT 1 AS v UNION SELECT NULL UNION SELECT 'a' UNION SELECT s FROM t ORDER BY 1",
            r#"1 7 "a" "x" -"#,
        ),
        ("SELECT s AS v FROM t UNION ALL SELECT id FROM t ORDER BY 1", r#"1 2 7 "x""#),
        ("SELECT s AS v FROM t UNION ALL SELECT id::TEXT FROM t ORDER BY 1", r#""1" "2" 7 "x""#),
    ] {
        assert_eq!(copied(&mut local, query), expected, "{query}");
        assert_eq!(local.warnings(), "", "{query}");
    }
    local.csv("CREATE TABLE x AS SELECT id, s FROM '@/a.jsonl'");
    local.warnings();
    local.csv("INSERT INTO x SELECT id + 2, id FROM '@/a.jsonl'");
    assert_eq!(local.warnings(), "");
    assert_eq!(copied(&mut local, "SELECT s AS v FROM x ORDER BY id"), r#"7 "x" 1 2"#);
}

#[test]
fn a_chain_of_unions_by_name_does_not_convert_its_first_operands() {
    let mut local = local();
    local.write("b.jsonl", r#"{"s":1.5,"b":true}"#);
    let query = "SELECT s AS v FROM (SELECT 9007199254740993 AS s UNION BY NAME SELECT 0 AS a, 500 AS s
        UNION BY NAME SELECT b, s FROM '@/b.jsonl' UNION BY NAME SELECT s, 0 AS A FROM t WHERE id = 3) u ORDER BY 1";
    assert_eq!(copied(&mut local, query), r#"1.5 500 9007199254740993 "a\"b""#);
}

#[test]
fn a_field_of_nulls_takes_the_type_of_the_other_branches() {
    let mut local = Local::new();
    local.write(
        "a.jsonl",
        "{\"n\":9,\"b\":true,\"s\":\"9\"}\n{\"n\":100,\"b\":false,\"s\":\"100\"}",
    );
    local.write("b.jsonl", r#"{"n":null,"b":null,"s":null,"z":null}"#);
    local.write("b.csv", "n,b,s,z\n,,,\n");
    for nulls in
        ["'@/b.jsonl'", "'@/b.csv'", "(SELECT * FROM '@/b.jsonl' e WHERE n IS NULL LIMIT 5) f"]
    {
        for rows in [
            format!("SELECT * FROM {nulls} UNION ALL BY NAME SELECT * FROM t"),
            format!("SELECT n, b, s, NULL AS z FROM t UNION SELECT n, b, s, z FROM {nulls}"),
        ] {
            let query = format!(
                "SELECT {{'n': max(n), 'b': max(b), 's': max(s), 'z': count(z)}} AS v FROM ({rows}) u"
            );
            assert_eq!(copied(&mut local, &query), r#"{"n":100,"b":true,"s":"9","z":0}"#, "{rows}");
        }
    }
}

#[test]
fn a_nested_field_of_nulls_and_a_result_of_case_take_the_type_beside_them() {
    let mut local = Local::new();
    local.write(
        "a.jsonl",
        [9, 100].map(|it| format!(r#"{{"n":{it},"m":{{"n":{it}}},"l":[{it}]}}"#)).join("\n"),
    );
    local.write("b.jsonl", r#"{"n":null,"m":{"n":null,"s":"x"},"l":[]}"#);
    for (value, rows) in [
        ("a", "(SELECT m.n AS a FROM @ UNION ALL SELECT m.n FROM t) u"),
        ("ifnull(e.n, t.n)", "t, @"),
        ("CASE WHEN coalesce(e.n, true) THEN t.n END", "t, @"),
        ("a.n", "(SELECT n AS a FROM @ UNION ALL SELECT m FROM t) u"),
        ("a[1]", "(SELECT l AS a FROM t UNION ALL SELECT n FROM @) u"),
        ("l[1]", "(SELECT l FROM t UNION ALL SELECT l FROM @) u"),
        ("CASE WHEN e.n IS NULL THEN t.n ELSE e.n END", "t, @"),
        ("CASE WHEN t.n < 0 THEN e.m.n ELSE t.n END", "t, @"),
        ("(CASE WHEN t.n < 0 THEN e.l ELSE t.l END)[1]", "t, @"),
    ] {
        let query = format!("SELECT max({value}) AS v FROM {}", rows.replace('@', "'@/b.jsonl' e"));
        assert_eq!(copied(&mut local, &query), "100", "{query}");
    }
}

#[test]
fn booleans_share_a_union_with_mixed_values() {
    let query =
        "SELECT s AS v FROM t WHERE id = 1 UNION ALL SELECT id = 2 FROM t WHERE id = 2 ORDER BY 1";
    assert_eq!(copied(&mut local(), query), "500 true");
}

#[test]
fn many_columns_keep_their_types_in_a_union() {
    let mut local = Local::new();
    let record = |value: &str| {
        let fields: Vec<_> = (0..40).map(|it| format!(r#""c{it}":{value}"#)).collect();
        format!("{{{}}}\n", fields.join(","))
    };
    let lines = record("1") + &record(r#""2""#);
    local.write("a.jsonl", &lines);
    local.csv("COPY (SELECT * FROM '@/a.jsonl' UNION SELECT * FROM '@/a.jsonl' ORDER BY 1) TO '@/out.jsonl'");
    assert_eq!(fs::read_to_string(local.path("out.jsonl")).unwrap(), lines);
}

#[test]
fn json_type_distinguishes_a_number_from_its_text() {
    let mut local = local();
    let groups = "SELECT s, json_type(s) AS t, count(*) AS n FROM '@/a.jsonl' WHERE s = 500 GROUP BY 1, 2 ORDER BY 2";
    assert_eq!(local.csv(groups), "s,t,n\n500,number,1\n500,string,1\n");
    assert_eq!(local.csv("SELECT id FROM '@/a.jsonl' WHERE json_type(m.s) = 'boolean'"), "id\n1\n");
    assert_eq!(local.warnings(), "");
}

#[test]
fn a_repeated_or_truncated_field_has_the_value_of_its_column() {
    let mut local = Local::new();
    let lines =
        [r#"{"s":1,"s":"1"}"#, r#"{"s":"2"}"#, r#"{"s":None}"#, r#"{"s":"\u00e9"}"#, r#"{"s":"cu"#];
    local.write("a.jsonl", lines.join("\n"));
    assert_eq!(
        copied(&mut local, "SELECT s AS v FROM t WHERE s IS NULL OR s <> ''"),
        r#"1 "2" "None" "é" -"#
    );
}

#[test]
fn a_row_has_the_name_and_the_type_of_a_nested_field() {
    let shop = Shop::new("USE shop");
    shop.served.fill("l", 1, RECORDS);
    let rows =
        "SELECT to_json(t)::TEXT AS v FROM (SELECT id, m.s FROM l WHERE id < 3) t ORDER BY id";
    shop.check(
        rows,
        "v\n\"{\"\"id\"\":1,\"\"s\"\":true}\"\n\"{\"\"id\"\":2,\"\"s\"\":\"\"true\"\"}\"\n",
    );
}

#[test]
fn a_log_is_copied_with_its_types_also_if_it_has_columnar_copies() {
    let shop = Shop::new("USE shop");
    shop.served.fill("l", 1, RECORDS);
    for log in ["first", "second"] {
        shop.served.fill(log, 1, []);
        shop.run(&format!("INSERT INTO {log} SELECT s AS _key, id, s, m, l FROM l")).unwrap();
        let equal = format!(
            "SELECT count(*) AS n FROM l JOIN {log} c ON l.value = c.value AND c._key IS NOT DISTINCT FROM l.s"
        );
        shop.check(&equal, "n\n4\n");
        shop.run("ANALYZE l").unwrap();
    }
}
