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
