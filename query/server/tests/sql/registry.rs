//! Avro, Protobuf and JSON Schema values as columns. The encoded values come from confluent-kafka's Python serializers.

use pyralog_query::output::Format;
use serde_json::{Value, json};

use crate::cases::answer;
use crate::files::Random;
use crate::server::Served;

const AVRO: &str = r#"{"type":"record","name":"R","fields":[
    {"name":"i","type":"int"}, {"name":"l","type":"long"}, {"name":"f","type":"float"},
    {"name":"d","type":"double"}, {"name":"b","type":"boolean"}, {"name":"s","type":"string"},
    {"name":"bin","type":"bytes"}, {"name":"n","type":["null","string","long"]},
    {"name":"e","type":{"type":"enum","name":"E","symbols":["A","B"]}},
    {"name":"list","type":{"type":"array","items":"long"}},
    {"name":"m","type":{"type":"map","values":"double"}}, {"name":"a","type":["null","x.Addr"]},
    {"name":"day","type":{"type":"int","logicalType":"date"}},
    {"name":"tm","type":{"type":"int","logicalType":"time-millis"}},
    {"name":"tu","type":{"type":"long","logicalType":"time-micros"}},
    {"name":"ts","type":{"type":"long","logicalType":"timestamp-millis"}},
    {"name":"tsu","type":{"type":"long","logicalType":"timestamp-micros"}},
    {"name":"lts","type":{"type":"long","logicalType":"local-timestamp-micros"}},
    {"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":38,"scale":2}},
    {"name":"fd","type":{"type":"fixed","name":"F","size":8,"logicalType":"decimal","precision":10,"scale":3}},
    {"name":"u","type":{"type":"string","logicalType":"uuid"}}, {"name":"next","type":["null","R"]}]}"#;

const AVRO_VALUE: &str = "000000000209feffffffffffffffff01cdcccc3d000000000000004001105a6fc3ab2022782204ff000002\
    0402040002026b000000000000f83f000206556c6d01f8bbc6038ac3c4e9e904f6b5b98d9567f1dfefa0ce938d01f0a1cd88f1fca50602fb\
    ffffffffffffce004830303030303030302d303030302d303030302d303030302d30303030303030303030303500";

const PROTOBUF: &str = r#"syntax = "proto3"; package o; import "dep.proto"; import "google/protobuf/timestamp.proto";
    import "google/protobuf/wrappers.proto"; import "google/protobuf/struct.proto";
    message First { int32 qty = 1; }
    message Order {
        map<string, int32> m = 1; message Line { sint64 qty = 1; string sku = 2; } repeated Line lines = 2;
        enum S { NEW = 0; PAID = 1; } S s = 3; d.Addr addr = 4; google.protobuf.Timestamp at = 5;
        google.protobuf.Int32Value w = 6; oneof x { string a = 7; uint64 b = 8; } optional double opt = 9;
        bytes bin = 10; google.protobuf.Struct st = 11; float f = 12;
    }"#;

const PROTOBUF_VALUE: &str = "000000000802020a050a016110020a050a017a10011205080512016b180122050a03556c6d2a0b08a09c90\
    cd0610c0a9d33a320040ffffffffffffffffff01520268695a220a160a01611211320f0a0911000000000000f03f0a0208000a080a016212\
    031a017865cdcccc3d";

