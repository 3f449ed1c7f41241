//! Converts between datums and the Arrow arrays that represent their type.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow_array::builder::{BooleanBufferBuilder, StringViewBuilder};
use arrow_array::cast::AsArray as _;
use arrow_array::types::{
    Date32Type, Decimal128Type, Decimal256Type, Float32Type, Float64Type, Int16Type, Int32Type,
    Int64Type, IntervalMonthDayNanoType, Time64MicrosecondType, TimestampMicrosecondType,
    TimestampNanosecondType,
};
use arrow_array::{
    Array as _, ArrayRef, ArrowPrimitiveType, BinaryArray, BooleanArray, LargeBinaryArray,
    ListArray, MapArray, PrimitiveArray, StringArray, StringViewArray, StructArray,
};
use arrow_buffer::{IntervalMonthDayNano, NullBuffer, NullBufferBuilder, OffsetBuffer, i256};
use arrow_schema::{DataType, TimeUnit};

use crate::limits::{ARRAY_ELEMENTS_MAX, NARROW_DECIMAL_DIGITS_MAX, VALUE_BYTES_MAX};
use crate::{Datum, Error, Numeric, Result, Type};

/// Reads the values of an array.
pub struct Reader<'a> {
    nulls: Option<&'a NullBuffer>,
    source: Source<'a>,
}

/// Collects values in an array.
pub struct Builder {
    sql_type: Type,
    nulls: NullBufferBuilder,
    values: Values,
}

