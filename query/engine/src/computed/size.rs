//! Measures values, and estimates the result of a call before it is computed.

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray as _, GenericListArray, OffsetSizeTrait, RecordBatch,
};
use datafusion::arrow::compute::{cast, max};
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs};

/// The size of a string view, and the assumed size of any other small element.
const ELEMENT_BYTES: usize = 16;

const NANOSECONDS_PER_DAY: i128 = 86_400_000_000_000;

/// Returns whether the values of a type can have any size.
pub(crate) fn is_variable(data_type: &DataType) -> bool {
    data_type.is_string() || data_type.is_binary() || data_type.is_nested()
}

/// Returns the bytes of an array, or of one copy of a constant.
pub(super) fn of(value: &ColumnarValue) -> usize {
    match value {
        ColumnarValue::Array(it) => of_array(it),
        ColumnarValue::Scalar(it) => of_scalar(it),
    }
}

/// Returns the bytes of one copy of a value.
pub(crate) fn of_scalar(value: &ScalarValue) -> usize {
    match value {
        ScalarValue::List(it) => of_array(&**it),
        ScalarValue::LargeList(it) => of_array(&**it),
        ScalarValue::FixedSizeList(it) => of_array(&**it),
        ScalarValue::Struct(it) => of_array(&**it),
        ScalarValue::Map(it) => of_array(&**it),
        it => it.size() - size_of::<ScalarValue>() + ELEMENT_BYTES,
    }
}

/// Returns the bytes that a copy of a batch would take.
pub(crate) fn of_batch(batch: &RecordBatch) -> usize {
    batch.columns().iter().map(|it| of_array(it)).sum()
}

/// Returns the bytes of the largest row of a batch.
pub(crate) fn widest_row(batch: &RecordBatch) -> usize {
    let rows_differ = batch.columns().iter().any(|it| is_variable(it.data_type()));
    let rows = if rows_differ { batch.num_rows() } else { batch.num_rows().min(1) };
    of_rows(batch.columns().iter(), rows).into_iter().max().unwrap_or(0)
}

/// Returns the bytes of each row of these columns.
pub(crate) fn of_rows<'a>(columns: impl Iterator<Item = &'a ArrayRef>, rows: usize) -> Vec<usize> {
    let mut sizes = vec![0; rows];
    let fixed: usize = columns.map(|it| add_variable_bytes(it, &mut sizes)).sum();
    sizes.into_iter().map(|it| it + fixed).collect()
}

/// Adds the part of each value's bytes that varies to `sizes`, and returns the part that all values have.
fn add_variable_bytes(array: &dyn Array, sizes: &mut [usize]) -> usize {
    fn add(sizes: &mut [usize], bytes: impl Iterator<Item = usize>) -> usize {
        sizes.iter_mut().zip(bytes).for_each(|(size, bytes)| *size += bytes);
        ELEMENT_BYTES
    }
    fn add_lists<O: OffsetSizeTrait>(
        sizes: &mut [usize],
        offsets: &[O],
        values: &dyn Array,
    ) -> usize {
        let lengths = offsets.windows(2).map(|it| (it[1] - it[0]).as_usize());
        if !is_variable(values.data_type()) {
            let width = values.data_type().primitive_width().unwrap_or(1);
            return add(sizes, lengths.map(|it| it * width));
        }
        let values = values.slice(offsets[0].as_usize(), lengths.clone().sum());
        let mut elements = of_rows([&values].into_iter(), values.len()).into_iter();
        add(sizes, lengths.map(|it| elements.by_ref().take(it).sum()))
    }
    match array.data_type() {
        DataType::Utf8View => add(sizes, array.as_string_view().lengths().map(|it| it as usize)),
        DataType::BinaryView => add(sizes, array.as_binary_view().lengths().map(|it| it as usize)),
        DataType::Utf8 => add(sizes, array.as_string::<i32>().offsets().lengths()),
        DataType::LargeUtf8 => add(sizes, array.as_string::<i64>().offsets().lengths()),
        DataType::Binary => add(sizes, array.as_binary::<i32>().offsets().lengths()),
        DataType::LargeBinary => add(sizes, array.as_binary::<i64>().offsets().lengths()),
        DataType::List(_) => {
            let lists = array.as_list::<i32>();
            add_lists(sizes, lists.value_offsets(), lists.values())
        }
        DataType::LargeList(_) => {
            let lists = array.as_list::<i64>();
            add_lists(sizes, lists.value_offsets(), lists.values())
        }
        DataType::Map(..) => {
            add_lists(sizes, array.as_map().value_offsets(), array.as_map().entries())
        }
        DataType::Struct(_) => {
            array.as_struct().columns().iter().map(|it| add_variable_bytes(it, sizes)).sum()
        }
        // A copy of a row shares the dictionary.
        DataType::Dictionary(..) => ELEMENT_BYTES,
        other => other.primitive_width().unwrap_or_else(|| of_array(array) / array.len().max(1)),
    }
}

