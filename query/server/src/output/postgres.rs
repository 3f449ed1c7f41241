//! Encodes a result as messages of the `PostgreSQL` protocol: `RowDescription`, `DataRow` and `CommandComplete`.

pub(crate) mod oid;

use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray as _, ListArray, RecordBatch};
use datafusion::arrow::buffer::NullBuffer;
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{
    ArrowPrimitiveType, DataType, Date32Type, DurationMicrosecondType, Field, Float32Type,
    Float64Type, Int16Type, Int32Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType,
    IntervalUnit, Schema, SchemaRef, Time64MicrosecondType, TimeUnit, TimestampMicrosecondType,
};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::util::display::FormatOptions;
use pyralog_engine::tensors::{self, TensorColumn};
use pyralog_engine::{JsonEncoders, format_interval, padded, shorten_time};
use pyralog_tables::format_float;
use pyralog_tensor::vector;

use super::text::Texts;

/// The text formats of `DateStyle = ISO`.
const OPTIONS: FormatOptions<'static> = FormatOptions::new()
    .with_display_error(false)
    .with_timestamp_format(Some("%Y-%m-%d %H:%M:%S%.f"))
    .with_timestamp_tz_format(Some("%Y-%m-%d %H:%M:%S%.f%::z"));

/// Days from 1970 to 2000, which is the epoch of dates and timestamps in binary format.
pub(crate) const EPOCH_DAYS: i32 = 10_957;
/// Microseconds per day.
const DAY_US: i64 = 86_400_000_000;
/// Microseconds from 1970 to 2000.
pub(crate) const EPOCH_US: i64 = EPOCH_DAYS as i64 * DAY_US;

/// The formats in which a client wants its values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Forms {
    /// The format codes of a `Bind` message: none for text, one for all values, or one per value.
    pub(crate) codes: Vec<u16>,
    /// The time zone of the session, in which timestamps are shown.
    pub(crate) time_zone: Arc<str>,
    /// The items of the select list before its first `*`.
    pub(crate) leading: Vec<StatedColumn>,
    /// The items after its last `*`, in reverse order.
    pub(crate) trailing: Vec<StatedColumn>,
    /// Whether a list is an array even if the select list does not state an array type.
    pub(crate) are_lists_arrays: bool,
    /// The command tag of a statement that is not a query.
    pub(crate) tag: String,
}

/// The description of a result column that follows from its item in the select list.
#[derive(Clone, Debug)]
pub(crate) struct StatedColumn {
    /// The type, which may be [`oid::UNSPECIFIED`].
    pub(crate) oid: u32,
    /// The name, if it differs from the engine's.
    pub(crate) name: Option<String>,
}

impl Forms {
    fn stated(&self, schema: &Schema, index: usize) -> Option<&StatedColumn> {
        self.leading.get(index).or(self.trailing.get(schema.fields().len() - 1 - index))
    }

    pub(crate) fn is_binary(&self, index: usize) -> bool {
        self.codes.get(if self.codes.len() == 1 { 0 } else { index }) == Some(&1)
    }

    /// Returns the OID of a result column, and the length of its values as [`type_of`] does. Only a list of scalars can be an array.
    fn column_type(&self, schema: &Schema, index: usize) -> (u32, i16) {
        let tag = schema.field(index).metadata().get(pyralog_tables::TYPE_KEY);
        let declared = || oid::type_named(tag?);
        let stated = self
            .stated(schema, index)
            .map(|it| it.oid)
            .filter(|it| *it != oid::UNSPECIFIED)
            .or_else(declared);
        let is_varchar = tag.is_some_and(|it| it == "varchar") && stated == declared();
        let is_padded = padded::char_length(schema.field(index)).is_some();
        let stated_element = stated.and_then(oid::element_of);
        let scalar = |data_type: &DataType, stated| match type_of(data_type) {
            (oid::TEXT, len) if is_varchar => (oid::VARCHAR, len),
            (oid::TEXT, len) if is_padded => (oid::BPCHAR, len),
            (oid::TEXT, _) if stated == Some(oid::UUID) => (oid::UUID, 16),
            (oid::TEXT, len) if stated == Some(oid::JSON) && *data_type == DataType::Utf8 => {
                (oid::JSON, len)
            }
            found => found,
        };
        match schema.field(index).data_type() {
            DataType::List(element)
                if (self.are_lists_arrays || stated_element.is_some())
                    && !padded::value_type(element.data_type()).is_nested() =>
            {
                let (element, _) = scalar(element.data_type(), stated_element);
                (oid::array_of(element).unwrap_or(oid::JSON), -1)
            }
            other => scalar(other, stated),
        }
    }
}

