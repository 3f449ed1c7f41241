//! `extract`, `date_part`, `date_trunc` and `date_bin`. They run on every row of large logs, so constant units have their own loops.

use std::cell::Cell;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, Decimal128Array, Float64Array};
use datafusion::arrow::datatypes::{IntervalMonthDayNano as Interval, TimestampMicrosecondType};
use datafusion::logical_expr::ColumnarValue;
use pyralog_values::time::{
    Civil, DAY_US, Unit, Zone, add_interval, checked_timestamp, is_finite, midnight, nearest_float,
    new_interval, out_of_range,
};
use pyralog_values::{Datum, Error, Numeric, Result, Type};

use super::{
    TIMESTAMPS, constant, given_zone, is_finite_date, map_times, parts, strictly, zone_of, zoned,
};
use crate::functions::{Arguments, Call, Functions};
use crate::{Binder, Typed};

pub(super) fn declare(all: &mut Functions) {
    all.batch("$extract(text, any) numeric", extract).stable();
    for own in ["date", "time", "timestamp", "timestamptz", "interval"] {
        zoned(own, all.rewrite(&format!("extract(text, {own}) numeric"), bind_extract));
        zoned(own, all.batch(&format!("date_part(text, {own}) float8"), extract));
    }
    for own in TIMESTAMPS {
        zoned(own, all.batch(&format!("date_trunc(text, {own}) {own}"), date_trunc));
        all.batch(&format!("date_bin(interval, {own}) {own}"), date_bin);
        zoned(own, all.batch(&format!("date_bin(interval, {own}, {own}) {own}"), date_bin));
    }
    all.row("date_trunc(text, timestamptz, text) timestamptz", |row| {
        row.text(0).parse::<Unit>()?.truncate(row[1].int(), given_zone(row, 2)?).map(Datum::from)
    });
    all.row("date_trunc(text, interval) interval", |row| {
        unit(row)?.truncate_interval(row[1].interval()).map(Datum::from)
    });
    all.alias("datepart", "date_part");
    all.alias("datetrunc", "date_trunc");
}

/// Gives a constant field of a column a fixed scale, which is much faster but cannot be infinite.
fn bind_extract(binder: &mut Binder<'_>, arguments: Vec<Typed>) -> Result<Typed> {
    let own = &arguments[1].sql_type;
    let result = match arguments[0].literal() {
        Some(Datum::Text(name)) if arguments[1].literal().is_none() => match name
            .parse::<Unit>()?
            .check(own)?
        {
            Unit::Epoch | Unit::Julian if *own == Type::Date => Type::decimal(15, 0),
            Unit::Julian => Type::Numeric,
            unit => Type::decimal(if unit == Unit::Epoch { 16 } else { 10 }, unit.scale().into()),
        },
        _ => Type::Numeric,
    };
    binder.call_as("$extract", arguments, result)
}

fn unit(row: &Arguments<'_>) -> Result<Unit> {
    Ok(*row.compiled(row.text(0), || row.text(0).parse())?)
}

/// Returns a constant unit and a column of timestamps, if those are the arguments.
fn unit_and_times<'a>(call: &Call, arguments: &'a [ColumnarValue]) -> Option<(Unit, &'a ArrayRef)> {
    match (constant(call, arguments, 0)?, &arguments[1], &call.types[1]) {
        (
            Datum::Text(name),
            ColumnarValue::Array(times),
            own @ (Type::Timestamp | Type::TimestampTz),
        ) => Some((name.parse::<Unit>().ok()?.check(own).ok()?, times)),
        _ => None,
    }
}

fn extract(call: &Call, arguments: &[ColumnarValue], rows: usize) -> Result<ArrayRef> {
    if let Some((unit, times)) = unit_and_times(call, arguments)
        .filter(|it| it.0 != Unit::Julian && call.result != Type::Numeric)
    {
        let (times, zone) = (times.as_primitive::<TimestampMicrosecondType>(), zone_of(call, 1));
        if times.values().iter().all(|it| is_finite(*it)) {
            let divisor = 10_f64.powi(unit.scale().into());
            return Ok(if call.result == Type::Double {
                let fields: Float64Array =
                    times.unary(|it| nearest_float(unit.of_instant(it, zone)) / divisor);
                Arc::new(fields)
            } else {
                let fields: Decimal128Array = times.unary(|it| unit.of_instant(it, zone).into());
                Arc::new(fields.with_data_type(call.result.arrow()))
            });
        }
    }
    strictly(call, arguments, rows, &|row| match (field(row)?, &row.call.result) {
        (field, Type::Double) => Ok(field.map(|it| it.to_f64()).into()),
        (Some(field), Type::Decimal(..)) if !field.is_finite() => {
            Err(Error::unsupported("extract of this field from a column with an infinity")
                .hint("use date_part"))
        }
        (field, _) => Ok(field.into()),
    })
}

