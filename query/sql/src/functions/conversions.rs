//! The functions with which the binder implements casts, keys, constructors and comparisons.

use std::cmp::Ordering;
use std::sync::Arc;

use datafusion::arrow::array::{
    Array as _, ArrayRef, AsArray as _, BinaryBuilder, Decimal128Array, NullBufferBuilder,
    StructArray,
};
use datafusion::arrow::compute::kernels::numeric;
use datafusion::arrow::datatypes::{DataType, TimestampMicrosecondType};
use datafusion::logical_expr::ColumnarValue;
use pyralog_values::cast::{self, Context};
use pyralog_values::column::{self, Reader};
use pyralog_values::key::{self, Purpose};
use pyralog_values::{Datum, Declared, Error, Result, Type, foreign, mixed, time};

use super::{Arguments, Call, Functions, Volatility, from_datafusion};

pub(super) fn declare(all: &mut Functions) {
    for volatility in [Volatility::Immutable, Volatility::Stable] {
        for (signature, context) in
            [("$cast(any) any", Context::Explicit), ("$assign(any) any", Context::Assignment)]
        {
            let convert = move |call: &Call, values: &[ColumnarValue], rows| {
                cast::array(
                    &array(&values[0], rows)?,
                    &call.types[0],
                    &target(call),
                    context,
                    &call.environment,
                )
            };
            all.batch(signature, convert).partial().volatility = volatility;
        }
        all.batch("$try_cast(any) any", |call, values, rows| {
            cast::try_array(
                &array(&values[0], rows)?,
                &call.types[0],
                &target(call),
                &call.environment,
            )
        })
        .volatility = volatility;
    }
    all.batch("$import(any) any", |call, values, rows| {
        foreign::import(&array(&values[0], rows)?, &call.result)
    });
    for (signature, purpose) in
        [("$key(any) any", Purpose::Equality), ("$order_key(any) any", Purpose::Order)]
    {
        all.batch(signature, move |call, values, rows| {
            key::array(&call.types[0], &array(&values[0], rows)?, purpose, &call.environment)
        });
    }
    all.batch("$number_key(any, bool) bytea", number_keys);
    all.batch("$instant(any, bool) any", instants).stable();
    all.batch("$record(any...) any", |call, values, rows| {
        let DataType::Struct(fields) = call.result.arrow() else {
            unreachable!("the result is a record")
        };
        Ok(Arc::new(StructArray::try_new(
            fields,
            values.iter().map(|it| array(it, rows)).collect::<Result<_>>()?,
            None,
        )?))
    });
    all.row_with_nulls("$array(any...) any", |row| {
        Ok((0..row.len()).map(|it| row.at(it).borrowed()).collect())
    });
    all.row_with_nulls("$coalesce(any...) any", |row| {
        Ok((0..row.len()).find_map(|it| row.at(it).non_null()).map_or(Datum::Null, Datum::borrowed))
    });
    all.row_with_nulls("$greatest(any...) any", |row| Ok(extreme(row, Ordering::Greater)));
    all.row_with_nulls("$least(any...) any", |row| Ok(extreme(row, Ordering::Less)));
    all.row_with_nulls("$quantified(any, any, text, bool) bool", |row| Ok(quantified(row).into()));
    all.batch("$ordinality(any...) int8[]", |call, arrays, rows| {
        let arrays = arrays.iter().map(|it| array(it, rows)).collect::<Result<Vec<_>>>()?;
        let length = |row| {
            arrays
                .iter()
                .filter(|it| it.is_valid(row))
                .map(|it| it.as_list::<i32>().value_length(row))
                .max()
        };
        column::collect(&call.result, (0..rows).map(|row| (1..=length(row).unwrap_or(0)).collect()))
    });
    all.batch("$check_bound(timestamptz, interval, bool) timestamptz", check_bound).stable();
    all.batch("$asof() bool", |_, _, _| {
        Err(Error::new("42601", "ASOF is not allowed in this join"))
    })
    .volatile();
    for json in ["json", "jsonb"] {
        all.sql(&format!("{json}_to_record({json}) {json}"), "$1");
        all.rewrite(&format!("{json}_to_recordset({json}) {json}"), move |binder, array| {
            binder.call(&format!("{json}_array_elements"), array)
        });
    }
    all.rewrite("unnest(T[]) setof T", |_, mut arguments| Ok(arguments.swap_remove(0)));
}

fn array(value: &ColumnarValue, rows: usize) -> Result<ArrayRef> {
    value.to_array(rows).map_err(from_datafusion)
}

fn target(call: &Call) -> Declared {
    Declared { sql_type: call.result.clone(), modifier: call.modifier }
}

fn is_true(flag: &ColumnarValue) -> bool {
    matches!(flag, ColumnarValue::Scalar(it) if *it == true.into())
        || matches!(flag, ColumnarValue::Array(it) if it.as_boolean().true_count() > 0)
}

