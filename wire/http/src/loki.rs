//! Converts a request of Loki's push API to JSON records with the fields `time`, `labels`, `line`, `metadata` and `tenant`.

use pyralog_formats::limits::VALUE_BYTES_MAX;
use pyralog_formats::time_spec::write_rfc3339_ns;

use crate::api_error::ApiError;
use crate::body::check_converted_size;
use crate::json_line::{next_value, unquoted, validate_json};
use crate::json_record::json_text;
use crate::otlp::{Encoded, read_field};

/// The records of a request.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    /// One JSON object per line.
    pub(crate) lines: Vec<u8>,
    /// The last member of each record, with its comma, if the request names a tenant.
    tenant: Vec<u8>,
    count: u64,
    rejected: u64,
    /// The number and the problem of the first rejected entry.
    first_rejected: Option<(u64, &'static str)>,
}

/// An entry whose line and metadata are JSON text.
struct Entry<'a> {
    time_ns: u64,
    line: &'a [u8],
    metadata: &'a [u8],
}

impl Entries {
    fn new(tenant: Option<&str>) -> Self {
        let mut entries = Self::default();
        if let Some(name) = tenant {
            entries.tenant.extend(b",\"tenant\":");
            json_text(name, &mut entries.tenant);
        }
        entries
    }

    /// Converts `{"streams": [{"stream": LABELS, "values": [[TIME, LINE, METADATA], …]}, …]}`.
    pub(crate) fn of_json(mut body: Vec<u8>, tenant: Option<&str>) -> Result<Self, ApiError> {
        str::from_utf8(&body).map_err(|error| invalid(&error))?;
        validate_json(&body).map_err(|_| invalid(&"the body is not JSON"))?;
        // A line break in valid JSON is white space.
        body.retain(|it| !matches!(it, b'\n' | b'\r'));
        let mut entries = Self::new(tenant);
        for stream in member(body.trim_ascii(), "streams")
            .and_then(items)
            .ok_or_else(|| invalid(&"expected a list `streams`"))?
        {
            let labels = member(stream, "stream").filter(|it| it.starts_with(b"{"));
            for value in member(stream, "values")
                .and_then(items)
                .ok_or_else(|| invalid(&"expected a list `values`"))?
            {
                entries.push(labels, json_entry(value))?;
            }
        }
        Ok(entries)
    }

    /// Converts an uncompressed `PushRequest`.
    pub(crate) fn of_protobuf(body: &[u8], tenant: Option<&str>) -> Result<Self, ApiError> {
        let (mut entries, mut line, mut metadata) = (Self::new(tenant), Vec::new(), Vec::new());
        for stream in repeated(body, 1) {
            let stream = stream?;
            let labels = labels_as_json(&String::from_utf8_lossy(last(stream, 1)?));
            for entry in repeated(stream, 2) {
                let entry = entry?;
                line.clear();
                json_text(&String::from_utf8_lossy(last(entry, 2)?), &mut line);
                metadata.clear();
                for pair in repeated(entry, 3) {
                    let pair = pair?;
                    push_member(
                        &String::from_utf8_lossy(last(pair, 1)?),
                        &String::from_utf8_lossy(last(pair, 2)?),
                        &mut metadata,
                    );
                }
                metadata.extend((!metadata.is_empty()).then_some(b'}'));
                let entry = nanoseconds(last(entry, 1)?).map(|time_ns| Entry {
                    time_ns,
                    line: &line,
                    metadata: &metadata,
                });
                entries.push(labels.as_deref(), entry)?;
            }
        }
        Ok(entries)
    }

    fn push(&mut self, labels: Option<&[u8]>, entry: Option<Entry<'_>>) -> Result<(), ApiError> {
        self.count += 1;
        let problem = match (labels, entry) {
            (None, _) => "the labels of its stream are invalid",
            (_, None) => {
                "expected nanoseconds since 1970, a line of text, and optionally an object"
            }
            (Some(labels), Some(it))
                if labels.len() + it.line.len() + it.metadata.len() + self.tenant.len() + 100
                    > VALUE_BYTES_MAX =>
            {
                "it exceeds 4 MiB as JSON"
            }
            (Some(labels), Some(Entry { time_ns, line, metadata })) => {
                self.lines.extend_from_slice(b"{\"time\":\"");
                write_rfc3339_ns(time_ns, &mut self.lines);
                let before_metadata: &[u8] =
                    if metadata.is_empty() { b"" } else { b",\"metadata\":" };
                for part in [
                    b"\",\"labels\":",
                    labels,
                    b",\"line\":",
                    line,
                    before_metadata,
                    metadata,
                    &self.tenant,
                    b"}\n",
                ] {
                    self.lines.extend_from_slice(part);
                }
                return check_converted_size(&self.lines);
            }
        };
        self.rejected += 1;
        self.first_rejected.get_or_insert((self.count, problem));
        Ok(())
    }