/// The encoder of one result.
#[derive(Debug)]
pub(super) struct Messages {
    pub(super) text: Vec<u8>,
    forms: Forms,
}

impl Messages {
    /// Starts a result with its `RowDescription`.
    pub(super) fn new(schema: &SchemaRef, forms: Forms) -> Self {
        Self { text: row_description(schema, &forms), forms }
    }

    pub(super) fn write(&mut self, rows: &RecordBatch) -> Result<(), ArrowError> {
        let (schema, options) = (rows.schema(), JsonEncoders::options());
        let oid = |index| self.forms.column_type(&schema, index).0;
        let arrays = rows.columns().iter().enumerate().map(|(index, array)| {
            let target = normalized(array.data_type(), oid(index), &self.forms.time_zone);
            cast_with_options(
                array,
                &target,
                &CastOptions { safe: false, ..CastOptions::default() },
            )
        });
        let arrays = arrays.collect::<Result<Vec<_>, _>>()?;
        let mut columns = Vec::with_capacity(arrays.len());
        for (index, (field, array)) in schema.fields().iter().zip(&arrays).enumerate() {
            let (oid, lists, field, array) = match (oid::element_of(oid(index)), array.data_type())
            {
                (Some(oid), DataType::List(element)) => {
                    let lists = array.as_list();
                    (oid, Some(lists), element, lists.values())
                }
                _ => (oid(index), None, field, array),
            };
            let texts = Texts::formatted(field, array, (&options, &OPTIONS))?;
            let (is_binary, nulls) = (self.forms.is_binary(index), array.logical_nulls());
            columns.push(Column {
                oid,
                is_binary,
                lists,
                array,
                nulls,
                texts,
                buffer: String::new(),
            });
        }
        let mut written = Ok(());
        for row in 0..rows.num_rows() {
            message(&mut self.text, b'D', |out| {
                count(out, columns.len());
                if let Err(error) = columns.iter_mut().try_for_each(|it| it.write_row(row, out)) {
                    written = Err(error);
                }
            });
        }
        written
    }

    /// Marks the end of the result. The connection supplies the tag of a query, because a client can fetch the rows in parts.
    pub(super) fn finish(&mut self) {
        message(&mut self.text, b'C', |out| string(out, &self.forms.tag));
    }
}

/// The encoder of one normalized column.
struct Column<'a> {
    oid: u32,
    is_binary: bool,
    /// The lists, if the column has an array type. The other fields then describe the elements.
    lists: Option<&'a ListArray>,
    array: &'a ArrayRef,
    nulls: Option<NullBuffer>,
    texts: Texts<'a>,
    buffer: String,
}

