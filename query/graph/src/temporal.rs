//! The temporal types of openCypher (CIP2015-08-06), with their functions and operators.
//!
//! Five of the six types are instants: combinations of a date, a time of day and a time zone. An
//! operation widens an instant to a [`DateTime`] with neutral values for the missing components,
//! computes there, and narrows the result again, so each rule is written once. Where the
//! specification leaves a choice, the rules are those of `java.time`, on which Neo4j builds.

mod calendar;
mod construct;
mod duration;
mod encoding;
mod error;
mod parse;
#[cfg(test)]
mod tests;
mod zone;

use std::cmp::Ordering;
use std::fmt;

use calendar::{DAY, Date, LocalTime, MILLISECOND, SECOND};
use duration::{Duration, Measure};
pub(crate) use error::TemporalError;
use zone::{DateTime, Offset, Zone};

type Result<T, E = TemporalError> = std::result::Result<T, E>;

/// A temporal value. Equality is Cypher's `=`: one instant in two time zones is two values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Temporal {
    Date(Date),
    LocalTime(LocalTime),
    Time(LocalTime, Offset),
    LocalDateTime(Date, LocalTime),
    DateTime(DateTime),
    Duration(Duration),
}

/// An argument of a temporal function. Map keys are case-insensitive.
#[derive(Clone, Debug)]
pub(crate) enum Argument<'a> {
    Null,
    Integer(i64),
    Float(f64),
    String(&'a str),
    Temporal(Temporal),
    Map(Vec<(&'a str, Argument<'a>)>),
}

/// The readings of Cypher's three clocks, in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_field_names, reason = "the suffix is the unit")]
pub(crate) struct Clocks {
    pub(crate) transaction_ns: i64,
    pub(crate) statement_ns: i64,
    pub(crate) realtime_ns: i64,
}

/// A component of a temporal value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Property {
    Integer(i64),
    String(String),
}

impl Clocks {
    /// Returns clocks that all read `now_ns`.
    pub(crate) fn at(now_ns: i64) -> Self {
        Self { transaction_ns: now_ns, statement_ns: now_ns, realtime_ns: now_ns }
    }
}

impl Temporal {
    /// Returns the UTC datetime `nanos` after the Unix epoch, or an error if it is out of range.
    pub(crate) fn from_epoch_nanos(nanos: i128) -> Result<Self> {
        DateTime::from_epoch_nanos(nanos, Zone::UTC).map(Self::DateTime)
    }

