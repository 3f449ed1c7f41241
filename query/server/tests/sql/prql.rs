//! PRQL's operators and standard library, where they differ from the SQL of the same name.

use pyralog_query::prql::compile;

use crate::files::Local;

#[test]
fn expressions_have_their_prql_meaning() {
    let mut local = Local::new();
    local.write("a.csv", "n,x,s,t\n-7,2.5,a_c,2026-03-01T10:20:30.026490Z\n");
    for (expression, expected) in [
        ("n / 2", "-3.5"),
        (r#""a''b" | text.length"#, "4"),
        ("n // 2", "-3"),
        ("x // 0.7", "3"),
        ("9007199254740993 // 1", "9007199254740993"),
        ("3 * (n % 4)", "-9"),
        ("-(-n)", "-7"),
        ("2 ** (-1)", "0.5"),
        ("6 / (8 | math.log 2) | math.round 3", "2.0"),
        ("5000000000 | as int", "5000000000"),
        ("n / 3 | as float", "-2.3333333333333335"),
        ("s ~= '^a.c$'", "true"),
        ("s | text.contains '%'", "false"),
        ("s | text.starts_with '_'", "false"),
        ("s | text.ends_with '_c'", "true"),
        ("t | date.to_text '%-d %b %Y %S.%f %%f'", "1 Mar 2026 30.026490 %f"),
        ("t | date.to_text '%+'", "2026-03-01T10:20:30.026490Z"),
        ("date.diff year @2025-12-31 t", "1"),
        ("date.diff month @2025-12-31 t", "3"),
        ("date.diff hour @2026-02-28T23:30:00 t", "11"),
    ] {
        let query = format!("from (read_csv '@/a.csv') | select {{v = ({expression})}}");
        assert_eq!(
            local.csv(&compile(&query).unwrap()),
            format!("v\n{expected}\n"),
            "{expression}"
        );
    }
    let excluded = compile("from `@/a.csv` | select !{x, t}").unwrap();
    assert_eq!(local.csv(&excluded), "n,s\n-7,a_c\n");
}

#[test]
fn an_error_is_marked_in_the_pipeline() {
    for (query, mark) in [("from a\nfilterr b > 1", "\n^^^^^^^"), ("from a | select {b", "^")] {
        let marked = compile(query).unwrap_err().marked(query).unwrap();
        assert!(marked.contains(mark), "{marked}");
    }
}
