//! Text files in the forms in which people save them.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use datafusion::parquet::data_type::DataType as PhysicalType;
use datafusion::parquet::file::writer::SerializedFileWriter;
use datafusion::parquet::schema::parser::parse_message_type;
use pyralog_client::Security;
use pyralog_query::output::{Format, Printer};
use pyralog_query::{Bridge, Session, Settings, parse};
use serde_json::json;
use tempfile::TempDir;

/// A session without a server, and a temporary directory that `@` stands for in its statements.
pub(crate) struct Local {
    session: Session,
    bridge: Bridge,
    folder: TempDir,
}

/// A seeded xorshift generator.
pub(crate) struct Random(pub(crate) usize);

impl Random {
    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % end
    }

    /// Concatenates up to `count_max` of the pieces.
    pub(crate) fn text(&mut self, pieces: &[&str], count_max: usize) -> String {
        (0..self.below(count_max + 1)).map(|_| pieces[self.below(pieces.len())]).collect()
    }
}

impl Local {
    pub(crate) fn new() -> Self {
        let settings = Settings {
            servers: Vec::new(),
            security: Security::default(),
            timeout: Duration::from_secs(20),
            memory: 256 << 20,
            time: None,
            rows: None,
            files: true,
            file_roots: [].into(),
            iceberg: pyralog_engine::settings::IcebergSettings::default(),
            threads: 2,
            cache: None,
            shared_cache: None,
        };
        let (session, folder) = (Session::new(settings).unwrap(), tempfile::tempdir().unwrap());
        Self { session, bridge: Bridge::start(2).unwrap(), folder }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.path(name), content).unwrap();
    }

    /// Returns the result of the last statement, or the first error.
    pub(crate) fn query(&mut self, sql: &str, format: Format) -> String {
        let folder = self.folder.path().to_str().unwrap();
        let mut text = Vec::new();
        for statement in parse(&sql.replace("@/", &format!("{folder}/"))).unwrap() {
            text.clear();
            let mut printer = Printer::new(&mut text, format, None, None);
            let run = self.session.run(&statement, &mut printer);
            if let Err(failure) = self.bridge.run(Some(Duration::from_mins(2)), run) {
                return format!("error: {}", failure.message().replace(folder, "@"));
            }
        }
        String::from_utf8(text).unwrap()
    }

    /// Returns and clears the warnings.
    pub(crate) fn warnings(&mut self) -> String {
        Vec::from_iter(self.session.take_warnings()).concat()
    }

    pub(crate) fn csv(&mut self, sql: &str) -> String {
        self.query(sql, Format::Csv)
    }
}

/// Returns a Parquet file whose columns have a physical type that Arrow does not write.
pub(crate) fn parquet<T: PhysicalType>(fields: &str, columns: &[&[T::T]]) -> Vec<u8> {
    let schema = parse_message_type(&format!("message m {{ {fields} }}")).unwrap().into();
    let mut file = SerializedFileWriter::new(Vec::new(), schema, Arc::default()).unwrap();
    let mut group = file.next_row_group().unwrap();
    for values in columns {
        let mut column = group.next_column().unwrap().unwrap();
        column.typed::<T>().write_batch(values, None, None).unwrap();
        column.close().unwrap();
    }
    group.close().unwrap();
    file.into_inner().unwrap()
}

/// Returns the rows of a file with this content.
fn read(name: &str, content: impl AsRef<[u8]>, format: Format) -> String {
    let mut local = Local::new();
    local.write(name, content);
    local.query(&format!("SELECT * FROM '@/{name}'"), format)
}

