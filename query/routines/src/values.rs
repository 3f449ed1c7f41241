//! Converts between Batuta's values and those of SQL, and between their errors.

use datafusion::arrow::array::{Array, RecordBatch};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::arrow::json::writer::make_encoder;
use pyralog_batuta::{Error, ErrorKind, Host, Map, Meter, Result, Task, Value};
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::{JsonEncoders, padded};
use pyralog_tables::{JSONB, is_json};
use serde_json::value::{RawValue, to_raw_value};

/// Returns the rows of a batch as maps from column names to values.
pub(crate) fn rows(batch: &RecordBatch, meter: &mut Meter) -> Result<Vec<Value>> {
    let mut rows = vec![Map::default(); batch.num_rows()];
    let columns = batch.schema_ref().fields().iter().zip(batch.columns());
    for (index, (field, array)) in columns.enumerate() {
        let name = Value::keyword(field.name());
        for (row, value) in rows.iter_mut().zip(column(field, array, meter)?) {
            row.insert(name.clone(), value, meter)?;
            if row.len() == index {
                return Err(host_error(format!("the result has two columns named {name}")));
            }
        }
    }
    Ok(rows.into_iter().map(Value::Map).collect())
}

/// Returns the values of a column. Decimals stay exact, JSON is parsed, and the types that Batuta lacks become strings.
pub(crate) fn column(field: &FieldRef, array: &dyn Array, meter: &mut Meter) -> Result<Vec<Value>> {
    use DataType::{Binary, BinaryView, LargeBinary};
    let options = JsonEncoders::options().with_explicit_nulls(true);
    let mut encoder = make_encoder(field, array, &options).map_err(host_error)?;
    let (data_type, mut json) = (padded::value_type(field.data_type()), Vec::new());
    let is_document = is_document(field);
    let value = |row| {
        if encoder.is_null(row) {
            return Ok(Value::Nil);
        }
        json.clear();
        encoder.encode(row, &mut json);
        let text = String::from_utf8_lossy(&json);
        if data_type.is_decimal() {
            return Value::from_decimal(&text, meter);
        }
        if data_type.is_floating() {
            // NaN and the infinities are strings.
            let digits = text.trim_matches('"');
            let float = match data_type {
                // The double with the same digits is another number, and would not find its row.
                DataType::Float32 => digits.parse::<f32>().map(f64::from),
                _ => digits.parse(),
            };
            return Ok(float.unwrap_or(f64::NAN).into());
        }
        Ok(match Value::from_json(&text, meter)? {
            Value::String(text) if is_document => match document(&text, meter) {
                // A file can have other strings of the Arrow type that tables use for `jsonb`.
                Err(error) if error.kind() == ErrorKind::Syntax && !is_json(field) => {
                    Value::String(text)
                }
                document => document?,
            },
            Value::String(hex) if matches!(data_type, Binary | LargeBinary | BinaryView) => {
                format!("\\x{hex}").into()
            }
            other => other.with_source(&text),
        })
    };
    (0..array.len()).map(value).collect()
}

/// Parses a JSON document. Its fractions are decimals, because they are `numeric` in SQL.
fn document(text: &str, meter: &mut Meter) -> Result<Value> {
    Value::from_json_with_decimals(text, meter).map(|it| as_document(it, text))
}

/// Completes a value that is a whole document with this text. Its `null` must differ from a missing document.
pub(crate) fn as_document(value: Value, text: &str) -> Value {
    match value {
        Value::Nil => Value::keyword(Value::JSON_NULL),
        value => value.with_source(text),
    }
}

pub(crate) fn is_json_null(value: &Value) -> bool {
    matches!(value, Value::Keyword(name) if **name == *Value::JSON_NULL)
}

/// Returns whether a column has JSON documents.
pub(crate) fn is_document(field: &Field) -> bool {
    is_json(field) || *padded::value_type(field.data_type()) == JSONB
}

