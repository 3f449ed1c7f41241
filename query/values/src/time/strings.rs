//! Timestamps in the forms of ISO 8601 that logs have. Reading one allocates nothing.
//!
//! The date may have slashes, and the fraction a comma. The name of a zone may follow the offset, as Go and Java write it.

use super::{Civil, DAY_US, SECOND_US, Zone};

/// A timestamp as it is written.
pub(super) struct Stamp {
    pub(super) local_us: i64,
    /// The nanoseconds beyond the microseconds.
    pub(super) rest_ns: i64,
    pub(super) zone: Option<Zone>,
}

/// Returns whether a string is a valid date, with or without a time and an offset.
#[must_use]
pub fn is_timestamp(text: &[u8]) -> bool {
    scan(text).is_some()
}

/// Returns the instant of a string in nanoseconds since 1970. Without an offset, it is a local time of `zone`.
///
/// A year or a month, such as `2026-03`, directly precedes its first day, and a year its first month.
#[must_use]
pub fn text_instant(text: &str, zone: Zone) -> Option<i128> {
    let stamp = scan(text.as_bytes()).or_else(|| period(text.as_bytes()))?;
    Some(
        i128::from(stamp.zone.unwrap_or(zone).instant(stamp.local_us).ok()?) * 1000
            + i128::from(stamp.rest_ns),
    )
}

/// Computes [`text_instant`] for the rows of a column. Neighbors mostly have the same date and offset, and then only the time of day
/// is read.
#[derive(Debug)]
pub struct InstantReader<'a> {
    zone: Zone,
    /// The date with its separator, the text after the seconds, and the microseconds at the start of that day.
    day: Option<(&'a [u8; 11], &'a [u8], i64)>,
}

impl<'a> InstantReader<'a> {
    /// Creates a reader for which a time without an offset is a local time of `zone`.
    #[must_use]
    pub fn new(zone: Zone) -> Self {
        Self { zone, day: None }
    }

    /// Returns the nanoseconds since 1970.
    #[inline]
    pub fn read(&mut self, text: &'a str) -> Option<i128> {
        if let Some(days) = plain_date(text.as_bytes()) {
            return Some(i128::from(self.zone.instant(days * DAY_US).ok()?) * 1000);
        }
        match (clock(text.as_bytes()), self.day) {
            (Some((date, time_ns, rest)), Some((known, known_rest, start_us)))
                if date == known && rest.iter().eq(known_rest) =>
            {
                Some(i128::from(start_us) * 1000 + i128::from(time_ns))
            }
            _ => self.read_day(text),
        }
    }

    #[inline(never)]
    fn read_day(&mut self, text: &'a str) -> Option<i128> {
        let Some(Stamp { local_us, rest_ns, zone }) = scan(text.as_bytes()) else {
            return text_instant(text, self.zone);
        };
        let zone = zone.unwrap_or(self.zone);
        let instant_us = zone.instant(local_us).ok()?;
        let parts = clock(text.as_bytes())
            .filter(|it| zone.is_fixed() && matches!(it.0[10], b'T' | b't' | b' '));
        self.day = parts.map(|(date, time_ns, rest)| (date, rest, instant_us - time_ns / 1000));
        Some(i128::from(instant_us) * 1000 + i128::from(rest_ns))
    }
}

/// Returns the days since 1970 of exactly `YYYY-MM-DD`.
#[inline]
fn plain_date(text: &[u8]) -> Option<i64> {
    let &[year @ .., b'-', month_0, month_1, b'-', day_0, day_1] = text.as_array::<10>()? else {
        return None;
    };
    let digits =
        u64::from_le_bytes([year[0], year[1], year[2], year[3], month_0, month_1, day_0, day_1])
            ^ u64::from_le_bytes([b'0'; 8]);
    let is_valid = (digits | digits.wrapping_add(u64::from_le_bytes([0x7f - 9; 8])))
        & 0x8080_8080_8080_8080
        == 0;
    let year = Some(pair(digits, 0) * 100 + pair(digits, 2)).filter(|it| is_valid && *it > 0)?;
    Some(Civil::new(year, pair(digits, 4), pair(digits, 6))?.days())
}

