//! The SQL functions `parse_logfmt`, `parse_syslog` and `parse_access_log`, which return null for any other line.
//!
//! A parser returns its fields as text, and this module converts them to the types of the result.

mod access;
mod logfmt;
mod syslog;

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, AsArray, MapBuilder, MapFieldNames, StringArray, StringBuilder, StructArray,
};
use datafusion::arrow::buffer::NullBuffer;
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, Fields, TimeUnit, TimestampMicrosecondType};
use datafusion::common::config::ConfigOptions;
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::sql::sqlparser::ast::{AccessExpr, Expr, Subscript, Value, VisitorMut};

use crate::computed::counted;
use crate::rules::in_zone;
use crate::schema::headers_type;

/// The fields of a parsed line as text, in the order of the format's field list. Times are microseconds since 1970.
type ParsedFields<'a> = Vec<Option<Cow<'a, str>>>;

/// The entries of a map.
type Pairs<'a> = Vec<(Cow<'a, str>, Cow<'a, str>)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum LineFormat {
    Logfmt,
    Syslog,
    AccessLog,
}

#[derive(Clone, Copy)]
enum FieldType {
    Text,
    Integer,
    Time,
    /// A map, which the function extracts from the field's text.
    Map(fn(&str) -> Option<Pairs<'_>>),
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ParseFunction {
    format: LineFormat,
    /// The time zone of the session.
    zone: Arc<str>,
    signature: Signature,
}

/// Rewrites `f(x).name` to `f(x)['name']`, because `DataFusion` cannot plan a dot after a function call or a subscript.
pub(crate) struct QuoteFieldsOfCalls;

impl VisitorMut for QuoteFieldsOfCalls {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::CompoundFieldAccess { root, access_chain } = expr {
            let is_call = matches!(**root, Expr::Function(_) | Expr::Nested(_));
            let is_name = |it: &&mut AccessExpr| !is_call && matches!(it, AccessExpr::Dot(_));
            for access in access_chain.iter_mut().skip_while(is_name) {
                if let AccessExpr::Dot(Expr::Identifier(field)) = access {
                    let index = Expr::value(Value::SingleQuotedString(field.value.clone()));
                    *access = AccessExpr::Subscript(Subscript::Index { index });
                }
            }
        }
        ControlFlow::Continue(())
    }
}

/// Returns the functions, for registration in a session.
pub(crate) fn functions() -> [ScalarUDF; 3] {
    [LineFormat::Logfmt, LineFormat::Syslog, LineFormat::AccessLog].map(|format| {
        let signature = Signature::variadic_any(Volatility::Immutable);
        ParseFunction { format, zone: "UTC".into(), signature }.into()
    })
}

impl ParseFunction {
    /// Returns the fields of the result, or `None` if the result is a map.
    fn fields(&self) -> Option<&'static [(&'static str, FieldType)]> {
        match self.format {
            LineFormat::Logfmt => None,
            LineFormat::Syslog => Some(&syslog::FIELDS),
            LineFormat::AccessLog => Some(&access::FIELDS),
        }
    }

    fn compute(&self, call: &ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arguments = ColumnarValue::values_to_arrays(&call.args)?;
        let bytes = cast(&arguments[0], &DataType::BinaryView)?;
        let line = |bytes| String::from_utf8_lossy(<[u8]>::trim_ascii(bytes));
        let lines: Vec<_> = bytes.as_binary_view().iter().map(|it| it.map(line)).collect();
        let lines = lines.iter().map(Option::as_deref);
        let Some(fields) = self.fields() else {
            return map_array(lines.map(|line| logfmt::parse(line?))).map(ColumnarValue::Array);
        };
        let received = arguments.get(1).map(|times| cast(times, &time_type())).transpose()?;
        let received = received.as_ref().map(AsArray::as_primitive::<TimestampMicrosecondType>);
        let mut received = received.into_iter().flatten();
        let rows = lines.map(|line| match (self.format, received.next().flatten()) {
            (LineFormat::Syslog, received) => syslog::parse(line?, received),
            _ => access::parse(line?),
        });
        let parsed = struct_array(fields, &rows.collect::<Vec<_>>())?;
        Ok(ColumnarValue::Array(cast(&parsed, call.return_type())?))
    }
}

impl ScalarUDFImpl for ParseFunction {
    fn name(&self) -> &str {
        match self.format {
            LineFormat::Logfmt => "parse_logfmt",
            LineFormat::Syslog => "parse_syslog",
            LineFormat::AccessLog => "parse_access_log",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        let is_line = |line: &DataType| line.is_string() || line.is_binary() || line.is_null();
        match (arguments, self.format) {
            ([line], _) if is_line(line) => {}
            ([line, time], LineFormat::Syslog) if is_line(line) && !time.is_numeric() => {}
            _ => return plan_err!("{} takes a line of text", self.name()),
        }
        let Some(fields) = self.fields() else { return Ok(map_type()) };
        Ok(in_zone(&DataType::Struct(arrow_fields(fields)), &self.zone))
    }

    fn with_updated_config(&self, options: &ConfigOptions) -> Option<ScalarUDF> {
        let zone = options.execution.time_zone.as_deref()?.into();
        Some(Self { format: self.format, zone, signature: self.signature.clone() }.into())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        counted(self, call, &|call| self.compute(&call))
    }
}

fn time_type() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}

