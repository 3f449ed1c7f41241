//! Builds instants from clocks, maps and other instants, and truncates them.

use super::calendar::{DAY, Date, LocalTime, MICROSECOND, MILLISECOND, SECOND, unit_nanos};
use super::zone::{DateTime, Zone};
use super::{Argument, InstantKind, Result, Temporal, TemporalError, in_range, parse};

/// The fields of the four ways to name a day within a year, most significant first.
const DATE_FORMS: [&[&str]; 4] =
    [&["month", "day"], &["week", "dayOfWeek"], &["quarter", "dayOfQuarter"], &["ordinalDay"]];
const CLOCK_FIELDS: [&str; 3] = ["hour", "minute", "second"];
const FRACTION_FIELDS: [(&str, i64); 3] =
    [("millisecond", MILLISECOND), ("microsecond", MICROSECOND), ("nanosecond", 1)];

/// The fields that supply both the date and the time.
const WHOLE_SOURCES: [&str; 3] = ["datetime", "epochSeconds", "epochMillis"];

/// The entries of a map that describes an instant of type `kind`, under their canonical names.
struct Fields<'a> {
    kind: InstantKind,
    entries: Vec<(&'static str, &'a Argument<'a>)>,
}

impl<'a> Fields<'a> {
    fn new(kind: InstantKind, map: Option<&'a Argument<'a>>) -> Result<Self> {
        let entries = match map {
            None => &[][..],
            Some(Argument::Map(entries)) => entries,
            Some(other) => return Err(other.mismatch("a Map")),
        };
        let date = DATE_FORMS.into_iter().flatten().copied().chain(["year", "date"]);
        let time = CLOCK_FIELDS.into_iter().chain(FRACTION_FIELDS.map(|it| it.0)).chain(["time"]);
        let names = (date.filter(|_| kind.has_date()))
            .chain(time.filter(|_| kind.has_time()))
            .chain(WHOLE_SOURCES.into_iter().filter(|_| kind.has_date() && kind.has_time()))
            .chain(["timezone"]);
        let entries = entries.iter().map(|(key, value)| {
            let name = names.clone().find(|name| name.eq_ignore_ascii_case(key));
            Ok((name.ok_or_else(|| TemporalError::unknown_field(kind.name(), key))?, value))
        });
        Ok(Self { kind, entries: entries.collect::<Result<_>>()? })
    }

    fn get(&self, name: &str) -> Option<&'a Argument<'a>> {
        self.entries.iter().find(|it| it.0 == name).map(|it| it.1)
    }

