//! The text format of a start position for reading a log: `earliest`, `last:10`, `time:1h ago`.

use std::fmt;
use std::str::FromStr;

use pyralog_formats::time_spec::TimeSpec;

/// Maximum `N` in `last:N`. Each record counted needs 24 bytes of memory.
const LAST_RECORDS_MAX: u64 = 1_000_000;

/// The position at which to start reading a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The oldest retained record.
    Earliest,
    /// The position after the newest record.
    Latest,
    /// The record at this offset, in each partition.
    Offset(u64),
    /// In each partition, the first record that was created at or after this time.
    Time(TimeSpec),
    /// The newest `N` records of the log, counted across all partitions.
    Last(u64),
}

impl FromStr for Start {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            None if text == "earliest" => Ok(Self::Earliest),
            None if text == "latest" => Ok(Self::Latest),
            Some(("offset", number)) => number
                .parse()
                .map(Self::Offset)
                .map_err(|_| "the offset must be a whole number, such as offset:1000".to_owned()),
            Some(("last", number)) => match number.parse() {
                Ok(count @ 0..=LAST_RECORDS_MAX) => Ok(Self::Last(count)),
                _ => Err(format!(
                    "expected a record count from 0 to {LAST_RECORDS_MAX}, such as last:10"
                )),
            },
            Some(("time", time)) => time.parse().map(Self::Time),
            _ => Err("expected last:N, earliest, latest, offset:N or time:T".to_owned()),
        }
    }
}

impl fmt::Display for Start {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Earliest => f.write_str("earliest"),
            Self::Latest => f.write_str("latest"),
            Self::Offset(offset) => write!(f, "offset:{offset}"),
            Self::Time(moment) => write!(f, "time:{moment}"),
            Self::Last(count) => write!(f, "last:{count}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_is_read_and_printed() {
        let cases = [
            ("earliest", Start::Earliest, "earliest"),
            ("latest", Start::Latest, "latest"),
            ("offset:7", Start::Offset(7), "offset:7"),
            ("last:10", Start::Last(10), "last:10"),
            (
                "time:1h ago",
                Start::Time(TimeSpec::Ago(std::time::Duration::from_hours(1))),
                "time:1h ago",
            ),
            (
                "time:1970-01-01T00:00:02Z",
                Start::Time(TimeSpec::At(2_000_000)),
                "time:1970-01-01T00:00:02.000000Z",
            ),
        ];
        for (text, start, printed) in cases {
            assert_eq!(text.parse(), Ok(start));
            assert_eq!(start.to_string(), printed);
            assert_eq!(printed.parse(), Ok(start));
        }
    }

    #[test]
    fn anything_else_is_refused_with_what_is_expected() {
        for text in ["", "begin", "offset:", "offset:-1", "last:-1", "last:1000001", "time:", "7"] {
            let error = text.parse::<Start>().unwrap_err();
            assert!(
                error.contains("earliest") || error.contains("such as") || error.contains("RFC"),
                "{error}"
            );
        }
    }
}
