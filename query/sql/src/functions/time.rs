//! The operators and functions of dates, times, timestamps and intervals.
//!
//! Most functions have one body for `timestamp` and `timestamptz`, since a local time behaves like an instant in UTC.

mod fields;
mod from_text;
mod making;
mod series;
mod template;
mod to_char;

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::datatypes::{IntervalMonthDayNano as Interval, TimestampMicrosecondType};
use datafusion::logical_expr::ColumnarValue;
use pyralog_values::cast::Context;
use pyralog_values::column::Reader;
use pyralog_values::time::{
    self, DAY_US, Zone, add_interval, checked_date, is_finite, new_interval, out_of_range,
    scale_interval,
};
use pyralog_values::{Datum, Declared, Error, Modifier, Result, Type};

use super::{Arguments, Call, Declaration, Functions, RowFunction};
use crate::{Binder, Typed};

const TIMESTAMPS: [&str; 2] = ["timestamp", "timestamptz"];

pub(super) fn declare(all: &mut Functions) {
    declare_clock(all);
    declare_dates(all);
    declare_timestamps(all);
    declare_intervals(all);
    declare_zones(all);
    declare_overlaps(all);
    fields::declare(all);
    from_text::declare(all);
    making::declare(all);
    series::declare(all);
    to_char::declare(all);
}

fn declare_clock(all: &mut Functions) {
    let instants = [
        "now",
        "transaction_timestamp",
        "statement_timestamp",
        "clock_timestamp",
        "current_timestamp",
    ]
    .map(|it| (it, Type::TimestampTz));
    let others = [
        ("current_date", Type::Date),
        ("today", Type::Date),
        ("localtimestamp", Type::Timestamp),
        ("localtime", Type::Time),
        ("current_time", Type::Time),
    ];
    for (name, result) in instants.into_iter().chain(others) {
        let takes_places =
            name.contains("time") && (name.starts_with("current") || name.starts_with("local"));
        for parameters in ["", "int4"].into_iter().take(1 + usize::from(takes_places)) {
            let sql_type = result.clone();
            all.rewrite(
                &format!("{name}({parameters}) {}", result.internal_name()),
                move |binder, arguments| {
                    let modifier = match arguments.first().map(Typed::literal) {
                        None => Modifier::None,
                        Some(Some(Datum::Int(places @ 0..))) => {
                            Modifier::Seconds(places.min(6).try_into().unwrap_or(6))
                        }
                        Some(_) => {
                            return Err(Error::new(
                                "42601",
                                format!("the precision of {name} must be a constant from 0 to 6"),
                            ));
                        }
                    };
                    let now = binder.now();
                    binder.convert(
                        now,
                        &Declared { sql_type: sql_type.clone(), modifier },
                        Context::Explicit,
                    )
                },
            )
            .stable();
        }
    }
}

fn declare_dates(all: &mut Functions) {
    for (symbol, sign) in [("+", 1), ("-", -1)] {
        all.row(&format!("{symbol}(date, int4) date"), move |row| {
            let date = row[0].int();
            Ok(if is_finite_date(date) {
                checked_date(date.checked_add(row[1].int().saturating_mul(sign)))?
            } else {
                date
            }
            .into())
        });
        all.rewrite(
            &format!("{symbol}(date, interval) timestamp"),
            move |binder, mut arguments| {
                arguments[0] = binder.cast(arguments[0].clone(), &Type::Timestamp)?;
                binder.call(symbol, arguments)
            },
        );
        all.row(&format!("{symbol}(time, interval) time"), move |row| {
            Ok((row[0].int() + sign * (row[1].interval().nanoseconds / 1000))
                .rem_euclid(DAY_US)
                .into())
        });
    }
    all.row("-(date, date) int4", |row| {
        let are_finite = is_finite_date(row[0].int()) && is_finite_date(row[1].int());
        if are_finite {
            Ok((row[0].int() - row[1].int()).into())
        } else {
            Err(Error::new("22008", "cannot subtract infinite dates"))
        }
    });
    all.row("+(date, time) timestamp", |row| {
        add_interval(time::midnight(row[0].int())?, new_interval(0, 0, row[1].int())?, Zone::UTC)
            .map(Datum::from)
    });
    all.row("-(time, time) interval", |row| {
        new_interval(0, 0, row[0].int() - row[1].int()).map(Datum::from)
    });
    for signature in [
        "+(int4, date) date",
        "+(interval, date) timestamp",
        "+(time, date) timestamp",
        "+(interval, time) time",
        "+(interval, timestamp) timestamp",
        "+(interval, timestamptz) timestamptz",
    ] {
        all.sql(signature, "$2 + $1");
    }
    all.row("isfinite(date) bool", |row| Ok(is_finite_date(row[0].int()).into()));
    all.rewrite("date(any) date", |binder, mut arguments| {
        binder.cast(arguments.remove(0), &Type::Date)
    });
}