#[test]
fn a_table_is_the_same_however_it_was_saved() {
    let expected = "{\"id\":1,\"name\":\"Zoë, \\\"A\\\"\",\"code\":\"007\"}\n{\"id\":2,\"name\":null,\"code\":\"1,5\"}\n";
    let plain = "id,name,code\n1,\"Zoë, \"\"A\"\"\",007\n2,,\"1,5\"\n";
    let semicolons = "id;name;code\r\n1;Zoë, \"A\";007\r\n2;;1,5\r\n";
    for text in [
        plain,
        semicolons,
        &semicolons.replace(';', "\t"),
        &semicolons.replace(';', "|"),
        &semicolons.replace("\r\n", ";\r\n"),
        &format!("sep=;\r\n{semicolons}"),
        &format!("Report\n\n{plain}\n,,\n"),
        &format!("Report of March,,\n{plain}"),
        &format!("# exported, by a, script\n{plain}"),
        &format!("\u{feff}{plain}\x1a"),
        &plain.replace('\n', "\r"),
        &plain.replace('\n', "\r\r\n"),
        &plain.replace("\"\"A\"\"", "\\\"A\\\""),
        "id , name,code\n 1, \"Zoë, \"\"A\"\"\",007\n2 ,, \"1,5\"",
    ] {
        assert_eq!(read("a.csv", text, Format::Json), expected, "{text:?}");
    }
    let utf16: Vec<u8> =
        format!("\u{feff}{semicolons}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(read("a.txt", utf16, Format::Json), expected);
}

#[test]
fn no_row_or_column_of_delimited_text_is_lost() {
    for (text, expected) in [
        ("id,note,n,empty\n1,,10,\n2,hi,20,\n", "id,note,n,empty\n1,,10,\n2,hi,20,\n"),
        ("b,a\n", "b,a\n"),
        ("2026-01-01,a\n2026-01-02,b\n", "column1,column2\n2026-01-01,a\n2026-01-02,b\n"),
        ("10:00:00,a\n10:00:01,b\n", "column1,column2\n10:00:00,a\n10:00:01,b\n"),
        ("a,2026-01-01\nx,5\n", "a,2026-01-01\nx,5\n"),
        ("a,b\n1,x\n\na,b,c\n2,y,5\n3,z,6\n", "a,b,column3\n1,x,\n2,y,5\n3,z,6\n"),
        ("1,2\n3,4,5\n", "column1,column2,column3\n1,2,\n3,4,5\n"),
        (",a,a\n0,x,\"y\nz\"\n", "column1,a,a_\n0,x,\"y\nz\"\n"),
        ("a,b\n1,2\n,\n\n3\n", "a,b\n1,2\n,\n3,\n"),
        ("comment\nfine\n\nslow; very\nbad\n", "comment\nfine\n\nslow; very\nbad\n"),
        ("name\nDoe, J\nRoe, J\n", "name\n\"Doe, J\"\n\"Roe, J\"\n"),
        ("a,b\n1,5\" disk\n2,\"a\"b\n", "a,b\n1,\"5\"\" disk\"\n2,\"\"\"a\"\"b\"\n"),
        ("a,b,c\n1e-05,N/A,12E4\n .5,3,AB\n", "a,b,c\n1e-05,N/A,12E4\n0.5,3,AB\n"),
    ] {
        assert_eq!(read("a.csv", text, Format::Csv), expected, "{text:?}");
    }
}

#[test]
fn numbers_are_the_same_in_every_notation() {
    for text in [
        "a;b;c\n1.234,5;1.200;TRUE\n-0,25;3;FALSE\n",
        "a;b;c\n1\u{a0}234,5;1 200;True\n0,25-;3;False\n",
        "a,b,c\n\"1,234.5\",\"1,200\",true\n(0.25),3,false\n",
        "a, b, c\n1'234.5, １２００, true\n\u{2212}0.25, 3, false\n",
    ] {
        assert_eq!(
            read("a.csv", text, Format::Csv),
            "a,b,c\n1234.5,1200,true\n-0.25,3,false\n",
            "{text:?}"
        );
    }
    assert_eq!(
        read("a.csv", "1,5;2,5\n3,5;4,5\n", Format::Csv),
        "column1,column2\n1.5,2.5\n3.5,4.5\n"
    );
    let codes = "phone,ip,ids\n601 123 456,192.168.100.200,\"1,2\"\n";
    assert_eq!(read("a.csv", codes, Format::Csv), codes);
}

#[test]
fn a_doubtful_column_or_row_is_kept_with_a_warning() {
    let mut local = Local::new();
    for (text, select, result, warning) in [
        ("a;b\nx;1.200\ny;3\n", "sum(b)", "4.2", "column `b` has \"1.200\""),
        ("a;b\nx;1.200\ny;3,5\n", "sum(b)", "1203.5", ""),
        ("a,b\nx,\"1,200\"\n", "count(b)", "1", "column `b` is text"),
        ("a,b\nx,$5\ny,$12\n", "max(b)", "$5", "column `b` is text"),
        ("a,b\nx,$5\ny,$12\n", "max(a)", "y", ""),
        ("a,b\nx,31/01/2026\n", "max(b)", "31/01/2026", "to_date"),
        ("a,b\nx,1\ny,2\nTotal:,3\n,\n", "sum(b)", "3", "\"Total:\" is skipped"),
        (
            "a,b\nx,1\ny,2\nSubtotal,3\nz,0.1\nw,0.2\nSubtotal,0.3\nИтого,3.3\n",
            "count(*)",
            "4",
            "is skipped",
        ),
        (
            &*format!("a,b\n{}Total,140000\n", "x,2\n".repeat(70_000)),
            "sum(b)",
            "140000",
            "is skipped",
        ),
        ("a,b\nShell,1\nBP,2\nTotal,4\n", "sum(b)", "7", "is read as data"),
        ("x,y\nnorth,10\n\na,b,c\n1,2,3\n4,5,6\n", "sum(b)", "7", "above the header"),
        ("Monthly report\n\na,b,c\n1,2,3\n4,5,6\n", "sum(b)", "7", "above the header"),
        ("# a comment\n\na,b,c\n1,2,3\n4,5,6\n", "sum(b)", "7", ""),
        ("# of items,b\nfew,x\nmany,y\n", "min(b)", "x", ""),
        ("# exported,today\na,b\nx,1\n", "sum(b)", "1", "above the header"),
        ("a,b\nx,1\n,\n,\n", "count(*)", "1", "at the end of the file: 2"),
        ("a,b\n,\nx,1\n\n", "count(*)", "2", ""),
        ("b\n1\n\n2\n\n", "count(*)", "3", "at the end of the file: 1"),
        ("a,b\nx,9\ny,07\nz,100\n", "max(b)", "100", ""),
        ("ann,,\nbob,2,3\ncy,3,4\n", "count(*)", "2", "does not name a column"),
        ("a,b\n1,2\n\u{feff}a,b\n3,4\n", "sum(b)", "6", "repeats the header"),
        ("a,b\nx,9:05\ny,10:15\n", "max(b)", "9:05", "AS TIME"),
        ("a,b\ntotal,1\ny,2\n", "sum(b)", "3", ""),
        ("a,b\n,kg\nx,1\ny,2\n", "count(*)", "3", "second header"),
        ("a,b\nx,1.1\ny,1.10\n", "count(DISTINCT b)", "1", "column `b` has \"1.1\" and \"1.10\""),
        ("a,b\nx,1.1\ny,1.10\nz,2\n", "string_agg(b::text, ' ')", "1.1 1.10 2", "versions"),
        ("a,b\nx,1.5\ny,2.50\n", "sum(b)", "4.00", "compared as numbers"),
        ("a,b\nx,1.50\ny,1.25\n", "sum(b)", "2.75", ""),
        ("a,b\nx,1.5\ny,1.25\nz,2.0\n", "sum(b)", "4.75", ""),
        ("a,b\nx,\"101,102,103\"\ny,104\n", "min(b)", "104", "column `b` is text"),
        ("a,b\nx,\"101,102,103\"\ny,14\n", "max(b)", "101102103", ""),
        ("02134,Boston\n10001,NYC\n", "count(*)", "2", ""),
        ("True,x\nFalse,y\n", "count(*)", "2", ""),
        ("a,01,02\nx,15,23\n", "count(*)", "1", "is read as the header"),
        ("b,B\n1,2\n", "sum(b)", "1", ""),
        ("b,B\n1,2\n", "sum(\"B\")", "2", ""),
    ] {
        local.write("a.csv", text);
        assert_eq!(
            local.csv(&format!("SELECT {select} AS v FROM '@/a.csv'")),
            format!("v\n{result}\n"),
            "{text:?}"
        );
        let found = local.warnings();
        assert!(
            found.contains(warning) && found.is_empty() == warning.is_empty(),
            "{text:?}: {found}"
        );
    }
}

#[test]
fn a_temporary_table_refuses_keys() {
    let mut local = Local::new();
    for columns in ["a INT PRIMARY KEY", "a INT UNIQUE", "a INT, b INT, PRIMARY KEY (a, b)"] {
        let found = local.csv(&format!("CREATE TABLE t ({columns})"));
        assert!(found.starts_with("error: ") && found.contains("cannot enforce"), "{found}");
    }
    assert!(local.csv("FROM t").starts_with("error: "));
}

#[test]
fn a_list_can_have_structs_of_which_only_one_has_a_mixed_field() {
    let mut local = Local::new();
    local.write("a.json", r#"{"a":{"x":9},"b":{"x":"q"}} {"a":{"x":"z"},"b":{"x":"r"}}"#);
    let sql = "SELECT [a, b][1].x < 10 AS s, [b, a][2].x < 10 AS t FROM '@/a.json' WHERE b.x = 'q'";
    assert_eq!(local.csv(sql), "s,t\ntrue,true\n");
}

#[test]
fn files_with_unrelated_headers_cause_a_warning() {
    let mut local = Local::new();
    local.write("1.csv", "name,country\nalice,DE\n");
    for (second, is_doubtful) in [("name\nbob\n", false), ("carol,FR\ndan,US\n", true)] {
        local.write("2.csv", second);
        assert_eq!(local.csv("SELECT count(*) AS n FROM '@/*.csv'"), "n\n2\n");
        let found = local.warnings();
        assert_eq!(found.contains("have different headers"), is_doubtful, "{found}");
    }
}

#[test]
fn a_timestamp_of_spark_can_be_in_any_year() {
    use datafusion::parquet::data_type::{Int96, Int96Type};

    // These are the Julian days of 9999-12-31 and 2026-03-01.
    let days = [5_373_484, 2_461_101].map(|day| Int96::from(vec![1000, 0, day]));
    let mut local = Local::new();
    local.write("t.parquet", parquet::<Int96Type>("required int96 t;", &[&days]));
    let found =
        local.csv("SELECT t FROM '@/t.parquet' WHERE t > TIMESTAMP '2026-03-01' ORDER BY t");
    assert_eq!(found, "t\n2026-03-01T00:00:00.000001\n9999-12-31T00:00:00.000001\n");
}

#[test]
fn late_cells_widen_their_columns() {
    let mut local = Local::new();
    let last = "0.5,x,2026-03-01T01:00:00+02:00,9\n";
    local.write("a.csv", format!("a,b,c\n{}{last}", "1,2,\n".repeat(300_000)));
    let sql = "SELECT sum(a) AS a, max(b) AS b, count(c) AS c, max(column4) AS d, count(*) AS n FROM '@/a.csv'";
    assert_eq!(local.csv(sql), "a,b,c,d,n\n300000.5,x,1,9,300001\n");
    assert_eq!(
        local.csv("SELECT a FROM '@/a.csv' WHERE b = 'x' AND c < '2026-03-01T00:00:00Z'"),
        "a\n0.5\n"
    );
}

#[test]
fn json_is_the_same_however_it_was_saved() {
    for text in [
        "{\"a\":1}\n\n{\"a\":2}",
        "\u{feff}{\"a\":1}\r\n{\"a\":2}\r\n",
        "# export\n{\"a\":1},\n{\"a\":2},\n",
        "{\"a\":1}{\"a\":2}\n",
        "\x1e{\"a\":1}\n\x1e{\"a\":2}\n",
        "[{\"a\":1},\n{\"a\":2}]\n",
        "[\n{\"a\":1},\n{\"a\":2}\n]\n",
        "[{\"a\":1}]\n[{\"a\":2}]",
        "[{\"a\":1}] {\"a\":2}",
        "{\n\"a\":1\n}\n{\n\"a\":2}",
        "{\"a\":1}\n{\n\"a\":2\n}\n",
    ] {
        for name in ["a.json", "a.log"] {
            assert_eq!(read(name, text, Format::Csv), "a\n1\n2\n", "{name}: {text:?}");
        }
    }
    assert_eq!(
        read("a.jsonl", "start\n{\"a\":1}\n", Format::Csv),
        "a,value\n,start\n1,\"{\"\"a\"\":1}\"\n"
    );
}

#[test]
fn a_log_with_a_header_is_a_table() {
    let text = "level,message\nINFO,started\nlevel,message\nWARN,slow\n";
    assert_eq!(read("a.log", text, Format::Csv), text);
}

#[test]
fn an_appended_file_cannot_exchange_columns() {
    let found = read("a.csv", "a,b\n1,2\nb,a\n3,4\n", Format::Csv);
    assert!(found.contains("line 3: a second header"), "{found}");
}

#[test]
fn an_array_on_each_line_is_one_row() {
    assert_eq!(read("a.jsonl", "[1,2]\n[3]\n", Format::Csv), "value\n\"[1,2]\"\n[3]\n");
    assert_eq!(read("a.json", "[1,2]\n", Format::Csv), "value\n1\n2\n");
}

#[test]
fn plain_text_has_one_row_per_line() {
    for line in [
        "INFO, started",
        "[2026-03-01] a",
        "2026-03-01 10:00:00,123 INFO a",
        "Mar 1 10:00:00 h a; b",
        "a",
    ] {
        let row = format!("{}\n", json!({ "value": line }));
        assert_eq!(read("a.log", format!("{line}\n{line}\r\n{line}"), Format::Json), row.repeat(3));
    }
}

#[test]
fn a_malformed_file_is_an_error_that_names_the_line() {
    for (name, text, expected) in [
        ("a.tsv", &b"a\tb\n1\t\"x\n2\ty\n"[..], "line 2: a quoted cell is not closed"),
        ("a.csv", b"a,b\n1,\"x\n2,\"y\"\n", "line 2: a quoted cell is not closed"),
        ("a.csv", b"a,b\n1,2\n3,\"x \"y\", z\"\n", "line 3: a quoted cell is not closed"),
        ("a.csv", b"a,b\n1,2\nZo\xeb,3\n", "line 3: the text is not UTF-8"),
        ("a.csv", b"a\0,\0b\0\n\x001\0", "line 1: the text contains NUL bytes, as UTF-16"),
        ("a.csv", b"\0Z\0o\0\xeb\0\n", "line 1: the text contains NUL bytes, as UTF-16"),
        ("a.csv", b"```\na,b\n1,2\n```", "line 1: the data is in a Markdown code block"),
        ("a.json", b"[{\"a\":1},\n{\"a\":2}", "line 2: the file ends inside a JSON array"),
        ("a.json", b"[{\"a\":1},\n{\n'a':2}]", "line 3: invalid JSON"),
        ("a.json", b"[{\"a\":1}]\nrest", "line 2: invalid JSON"),
    ] {
        let found = read(name, text, Format::Csv);
        assert!(found.starts_with(&format!("error: @/{name}: {expected}")), "{found}");
    }
}

#[test]
fn random_rows_survive_the_boundaries_between_reads() {
    let (mut random, mut local) = (Random(1), Local::new());
    let long = "é".repeat(200);
    let (mut csv, mut rows) = ("n,text\r\n".to_owned(), Vec::new());
    for n in 0..4000 {
        let text =
            format!("x{}", random.text(&["\"", ",", "\r\n", "]", "}", "\\", &long, &long], 12));
        write!(csv, "{n},\"{}\"\r\n", text.replace('"', "\"\"")).unwrap();
        rows.push(json!({ "n": n, "text": text }));
    }
    assert!(csv.len() > 2 << 20);
    let lines = rows.iter().fold(String::new(), |lines, row| lines + &row.to_string() + "\n");
    let document = serde_json::to_string_pretty(&rows).unwrap();
    for (name, content) in [("a.csv", &csv), ("a.jsonl", &lines), ("a.json", &document)] {
        local.write(name, content);
        // A `file://` URL is read like any other object store.
        for scheme in ["", "file://"] {
            let found = local.query(&format!("SELECT * FROM '{scheme}@/{name}'"), Format::Json);
            assert!(found == lines, "{scheme}{name}: {found:.200}");
        }
    }
}

#[test]
fn random_text_gives_rows_or_an_error_with_a_line() {
    let (mut random, mut local) = (Random(2), Local::new());
    let pieces =
        ["\"", ",", ",", ";", "\n", "\n", "\r", " ", "# ", "1", "é", "\\", "{", "}", "[", "]", ":"];
    for round in 0..200 {
        let name = format!("{round}.{}", ["csv", "csv", "json", "txt"][round % 4]);
        let text = random.text(&pieces, 16);
        local.write(&name, &text);
        let found = local.csv(&format!("SELECT count(*) AS n FROM '@/{name}'"));
        assert!(found.starts_with("n\n") || found.contains(": line "), "{text:?}: {found}");
    }
}

#[test]
fn directories_and_patterns_are_tables() {
    let mut local = Local::new();
    std::fs::create_dir_all(local.path("d/k=1")).unwrap();
    for (name, n) in [("a.csv", 1), ("k=1/b.csv", 2), (".c.csv", 4), ("README", 8)] {
        local.write(&format!("d/{name}"), format!("n\n{n}\n"));
    }
    for scheme in ["", "file://"] {
        for (name, sum) in [("d", 3), ("d/", 3), ("d/?.csv", 1), ("d/*/*.csv", 2)] {
            let found = local.csv(&format!("SELECT sum(n) AS n FROM '{scheme}@/{name}'"));
            assert_eq!(found, format!("n\n{sum}\n"), "{scheme}{name}");
        }
    }
}

#[test]
fn a_number_keeps_the_digits_that_a_double_lacks() {
    let mut local = Local::new();
    local.write(
        "a.csv",
        "a,b\n0.5,0.10000000000000001\n6.4968600000000163144e+17,0.5\n99999999999999.99,1\n",
    );
    local.write(
        "a.jsonl",
        "{\"a\":0.5,\"b\":0.10000000000000001}\n{\"a\":6.4968600000000163144e+17,\"b\":0.5}\n{\"a\":99999999999999.99,\"b\":1}\n",
    );
    for file in ["a.csv", "a.jsonl"] {
        assert_eq!(
            local.csv(&format!("SELECT a::DECIMAL(25, 3) AS d, a::TEXT AS t, b::DECIMAL(5, 2) AS r, b * 2 AS f FROM '@/{file}'")),
            "d,t,r,f\n0.500,0.50,0.10,0.2\n649686000000001631.440,649686000000001631.44,0.50,1.0\n\
             99999999999999.990,99999999999999.99,1.00,2.0\n"
        );
    }
}

#[test]
fn directories_and_patterns_select_their_current_parquet_files() {
    let mut local = Local::new();
    let sum =
        |local: &mut Local, name: &str| local.csv(&format!("SELECT sum(n) AS n FROM '@/{name}'"));
    for (n, file, total) in [(1, "a", 1), (2, "[b]", 3), (4, "sub/c", 3), (8, "year=1/d", 11)] {
        local.csv(&format!("COPY (SELECT {n} AS n) TO '@/new.parquet'"));
        let path = local.path(&format!("d/{file}.parquet"));
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::rename(local.path("new.parquet"), path).unwrap();
        assert_eq!(sum(&mut local, "d/"), format!("n\n{total}\n"));
    }
    assert_eq!(sum(&mut local, "d/*.parquet"), "n\n3\n");
    assert_eq!(sum(&mut local, "d/**/*.parquet"), "n\n15\n");
    std::fs::copy(local.path("d/a.parquet"), local.path("d/.old.parquet")).unwrap();
    assert_eq!(sum(&mut local, "d/"), "n\n11\n");
}

#[test]
fn a_single_column_of_lists_keeps_its_rows() {
    let mut local = Local::new();
    for text in ["Genres\n\"\"\nA|B\nC|D\n", "sizes\nS;M\n38;40\n42;44\n"] {
        local.write("t.csv", text);
        assert_eq!(local.csv("SELECT count(*) AS n FROM '@/t.csv'"), "n\n3\n", "{text}");
    }
}

#[test]
fn a_parquet_interval_does_not_lose_its_months() {
    use datafusion::parquet::data_type::FixedLenByteArrayType;

    let schema = "required fixed_len_byte_array(12) days (INTERVAL); required fixed_len_byte_array(12) months (INTERVAL);";
    let [days, months] = [0_u32, 1]
        .map(|months| [0, months].map(|it| [it, 2, 0].map(u32::to_le_bytes).concat().into()));
    let mut local = Local::new();
    local.write("t.parquet", parquet::<FixedLenByteArrayType>(schema, &[&days, &months]));
    assert_eq!(local.csv("SELECT days FROM '@/t.parquet'"), "days\n2 days\n2 days\n");
    let error = local.csv("SELECT days FROM '@/t.parquet' WHERE months > INTERVAL '3 days'");
    assert!(error.contains("`months`") && error.contains("an interval with months"), "{error}");
}

#[test]
fn a_cell_has_the_same_value_in_all_rows_and_files() {
    // `t` has the files that match the pattern.
    fn values(local: &mut Local, pattern: &str, query: &str) -> String {
        let found = local.csv(&format!("WITH t AS (SELECT * FROM '@/{pattern}.csv') {query}"));
        found.lines().last().unwrap().replace('"', "")
    }
    let mut local = Local::new();
    for (first, second, query, expected) in [
        ("1,12-\n2,5\n", "3,12-\n4,ab\n", "count(DISTINCT v) FROM t", "3"),
        ("1,12-\n2,5\n", "3,12-\n4,ab\n", "count(*) FROM t WHERE v = -12", "2"),
        (
            "1,.5\n2, 7\n3,inf\n",
            "4,.5\n5, 7\n6,inf\n7,a\n8,b\n9,c\n",
            "count(DISTINCT v) FROM t",
            "6",
        ),
        ("1, 7\n2,8\n", "3, 7\n4,a\n", "count(*) FROM t WHERE v = 7", "2"),
        ("1,True\n2,False\n", "3,True\n4,unknown\n", "count(*) FROM t WHERE v = 'True'", "2"),
        ("1,\"1,234.5\"\n2,n/a\n", "3,\"1,200\"\n", "count(*) FROM t WHERE v > 1000", "2"),
    ] {
        local.write("a1.csv", format!("id,v\n{first}"));
        local.write("a2.csv", format!("id,v\n{second}"));
        assert_eq!(values(&mut local, "a*", &format!("SELECT {query}")), expected, "{query}");
        assert_eq!(local.warnings(), "", "{query}");
    }
    local.write("b1.csv", "id;v\n1;1.234,5\n");
    local.write("b2.csv", "id;v\n2;1.200\n");
    assert_eq!(values(&mut local, "b*", "SELECT sum(v) FROM t"), "2434.5");
    local.write("late.csv", format!("id,v\n{}2,unknown\n", "1,True\n".repeat(1200)));
    assert_eq!(values(&mut local, "late", "SELECT count(*) FROM t WHERE v = 'True'"), "1200");
    for (last, expected) in [("1.234\n3;12,50", "2446.5"), ("1,234.5\n3;1.5", "2436.0")] {
        local.write("late.csv", format!("id;v\n{}2;{last}\n", "1;1\n".repeat(1200)));
        assert_eq!(values(&mut local, "late", "SELECT sum(v) FROM t"), expected);
    }
    local.write("late.csv", format!("id;v\n{}2;2.5\n3;1,5\n", "1;1\n".repeat(1200)));
    assert_eq!(values(&mut local, "late", "SELECT v FROM t WHERE id = 3"), "1,5");
    assert!(local.warnings().contains("has decimal commas, but also"));
    local.write("point.csv", format!("id;v\n{}2;2.5\n", "1;1,5\n".repeat(1200)));
    assert_eq!(values(&mut local, "point", "SELECT v FROM t LIMIT 1"), "1,5");
    assert!(local.warnings().contains("has decimal commas, but also \"2.5\""));
}