/// Stores a schema as version 1 of the subject that is named after its id.
fn register(served: &Served, id: u32, format: &str, schema: &str, reference: Option<(&str, u32)>) {
    let subject = id.to_string();
    let reference =
        reference.map(|(name, id)| json!({"name": name, "subject": id.to_string(), "version": 1}));
    let key = json!({"keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 1});
    let value = json!({
        "subject": subject, "version": 1, "id": id, "schemaType": format, "schema": schema,
        "references": Vec::from_iter(reference),
    });
    served.fill("_schemas", 1, []);
    served
        .ask(
            &format!("INSERT INTO _schemas (_key, value) VALUES ('{key}', '{value}')"),
            Format::Csv,
        )
        .unwrap();
}

fn start() -> Served {
    let served = Served::start();
    let address = r#"{"type":"record","name":"x.Addr","fields":[{"name":"city","type":"string"}]}"#;
    register(&served, 1, "AVRO", address, None);
    register(&served, 2, "AVRO", AVRO, Some(("x.Addr", 1)));
    register(&served, 3, "AVRO", r#""string""#, None);
    register(&served, 4, "AVRO", r#"{"type":"array","items":"null"}"#, None);
    register(
        &served,
        5,
        "AVRO",
        r#"{"type":"record","name":"L","fields":[{"name":"l","type":"L"}]}"#,
        None,
    );
    register(
        &served,
        7,
        "PROTOBUF",
        r#"syntax = "proto3"; package d; message Addr { string city = 1; }"#,
        None,
    );
    register(&served, 8, "PROTOBUF", PROTOBUF, Some(("dep.proto", 7)));
    served
}

/// Appends values that are given in hexadecimal.
fn append(served: &Served, log: &str, values: &[&str]) {
    served.fill(log, 1, []);
    let rows: Vec<_> = values.iter().map(|hex| format!("(X'{hex}')")).collect();
    served
        .ask(&format!("INSERT INTO {log} (value) VALUES {}", rows.join(",")), Format::Csv)
        .unwrap();
}

/// Creates the log `quantities`, with a JSON Schema value whose `qty` is 7 and a plain JSON value whose `qty` is 1.
pub(crate) fn fill_quantities(served: &Served) {
    register(served, 6, "JSON", r#"{"type":"object"}"#, None);
    served.fill("quantities", 1, [r#"{"qty":1}"#]);
    append(served, "quantities", &["00000000067b22717479223a372c2274223a2278227d"]);
}

/// Returns the fields of a log's first record.
fn fields(served: &Served, log: &str) -> Value {
    let text = served.ask(&format!("SELECT * FROM {log} LIMIT 1"), Format::Json).unwrap();
    let mut row: Value = serde_json::from_str(&text).unwrap();
    row.as_object_mut().unwrap().retain(|name, _| !name.starts_with('_'));
    row
}

#[test]
fn avro_values_become_columns_and_keep_their_bytes() {
    let served = start();
    append(&served, "a", &[AVRO_VALUE]);
    let expected = json!({
        "i": -5, "l": i64::MAX, "f": 0.1, "d": 2.0, "b": true, "s": "Zoë \"x\"", "bin": "/wA=", "n": null, "e": "B",
        "list": [1, 2], "m": {"k": 1.5}, "a": {"city": "Ulm"}, "day": "1969-12-31", "tm": "01:02:03.004",
        "tu": "23:02:03.000005", "ts": "2026-03-01T10:00:00.123Z", "tsu": "1960-03-01T10:00:00.000007Z",
        "lts": "2026-03-01T10:00:00.123", "price": -0.05, "fd": -12.8,
        "u": "00000000-0000-0000-0000-000000000005", "next": null,
    });
    assert_eq!(fields(&served, "a"), expected);
    served.fill("b", 1, []);
    let copy = "INSERT INTO b SELECT value FROM a; SELECT value FROM b WHERE e = 'B'";
    assert_eq!(answer(&served, copy, Format::Csv), format!("count\n1\nvalue\n{AVRO_VALUE}\n"));
    append(&served, "c", &["0000000003046869"]);
    assert_eq!(fields(&served, "c"), json!({"value_": "hi"}));
}

#[test]
fn protobuf_values_use_the_message_of_their_indexes() {
    let served = start();
    let order = json!({
        "m": {"a": 2, "z": 1}, "lines": [{"qty": -3, "sku": "k"}], "s": "PAID", "addr": {"city": "Ulm"},
        "at": "2026-03-01T10:00:00.123Z", "w": 0, "a": null, "b": u64::MAX, "opt": null, "bin": "aGk=",
        "st": {"a": [1.0, null], "b": "x"}, "f": 0.1,
    });
    for (log, value, expected) in [
        ("a", PROTOBUF_VALUE, order),
        ("b", "000000000800", json!({"qty": 0})),
        ("c", "00000000080402020812", json!({"qty": 9, "sku": ""})),
    ] {
        append(&served, log, &[value]);
        assert_eq!(fields(&served, log), expected);
    }
}

#[test]
fn a_value_with_an_unknown_schema_fails_only_queries_that_need_its_fields() {
    let served = Served::start();
    fill_quantities(&served);
    append(&served, "quantities", &["000000006302"]);
    let query = |sql| answer(&served, sql, Format::Csv);
    let failed = query("SELECT sum(qty) AS n FROM quantities");
    assert!(
        failed.contains("offset 2 of partition 0") && failed.contains("schema id 99"),
        "{failed}"
    );
    assert_eq!(query("SELECT sum(qty) AS n FROM quantities WHERE _offset < 2"), "n\n8\n");
    assert_eq!(query("SELECT count(value) AS n FROM quantities"), "n\n3\n");
    append(&served, "unknown", &["000000006302"]);
    assert!(query("SELECT qty FROM unknown").contains("schema id 99"));
    register(
        &served,
        99,
        "AVRO",
        r#"{"type":"record","name":"Q","fields":[{"name":"qty","type":"int"}]}"#,
        None,
    );
    assert_eq!(query("SELECT sum(qty) AS n FROM quantities"), "n\n9\n");
}

#[test]
fn a_value_that_does_not_match_its_schema_has_the_reason_in_a_column() {
    let served = start();
    append(
        &served,
        "a",
        &[
            "000000000201",
            "0000000003000000",
            "0000000004feffffffffffffff7f",
            "0000000005",
            "00000000080212",
        ],
    );
    let expected = "_decode_error\nschema 2: the value is truncated\nschema 3: 2 bytes follow the end of the value\n\
        schema 4: the value expands more than 256 times\nschema 5: the value is nested more than 500 levels deep\n\
        schema 8: the schema has no message at the given indexes\n";
    assert_eq!(answer(&served, "SELECT _decode_error FROM a", Format::Csv), expected);
}

#[test]
fn mutated_values_are_decoded_or_rejected() {
    let (served, mut random) = (start(), Random(4));
    let values = (0..1000).map(|round| {
        let mut hex = [AVRO_VALUE, PROTOBUF_VALUE][round % 2].to_owned();
        let at = 10 + random.below(hex.len() - 12);
        hex.replace_range(at..at + 2, &format!("{:02x}", random.below(256)));
        hex
    });
    let values: Vec<_> = values.collect();
    append(&served, "a", &values.iter().map(String::as_str).collect::<Vec<_>>());
    let sql = "SELECT count(coalesce(_decode_error, bin)) AS n FROM a";
    assert_eq!(answer(&served, sql, Format::Csv), "n\n1000\n");
}

#[test]
fn decimals_dates_and_timestamps_keep_their_types_unless_other_records_have_the_field() {
    let served = start();
    append(&served, "a", &[AVRO_VALUE, AVRO_VALUE, AVRO_VALUE]);
    let types = "SELECT pg_typeof(price) || ',' || pg_typeof(day) || ',' || pg_typeof(ts) || ',' || pg_typeof(lts) AS t FROM a LIMIT 1";
    let types = || answer(&served, &types.replace(") ||", ")::text ||"), Format::Csv);
    assert_eq!(
        types(),
        "t\n\"numeric,date,timestamp with time zone,timestamp without time zone\"\n"
    );
    assert_eq!(
        answer(&served, "SELECT sum(price) AS s, max(day) + 1 AS d FROM a", Format::Csv),
        "s,d\n-0.15,1970-01-01\n"
    );
    served.fill("a", 1, [r#"{"price": 1.125, "day": "soon"}"#]);
    assert_eq!(
        types(),
        "t\n\"numeric,timestamp_text,timestamp with time zone,timestamp without time zone\"\n"
    );
    append(&served, "p", &[PROTOBUF_VALUE]);
    assert_eq!(
        answer(&served, "SELECT pg_typeof(at) AS t FROM p", Format::Csv),
        "t\ntimestamp with time zone\n"
    );
}