fn declare_timestamps(all: &mut Functions) {
    for own in TIMESTAMPS {
        for (symbol, sign) in [("+", 1), ("-", -1)] {
            zoned(
                own,
                all.batch(
                    &format!("{symbol}({own}, interval) {own}"),
                    move |call, arguments, rows| {
                        let zone = zone_of(call, 0);
                        if let Some(Datum::Interval(interval)) = constant(call, arguments, 1)
                            && let ColumnarValue::Array(times) = &arguments[0]
                        {
                            let interval = sum(Interval::ZERO, sign, interval)?;
                            return map_times(times, |it| add_interval(it, interval, zone));
                        }
                        strictly(call, arguments, rows, &move |row| {
                            add_interval(
                                row[0].int(),
                                sum(Interval::ZERO, sign, row[1].interval())?,
                                zone,
                            )
                            .map(Datum::from)
                        })
                    },
                ),
            );
        }
        all.row(&format!("-({own}, {own}) interval"), |row| {
            if !is_finite(row[0].int()) || !is_finite(row[1].int()) {
                return Err(Error::new("22008", "cannot subtract infinite timestamps"));
            }
            let length =
                row[0].int().checked_sub(row[1].int()).ok_or_else(|| out_of_range("interval"))?;
            new_interval(0, length / DAY_US, length % DAY_US).map(Datum::from)
        });
        all.row(&format!("isfinite({own}) bool"), |row| Ok(is_finite(row[0].int()).into()));
        zoned(
            own,
            all.row(&format!("age({own}, {own}) interval"), |row| {
                time::age(row[0].int(), row[1].int(), zone_of(row.call, 0)).map(Datum::from)
            }),
        );
        all.rewrite(&format!("age({own}) interval"), |binder, mut arguments| {
            let today = binder.call("current_date", Vec::new())?;
            arguments.insert(0, binder.cast(today, &arguments[0].sql_type)?);
            binder.call("age", arguments)
        })
        .stable();
    }
}

fn declare_intervals(all: &mut Functions) {
    all.row("+(interval, interval) interval", |row| {
        sum(row[0].interval(), 1, row[1].interval()).map(Datum::from)
    });
    all.row("-(interval, interval) interval", |row| {
        sum(row[0].interval(), -1, row[1].interval()).map(Datum::from)
    });
    all.row("-(interval) interval", |row| {
        sum(Interval::ZERO, -1, row[0].interval()).map(Datum::from)
    });
    all.row("*(interval, float8) interval", |row| {
        scale_interval(row[0].interval(), |it| it * row[1].float()).map(Datum::from)
    });
    all.sql("*(float8, interval) interval", "$2 * $1");
    all.row("/(interval, float8) interval", |row| match row[1].float() {
        0.0 => Err(Error::new("22012", "division by zero")),
        divisor => scale_interval(row[0].interval(), |it| it / divisor).map(Datum::from),
    })
    .partial();
    all.row("isfinite(interval) bool", |_| Ok(true.into()));
    all.row("justify_hours(interval) interval", |row| {
        let [months, days, time_us] = parts(row[0].interval());
        let (days, time_us) = carry(days, time_us, DAY_US);
        new_interval(months, days, time_us).map(Datum::from)
    });
    all.row("justify_days(interval) interval", |row| {
        let [months, days, time_us] = parts(row[0].interval());
        let (months, days) = carry(months, days, 30);
        new_interval(months, days, time_us).map(Datum::from)
    });
    all.row("justify_interval(interval) interval", |row| {
        let [months, days, time_us] = parts(row[0].interval());
        let (days, time_us) = carry(months * 30 + days, time_us, DAY_US);
        new_interval(days / 30, days % 30, time_us).map(Datum::from)
    });
}

fn declare_zones(all: &mut Functions) {
    for zone in ["text", "interval"] {
        all.row(&format!("timezone({zone}, timestamptz) timestamp"), |row| {
            let local = given_zone(row, 0)?.local(row[1].int())?;
            Ok(if is_finite(local) { time::checked_timestamp(Some(local))? } else { local }.into())
        });
        all.row(&format!("timezone({zone}, timestamp) timestamptz"), |row| {
            given_zone(row, 0)?.instant(row[1].int()).map(Datum::from)
        });
    }
    all.sql("to_local_time(timestamptz) timestamp", "CAST($1 AS timestamp)").stable();
}