    /// Returns the name of the Cypher type.
    pub(crate) fn type_name(&self) -> &'static str {
        self.widen().map_or("Duration", |(kind, _)| kind.name())
    }

    /// Returns the component `name`, in any case. Fails if the type has no such component, or if
    /// the component does not fit in 64 bits.
    pub(crate) fn property(&self, name: &str) -> Result<Property> {
        let key = name.to_ascii_lowercase();
        let unknown = || TemporalError::unknown_field(self.type_name(), name);
        if let Self::Duration(duration) = self {
            return Ok(Property::Integer(narrow(duration.component(&key).ok_or_else(unknown)?)?));
        }
        let (kind, value) = self.widen()?;
        let epoch = |unit: i64| narrow(value.epoch_nanos().div_euclid(unit.into()));
        Ok(Property::Integer(match key.as_str() {
            "timezone" if kind.has_zone() => return Ok(Property::String(value.zone().to_string())),
            "offset" if kind.has_zone() => return Ok(Property::String(value.offset.to_string())),
            "offsetminutes" if kind.has_zone() => value.offset.seconds() / 60,
            "offsetseconds" if kind.has_zone() => value.offset.seconds(),
            "epochseconds" if kind == InstantKind::DateTime => epoch(SECOND)?,
            "epochmillis" if kind == InstantKind::DateTime => epoch(MILLISECOND)?,
            _ => (value.date.component(&key).filter(|_| kind.has_date()))
                .or_else(|| value.time.component(&key).filter(|_| kind.has_time()))
                .ok_or_else(unknown)?,
        }))
    }

    /// Returns `self + other`. Fails on overflow, or if neither is a duration.
    pub(crate) fn add(&self, other: &Self) -> Result<Self> {
        match (self, other) {
            (Self::Duration(left), Self::Duration(right)) => left.add(right).map(Self::Duration),
            (Self::Duration(duration), instant) | (instant, Self::Duration(duration)) => {
                instant.shift(duration)
            }
            _ => Err(TemporalError::wrong_type("a Duration", other.type_name())),
        }
    }

    /// Returns `self - other`. Fails on overflow, or if `other` is not a duration.
    pub(crate) fn subtract(&self, other: &Self) -> Result<Self> {
        self.add(&other.negate()?)
    }

    /// Returns `-self`. Fails on overflow, or if `self` is not a duration.
    pub(crate) fn negate(&self) -> Result<Self> {
        self.multiply(-1.0)
    }

    /// Returns `self * factor`. Fails on overflow, or if `self` is not a duration.
    pub(crate) fn multiply(&self, factor: f64) -> Result<Self> {
        self.duration()?.multiply(factor).map(Self::Duration)
    }

    /// Returns `self / divisor`. Fails on overflow or zero, or if `self` is not a duration.
    pub(crate) fn divide(&self, divisor: f64) -> Result<Self> {
        self.duration()?.divide(divisor).map(Self::Duration)
    }

    /// Compares for `<`, `<=`, `>` and `>=`. Different types and durations are incomparable.
    pub(crate) fn compare(&self, other: &Self) -> Option<Ordering> {
        let same_type = std::mem::discriminant(self) == std::mem::discriminant(other);
        (same_type && !matches!(self, Self::Duration(_))).then(|| self.order(other))
    }

    fn duration(&self) -> Result<&Duration> {
        match self {
            Self::Duration(duration) => Ok(duration),
            _ => Err(TemporalError::wrong_type("a Duration", self.type_name())),
        }
    }

    /// Fills the missing components of an instant with 1970-01-01, midnight and UTC.
    fn widen(&self) -> Result<(InstantKind, DateTime)> {
        let (kind, date, time, offset) = match *self {
            Self::Date(date) => (InstantKind::Date, date, LocalTime::MIDNIGHT, Offset::UTC),
            Self::LocalTime(time) => (InstantKind::LocalTime, Date::EPOCH, time, Offset::UTC),
            Self::Time(time, offset) => (InstantKind::Time, Date::EPOCH, time, offset),
            Self::LocalDateTime(date, time) => {
                (InstantKind::LocalDateTime, date, time, Offset::UTC)
            }
            Self::DateTime(value) => return Ok((InstantKind::DateTime, value)),
            Self::Duration(_) => return Err(TemporalError::wrong_type("an instant", "Duration")),
        };
        Ok((kind, DateTime { date, time, offset, region: None }))
    }

    fn shift(&self, duration: &Duration) -> Result<Self> {
        let (kind, value) = self.widen()?;
        let (months, days, nanos) = (duration.months, duration.days.into(), duration.nanos());
        let day = i128::from(DAY);
        Ok(kind.narrow(match (kind.has_date(), kind.has_time()) {
            (false, _) => value.add_nanos(nanos % day)?,
            (true, false) => value.add_months(months)?.add_days(days + nanos / day)?,
            (true, true) => value.add_months(months)?.add_days(days)?.add_nanos(nanos)?,
        }))
    }
}

impl fmt::Display for Temporal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Date(date) => date.fmt(f),
            Self::LocalTime(time) => time.fmt(f),
            Self::Time(time, offset) => write!(f, "{time}{offset}"),
            Self::LocalDateTime(date, time) => write!(f, "{date}T{time}"),
            Self::DateTime(value) => value.fmt(f),
            Self::Duration(duration) => duration.fmt(f),
        }
    }
}

impl Argument<'_> {
    fn mismatch(&self, expected: &'static str) -> TemporalError {
        let found = match self {
            Self::Null => "Null",
            Self::Integer(_) => "Integer",
            Self::Float(_) => "Float",
            Self::String(_) => "String",
            Self::Temporal(value) => value.type_name(),
            Self::Map(_) => "Map",
        };
        TemporalError::wrong_type(expected, found)
    }

    fn integer(&self) -> Result<i64> {
        if let Self::Integer(value) = self { Ok(*value) } else { Err(self.mismatch("an Integer")) }
    }

    fn string(&self) -> Result<&str> {
        if let Self::String(text) = self { Ok(text) } else { Err(self.mismatch("a String")) }
    }

    fn instant(&self) -> Result<(InstantKind, DateTime)> {
        if let Self::Temporal(it) = self { it.widen() } else { Err(self.mismatch("an instant")) }
    }
}

/// The type of an instant. The discriminant is its rank in Cypher's order and its stored tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum InstantKind {
    DateTime = 0,
    LocalDateTime = 1,
    Date = 2,
    Time = 3,
    LocalTime = 4,
}

impl InstantKind {
    const ALL: [Self; 5] =
        [Self::DateTime, Self::LocalDateTime, Self::Date, Self::Time, Self::LocalTime];