/// Returns the text from which SQL reads a value, or `None` for `nil`. The text of a collection is JSON. As a document, even a string
/// or a number is written as JSON text.
pub(crate) fn text(value: &Value, is_document: bool, meter: &mut Meter) -> Result<Option<String>> {
    Ok(match value {
        Value::Nil => None,
        _ if is_document => Some(json(value, meter)?),
        _ if is_json_null(value) => None,
        Value::String(text) | Value::Keyword(text) => Some(text.to_string()),
        Value::Symbol(symbol) => Some(symbol.text.to_string()),
        Value::Char(letter) => Some(letter.get().to_string()),
        _ => Some(json(value, meter)?),
    })
}

/// Returns a value as the argument of a statement.
pub(crate) fn argument(
    value: &Value,
    is_document: bool,
    meter: &mut Meter,
) -> Result<Box<RawValue>> {
    use Value::{False, Float, Int, Rational, True};
    match (text(value, is_document, meter)?, value) {
        (Some(text), Int(_) | Float(_) | Rational(_) | True | False) if !is_document => {
            RawValue::from_string(text)
        }
        (text, _) => to_raw_value(&text),
    }
    .map_err(host_error)
}

pub(crate) fn json(value: &Value, meter: &mut Meter) -> Result<String> {
    let mut json = String::new();
    value.write_json(&mut json, meter).map(|()| json)
}

/// Returns the entry of a map under a keyword.
pub(crate) fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Map(map) = map else { return None };
    let is_key = |key: &Value| matches!(key, Value::Keyword(it) if **it == *name);
    map.entries().find(|(key, _)| is_key(key)).map(|it| it.1)
}

/// Returns the reason of an error value.
fn reason(value: &Value) -> Option<&Value> {
    let is_single = matches!(value, Value::Map(map) if map.len() == 1);
    is_single.then(|| field(value, "error")).flatten()
}

/// Turns an error value into a stop of the program, so that the caller's transaction fails.
pub(crate) fn unless_error(value: Value) -> Result<Value> {
    match reason(&value) {
        Some(Value::String(text)) => Err(Error::new(ErrorKind::Panic, text.to_string())),
        Some(reason) => Err(Error::new(ErrorKind::Panic, reason.to_string())),
        None => Ok(value),
    }
}

/// Calls a function, and fails if it returns an error value. One that equals an argument, as `{"error": "disk full"}` can, is data.
pub(crate) fn call_on_data<Arguments: AsRef<[Value]> + IntoIterator<Item = Value>>(
    task: &mut Task,
    function: &Value,
    arguments: Arguments,
    host: &mut dyn Host,
) -> Result<Value> {
    let shown = |it: &Value| reason(it).map(ToString::to_string);
    let lookalikes: Vec<_> = arguments.as_ref().iter().filter_map(shown).collect();
    let result = task.call(function, arguments, host)?;
    if shown(&result).is_some_and(|it| lookalikes.contains(&it)) {
        Ok(result)
    } else {
        unless_error(result)
    }
}

pub(crate) fn host_error(cause: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Host, cause.to_string())
}

/// Converts the error of a program. The message has the position but not the source, which the caller may not be allowed to read.
#[expect(clippy::needless_pass_by_value, reason = "it is the argument of `map_err`")]
pub(crate) fn failure(error: Error) -> Failure {
    use ErrorKind::{Compile, Depth, Incomplete, Memory, Steps, Syntax, Time};
    let (status, code) = match error.kind() {
        Incomplete | Syntax | Compile => (Status::Usage, "42601"),
        Steps | Memory | Depth | Time => (Status::Failure, "54000"),
        _ => (Status::Failure, "P0001"),
    };
    located(Failure::new(status, error.message()).with_sqlstate(code), &error)
}

/// Adds the position at which a program has stopped.
pub(crate) fn located(failure: Failure, error: &Error) -> Failure {
    match error.location() {
        Some(location) => failure.within(&location.to_string()),
        None => failure,
    }
}
