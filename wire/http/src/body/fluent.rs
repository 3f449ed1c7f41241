//! Converts the `MessagePack` events of Fluent Bit, which older versions send by default, to JSON lines.
//!
//! An event is `[time, record]` or `[[time, metadata], record]`. The result has the fields of Fluent Bit's own JSON
//! format: `date` in seconds since the Unix epoch, followed by the fields of the record.

use std::io::{self, Read};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pyralog_formats::limits::VALUE_BYTES_MAX;
use rmpv::ValueRef;
use rmpv::decode::read_value_ref_with_max_depth;
use rmpv::decode::value_ref::BorrowRead;

use super::check_converted_size;
use crate::api_error::ApiError;
use crate::json_record::json_text;
use crate::limits::{EVENT_STRUCTURE_BYTES_MAX, VALUE_DEPTH_MAX};

/// Times from this number of seconds up mark the start or end of a group of events. The markers are not log records.
const GROUP_MARKER_SECONDS: u32 = u32::MAX - 1;

/// Limits the number of values in an event, because the decoder allocates for each. The decoder reads markers, lengths
/// and numbers, which count against the limit. It borrows the content of strings, which does not count.
struct EventReader<'b>(io::Take<&'b [u8]>);

impl Read for EventReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl<'b> BorrowRead<'b> for EventReader<'b> {
    fn fill_buf(&self) -> &'b [u8] {
        self.0.get_ref()
    }

    fn consume(&mut self, len: usize) {
        self.0.get_mut().consume(len);
    }
}

pub(super) fn events_to_lines(mut body: &[u8]) -> Result<Vec<u8>, ApiError> {
    let (mut lines, mut number) = (Vec::new(), 0);
    while !body.is_empty() {
        number += 1;
        let invalid = |problem: &str| ApiError::invalid(format!("event {number}: {problem}"));
        let visible = body.len().min(VALUE_BYTES_MAX);
        let mut rest = EventReader(body[..visible].take(EVENT_STRUCTURE_BYTES_MAX));
        // The decoder counts two steps per level of nesting.
        let event = read_value_ref_with_max_depth(&mut rest, 2 * VALUE_DEPTH_MAX + 8)
            .map_err(|error| invalid(&format!("invalid or oversized MessagePack: {error}")))?;
        body = &body[visible - rest.fill_buf().len()..];
        write_event(&event, &mut lines).ok_or_else(|| invalid("expected [time, record]"))?;
        check_converted_size(&lines)?;
    }
    Ok(lines)
}

fn write_event(event: &ValueRef<'_>, out: &mut Vec<u8>) -> Option<()> {
    let [header, ValueRef::Map(fields)] = event.as_array()?.as_slice() else { return None };
    let time = header.as_array().map_or(Some(header), |header| header.first())?;
    let date = match time {
        ValueRef::Ext(0, bytes) => {
            let (seconds, nanoseconds) = bytes.split_first_chunk()?;
            let seconds = u32::from_be_bytes(*seconds);
            if seconds >= GROUP_MARKER_SECONDS {
                return Some(());
            }
            format!("{seconds}.{:09}", u32::from_be_bytes(nanoseconds.try_into().ok()?))
        }
        ValueRef::Integer(seconds) => seconds.to_string(),
        ValueRef::F64(seconds) if seconds.is_finite() => seconds.to_string(),
        _ => return None,
    };
    out.push(b'{');
    // A record's own `date` field takes precedence, because SQL reads only the first of two fields with one name.
    if !fields.iter().any(|(name, _)| *name == ValueRef::from("date")) {
        out.extend_from_slice(format!("\"date\":{date}").as_bytes());
    }
    write_fields(fields, out);
    out.push(b'\n');
    Some(())
}

/// Writes the remaining fields and the closing brace of an object.
fn write_fields(fields: &[(ValueRef<'_>, ValueRef<'_>)], out: &mut Vec<u8>) {
    for (name, value) in fields {
        if out.last() != Some(&b'{') {
            out.push(b',');
        }
        match name {
            ValueRef::String(_) | ValueRef::Binary(_) => write_value(name, out),
            other => json_text(&other.to_string(), out),
        }
        out.push(b':');
        write_value(value, out);
    }
    out.push(b'}');
}

fn write_value(value: &ValueRef<'_>, out: &mut Vec<u8>) {
    let mut literal = |text: &str| out.extend_from_slice(text.as_bytes());
    match value {
        ValueRef::Nil => literal("null"),
        ValueRef::Boolean(value) => literal(&value.to_string()),
        ValueRef::Integer(value) => literal(&value.to_string()),
        ValueRef::F32(value) if value.is_finite() => literal(&format!("{value:?}")),
        ValueRef::F64(value) if value.is_finite() => literal(&format!("{value:?}")),
        ValueRef::F32(_) | ValueRef::F64(_) => json_text(&value.to_string(), out),
        ValueRef::String(text) => json_text(&String::from_utf8_lossy(text.as_bytes()), out),
        ValueRef::Binary(bytes) | ValueRef::Ext(_, bytes) => {
            json_text(&STANDARD.encode(bytes), out);
        }
        ValueRef::Array(items) => {
            out.push(b'[');
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                write_value(item, out);
            }
            out.push(b']');
        }
        ValueRef::Map(fields) => {
            out.push(b'{');
            write_fields(fields, out);
        }
    }
}