    fn name(self) -> &'static str {
        match self {
            Self::DateTime => "DateTime",
            Self::LocalDateTime => "LocalDateTime",
            Self::Date => "Date",
            Self::Time => "Time",
            Self::LocalTime => "LocalTime",
        }
    }

    fn has_date(self) -> bool {
        !matches!(self, Self::Time | Self::LocalTime)
    }

    fn has_time(self) -> bool {
        self != Self::Date
    }

    fn has_zone(self) -> bool {
        matches!(self, Self::DateTime | Self::Time)
    }

    /// Drops the components of `value` that this type lacks.
    fn narrow(self, value: DateTime) -> Temporal {
        match self {
            Self::DateTime => Temporal::DateTime(value),
            Self::LocalDateTime => Temporal::LocalDateTime(value.date, value.time),
            Self::Date => Temporal::Date(value.date),
            Self::Time => Temporal::Time(value.time, value.offset),
            Self::LocalTime => Temporal::LocalTime(value.time),
        }
    }
}

#[derive(Clone, Copy)]
enum Function {
    Instant(InstantKind),
    Clock(InstantKind, fn(Clocks) -> i64),
    Truncate(InstantKind),
    FromEpoch,
    FromEpochMillis,
    Duration,
    Between(Measure),
}

impl Function {
    fn find(name: &str) -> Option<Self> {
        let name = name.to_ascii_lowercase();
        let (namespace, member) = name.split_at(name.find('.').unwrap_or(name.len()));
        let kind =
            InstantKind::ALL.into_iter().find(|it| it.name().eq_ignore_ascii_case(namespace));
        Some(match (namespace, member) {
            ("duration", "") => Self::Duration,
            ("duration", ".between") => Self::Between(Measure::All),
            ("duration", ".inmonths") => Self::Between(Measure::Months),
            ("duration", ".indays") => Self::Between(Measure::Days),
            ("duration", ".inseconds") => Self::Between(Measure::Seconds),
            ("datetime", ".fromepoch") => Self::FromEpoch,
            ("datetime", ".fromepochmillis") => Self::FromEpochMillis,
            (_, "") => Self::Instant(kind?),
            (_, ".truncate") => Self::Truncate(kind?),
            (_, ".transaction") => Self::Clock(kind?, |clocks| clocks.transaction_ns),
            (_, ".statement") => Self::Clock(kind?, |clocks| clocks.statement_ns),
            (_, ".realtime") => Self::Clock(kind?, |clocks| clocks.realtime_ns),
            _ => return None,
        })
    }
}

/// Returns whether `name`, with its namespace and in any case, is a temporal function.
pub(crate) fn is_function(name: &str) -> bool {
    Function::find(name).is_some()
}

/// Calls the temporal function `name`. The result is `None` if an argument is null. The default
/// time zone is UTC, and the default clock is the statement clock.
///
/// # Errors
/// Fails if the function is unknown, an argument is invalid, or the result is out of range.
pub(crate) fn call(
    name: &str,
    arguments: &[Argument<'_>],
    clocks: Clocks,
) -> Result<Option<Temporal>> {
    let function =
        Function::find(name).ok_or_else(|| TemporalError::UnknownFunction { name: name.into() })?;
    if arguments.iter().any(|it| matches!(it, Argument::Null)) {
        return Ok(None);
    }
    let now_ns = clocks.statement_ns;
    let nanos = |count: &Argument<'_>, unit: i64| -> Result<i128> {
        Ok(i128::from(count.integer()?) * i128::from(unit))
    };
    match (function, arguments) {
        (Function::Instant(kind), []) => construct::current(kind, now_ns, None),
        (Function::Instant(kind), [input]) => construct::instant(kind, input, now_ns),
        (Function::Clock(kind, read), [] | [_]) => {
            construct::current(kind, read(clocks), arguments.first())
        }
        (Function::Truncate(kind), [unit, input] | [unit, input, _]) => {
            construct::truncate(kind, unit.string()?, input, arguments.get(2), now_ns)
        }
        (Function::FromEpoch, [seconds, fraction]) => {
            let fraction = in_range("nanosecond", fraction.integer()?, 0, SECOND - 1)?;
            Temporal::from_epoch_nanos(nanos(seconds, SECOND)? + i128::from(fraction))
        }
        (Function::FromEpochMillis, [millis]) => {
            Temporal::from_epoch_nanos(nanos(millis, MILLISECOND)?)
        }
        (Function::Duration, [input]) => Duration::from_argument(input).map(Temporal::Duration),
        (Function::Between(measure), [from, to]) => {
            Duration::between(measure, from.instant()?, to.instant()?).map(Temporal::Duration)
        }
        _ => Err(TemporalError::ArgumentCount { function: name.into(), found: arguments.len() }),
    }
    .map(Some)
}

fn in_range(field: &'static str, value: i64, min: i64, max: i64) -> Result<i64> {
    if (min..=max).contains(&value) {
        Ok(value)
    } else {
        Err(TemporalError::FieldRange { field, value, min, max })
    }
}

fn narrow<T: TryFrom<i128>>(value: i128) -> Result<T> {
    T::try_from(value).map_err(|_| TemporalError::Overflow)
}
