//! Golden files that pin the batch format permanently. `UPDATE_GOLDEN=1 cargo test -p pyralog-formats --test batch
//! golden` rewrites the files in `tests/golden`. Review the diff afterwards.

use std::fmt::Write;
use std::path::PathBuf;

use pyralog_formats::batch::{Batch, Codec, Decoder};

use crate::model::{ModelRecord, build, read, sealed, session, value};
use crate::thinned::thinned;

/// Returns records without keys or headers.
fn plain() -> Vec<ModelRecord> {
    let record = |i: i64, text: &str| ModelRecord {
        create_time: 1_753_000_000_000_000 + i,
        ..value(text.as_bytes())
    };
    vec![record(0, "GET /index.html 200"), record(250, ""), record(125, "POST /login 302")]
}

/// Returns records that include nulls, duplicates and empty values.
fn everything() -> Vec<ModelRecord> {
    let header =
        |key: &str, value: Option<&str>| (key.to_owned(), value.map(|v| v.as_bytes().to_vec()));
    let mut records = plain();
    records[1].key = Some(b"user-17".to_vec());
    records[1].headers =
        vec![header("trace", Some("abc")), header("größe", None), header("trace", Some(""))];
    records.push(ModelRecord { key: Some(vec![]), value: None, ..records[1].clone() });
    records
}

/// Returns records that compress well.
fn repetitive() -> Vec<ModelRecord> {
    (0..40)
        .map(|i| ModelRecord { create_time: i, ..value(b"127.0.0.1 - - GET / 200 512") })
        .collect()
}

/// Removes the second record.
fn without(mut records: Vec<ModelRecord>) -> Vec<ModelRecord> {
    records.remove(1);
    records
}

/// Returns a batch that follows a gap of 17 offsets, and whose second record was removed by compaction.
fn without_the_second() -> Vec<u8> {
    thinned(&sealed(build(&everything(), Codec::None, Some(session()))), |row| row != 1, 17)
}

/// Returns every golden case: its name, the bytes that the current code builds, its records, and whether it is sealed.
fn cases() -> Vec<(&'static str, Vec<u8>, Vec<ModelRecord>, bool)> {
    let case = |name, records: Vec<ModelRecord>, codec, session| {
        (name, build(&records, codec, session), records, false)
    };
    vec![
        case("batch_keyless", plain(), Codec::None, None),
        case("batch_keyed_headers_nulls", everything(), Codec::None, None),
        case("batch_lz4", repetitive(), Codec::Lz4, None),
        case("batch_zstd", repetitive(), Codec::Zstd, None),
        ("batch_sealed", sealed(build(&plain(), Codec::None, None)), plain(), true),
        case("batch_session", plain(), Codec::None, Some(session())),
        ("batch_thinned", without_the_second(), without(everything()), true),
    ]
}

/// Returns the path of a golden file.
fn path(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "tests", "golden", &format!("{name}.hex")].iter().collect()
}

/// Formats bytes as hexadecimal text, 32 bytes per line.
fn to_hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for line in bytes.chunks(32) {
        for byte in line {
            write!(text, "{byte:02x}").unwrap();
        }
        text.push('\n');
    }
    text
}

/// Reads the bytes of a golden file.
fn load(name: &str) -> Vec<u8> {
    let text = std::fs::read_to_string(path(name)).unwrap();
    let digits: Vec<_> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.chunks(2).map(byte).collect()
}

#[test]
fn golden_batches_are_built_byte_for_byte() {
    // lz4_flex chooses other matches than the version that wrote the released file, so that file is only read.
    for (name, bytes, ..) in cases().into_iter().filter(|case| case.0 != "batch_lz4") {
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::write(path(name), to_hex(&bytes)).unwrap();
        }
        let stored = std::fs::read_to_string(path(name)).unwrap();
        assert!(stored == to_hex(&bytes), "{name} changed; see the first line of this file");
    }
}

#[test]
fn golden_batches_are_read() {
    for (name, _, records, sealed) in cases() {
        let bytes = load(name);
        let batch = Batch::parse(&bytes).unwrap();
        let batch = if sealed { batch.verify() } else { batch.verify_unsealed() };
        let batch = batch.unwrap();
        assert_eq!(read(&Decoder::new().rows(&batch).unwrap()), records, "{name}");
    }
}
