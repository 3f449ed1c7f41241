//! Tests of `pyralog produce` with real-world input files. Each file must either yield the same records as its clean
//! equivalent, or be rejected before anything is stored. A rejection must suggest a remedy.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::process::{FinishedCommand, RunningTestServer};

/// A server that recreates the empty single-partition log `x` for each input.
struct InputFixture(RunningTestServer);

impl InputFixture {
    fn new() -> Self {
        Self(RunningTestServer::fresh())
    }

    /// Produces `input` into an empty log.
    fn produce(&self, flags: &[&str], input: &[u8]) -> FinishedCommand {
        self.0.run(&["log", "delete", "x", "--yes"]);
        self.0.run(&["log", "create", "x", "-p", "1"]).text();
        self.0.run_with(&[&["produce", "x"], flags].concat(), input)
    }

    /// Returns the contents of the log, with each record formatted as `key>value;`.
    fn stored(&self) -> String {
        self.0.run(&["consume", "x", "--template", "{key}>{value};"]).text()
    }

    /// Asserts that `input` produces the `expected` records.
    fn assert_produces(&self, flags: &[&str], input: &[u8], expected: &str) {
        self.produce(flags, input).text();
        assert_eq!(self.stored(), expected, "{flags:?} {:?}", String::from_utf8_lossy(input));
    }

    /// Asserts that `input` is rejected with a message that contains `words`, and that nothing is stored.
    fn assert_rejects_input(&self, flags: &[&str], input: &[u8], words: &[&str]) {
        let message = self.produce(flags, input).failed(1);
        for word in words {
            assert!(message.contains(word), "{word} in {message}");
        }
        assert_eq!(self.stored(), "", "{message}");
    }
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

/// Compresses `text` as two gzip members, as `cat a.gz b.gz` would produce.
fn gzip(text: &str) -> Vec<u8> {
    let (first, second) = text.as_bytes().split_at(text.len() / 3);
    let member = |part: &[u8]| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(part).unwrap();
        encoder.finish().unwrap()
    };
    [member(first), member(second)].concat()
}

fn zstd(text: &str) -> Vec<u8> {
    let (first, second) = text.as_bytes().split_at(text.len() / 3);
    [first, second].map(|part| zstd::encode_all(part, 1).unwrap()).concat()
}

/// Returns variants of `text` as Windows, legacy programs, compression tools and editors would save it.
fn variants(text: &str) -> Vec<Vec<u8>> {
    let windows = text.replace('\n', "\r\n");
    vec![
        text.into(),
        format!("\u{feff}{text}").into(),
        text.replacen('\n', "\n\u{feff}", 1).into(),
        windows.clone().into(),
        format!("\u{feff}{windows}").into(),
        text.replace('\n', "\r").into(),
        text.trim_end().into(),
        format!("\n{}  \n", text.replace('\n', "\n\r\n")).into(),
        utf16(&format!("\u{feff}{windows}"), u16::to_le_bytes),
        utf16(&format!("\u{feff}{text}"), u16::to_be_bytes),
        gzip(text),
        gzip(&windows),
        zstd(text),
    ]
}

#[test]
fn documents_are_the_same_however_they_were_saved() {
    let bench = InputFixture::new();
    let flags = ["-f", "ndjson", "--key-field", "user.id"];
    let text = "{\"user\":{\"id\":\"größe\"},\"n\":1}\n{\"user\":{\"id\":2},\"n\":2}\n";
    let expected = "größe>{\"user\":{\"id\":\"größe\"},\"n\":1};2>{\"user\":{\"id\":2},\"n\":2};";
    for variant in variants(text) {
        bench.assert_produces(&flags, &variant, expected);
    }
    bench.assert_rejects_input(
        &flags,
        b"{\n  \"n\": 1\n}\n",
        &["line 1", "each line must be a complete document"],
    );
    let latin = encoding_rs::WINDOWS_1252.encode(text).0;
    bench.assert_rejects_input(&flags, &latin, &["line 1", "not UTF-8", "--encoding windows-1252"]);
    bench.assert_produces(&[&flags[..], &["--encoding", "latin1"]].concat(), &latin, expected);
}

