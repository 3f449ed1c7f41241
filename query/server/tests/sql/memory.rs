//! The memory limit for the values that expressions compute.

use crate::program::{failed, run, text};

/// With one thread, the computed values get 64 MiB.
const SMALL: [&str; 6] = ["--max-memory", "64MiB", "--threads", "1", "--format", "csv"];

fn result(sql: &str) -> String {
    text(run(&[&[sql], &SMALL[..]].concat()))
}

fn assert_exceeds(sql: &str) {
    let stderr = failed(&run(&[&[sql], &SMALL[..]].concat()), 1);
    assert!(stderr.contains("exceeded its memory limit: the values of"), "{sql:.200}: {stderr}");
}

/// Applies a template to its own result `depth` times. `@` stands for the operand.
fn nest(template: &str, depth: usize, innermost: &str) -> String {
    (0..depth).fold(innermost.to_owned(), |inner, _| template.replace('@', &inner))
}

#[test]
fn a_call_fails_before_it_builds_a_huge_value() {
    // Each of these would need many gigabytes, as a constant and as a column.
    for zero in ["0", "value"] {
        let text = format!("repeat('a', 1000000 + {zero})");
        for output in [
            format!("repeat('ab', 900000000 + {zero})"),
            format!("lpad('a', 2000000000 + {zero})"),
            format!("array_repeat({zero}, 2000000000)"),
            format!("array_resize([{text}], 100000, {text})"),
            format!("range({zero}, 2000000000)"),
            format!(
                "range(TIMESTAMP '2000-01-01', TIMESTAMP '2020-01-01', INTERVAL '1 millisecond')[{zero}]"
            ),
            format!("replace({text}, 'a', {text})"),
            format!("regexp_replace({text}, '.', {text}, 'g')"),
            format!("array_to_string(range({zero}, 100000), {text})"),
            format!("array_replace_all(array_repeat('a', 100000), 'a', {text})"),
        ] {
            assert_exceeds(&format!("SELECT {output} FROM range(1)"));
        }
    }
}

#[test]
fn a_join_holds_only_its_smaller_side() {
    let folder = tempfile::tempdir().unwrap();
    let rows = "SELECT repeat('a', 400) || nullif(value, 1) AS s FROM range(220000)";
    for format in ["parquet", "csv"] {
        let file = format!("'{}/many.{format}'", folder.path().display());
        result(&format!("COPY ({rows}) TO {file}"));
        let define = format!("CREATE EXTERNAL TABLE t STORED AS {format} LOCATION {file}");
        for table in [&*file, "t"] {
            let few = "VALUES (repeat('a', 400) || '2'), ('b')";
            let sql = format!("{define}; SELECT count(*) AS c FROM {table} WHERE s NOT IN ({few})");
            assert_eq!(result(&sql), "c\n219998\n", "{sql}");
        }
    }
}

#[test]
fn repeated_growth_fails() {
    for start in ["'aaaa'", "'aaa' || value"] {
        let replaced = nest("replace(@, 'a', 'aaaaaaaaaaaaaaaa')", 10, start);
        assert_exceeds(&format!("SELECT length({replaced}) FROM range(1)"));
    }
    let start = "SELECT repeat('a', 1000000 + value) AS x FROM range(1)";
    assert_exceeds(&nest("SELECT x || x AS x FROM (@)", 20, start));
    assert_exceeds(&nest("SELECT concat(x, x, x) AS x FROM (@)", 12, start));
    assert_exceeds(&nest("SELECT [x, x, x] AS x FROM (@)", 12, start));
}

#[test]
fn the_values_of_all_rows_and_columns_count_together() {
    for zero in ["0", "value"] {
        let outputs = (1..100).map(|it| format!("repeat('a', 10000000 + {it} + {zero})"));
        let outputs = outputs.collect::<Vec<_>>().join(", ");
        assert_exceeds(&format!("SELECT {outputs} FROM range(1)"));
        assert_exceeds(&format!("SELECT concat({outputs}) FROM range(1)"));
    }
    for output in [
        "repeat('a', 200000 + value)",
        "repeat('a', 200000)",
        "repeat('a', 2000000)",
        "(SELECT repeat('a', 200000 + max(value)) FROM range(2))",
        "CASE WHEN value > 0 THEN repeat('a', 200000) END",
        "named_struct('a', repeat('a', 200000), 'b', value)",
        "value || repeat('a', 200000)",
    ] {
        assert_exceeds(&format!("SELECT {output} FROM range(8000)"));
    }
}

#[test]
fn a_window_that_keeps_its_rows_counts_them() {
    let sql = |rows| {
        format!(
            "SELECT max(value + n) AS n FROM (SELECT value, count(*) OVER () AS n FROM range({rows}))"
        )
    };
    assert_eq!(result(&sql(1_000_000)), "n\n1999999\n");
    assert_exceeds(&sql(1_000_000_000));
}

#[test]
fn a_huge_separator_is_rejected() {
    assert_exceeds("SELECT string_agg('a', repeat('x', 400000)) FROM range(6000)");
}

#[test]
fn values_count_only_while_they_exist() {
    // 400 MB in all.
    let total = "SELECT sum(octet_length(repeat('a', 1000 + value % 2))) AS n FROM range(400000)";
    assert_eq!(result(total), "n\n400200000\n");
    // A comparison does not repeat its constant.
    let compared =
        "SELECT count(*) AS n FROM range(20000) WHERE CAST(value AS TEXT) < repeat('5', 2000000)";
    assert_eq!(result(compared), "n\n15064\n");
    // Each row gets a copy of the list, so the call is made for a few rows at a time.
    let indexed = "SELECT sum(range(10000)[value + 1]) AS n FROM range(8000)";
    assert_eq!(result(indexed), "n\n31996000\n");
    let spilled = "SELECT length(x) AS n FROM (SELECT repeat('a', 500) || value AS x FROM range(300000) ORDER BY x OFFSET 299999)";
    assert_eq!(result(spilled), "n\n505\n");
}

#[test]
fn a_call_in_parts_keeps_the_order_of_its_rows() {
    let sql = "SELECT count(*) AS n FROM range(8000)
        WHERE regexp_replace(repeat('a', 200) || value, 'a+', repeat('b', 100), 'g') = repeat('b', 100) || value";
    assert_eq!(result(sql), "n\n8000\n");
}
