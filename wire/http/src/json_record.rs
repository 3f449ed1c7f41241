//! The one-line JSON format of a record. `consume` and the HTTP listener write this format, and `produce` reads it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use core::fmt::NumBuffer;
use pyralog_formats::scarab::ScarabId;
use pyralog_formats::time_spec::{from_rfc3339, write_rfc3339};
use serde::de::IgnoredAny;
use serde_json::Value;

/// A record to be written as JSON.
#[derive(Clone, Copy, Debug)]
pub struct OutRecord<'a> {
    /// The partition that the record was read from.
    pub partition: u32,
    /// The record's offset in the partition.
    pub offset: u64,
    /// The record's Scarab id, if it was appended by a server that issues ids.
    pub id: Option<ScarabId>,
    /// The create time, in microseconds since the Unix epoch.
    pub time_us: i64,
    /// The key, if the record has one.
    pub key: Option<&'a [u8]>,
    /// The value. `None` is a tombstone.
    pub value: Option<&'a [u8]>,
    /// The record's headers, in order.
    pub headers: &'a [(&'a str, Option<&'a [u8]>)],
}

/// The output format of a record value that is itself JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonValue {
    /// Writes the value as a string, byte for byte.
    Text,
    /// Embeds the value as JSON if it is valid JSON.
    Embedded,
}

/// Appends `record` to `out` as one JSON object and a newline. Bytes that are not UTF-8 are base64-encoded in a field
/// with the suffix `_base64`.
pub fn write_record(record: &OutRecord<'_>, json: JsonValue, out: &mut Vec<u8>) {
    out.extend_from_slice(b"{\"partition\":");
    json_number(record.partition.into(), out);
    out.extend_from_slice(b",\"offset\":");
    json_number(record.offset, out);
    if let Some(id) = record.id {
        out.extend_from_slice(b",\"id\":\"");
        out.extend_from_slice(&id.digits());
        out.extend_from_slice(b"\",\"time\":\"");
    } else {
        out.extend_from_slice(b",\"id\":null,\"time\":\"");
    }
    write_rfc3339(record.time_us, out);
    out.extend_from_slice(b"\",");
    bytes_field("key", record.key, out);
    out.push(b',');
    match record.value {
        Some(value) if json == JsonValue::Embedded && is_json(value) => {
            out.extend_from_slice(b"\"value\":");
            // In valid JSON a newline occurs only between tokens, so a space can replace it.
            out.extend(value.iter().map(|b| if matches!(b, b'\n' | b'\r') { b' ' } else { *b }));
        }
        value => bytes_field("value", value, out),
    }
    if !record.headers.is_empty() {
        out.extend_from_slice(b",\"headers\":[");
        for (index, (name, value)) in record.headers.iter().enumerate() {
            if index != 0 {
                out.push(b',');
            }
            out.extend_from_slice(b"{\"name\":");
            json_text(name, out);
            out.push(b',');
            bytes_field("value", *value, out);
            out.push(b'}');
        }
        out.push(b']');
    }
    out.extend_from_slice(b"}\n");
}

/// A record parsed from a line that [`write_record`] wrote with [`JsonValue::Text`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InRecord {
    /// The create timestamp in microseconds since the Unix epoch, if the line has one.
    pub time_us: Option<i64>,
    /// The key, if the record has one.
    pub key: Option<Vec<u8>>,
    /// The value. `None` is a tombstone.
    pub value: Option<Vec<u8>>,
    /// The record's headers, in order.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

type Object = serde_json::Map<String, Value>;

/// Parses a line written by [`write_record`]. Ignores the partition, offset and id in the line, because the log assigns
/// new ones.
///
/// # Errors
/// Fails if the line is not in the format of `write_record`. An unknown field or a missing `value` field is an
/// error, so that unrelated JSON is never mistaken for a tombstone.
pub fn read_record(line: &[u8]) -> Result<InRecord, String> {
    let mut object: Object = serde_json::from_slice(line).map_err(|error| error.to_string())?;
    if !object.contains_key("value") && !object.contains_key("value_base64") {
        return Err("the field `value` is missing".to_owned());
    }
    let time_us = match object.remove("time") {
        None | Some(Value::Null) => None,
        Some(time) => Some(
            time.as_str().and_then(from_rfc3339).ok_or("`time` is not an RFC 3339 timestamp")?,
        ),
    };
    let headers: Vec<Object> = match object.remove("headers") {
        None | Some(Value::Null) => Vec::new(),
        Some(all) => serde_json::from_value(all).or(Err("`headers` is not a list of objects"))?,
    };
    let header = |mut header: Object| {
        let Some(Value::String(name)) = header.remove("name") else {
            return Err("a header has no `name`".to_owned());
        };
        let value = take_bytes(&mut header, "value")?;
        reject_unknown_fields(&header, &[]).map(|()| (name, value))
    };
    let headers = headers.into_iter().map(header).collect::<Result<_, _>>()?;
    let (key, value) = (take_bytes(&mut object, "key")?, take_bytes(&mut object, "value")?);
    reject_unknown_fields(&object, &["partition", "offset", "id"])?;
    Ok(InRecord { time_us, key, value, headers })
}