#[test]
fn keys_of_lines_are_the_same_however_they_were_saved() {
    let bench = InputFixture::new();
    let flags = ["--key-separator", r"\t", "--tombstones"];
    let text = "Müller\t1\nalice\t\nbob\tx\ty\n";
    for variant in variants(text) {
        bench.assert_produces(
            &[&flags[..], &["--text"]].concat(),
            &variant,
            "Müller>1;alice>;bob>x\ty;",
        );
        bench.produce(&flags, &variant).text();
        let out = bench.0.run(&["consume", "x", "--format", "json"]).text();
        let records: Vec<serde_json::Value> =
            out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let keys: Vec<_> = records.iter().map(|record| record["key"].as_str().unwrap()).collect();
        assert_eq!(keys, ["Müller", "alice", "bob"]);
        assert!(records[1]["value"].is_null(), "alice is deleted: {out}");
    }
    let latin = encoding_rs::WINDOWS_1252.encode(text).0;
    bench.assert_rejects_input(
        &flags,
        &latin,
        &["line 1", "the key is not UTF-8", "--encoding none"],
    );
    bench.assert_produces(
        &[&flags[..], &["--encoding", "windows-1252"]].concat(),
        &latin,
        "Müller>1;alice>;bob>x\ty;",
    );
}

#[test]
fn values_of_lines_stay_as_they_are_until_text_is_asked_for() {
    let bench = InputFixture::new();
    for (input, clean) in [
        (&b"\xef\xbb\xbfa\nb\n"[..], ">a;>b;"),
        (b"a\r\n\r\nb\r\n", ">a;>b;"),
        (b"a\rb\r", ">a;>b;"),
    ] {
        let done = bench.produce(&[], input);
        assert!(done.stderr.contains("note: standard input "), "{}", done.stderr);
        assert!(done.stderr.contains("--text"), "{}", done.stderr);
        let back = bench.0.run(&["consume", "x"]).stdout;
        assert_eq!(back.trim_ascii_end(), input.trim_ascii_end());
        bench.assert_produces(&["--text"], input, clean);
    }
    let latin = b"gr\xf6\xdfe\n";
    let notes = bench.produce(&["--json"], latin).json()["notes"].to_string();
    assert!(notes.contains("--text --encoding windows-1252"), "{notes}");
    assert_eq!(bench.0.run(&["consume", "x"]).stdout, latin);
    bench.assert_rejects_input(&["--text"], latin, &["line 1", "not UTF-8"]);
    bench.assert_produces(&["--encoding", "latin1"], latin, ">größe;");
    let packed = gzip("a\n");
    bench.produce(&["--encoding", "none"], &packed).text();
    assert_eq!(bench.0.run(&["consume", "x"]).stdout, [&packed[..], b"\n"].concat());
    // Binary values are not mistaken for text.
    let done = bench.produce(&[], b"\x00\xff\x01\n\n");
    assert!(!done.stderr.contains("note"), "{}", done.stderr);
}

#[test]
fn utf16_without_a_byte_order_mark_needs_the_encoding() {
    let bench = InputFixture::new();
    let text = "\"a=1\"\n\"b=2\"\n";
    for (name, input) in
        [("utf-16le", utf16(text, u16::to_le_bytes)), ("utf-16be", utf16(text, u16::to_be_bytes))]
    {
        for flags in [&["--text"][..], &["-f", "ndjson"], &["--key-separator", "="]] {
            bench.assert_rejects_input(flags, &input, &["NUL bytes", "--encoding utf-16le"]);
        }
        bench.assert_produces(&["--encoding", name], &input, ">\"a=1\";>\"b=2\";");
        let done = bench.produce(&[], &input);
        assert!(done.stderr.contains("may be UTF-16"), "{}", done.stderr);
        assert_eq!(bench.0.run(&["consume", "x"]).stdout.trim_ascii_end(), input.trim_ascii_end());
    }
}

