//! Decodes Protobuf messages to JSON.
//!
//! The output differs from Protobuf's canonical JSON so that it suits SQL: fields keep their declared names, 64-bit
//! integers are numbers, and fields with default values are included.

use protox::prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage as _, Value,
};

use super::Schema;
use crate::decode::{JsonWriter, LogicalType, PathStep, read_size, time_from_ticks};

impl Schema {
    /// Decodes the message indexes and the message that follows them. Returns the type of the message.
    pub(crate) fn decode(
        &self,
        mut payload: &[u8],
        json: &mut JsonWriter<'_>,
    ) -> Result<MessageDescriptor, String> {
        let descriptor = self.read_message_indexes(&mut payload)?;
        let message = DynamicMessage::decode(descriptor.clone(), payload);
        write_message(&message.map_err(|error| error.to_string())?, json).map(|()| descriptor)
    }

    /// Reads the path to the message type: a count, the index of a top-level message, and the indexes of nested
    /// messages. The count 0 is short for the first top-level message.
    fn read_message_indexes(&self, payload: &mut &[u8]) -> Result<MessageDescriptor, String> {
        let count = read_size(payload)?;
        let first = if count == 0 { 0 } else { read_size(payload)? };
        let mut found = self.0.messages().nth(first);
        for _ in 1..count {
            let index = read_size(payload)?;
            found = found.and_then(|parent| parent.child_messages().nth(index));
        }
        let found = found.filter(|message| !message.is_map_entry());
        found.ok_or_else(|| "the schema has no message at the given indexes".to_owned())
    }
}

/// Returns the logical type at a path of a decoded message.
pub(crate) fn logical_type(root: &MessageDescriptor, path: &[PathStep<'_>]) -> Option<LogicalType> {
    let mut message = root.clone();
    for step in path {
        let PathStep::Field(name) = step else { continue };
        let field = if message.is_map_entry() {
            message.map_entry_value_field()
        } else {
            message.get_field_by_name(name)?
        };
        message = field.kind().as_message()?.clone();
    }
    match message.full_name() {
        "confluent.type.Decimal" => Some(LogicalType::Decimal),
        "google.type.Date" => Some(LogicalType::Date),
        "google.protobuf.Timestamp" => Some(LogicalType::Timestamp),
        _ => None,
    }
}

/// Writes a message. The Protobuf decoder has already limited the nesting depth.
fn write_message(message: &DynamicMessage, json: &mut JsonWriter<'_>) -> Result<(), String> {
    if let Some(written) = write_well_known(message, json) {
        return written;
    }
    json.raw('{');
    for field in message.descriptor().fields() {
        json.key(field.name());
        write_field(message, &field, json)?;
    }
    for (extension, value) in message.extensions() {
        json.key(extension.full_name());
        write_value(value, &extension.kind(), json)?;
    }
    json.raw('}');
    Ok(())
}

/// Writes a message that represents a single value, such as a timestamp. Returns `None` for any other message.
fn write_well_known(
    message: &DynamicMessage,
    json: &mut JsonWriter<'_>,
) -> Option<Result<(), String>> {
    let descriptor = message.descriptor();
    let field = |number| message.get_field_by_number(number);
    match (descriptor.package_name(), descriptor.name()) {
        ("google.protobuf", "Timestamp") => {
            let nanos = field(2)?.as_i32().filter(|it| (0..1_000_000_000).contains(it))?;
            let time = time_from_ticks(field(1)?.as_i64()?, 1)?
                + chrono::TimeDelta::nanoseconds(nanos.into());
            json.timestamp(time, "Z");
            Some(Ok(()))
        }
        ("google.type", "Date") => {
            // A birthday has the year 0, and stays an object.
            let year = field(1)?.as_i32().filter(|it| (1..=9999).contains(it))?;
            let [month, day] = [2, 3].map(|number| u32::try_from(field(number)?.as_i32()?).ok());
            json.raw(format_args!("\"{}\"", chrono::NaiveDate::from_ymd_opt(year, month?, day?)?));
            Some(Ok(()))
        }
        ("google.protobuf", "Value") => {
            let Some((field, value)) = message.fields().next().filter(|(it, _)| it.number() > 1)
            else {
                json.raw("null");
                return Some(Ok(()));
            };
            Some(write_value(value, &field.kind(), json))
        }
        (
            "google.protobuf",
            "Struct" | "ListValue" | "BoolValue" | "BytesValue" | "DoubleValue" | "FloatValue"
            | "Int32Value" | "Int64Value" | "StringValue" | "UInt32Value" | "UInt64Value",
        ) => Some(write_field(message, &descriptor.get_field(1)?, json)),
        ("confluent.type", "Decimal") => {
            Some(json.decimal(field(1)?.as_bytes()?, field(3)?.as_i32()?.into()))
        }
        _ => None,
    }
}

fn write_field(
    message: &DynamicMessage,
    field: &FieldDescriptor,
    json: &mut JsonWriter<'_>,
) -> Result<(), String> {
    if field.supports_presence() && !message.has_field(field) {
        json.raw("null");
        return Ok(());
    }
    write_value(&message.get_field(field), &field.kind(), json)
}

fn write_value(value: &Value, kind: &Kind, json: &mut JsonWriter<'_>) -> Result<(), String> {
    json.check_limits(0)?;
    match value {
        Value::Bool(truth) => json.raw(truth),
        Value::I32(number) => json.raw(number),
        Value::I64(number) => json.raw(number),
        Value::U32(number) => json.raw(number),
        Value::U64(number) => json.raw(number),
        Value::F32(number) => json.float(*number),
        Value::F64(number) => json.float(*number),
        Value::String(text) => json.string(text),
        Value::Bytes(bytes) => json.bytes(bytes),
        Value::EnumNumber(number) => match kind.as_enum().and_then(|it| it.get_value(*number)) {
            Some(known) => json.string(known.name()),
            None => json.string(&number.to_string()),
        },
        Value::Message(message) => write_message(message, json)?,
        Value::List(items) => {
            json.raw('[');
            for item in items {
                json.separate();
                write_value(item, kind, json)?;
            }
            json.raw(']');
        }
        Value::Map(entries) => {
            let entry = kind.as_message().expect("the type of a map field is its entry message");
            let kind = entry.map_entry_value_field().kind();
            let mut entries: Vec<_> = entries.iter().collect();
            entries.sort_unstable_by_key(|(key, _)| *key);
            json.raw('{');
            for (key, value) in entries {
                json.key(&key_text(key));
                write_value(value, &kind, json)?;
            }
            json.raw('}');
        }
    }
    Ok(())
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(truth) => truth.to_string(),
        MapKey::I32(number) => number.to_string(),
        MapKey::I64(number) => number.to_string(),
        MapKey::U32(number) => number.to_string(),
        MapKey::U64(number) => number.to_string(),
        MapKey::String(text) => text.clone(),
    }
}
