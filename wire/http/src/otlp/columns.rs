//! Writes the fields of OTLP messages as the members of a JSON object.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use pyralog_formats::hex::to_hex;
use pyralog_formats::limits::VALUE_BYTES_MAX;
use pyralog_formats::time_spec::write_rfc3339_ns;

use super::message::{DecodeResult, Encoded, Message};
use super::schema::{self, ColumnRule, Field, FieldType};
use crate::json_record::{json_number, json_text};
use crate::limits::VALUE_DEPTH_MAX;

/// The severity ranges. Each range has four numbers, and the first range starts at 1.
const SEVERITIES: [&str; 6] = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL"];

/// Part of a record: JSON object members, each followed by a comma.
///
/// Once the text exceeds the maximum record size, it stops growing and may be invalid. Its record is then rejected.
#[derive(Default)]
pub(super) struct Columns {
    text: Vec<u8>,
    /// The number of `AnyValue` messages that enclose the value being written.
    depth: usize,
}

impl Columns {
    pub(super) fn of(message: &Message<'_>) -> DecodeResult<Self> {
        let mut columns = Self::default();
        columns.push_message(message)?;
        Ok(columns)
    }

    /// Returns the `service` column, which is a copy of the resource attribute `service.name`.
    pub(super) fn service(resource_group: &Message<'_>) -> DecodeResult<Self> {
        let resource = resource_group.get(schema::RESOURCE).unwrap_or(Encoded::Bytes(&[]));
        let mut name = None;
        let resource = Message::parse(resource, schema::RESOURCE_FIELDS)?;
        resource.for_each(schema::RESOURCE_ATTRIBUTES, |pair| {
            let pair = Message::parse(pair, schema::KEY_VALUE)?;
            if let Some(Encoded::Bytes(b"service.name") | Encoded::Json(b"\"service.name\"")) =
                pair.get(schema::PAIR_KEY)
            {
                name = pair.get(schema::PAIR_VALUE);
            }
            Ok(())
        })?;
        let mut columns = Self::default();
        columns.write("\"service\":");
        columns.write_any(name.unwrap_or(Encoded::Bytes(&[])))?;
        columns.text.push(b',');
        Ok(columns)
    }

    /// Removes all columns, and keeps their memory for the next record.
    pub(super) fn cleared(&mut self) -> &mut Self {
        self.text.clear();
        self
    }

    pub(super) fn text(&self) -> &[u8] {
        &self.text
    }

    /// Adds a column whose value is already formatted as JSON.
    pub(super) fn push_literal(&mut self, column: &str, value: impl Display) {
        self.write(format_args!("\"{column}\":{value},"));
    }

    pub(super) fn push_time(&mut self, column: &str, time_ns: u64) {
        self.write_name(column);
        self.write_time(time_ns);
        self.text.push(b',');
    }

    /// Adds the columns of a message.
    pub(super) fn push_message(&mut self, message: &Message<'_>) -> DecodeResult {
        for field in message.fields {
            match (field.rule, message.get(field.number)) {
                (ColumnRule::Never, _)
                | (ColumnRule::IfPresent | ColumnRule::UnlessEmpty, None) => {}
                (_, value) => {
                    self.push_field(message, field, value.unwrap_or(default(field.kind)))?;
                }
            }
        }
        Ok(())
    }

    fn push_field(
        &mut self,
        message: &Message<'_>,
        field: &Field,
        value: Encoded<'_>,
    ) -> DecodeResult {
        let named = |problem| format!("{}: {problem}", field.name);
        match field.kind {
            FieldType::Inline(fields) => {
                return self.push_message(&Message::parse(value, fields).map_err(named)?);
            }
            // JSON has no NaN or infinity. A string in a numeric column would break aggregates over that column.
            FieldType::Double if !value.double().map_err(named)?.is_finite() => {
                self.write(format_args!("\"{0}\":null,\"{0}_text\":", field.column));
                self.write_double(value.double()?);
                self.text.push(b',');
                return Ok(());
            }
            _ => {}
        }
        let column_start = self.text.len();
        self.write_name(field.column);
        let value_start = self.text.len();
        match field.kind {
            FieldType::Attributes => self.write_pairs(message, field.number)?,
            FieldType::List(item) => self.write_list(message, field.number, *item)?,
            kind => self.write_value(kind, value).map_err(named)?,
        }
        match (&self.text[value_start..], field.rule, field.kind) {
            (b"\"\"" | b"{}" | b"[]" | b"0", ColumnRule::UnlessEmpty, _) => {
                self.text.truncate(column_start);
                return Ok(());
            }
            (b"\"\"" | b"{}", _, FieldType::Text | FieldType::Id | FieldType::Attributes) => {
                self.text.truncate(value_start);
                self.write_null();
            }
            _ => {}
        }
        self.text.push(b',');
        Ok(())
    }