/// Removes a field written by [`bytes_field`] from `object` and returns its bytes.
fn take_bytes(object: &mut Object, name: &str) -> Result<Option<Vec<u8>>, String> {
    match (object.remove(name), object.remove(&format!("{name}_base64"))) {
        (None | Some(Value::Null), None) => Ok(None),
        (Some(Value::String(text)), None) => Ok(Some(text.into_bytes())),
        (None, Some(Value::String(text))) => {
            STANDARD.decode(text).map(Some).map_err(|error| format!("`{name}_base64`: {error}"))
        }
        _ => Err(format!(
            "expected either `{name}` as a string or null, or `{name}_base64` as a string"
        )),
    }
}

fn reject_unknown_fields(rest: &Object, ignored: &[&str]) -> Result<(), String> {
    let unknown = rest.keys().find(|name| !ignored.contains(&name.as_str()));
    unknown.map_or(Ok(()), |name| Err(format!("unknown field `{name:.100}`")))
}

fn is_json(value: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(value).is_ok() && std::str::from_utf8(value).is_ok()
}

/// Appends the field `name` with `bytes` as a string. If the bytes are not UTF-8, encodes them in base64 and adds
/// `_base64` to the name.
pub fn bytes_field(name: &str, bytes: Option<&[u8]>, out: &mut Vec<u8>) {
    out.push(b'"');
    out.extend_from_slice(name.as_bytes());
    match bytes.map(|bytes| (bytes, std::str::from_utf8(bytes))) {
        None => out.extend_from_slice(b"\":null"),
        Some((_, Ok(text))) => {
            out.extend_from_slice(b"\":");
            json_text(text, out);
        }
        Some((bytes, Err(_))) => {
            out.extend_from_slice(b"_base64\":\"");
            out.extend_from_slice(STANDARD.encode(bytes).as_bytes());
            out.push(b'"');
        }
    }
}

pub(crate) fn json_text(text: &str, out: &mut Vec<u8>) {
    json_escape_simd::escape_into(text, out);
}

pub(crate) fn json_number(number: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(json: JsonValue, record: &OutRecord<'_>) -> String {
        let mut out = Vec::new();
        write_record(record, json, &mut out);
        String::from_utf8(out).unwrap()
    }

    const RECORD: OutRecord<'_> = OutRecord {
        partition: 1,
        offset: 5,
        id: Some(ScarabId::from_raw(32)),
        time_us: 0,
        key: None,
        value: Some(b"{\"a\":\n1.50}"),
        headers: &[],
    };

    #[test]
    fn json_keeps_the_value_as_text_and_the_other_form_embeds_it() {
        assert_eq!(
            written(JsonValue::Text, &RECORD),
            "{\"partition\":1,\"offset\":5,\"id\":\"0000000000010\",\"time\":\"1970-01-01T00:00:00.000000Z\",\
             \"key\":null,\"value\":\"{\\\"a\\\":\\n1.50}\"}\n"
        );
        assert_eq!(
            written(JsonValue::Embedded, &RECORD),
            "{\"partition\":1,\"offset\":5,\"id\":\"0000000000010\",\"time\":\"1970-01-01T00:00:00.000000Z\",\
             \"key\":null,\"value\":{\"a\": 1.50}}\n"
        );
    }

    #[test]
    fn every_line_is_one_json_document_whatever_the_bytes() {
        let headers: [(&str, Option<&[u8]>); 2] = [("h\"1", Some(b"x")), ("h2", None)];
        let values: [Option<&[u8]>; 5] = [
            None,
            Some(b""),
            Some(b"plain \"text\"\n"),
            Some(b"\xff\xfe\x00"),
            Some(b"{\"a\":\xff}"),
        ];
        for value in values {
            let record = OutRecord { id: None, key: value, value, headers: &headers, ..RECORD };
            for json in [JsonValue::Text, JsonValue::Embedded] {
                let line = written(json, &record);
                assert_eq!(line.matches('\n').count(), 1, "{line}");
                serde_json::from_str::<serde_json::Value>(&line).unwrap();
            }
        }
    }

    #[test]
    fn a_line_is_read_back_without_loss() {
        let values: [Option<&[u8]>; 5] =
            [None, Some(b""), Some(b"null"), Some(b"\"a\"\r\n\0"), Some(b"\xff\0")];
        let headers = values.map(|value| ("same name", value));
        let times = [
            0,
            -1,
            1_700_000_000_123_456,
            400_000_000_000_000_000,
            -400_000_000_000_000_000,
            i64::MIN,
        ];
        for (value, time_us) in values.into_iter().cycle().zip(times) {
            let record = OutRecord { time_us, key: value, value, headers: &headers, ..RECORD };
            let owned = value.map(Vec::from);
            let headers =
                headers.map(|(name, value)| (name.to_owned(), value.map(Vec::from))).into();
            let expected =
                InRecord { time_us: Some(time_us), key: owned.clone(), value: owned, headers };
            assert_eq!(read_record(written(JsonValue::Text, &record).as_bytes()), Ok(expected));
        }
    }

    #[test]
    fn other_json_is_no_record() {
        for line in [
            r#"{"key":"a"}"#,
            r#"{"value":{"a":1}}"#,
            r#"{"value":"a","price":3}"#,
            r#"{"value":"a","value_base64":"YQ=="}"#,
            r#"{"value_base64":"?"}"#,
            r#"{"value":"a","time":"noon"}"#,
            r#"{"value":"a","headers":[{"value":"b"}]}"#,
        ] {
            assert!(read_record(line.as_bytes()).is_err(), "{line}");
        }
    }
}