/// Returns the bytes of a value as an array of `rows` rows.
pub(super) fn for_rows(value: &ColumnarValue, rows: usize) -> usize {
    of(value).saturating_mul(if matches!(value, ColumnarValue::Array(_)) { 1 } else { rows })
}

/// Returns the memory that a call needs at most, within a small factor. It is closest for a single row.
pub(super) fn estimate(name: &str, call: &ScalarFunctionArgs) -> usize {
    let (arguments, rows) = (&call.args[..], call.number_rows);
    let size = |value| for_rows(value, rows);
    let all = |values: &[ColumnarValue]| {
        values.iter().map(|it| for_rows(it, rows)).fold(0, usize::saturating_add)
    };
    if !is_variable(call.return_type()) {
        // Many functions copy a constant for each row.
        let is_copied =
            |it: &&_| matches!(it, ColumnarValue::Scalar(it) if is_variable(&it.data_type()));
        return arguments.iter().filter(is_copied).map(size).fold(0, usize::saturating_add);
    }
    let (unit, count) = match (name, arguments) {
        ("repeat", [text, count]) => (text_bytes(text, rows), largest(count)),
        ("lpad" | "rpad", [_, length, ..]) => (rows, largest(length)),
        ("array_repeat", [element, count]) => (size(element), largest(count)),
        ("array_resize", [_, length, fill @ ..]) => {
            (all(fill).max(rows * ELEMENT_BYTES), largest(length))
        }
        ("range" | "generate_series", _) => (size_of::<i64>(), range_elements(arguments, rows)),
        ("concat_ws", [separator, ..]) => (size(separator), arguments.len()),
        ("replace", [text, from, to]) => match [text, from].map(only_text) {
            [Some(text), Some(from)] if rows == 1 => (text.matches(from).count(), length(to)),
            [_, from] => (size(text) / from.map_or(1, |it| it.len().max(1)), length(to)),
        },
        ("regexp_replace", [text, _, to]) => (size(text), occurrences(to, &['\\', '$'])),
        ("regexp_replace", [text, _, to, _]) => (size(text), length(to)),
        ("regexp_match", [text, pattern, ..]) => (size(text), occurrences(pattern, &['('])),
        ("array_to_string", [list, inserted @ ..])
        | ("array_replace", [list, _, inserted @ ..]) => {
            (size(list) / size_of::<i32>(), inserted.iter().map(length).sum())
        }
        ("string_to_array", [text, ..]) => (size(text), size_of::<i32>()),
        _ => (0, 0),
    };
    unit.saturating_mul(count).saturating_add(all(arguments))
}