fn map_type() -> DataType {
    headers_type(false)
}

fn arrow_fields(fields: &[(&str, FieldType)]) -> Fields {
    let data_type = |field_type| match field_type {
        FieldType::Text => DataType::Utf8,
        FieldType::Integer => DataType::Int64,
        FieldType::Time => time_type(),
        FieldType::Map(_) => map_type(),
    };
    fields.iter().map(|(name, kind)| Field::new(*name, data_type(*kind), true)).collect()
}

fn struct_array(
    fields: &[(&str, FieldType)],
    rows: &[Option<ParsedFields<'_>>],
) -> Result<ArrayRef> {
    let columns = fields.iter().enumerate().map(|(index, (_, field_type))| {
        let texts = || rows.iter().map(move |row| row.as_ref()?[index].as_deref());
        let integers = || cast(&texts().collect::<StringArray>(), &DataType::Int64);
        Ok(match field_type {
            FieldType::Text => Arc::new(texts().collect::<StringArray>()) as ArrayRef,
            FieldType::Integer => integers()?,
            FieldType::Time => cast(&integers()?, &time_type())?,
            FieldType::Map(parse) => map_array(texts().map(|text| parse(text?)))?,
        })
    });
    let nulls: NullBuffer = rows.iter().map(Option::is_some).collect();
    let columns = columns.collect::<Result<_>>()?;
    Ok(Arc::new(StructArray::try_new(arrow_fields(fields), columns, Some(nulls))?))
}

/// Builds a column of maps. If a key occurs twice, the first value is used, as in JSON records.
fn map_array<'a>(rows: impl Iterator<Item = Option<Pairs<'a>>>) -> Result<ArrayRef> {
    let names = MapFieldNames { entry: "entries".into(), key: "key".into(), value: "value".into() };
    let mut maps = MapBuilder::new(Some(names), StringBuilder::new(), StringBuilder::new());
    for pairs in rows {
        let mut seen = std::collections::HashSet::new();
        for (key, value) in pairs.iter().flatten().filter(|(key, _)| seen.insert(key)) {
            maps.keys().append_value(key);
            maps.values().append_value(value);
        }
        maps.append(pairs.is_some())?;
    }
    Ok(Arc::new(maps.finish()))
}

/// Removes the next word and the spaces after it from `rest`. Returns `None` at the end of the line.
fn take_word<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let (word, after) = rest.split_once(' ').unwrap_or((rest, ""));
    *rest = after.trim_start_matches(' ');
    Some(word).filter(|word| !word.is_empty())
}

/// Removes a string in double quotes from `rest`, and returns its content with the backslash escapes still in it.
fn take_quoted<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let (inside, mut is_escaped) = (rest.strip_prefix('"')?, false);
    let end = inside.bytes().position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    })?;
    *rest = &inside[end + 1..];
    Some(&inside[..end])
}

/// Replaces the escapes that Go, Apache and nginx write. Any other backslash is kept.
fn unescape(text: &str) -> Cow<'_, str> {
    if !text.contains('\\') {
        return text.into();
    }
    let (mut bytes, mut rest) = (Vec::new(), text);
    while let Some((before, after)) = rest.split_once('\\') {
        bytes.extend_from_slice(before.as_bytes());
        let hex = |end| after.get(1..end).and_then(|it| u32::from_str_radix(it, 16).ok());
        let (byte, len) = match after.bytes().next() {
            Some(byte @ (b'"' | b'\\')) => (byte, 1),
            Some(b'n') => (b'\n', 1),
            Some(b'r') => (b'\r', 1),
            Some(b't') => (b'\t', 1),
            Some(b'x') if let Some(code) = hex(3) => (code.to_le_bytes()[0], 3),
            Some(b'u') if let Some(character) = hex(5).and_then(char::from_u32) => {
                bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                rest = &after[5..];
                continue;
            }
            _ => (b'\\', 0),
        };
        bytes.push(byte);
        rest = &after[len..];
    }
    bytes.extend_from_slice(rest.as_bytes());
    String::from_utf8_lossy(&bytes).into_owned().into()
}

/// Returns a field of a format in which `-` means that the value is missing.
fn unless_dash(text: &str) -> Option<Cow<'_, str>> {
    (text != "-").then_some(text.into())
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}
