//! The functions that make times of numbers.

use datafusion::logical_expr::cast;
use pyralog_values::time::{
    Civil, DAY_US, HOUR_US, MINUTE_US, SECOND_US, YEAR_2000_US, Zone, checked_date,
    checked_timestamp, midnight, nearest_float, new_interval, out_of_range, whole,
};
use pyralog_values::{Datum, Error, Result, Type};

use super::given_zone;
use crate::Typed;
use crate::functions::Functions;

const FIELDS: &str = "year int4, month int4, mday int4, hour int4, min int4, sec float8";

pub(super) fn declare(all: &mut Functions) {
    all.row("make_date(year int4, month int4, day int4) date", |row| date(row).map(Datum::from));
    all.row("make_time(hour int4, min int4, sec float8) time", |row| time(row).map(Datum::from));
    all.row(&format!("make_timestamp({FIELDS}) timestamp"), |row| instant(row, Zone::UTC));
    all.row(&format!("make_timestamptz({FIELDS}) timestamptz"), |row| {
        instant(row, row.environment().zone)
    })
    .stable();
    all.row(&format!("make_timestamptz({FIELDS}, timezone text) timestamptz"), |row| {
        match row.text(6) {
            offset
                if offset
                    .starts_with(['+', '-', '0', '1', '2', '3', '4', '5', '6', '7', '8', '9']) =>
            {
                instant(
                    row,
                    Zone::of_offset(offset).ok_or_else(|| {
                        Error::new("22023", format!("invalid numeric time zone: \"{offset:.100}\""))
                    })?,
                )
            }
            _ => instant(row, given_zone(row, 6)?),
        }
    });
    let fields = ["years", "months", "weeks", "days", "hours", "mins"]
        .map(|it| format!("{it} int4 = '0', "))
        .concat();
    all.row(&format!("make_interval({fields}secs float8 = '0') interval"), |row| {
        let sum = |at: usize, factor: i64| {
            row[at].int().checked_mul(factor)?.checked_add(row[at + 1].int())
        };
        let time_us =
            || sum(4, 60)?.checked_mul(MINUTE_US)?.checked_add(whole(row[6].float() * 1e6)?);
        let (Some(months), Some(days), Some(time_us)) = (sum(0, 12), sum(2, 7), time_us()) else {
            return Err(out_of_range("interval"));
        };
        new_interval(months, days, time_us).map(Datum::from)
    });
    declare_epochs(all);
}

fn declare_epochs(all: &mut Functions) {
    all.row("to_timestamp(float8) timestamptz", |row| of_seconds(row[0].float()).map(Datum::from));
    for (name, unit_us) in [
        ("to_timestamp_seconds", SECOND_US),
        ("to_timestamp_millis", 1000),
        ("to_timestamp_micros", 1),
    ] {
        all.row(&format!("{name}(int8) timestamptz"), move |row| {
            checked_timestamp(row[0].int().checked_mul(unit_us)).map(Datum::from)
        });
        all.row(&format!("{name}(float8) timestamptz"), move |row| {
            checked_timestamp(whole(row[0].float() * nearest_float(unit_us))).map(Datum::from)
        });
    }
    all.alias("from_unixtime", "to_timestamp_seconds");
    all.rewrite("to_timestamp_nanos(int8) timestamptz", |_, mut arguments| {
        let result = Type::Nanoseconds { has_zone: true };
        Ok(Typed::new(cast(arguments.remove(0).expr, result.arrow()), result))
    });
    all.sql("to_unixtime(timestamptz) int8", "CAST(floor(extract(epoch FROM $1)) AS bigint)");
}

pub(super) fn of_seconds(seconds: f64) -> Result<i64> {
    if seconds.is_infinite() {
        return Ok(if seconds < 0.0 { i64::MIN } else { i64::MAX });
    }
    // Counting from 2000 keeps more digits of a recent time.
    checked_timestamp(
        whole((seconds - nearest_float(YEAR_2000_US / SECOND_US)) * 1e6)
            .and_then(|it| it.checked_add(YEAR_2000_US)),
    )
}

/// Reads a year, which is negative before Christ, a month and a day.
fn date(fields: &[Datum<'_>]) -> Result<i64> {
    let [year, month, day] = [0, 1, 2].map(|at| fields[at].int());
    let date = Civil::new(year + i64::from(year < 0), month, day).filter(|_| year != 0);
    checked_date(Some(
        date.ok_or_else(|| {
            Error::new(
                "22008",
                format!("date field value out of range: {year}-{month:02}-{day:02}"),
            )
        })?
        .days(),
    ))
}

fn time(fields: &[Datum<'_>]) -> Result<i64> {
    match (fields[0].int(), fields[1].int(), whole(fields[2].float() * 1e6)) {
        (hour @ 0..=24, minute @ 0..60, Some(rest @ 0..=MINUTE_US))
            if let time @ ..=DAY_US = hour * HOUR_US + minute * MINUTE_US + rest =>
        {
            Ok(time)
        }
        (hour, minute, _) => Err(Error::new(
            "22008",
            format!("time field value out of range: {hour}:{minute:02}:{:02}", fields[2].float()),
        )),
    }
}

fn instant<'a>(fields: &[Datum<'_>], zone: Zone) -> Result<Datum<'a>> {
    zone.instant(midnight(date(fields)?)? + time(&fields[3..])?).map(Datum::from)
}