/// Returns the bytes that a copy of the rows would take. The buffers of a slice or of a view can be larger or smaller.
pub(crate) fn of_array(array: &dyn Array) -> usize {
    fn of_list<O: OffsetSizeTrait>(list: &GenericListArray<O>) -> usize {
        let [start, end] = [0, list.len()].map(|row| list.value_offsets()[row].as_usize());
        list.len() * size_of::<O>() + of_array(&list.values().slice(start, end - start))
    }
    let of_views = |views: &[u128]| {
        let lengths =
            views.iter().map(|it| usize::try_from(it & u128::from(u32::MAX)).unwrap_or(0));
        views.len() * ELEMENT_BYTES + lengths.sum::<usize>()
    };
    match array.data_type() {
        DataType::Utf8View => of_views(array.as_string_view().views()),
        DataType::BinaryView => of_views(array.as_binary_view().views()),
        DataType::List(_) => of_list(array.as_list::<i32>()),
        DataType::LargeList(_) => of_list(array.as_list::<i64>()),
        DataType::FixedSizeList(..) => of_array(array.as_fixed_size_list().values()),
        DataType::Struct(_) => array.as_struct().columns().iter().map(|it| of_array(it)).sum(),
        DataType::Map(..) => {
            let map = array.as_map();
            let [start, end] = [0, map.len()].map(|row| map.offsets()[row].unsigned_abs() as usize);
            of_array(&map.entries().slice(start, end - start))
        }
        _ => array.to_data().get_slice_memory_size().unwrap_or(0),
    }
}

/// Returns the text of a constant, or of an array with one row.
fn only_text(value: &ColumnarValue) -> Option<&str> {
    match value {
        ColumnarValue::Scalar(it) => Some(it.try_as_str()?.unwrap_or_default()),
        ColumnarValue::Array(it) if it.len() != 1 => None,
        ColumnarValue::Array(it) => match it.data_type() {
            DataType::Utf8 => Some(it.as_string::<i32>().value(0)),
            DataType::LargeUtf8 => Some(it.as_string::<i64>().value(0)),
            DataType::Utf8View => Some(it.as_string_view().value(0)),
            _ => None,
        },
    }
}

/// Returns at least the bytes of the longest row.
fn length(value: &ColumnarValue) -> usize {
    only_text(value).map_or_else(|| of(value), str::len)
}

/// Returns at least the bytes of the texts of all rows.
fn text_bytes(value: &ColumnarValue, rows: usize) -> usize {
    only_text(value).map_or_else(|| of(value), |it| it.len() * rows)
}

/// Returns at least the number of these characters in any row.
fn occurrences(value: &ColumnarValue, characters: &[char]) -> usize {
    only_text(value).map_or_else(|| of(value), |it| it.matches(characters).count())
}

/// Returns the largest integer, or 0.
fn largest(counts: &ColumnarValue) -> usize {
    let counts = counts.to_array(1).ok().and_then(|it| cast(&it, &DataType::Int64).ok());
    let largest = counts.and_then(|it| max(it.as_primitive::<Int64Type>()));
    largest.and_then(|it| it.try_into().ok()).unwrap_or(0)
}

/// Returns the number of elements in the ranges of all rows.
fn range_elements(arguments: &[ColumnarValue], rows: usize) -> usize {
    let of_row = |row| {
        let at = |value: &ColumnarValue| match value {
            ColumnarValue::Array(it) => position(&ScalarValue::try_from_array(it, row).ok()?),
            ColumnarValue::Scalar(it) => position(it),
        };
        let (distance, step) = match arguments {
            [end] => (at(end)?, 1),
            [start, end] => (at(end)? - at(start)?, 1),
            [start, end, step] => (at(end)? - at(start)?, at(step)?),
            _ => return None,
        };
        Some(usize::try_from(distance.checked_div(step)?.max(0)).unwrap_or(usize::MAX))
    };
    (0..rows).filter_map(of_row).fold(0, usize::saturating_add)
}

/// Returns an integer, or a time or an interval in nanoseconds. A month has its least length.
fn position(value: &ScalarValue) -> Option<i128> {
    Some(match *value {
        ScalarValue::Int32(it) => it?.into(),
        ScalarValue::Int64(it) => it?.into(),
        ScalarValue::TimestampMicrosecond(it, _) => i128::from(it?) * 1000,
        ScalarValue::IntervalMonthDayNano(Some(it)) => {
            (i128::from(it.months) * 28 + i128::from(it.days)) * NANOSECONDS_PER_DAY
                + i128::from(it.nanoseconds)
        }
        _ => return None,
    })
}
