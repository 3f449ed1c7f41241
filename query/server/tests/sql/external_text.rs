//! External tables of CSV and JSON files.

use crate::files::Local;

/// Returns the rows of a table on one file, and the warnings.
fn read(format: &str, text: impl AsRef<[u8]>, columns: &str, options: &str) -> (String, String) {
    let mut local = Local::new();
    local.write(&format!("t.{format}"), text);
    let options = if options.is_empty() { String::new() } else { format!("OPTIONS ({options})") };
    let rows = local.csv(&format!(
        "CREATE EXTERNAL TABLE t {columns} STORED AS {format} LOCATION '@/t.{format}' {options}; FROM t"
    ));
    (rows, local.warnings())
}

#[test]
fn csv_is_read_as_it_was_saved() {
    let declared = "(id INT, s TEXT)";
    for (text, columns, options, expected) in [
        ("id,s\n1,\"a \\\"b\\\", c\"\n2,\"\\\\\"\n", "", "", "1,\"a \"\"b\"\", c\"\n2,\\"),
        ("id,s\n1,\"a,\\\"\n2,5\" disk\n", "", "", "1,\"a,\\\"\n2,\"5\"\" disk\""),
        ("\u{feff}\"id\",s\r\n1,a\r\n\r\n,\r\n", "", "", "1,a\n,"),
        ("sep=;\nid;s\n1;a,b\n", "", "", "1,\"a,b\""),
        ("ID\tS\n 1 \ta\n \tb\n", declared, "", "1,a\n,b"),
        ("s,other,id\n007,x,2.0\n", declared, "", "2,007"),
        ("id, s\n1, a\n", "", "", "1,a"),
        ("id, s\n1, a\n", "", "'delimiter' ','", "1,\" a\""),
        ("1,\"a\\\nb\"\n", declared, "'has_header' 'false', 'escape' '\\'", "1,\"a\nb\""),
        ("_s,s\n1,a\n", declared, "", "1,a"),
        ("id\n1\n2,b\n", declared, "'truncated_rows' 'true'", "1,\n2,b"),
        ("id,s\n1,\"it\\'s\"\n", "", "'escape' '\\'", "1,it's"),
        ("key,name\n1,a,\n", declared, "", "1,a"),
        ("1,a\n2\n", declared, "'has_header' 'false', 'truncated_rows' 'true'", "1,a\n2,"),
        ("#,\nid,s\n#x\n1,'a,''b'\n", "", "'comment' '#', 'quote' ''''", "1,\"a,'b\""),
        ("id|s~1|a\nb~", "", "'delimiter' '|', 'terminator' '~'", "1,\"a\nb\""),
        ("id,s\n1,\"1,234.5\"\n2,\"2,001.50\"\n", "", "", "1,\"1,234.5\"\n2,\"2,001.50\""),
    ] {
        let expected = (format!("id,s\n{expected}\n"), String::new());
        assert_eq!(read("csv", text, columns, options), expected, "{text}");
    }
    let utf16: Vec<_> =
        "\u{feff}s\né\n\n \nb\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(read("csv", utf16, "", "").0, "s\né\n\n\" \"\nb\n");
    let late = format!("s\n{}\"x \\\"y\\\"\"\n", "a\n".repeat(600_000));
    assert!(
        read("csv", late.replacen("a\n", "\"\\\\\"\n", 1), "", "").0.contains("without escapes")
    );
    assert_eq!(read("csv", "s\n\"\\\\\"\n\"\\\"a\"\n", "", "").0, "s\n\\\n\"\"\"a\"\n");
    assert!(read("csv", late, "", "").0.ends_with("a\n\"x \"\"y\"\"\"\n"));
}

