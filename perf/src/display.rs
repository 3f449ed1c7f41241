//! Formats the values of a result for display.

use chrono::DateTime;
use pyralog_formats::quantity::{bytes, bytes_human, many, ns_human, percent};

use crate::result::{CeilingName, Run, Unit};

/// Formats the server's peak resident set size and, if known, its memory budget: "287 MB of 711 MB".
#[must_use]
pub fn memory(run: &Run) -> String {
    match (&run.server, run.memory_of_budget()) {
        (_, Some((used, budget))) => format!("{} of {}", bytes_human(used), bytes_human(budget)),
        (Some(server), None) => bytes_human(server.rss_bytes_max),
        (None, None) => "-".to_owned(),
    }
}

/// Returns a warning if CPU steal was at least 1 % during a run, which is enough to affect the 99th percentile.
#[must_use]
pub fn steal(run: &Run) -> Option<String> {
    let share = run.steal.filter(|share| *share >= 0.01)?;
    Some(format!(
        "{}: steal was {} of CPU time: the host ran other guests, which may explain stalls and lost throughput",
        run.scenario,
        percent(share)
    ))
}

/// Formats a ratio as a relative change, such as "+12 %" or "-3.0 %".
#[must_use]
pub fn change(ratio: f64) -> String {
    let sign = if ratio < 1.0 { "-" } else { "+" };
    format!("{sign}{}", percent((ratio - 1.0).abs()))
}

/// Returns the display name of a ceiling.
#[must_use]
pub fn ceiling(name: CeilingName) -> &'static str {
    match name {
        CeilingName::TcpReceive => "TCP receive",
        CeilingName::TcpSend => "TCP send",
        CeilingName::TcpEcho => "TCP echo",
        CeilingName::DiskWriteFresh => "disk write (fresh)",
        CeilingName::DiskWriteInitialised => "disk write (initialised)",
        CeilingName::DiskWriteSynced => "disk write (synced, initialised)",
        CeilingName::DiskWriteSyncedFresh => "disk write (synced, fresh)",
        CeilingName::DiskSync => "disk sync",
        CeilingName::DiskRead => "disk read",
        CeilingName::MemoryCopy => "memory copy",
        CeilingName::MemoryTouch => "memory (first touch)",
        CeilingName::Crc32c => "CRC32C",
        CeilingName::Blake3 => "BLAKE3",
        CeilingName::Lane => "lane (core to core)",
    }
}

/// Formats a value with its unit.
#[must_use]
pub fn quantity(value: f64, unit: Unit) -> String {
    match unit {
        Unit::BytesPerSecond => format!("{}/s", bytes(value)),
        Unit::PerSecond => format!("{}/s", many(value)),
        Unit::Nanoseconds => ns_human(value),
    }
}

/// Formats microseconds since the Unix epoch as a date, such as "2026-11-22 14:20 UTC".
#[must_use]
pub fn date(time_us: i64) -> String {
    date_as(time_us, "%Y-%m-%d %H:%M UTC")
}

/// Formats microseconds since the Unix epoch with a `strftime` pattern.
#[must_use]
pub fn date_as(time_us: i64, pattern: &str) -> String {
    // No real result has a timestamp outside the calendar's range.
    let time = DateTime::from_timestamp_micros(time_us).unwrap_or_default();
    time.format(pattern).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_is_that_of_utc() {
        assert_eq!(date(1_795_357_200_000_000), "2026-11-22 14:20 UTC");
    }

    #[test]
    fn a_change_has_its_sign() {
        assert_eq!(change(1.12), "+12 %");
        assert_eq!(change(0.97), "-3.0 %");
    }
}
