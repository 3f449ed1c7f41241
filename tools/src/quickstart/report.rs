//! Prints the results of the quickstart and suggests commands to try next.

use std::path::PathBuf;
use std::time::Duration;

use hdrhistogram::Histogram;
use pyralog_client::Durability;
use pyralog_formats::quantity::{
    bytes_human, count_human, counted, duration_human, rate_human, seconds_human,
};
use pyralog_text::exit::Failure;
use serde_json::{Value, json};

use super::digest::Digest;
use super::stream::PassStats;
use crate::args::QuickstartArgs;
use crate::output::{Output, TextStyle};
use crate::stopwatch::new_latency_histogram;

/// The minimum sample count for showing a p99.9. With fewer samples, the p99.9 would equal the maximum.
const SAMPLES_FOR_P999: u64 = 1000;

/// The results of a tour.
pub(super) trait TourResults {
    /// Returns the results as JSON.
    fn json(&self) -> Value;
    /// Prints the results in human-readable form.
    ///
    /// # Errors
    /// Fails if standard output cannot be written.
    fn print(&self, output: Output) -> Result<(), Failure>;
    /// Prints suggested commands that can be run as shown.
    ///
    /// # Errors
    /// Fails if standard output cannot be written.
    fn next_steps(&self, output: Output) -> Result<(), Failure>;
}

/// The results of the single-node tour.
#[derive(Debug)]
pub(super) struct Report {
    seed: u64,
    shards: usize,
    durability: Durability,
    pub(super) ingest: PassStats,
    /// The p50, p99 and p99.9 append latency on the server, from arrival to acknowledgement.
    pub(super) under_load: [Duration; 3],
    /// Latencies of single records from send to acknowledgement, measured by the client in nanoseconds.
    pub(super) single_latencies: Histogram<u64>,
    pub(super) batch_bytes: u64,
    pub(super) digests: Vec<Digest>,
    pub(super) read: PassStats,
    pub(super) restart: Duration,
    pub(super) reread: PassStats,
}

impl Report {
    /// Creates an empty report.
    pub(super) fn new(args: &QuickstartArgs, shards: usize) -> Self {
        Self {
            seed: args.seed,
            shards,
            durability: args.durability.into(),
            ingest: PassStats::default(),
            under_load: [Duration::ZERO; 3],
            single_latencies: new_latency_histogram(),
            batch_bytes: 0,
            digests: Vec::new(),
            read: PassStats::default(),
            restart: Duration::ZERO,
            reread: PassStats::default(),
        }
    }

    /// Returns the duration of the restart in human-readable form.
    pub(super) fn restart_human(&self) -> String {
        seconds_human(self.restart)
    }

    fn single_record_quantiles(&self) -> [Duration; 3] {
        [0.5, 0.99, 0.999].map(|q| Duration::from_nanos(self.single_latencies.value_at_quantile(q)))
    }

    fn records(&self) -> u64 {
        self.digests.iter().map(Digest::records).sum()
    }

    fn payload_bytes(&self) -> u64 {
        self.digests.iter().map(Digest::bytes).sum()
    }
}

impl TourResults for Report {
    fn print(&self, output: Output) -> Result<(), Failure> {
        let pass = |title: String, pass: &PassStats| {
            vec![
                title,
                count_human(rate_human(pass.records, pass.elapsed)),
                bytes_human(rate_human(pass.bytes, pass.elapsed)),
                seconds_human(pass.elapsed),
            ]
        };
        let rows = [
            pass(format!("ingest ({})", self.durability), &self.ingest),
            pass("read back".to_owned(), &self.read),
            pass("read after restart".to_owned(), &self.reread),
        ];
        output.line("")?;
        output.table(&["THROUGHPUT", "RECORDS/S", "PER SECOND", "TIME"], &rows)?;
        let latency = |title: &str, quantiles: [Duration; 3]| {
            let mut row = vec![title.to_owned()];
            row.extend(quantiles.map(duration_human));
            row
        };
        let mut rows = [
            latency("batches under full load (server)", self.under_load),
            latency("one record at a time (client)", self.single_record_quantiles()),
        ];
        if self.single_latencies.len() < SAMPLES_FOR_P999 {
            "-".clone_into(&mut rows[1][3]);
        }
        output.line("")?;
        output.table(&["ACKNOWLEDGED AFTER", "P50", "P99", "P99.9"], &rows)?;

        let (records, payload) = (self.records(), self.payload_bytes());
        output.line("")?;
        output.line(&format!(
            "{}  {} in {}, and {} sent one by one: count, order and\n          content match, \
             before and after the restart",
            output.paint(TextStyle::Good, "verified"),
            counted(records, "record"),
            counted(self.digests.len() as u64, "partition"),
            count_human(self.single_latencies.len())
        ))?;
        let overhead = self.batch_bytes.saturating_sub(payload);
        output.line(&format!(
            "{}   {} of records in {} of batches on disk ({} bytes of overhead per record)",
            output.paint(TextStyle::Strong, "storage"),
            bytes_human(payload),
            bytes_human(self.batch_bytes),
            tenths(overhead, records)
        ))?;
        output.line(&output.paint(
            TextStyle::Faint,
            &format!(
                "{} executors, client and server on the same CPUs; seed {}",
                self.shards, self.seed
            ),
        ))
    }

