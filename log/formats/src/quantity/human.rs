//! Rounded number formats for tables, reports and progress bars. They are not meant to be parsed.

use std::time::Duration;

use super::{nanoseconds, to_f64};

/// Formats a count with thousands separators: `3,000,000`.
#[must_use]
pub fn count_human(count: u64) -> String {
    let digits = count.to_string();
    let mut out = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index != 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Formats a count with a singular or plural noun: `1 log`, `1,200 logs`, `2 batches`, `0 entries`.
#[must_use]
pub fn counted(count: u64, what: &str) -> String {
    let number = count_human(count);
    if count == 1 {
        return format!("{number} {what}");
    }
    match what.strip_suffix('y') {
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) => format!("{number} {stem}ies"),
        _ if what.ends_with("ch") || what.ends_with('s') => format!("{number} {what}es"),
        _ => format!("{number} {what}s"),
    }
}

/// Formats bytes in decimal units, as is usual for disks and networks: `512 MB`.
#[must_use]
pub fn bytes_human(bytes: u64) -> String {
    self::bytes(to_f64(bytes))
}

/// Formats a measured, possibly fractional number of bytes in decimal units.
#[must_use]
pub fn bytes(value: f64) -> String {
    scaled(value, &[(1e12, " TB"), (1e9, " GB"), (1e6, " MB"), (1e3, " kB"), (1.0, " B")])
}

/// Formats a measured count with an SI prefix: `5.62 M`.
#[must_use]
pub fn many(value: f64) -> String {
    scaled(value, &[(1e9, " G"), (1e6, " M"), (1e3, " k"), (1.0, "")])
}

/// Returns `count` divided by `elapsed` as a whole number per second, or zero if no time passed.
#[must_use]
pub fn rate_human(count: u64, elapsed: Duration) -> u64 {
    let rate = (u128::from(count) * 1_000_000_000).checked_div(elapsed.as_nanos());
    u64::try_from(rate.unwrap_or(0)).unwrap_or(u64::MAX)
}

/// Formats a latency in a suitable unit: `420 us`, `1.30 ms`, `2.00 s`.
#[must_use]
pub fn duration_human(duration: Duration) -> String {
    ns_human(to_f64(nanoseconds(duration)))
}

/// Formats a latency given in nanoseconds, in a suitable unit.
#[must_use]
pub fn ns_human(value: f64) -> String {
    scaled(value, &[(1e9, " s"), (1e6, " ms"), (1e3, " us"), (1.0, " ns")])
}

/// Formats a command's running time as seconds with two decimals: `4.21 s`.
#[must_use]
pub fn seconds_human(duration: Duration) -> String {
    format!("{:.2} s", duration.as_secs_f64())
}

/// Formats a fraction as a percentage, such as `61 %`, with one decimal below 10 %.
#[must_use]
pub fn percent(share: f64) -> String {
    let value = share * 100.0;
    if value.abs() < 9.95 { format!("{value:.1} %") } else { format!("{value:.0} %") }
}

/// Formats a number with about three significant digits and no unit: `1.63`.
#[must_use]
pub fn ratio(value: f64) -> String {
    match value.abs() {
        99.95.. => format!("{value:.0}"),
        9.995.. => format!("{value:.1}"),
        0.0995.. => format!("{value:.2}"),
        _ => format!("{value:.4}"),
    }
}

/// Formats `value` in the largest unit in which it rounds to at least 1. A whole number in the base unit gets no
/// decimals.
fn scaled(value: f64, units: &[(f64, &str)]) -> String {
    let found = units.iter().find(|(size, _)| value.abs() / size >= 0.9995);
    match found.or(units.last()) {
        Some((1.0, unit)) if value.fract() == 0.0 => format!("{value}{unit}"),
        Some((size, unit)) => format!("{}{unit}", ratio(value / size)),
        None => ratio(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_grouped_by_thousands() {
        assert_eq!(count_human(0), "0");
        assert_eq!(count_human(999), "999");
        assert_eq!(count_human(1_000), "1,000");
        assert_eq!(count_human(3_000_000), "3,000,000");
        assert_eq!(count_human(u64::MAX), "18,446,744,073,709,551,615");
    }

    #[test]
    fn one_is_singular_and_everything_else_is_not() {
        let cases = [(1, "log", "1 log"), (0, "log", "0 logs"), (1200, "log", "1,200 logs")];
        let others = [(2, "batch", "2 batches"), (2, "entry", "2 entries"), (2, "key", "2 keys")];
        for (count, what, text) in cases.into_iter().chain(others) {
            assert_eq!(counted(count, what), text);
        }
    }

    #[test]
    fn amounts_have_three_digits_and_the_unit_that_suits() {
        assert_eq!(bytes_human(999), "999 B");
        assert_eq!(bytes_human(1_500), "1.50 kB");
        assert_eq!(bytes_human(999_999), "1.00 MB");
        assert_eq!(bytes_human(512_345_678), "512 MB");
        assert_eq!(many(5_620_000.0), "5.62 M");
        assert_eq!(many(12.0), "12");
        assert_eq!(duration_human(Duration::from_micros(1_299)), "1.30 ms");
        assert_eq!(duration_human(Duration::from_micros(420)), "420 us");
        assert_eq!(duration_human(Duration::from_secs(2)), "2.00 s");
        assert_eq!(ns_human(999.9), "1.00 us");
        assert_eq!(ns_human(0.0), "0 ns");
        assert_eq!(percent(0.614), "61 %");
        assert_eq!(percent(0.0523), "5.2 %");
    }

    #[test]
    fn a_rate_over_no_time_is_zero() {
        assert_eq!(rate_human(10, Duration::ZERO), 0);
        assert_eq!(rate_human(10, Duration::from_millis(500)), 20);
    }
}