    fn write_value(&mut self, kind: FieldType, value: Encoded<'_>) -> DecodeResult {
        match kind {
            FieldType::Text => self.write_text(value)?,
            FieldType::Bool => self.write(value.boolean()?),
            FieldType::Unsigned | FieldType::Fixed64 => {
                json_number(value.unsigned()?, &mut self.text);
            }
            FieldType::Signed => self.write(value.signed()?),
            FieldType::ZigZag => self.write(value.zigzag()?),
            FieldType::Double => self.write_double(value.double()?),
            FieldType::Time => self.write_time(value.unsigned()?),
            FieldType::Id => self.write_id(value)?,
            FieldType::Enum(names) => self.write_enum(names, value)?,
            FieldType::Severity => self.write(severity(value)?),
            FieldType::Any => self.write_any(value)?,
            FieldType::Object(fields) => {
                self.text.push(b'{');
                self.push_message(&Message::parse(value, fields)?)?;
                self.close(b'}');
            }
            FieldType::Attributes | FieldType::Inline(_) | FieldType::List(_) => {
                unreachable!("the schema has no list of {kind:?}")
            }
        }
        Ok(())
    }

    fn write_list(&mut self, message: &Message<'_>, number: u64, item: FieldType) -> DecodeResult {
        self.text.push(b'[');
        message.for_each(number, |value| {
            if self.text.len() <= VALUE_BYTES_MAX {
                self.write_value(item, value)?;
                self.text.push(b',');
            }
            Ok(())
        })?;
        self.close(b']');
        Ok(())
    }

    /// Writes a list of `KeyValue` messages as an object.
    fn write_pairs(&mut self, message: &Message<'_>, number: u64) -> DecodeResult {
        self.text.push(b'{');
        message.for_each(number, |pair| {
            if self.text.len() <= VALUE_BYTES_MAX {
                let pair = Message::parse(pair, schema::KEY_VALUE)?;
                self.write_text(pair.get(schema::PAIR_KEY).unwrap_or(Encoded::Bytes(&[])))?;
                self.text.push(b':');
                self.write_any(pair.get(schema::PAIR_VALUE).unwrap_or(Encoded::Bytes(&[])))?;
                self.text.push(b',');
            }
            Ok(())
        })?;
        self.close(b'}');
        Ok(())
    }

    fn write_any(&mut self, value: Encoded<'_>) -> DecodeResult {
        if self.depth > VALUE_DEPTH_MAX {
            return Err(format!("a value is nested more than {VALUE_DEPTH_MAX} levels deep"));
        }
        let any = Message::parse(value, schema::ANY_VALUE)?;
        let mut present = any.fields.iter().filter_map(|it| Some((it.name, any.get(it.number)?)));
        let list = |value| Message::parse(value, schema::VALUE_LIST);
        self.depth += 1;
        match (present.next(), present.next()) {
            (None, _) => self.write_null(),
            (_, Some(_)) => return Err("a value has more than one type".to_owned()),
            (Some(("stringValue", value)), _) => self.write_text(value)?,
            (Some(("boolValue", value)), _) => self.write(value.boolean()?),
            (Some(("intValue", value)), _) => self.write(value.signed()?),
            (Some(("doubleValue", value)), _) => self.write_double(value.double()?),
            (Some(("arrayValue", value)), _) => {
                self.write_list(&list(value)?, schema::VALUES, FieldType::Any)?;
            }
            (Some(("kvlistValue", value)), _) => self.write_pairs(&list(value)?, schema::VALUES)?,
            (Some((_, value)), _) => self.write_base64(value)?,
        }
        self.depth -= 1;
        Ok(())
    }

    /// Writes a string. Invalid UTF-8 is replaced, because rejecting the request would lose all of its records.
    fn write_text(&mut self, value: Encoded<'_>) -> DecodeResult {
        match value {
            Encoded::Bytes(text) => {
                // The strict check is several times as fast.
                let text = bounded(text);
                let text = str::from_utf8(text)
                    .map_or_else(|_| String::from_utf8_lossy(text), Cow::Borrowed);
                json_text(&text, &mut self.text);
            }
            Encoded::Json(text @ [b'"', ..]) => self.text.extend_from_slice(bounded(text)),
            _ => return Err("expected a string".to_owned()),
        }
        Ok(())
    }

