//! Converts between Batuta's values and those of SQL, and between their errors.

use datafusion::arrow::array::{ArrayRef, RecordBatch};
use pyralog_batuta::{Error, ErrorKind, Host, Map, Meter, Result, Task, Value};
use pyralog_engine::failure::{Failure, Status};
use pyralog_values::column::Reader;
use pyralog_values::json::Style;
use pyralog_values::{Datum, Environment, Type};

/// Returns the rows of a batch as maps from column names to values.
pub(crate) fn rows(batch: &RecordBatch, meter: &mut Meter) -> Result<Vec<Value>> {
    let mut rows = vec![Map::default(); batch.num_rows()];
    let columns = batch.schema_ref().fields().iter().zip(batch.columns());
    for (index, (field, array)) in columns.enumerate() {
        let name = Value::keyword(field.name());
        for (row, value) in rows.iter_mut().zip(column(
            &Type::of_field(field),
            array,
            &Environment::of_schema(batch.schema_ref()),
            meter,
        )?) {
            row.insert(name.clone(), value, meter)?;
            if row.len() == index {
                return Err(host_error(format!("the result has two columns named {name}")));
            }
        }
    }
    Ok(rows.into_iter().map(Value::Map).collect())
}

/// Returns the values of a column. Decimals stay exact, JSON is parsed, and the types that Batuta lacks become strings.
pub(crate) fn column(
    sql_type: &Type,
    array: &ArrayRef,
    environment: &Environment,
    meter: &mut Meter,
) -> Result<Vec<Value>> {
    let reader = Reader::new(sql_type, array);
    let value = |row| match reader.get(row) {
        Datum::Null => Ok(Value::Nil),
        Datum::Float(float) => Ok(float.into()),
        Datum::Numeric(number) if number.is_finite() => {
            Value::from_decimal(&number.to_string(), meter)
        }
        Datum::Numeric(number) => Ok(number.to_f64().into()),
        Datum::Text(json) if is_document(sql_type) => document(&json, meter),
        bytes if *sql_type == Type::Bytea => {
            Ok(pyralog_values::text::to_string(sql_type, &bytes, environment).into())
        }
        other => {
            let mut json = String::new();
            pyralog_values::json::write(sql_type, &other, environment, Style::Result, &mut json);
            Ok(Value::from_json(&json, meter)?.with_source(&json))
        }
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
pub(crate) fn is_document(sql_type: &Type) -> bool {
    matches!(sql_type, Type::Json | Type::Jsonb)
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
