//! Operators and functions, in the cases that the W3C's tests do not cover.

use crate::store::MemoryStore;

/// Checks lines of the form `expression => value`. An error has no value.
#[track_caller]
fn check(cases: &str) {
    let store = MemoryStore::default();
    let found = cases.trim().lines().map(|line| {
        let expression = line.trim().split(" =>").next().unwrap();
        let value = store
            .rows(&format!("SELECT ({expression} AS ?x) {{}}"))
            .unwrap_or_else(|it| vec![it.to_string()]);
        let value =
            value[0].replace("\"true\"^^boolean", "true").replace("\"false\"^^boolean", "false");
        (format!("{expression} => {value}").trim().to_owned(), line.trim())
    });
    let wrong: Vec<_> =
        found.filter(|(found, expected)| found != expected).map(|it| it.0).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn integers_and_decimals_are_exact() {
    check(
        r#"
        0/1.5 => "0.0"^^decimal
        (1/3)*0.5 => "0.1666666666666666666666665"^^decimal
        2/3 => "0.666666666666666666666667"^^decimal
        -1/3000 => "-0.000333333333333333333333333"^^decimal
        1000/0.001 => "1000000.0"^^decimal
        1/0 =>
        1/0e0 => "INF"^^double
        0.1 + 0.2 = 0.3 => true
        9223372036854775807 + 1 => "9223372036854775808"^^integer
        -(-9223372036854775808) => "9223372036854775808"^^integer
        99999999999999999999 > 99999999999999999998 => true
        100000000000000000000 * 100 => "10000000000000000000000"^^integer
        3 -1*2 - -1 => "2"^^integer
        8/2/2 => "2.0"^^decimal
        "0.1"^^xsd:float = 0.1 => true
        "0.1"^^xsd:float = 0.1e0 => false
        "1"^^xsd:float + 1 => "2.0E0"^^float
        "NaN"^^xsd:double != "NaN"^^xsd:double => true
        "NaN"^^xsd:double >= 1 => false
        isNUMERIC("128"^^xsd:byte) => false
        isNUMERIC("infinity"^^xsd:double) => false
        ROUND(-2.5) => "-2.0"^^decimal
        ROUND(0.49999999999999994e0) => "0.0E0"^^double
        CEIL(-0.01) => "0.0"^^decimal
        FLOOR(-0.01) => "-1.0"^^decimal
        ABS(-0e0) => "0.0E0"^^double
        "#,
    );
}

#[test]
fn terms_keep_their_lexical_form_and_compare_by_value() {
    check(
        r#"
        STR("01"^^xsd:int) => "01"
        DATATYPE("01"^^xsd:int) => int
        COALESCE("01"^^xsd:int) => "01"^^int
        IF(true, 1.50, 0) => "1.50"^^decimal
        sameTerm("01"^^xsd:int, 1) => false
        "01"^^xsd:int = 1.0 => true
        false < true => true
        "1"^^xsd:boolean = true => true
        1 != "1" => true
        1 < "1" =>
        "a"^^:t = "a"^^:t => true
        "a"^^:t != "b"^^:t =>
        "x"^^xsd:integer || false => false
        1/0 || true => true
        1/0 && false => false
        2 NOT IN (1/0, 3) =>
        "#,
    );
    let store = MemoryStore::with(r#":s :p "01"^^xsd:int, 2.50"#);
    store.check(
        "SELECT (MIN(?o) AS ?a) (MAX(?o) AS ?b) (SAMPLE(?o) AS ?c) { ?s ?p ?o }",
        r#""01"^^int "2.50"^^decimal "01"^^int"#,
    );
}

#[test]
fn casts_follow_xpath() {
    check(
        r#"
        xsd:integer(" 12 ") => "12"^^integer
        xsd:integer(-2.9e0) => "-2"^^integer
        xsd:integer("INF"^^xsd:double) =>
        xsd:byte(200) =>
        xsd:int(true) => "1"^^int
        xsd:decimal(1e-3) => "0.001"^^decimal
        xsd:string(1e7) => "1.0E7"
        xsd:string(1.50) => "1.5"
        xsd:boolean("NaN"^^xsd:double) => false
        xsd:date("2024-02-29T23:00:00-05:00"^^xsd:dateTime) => "2024-02-29-05:00"^^date
        xsd:dateTime("2023-02-29T00:00:00") =>
        "#,
    );
}

#[test]
fn parts_of_dates_compare_by_value() {
    check(
        r#"
        "1950"^^xsd:gYear < "2000"^^xsd:gYear => true
        "-0044"^^xsd:gYear < "-0001"^^xsd:gYear => true
        "9999"^^xsd:gYear < "10000"^^xsd:gYear => true
        "1950Z"^^xsd:gYear = "1950+00:00"^^xsd:gYear => true
        "1950"^^xsd:gYear != "1951"^^xsd:gYear => true
        "1950-12-05:00"^^xsd:gYearMonth < "1951-01"^^xsd:gYearMonth => true
        "--02"^^xsd:gMonth < "--11"^^xsd:gMonth => true
        "--02-29"^^xsd:gMonthDay < "--03-01"^^xsd:gMonthDay => true
        "--02-30"^^xsd:gMonthDay < "--03-01"^^xsd:gMonthDay =>
        "---31"^^xsd:gDay > "---09"^^xsd:gDay => true
        YEAR("1950"^^xsd:gYear) => "1950"^^integer
        MONTH("1950"^^xsd:gYear) =>
        MONTH("1950-07"^^xsd:gYearMonth) => "7"^^integer
        DAY("---31"^^xsd:gDay) => "31"^^integer
        xsd:gYear(NOW()) => "2026Z"^^gYear
        xsd:gYearMonth("2024-02-29"^^xsd:date) => "2024-02"^^gYearMonth
        xsd:gMonthDay("2023-03-01"^^xsd:date) => "--03-01"^^gMonthDay
        xsd:gDay("---05") => "---05"^^gDay
        xsd:date("1950"^^xsd:gYear) =>
        "1950"^^xsd:gYear + "P1D"^^xsd:duration =>
        "#,
    );
}

#[test]
fn dates_and_durations_compare_and_add() {
    check(
        r#"
        NOW() => "2026-01-01T00:00:00.5Z"^^dateTime
        "2025-12-31T24:00:00Z"^^xsd:dateTime = "2026-01-01T01:00:00+01:00"^^xsd:dateTime => true
        "2026-01-01T00:00:00"^^xsd:dateTime < NOW() => true
        "2026-01-01"^^xsd:date < NOW() =>
        YEAR("-13798000000-01-01T00:00:00Z"^^xsd:dateTime) => "-13798000000"^^integer
        "2024-01-31"^^xsd:date + "P1M"^^xsd:yearMonthDuration => "2024-02-29"^^date
        "0000-03-01"^^xsd:date - "P1D"^^xsd:duration => "0000-02-29"^^date
        NOW() - "2025-12-30T22:30:00Z"^^xsd:dateTime => "P1DT1H30M0.5S"^^dayTimeDuration
        "23:00:00"^^xsd:time + "PT2H"^^xsd:dayTimeDuration => "01:00:00"^^time
        "P1Y"^^xsd:duration = "P12M"^^xsd:yearMonthDuration => true
        "P1M"^^xsd:duration < "P30D"^^xsd:duration =>
        xsd:dayTimeDuration("P1M") =>
        xsd:dayTimeDuration("PT90M") => "PT1H30M"^^dayTimeDuration
        "#,
    );
}

#[test]
fn regular_expressions_have_the_syntax_of_xpath() {
    check(
        r#"
        REPLACE("abc", "(b)", "$1x") => "abxc"
        REPLACE("abc", "(b)", "$12$2") => "ab2c"
        REPLACE("abc"@en, "b", "\\$\\\\") => "a$\\c"@en
        REPLACE("abc", "b", "$x") =>
        REPLACE("abc", "x*", "-") =>
        REPLACE("a.c", ".", "$1", "q") => "a$1c"
        REPLACE("abcde", "[a-d-[bc]]", "_") => "_bc_e"
        REPLACE("abc1", "[^a-[1]]", "_") => "a__1"
        REPLACE("a&b", "[a&&b]", "_") => "___"
        REPLACE("é_$", "\\w", "x") => "x_x"
        REGEX("a\rb", "a.b") => false
        REGEX("a\nb", "A . b", "six") => true
        REGEX("a b", "a[ ]b", "x") => true
        REGEX("Ab", "^\\p{Lu}\\c{1,2}$") => true
        REGEX("0", "[\\--a]") => true
        REGEX("a\n", "^$", "m") => false
        REGEX("a\n\n", "^$", "m") => true
        REGEX("a\n", "\n$", "m") => false
        REGEX("a\n\n", "\n$", "m") => true
        REGEX("a\n", "^a\n", "m") => true
        REGEX("a\n", "(^a|^b)\\s*", "m") => true
        REPLACE("a \nb \n", "\\s+$", "", "m") => "a\nb\n"
        REGEX("a\n", "\n^", "m") => matching a final line feed with the flag `m` and `^` inside the pattern is not supported
        REGEX("a", "(") =>
        REGEX("a", "a", "z") =>
        REGEX("aa", "(a)\\1") => a back-reference in a regular expression is not supported
        REGEX("a", "a(?!b)") => look-around in a regular expression is not supported
        SUBSTR("𝄞bcd", 0, 3) => "𝄞b"
        "#,
    );
}

#[test]
fn a_label_gives_one_blank_node_in_each_solution() {
    let pattern = r#"VALUES ?n { 1 2 } BIND(BNODE("x") AS ?a) BIND(BNODE("x") AS ?b)"#;
    let query = format!("SELECT (COUNT(DISTINCT ?a) AS ?c) {{ {pattern} FILTER(?a = ?b) }}");
    MemoryStore::default().check(&query, r#""2"^^integer"#);
}
