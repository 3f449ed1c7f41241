//! Converts between encoded rows and Arrow columns.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray as _, BinaryArray, BinaryViewArray, BooleanArray, LargeBinaryArray,
    PrimitiveArray, StringViewArray,
};
use datafusion::arrow::datatypes::{
    ArrowPrimitiveType, DataType, Date32Type, Decimal128Type, Decimal256Type, DecimalType as _,
    Float32Type, Float64Type, Int16Type, Int32Type, Int64Type, IntervalMonthDayNanoType,
    Time64MicrosecondType, TimestampMicrosecondType, i256,
};
use pyralog_values::Numeric;

use crate::cell::{self, Bytes, NULL};
use crate::column_type::ColumnType;
use crate::error::{Result, arrow, fail};
use crate::limits::{BATCH_ROWS, SCAN_BATCH_BYTES, WIDE_NUMERIC_DIGITS, WIDE_NUMERIC_SCALE};

/// The cells of one column.
pub(crate) struct Cells {
    bytes: Vec<u8>,
    /// The start of each cell, and the end of the last.
    bounds: Vec<usize>,
}

/// A fixed-size value that maps to an integer with the same order.
trait Ordered: Copy {
    fn to_integer(self) -> i128;
    fn from_integer(integer: i128) -> Self;
}

macro_rules! ordered_integers {
    ($($native:ty)*) => {$(
        impl Ordered for $native {
            fn to_integer(self) -> i128 {
                self.into()
            }

            fn from_integer(integer: i128) -> Self {
                Self::try_from(integer).unwrap_or_default()
            }
        }
    )*};
}
ordered_integers!(i16 i32 i64 i128);

macro_rules! ordered_floats {
    ($($native:ty: $bits:ty),*) => {$(
        impl Ordered for $native {
            fn to_integer(self) -> i128 {
                // Equal values must have equal cells, so there is one zero and one NaN.
                let magnitude = i128::from(if self.is_nan() { Self::NAN } else { self }.abs().to_bits());
                if self < 0.0 { -magnitude } else { magnitude }
            }

            fn from_integer(integer: i128) -> Self {
                let magnitude = Self::from_bits(<$bits>::try_from(integer.abs()).unwrap_or_default());
                if integer < 0 { -magnitude } else { magnitude }
            }
        }
    )*};
}
ordered_floats!(f32: u32, f64: u64);

/// Calls a generic function with the Arrow type of a fixed-size column type.
macro_rules! with_primitive {
    ($data_type:expr, $function:ident $arguments:tt) => {
        match $data_type {
            DataType::Int16 => $function::<Int16Type> $arguments,
            DataType::Int32 => $function::<Int32Type> $arguments,
            DataType::Int64 => $function::<Int64Type> $arguments,
            DataType::Float32 => $function::<Float32Type> $arguments,
            DataType::Float64 => $function::<Float64Type> $arguments,
            DataType::Decimal128(..) => $function::<Decimal128Type> $arguments,
            DataType::Date32 => $function::<Date32Type> $arguments,
            DataType::Time64(_) => $function::<Time64MicrosecondType> $arguments,
            DataType::Timestamp(..) => $function::<TimestampMicrosecondType> $arguments,
            other => unreachable!("no column has the type {other}"),
        }
    };
}

impl Cells {
    /// Encodes an array that has the Arrow type of a column.
    pub(crate) fn of(array: &dyn Array, column_type: ColumnType) -> Result<Self> {
        fn primitive<T: ArrowPrimitiveType<Native: Ordered>>(array: &dyn Array) -> Cells {
            Cells::collect(array.as_primitive::<T>().iter(), |out, it| {
                cell::push_integer(out, it.to_integer());
            })
        }
        Ok(match array.data_type() {
            _ if column_type == ColumnType::PlainNumeric => {
                let numbers = array
                    .as_string_view()
                    .iter()
                    .map(|it| it.map(|it| widened(&it.parse()?)).transpose());
                Self::collect(numbers.collect::<Result<Vec<_>>>()?.into_iter(), cell::push_numeric)
            }
            DataType::Boolean => Self::collect(array.as_boolean().iter(), |out, it| {
                cell::push_integer(out, it.into());
            }),
            DataType::Utf8View => Self::collect(
                array.as_string_view().iter().map(|it| it.map(str::as_bytes)),
                cell::push_bytes,
            ),
            DataType::Binary => Self::collect(array.as_binary::<i32>().iter(), cell::push_bytes),
            DataType::Interval(_) => Self::collect(
                array.as_primitive::<IntervalMonthDayNanoType>().iter(),
                cell::push_interval,
            ),
            DataType::LargeBinary => {
                Self::collect(array.as_binary::<i64>().iter(), cell::push_tensor)
            }
            other => with_primitive!(other, primitive(array)),
        })
    }

    pub(crate) fn collect<T>(
        values: impl Iterator<Item = Option<T>>,
        push: impl Fn(&mut Vec<u8>, T),
    ) -> Self {
        let count = values.size_hint().0;
        let mut cells =
            Self { bytes: Vec::with_capacity(8 * count), bounds: Vec::with_capacity(count + 1) };
        cells.bounds.push(0);
        for value in values {
            match value {
                Some(value) => push(&mut cells.bytes, value),
                None => cells.bytes.extend_from_slice(NULL),
            }
            cells.bounds.push(cells.bytes.len());
        }
        cells
    }

