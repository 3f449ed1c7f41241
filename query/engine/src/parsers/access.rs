//! Parses the common and combined log formats of web servers.
//!
//! ```text
//! client identity user [01/Mar/2026:10:00:00 +0100] "GET / HTTP/1.1" status bytes "referer" "user agent"
//! ```

use chrono::DateTime;

use super::FieldType::{self, Integer, Text, Time};
use super::{ParsedFields, is_digits, take_quoted, take_word, unescape, unless_dash};

pub(super) const FIELDS: [(&str, FieldType); 13] = [
    ("client", Text),
    ("identity", Text),
    ("user", Text),
    ("time", Time),
    ("request", Text),
    ("method", Text),
    ("path", Text),
    ("protocol", Text),
    ("status", Integer),
    ("bytes", Integer),
    ("referer", Text),
    ("user_agent", Text),
    ("extra", Text),
];

pub(super) fn parse(mut rest: &str) -> Option<ParsedFields<'_>> {
    let (client, identity) = (take_word(&mut rest)?, take_word(&mut rest)?);
    let (user, rest) = rest.split_once(" [")?;
    // A name can have spaces, but a `-` in it shows that the format has more leading fields.
    if user != "-" && user.split(' ').any(|it| it == "-") {
        return None;
    }
    let (time, mut rest) = rest.split_once("] ")?;
    let time = DateTime::parse_from_str(time, "%d/%b/%Y:%H:%M:%S%.f %z").ok()?;
    let request = take_quoted(&mut rest)?;
    rest = rest.strip_prefix(' ')?;
    let status = take_word(&mut rest).filter(|it| is_digits(it) || *it == "-")?;
    let bytes = take_word(&mut rest).filter(|it| is_digits(it) || *it == "-")?;
    let [referer, user_agent] = [(); 2].map(|()| {
        let quoted = take_quoted(&mut rest);
        rest = rest.trim_start();
        quoted
    });
    // Servers also log requests that are not HTTP, such as a TLS handshake on the wrong port.
    let is_method = |it: &str| it.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'-');
    let (method, target) = request.split_once(' ').filter(|(it, _)| is_method(it)).unzip();
    let (path, protocol) = match target.and_then(|it| it.rsplit_once(' ')) {
        Some((path, protocol)) if protocol.starts_with("HTTP/") => (Some(path), Some(protocol)),
        _ => (target, None),
    };
    let text = |field: Option<_>| field.filter(|it| *it != "-").map(unescape);
    Some(vec![
        unless_dash(client),
        unless_dash(identity),
        text(Some(user)),
        Some(time.timestamp_micros().to_string().into()),
        text(Some(request)),
        text(method),
        text(path),
        text(protocol),
        unless_dash(status),
        unless_dash(bytes),
        text(referer),
        text(user_agent),
        (!rest.is_empty()).then_some(rest.into()),
    ])
}
