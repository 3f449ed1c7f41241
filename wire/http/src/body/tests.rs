//! Tests of the formats and encodings of request bodies.

use std::io::Write as _;

use axum::http::{HeaderMap, StatusCode};
use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use serde_json::{Value, json};

use super::documents::LineModeDetector;
use super::{BodyFormat, ContentEncoding};
use crate::limits::{BODY_BYTES_MAX, EVENT_STRUCTURE_BYTES_MAX};

fn converted(format: BodyFormat, body: impl AsRef<[u8]>) -> Result<String, String> {
    let lines = format.convert(body.as_ref().to_vec());
    lines.map(|lines| String::from_utf8(lines).unwrap()).map_err(|error| error.message().to_owned())
}

fn compressed(text: &[u8]) -> [(ContentEncoding, Vec<u8>); 5] {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    let mut zlib = ZlibEncoder::new(Vec::new(), Compression::fast());
    let mut framed = snap::write::FrameEncoder::new(Vec::new());
    gzip.write_all(text).unwrap();
    zlib.write_all(text).unwrap();
    framed.write_all(text).unwrap();
    [
        (ContentEncoding::Gzip, gzip.finish().unwrap()),
        (ContentEncoding::Zlib, zlib.finish().unwrap()),
        (ContentEncoding::Zstd, zstd::encode_all(text, 1).unwrap()),
        (ContentEncoding::Snappy, snap::raw::Encoder::new().compress_vec(text).unwrap()),
        (ContentEncoding::Snappy, framed.into_inner().unwrap()),
    ]
}