enum Source<'a> {
    Null,
    Bool(&'a BooleanArray),
    Int16(&'a [i16]),
    Int32(&'a [i32]),
    Int64(&'a [i64]),
    Real(&'a [f32]),
    Double(&'a [f64]),
    Narrow(&'a [i128], u32),
    Wide(&'a [i256], u32),
    Numeric(&'a StringViewArray),
    Text(&'a StringViewArray),
    PlainText(&'a StringArray),
    Bytes(&'a BinaryArray),
    Tensor(&'a LargeBinaryArray),
    Interval(&'a [IntervalMonthDayNano]),
    List(&'a [i32], Box<Reader<'a>>),
    Record(Vec<Reader<'a>>),
}

enum Values {
    Bool(BooleanBufferBuilder),
    Int(Vec<i64>, RangeInclusive<i64>),
    Real(Vec<f32>),
    Double(Vec<f64>),
    Narrow(Vec<i128>),
    Wide(Vec<i256>),
    /// The string is a buffer for the text of a number.
    Text(StringViewBuilder, String),
    Bytes(Vec<u8>, Vec<usize>),
    Interval(Vec<IntervalMonthDayNano>),
    List(Box<Builder>, Vec<usize>),
    Record(Vec<Builder>),
}

impl<'a> Reader<'a> {
    /// Creates a reader.
    ///
    /// # Panics
    /// Panics unless the array has the representation of the type.
    #[must_use]
    pub fn new(sql_type: &Type, array: &'a ArrayRef) -> Self {
        fn values<T: ArrowPrimitiveType>(array: &ArrayRef) -> &[T::Native] {
            array.as_primitive::<T>().values()
        }
        let source = match (array.data_type(), sql_type) {
            (DataType::Null, _) => Source::Null,
            (DataType::Boolean, _) => Source::Bool(array.as_boolean()),
            (DataType::Int16, _) => Source::Int16(values::<Int16Type>(array)),
            (DataType::Int32, _) => Source::Int32(values::<Int32Type>(array)),
            (DataType::Date32, _) => Source::Int32(values::<Date32Type>(array)),
            (DataType::Int64, _) => Source::Int64(values::<Int64Type>(array)),
            (DataType::Time64(_), _) => Source::Int64(values::<Time64MicrosecondType>(array)),
            (DataType::Timestamp(TimeUnit::Nanosecond, _), Type::Nanoseconds { .. }) => {
                Source::Int64(values::<TimestampNanosecondType>(array))
            }
            (DataType::Timestamp(..), _) => {
                Source::Int64(values::<TimestampMicrosecondType>(array))
            }
            (DataType::Float32, _) => Source::Real(values::<Float32Type>(array)),
            (DataType::Float64, _) => Source::Double(values::<Float64Type>(array)),
            (DataType::Decimal128(_, scale @ 0..), _) => {
                Source::Narrow(values::<Decimal128Type>(array), scale.unsigned_abs().into())
            }
            (DataType::Decimal256(_, scale @ 0..), _) => {
                Source::Wide(values::<Decimal256Type>(array), scale.unsigned_abs().into())
            }
            (DataType::Utf8View, Type::Numeric) => Source::Numeric(array.as_string_view()),
            (DataType::Utf8View, _) => Source::Text(array.as_string_view()),
            (DataType::Utf8, _) => Source::PlainText(array.as_string()),
            (DataType::Binary, _) => Source::Bytes(array.as_binary()),
            (DataType::LargeBinary, _) => Source::Tensor(array.as_binary()),
            (DataType::Interval(_), _) => {
                Source::Interval(values::<IntervalMonthDayNanoType>(array))
            }
            (DataType::List(_), Type::Array(element) | Type::CatalogVector(element)) => {
                let lists = array.as_list::<i32>();
                Source::List(lists.value_offsets(), Box::new(Self::new(element, lists.values())))
            }
            (DataType::Struct(_), Type::Record(fields)) => Source::Record(
                fields
                    .iter()
                    .zip(array.as_struct().columns())
                    .map(|(field, it)| Self::new(&field.1, it))
                    .collect(),
            ),
            (DataType::Map(..), Type::Map(value)) => {
                let maps = array.as_map();
                let pairs = Source::Record(vec![
                    Self::new(&Type::Text, maps.keys()),
                    Self::new(value, maps.values()),
                ]);
                Source::List(maps.value_offsets(), Box::new(Self { nulls: None, source: pairs }))
            }
            (other, _) => panic!("{other} does not represent {sql_type}"),
        };
        Self { nulls: array.nulls(), source }
    }

    /// Returns the value of a row, which must exist.
    #[must_use]
    #[inline]
    pub fn get(&self, row: usize) -> Datum<'a> {
        if self.nulls.is_some_and(|it| it.is_null(row)) {
            return Datum::Null;
        }
        match &self.source {
            Source::Null => Datum::Null,
            Source::Bool(it) => it.value(row).into(),
            Source::Int16(it) => Datum::Int(it[row].into()),
            Source::Int32(it) => it[row].into(),
            Source::Int64(it) => it[row].into(),
            Source::Real(it) => Datum::Float(it[row].into()),
            Source::Double(it) => it[row].into(),
            Source::Narrow(it, scale) => Numeric::new(it[row], *scale).into(),
            Source::Wide(it, scale) => Numeric::from_unscaled(it[row], *scale).into(),
            Source::Numeric(it) => it.value(row).parse().unwrap_or(Numeric::NAN).into(),
            Source::Text(it) => it.value(row).into(),
            Source::PlainText(it) => it.value(row).into(),
            Source::Bytes(it) => it.value(row).into(),
            Source::Tensor(it) => it.value(row).into(),
            Source::Interval(it) => it[row].into(),
            Source::List(offsets, items) => (offsets[row]..offsets[row + 1])
                .map(|it| items.get(it.cast_unsigned() as usize))
                .collect(),
            Source::Record(fields) => fields.iter().map(|it| it.get(row)).collect(),
        }
    }
}

impl Builder {
    /// Creates a builder with room for a number of rows.
    #[must_use]
    pub fn new(sql_type: &Type, capacity: usize) -> Self {
        let list = |element: &Type| {
            Values::List(Box::new(Self::new(element, capacity)), Vec::with_capacity(capacity))
        };
        let values = match sql_type {
            Type::Boolean => Values::Bool(BooleanBufferBuilder::new(capacity)),
            Type::SmallInt
            | Type::Integer
            | Type::BigInt
            | Type::Oid(_)
            | Type::Date
            | Type::Time
            | Type::Timestamp
            | Type::TimestampTz
            | Type::Nanoseconds { .. } => {
                Values::Int(Vec::with_capacity(capacity), range(sql_type))
            }
            Type::Real => Values::Real(Vec::with_capacity(capacity)),
            Type::Double => Values::Double(Vec::with_capacity(capacity)),
            Type::Decimal(..=NARROW_DECIMAL_DIGITS_MAX, _) => {
                Values::Narrow(Vec::with_capacity(capacity))
            }
            Type::Decimal(..) => Values::Wide(Vec::with_capacity(capacity)),
            Type::Bytea | Type::Tensor(_) => {
                Values::Bytes(Vec::new(), Vec::with_capacity(capacity))
            }
            Type::Interval => Values::Interval(Vec::with_capacity(capacity)),
            Type::Array(element) | Type::CatalogVector(element) => list(element),
            Type::Map(value) => list(&pair_type(value)),
            Type::Record(fields) => {
                Values::Record(fields.iter().map(|it| Self::new(&it.1, capacity)).collect())
            }
            _ => Values::Text(StringViewBuilder::with_capacity(capacity), String::new()),
        };
        Self { sql_type: sql_type.clone(), nulls: NullBufferBuilder::new(capacity), values }
    }

    /// Appends a value of the type. A decimal is rounded to its scale.
    ///
    /// # Errors
    /// Fails if the value is out of range or too large. A builder of arrays, records or maps is then unusable.
    #[inline]
    pub fn push(&mut self, datum: &Datum<'_>) -> Result<()> {
        let (value, sql_type) = (datum.non_null(), &self.sql_type);
        match &mut self.values {
            Values::Bool(all) => all.append(value.is_some_and(Datum::bool)),
            Values::Int(all, range) => all.push(
                Some(value.map_or(0, Datum::int))
                    .filter(|it| range.contains(it))
                    .ok_or_else(|| out_of_range(sql_type))?,
            ),
            Values::Real(all) => all.push(real(value.map_or(0.0, Datum::float))?),
            Values::Double(all) => all.push(canonical(value.map_or(0.0, Datum::float))),
            Values::Narrow(all) => {
                all.push(value.map_or(Ok(i256::ZERO), |it| unscaled(it, sql_type))?.as_i128());
            }
            Values::Wide(all) => {
                all.push(value.map_or(Ok(i256::ZERO), |it| unscaled(it, sql_type))?);
            }
            Values::Text(all, buffer) => match datum {
                Datum::Null => all.append_null(),
                Datum::Numeric(_) | Datum::Int(_) if *sql_type == Type::Numeric => {
                    buffer.clear();
                    _ = write!(buffer, "{}", number(datum));
                    all.append_value(&*buffer);
                }
                _ if datum.text().len() > VALUE_BYTES_MAX => return Err(too_large()),
                _ => all.append_value(datum.text()),
            },
            Values::Bytes(all, lengths) => {
                let bytes = value.map_or(&[][..], Datum::bytes);
                if bytes.len() > VALUE_BYTES_MAX
                    || *sql_type == Type::Bytea && i32::try_from(all.len() + bytes.len()).is_err()
                {
                    return Err(too_large());
                }
                all.extend_from_slice(bytes);
                lengths.push(bytes.len());
            }
            Values::Interval(all) => {
                all.push(value.map_or(IntervalMonthDayNano::ZERO, Datum::interval));
            }
            Values::List(all, lengths) => {
                let items = value.map_or(&[][..], Datum::list);
                if items.len() > ARRAY_ELEMENTS_MAX
                    || i32::try_from(all.nulls.len() + items.len()).is_err()
                {
                    return Err(too_large());
                } else if matches!(sql_type, Type::Map(_))
                    && items.iter().any(|it| it.list()[0].is_null())
                {
                    return Err(Error::new("22004", "the key of a map cannot be null"));
                }
                items.iter().try_for_each(|it| all.push(it))?;
                lengths.push(items.len());
            }
            Values::Record(fields) => {
                for (position, field) in fields.iter_mut().enumerate() {
                    field.push(value.map_or(&Datum::Null, |it| &it.list()[position]))?;
                }
            }
        }
        self.nulls.append(value.is_some());
        Ok(())
    }

    /// Returns the array.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "`push` has checked the ranges")]
    pub fn finish(mut self) -> ArrayRef {
        fn primitive<T: ArrowPrimitiveType>(
            values: Vec<T::Native>,
            nulls: Option<NullBuffer>,
            data_type: DataType,
        ) -> ArrayRef {
            Arc::new(PrimitiveArray::<T>::new(values.into(), nulls).with_data_type(data_type))
        }
        let (rows, nulls) = (self.nulls.len(), self.nulls.finish());
        match (self.values, self.sql_type.arrow()) {
            (Values::Bool(mut all), _) => Arc::new(BooleanArray::new(all.finish(), nulls)),
            (Values::Int(all, _), to @ DataType::Int16) => {
                primitive::<Int16Type>(all.iter().map(|it| *it as i16).collect(), nulls, to)
            }
            (Values::Int(all, _), to @ DataType::Int32) => {
                primitive::<Int32Type>(all.iter().map(|it| *it as i32).collect(), nulls, to)
            }
            (Values::Int(all, _), to @ DataType::Date32) => {
                primitive::<Date32Type>(all.iter().map(|it| *it as i32).collect(), nulls, to)
            }
            (Values::Int(all, _), to @ DataType::Int64) => primitive::<Int64Type>(all, nulls, to),
            (Values::Int(all, _), to @ DataType::Time64(_)) => {
                primitive::<Time64MicrosecondType>(all, nulls, to)
            }
            (Values::Int(all, _), to @ DataType::Timestamp(TimeUnit::Nanosecond, _)) => {
                primitive::<TimestampNanosecondType>(all, nulls, to)
            }
            (Values::Int(all, _), to) => primitive::<TimestampMicrosecondType>(all, nulls, to),
            (Values::Real(all), to) => primitive::<Float32Type>(all, nulls, to),
            (Values::Double(all), to) => primitive::<Float64Type>(all, nulls, to),
            (Values::Narrow(all), to) => primitive::<Decimal128Type>(all, nulls, to),
            (Values::Wide(all), to) => primitive::<Decimal256Type>(all, nulls, to),
            (Values::Interval(all), to) => primitive::<IntervalMonthDayNanoType>(all, nulls, to),
            (Values::Text(mut all, _), _) => Arc::new(all.finish()),
            (Values::Bytes(all, lengths), DataType::Binary) => {
                Arc::new(BinaryArray::new(OffsetBuffer::from_lengths(lengths), all.into(), nulls))
            }
            (Values::Bytes(all, lengths), _) => Arc::new(LargeBinaryArray::new(
                OffsetBuffer::from_lengths(lengths),
                all.into(),
                nulls,
            )),
            (Values::List(all, lengths), DataType::Map(..)) => {
                let pairs = all.finish();
                map(
                    OffsetBuffer::from_lengths(lengths),
                    pairs.as_struct().column(0),
                    pairs.as_struct().column(1),
                    nulls,
                )
            }
            (Values::List(all, lengths), _) => {
                list(OffsetBuffer::from_lengths(lengths), all.finish(), nulls)
            }
            (Values::Record(fields), to) => {
                record(to, fields.into_iter().map(Self::finish).collect(), nulls, rows)
            }
        }
    }
}

/// Returns the array of some values.
///
/// # Errors
/// Fails like [`Builder::push`].
pub fn collect<'a>(
    sql_type: &Type,
    values: impl IntoIterator<Item = Datum<'a>>,
) -> Result<ArrayRef> {
    let mut values = values.into_iter();
    let mut builder = Builder::new(sql_type, values.size_hint().0);
    values.try_for_each(|it| builder.push(&it))?;
    Ok(builder.finish())
}

/// Returns the one representation of a double that may be NaN or zero.
#[must_use]
#[inline]
pub fn canonical(float: f64) -> f64 {
    if float.is_nan() { f64::NAN } else { float + 0.0 }
}

/// Returns the canonical `real` that is nearest to a double.
///
/// # Errors
/// Fails if rounding would make it infinite or zero.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "rounding is the purpose")]
pub fn real(float: f64) -> Result<f32> {
    match float as f32 {
        it if it.is_nan() => Ok(f32::NAN),
        it if it.is_infinite() && float.is_finite() => {
            Err(Error::new("22003", "value out of range: overflow"))
        }
        0.0 if float != 0.0 => Err(Error::new("22003", "value out of range: underflow")),
        it => Ok(it + 0.0),
    }
}

/// Returns the error for a number that a type cannot hold.
#[must_use]
pub fn out_of_range(sql_type: &Type) -> Error {
    Error::new("22003", format!("{sql_type} out of range"))
}

/// Returns the values of a type whose datums are integers.
pub(crate) fn range(sql_type: &Type) -> RangeInclusive<i64> {
    match sql_type {
        Type::SmallInt => i16::MIN.into()..=i16::MAX.into(),
        Type::Integer | Type::Date => i32::MIN.into()..=i32::MAX.into(),
        _ => i64::MIN..=i64::MAX,
    }
}

/// Builds a column of arrays.
#[must_use]
pub fn list(offsets: OffsetBuffer<i32>, items: ArrayRef, nulls: Option<NullBuffer>) -> ArrayRef {
    let item = arrow_schema::Field::new_list_field(items.data_type().clone(), true);
    Arc::new(ListArray::new(Arc::new(item), offsets, items, nulls))
}

/// Builds a column of records.
///
/// # Panics
/// Panics unless the type is a struct with a field for each column.
#[must_use]
pub fn record(
    data_type: DataType,
    columns: Vec<ArrayRef>,
    nulls: Option<NullBuffer>,
    rows: usize,
) -> ArrayRef {
    let DataType::Struct(fields) = data_type else { panic!("{data_type} is not a record") };
    Arc::new(
        StructArray::try_new_with_length(fields, columns, nulls, rows)
            .expect("each field has its column"),
    )
}

pub(crate) fn map(
    offsets: OffsetBuffer<i32>,
    keys: &ArrayRef,
    values: &ArrayRef,
    nulls: Option<NullBuffer>,
) -> ArrayRef {
    let field = |name, data_type: &DataType, is_nullable| {
        Arc::new(arrow_schema::Field::new(name, data_type.clone(), is_nullable))
    };
    let keys = (field("key", keys.data_type(), false), Arc::clone(keys));
    let entries = StructArray::from(vec![
        keys,
        (field("value", values.data_type(), true), Arc::clone(values)),
    ]);
    Arc::new(MapArray::new(
        field("entries", entries.data_type(), false),
        offsets,
        entries,
        nulls,
        false,
    ))
}

/// Returns the type of the pairs of a map.
pub(crate) fn pair_type(value: &Type) -> Type {
    Type::Record([("key".to_owned(), Type::Text), ("value".to_owned(), value.clone())].into())
}

fn number<'a>(datum: &'a Datum<'_>) -> Cow<'a, Numeric> {
    if let Datum::Int(it) = datum {
        Cow::Owned((*it).into())
    } else {
        Cow::Borrowed(datum.numeric())
    }
}

fn unscaled(datum: &Datum<'_>, sql_type: &Type) -> Result<i256> {
    use arrow_array::types::DecimalType as _;
    let &Type::Decimal(precision, scale) = sql_type else { panic!("{sql_type} is not a decimal") };
    let unscaled = number(datum).unscaled(scale.into());
    unscaled
        .filter(|it| Decimal256Type::is_valid_decimal_precision(*it, precision))
        .ok_or_else(crate::numeric::field_overflow)
}

fn too_large() -> Error {
    Error::new("54000", "the values are too large")
}
