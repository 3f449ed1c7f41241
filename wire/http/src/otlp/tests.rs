//! Tests of malformed and extreme OTLP requests. `wire/http/test` checks every field against OpenTelemetry's own classes.

use axum::http::StatusCode;
use pyralog_formats::limits::VALUE_BYTES_MAX;
use serde_json::{Value, json};

use super::message::{WORK_BYTES, bytes_field, varint_field};
use super::{OtlpEncoding, Signal};

fn decode(signal: Signal, encoding: OtlpEncoding, body: &[u8]) -> Result<Vec<Value>, String> {
    let records = signal.decode(encoding, body).map_err(|error| error.message().to_owned())?;
    let text = String::from_utf8(records.lines).unwrap();
    Ok(text.lines().map(|line| line.parse().unwrap()).collect())
}

fn json_request(record: &str) -> String {
    format!(r#"{{"resourceLogs":[{{"resource":null,"scopeLogs":[{{"logRecords":[{record}]}}]}}]}}"#)
}

fn json_log(record: &str) -> Result<Value, String> {
    Ok(decode(Signal::Logs, OtlpEncoding::Json, json_request(record).as_bytes())?.remove(0))
}

/// Wraps items in a scope and a resource that has one attribute.
fn protobuf_request(attribute: &[u8], items: &[Vec<u8>]) -> Vec<u8> {
    let pair = [bytes_field(1, b"service.name"), bytes_field(2, &bytes_field(1, attribute))];
    let items: Vec<u8> = items.iter().flat_map(|item| bytes_field(2, item)).collect();
    let resource = bytes_field(1, &bytes_field(1, &pair.concat()));
    bytes_field(1, &[bytes_field(2, &items), resource].concat())
}

#[test]
fn json_may_spell_a_value_in_every_way_that_protobuf_allows() {
    for (record, column, expected) in [
        (r#"{"timeUnixNano":"1000000001"}"#, "time", json!("1970-01-01T00:00:01.000000001Z")),
        (r#"{"observed_time_unix_nano":2e9}"#, "time", json!("1970-01-01T00:00:02.000000000Z")),
        (r#"{"body":{"intValue":9007199254740993}}"#, "body", json!(9_007_199_254_740_993_u64)),
        (r#"{"body":{"doubleValue":"-Infinity"}}"#, "body", json!("-Infinity")),
        (r#"{"body":{"bytesValue":"-_8"}}"#, "body", json!("+/8=")),
        (r#"{"body":{"stringValue":""}}"#, "body", json!("")),
        (r#"{"body":{},"attributes":null,"new":[{}]}"#, "body", json!(null)),
        (r#"{"severityNumber":"SEVERITY_NUMBER_WARN2"}"#, "severity_number", json!(14)),
        (r#"{"spanId":"EEE19B7EC3C1B174"}"#, "span_id", json!("eee19b7ec3c1b174")),
    ] {
        assert_eq!(json_log(record).unwrap().get(column), Some(&expected), "{record}");
    }
    assert_eq!(decode(Signal::Metrics, OtlpEncoding::Json, b" {} "), Ok(Vec::new()));
}

#[test]
fn a_value_of_the_wrong_type_is_an_error_that_names_its_field() {
    let deep = format!(
        r#"{{"body":{}{}}}"#,
        r#"{"arrayValue":{"values":["#.repeat(999),
        "]}}".repeat(999)
    );
    for (record, words) in [
        (r#"{"body":"text"}"#, "logRecords: body: expected a message"),
        (r#"{"body":{"intValue":1.5}}"#, "body: expected a 64-bit integer"),
        (r#"{"body":{"intValue":1,"boolValue":true}}"#, "more than one type"),
        (r#"{"body":{},"body":{}}"#, "body: the field occurs twice"),
        (r#"{"attributes":{"a":1}}"#, "attributes: expected a list"),
        (r#"{"spanId":"7uGbfsPBsXQ="}"#, "spanId: expected hexadecimal"),
        (r#"{"severityText":3}"#, "severityText: expected a string"),
        (&deep, "nested more than 32 levels"),
    ] {
        let error = json_log(record).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn an_oversized_record_is_counted_and_the_others_are_kept() {
    let log = |text: &[u8]| bytes_field(5, &bytes_field(1, text));
    let request =
        protobuf_request(b"shop", &[log(&vec![b'x'; VALUE_BYTES_MAX + 1]), log(b"a\xff")]);
    assert_eq!(Signal::Logs.decode(OtlpEncoding::Protobuf, &request).unwrap().rejected, 1);
    let [record] = &decode(Signal::Logs, OtlpEncoding::Protobuf, &request).unwrap()[..] else {
        panic!("expected one record")
    };
    assert_eq!((&record["service"], &record["body"]), (&json!("shop"), &json!("a\u{fffd}")));
}

#[test]
fn a_large_resource_cannot_be_multiplied_without_limit() {
    let request = protobuf_request(&vec![b'x'; 1 << 20], &vec![Vec::new(); 10_000]);
    let status = Signal::Logs.decode(OtlpEncoding::Protobuf, &request).err().map(|it| it.status());
    assert_eq!(status, Some(StatusCode::PAYLOAD_TOO_LARGE));
}

#[test]
fn work_that_yields_no_records_is_limited_for_each_request() {
    let request = protobuf_request(&vec![b'x'; VALUE_BYTES_MAX / 2], &vec![Vec::new(); 1000]);
    let status = Signal::Logs.decode(OtlpEncoding::Protobuf, &request).err().map(|it| it.status());
    assert_eq!(status, Some(StatusCode::PAYLOAD_TOO_LARGE));
    let (open, close) = (r#"{"arrayValue":{"values":["#.repeat(20), "]}}".repeat(20));
    json_log(&format!(r#"{{"body":{open}{}{close}}}"#, " ".repeat(10_000))).unwrap();
    assert!(WORK_BYTES.get() > 40 * 10_000, "each level of nesting counts the padding");
}

/// Returns a Protobuf message with random field numbers and types.
fn random_message(rng: &mut fastrand::Rng, depth: u32) -> Vec<u8> {
    let field = |rng: &mut fastrand::Rng| match (rng.u8(1..16), rng.u8(..5)) {
        (number, 0) => varint_field(number.into(), rng.u64(..) >> rng.u8(..64)),
        (number, 1) => [&[number << 3 | 1][..], &rng.u64(..).to_le_bytes()].concat(),
        (_, _) if depth == 0 => Vec::new(),
        (number, 2) => bytes_field(number.into(), &random_message(rng, depth - 1)),
        _ => bytes_field(rng.u64(1..3), &random_message(rng, depth - 1)),
    };
    (0..rng.u8(..3)).flat_map(|_| field(rng)).collect()
}

#[test]
fn random_requests_yield_json_objects_or_an_error() {
    let mut rng = fastrand::Rng::with_seed(1);
    let json = json_request(
        r#"{"flags":1,"attributes":[{"key":"a","value":{"arrayValue":{"values":[{"intValue":"7"}]}}}]}"#,
    );
    let mut accepted = 0;
    for round in 0..8000 {
        let (signal, encoding, mut body) = if let Some(signal) = Signal::ALL.get(round % 4) {
            let item = bytes_field(rng.u64(1..16), &random_message(&mut rng, 4));
            (*signal, OtlpEncoding::Protobuf, protobuf_request(b"a", &[item]))
        } else {
            (Signal::Logs, OtlpEncoding::Json, json.clone().into_bytes())
        };
        if encoding == OtlpEncoding::Json || rng.bool() {
            let at = rng.usize(..body.len());
            body[at] = rng.u8(..);
        }
        let records = decode(signal, encoding, &body).unwrap_or_default();
        assert!(records.iter().all(|record| record.get("resource").is_some()), "{body:?}");
        accepted += records.len();
    }
    assert!(accepted > 500, "only {accepted} records were decoded");
}