#[test]
fn a_first_row_is_never_dropped_silently() {
    for (text, columns, rows, warning) in [
        ("1,a\n2,b\n", "(id INT, s TEXT)", 2, "read as data"),
        ("2026-01-01\n", "(d DATE)", 1, "read as data"),
        ("true\n", "(b BOOLEAN)", 1, "read as data"),
        ("02134\n", "(zip TEXT)", 1, "read as data"),
        ("ann\nbob\n", "(s TEXT)", 1, "may be data"),
        ("land,2024\nx,5\n", "(s TEXT, n INT)", 1, "may be data"),
        ("1,a\n2,b\n", "", 1, "may be data"),
        ("Order ID,7\nx,5\n", "(order_id TEXT, n INT)", 1, "may be data"),
        ("7,status\n8,login\n", "(id INT, status TEXT)", 2, "read as data"),
        ("1,s\n2,a\n", "(\"1\" INT, s TEXT)", 1, ""),
        ("Comments (good; bad)\nnice\nslow\n", "", 2, ""),
        ("name,\nx,p\ny,r\n", "", 2, ""),
        ("Report,,\nid,s,n\n1,a,2\n", "", 1, "title"),
        ("id\n1\n", "(id INT, typo INT)", 1, "`typo` is null"),
        ("x,y\na,5\n", "(s TEXT, n INT)", 1, ""),
    ] {
        let (found, warnings) = read("csv", text, columns, "");
        assert_eq!(found.lines().count(), rows + 1, "{text}: {found}");
        assert!(
            warnings.contains(warning) && warnings.is_empty() == warning.is_empty(),
            "{text}: {warnings}"
        );
    }
    assert_eq!(read("csv", "NA,x\n", "(n INT, s TEXT)", "'null_value' 'NA'").0, "n,s\n,x\n");
    assert_eq!(
        read("csv", "1;2\n", "", "'has_header' 'false'"),
        ("column_1\n1;2\n".into(), String::new())
    );
}

#[test]
fn a_file_that_does_not_fit_its_table_is_an_error() {
    let declared = "(id INT, s TEXT)";
    for (format, text, columns, message) in [
        ("csv", "id,s\n1,\"a\n2,b\n", declared, "line 2: a quoted cell is not closed"),
        ("csv", "id,s\n1,a\n2\n", declared, "line 3: the row has only 1 of 2 cells"),
        ("csv", "id,s\n1,a,b\n", "", "line 2: the row has 3 cells instead of 2"),
        ("csv", "x,id\na,1\n", declared, "same order"),
        ("csv", "id,s\n1,a\nx,a\n", declared, "t.csv: row 2: column `id`"),
        ("csv", "id,s\n1.5,a\n", declared, "not an integer"),
        ("csv", "t\n20240131120000\n", "(t TIMESTAMP(3))", "column `t`"),
        ("csv", "t\n1700000000\n", "(t TIMESTAMP(3))", "does not count the units"),
        ("json", "{\"userId\":5}\n{\"UserId\":6}", "(userid INT)", "the files have both"),
        ("csv", "", "", "no files with columns"),
        ("json", "{\"id\":1}\n{\"id\":2,\n", declared, "invalid JSON"),
        ("json", "{\"id\":1}\n5\n", "", "line 2: the value is not a JSON object"),
        ("json", "{\"o\":5}", "(o STRUCT<n INT>)", "not an object"),
        ("json", "{\"t\":1774740600}", "(t TIMESTAMP)", "does not count the units"),
        ("json", "{\"t\":1774740600}", "(t DATE)", "does not count the units"),
    ] {
        let (found, _) = read(format, text, columns, "");
        assert!(found.starts_with("error") && found.contains(message), "{text}: {found}");
    }
}

