//! Durations and their arithmetic.
//!
//! Months, days and seconds are separate components, because their ratios depend on the date. Only
//! fractions convert: a fraction of a month becomes days, and a fraction of a day becomes seconds.

use std::fmt;

use super::calendar::{CYCLE_DAYS, DAY, HOUR, MINUTE, SECOND, unit_nanos};
use super::zone::DateTime;
use super::{Argument, InstantKind, Result, Temporal, TemporalError, narrow, parse};

/// The average month of the 400-year cycle, in nanoseconds.
const MONTH: i64 = DAY / (400 * 12) * CYCLE_DAYS;

/// An amount of time. `subsecond_ns` is between zero and one second, also if `seconds` is negative.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Duration {
    pub(super) months: i64,
    pub(super) days: i64,
    pub(super) seconds: i64,
    pub(super) subsecond_ns: u32,
}

/// The components in which the distance between two instants is expressed.
#[derive(Clone, Copy)]
pub(super) enum Measure {
    All,
    Months,
    Days,
    Seconds,
}

/// A unit of durations: the component that it belongs to, and its average length in nanoseconds.
#[derive(Clone, Copy)]
pub(super) enum DurationUnit {
    Months(i64),
    Days(i64),
    Time(i64),
}

/// A sum of fractional amounts. Every component is held in nanoseconds, so fractions are exact.
#[derive(Default)]
pub(super) struct DurationSum([i128; 3]);

impl Duration {
    pub(super) fn new(months: i128, days: i128, nanos: i128) -> Result<Self> {
        Ok(Self {
            months: narrow(months)?,
            days: narrow(days)?,
            seconds: narrow(nanos.div_euclid(SECOND.into()))?,
            subsecond_ns: narrow(nanos.rem_euclid(SECOND.into()))?,
        })
    }

    /// Implements `duration(input)`.
    pub(super) fn from_argument(input: &Argument<'_>) -> Result<Self> {
        let entries = match input {
            Argument::String(text) => return parse::duration(text),
            Argument::Temporal(Temporal::Duration(duration)) => return Ok(*duration),
            Argument::Map(entries) => entries,
            _ => return Err(input.mismatch("a String or a Map")),
        };
        let mut sum = DurationSum::default();
        for (key, amount) in entries {
            let unit = key.to_ascii_lowercase().strip_suffix('s').and_then(DurationUnit::find);
            let unit = unit.ok_or_else(|| TemporalError::unknown_field("Duration", key))?;
            match amount {
                Argument::Integer(amount) => sum.add(unit, i128::from(*amount) * unit.nanos())?,
                Argument::Float(amount) => sum.add_decimal(unit, &amount.to_string())?,
                _ => return Err(amount.mismatch("a number")),
            }
        }
        sum.finish()
    }

    /// Returns the distance between two instants. Each takes the date or zone that it lacks from
    /// the other.
    pub(super) fn between(
        measure: Measure,
        from: (InstantKind, DateTime),
        to: (InstantKind, DateTime),
    ) -> Result<Self> {
        let complete = |(kind, value): (InstantKind, DateTime), other: DateTime| {
            let date = if kind.has_date() { value.date } else { other.date };
            let zone = if kind.has_zone() { value.zone() } else { other.zone() };
            DateTime::from_local(date, value.time, zone, kind.has_zone().then_some(value.offset))
        };
        let has_dates = from.0.has_date() && to.0.has_date();
        let (mut start, end) = (complete(from, to.1)?, complete(to, from.1)?);
        let (mut months, mut days, mut nanos) = (0, 0, 0);
        if has_dates && matches!(measure, Measure::All | Measure::Months) {
            months = start.months_until(end)?;
            start = start.add_months(months)?;
        }
        if has_dates && matches!(measure, Measure::All | Measure::Days) {
            days = start.days_until(end)?;
            start = start.add_days(days)?;
        }
        if matches!(measure, Measure::All | Measure::Seconds) {
            nanos = end.epoch_nanos() - start.epoch_nanos();
        }
        Self::new(months.into(), days, nanos)
    }

    /// Returns the seconds component in nanoseconds.
    pub(super) fn nanos(&self) -> i128 {
        i128::from(self.seconds) * i128::from(SECOND) + i128::from(self.subsecond_ns)
    }

    /// Returns the average lengths of the three components, in nanoseconds.
    pub(super) fn lengths(&self) -> [i128; 3] {
        let length = |count: i64, unit: i64| i128::from(count) * i128::from(unit);
        [length(self.months, MONTH), length(self.days, DAY), self.nanos()]
    }

    /// Returns the component with the lowercase `name`.
    pub(super) fn component(&self, name: &str) -> Option<i128> {
        let Self { months, days, seconds, subsecond_ns } = *self;
        let nanos = i64::from(subsecond_ns);
        Some(i128::from(match name {
            "years" => months / 12,
            "quarters" => months / 3,
            "months" => months,
            "quartersofyear" => months / 3 % 4,
            "monthsofquarter" => months % 3,
            "monthsofyear" => months % 12,
            "weeks" => days / 7,
            "days" => days,
            "daysofweek" => days % 7,
            "hours" => seconds / 3600,
            "minutes" => seconds / 60,
            "minutesofhour" => seconds / 60 % 60,
            "secondsofminute" => seconds % 60,
            "millisecondsofsecond" => nanos / 1_000_000,
            "microsecondsofsecond" => nanos / 1_000,
            "nanosecondsofsecond" => nanos,
            _ => return Some(self.nanos().div_euclid(unit_nanos(name.strip_suffix('s')?)?.into())),
        }))
    }