#[test]
fn what_cannot_be_read_is_refused_before_anything_is_stored() {
    let bench = InputFixture::new();
    for (input, words) in [
        (&b"\xfd7zXZ\0\0\x04"[..], &["compressed with xz", "xz -dc"][..]),
        (b"BZh91AY&SY\0", &["bzip2 -dc"]),
        (b"PK\x03\x04\x14\0", &["ZIP archive"]),
        (b"\xff\xfe\0\0a\0\0\0\n\0\0\0", &["UTF-32", "iconv"]),
        (&gzip("one\ntwo\n")[..15], &["gzip data is truncated"]),
    ] {
        bench.assert_rejects_input(&[], input, &[words, &["standard input: cannot read"]].concat());
    }
    // The second file is checked before the first file is sent.
    let place = tempfile::tempdir().unwrap();
    let path = |name: &str| place.path().join(name).to_str().unwrap().to_owned();
    std::fs::write(path("good"), "a=1\n").unwrap();
    std::fs::write(path("bad"), b"b=1\n\xe9=2\n").unwrap();
    let flags = ["--key-separator", "=", &path("good"), &path("bad")];
    bench.assert_rejects_input(&flags, b"", &["bad: cannot read: line 2: the key is not UTF-8"]);
}

#[test]
fn numbers_and_names_of_fields_are_taken_as_they_are_written() {
    let bench = InputFixture::new();
    let input = b"{\"id\":23958446825181076828}\n{\"id\":23958446825181076829}\n{\"id\":1.50}\n";
    bench.produce(&["-f", "ndjson", "--key-field", "id"], input).text();
    let keys = bench.0.run(&["consume", "x", "--template", "{key} "]).text();
    assert_eq!(keys, "23958446825181076828 23958446825181076829 1.50 ");
    let input = b"{\"service.name\":\"api\"}\n{\"resource\":{\"service.name\":\"db\"}}\n\n";
    let done = bench.produce(&["-f", "ndjson", "--key-field", "resource.service.name"], input);
    let note = "1 record of 2 without the field resource.service.name";
    assert!(done.stderr.contains(note), "{}", done.stderr);
    assert!(done.stderr.contains("skipped 1 blank line"), "{}", done.stderr);
    bench.assert_produces(
        &["-f", "ndjson", "--key-field", "service.name"],
        b"{\"service.name\":\"api\"}\n",
        "api>{\"service.name\":\"api\"};",
    );
    assert!(bench.produce(&["--key-field", "id"], input).failed(2).contains("--format ndjson"));
    let done = bench.produce(&["-f", "ndjson", "--key-field", "usr"], input);
    assert!(done.stderr.contains("note: no record has the field usr"), "{}", done.stderr);
}

#[test]
fn a_keyed_log_takes_no_record_that_lacks_the_key_field() {
    let served = RunningTestServer::fresh();
    for (log, flag) in [("compacted", "--compact=on"), ("indexed", "--key-index")] {
        served.run(&["log", "create", log, "-p", "1", flag]).text();
        let produce = ["produce", log, "-f", "ndjson", "--key-field", "id"];
        let input = b"{\"id\":1}\n{\"di\":2}\n{\"id\":3}\n";
        let done = served.run_with(&produce, input);
        assert_eq!(done.code, 1, "{}", done.stderr);
        assert!(done.stderr.contains("line 2: the record has no key"), "{}", done.stderr);
        assert_eq!(served.run(&["consume", log, "--template", "{key};"]).text(), "1;");
    }
}

#[test]
fn every_record_gets_the_headers_that_are_named() {
    let bench = InputFixture::new();
    let flags = ["-H", "source=crm=1", "--header", "checked"];
    bench.produce(&flags, b"a\nb\n").text();
    let out = bench.0.run(&["consume", "x", "--format", "json"]).text();
    assert_eq!(out.lines().count(), 2);
    for line in out.lines() {
        let record: serde_json::Value = serde_json::from_str(line).unwrap();
        let headers = record["headers"].to_string();
        assert!(headers.contains("source") && headers.contains("crm=1"), "{line}");
        assert!(headers.contains("checked"), "{line}");
    }
    bench.0.run(&["produce", "x", "-H", "=a"]).failed(2);
}