#[test]
fn json_is_converted_to_the_declared_types() {
    for (value, declared, expected) in [
        (r#"{"x": 1, "n": "5"}"#, "STRUCT<n INT, s TEXT>", r#""{""n"":5}""#),
        ("[1.005, null]", "DECIMAL(5, 2)[]", "\"[1.01,null]\""),
        (r#"{"a": [1]}"#, "TEXT", r#""{""a"": [1]}""#),
        ("1774740600250", "TIMESTAMP(3)", "2026-03-28T23:30:00.25"),
        ("253402300799", "TIMESTAMP(0)", "9999-12-31T23:59:59"),
        ("2932896", "DATE", "9999-12-31"),
        ("20454", "DATE", "2026-01-01"),
        (r#""2026\/01\/02""#, "DATE", "2026-01-02"),
        (r#""4142""#, "BYTEA", "4142"),
        ("NaN", "DOUBLE", "NaN"),
    ] {
        let (found, _) =
            read("json", format!("[{{\"v\": {value}}}]"), &format!("(v {declared})"), "");
        assert_eq!(found, format!("v\n{expected}\n"), "{value}");
    }
}

#[test]
fn inferred_columns_have_the_order_and_the_times_of_earlier_releases() {
    let json = "{\"z\":9,\"a\":{\"y\":1,\"b\":2}}\n{\"z\":\"n/a\"}\n";
    assert_eq!(read("json", json, "", "").0, "a,z\n\"{\"\"b\"\":2,\"\"y\"\":1}\",9\n,n/a\n");
    assert_eq!(
        read("json", "{\"z\":1,\"y\":2}{\"b\":3,\"a\":4}", "", "").0,
        "y,z,a,b\n2,1,,\n,,4,3\n"
    );
    for (cells, expected) in [
        ("2026-01-01", "date"),
        ("2026-01-01\n2026-01-01 10:00:00", "timestamp without time zone"),
        ("2026-01-01T10:00:00.123456789", "timestamp without time zone"),
        ("2026-01-01 10:00:00+02:00", "timestamp with time zone"),
        ("2026-01-01\n2026-02-30", "timestamp_text"),
        ("9999-12-31 23:59:59.9999999", "timestamp_text"),
        ("True\nFALSE", "boolean"),
    ] {
        let mut local = Local::new();
        local.write("t.csv", format!("v\n{cells}\n"));
        let found = local.csv("CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '@/t.csv'; SELECT pg_typeof(v) FROM t LIMIT 1");
        assert_eq!(found.lines().nth(1).unwrap().trim_matches('"'), expected, "{cells}");
    }
}

#[test]
fn a_comparison_does_not_skip_formatted_numbers() {
    let plain = "1;25\n".repeat(2000);
    for (rows, expected) in [
        ("1;900,25\n2;250\n".to_owned(), "no operator text > integer"),
        (format!("{plain}2;1 250\n"), "no operator text > integer"),
        ("1;900.25\n2;250\n3;timeout\n".to_owned(), "n\n2\n"),
    ] {
        let mut local = Local::new();
        local.write("t.csv", format!("id;amt\n{rows}"));
        let found = local.csv("CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '@/t.csv'; SELECT count(*) AS n FROM t WHERE amt > 100");
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn later_files_are_matched_by_name_and_are_not_rounded() {
    for (later, expected) in [
        ("d,x,n\n2026-01-02,7,2\n", "2,2026-01-02\n"),
        ("n\n2.5\n", "not an integer"),
        ("n\n007\n", "does not fit"),
        ("d\n2026-01-02 10:00:00\n", "does not fit"),
        ("3,2026-01-02\n", "none of the columns"),
    ] {
        let mut local = Local::new();
        local.write("1.csv", "n,d\n1,2026-01-01\n");
        local.csv("CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '@/'");
        local.write("2.csv", later);
        let found = local.csv("FROM t ORDER BY n");
        assert!(found.contains(expected), "{later}: {found}");
    }
}

#[test]
fn a_time_in_a_cell_is_read_like_a_cast_in_the_query() {
    let mut local = Local::new();
    local.write("t.csv", "a,b\n2026-07-01 10:00:00,1767225600000\n");
    let found = local.csv(
        "CREATE EXTERNAL TABLE t (a TIMESTAMPTZ, b TIMESTAMP(3)) STORED AS CSV LOCATION '@/t.csv';
         SET TIME ZONE 'Europe/Berlin'; FROM t",
    );
    assert_eq!(found, "a,b\n2026-07-01T10:00:00+02:00,2026-01-01T00:00:00\n");
    assert_eq!(read("csv", "t\n0\n", "(t TIMESTAMP(0))", "").0, "t\n1970-01-01T00:00:00\n");
    assert!(local.csv("EXPLAIN SELECT b FROM t").contains("TextFiles: columns=[b]"));
}