fn declare_overlaps(all: &mut Functions) {
    for own in ["time", "timestamp", "timestamptz"] {
        all.row_with_nulls(&format!("overlaps({own}, {own}, {own}, {own}) bool"), |row| {
            Ok(overlaps(row).into())
        });
        for (first, second) in [(own, "interval"), ("interval", own), ("interval", "interval")] {
            all.rewrite(&format!("overlaps({own}, {first}, {own}, {second}) bool"), bind_overlaps);
        }
    }
}

/// Replaces each length by the end of its period.
fn bind_overlaps(binder: &mut Binder<'_>, mut arguments: Vec<Typed>) -> Result<Typed> {
    for end in [1, 3] {
        if arguments[end].sql_type == Type::Interval {
            arguments[end] = binder.call("+", arguments[end - 1..=end].to_vec())?;
        }
    }
    binder.call("overlaps", arguments)
}

/// Compares two periods. One with a single known bound starts there.
fn overlaps(row: &[Datum<'_>]) -> Option<bool> {
    let period = |at: usize| match [at, at + 1].map(|it| row[it].non_null().map(Datum::int)) {
        [Some(one), Some(other)] => Some((one.min(other), Some(one.max(other)))),
        [one, other] => Some((one.or(other)?, None)),
    };
    let (one, other) = (period(0)?, period(2)?);
    let (first, second) = (one.min(other), one.max(other));
    if first.0 < second.0 && second.0 < first.1? {
        Some(true)
    } else {
        first.1.and(second.1).map(|_| first.0 == second.0)
    }
}

fn is_finite_date(days: i64) -> bool {
    days > i32::MIN.into() && days < i32::MAX.into()
}

/// Returns the months, the days and the microseconds.
fn parts(interval: Interval) -> [i64; 3] {
    [interval.months.into(), interval.days.into(), interval.nanoseconds / 1000]
}

fn sum(left: Interval, sign: i64, right: Interval) -> Result<Interval> {
    (if sign < 0 { left.checked_sub(right) } else { left.checked_add(right) })
        .ok_or_else(|| out_of_range("interval"))
}

/// Moves whole units from the smaller field to the larger one, and gives both the same sign.
fn carry(larger: i64, smaller: i64, unit: i64) -> (i64, i64) {
    let (larger, smaller) = (larger + smaller / unit, smaller % unit);
    if larger.signum() * smaller.signum() < 0 {
        (larger - larger.signum(), smaller + larger.signum() * unit)
    } else {
        (larger, smaller)
    }
}

/// Marks the declaration for instants as dependent on the zone of the session.
fn zoned(type_name: &str, declaration: &mut Declaration) {
    if type_name == "timestamptz" {
        declaration.stable();
    }
}

/// Returns the zone in which an argument has its fields.
fn zone_of(call: &Call, position: usize) -> Zone {
    if call.types[position] == Type::TimestampTz { call.environment.zone } else { Zone::UTC }
}

/// Returns the zone that an argument names, or whose offset east of Greenwich it is.
fn given_zone(row: &Arguments<'_>, position: usize) -> Result<Zone> {
    match &row[position] {
        Datum::Interval(offset) if offset.months == 0 && offset.days == 0 => {
            Ok(Zone::fixed(offset.nanoseconds / 1_000_000_000 * time::SECOND_US))
        }
        Datum::Interval(_) => Err(Error::new(
            "22023",
            "an interval that is a time zone must not include months or days",
        )),
        name => Ok(*row.compiled(name.text(), || Zone::of_argument(name.text()))?),
    }
}

/// Returns an argument that is the same for all rows.
fn constant(call: &Call, arguments: &[ColumnarValue], position: usize) -> Option<Datum<'static>> {
    let ColumnarValue::Scalar(value) = arguments.get(position)? else { return None };
    Some(Reader::new(&call.types[position], &value.to_array().ok()?).get(0).into_owned())
}

/// Computes row by row, with null for a null argument.
fn strictly(
    call: &Call,
    arguments: &[ColumnarValue],
    rows: usize,
    body: &RowFunction,
) -> Result<ArrayRef> {
    call.map_rows(arguments, rows, &|row| {
        if row.iter().any(Datum::is_null) { Ok(Datum::Null) } else { body(row) }
    })
}

/// Maps timestamps to others of the same type.
fn map_times(times: &ArrayRef, body: impl Fn(i64) -> Result<i64>) -> Result<ArrayRef> {
    let mapped = times
        .as_primitive::<TimestampMicrosecondType>()
        .try_unary::<_, TimestampMicrosecondType, _>(body)?;
    Ok(Arc::new(mapped.with_data_type(times.data_type().clone())))
}