impl Column<'_> {
    /// Appends the length and the value of a row.
    fn write_row(&mut self, row: usize, out: &mut Vec<u8>) -> Result<(), ArrowError> {
        let Some(lists) = self.lists else {
            return nullable(out, self.is_null(row), |out| self.write(row, out));
        };
        let bound = |row: usize| lists.value_offsets()[row].cast_unsigned() as usize;
        let elements = bound(row)..bound(row + 1);
        nullable(out, lists.is_null(row), |out| {
            if !self.is_binary {
                return self.write_array_text(elements, out);
            }
            let has_nulls = elements.clone().any(|element| self.is_null(element));
            // An empty array has no dimension. Any other has one, with its length and its first index.
            let length = lists.value_length(row).cast_unsigned();
            let head = [length.min(1), has_nulls.into(), self.oid, length, 1];
            out.extend(
                head[..if length == 0 { 3 } else { 5 }].iter().flat_map(|it| it.to_be_bytes()),
            );
            elements.into_iter().try_for_each(|element| {
                nullable(out, self.is_null(element), |out| self.write(element, out))
            })
        })
    }

    fn write_array_text(
        &mut self,
        elements: Range<usize>,
        out: &mut Vec<u8>,
    ) -> Result<(), ArrowError> {
        out.push(b'{');
        for element in elements {
            let text = if self.is_null(element) { None } else { Some(self.text(element)?) };
            let is_special = |it: char| it.is_whitespace() || "{},\"\\".contains(it);
            match text {
                Some(text)
                    if text.is_empty()
                        || text.eq_ignore_ascii_case("NULL")
                        || text.contains(is_special) =>
                {
                    let escaped = text.replace('\\', "\\\\").replace('"', "\\\"");
                    out.extend(["\"", &escaped, "\""].concat().bytes());
                }
                text => out.extend(text.unwrap_or("NULL").bytes()),
            }
            out.push(b',');
        }
        out.pop_if(|last| *last == b',');
        out.push(b'}');
        Ok(())
    }

    fn is_null(&self, row: usize) -> bool {
        self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row))
    }

    fn value<T: ArrowPrimitiveType>(&self, row: usize) -> T::Native {
        self.array.as_primitive::<T>().value(row)
    }

    /// Appends the value of a row that is not null.
    fn write(&mut self, row: usize, out: &mut Vec<u8>) -> Result<(), ArrowError> {
        match self.oid {
            _ if !self.is_binary => out.extend_from_slice(self.text(row)?.as_bytes()),
            oid::BOOL => out.push(self.array.as_boolean().value(row).into()),
            oid::BYTEA => out.extend_from_slice(self.array.as_binary::<i32>().value(row)),
            oid::INT2 => out.extend(self.value::<Int16Type>(row).to_be_bytes()),
            oid::INT4 => out.extend(self.value::<Int32Type>(row).to_be_bytes()),
            oid::INT8 => out.extend(self.value::<Int64Type>(row).to_be_bytes()),
            oid::FLOAT4 => out.extend(self.value::<Float32Type>(row).to_be_bytes()),
            oid::FLOAT8 => out.extend(self.value::<Float64Type>(row).to_be_bytes()),
            oid::TIME => out.extend(self.value::<Time64MicrosecondType>(row).to_be_bytes()),
            oid::DATE => {
                out.extend(self.value::<Date32Type>(row).saturating_sub(EPOCH_DAYS).to_be_bytes());
            }
            oid::TIMESTAMP | oid::TIMESTAMPTZ => {
                let time_us = self.value::<TimestampMicrosecondType>(row);
                out.extend(time_us.saturating_sub(EPOCH_US).to_be_bytes());
            }
            oid::INTERVAL => {
                let (months, days, time_us) = self.interval(row);
                out.extend(time_us.to_be_bytes());
                out.extend([days, months].into_iter().flat_map(i32::to_be_bytes));
            }
            oid::VECTOR | oid::HALFVEC => {
                let value = TensorColumn::of(self.array).map_or(Ok(None), |it| it.get(row));
                let value = value.map_err(|it| ArrowError::ExternalError(it.into()))?;
                value.inspect(|it| vector::push_binary(it, out));
            }
            oid::NUMERIC => numeric(self.text(row)?, out),
            // The first byte is a version number.
            oid::JSONB => out.extend([1].into_iter().chain(self.text(row)?.bytes())),
            oid::UUID => {
                let uuid = u128::from_str_radix(&self.text(row)?.replace('-', ""), 16);
                out.extend(
                    uuid.map_err(|it| ArrowError::ParseError(it.to_string()))?.to_be_bytes(),
                );
            }
            _ => out.extend_from_slice(self.text(row)?.as_bytes()),
        }
        Ok(())
    }

    fn text(&mut self, row: usize) -> Result<&str, ArrowError> {
        self.buffer.clear();
        match self.oid {
            oid::INTERVAL => {
                let (months, days, time_us) = self.interval(row);
                self.buffer =
                    format_interval(IntervalMonthDayNano::new(months, days, time_us * 1000));
            }
            oid::FLOAT4 => self.buffer = format_float(self.value::<Float32Type>(row), f32::DIGITS),
            oid::FLOAT8 => self.buffer = format_float(self.value::<Float64Type>(row), f64::DIGITS),
            oid::TIME | oid::TIMESTAMP | oid::TIMESTAMPTZ => {
                self.texts.write(row, &mut self.buffer)?;
                shorten_time(&mut self.buffer);
            }
            oid::BYTEA => {
                self.buffer.push_str("\\x");
                self.texts.write(row, &mut self.buffer)?;
            }
            _ => self.texts.write(row, &mut self.buffer)?,
        }
        Ok(if self.oid == oid::BOOL { &self.buffer[..1] } else { &self.buffer })
    }

    /// Returns the months, days and microseconds of an interval or a duration.
    fn interval(&self, row: usize) -> (i32, i32, i64) {
        if let Some(durations) = self.array.as_primitive_opt::<DurationMicrosecondType>() {
            let time_us = durations.value(row);
            let days = i32::try_from(time_us / DAY_US).expect("an i64 has fewer than 2^27 days");
            return (0, days, time_us % DAY_US);
        }
        let value = self.value::<IntervalMonthDayNanoType>(row);
        (value.months, value.days, value.nanoseconds / 1000)
    }
}