    fn write_base64(&mut self, value: Encoded<'_>) -> DecodeResult {
        let text = if let Encoded::Bytes(bytes) = value {
            STANDARD.encode(bounded(bytes))
        } else {
            // JSON may use the standard or the URL-safe alphabet, with or without padding.
            let text = json_string(value)?.replace('-', "+").replace('_', "/");
            let bytes = STANDARD_NO_PAD.decode(text.trim_end_matches('='));
            STANDARD.encode(bounded(&bytes.map_err(|_| "expected base64")?))
        };
        self.write(format_args!("\"{text}\""));
        Ok(())
    }

    fn write_id(&mut self, value: Encoded<'_>) -> DecodeResult {
        self.text.push(b'"');
        if let Encoded::Bytes(bytes) = value {
            self.text.extend_from_slice(to_hex(bounded(bytes)).as_bytes());
        } else {
            let text = json_string(value)?.to_ascii_lowercase();
            if !text.len().is_multiple_of(2) || !text.bytes().all(|it| it.is_ascii_hexdigit()) {
                return Err("expected hexadecimal digits; OTLP ids are not base64".to_owned());
            }
            self.text.extend_from_slice(bounded(text.as_bytes()));
        }
        self.text.push(b'"');
        Ok(())
    }

    /// Writes the name of an enumeration value, or its number as a string if the value is from a newer protocol.
    fn write_enum(&mut self, names: &[&str], value: Encoded<'_>) -> DecodeResult {
        let name = match value.signed() {
            Ok(number) => {
                let name = usize::try_from(number).ok().and_then(|index| names.get(index));
                name.map_or_else(|| number.to_string(), |name| (*name).to_owned())
            }
            Err(problem) => {
                let name = last_word(value)?.to_ascii_lowercase();
                names.contains(&&*name).then_some(name).ok_or(problem)?
            }
        };
        self.write(format_args!("\"{name}\""));
        Ok(())
    }

    fn write_double(&mut self, value: f64) {
        match value {
            f64::INFINITY => self.write("\"Infinity\""),
            f64::NEG_INFINITY => self.write("\"-Infinity\""),
            _ if value.is_nan() => self.write("\"NaN\""),
            _ => self.write(format_args!("{value:?}")),
        }
    }

    /// Writes a time with nine fractional digits, so that text order equals time order. Zero means unknown.
    fn write_time(&mut self, time_ns: u64) {
        if time_ns == 0 {
            return self.write_null();
        }
        self.text.push(b'"');
        write_rfc3339_ns(time_ns, &mut self.text);
        self.text.push(b'"');
    }

    fn write_name(&mut self, column: &str) {
        self.text.push(b'"');
        self.text.extend_from_slice(column.as_bytes());
        self.text.extend_from_slice(b"\":");
    }

    fn write_null(&mut self) {
        self.text.extend_from_slice(b"null");
    }

    fn write(&mut self, value: impl Display) {
        write!(self.text, "{value}").expect("writing to a vector cannot fail");
    }

    /// Ends an object or a list, and removes the comma after its last member.
    fn close(&mut self, bracket: u8) {
        self.text.pop_if(|last| *last == b',');
        self.text.push(bracket);
    }
}

/// Returns the value that Protobuf assumes for an absent field.
fn default(kind: FieldType) -> Encoded<'static> {
    match kind {
        FieldType::Double => Encoded::Fixed64(0),
        FieldType::Text | FieldType::Id | FieldType::Any => Encoded::Bytes(&[]),
        FieldType::Object(_) | FieldType::Inline(_) => Encoded::Json(b"null"),
        _ => Encoded::Integer(0),
    }
}

/// Truncates a value that cannot fit in a record. The result is still too large, so the record is rejected.
fn bounded(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(VALUE_BYTES_MAX)]
}

fn json_string(value: Encoded<'_>) -> DecodeResult<String> {
    let text = value.json_scalar().filter(|_| matches!(value, Encoded::Json([b'"', ..])));
    text.map(String::from).ok_or_else(|| "expected a string".to_owned())
}

/// Returns the last word of the name of an enumeration value, such as `SERVER` for `SPAN_KIND_SERVER`.
fn last_word(value: Encoded<'_>) -> DecodeResult<String> {
    Ok(json_string(value)?.rsplit('_').next().unwrap_or_default().to_owned())
}

/// Returns a severity number, which JSON may also give by a name such as `SEVERITY_NUMBER_WARN2`.
fn severity(value: Encoded<'_>) -> DecodeResult<i64> {
    value.signed().or_else(|problem| {
        let word = last_word(value)?;
        let names =
            SEVERITIES.iter().flat_map(|range| ["", "2", "3", "4"].map(|it| [*range, it].concat()));
        let mut numbered = (0..).zip(["UNSPECIFIED".to_owned()].into_iter().chain(names));
        numbered.find(|(_, name)| *name == word).map(|(number, _)| number).ok_or(problem)
    })
}