/// Returns the number whose two digits are the bytes at `at` and after it.
#[inline]
fn pair(digits: u64, at: usize) -> i64 {
    digits.wrapping_mul(10).wrapping_add(digits >> 8).to_le_bytes()[at].into()
}

/// Splits a text into 11 bytes, the nanoseconds of `HH:MM:SS` with any fraction, and the rest.
#[inline]
fn clock(text: &[u8]) -> Option<(&[u8; 11], i64, &[u8])> {
    let (date, rest) = text.split_first_chunk()?;
    let (time, mut rest) = rest.split_first_chunk()?;
    // Each byte becomes its digit, and a colon becomes 0. Adding 0x7f less its maximum sets the top bit of any other byte.
    let digits = u64::from_le_bytes(*time) ^ u64::from_le_bytes(*b"00:00:00");
    let room = u64::from_le_bytes([0x7f; 8]) - u64::from_le_bytes([2, 9, 0, 5, 9, 0, 5, 9]);
    let is_valid = (digits | digits.wrapping_add(room)) & 0x8080_8080_8080_8080 == 0;
    let (hour, minute, second) = (pair(digits, 0), pair(digits, 3), pair(digits, 6));
    let mut fraction_ns = 0;
    if let [b'.' | b',', after @ ..] = rest {
        rest = after;
        for unit in [100_000_000, 10_000_000, 1_000_000, 100_000, 10_000, 1000, 100, 10, 1] {
            let [digit @ b'0'..=b'9', after @ ..] = rest else { break };
            (fraction_ns, rest) = (fraction_ns + unit * i64::from(digit - b'0'), after);
        }
    }
    (is_valid && hour < 24)
        .then(|| (date, ((hour * 60 + minute) * 60 + second) * 1_000_000_000 + fraction_ns, rest))
}

fn period(mut text: &[u8]) -> Option<Stamp> {
    let year = year(&mut text)?;
    let rest_ns = if text.is_empty() { -2 } else { -1 };
    let month =
        if text.is_empty() { 1 } else { field(&mut text, b'-').filter(|_| text.is_empty())? };
    Some(Stamp { local_us: Civil::new(year, month, 1)?.days() * DAY_US, rest_ns, zone: None })
}

pub(super) fn scan(text: &[u8]) -> Option<Stamp> {
    let rest = &mut text.trim_ascii();
    let year = year(rest)?;
    let separator = *rest.first().filter(|it| matches!(it, b'-' | b'/'))?;
    let midnight =
        Civil::new(year, field(rest, separator)?, field(rest, separator)?)?.days() * DAY_US;
    let Some(&separator) = rest.first() else {
        return Some(Stamp { local_us: midnight, rest_ns: 0, zone: None });
    };
    let hour = field(rest, separator).filter(|_| matches!(separator, b'T' | b't' | b' '))?;
    let minute = field(rest, b':').or((separator != b' ').then_some(0))?;
    let (second, mut fraction_ns) = (field(rest, b':'), 0);
    if let (Some(_), [b'.' | b',', after @ ..]) = (second, *rest) {
        let digits = after.iter().take_while(|it| it.is_ascii_digit()).count();
        fraction_ns = (0..9).fold(0, |sum, at| {
            sum * 10 + if at < digits { i64::from(after[at] - b'0') } else { 0 }
        });
        *rest = &after[digits..];
    }
    let second = second.unwrap_or(0);
    let time_us = ((hour * 60 + minute) * 60 + second) * SECOND_US + fraction_ns / 1000;
    let zone = match *rest {
        [] => None,
        [b'Z' | b'z'] => Some(Zone::UTC),
        other => Some(zone(str::from_utf8(other).ok()?.trim_ascii_start())?),
    };
    (minute < 60 && second <= 60 && time_us <= DAY_US).then_some(Stamp {
        local_us: midnight + time_us,
        rest_ns: fraction_ns % 1000,
        zone,
    })
}