    /// Returns the error that reports the rejected entries, if there are any. As in Loki, the others are stored.
    pub(crate) fn rejection(&self) -> Option<ApiError> {
        let (Self { count, rejected, .. }, (first, problem)) = (self, self.first_rejected?);
        Some(ApiError::invalid(format!(
            "{rejected} of {count} entries were rejected, and the others were appended; entry {first}: {problem}"
        )))
    }
}

fn invalid(problem: &dyn std::fmt::Display) -> ApiError {
    ApiError::invalid(format!("invalid push request: {problem}"))
}

fn items(list: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    let mut rest = list.strip_prefix(b"[")?;
    Some(std::iter::from_fn(move || next_value(&mut rest)))
}

fn member<'a>(object: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let mut rest = object.strip_prefix(b"{")?;
    let mut members = std::iter::from_fn(|| next_value(&mut rest).zip(next_value(&mut rest)));
    members.find(|it| unquoted(it.0).is_ok_and(|it| *it == *name.as_bytes())).map(|it| it.1)
}

fn json_entry(value: &[u8]) -> Option<Entry<'_>> {
    let mut parts = items(value)?;
    let time_ns = str::from_utf8(parts.next()?)
        .ok()?
        .trim_matches('"')
        .parse::<i64>()
        .ok()?
        .try_into()
        .ok()?;
    let (line, metadata) =
        (parts.next()?, parts.next().filter(|it| *it != b"{}").unwrap_or_default());
    let is_valid = line.starts_with(b"\"")
        && metadata.first().is_none_or(|it| *it == b'{')
        && parts.next().is_none();
    is_valid.then_some(Entry { time_ns, line, metadata })
}

/// Returns the values of a length-delimited field of a message.
fn repeated(mut message: &[u8], number: u64) -> impl Iterator<Item = Result<&[u8], ApiError>> {
    std::iter::from_fn(move || {
        while !message.is_empty() {
            match read_field(&mut message) {
                Ok((own, Encoded::Bytes(value))) if own == number => return Some(Ok(value)),
                Ok(_) => {}
                Err(problem) => return Some(Err(invalid(&problem))),
            }
        }
        None
    })
}

fn last(message: &[u8], number: u64) -> Result<&[u8], ApiError> {
    repeated(message, number).try_fold(&[][..], |_, value| value)
}

/// Reads a `google.protobuf.Timestamp`.
fn nanoseconds(mut message: &[u8]) -> Option<u64> {
    let [mut seconds, mut nanoseconds] = [0_u64; 2];
    while !message.is_empty() {
        match read_field(&mut message).ok()? {
            (1, Encoded::Integer(it)) => seconds = it,
            (2, Encoded::Integer(it)) => nanoseconds = it,
            _ => {}
        }
    }
    seconds
        .checked_mul(1_000_000_000)?
        .checked_add(nanoseconds)
        .filter(|it| i64::try_from(*it).is_ok())
}

/// Adds a member to an object that is still open, or starts one.
fn push_member(name: &str, value: &str, object: &mut Vec<u8>) {
    object.push(if object.is_empty() { b'{' } else { b',' });
    json_text(name, object);
    object.push(b':');
    json_text(value, object);
}

/// Converts labels such as `{job="web", level="warn"}`.
fn labels_as_json(text: &str) -> Option<Vec<u8>> {
    let (mut rest, mut object) =
        (text.trim().strip_prefix('{')?.strip_suffix('}')?.trim(), Vec::new());
    while !rest.is_empty() {
        let name = if rest.starts_with('"') {
            go_string(&mut rest)?
        } else {
            let name;
            (name, rest) = rest.split_at(rest.find('=')?);
            name.trim_end().to_owned()
        };
        rest = rest.trim_start().strip_prefix('=')?.trim_start();
        push_member(&name, &go_string(&mut rest)?, &mut object);
        rest = rest.trim_start_matches([',', ' ']);
    }
    object.extend(if object.is_empty() { &b"{}"[..] } else { b"}" });
    Some(object)
}

