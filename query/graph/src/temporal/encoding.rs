//! The total order of temporal values, their sort keys, and their storage format.
//!
//! A stored value is a tag byte followed by the components that its type has. Integers are
//! little-endian `i64`. The enclosing record supplies the version and the checksum.
//!
//! ```text
//! instant:   tag 0..=4 | epoch days | nanosecond of day | offset seconds | region length: u8 | region
//! duration:  tag 5     | months     | days              | seconds        | nanosecond of second
//! ```
//!
//! A region is stored by name, because its number in chrono-tz changes between releases.

use std::cmp::Ordering;

use chrono_tz::Tz;

use super::calendar::{Date, LocalTime, SECOND};
use super::duration::Duration;
use super::zone::{DateTime, Offset};
use super::{InstantKind, Result, Temporal, TemporalError};

/// Durations sort after all instants.
const DURATION_TAG: u8 = 5;

impl Temporal {
    /// Compares in the total order of `ORDER BY`. Types sort as `DateTime`, `LocalDateTime`, `Date`,
    /// `Time`, `LocalTime`, `Duration`. Instants sort by UTC, then by offset from west to east, then
    /// by region name. Durations sort by average length, then by months, then by days.
    pub(crate) fn order(&self, other: &Self) -> Ordering {
        self.rank().cmp(&other.rank())
    }

    /// Appends a key whose bytewise order is [`Self::order`]. No key is a prefix of another.
    pub(crate) fn sort_key(&self, out: &mut Vec<u8>) {
        let Rank { tag, nanos, tiebreakers, region } = self.rank();
        out.push(tag);
        // Flipping the sign bit puts negative numbers first.
        out.extend((nanos ^ i128::MIN).to_be_bytes());
        out.extend(tiebreakers.into_iter().flat_map(|it| (it ^ i64::MIN).to_be_bytes()));
        out.extend(region.bytes().chain([0]));
    }

    /// Appends the lossless, self-delimiting encoding of the value.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let Rank { tag, region, .. } = self.rank();
        let integers: &[i64] = match *self {
            Self::Date(date) => &[date.epoch_days()],
            Self::LocalTime(time) => &[time.nanos()],
            Self::Time(time, offset) => &[time.nanos(), offset.seconds()],
            Self::LocalDateTime(date, time) => &[date.epoch_days(), time.nanos()],
            Self::DateTime(it) => &[it.date.epoch_days(), it.time.nanos(), it.offset.seconds()],
            Self::Duration(it) => &[it.months, it.days, it.seconds, it.subsecond_ns.into()],
        };
        out.push(tag);
        out.extend(integers.iter().flat_map(|it| it.to_le_bytes()));
        if matches!(self, Self::DateTime(_)) {
            out.push(region.len().try_into().expect("region names have at most 32 bytes"));
            out.extend(region.bytes());
        }
    }

    /// Consumes one encoded value from the front of `input`.
    ///
    /// # Errors
    /// Fails if the bytes are truncated or invalid. The position of `input` is then unspecified.
    pub(crate) fn decode(input: &mut &[u8]) -> Result<Self> {
        decode(input).map_err(|_| TemporalError::InvalidEncoding)
    }

    fn rank(&self) -> Rank {
        if let Self::Duration(duration) = self {
            let (nanos, tiebreakers) =
                (duration.lengths().iter().sum(), [duration.months, duration.days]);
            return Rank { tag: DURATION_TAG, nanos, tiebreakers, region: "" };
        }
        let (kind, value) = self.widen().expect("all other types are instants");
        Rank {
            // The cast is lossless, because the enum is `repr(u8)`.
            tag: kind as u8,
            nanos: value.epoch_nanos(),
            tiebreakers: [value.offset.seconds(), 0],
            region: value.region.map_or("", Tz::name),
        }
    }
}

/// The position of a value in the total order. Different values have different ranks.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    tag: u8,
    nanos: i128,
    tiebreakers: [i64; 2],
    region: &'static str,
}

fn decode(input: &mut &[u8]) -> Result<Temporal> {
    let [tag] = take(input)?;
    let mut integer = |is_present: bool| -> Result<i64> {
        if is_present { take(input).map(i64::from_le_bytes) } else { Ok(0) }
    };
    if tag == DURATION_TAG {
        let mut next = || integer(true).map(i128::from);
        let duration = Duration::new(next()?, next()?, next()? * i128::from(SECOND) + next()?);
        return duration.map(Temporal::Duration);
    }
    let kind = *InstantKind::ALL.get(usize::from(tag)).ok_or(TemporalError::InvalidEncoding)?;
    let date = Date::from_epoch_days(integer(kind.has_date())?.into())?;
    let time = LocalTime::from_nanos(integer(kind.has_time())?)?;
    let offset = Offset::from_seconds(integer(kind.has_zone())?)?;
    let [len] = if kind == InstantKind::DateTime { take(input)? } else { [0] };
    let name = input.split_off(..usize::from(len)).ok_or(TemporalError::InvalidEncoding)?;
    let region = (len > 0).then(|| String::from_utf8_lossy(name).parse::<Tz>()).transpose();
    let region = region.map_err(|_| TemporalError::InvalidEncoding)?;
    Ok(kind.narrow(DateTime { date, time, offset, region }))
}

fn take<const N: usize>(input: &mut &[u8]) -> Result<[u8; N]> {
    let (bytes, rest) = input.split_first_chunk().ok_or(TemporalError::InvalidEncoding)?;
    *input = rest;
    Ok(*bytes)
}
