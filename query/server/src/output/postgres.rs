//! An answer as messages of the `PostgreSQL` protocol: a description of the rows, the rows, and how many there were.

use datafusion::arrow::array::{Array, ArrayRef, AsArray as _, BinaryArray, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{
    DataType, Date32Type, FieldRef, Float32Type, Float64Type, Int16Type, Int32Type, Int64Type,
    SchemaRef, TimeUnit, TimestampMicrosecondType,
};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::json::writer::EncoderOptions;
use datafusion::arrow::util::display::FormatOptions;

use super::text::Texts;
use pyralog_engine::session::Description;

/// Values as `PostgreSQL` writes them.
const OPTIONS: FormatOptions<'static> = FormatOptions::new()
    .with_display_error(false)
    .with_timestamp_format(Some("%Y-%m-%d %H:%M:%S%.f"))
    .with_timestamp_tz_format(Some("%Y-%m-%d %H:%M:%S%.f%:z"));

/// Days from 1970 to 2000, from where dates and times are counted in binary form.
pub(crate) const EPOCH_DAYS: i32 = 10_957;
/// The same in microseconds.
pub(crate) const EPOCH_US: i64 = EPOCH_DAYS as i64 * 86_400_000_000;

/// The form in which a client wants a column, by its index: one for all, one for each, or none for text.
#[derive(Clone, Debug, Default)]
pub(crate) struct Forms(pub(crate) Vec<u16>);

impl Forms {
    fn is_binary(&self, column: usize) -> bool {
        let form = if self.0.len() == 1 { self.0.first() } else { self.0.get(column) };
        form == Some(&1)
    }
}

/// An answer in the making.
#[derive(Debug)]
pub(super) struct Messages {
    pub(super) text: Vec<u8>,
    forms: Forms,
    rows: u64,
}

/// Appends a message: its kind, its length, and what `body` writes.
pub(crate) fn message(out: &mut Vec<u8>, kind: u8, body: impl FnOnce(&mut Vec<u8>)) {
    out.push(kind);
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    body(out);
    let length = u32::try_from(out.len() - start).expect("a row of 4 GiB does not fit in a batch");
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// Appends text up to its first zero, which ends it.
pub(crate) fn string(out: &mut Vec<u8>, text: &str) {
    out.extend(text.bytes().take_while(|byte| *byte != 0));
    out.push(0);
}

/// The number that a type has in every `PostgreSQL` server (`pg_type.dat`), and the length of its values, if all have the same.
fn kind(kind: &DataType) -> (u32, i16) {
    match kind {
        DataType::Boolean => (16, 1),
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => (17, -1),
        DataType::Int8 | DataType::Int16 | DataType::UInt8 => (21, 2),
        DataType::Int32 | DataType::UInt16 => (23, 4),
        DataType::Int64 | DataType::UInt32 => (20, 8),
        DataType::Float16 | DataType::Float32 => (700, 4),
        DataType::Float64 => (701, 8),
        DataType::UInt64 | DataType::Decimal128(..) | DataType::Decimal256(..) => (1700, -1),
        DataType::Date32 | DataType::Date64 => (1082, 4),
        DataType::Timestamp(_, None) => (1114, 8),
        DataType::Timestamp(_, Some(_)) => (1184, 8),
        kind if kind.is_nested() => (114, -1),
        _ => (25, -1),
    }
}

/// Appends a number of columns.
fn number(out: &mut Vec<u8>, columns: usize) {
    // The protocol counts in two bytes; an object has at most 512 names.
    out.extend_from_slice(&u16::try_from(columns).unwrap_or(u16::MAX).to_be_bytes());
}

/// Appends the description of columns.
fn describe(out: &mut Vec<u8>, schema: &SchemaRef, forms: &Forms) {
    message(out, b'T', |out| {
        number(out, schema.fields().len());
        for (index, field) in schema.fields().iter().enumerate() {
            let (kind, length) = kind(field.data_type());
            string(out, field.name());
            out.extend_from_slice(&[0; 6]); // Of no table.
            out.extend_from_slice(&kind.to_be_bytes());
            out.extend_from_slice(&length.to_be_bytes());
            out.extend_from_slice(&(-1_i32).to_be_bytes());
            out.extend_from_slice(&u16::from(forms.is_binary(index)).to_be_bytes());
        }
    });
}

/// What a statement takes and gives. `types` are those of its arguments that the client has chosen; zero stands for none.
pub(crate) fn description(types: &[u32], description: &Description) -> Vec<u8> {
    let Description { arguments, schema } = description;
    let numbers = arguments.keys().filter_map(|name| name.strip_prefix('$')?.parse().ok());
    let count = numbers.max().unwrap_or(0).max(types.len());
    let mut out = Vec::new();
    message(&mut out, b't', |out| {
        number(out, count);
        for index in 0..count {
            let chosen = types.get(index).copied().filter(|kind| *kind != 0);
            let inferred = || arguments.get(&format!("${}", index + 1))?.as_ref();
            let kind = chosen.unwrap_or_else(|| kind(inferred().unwrap_or(&DataType::Utf8)).0);
            out.extend_from_slice(&kind.to_be_bytes());
        }
    });
    describe(&mut out, schema, &Forms::default());
    out
}

/// The values of a column in the form that a client wants.
enum Values<'a> {
    /// Text of this kind.
    Text(u32, Texts<'a>),
    /// Decimal numbers in binary form.
    Numeric(Texts<'a>),
    Bytes(BinaryArray),
    /// Values of so many bytes each.
    Fixed(usize, Vec<u8>),
}

impl<'a> Values<'a> {
    fn new(
        field: &'a FieldRef,
        column: &'a ArrayRef,
        options: &'a EncoderOptions,
        is_binary: bool,
    ) -> Result<Self, ArrowError> {
        let texts = Texts::formatted(field, column, (options, &OPTIONS))?;
        let (kind, length) = kind(column.data_type());
        if !is_binary {
            return Ok(Self::Text(kind, texts));
        }
        let all = |kind| cast(column, &kind);
        let bytes = match kind {
            16 => column.as_boolean().values().iter().map(u8::from).collect(),
            17 => return Ok(Self::Bytes(all(DataType::Binary)?.as_binary().clone())),
            20 => {
                bytes(all(DataType::Int64)?.as_primitive::<Int64Type>().values(), i64::to_be_bytes)
            }
            21 => {
                bytes(all(DataType::Int16)?.as_primitive::<Int16Type>().values(), i16::to_be_bytes)
            }
            23 => {
                bytes(all(DataType::Int32)?.as_primitive::<Int32Type>().values(), i32::to_be_bytes)
            }
            700 => bytes(
                all(DataType::Float32)?.as_primitive::<Float32Type>().values(),
                f32::to_be_bytes,
            ),
            701 => bytes(
                all(DataType::Float64)?.as_primitive::<Float64Type>().values(),
                f64::to_be_bytes,
            ),
            1082 => {
                let since = |days: i32| days.wrapping_sub(EPOCH_DAYS).to_be_bytes();
                bytes(all(DataType::Date32)?.as_primitive::<Date32Type>().values(), since)
            }
            1114 | 1184 => {
                let since = |time: i64| time.wrapping_sub(EPOCH_US).to_be_bytes();
                let zone = match column.data_type() {
                    DataType::Timestamp(_, zone) => zone.clone(),
                    _ => None,
                };
                let times = all(DataType::Timestamp(TimeUnit::Microsecond, zone))?;
                bytes(times.as_primitive::<TimestampMicrosecondType>().values(), since)
            }
            1700 => return Ok(Self::Numeric(texts)),
            _ => return Ok(Self::Text(kind, texts)), // Text is the same in both forms.
        };
        Ok(Self::Fixed(usize::try_from(length).expect("such values have a length"), bytes))
    }

    /// Appends the value of a row that is not null.
    fn write(&mut self, row: usize, out: &mut Vec<u8>) -> Result<(), ArrowError> {
        let mut value = String::new();
        match self {
            Self::Fixed(length, bytes) => {
                out.extend_from_slice(&bytes[row * *length..(row + 1) * *length]);
            }
            Self::Bytes(values) => out.extend_from_slice(values.value(row)),
            Self::Numeric(texts) => {
                texts.write(row, &mut value)?;
                numeric(&value, out);
            }
            Self::Text(kind, texts) => {
                if *kind == 17 {
                    value.push_str("\\x");
                }
                texts.write(row, &mut value)?;
                if *kind == 16 {
                    value.truncate(1);
                }
                out.extend_from_slice(value.as_bytes());
            }
        }
        Ok(())
    }
}

/// Values one behind the other.
fn bytes<T: Copy, const LENGTH: usize>(values: &[T], write: impl Fn(T) -> [u8; LENGTH]) -> Vec<u8> {
    values.iter().flat_map(|value| write(*value)).collect()
}

/// Appends a decimal number in binary form: digits in groups of four, from the point outwards.
fn numeric(text: &str, out: &mut Vec<u8>) {
    let (sign, text) = text.strip_prefix('-').map_or((0, text), |text| (0x4000, text));
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let (before, behind) = (whole.len().next_multiple_of(4), fraction.len().next_multiple_of(4));
    let digits = format!("{whole:0>before$}{fraction:0<behind$}");
    let short = |number: usize| u16::try_from(number).expect("numbers have up to 76 digits");
    for field in [short(digits.len() / 4), short(before / 4) - 1, sign, short(fraction.len())] {
        out.extend_from_slice(&field.to_be_bytes());
    }
    for group in digits.as_bytes().chunks(4) {
        let group = group.iter().fold(0, |group, digit| group * 10 + u16::from(digit - b'0'));
        out.extend_from_slice(&group.to_be_bytes());
    }
}

impl Messages {
    /// With the description of the columns.
    pub(super) fn new(schema: &SchemaRef, forms: Forms) -> Self {
        let mut text = Vec::new();
        describe(&mut text, schema, &forms);
        Self { text, forms, rows: 0 }
    }

    pub(super) fn write(&mut self, rows: &RecordBatch) -> Result<(), ArrowError> {
        let (schema, options) = (rows.schema(), EncoderOptions::default());
        let mut columns = Vec::with_capacity(rows.num_columns());
        for (index, (field, column)) in schema.fields().iter().zip(rows.columns()).enumerate() {
            let values = Values::new(field, column, &options, self.forms.is_binary(index))?;
            columns.push((column.logical_nulls(), values));
        }
        let mut written = Ok(());
        for row in 0..rows.num_rows() {
            message(&mut self.text, b'D', |out| {
                number(out, columns.len());
                for (nulls, values) in &mut columns {
                    if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                        out.extend_from_slice(&(-1_i32).to_be_bytes());
                        continue;
                    }
                    let start = out.len();
                    out.extend_from_slice(&[0; 4]);
                    if let Err(error) = values.write(row, out) {
                        written = Err(error);
                    }
                    let length = u32::try_from(out.len() - start - 4);
                    let length = length.expect("a batch has less than 4 GiB").to_be_bytes();
                    out[start..start + 4].copy_from_slice(&length);
                }
            });
        }
        self.rows += rows.num_rows() as u64;
        written
    }

    pub(super) fn finish(&mut self) {
        let tag = format!("SELECT {}", self.rows);
        message(&mut self.text, b'C', |out| string(out, &tag));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimal_numbers_are_cut_into_groups_of_four_digits() {
        for (text, expected) in [
            ("0", &[1, 0, 0, 0, 0][..]),
            ("-12345.678", &[3, 1, 0x4000, 3, 1, 2345, 6780]),
            ("18446744073709551615", &[5, 4, 0, 0, 1844, 6744, 737, 955, 1615]),
        ] {
            let mut out = Vec::new();
            numeric(text, &mut out);
            let (fields, _) = out.as_chunks::<2>();
            let fields: Vec<u16> = fields.iter().map(|field| u16::from_be_bytes(*field)).collect();
            assert_eq!(fields, expected, "{text}");
        }
    }
}