    #[inline]
    pub(crate) fn get(&self, row: usize) -> &[u8] {
        &self.bytes[self.bounds[row]..self.bounds[row + 1]]
    }
}

/// Returns the digits and the scale that the cell of a plain numeric has.
pub(crate) fn widened(number: &Numeric) -> Result<(i256, u8)> {
    let (scale, largest) = (
        u32::from(WIDE_NUMERIC_SCALE),
        Decimal256Type::MAX_FOR_EACH_PRECISION[WIDE_NUMERIC_DIGITS],
    );
    let is_exact = |it: &i256| {
        number.scale() <= scale || Numeric::from_unscaled(*it, scale).cmp(number).is_eq()
    };
    let Some(digits) =
        number.unscaled(scale).filter(|it| (-largest..=largest).contains(it) && is_exact(it))
    else {
        let (code, shown) =
            (if number.is_finite() { "22003" } else { "0A000" }, number.to_string());
        let whole = WIDE_NUMERIC_DIGITS - usize::from(WIDE_NUMERIC_SCALE);
        return Err(fail(
            code,
            format!("{shown:.100} is out of range for a column of type numeric"),
        )
        .hint(format!("it holds {whole} digits before the point and {scale} after it")));
    };
    Ok((digits, u8::try_from(number.scale().min(scale)).unwrap_or(WIDE_NUMERIC_SCALE)))
}

/// Decodes cells into an array that has the Arrow type of their column.
pub(crate) fn decode_cells<'a>(
    cells: impl Iterator<Item = &'a [u8]>,
    column_type: ColumnType,
) -> Result<ArrayRef> {
    fn primitive<T: ArrowPrimitiveType<Native: Ordered>>(
        integers: &mut dyn Iterator<Item = Option<i128>>,
        data_type: &DataType,
    ) -> ArrayRef {
        let array: PrimitiveArray<T> = integers.map(|it| it.map(T::Native::from_integer)).collect();
        Arc::new(array.with_data_type(data_type.clone()))
    }
    Ok(match &column_type.sql_type().arrow() {
        _ if column_type == ColumnType::PlainNumeric => {
            let text = |(digits, scale): (i256, u8)| {
                Numeric::from_unscaled(digits, WIDE_NUMERIC_SCALE.into())
                    .round(scale.into())
                    .to_string()
            };
            Arc::new(cells.map(|it| cell::numeric(it).map(text)).collect::<StringViewArray>())
        }
        DataType::Boolean => {
            Arc::new(cells.map(|it| Some(cell::integer(it)? != 0)).collect::<BooleanArray>())
        }
        DataType::Binary => Arc::new(cells.map(cell::bytes).collect::<BinaryArray>()),
        DataType::Interval(_) => Arc::new(
            cells.map(cell::interval).collect::<PrimitiveArray<IntervalMonthDayNanoType>>(),
        ),
        DataType::Utf8View => Arc::new(
            cells.map(cell::bytes).collect::<BinaryViewArray>().to_string_view().map_err(arrow)?,
        ),
        DataType::LargeBinary => Arc::new(cells.map(cell::tensor).collect::<LargeBinaryArray>()),
        other => with_primitive!(other, primitive(&mut cells.map(cell::integer), other)),
    })
}

/// Decodes some columns of rows. Each column is a slot and its type.
pub(crate) fn decode(rows: &[Bytes], columns: &[(usize, ColumnType)]) -> Result<Vec<ArrayRef>> {
    let width = columns.iter().map(|(slot, _)| slot + 1).max().unwrap_or(0);
    let padded =
        rows.iter().flat_map(|row| cell::cells(row).chain(std::iter::repeat(NULL)).take(width));
    let cells: Vec<&[u8]> = padded.collect();
    let column = |(slot, column_type): &(usize, ColumnType)| {
        decode_cells(cells.iter().skip(*slot).step_by(width).copied(), *column_type)
    };
    columns.iter().map(column).collect()
}

/// Returns rows with the cells of some slots replaced. `columns` has an element for each slot of the table.
pub(crate) fn patch(rows: &[Bytes], columns: &[Option<Cells>]) -> Vec<Bytes> {
    let mut patched = Vec::new();
    let patch = |(index, row): (usize, &Bytes)| {
        patched.clear();
        for (column, old) in columns.iter().zip(cell::cells(row).chain(std::iter::repeat(NULL))) {
            patched.extend_from_slice(column.as_ref().map_or(old, |cells| cells.get(index)));
        }
        Bytes::from(&patched[..])
    };
    rows.iter().enumerate().map(patch).collect()
}

/// Groups entries into batches, each with its keys and its rows.
pub(crate) fn batches(
    mut entries: impl Iterator<Item = Result<(Bytes, Bytes)>>,
) -> impl Iterator<Item = Result<(Vec<Bytes>, Vec<Bytes>)>> {
    std::iter::from_fn(move || {
        let (mut keys, mut rows, mut bytes) = (Vec::new(), Vec::new(), 0);
        while rows.len() < BATCH_ROWS && bytes < SCAN_BATCH_BYTES {
            match entries.next() {
                Some(Ok((key, row))) => {
                    bytes += row.len();
                    keys.push(key);
                    rows.push(row);
                }
                Some(Err(failure)) => return Some(Err(failure)),
                None => break,
            }
        }
        (!rows.is_empty()).then_some(Ok((keys, rows)))
    })
}
