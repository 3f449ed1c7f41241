//! Parses syslog messages, as they are sent and as syslog daemons write them to files.
//!
//! ```text
//! <165>1 2026-03-01T10:00:00Z host app pid id [origin ip="192.0.2.1"] message     RFC 5424
//! <34>Mar  1 10:00:00 host app[pid]: message                                      RFC 3164
//! 2026-03-01T10:00:00.123456+01:00 host app[pid]: message                         the files of rsyslog
//! ```

use std::borrow::Cow;

use chrono::{DateTime, Datelike as _, NaiveDateTime};
use pyralog_formats::text::str_without_bom;

use super::FieldType::{self, Integer, Map, Text, Time};
use super::{Pairs, ParsedFields, is_digits, take_quoted, take_word, unless_dash};
use crate::limits::SYSLOG_ID_BYTES_MAX;

pub(super) const FIELDS: [(&str, FieldType); 10] = [
    ("facility", Integer),
    ("severity", Integer),
    ("time", Time),
    ("time_text", Text),
    ("host", Text),
    ("app", Text),
    ("pid", Text),
    ("message_id", Text),
    ("data", Map(|mut text| take_structured_data(&mut text))),
    ("message", Text),
];

/// Parses a line. `received` is a time near that of the message, in microseconds since 1970.
pub(super) fn parse(mut rest: &str, received: Option<i64>) -> Option<ParsedFields<'_>> {
    let mut fields = vec![None, None];
    if let Some(after) = rest.strip_prefix('<') {
        let priority;
        (priority, rest) = after.split_once('>').filter(|(it, _)| is_digits(it))?;
        let priority = priority.parse::<u8>().ok().filter(|it| *it < 192)?;
        fields = [priority / 8, priority % 8].map(|it| Some(it.to_string().into())).into();
    }
    fields.extend(match rest.strip_prefix("1 ") {
        Some(rest) => parse_5424(rest)?,
        None => parse_3164(rest.trim_start(), received, fields[0].as_deref())?,
    });
    Some(fields)
}

fn parse_5424(mut rest: &str) -> Option<ParsedFields<'_>> {
    let time = take_word(&mut rest)?;
    let micros = if time == "-" { None } else { Some(parse_rfc_3339(time)?) };
    let mut fields = vec![micros.map(|it| it.to_string().into()), unless_dash(time)];
    for _ in 0..4 {
        fields.push(unless_dash(take_word(&mut rest)?));
    }
    let start = rest;
    match rest.strip_prefix('-') {
        Some(after) => rest = after,
        None => drop(take_structured_data(&mut rest)?),
    }
    fields.push(unless_dash(&start[..start.len() - rest.len()]));
    let message = if rest.is_empty() { None } else { Some(rest.strip_prefix(' ')?) };
    fields.push(message.map(|it| str_without_bom(it).into()));
    Some(fields)
}

fn parse_3164<'a>(
    line: &'a str,
    received: Option<i64>,
    facility: Option<&str>,
) -> Option<ParsedFields<'a>> {
    let mut rest = line;
    let first = take_word(&mut rest)?;
    let exact = parse_rfc_3339(first);
    let mut micros = exact;
    if exact.is_none() {
        let (day, clock) = (take_word(&mut rest)?, take_word(&mut rest)?);
        let in_year = |year: i32| {
            let text = format!("{year} {first} {day} {clock}");
            let time = NaiveDateTime::parse_from_str(&text, "%Y %b %d %H:%M:%S%.f").ok()?;
            Some(time.and_utc().timestamp_micros())
        };
        in_year(2000)?; // Every date exists in a leap year.
        // The format has no year, so choose the one that puts the message closest to `received`.
        micros = received.and_then(|received| {
            let year = DateTime::from_timestamp_micros(received)?.year();
            (year - 1..=year + 1).filter_map(in_year).min_by_key(|it| it.abs_diff(received))
        });
    }
    let time = line[..line.len() - rest.len()].trim_end();
    // A message to a local socket has no host name.
    let host = if split_tag(rest).is_some() { None } else { Some(take_word(&mut rest)?) };
    let tagged = split_tag(rest);
    // Many applications begin their lines with a timestamp, so only a tag or a priority identifies such a line.
    if exact.is_some() && facility.is_none() && (tagged.is_none() || host.is_none()) {
        return None;
    }
    let (app, pid, message) =
        tagged.map_or((None, None, rest), |(app, pid, it)| (Some(app), pid, it));
    let texts = [Some(time), host, app, pid, None, None, Some(message)].map(|it| it.map(Cow::from));
    Some([micros.map(|it| it.to_string().into())].into_iter().chain(texts).collect())
}

/// Splits `app[pid]: message` or `app: message`.
fn split_tag(text: &str) -> Option<(&str, Option<&str>, &str)> {
    let (tag, message) = text.split_once(' ').unwrap_or((text, ""));
    let tag = tag.strip_suffix(':').filter(|tag| !tag.is_empty() && !tag.ends_with(':'))?;
    Some(match tag.strip_suffix(']').and_then(|tag| tag.rsplit_once('[')) {
        Some((app, pid)) => (app, Some(pid), message),
        None => (tag, None, message),
    })
}

/// Removes the elements `[id name="value" …]` from `rest`, and returns their parameters under the keys `id.name`.
fn take_structured_data<'a>(rest: &mut &'a str) -> Option<Pairs<'a>> {
    let mut pairs = Pairs::new();
    loop {
        let element = rest.strip_prefix('[')?;
        let id;
        (id, *rest) =
            element.split_at(element.find([' ', ']']).filter(|len| *len <= SYSLOG_ID_BYTES_MAX)?);
        while let Some(parameter) = rest.strip_prefix(' ') {
            let name;
            (name, *rest) = parameter.split_once('=')?;
            let parts = take_quoted(rest)?.split("\\\\");
            let parts = parts.map(|part| part.replace("\\\"", "\"").replace("\\]", "]"));
            pairs
                .push((format!("{id}.{name}").into(), parts.collect::<Vec<_>>().join("\\").into()));
        }
        *rest = rest.strip_prefix(']')?;
        if !rest.starts_with('[') {
            return Some(pairs);
        }
    }
}

fn parse_rfc_3339(text: &str) -> Option<i64> {
    // `journalctl -o short-iso` may omit the colon in the offset.
    DateTime::parse_from_str(text, "%Y-%m-%dT%H:%M:%S%.f%#z").ok().map(|it| it.timestamp_micros())
}