    pub(super) fn add(&self, other: &Self) -> Result<Self> {
        let (left, right) = (self.lengths(), other.lengths());
        DurationSum(std::array::from_fn(|index| left[index] + right[index])).finish()
    }

    pub(super) fn multiply(&self, factor: f64) -> Result<Self> {
        match exact_integer(factor) {
            Some(factor) => {
                DurationSum(self.lengths().map(|it| it.saturating_mul(factor))).finish()
            }
            None => self.scale(|amount| amount * factor),
        }
    }

    pub(super) fn divide(&self, divisor: f64) -> Result<Self> {
        match exact_integer(divisor) {
            Some(0) => Err(TemporalError::DivisionByZero),
            Some(divisor) => DurationSum(self.lengths().map(|it| it / divisor)).finish(),
            None => self.scale(|amount| amount / divisor),
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "the other operand is a float too")]
    fn scale(&self, operation: impl Fn(f64) -> f64) -> Result<Self> {
        let mut sum = DurationSum::default();
        for (unit, amount) in [
            (DurationUnit::Months(MONTH), self.months.into()),
            (DurationUnit::Days(DAY), self.days.into()),
            (DurationUnit::Time(SECOND), self.nanos() / i128::from(SECOND)),
            (DurationUnit::Time(1), self.nanos() % i128::from(SECOND)),
        ] {
            sum.add_decimal(unit, &operation(amount as f64).to_string())?;
        }
        sum.finish()
    }
}

impl fmt::Display for Duration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let amount = |f: &mut fmt::Formatter<'_>, count: i128, designator: char| {
            if count == 0 { Ok(()) } else { write!(f, "{count}{designator}") }
        };
        let (months, nanos) = (i128::from(self.months), self.nanos());
        let [hour, minute, second] = [HOUR, MINUTE, SECOND].map(i128::from);
        f.write_str("P")?;
        amount(f, months / 12, 'Y')?;
        amount(f, months % 12, 'M')?;
        amount(f, self.days.into(), 'D')?;
        if nanos == 0 {
            return f.write_str(if months == 0 && self.days == 0 { "T0S" } else { "" });
        }
        f.write_str("T")?;
        amount(f, nanos / hour, 'H')?;
        amount(f, nanos % hour / minute, 'M')?;
        let (sign, rest) = (if nanos < 0 { "-" } else { "" }, nanos.abs() % minute);
        if rest == 0 {
            return Ok(());
        }
        let seconds = format!("{}.{:09}", rest / second, rest % second);
        write!(f, "{sign}{}S", seconds.trim_end_matches('0').trim_end_matches('.'))
    }
}

impl DurationUnit {
    /// Returns the unit with the lowercase singular `name`.
    pub(super) fn find(name: &str) -> Option<Self> {
        Some(match name {
            "year" => Self::Months(12 * MONTH),
            "quarter" => Self::Months(3 * MONTH),
            "month" => Self::Months(MONTH),
            "week" => Self::Days(7 * DAY),
            "day" => Self::Days(DAY),
            _ => Self::Time(unit_nanos(name)?),
        })
    }

    pub(super) fn nanos(self) -> i128 {
        let (Self::Months(nanos) | Self::Days(nanos) | Self::Time(nanos)) = self;
        nanos.into()
    }
}

impl DurationSum {
    /// Adds `nanos` to the component that `unit` belongs to.
    pub(super) fn add(&mut self, unit: DurationUnit, nanos: i128) -> Result<()> {
        let total = match unit {
            DurationUnit::Months(_) => &mut self.0[0],
            DurationUnit::Days(_) => &mut self.0[1],
            DurationUnit::Time(_) => &mut self.0[2],
        };
        *total = total.checked_add(nanos).ok_or(TemporalError::Overflow)?;
        Ok(())
    }

    /// Adds a decimal number of units. Floats also take this path, because the binary value of
    /// 12.1 years is several nanoseconds away from the decimal one. NaN and infinity overflow.
    pub(super) fn add_decimal(&mut self, unit: DurationUnit, number: &str) -> Result<()> {
        let digits = number.trim_start_matches(['+', '-']);
        let (whole, fraction) = digits.split_once(['.', ',']).unwrap_or((digits, ""));
        let length = unit.nanos();
        let tenths = (fraction.bytes().rev())
            .fold(0, |carry, digit| carry / 10 + i128::from(digit - b'0') * length);
        // Rounding absorbs the error of float arithmetic, but half a nanosecond is dropped.
        let fraction = if length == 1 { 0 } else { (tenths + 5) / 10 };
        let whole = whole.parse::<i128>().map_err(|_| TemporalError::Overflow)?;
        let nanos = whole.checked_mul(length).and_then(|it| it.checked_add(fraction));
        let nanos = nanos.ok_or(TemporalError::Overflow)?;
        self.add(unit, if number.starts_with('-') { -nanos } else { nanos })
    }

    pub(super) fn finish(self) -> Result<Duration> {
        let ([months, days, nanos], month, day) = (self.0, i128::from(MONTH), i128::from(DAY));
        // A saturated component is far outside the range that `Duration::new` accepts.
        let days = days.saturating_add(months % month);
        Duration::new(months / month, days / day, nanos.saturating_add(days % day))
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the value is whole and in range")]
fn exact_integer(value: f64) -> Option<i128> {
    (value.fract() == 0.0 && value.abs() < 1e38).then_some(value as i128)
}