#[inline]
fn year(rest: &mut &[u8]) -> Option<i64> {
    let (digits, after) = rest.split_first_chunk::<4>()?;
    *rest = after;
    digits
        .iter()
        .try_fold(0, |sum, it| it.is_ascii_digit().then(|| sum * 10 + i64::from(it - b'0')))
        .filter(|it| *it > 0)
}

/// Removes a separator and a number of one or two digits.
#[inline]
fn field(rest: &mut &[u8], separator: u8) -> Option<i64> {
    let (value, length) = match **rest {
        [first, tens @ b'0'..=b'9', ones @ b'0'..=b'9', ..] if first == separator => {
            ((tens - b'0') * 10 + (ones - b'0'), 3)
        }
        [first, ones @ b'0'..=b'9', ..] if first == separator => (ones - b'0', 2),
        _ => return None,
    };
    *rest = &rest[length..];
    Some(value.into())
}

/// Reads an offset or a name. After an offset, `PST m=+0.001` or `[Europe/Paris]` adds nothing, but other text may be a message.
fn zone(text: &str) -> Option<Zone> {
    let (first, rest) = text.split_at(text.find([' ', '[']).unwrap_or(text.len()));
    let is_name = |it: &str| it.contains('/') && !it.contains(' ') || it == "UTC";
    let zone = match first {
        "Z" | "UTC" | "GMT" => Zone::UTC,
        _ if is_name(first) && rest.is_empty() => Zone::named(first)?,
        _ => Zone::of_offset(first)?,
    };
    let rest =
        rest.split_once(" m=").filter(|it| it.1.parse::<f64>().is_ok()).map_or(rest, |it| it.0);
    let is_redundant = match rest.as_bytes() {
        []
        | b" UTC"
        | b" MSK"
        | [b' ', b'A'..=b'Z', _, b'T']
        | [b' ', b'A'..=b'Z', _, b'S' | b'D', b'T'] => true,
        [b'[', .., b']'] => is_name(&rest[1..rest.len() - 1]),
        _ => Zone::of_offset(rest.trim_ascii_start()) == Some(zone),
    };
    is_redundant.then_some(zone)
}

#[cfg(test)]
mod tests {
    use quickcheck::quickcheck;

    use super::*;

    quickcheck! {
        fn a_reader_agrees_on_dates(changes: [(u8, u8); 2]) -> bool {
            let mut text = *b"2024-02-29";
            for (at, byte) in changes {
                text[usize::from(at) % 10] = b"0123459-/: "[usize::from(byte) % 11];
            }
            let (text, zone) = (str::from_utf8(&text).unwrap(), Zone::named("Europe/Berlin").unwrap());
            InstantReader::new(zone).read(text) == text_instant(text, zone)
        }

        fn a_reader_agrees_with_single_texts(rows: Vec<(u8, u8, u8, u8)>, is_local: bool) -> bool {
            let dates = ["2026-03-29T", "2026-03-29T", "2026-03-29 ", "2026/03/29t", "2026-02-30T", "2026-3-9T1"];
            let times = ["01:59:59", "02:30:00", "23:59:60", "24:00:00", "24:00:01", "12:60:00", "1x:00:00", "12:00", "12-00-00", "09:0::00"];
            let fractions = ["", ".", ".5", ",250", ".123456789", ".1234567891"];
            let zones = ["Z", "Z", "Z", "", "+02:00", " Europe/Berlin", "x"];
            let pick = |all: &[&'static str], number: u8| all[usize::from(number) % all.len()];
            let texts = rows.iter().map(|it| [pick(&dates, it.0), pick(&times, it.1), pick(&fractions, it.2), pick(&zones, it.3)].concat());
            let (texts, zone) = (Vec::from_iter(texts), if is_local { Zone::named("Europe/Berlin").unwrap() } else { Zone::UTC });
            texts.iter().all(|first| {
                texts.iter().all(|text| {
                    let mut reader = InstantReader::new(zone);
                    reader.read(first) == text_instant(first, zone) && reader.read(text) == text_instant(text, zone)
                })
            })
        }
    }
}