    fn json(&self) -> Value {
        let latency = |quantiles: [Duration; 3]| {
            let [p50, p99, p999] = quantiles.map(|q| q.as_secs_f64() * 1e6);
            json!({ "p50_us": p50, "p99_us": p99, "p999_us": p999 })
        };
        let partitions: Vec<Value> = self
            .digests
            .iter()
            .enumerate()
            .map(|(partition, digest)| {
                json!({
                    "partition": partition,
                    "records": digest.records(),
                    "digest": digest.to_string(),
                })
            })
            .collect();
        json!({
            "verified": true,
            "seed": self.seed,
            "shards": self.shards,
            "durability": self.durability.to_string(),
            "records": self.records(),
            "payload_bytes": self.payload_bytes(),
            "batch_bytes": self.batch_bytes,
            "ingest": pass_json(&self.ingest),
            "read": pass_json(&self.read),
            "read_after_restart": pass_json(&self.reread),
            "restart_seconds": self.restart.as_secs_f64(),
            "ack_under_load": latency(self.under_load),
            "ack_one_at_a_time": latency(self.single_record_quantiles()),
            "partitions": partitions,
        })
    }

    fn next_steps(&self, output: Output) -> Result<(), Failure> {
        let program = program();
        let steps = [
            ("", "serve", "start a long-running server on 127.0.0.1:7400"),
            ("", "log create hello", "in another terminal, create a log"),
            ("seq 1 100000 | ", "produce hello", "append one record per line"),
            ("", "consume hello", "read the records back"),
            ("", "status", "show the server's status"),
        ];
        output.line(&format!("\n{}", output.paint(TextStyle::Strong, "Next")))?;
        for (before, command, what) in steps {
            let typed = format!("{before}{program} {command}");
            let pad = " ".repeat(52_usize.saturating_sub(typed.len()));
            let what = output.paint(TextStyle::Faint, what);
            output.line(&format!("  {}{pad} {what}", output.paint(TextStyle::Code, &typed)))?;
        }
        Ok(())
    }
}

/// Converts a pass to JSON.
pub(super) fn pass_json(pass: &PassStats) -> Value {
    json!({
        "records": pass.records,
        "bytes": pass.bytes,
        "seconds": pass.elapsed.as_secs_f64(),
        "records_per_second": rate_human(pass.records, pass.elapsed),
        "bytes_per_second": rate_human(pass.bytes, pass.elapsed),
    })
}

/// Formats `total / count` with one decimal place.
fn tenths(total: u64, count: u64) -> String {
    let tenths = total.saturating_mul(10) / count.max(1);
    format!("{}.{}", tenths / 10, tenths % 10)
}

/// Returns the command that runs this program from the current directory. That is the program's name if a `PATH` lookup
/// finds this program, and its path otherwise.
pub(super) fn program() -> String {
    let Ok(this) = std::env::current_exe() else { return "pyralog".to_owned() };
    let search = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&search)
        .map(|directory| directory.join("pyralog"))
        .find(|candidate| candidate.is_file());
    if on_path.is_some_and(|found| found == this) {
        return "pyralog".to_owned();
    }
    let relative: Option<PathBuf> = std::env::current_dir()
        .ok()
        .and_then(|current| this.strip_prefix(current).ok().map(PathBuf::from));
    relative.unwrap_or(this).display().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overhead_has_one_decimal() {
        assert_eq!(tenths(84, 10), "8.4");
        assert_eq!(tenths(0, 0), "0.0");
    }
}