    fn first_of(&self, names: &[&'static str]) -> Option<&'static str> {
        names.iter().copied().find(|name| self.get(name).is_some())
    }

    fn integer_or(&self, name: &str, default: i64) -> Result<i64> {
        self.get(name).map_or(Ok(default), Argument::integer)
    }

    fn zone(&self, now_ns: i64) -> Result<Option<Zone>> {
        let Some(name) = self.get("timezone") else { return Ok(None) };
        if !self.kind.has_zone() {
            return Err(TemporalError::unknown_field(self.kind.name(), "timezone"));
        }
        let zone = parse::zone(name.string()?)?;
        Ok(Some(if self.kind.has_date() { zone } else { zone.fixed_at(now_ns)? }))
    }

    /// Returns the index of the one group that has fields in the map, if any.
    fn exclusive(&self, groups: &[&[&'static str]]) -> Result<Option<usize>> {
        let mut used =
            groups.iter().enumerate().filter_map(|(at, names)| Some((at, self.first_of(names)?)));
        match (used.next(), used.next()) {
            (Some((_, first)), Some((_, second))) => {
                Err(TemporalError::ConflictingFields { first, second })
            }
            (only, _) => Ok(only.map(|it| it.0)),
        }
    }

    /// Returns the instant that the map selects the component `part` from: "date" or "time".
    fn source(&self, part: &'static str) -> Result<Option<(InstantKind, DateTime)>> {
        let names = [part, WHOLE_SOURCES[0], WHOLE_SOURCES[1], WHOLE_SOURCES[2]];
        self.exclusive(&names.each_ref().map(std::slice::from_ref))?;
        let Some(&(name, value)) = self.entries.iter().find(|it| names.contains(&it.0)) else {
            return Ok(None);
        };
        let unit = match name {
            "epochSeconds" => SECOND,
            "epochMillis" => MILLISECOND,
            _ => return instant_with(part, value).map(Some),
        };
        let nanos = i128::from(value.integer()?) * i128::from(unit);
        Temporal::from_epoch_nanos(nanos)?.widen().map(Some)
    }

    /// Checks that only the least significant fields are omitted from the components that are not
    /// selected from another instant.
    fn check_complete(&self) -> Result<()> {
        let is_selected =
            |part| self.get(part).is_some() || self.first_of(&WHOLE_SOURCES).is_some();
        let mut required = Vec::new();
        if self.kind.has_date() && !is_selected("date") {
            required.push("year");
            required.extend(DATE_FORMS[self.exclusive(&DATE_FORMS)?.unwrap_or(0)]);
        }
        let mut has_fraction = false;
        if self.kind.has_time() && !is_selected("time") {
            required.extend(CLOCK_FIELDS);
            has_fraction = self.first_of(&FRACTION_FIELDS.map(|it| it.0)).is_some();
        }
        let Some(gap) = required.iter().position(|name| self.get(name).is_none()) else {
            return Ok(());
        };
        let is_empty = gap == 0 && !(self.kind.has_date() && is_selected("date"));
        if is_empty || has_fraction || self.first_of(&required[gap..]).is_some() {
            return Err(TemporalError::MissingField { field: required[gap] });
        }
        Ok(())
    }

    /// Returns the date that the fields describe. Omitted fields come from `base`, or are 1.
    fn date(&self, base: Option<Date>) -> Result<Date> {
        let (year, month, day) = base.map_or((1970, 1, 1), Date::calendar);
        let year = self.integer_or("year", year)?;
        match self.exclusive(&DATE_FORMS)?.map(|form| DATE_FORMS[form][0]) {
            Some("week") => {
                let (year, week, day) = base.map_or((year, 1, 1), Date::week_date);
                let (year, week) = (self.integer_or("year", year)?, self.integer_or("week", week)?);
                Date::from_week(year, week, self.integer_or("dayOfWeek", day)?)
            }
            Some("quarter") => {
                let quarter =
                    in_range("quarter", self.integer_or("quarter", (month + 2) / 3)?, 1, 4)?;
                match self.get("dayOfQuarter") {
                    Some(day) => Date::from_quarter(year, quarter, day.integer()?),
                    None => Date::clamped(year, 3 * quarter - 2 + (month - 1) % 3, day),
                }
            }
            Some("ordinalDay") => Date::from_ordinal(year, self.integer_or("ordinalDay", 1)?),
            _ => match (self.integer_or("month", month)?, self.get("day")) {
                (month, Some(day)) => Date::from_calendar(year, month, day.integer()?),
                (month, None) => Date::clamped(year, month, day),
            },
        }
    }

    /// Returns the time that the fields describe. Omitted fields come from `base`. The sub-second
    /// fields together replace the part of `base` that is shorter than `replaced_ns`.
    fn time(&self, base: LocalTime, replaced_ns: i64) -> Result<LocalTime> {
        let mut values = base.fields();
        for (value, name) in values.iter_mut().zip(CLOCK_FIELDS) {
            *value = self.integer_or(name, *value)?;
        }
        // Each field must be shorter than one unit of the next larger field that is present.
        let mut limit_ns = replaced_ns;
        for (name, unit_ns) in FRACTION_FIELDS {
            let Some(count) = self.get(name) else { continue };
            let count = in_range(name, count.integer()?, 0, (limit_ns - 1) / unit_ns)?;
            values[3] += count * unit_ns - values[3] % limit_ns;
            limit_ns = limit_ns.min(unit_ns);
        }
        LocalTime::new(values)
    }

    fn build(&self, now_ns: i64) -> Result<DateTime> {
        let (date_source, time_source) = (self.source("date")?, self.source("time")?);
        self.check_complete()?;
        let date = self.date(date_source.map(|it| it.1.date))?;
        let time = self.time(time_source.map_or(LocalTime::MIDNIGHT, |it| it.1.time), SECOND)?;
        let zone = self.zone(now_ns)?;
        match time_source {
            // A selected time keeps its zone, and `timezone` then converts the result.
            Some((kind, source)) if kind.has_zone() && self.kind.has_zone() => {
                let value = relocate(self.kind, source, date, time)?;
                zone.map_or(Ok(value), |zone| value.in_zone(zone))
            }
            _ => DateTime::from_local(date, time, zone.unwrap_or(Zone::UTC), None),
        }
    }
}

/// Returns the instant `now_ns` in `zone`, which is a name or a map with only a `timezone`.
pub(super) fn current(
    kind: InstantKind,
    now_ns: i64,
    zone: Option<&Argument<'_>>,
) -> Result<Temporal> {
    let name = zone.map(|zone| only_timezone(zone).unwrap_or(zone).string()).transpose()?;
    let zone = name.map_or(Ok(Zone::UTC), parse::zone)?;
    Ok(kind.narrow(DateTime::from_epoch_nanos(now_ns.into(), zone)?))
}

/// Implements `date(input)` and the four other functions that are named after a type of instant.
pub(super) fn instant(kind: InstantKind, input: &Argument<'_>, now_ns: i64) -> Result<Temporal> {
    match input {
        Argument::String(text) => parse::instant(kind, text, now_ns),
        Argument::Map(_) if only_timezone(input).is_some() => current(kind, now_ns, Some(input)),
        Argument::Map(_) => Ok(kind.narrow(Fields::new(kind, Some(input))?.build(now_ns)?)),
        Argument::Temporal(_) => {
            Ok(kind.narrow(instant_with(if kind.has_date() { "date" } else { "time" }, input)?.1))
        }
        _ => Err(input.mismatch("a String, a Map or an instant")),
    }
}

/// Truncates `input` to `unit`, then applies the fields of `map`. A `timezone` among them replaces
/// the zone without changing the local time.
pub(super) fn truncate(
    kind: InstantKind,
    unit: &str,
    input: &Argument<'_>,
    map: Option<&Argument<'_>>,
    now_ns: i64,
) -> Result<Temporal> {
    let (_, source) = instant_with(if kind.has_date() { "date" } else { "time" }, input)?;
    let name = unit.to_ascii_lowercase();
    let (date, unit_ns) = match (source.date.truncate(&name), unit_nanos(&name)) {
        (Some(date), _) if kind.has_date() || name == "day" => (date?, DAY),
        (_, Some(unit_ns)) if kind.has_time() => (instant_with("time", input)?.1.date, unit_ns),
        _ => return Err(TemporalError::InvalidUnit { type_name: kind.name(), unit: unit.into() }),
    };
    let fields = Fields::new(kind, map)?;
    if let Some(name) = fields.first_of(&["date", "time"]).or(fields.first_of(&WHOLE_SOURCES)) {
        return Err(TemporalError::unknown_field("a truncated value", name));
    }
    let date = fields.date(Some(date))?;
    let time = fields.time(source.time.truncate(unit_ns), unit_ns.min(SECOND))?;
    Ok(kind.narrow(match fields.zone(now_ns)? {
        Some(zone) => DateTime::from_local(date, time, zone, Some(source.offset))?,
        None => relocate(kind, source, date, time)?,
    }))
}

/// Changes the local date and time of `source`. Only a `DateTime` follows the rules of a region.
fn relocate(kind: InstantKind, source: DateTime, date: Date, time: LocalTime) -> Result<DateTime> {
    let region = source.region.filter(|_| kind == InstantKind::DateTime);
    DateTime { region, ..source }.with_local(date, time)
}

/// Returns `input` if it is an instant with the component `part`: "date" or "time".
fn instant_with(part: &str, input: &Argument<'_>) -> Result<(InstantKind, DateTime)> {
    match (part, input.instant()?) {
        ("date", (kind, _)) if !kind.has_date() => Err(input.mismatch("an instant with a date")),
        ("time", (kind, _)) if !kind.has_time() => Err(input.mismatch("an instant with a time")),
        (_, instant) => Ok(instant),
    }
}

fn only_timezone<'a>(input: &'a Argument<'a>) -> Option<&'a Argument<'a>> {
    let Argument::Map(entries) = input else { return None };
    let [(key, value)] = entries.as_slice() else { return None };
    key.eq_ignore_ascii_case("timezone").then_some(value)
}