/// Consumes a string with the quotes and escapes of Go.
fn go_string(rest: &mut &str) -> Option<String> {
    let (mut text, mut bytes) = (rest.strip_prefix('"')?, Vec::new());
    loop {
        let (plain, special) = text.split_at(text.find(['"', '\\'])?);
        bytes.extend_from_slice(plain.as_bytes());
        if let Some(after) = special.strip_prefix('"') {
            *rest = after;
            return Some(String::from_utf8_lossy(&bytes).into_owned());
        }
        let letter = *special.as_bytes().get(1)?;
        let digits = b"xuU".iter().position(|it| *it == letter).map_or(0, |at| 2 << at);
        let number = u32::from_str_radix(special.get(2..2 + digits)?, 16).ok();
        match letter {
            b'x' => bytes.push(number?.try_into().ok()?),
            b'u' | b'U' => bytes.extend(char::from_u32(number?)?.encode_utf8(&mut [0; 4]).bytes()),
            _ => bytes.push(
                b"\x07\x08\x0c\n\r\t\x0b\"\\"
                    [b"abfnrtv\"\\".iter().position(|it| *it == letter)?],
            ),
        }
        text = &special[2 + digits..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(entries: &Entries) -> &str {
        str::from_utf8(&entries.lines).unwrap()
    }

    fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
        [&[number << 3 | 2, bytes.len().try_into().unwrap()], bytes].concat()
    }

    fn request(labels: &str) -> Vec<u8> {
        let metadata = field(3, &[field(1, b"trace"), field(2, b"7")].concat());
        let entry = [field(1, &[8, 1, 16, 5]), field(2, b"a\n\xff"), metadata].concat();
        field(1, &[field(1, labels.as_bytes()), field(2, &entry)].concat())
    }

    #[test]
    fn both_encodings_give_the_same_record() {
        let json = "{\"streams\":\n[{\"values\":[[\"1000000005\",\"a\\n\u{fffd}\",{\"trace\":\"7\"}]],\"stream\":{\"job\":\n\"web\"}}]}";
        let expected = "{\"time\":\"1970-01-01T00:00:01.000000005Z\",\"labels\":{\"job\":\"web\"},\"line\":\"a\\n\u{fffd}\",\"metadata\":{\"trace\":\"7\"}}\n";
        assert_eq!(text(&Entries::of_json(json.into(), None).unwrap()), expected);
        assert_eq!(text(&Entries::of_protobuf(&request("{job=\"web\"}"), None).unwrap()), expected);
    }

    #[test]
    fn labels_have_the_escapes_of_go() {
        let json = |labels| labels_as_json(labels).map(|it| String::from_utf8(it).unwrap());
        assert_eq!(
            json(r#"{a="\"\\\n\x41\u00e4\U0001f600", "b.c" = "}",}"#).unwrap(),
            r#"{"a":"\"\\\nAä😀","b.c":"}"}"#
        );
        assert_eq!(json("{}").unwrap(), "{}");
        for invalid in
            ["", "{a}", "{a=b}", "{a=\"b}", r#"{a="\q"}"#, r#"{a="\ä"}"#, r#"{a="\u12"}"#]
        {
            assert_eq!(json(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn an_invalid_entry_costs_only_itself() {
        let json = r#"{"streams":[{"stream":{},"values":[["1","a"],["soon","b"],["2",3],["3","c"]]},{"values":[["4","d"]]}]}"#;
        let entries = Entries::of_json(json.into(), None).unwrap();
        assert_eq!(text(&entries).lines().count(), 2);
        let error = entries.rejection().unwrap();
        assert!(
            error.message().starts_with(
                "3 of 5 entries were rejected, and the others were appended; entry 2:"
            ),
            "{error:?}"
        );
    }

    #[test]
    fn any_change_of_a_request_gives_valid_records_or_an_error() {
        let (request, mut rng) =
            (request(r#"{job="w\x65b", b="\u00e4"}"#), fastrand::Rng::with_seed(1));
        for _ in 0..5000 {
            let mut changed = request.clone();
            changed[rng.usize(..request.len())] = rng.u8(..);
            let entries = Entries::of_protobuf(&changed, Some("a\"")).unwrap_or_default();
            assert!(
                text(&entries).lines().all(|it| validate_json(it.as_bytes()).is_ok()),
                "{changed:?}"
            );
        }
    }
}
