//! Measures the size of logs by the records that they hold, not by the offsets that were assigned.

use std::collections::BTreeMap;

use pyralog_client::blocking::Client;
use pyralog_client::{LogDescription, LogId, PartitionInfo, PartitionUsage};
use pyralog_formats::quantity::{bytes_human, count_human, counted};
use pyralog_text::exit::Failure;
use serde_json::{Value, json};

use crate::connect::explain;

/// The combined usage of one or more partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Usage {
    partitions: u32,
    /// Number of readable records.
    records: u64,
    /// Whether `records` is exact. If not, it is an upper bound.
    is_exact: bool,
    bytes: u64,
    records_per_second: u64,
    bytes_per_second: u64,
}

impl From<&PartitionUsage> for Usage {
    fn from(usage: &PartitionUsage) -> Self {
        Self {
            partitions: 1,
            records: usage.records,
            is_exact: usage.is_exact,
            bytes: usage.bytes,
            records_per_second: usage.records_per_second,
            bytes_per_second: usage.bytes_per_second,
        }
    }
}

impl Usage {
    const NOTHING: Self = Self {
        partitions: 0,
        records: 0,
        is_exact: true,
        bytes: 0,
        records_per_second: 0,
        bytes_per_second: 0,
    };

    fn and(self, other: Self) -> Self {
        Self {
            partitions: self.partitions + other.partitions,
            records: self.records + other.records,
            is_exact: self.is_exact && other.is_exact,
            bytes: self.bytes + other.bytes,
            records_per_second: self.records_per_second + other.records_per_second,
            bytes_per_second: self.bytes_per_second + other.bytes_per_second,
        }
    }

    /// Estimates the usage from the offset range, for a server that does not count records. The result may include
    /// records that compaction has removed.
    fn of_offsets(partition: &PartitionInfo) -> Self {
        Self {
            records: partition.high.get() - partition.low.get(),
            is_exact: partition.compaction.clean <= partition.low,
            bytes: partition.bytes,
            ..Self::NOTHING
        }
    }

    /// Formats the record count for a table, such as `297` or `≤150,000`.
    pub(super) fn records_cell(&self) -> String {
        let bound = if self.is_exact { "" } else { "≤" };
        format!("{bound}{}", count_human(self.records))
    }

    pub(super) fn bytes_cell(&self) -> String {
        bytes_human(self.bytes)
    }

    /// Formats the append rate in records per second, or `-` if it is zero.
    pub(super) fn rate_cell(&self) -> String {
        match self.records_per_second {
            0 => "-".to_owned(),
            rate => format!("{}/s", count_human(rate)),
        }
    }

    /// Formats the usage for a message, such as `297 records, 1.20 MB`.
    pub(super) fn describe(&self) -> String {
        let bound = if self.is_exact { "" } else { "at most " };
        format!("{bound}{}, {}", counted(self.records, "record"), bytes_human(self.bytes))
    }

    /// Adds the usage fields to a JSON object.
    pub(super) fn put(&self, object: &mut Value) {
        object["records"] = json!(self.records);
        object["records_exact"] = json!(self.is_exact);
        object["records_per_second"] = json!(self.records_per_second);
        object["bytes_per_second"] = json!(self.bytes_per_second);
    }

    /// Returns how many partitions were measured.
    pub(super) fn partitions(&self) -> u32 {
        self.partitions
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// Returns the usage of each of `logs`.
///
/// # Errors
/// Fails if the server rejects the request or is unreachable.
pub(super) fn of_logs(
    client: &Client,
    logs: &[LogDescription],
) -> Result<BTreeMap<LogId, Usage>, Failure> {
    let names: Vec<&str> = logs.iter().map(|log| log.name.as_str()).collect();
    let mut sums: BTreeMap<_, _> = logs.iter().map(|log| (log.id, Usage::NOTHING)).collect();
    for usage in &client.measure_logs(&names).map_err(|error| explain(&error))? {
        let sum = sums.entry(usage.log).or_insert(Usage::NOTHING);
        *sum = sum.and(usage.into());
    }
    Ok(sums)
}

/// Returns the usage of each partition of a log, in the same order as the partitions in the log's description.
///
/// # Errors
/// Fails if the server rejects the request or is unreachable.
pub(super) fn of_partitions(client: &Client, log: &LogDescription) -> Result<Vec<Usage>, Failure> {
    let measured = client.measure_logs(&[&log.name]).map_err(|error| explain(&error))?;
    let usage = |partition: &PartitionInfo| {
        let mut of_log = measured.iter().filter(|usage| usage.log == log.id);
        let found = of_log.find(|usage| usage.partition == partition.partition);
        found.map_or_else(|| Usage::of_offsets(partition), Usage::from)
    };
    Ok(log.partitions.iter().map(usage).collect())
}

/// Returns the total usage of `partitions`.
pub(super) fn total(partitions: &[Usage]) -> Usage {
    partitions.iter().fold(Usage::NOTHING, |sum, usage| sum.and(*usage))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_is_said_to_be_one() {
        let counted = Usage { records: 297, bytes: 1_200, ..Usage::NOTHING };
        assert_eq!(
            (counted.records_cell(), counted.describe()),
            ("297".into(), "297 records, 1.20 kB".into())
        );
        let bound = Usage { records: 150_000, is_exact: false, ..Usage::NOTHING };
        let sum = total(&[counted, bound]);
        assert_eq!(sum.records_cell(), "≤150,297");
        assert!(sum.describe().starts_with("at most 150,297 records"));
    }
}