fn field(row: &Arguments<'_>) -> Result<Option<Numeric>> {
    let (own, value) = match &row.call.types[1] {
        // Unlike `extract`, `date_part` reads a date as its midnight.
        Type::Date if row.call.result == Type::Double => {
            (&Type::Timestamp, midnight(row[1].int())?.into())
        }
        own => (own, row[1].borrowed()),
    };
    let (unit, zone) = (unit(row)?.check(own)?, zone_of(row.call, 1));
    let scaled = match own {
        Type::Interval => unit.of_interval(value.interval()),
        Type::Time => unit.of_time(value.int()).into(),
        Type::Date if is_finite_date(value.int()) => {
            return Ok(Some(unit.of_date(value.int()).into()));
        }
        Type::Timestamp | Type::TimestampTz if is_finite(value.int()) => {
            unit.of_instant(value.int(), zone).into()
        }
        _ => {
            return unit
                .is_monotonic()
                .then(|| if value.int() < 0 { "-Infinity" } else { "Infinity" }.parse())
                .transpose();
        }
    };
    let field = Numeric::new(scaled, unit.scale().into());
    if unit == Unit::Julian {
        return field
            .add(&Numeric::from(zone.local(value.int())?.rem_euclid(DAY_US)).div(&DAY_US.into())?)
            .map(Some);
    }
    Ok(Some(field))
}

fn date_trunc(call: &Call, arguments: &[ColumnarValue], rows: usize) -> Result<ArrayRef> {
    let zone = zone_of(call, 1);
    match unit_and_times(call, arguments) {
        Some((unit, times)) if zone == Zone::UTC && unit <= Unit::Day => {
            fixed_bins(times, unit.clock_us().unwrap_or(DAY_US), 0)
        }
        Some((unit, times)) => map_times(times, |it| unit.truncate(it, zone)),
        None => strictly(call, arguments, rows, &move |row| {
            unit(row)?.truncate(row[1].int(), zone).map(Datum::from)
        }),
    }
}

/// Without an origin, bins start at 1970 in UTC.
fn date_bin(call: &Call, arguments: &[ColumnarValue], rows: usize) -> Result<ArrayRef> {
    let (origin, zone) = if arguments.len() > 2 {
        (constant(call, arguments, 2), zone_of(call, 1))
    } else {
        (Some(0.into()), Zone::UTC)
    };
    if let (
        Some(Datum::Interval(stride @ Interval { months: 0, .. })),
        ColumnarValue::Array(times),
        Some(Datum::Int(origin)),
    ) = (constant(call, arguments, 0), &arguments[1], origin)
    {
        return fixed_bins(times, stride_us(stride)?, finite_origin(origin)?);
    }
    strictly(call, arguments, rows, &move |row| {
        let (stride, time, origin) =
            (row[0].interval(), row[1].int(), finite_origin(row.get(2).map_or(0, Datum::int))?);
        match parts(stride) {
            _ if !is_finite(time) => Ok(time),
            [0, ..] => fixed_bin(time, stride_us(stride)?, origin),
            [months, 0, 0] if months > 0 => month_bin(time, months, origin, zone),
            _ => Err(Error::unsupported(
                "a stride with a negative number of months, or with months and a smaller unit,",
            )),
        }
        .map(Datum::from)
    })
}

fn finite_origin(origin: i64) -> Result<i64> {
    if is_finite(origin) { Ok(origin) } else { Err(out_of_range("origin")) }
}

fn stride_us(stride: Interval) -> Result<i64> {
    let [_, days, time_us] = parts(stride);
    match days.checked_mul(DAY_US).and_then(|it| it.checked_add(time_us)) {
        Some(length @ 1..) => Ok(length),
        Some(_) => Err(Error::new("22008", "stride must be greater than zero")),
        None => Err(out_of_range("interval")),
    }
}

fn fixed_bin(time: i64, length: i64, origin: i64) -> Result<i64> {
    checked_timestamp(
        time.checked_sub(origin).and_then(|it| time.checked_sub(it.rem_euclid(length))),
    )
}

/// Bins a column. The times of a log are nearly sorted, so most are in the bin of the previous one and need no division.
fn fixed_bins(times: &ArrayRef, length: i64, origin: i64) -> Result<ArrayRef> {
    let last = Cell::new((0, 0));
    map_times(times, |time| {
        let (start, end) = last.get();
        if (start..end).contains(&time) {
            return Ok(start);
        } else if !is_finite(time) {
            return Ok(time);
        }
        let start = fixed_bin(time, length, origin)?;
        last.set((start, start.saturating_add(length)));
        Ok(start)
    })
}

fn month_bin(time: i64, months: i64, origin: i64, zone: Zone) -> Result<i64> {
    let month = |it| zone.local(it).map(|it| Civil::of_days(it.div_euclid(DAY_US)).months());
    let start = |bin: i64| add_interval(origin, new_interval(bin * months, 0, 0)?, zone);
    let bin = (month(time)? - month(origin)?).div_euclid(months);
    start(bin).and_then(|it| if it <= time { Ok(it) } else { start(bin - 1) })
}