/// Returns the keys of numbers. Any other mixed value has no key if the flag requests an order, and otherwise an empty one.
fn number_keys(call: &Call, values: &[ColumnarValue], rows: usize) -> Result<ArrayRef> {
    let (is_order, column) = (is_true(&values[1]), array(&values[0], rows)?);
    let (reader, mut keys, mut bytes) = (
        Reader::new(&call.types[0], &column),
        BinaryBuilder::with_capacity(rows, 16 * rows),
        Vec::new(),
    );
    for row in 0..rows {
        bytes.clear();
        let has_key = match reader.get(row) {
            Datum::Null => false,
            Datum::Text(text) => mixed::number_key(&text, &mut bytes) || !is_order,
            number => {
                key::write(&call.types[0], &number, &call.environment, &mut bytes);
                true
            }
        };
        keys.append_option(has_key.then_some(&bytes));
    }
    Ok(Arc::new(keys.finish()))
}

/// Returns nanoseconds since 1970. Text that is not a time gives null if the flag requests an order, and otherwise a number that no
/// time has.
fn instants(call: &Call, values: &[ColumnarValue], rows: usize) -> Result<ArrayRef> {
    let (other, column) =
        ((!is_true(&values[1])).then_some(1_i128 << 100), array(&values[0], rows)?);
    if let Some(texts) = column.as_string_view_opt() {
        let mut reader = time::InstantReader::new(call.environment.zone);
        let (mut instants, mut valid) = (vec![0; texts.len()], NullBufferBuilder::new(texts.len()));
        for (row, instant) in instants.iter_mut().enumerate() {
            let found =
                if texts.is_valid(row) { reader.read(texts.value(row)).or(other) } else { None };
            valid.append(found.is_some());
            *instant = found.unwrap_or(0);
        }
        let instants = Decimal128Array::new(instants.into(), valid.finish());
        return Ok(Arc::new(instants.with_data_type(call.result.arrow())));
    }
    let (reader, unit) = (
        Reader::new(&call.types[0], &column),
        if call.types[0] == Type::TimestampTz { 1000 } else { 1 },
    );
    let instant = |row| match reader.get(row) {
        Datum::Int(time) => Some(i128::from(time) * unit),
        _ => None,
    };
    Ok(Arc::new(
        (0..rows).map(instant).collect::<Decimal128Array>().with_data_type(call.result.arrow()),
    ))
}

fn extreme<'a>(row: &Arguments<'a>, wanted: Ordering) -> Datum<'a> {
    let values = (0..row.len()).filter_map(|it| row.at(it).non_null());
    let best = values.reduce(|best, next| {
        if key::compare(&row.call.result, next, best, row.environment()) == wanted {
            next
        } else {
            best
        }
    });
    best.map_or(Datum::Null, Datum::borrowed)
}

/// Compares a value with each element of an array, as `ANY` or `ALL` does. One of the two can be mixed and the other a number.
fn quantified(row: &Arguments<'_>) -> Option<bool> {
    let (own, symbol, is_all) = (&row.call.types[0], row.text(2), row[3].bool());
    let number = |it: &Datum<'_>| {
        if let Datum::Text(text) = it { mixed::number(text) } else { Some(it.numeric().clone()) }
    };
    let test = |element: &Datum<'_>| {
        let (value, element) = (row[0].non_null()?, element.non_null()?);
        let order = match row.call.types[1].element() {
            Some(other) if other == own => {
                Some(key::compare(own, value, element, row.environment()))
            }
            _ => number(value).zip(number(element)).map(|(a, b)| a.cmp(&b)),
        };
        match symbol {
            "=" => Some(order == Some(Ordering::Equal)),
            "<>" | "!=" => Some(order != Some(Ordering::Equal)),
            _ => order.map(|it| {
                symbol.contains(if it.is_lt() {
                    '<'
                } else if it.is_gt() {
                    '>'
                } else {
                    '='
                })
            }),
        }
    };
    let mut result = Some(is_all);
    for element in row[1].non_null()?.list() {
        match test(element) {
            Some(holds) if holds != is_all => return Some(holds),
            Some(_) => {}
            None => result = None,
        }
    }
    result
}

fn check_bound(call: &Call, values: &[ColumnarValue], rows: usize) -> Result<ArrayRef> {
    let (times, offsets) = (array(&values[0], rows)?, array(&values[1], rows)?);
    let local = times
        .as_primitive::<TimestampMicrosecondType>()
        .clone()
        .with_timezone(call.environment.zone.to_string());
    let step = if is_true(&values[2]) { numeric::sub } else { numeric::add };
    step(&local, &offsets).map(|_| times).map_err(|_| {
        Error::new("22008", "a bound of a RANGE frame is a local time at which the clocks change")
            .hint("give the offset in hours, or order by the local time with AT TIME ZONE")
    })
}