/// Appends a message with this type byte. `body` writes its contents.
pub(crate) fn message(out: &mut Vec<u8>, kind: u8, body: impl FnOnce(&mut Vec<u8>)) {
    out.push(kind);
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    body(out);
    let length = u32::try_from(out.len() - start).expect("a row of 4 GiB does not fit in a batch");
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// Appends a value after its length, which is -1 for null.
fn nullable(
    out: &mut Vec<u8>,
    is_null: bool,
    value: impl FnOnce(&mut Vec<u8>) -> Result<(), ArrowError>,
) -> Result<(), ArrowError> {
    let start = out.len();
    out.extend((-1_i32).to_be_bytes());
    if !is_null {
        value(out)?;
        let length = u32::try_from(out.len() - start - 4).expect("a batch has less than 4 GiB");
        out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }
    Ok(())
}

/// Appends a null-terminated string. Text after an embedded null byte is dropped.
pub(crate) fn string(out: &mut Vec<u8>, text: &str) {
    out.extend(text.bytes().take_while(|byte| *byte != 0));
    out.push(0);
}

/// Returns the OID of the `PostgreSQL` type that represents an Arrow type, and the length of its values, or -1 if that varies.
pub(crate) fn type_of(data_type: &DataType) -> (u32, i16) {
    match data_type {
        DataType::Boolean => (oid::BOOL, 1),
        DataType::Int8 | DataType::Int16 | DataType::UInt8 => (oid::INT2, 2),
        DataType::Int32 | DataType::UInt16 => (oid::INT4, 4),
        DataType::Int64 | DataType::UInt32 => (oid::INT8, 8),
        DataType::Float16 | DataType::Float32 => (oid::FLOAT4, 4),
        DataType::Float64 => (oid::FLOAT8, 8),
        DataType::Date32 | DataType::Date64 => (oid::DATE, 4),
        DataType::Time32(_) | DataType::Time64(_) => (oid::TIME, 8),
        DataType::Timestamp(_, None) => (oid::TIMESTAMP, 8),
        DataType::Timestamp(_, Some(_)) => (oid::TIMESTAMPTZ, 8),
        DataType::Interval(_) | DataType::Duration(_) => (oid::INTERVAL, 16),
        DataType::Dictionary(_, values) => type_of(values),
        &pyralog_tables::JSONB => (oid::JSONB, -1),
        other if let Some(it) = tensors::type_of(other) => {
            (oid::type_named(it.name()).unwrap_or(oid::JSON), -1)
        }
        other if padded::is_padded(other) && padded::value_type(other).is_string() => {
            (oid::BPCHAR, -1)
        }
        other if padded::value_type(other).is_numeric() => (oid::NUMERIC, -1),
        other if other.is_binary() => (oid::BYTEA, -1),
        other if other.is_nested() => (oid::JSON, -1),
        _ => (oid::TEXT, -1),
    }
}

/// Returns the OID for a parameter that is assigned to a field or compared with it.
pub(crate) fn parameter_type(field: &Field) -> u32 {
    // A cast to text keeps the tag, but changes the Arrow type.
    let tag = field
        .metadata()
        .get(pyralog_tables::TYPE_KEY)
        .filter(|_| *field.data_type() == DataType::Utf8);
    let tagged =
        tag.and_then(|it| oid::type_named(it)).filter(|it| matches!(*it, oid::UUID | oid::JSON));
    tagged.unwrap_or_else(|| type_of(field.data_type()).0)
}

/// Returns the Arrow type that represents a `PostgreSQL` type. Types without a counterpart are text.
pub(crate) fn arrow_type(oid: u32, time_zone: &Arc<str>) -> DataType {
    match oid {
        oid::BOOL => DataType::Boolean,
        oid::BYTEA => DataType::Binary,
        oid::INT2 => DataType::Int16,
        oid::INT4 => DataType::Int32,
        oid::INT8 | oid::OID => DataType::Int64,
        oid::FLOAT4 => DataType::Float32,
        oid::FLOAT8 => DataType::Float64,
        oid::NUMERIC => DataType::Decimal128(20, 0),
        oid::DATE => DataType::Date32,
        oid::TIME => DataType::Time64(TimeUnit::Microsecond),
        oid::TIMESTAMP => DataType::Timestamp(TimeUnit::Microsecond, None),
        oid::TIMESTAMPTZ => DataType::Timestamp(TimeUnit::Microsecond, Some(Arc::clone(time_zone))),
        oid::INTERVAL => DataType::Interval(IntervalUnit::MonthDayNano),
        _ => DataType::Utf8,
    }
}

/// Returns the `RowDescription` message for a result.
pub(crate) fn row_description(schema: &SchemaRef, forms: &Forms) -> Vec<u8> {
    let mut out = Vec::new();
    message(&mut out, b'T', |out| {
        count(out, schema.fields().len());
        for (index, field) in schema.fields().iter().enumerate() {
            let (oid, length) = forms.column_type(schema, index);
            let name = forms.stated(schema, index).and_then(|it| it.name.as_ref());
            string(out, name.unwrap_or(field.name()));
            out.extend_from_slice(&[0; 6]); // No table OID and no column number.
            out.extend_from_slice(&oid.to_be_bytes());
            out.extend_from_slice(&length.to_be_bytes());
            out.extend_from_slice(&(-1_i32).to_be_bytes());
            out.extend_from_slice(&u16::from(forms.is_binary(index)).to_be_bytes());
        }
    });
    out
}

/// Appends a number of columns or parameters, which the protocol stores in two bytes.
pub(crate) fn count(out: &mut Vec<u8>, count: usize) {
    out.extend_from_slice(&u16::try_from(count).unwrap_or(u16::MAX).to_be_bytes());
}

/// Returns the Arrow type from which a column with this OID is encoded.
fn normalized(data_type: &DataType, oid: u32, time_zone: &Arc<str>) -> DataType {
    match (data_type, oid::element_of(oid)) {
        (DataType::List(element), Some(oid)) => {
            DataType::new_list(normalized(element.data_type(), oid, time_zone), true)
        }
        (DataType::Duration(_), _) => DataType::Duration(TimeUnit::Microsecond),
        (DataType::Struct(_), _) => data_type.clone(),
        _ if matches!(oid, oid::TEXT | oid::BPCHAR | oid::JSON | oid::JSONB | oid::NUMERIC) => {
            data_type.clone()
        }
        _ => arrow_type(oid, time_zone),
    }
}

/// Appends a decimal number in binary format, which groups its digits in fours on both sides of the decimal point.
fn numeric(text: &str, out: &mut Vec<u8>) {
    let (sign, text) = text.strip_prefix('-').map_or((0, text), |text| (0x4000, text));
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let (before, after) = (whole.len().next_multiple_of(4), fraction.len().next_multiple_of(4));
    let digits = format!("{whole:0>before$}{fraction:0<after$}");
    let short = |number: usize| u16::try_from(number).expect("numbers have up to 76 digits");
    let group = |digits: &[u8]| digits.iter().fold(0, |sum, it| sum * 10 + u16::from(it - b'0'));
    let groups: Vec<u16> = digits.as_bytes().chunks(4).map(group).collect();
    // Some clients rely on the absence of groups of zeros at both ends, and loop for ever on a zero that has one.
    let start = groups.iter().position(|it| *it != 0);
    let kept =
        start.zip(groups.iter().rposition(|it| *it != 0)).map_or(&[][..], |(a, b)| &groups[a..=b]);
    let weight = start.map_or(0, |it| short(before / 4).wrapping_sub(short(it + 1)));
    let head = [short(kept.len()), weight, sign, short(fraction.len())];
    out.extend(head.iter().chain(kept).flat_map(|it| it.to_be_bytes()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_numerics_are_those_of_postgres() {
        for (text, expected) in [
            ("0.00", &[0, 0, 0, 2][..]),
            ("-0.00050000", &[1, 0xffff, 0x4000, 8, 5]),
            ("120000", &[1, 1, 0, 0, 12]),
            ("10000.5", &[3, 1, 0, 1, 1, 0, 5000]),
        ] {
            let mut bytes = Vec::new();
            numeric(text, &mut bytes);
            let fields: Vec<_> =
                bytes.as_chunks().0.iter().map(|it| u16::from_be_bytes(*it)).collect();
            assert_eq!(fields, expected, "{text}");
        }
    }
}