#[test]
fn only_a_body_that_is_one_array_is_split_into_items() {
    for (body, lines) in [
        (r#"[{"n":1.50},"a,]\"",[2, 3],null]"#, "{\"n\":1.50}\n\"a,]\\\"\"\n[2, 3]\nnull\n"),
        (
            "\u{feff} [\r\n  {\r\n    \"a\": \" b \"\r\n  },\r\n  7\r\n]\r\n\n",
            "{\"a\": \" b \"}\n7\n",
        ),
        ("[]", ""),
        ("", ""),
        ("[1,2]\n[3,4]", "[1,2]\n[3,4]\n"),
        (" {\"a\":[1]} ", " {\"a\":[1]} \n"),
        ("{\"a\":1}{\"a\":2}[3]", "{\"a\":1}\n{\"a\":2}\n[3]\n"),
        ("{\n  \"a\": 1\n}\n", "{\"a\": 1}\n"),
    ] {
        assert_eq!(converted(BodyFormat::Json, body).as_deref(), Ok(lines), "{body:?}");
    }
    assert_eq!(converted(BodyFormat::JsonLines, "[1,2]").as_deref(), Ok("[1,2]"));
    for body in ["[1,\n2", "[1,\n2,]", "[1,\n2]]"] {
        let error = converted(BodyFormat::Json, body).unwrap_err();
        assert!(error.starts_with("line 2: not a JSON document"), "{error}");
    }
}

#[test]
fn a_body_without_a_declared_type_is_json_only_if_it_has_objects() {
    for (body, lines) in [
        (r#"[{"n":1},{"n":2}]"#, "{\"n\":1}\n{\"n\":2}\n"),
        (r#"{"n":1}{"n":2}"#, "{\"n\":1}\n{\"n\":2}\n"),
        ("[123]", "[123]"),
        (r#"{"user":"x"} 200 1234"#, r#"{"user":"x"} 200 1234"#),
        ("[{},1]", "[{},1]"),
        ("[{pid}] started", "[{pid}] started"),
        ("{\"n\":1}\nplain text", "{\"n\":1}\nplain text"),
    ] {
        assert_eq!(converted(BodyFormat::Undeclared, body).as_deref(), Ok(lines));
    }
}

#[test]
fn line_mode_does_not_depend_on_how_the_body_is_chunked() {
    for (body, expected) in [
        ("\u{feff}\n {}\n", Some(true)),
        ("[1]\n \n2", Some(true)),
        ("{\n}", Some(false)),
        ("\n[1]\n \n", None),
        ("\n{}", None),
    ] {
        for step in 1..=body.len() {
            let mut detector = LineModeDetector::default();
            let mut ends = (step..body.len()).step_by(step).chain([body.len()]);
            let found = ends.find_map(|end| detector.is_line_delimited(&body.as_bytes()[..end]));
            assert_eq!(found, expected, "{body:?} {step}");
        }
    }
}

#[test]
fn an_event_may_have_long_strings_but_not_too_many_values() {
    let len = u32::try_from(EVENT_STRUCTURE_BYTES_MAX).unwrap();
    let event = |marker: u8| {
        let content = vec![b'x'; len as usize];
        [&b"\x92\x09\x81\xa1a"[..], &[marker], &len.to_be_bytes(), &content].concat()
    };
    let (string, array) = (event(0xdb), event(0xdd));
    assert_eq!(converted(BodyFormat::FluentEvents, string.repeat(2)).unwrap().lines().count(), 2);
    assert!(converted(BodyFormat::FluentEvents, array).unwrap_err().contains("oversized"));
}

fn random_value(rng: &mut fastrand::Rng, depth: u32) -> Value {
    let text = |rng: &mut fastrand::Rng| -> String {
        (0..rng.u8(..5))
            .map(|_| rng.choice("\"\\[]{},: \nä".chars().collect::<Vec<_>>()).unwrap())
            .collect()
    };
    match rng.u8(..if depth == 0 { 3 } else { 5 }) {
        0 => json!(rng.i64(..)),
        1 => json!(text(rng)),
        2 => json!(rng.bool()),
        3 => (0..rng.u8(..4)).map(|_| random_value(rng, depth - 1)).collect(),
        _ => (0..rng.u8(..4)).map(|_| (text(rng), random_value(rng, depth - 1))).collect(),
    }
}

#[test]
fn any_array_yields_its_items_and_no_prefix_of_it_is_streamed_or_accepted() {
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..300 {
        let items: Value = (0..rng.u8(..4)).map(|_| random_value(&mut rng, 3)).collect();
        let body = if rng.bool() { format!("{items:#}") } else { format!("{items}") };
        let lines = converted(BodyFormat::Json, &body).unwrap();
        let found: Value = lines.lines().map(|line| line.parse::<Value>().unwrap()).collect();
        assert_eq!(found, items);
        let prefix = &body.as_bytes()[..rng.usize(1..body.len())];
        assert_ne!(LineModeDetector::default().is_line_delimited(prefix), Some(true), "{body}");
        assert!(converted(BodyFormat::Json, prefix).is_err(), "{body}");
    }
}

#[test]
fn a_compressed_body_is_restored_completely_or_rejected() {
    let text = b"{\"n\":1}\n{\"n\":2}\n".repeat(20);
    for (encoding, body) in compressed(&text) {
        assert_eq!(encoding.decompress(body.clone()).unwrap(), text);
        // The first 10 bytes of a framed Snappy stream are a valid empty stream.
        for len in 11..body.len() {
            assert!(encoding.decompress(body[..len].to_vec()).is_err(), "{encoding:?} {len}");
        }
        if let Ok(twice) = encoding.decompress(body.repeat(2)) {
            assert_eq!(twice, text.repeat(2), "{encoding:?}");
        }
    }
}

#[test]
fn decompression_stops_at_the_limit() {
    let [(_, gzip), _, (_, zstd), ..] = compressed(&vec![b'\n'; BODY_BYTES_MAX / 64]);
    let declares_4_gib = b"\xff\xff\xff\xff\x0f".to_vec();
    for (encoding, body) in [
        (ContentEncoding::Gzip, gzip.repeat(65)),
        (ContentEncoding::Zstd, zstd.repeat(65)),
        (ContentEncoding::Snappy, declares_4_gib),
    ] {
        let status = encoding.decompress(body).err().map(|error| error.status());
        assert_eq!(status, Some(StatusCode::PAYLOAD_TOO_LARGE), "{encoding:?}");
    }
}

#[test]
fn fluent_bit_events_become_objects_and_corrupt_events_never_become_invalid_json() {
    let events: [&[u8]; 3] = [
        b"\x92\x92\xd7\0\xff\xff\xff\xff\0\0\0\0\x80\x81\xa1g\x01",
        b"\x92\x92\xd7\0\0\0\0\x07\0\0\0\x05\x80\x82\xa3log\xa2a\n\xa1n\x93\xff\xc0\x81\x01\xc3",
        b"\x92\x09\x81\xa4date\xca\x3f\xc0\0\0",
    ];
    let lines =
        "{\"date\":7.000000005,\"log\":\"a\\n\",\"n\":[-1,null,{\"1\":true}]}\n{\"date\":1.5}\n";
    assert_eq!(converted(BodyFormat::FluentEvents, events.concat()).as_deref(), Ok(lines));
    let deep = [&b"\x92\x09\x81\xa1a"[..], &vec![0x91; 100_000]].concat();
    assert!(converted(BodyFormat::FluentEvents, deep).is_err());
    let mut rng = fastrand::Rng::with_seed(2);
    for _ in 0..3000 {
        let mut body = events.concat();
        let at = rng.usize(..body.len());
        body[at] = rng.u8(..);
        for line in converted(BodyFormat::FluentEvents, &body).unwrap_or_default().lines() {
            assert!(line.parse::<Value>().is_ok_and(|it| it.is_object()), "{line}");
        }
    }
}

#[test]
fn types_that_need_no_preflight_are_rejected_from_a_browser_without_origin() {
    let status = |headers: &[(&'static str, &str)]| {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.insert(*name, value.parse().unwrap());
        }
        BodyFormat::of(&map).map_or_else(|error| error.status().as_u16(), |_| 200)
    };
    let browser = ("user-agent", "Mozilla/5.0");
    for kind in ["Text/Plain; charset=utf-8", "application/x-www-form-urlencoded"] {
        let kind = ("content-type", kind);
        assert_eq!(status(&[kind, ("user-agent", "Telegraf")]), 200);
        assert_eq!(status(&[kind, browser]), 403);
        assert_eq!(status(&[kind, ("referer", "http://a.example/")]), 403);
    }
    assert_eq!(status(&[("content-type", "application/json"), browser]), 200);
    assert_eq!(status(&[("content-type", "multipart/form-data; boundary=x")]), 415);
    assert_eq!(status(&[]), 415);
}
