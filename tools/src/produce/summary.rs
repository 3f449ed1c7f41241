//! The final summary of `produce`: the delivered records, and notes about unexpected input.

use std::time::Duration;

use pyralog_client::ProducerStats;
use pyralog_formats::quantity::{bytes_human, counted, rate_human, seconds_human};
use pyralog_text::exit::Failure;
use serde_json::json;

use crate::args::ProduceArgs;
use crate::output::{Output, TextStyle};
use crate::progress::rates;

/// The results of a `produce` run.
#[derive(Debug)]
pub(super) struct Summary<'a> {
    pub(super) args: &'a ProduceArgs,
    pub(super) stats: ProducerStats,
    /// Total bytes of the delivered keys and values.
    pub(super) bytes: u64,
    pub(super) partitions: u32,
    pub(super) elapsed: Duration,
    /// Number of records sent. `keyless` counts those without a key.
    pub(super) sent: u64,
    pub(super) keyless: u64,
    /// Number of blank lines skipped.
    pub(super) blank: u64,
    /// Notes about bytes that remain in the values but that `--text` would clean up.
    pub(super) warnings: Vec<String>,
}

impl Summary<'_> {
    /// Prints the summary to standard output and the notes to standard error.
    ///
    /// # Errors
    /// Fails if standard output cannot be written.
    pub(super) fn print(self, output: Output) -> Result<(), Failure> {
        let (delivered, notes) = (self.stats.records_delivered, self.notes());
        if output.json() {
            return output.document(&json!({
                "log": self.args.log,
                "records": delivered,
                "failed": self.stats.records_failed,
                "bytes": self.bytes,
                "keyless": self.keyless,
                "blank_lines": self.blank,
                "batches": self.stats.batches_delivered,
                "retries": self.stats.retries,
                "duplicates": self.stats.duplicates,
                "seconds": self.elapsed.as_secs_f64(),
                "records_per_second": rate_human(delivered, self.elapsed),
                "partitions": self.partitions,
                "notes": notes,
            }));
        }
        output.line(&format!(
            "{} {}, {} in {} ({}) to {} of {}",
            output.paint(TextStyle::Good, "produced"),
            counted(delivered, "record"),
            bytes_human(self.bytes),
            seconds_human(self.elapsed),
            rates(delivered, self.bytes, self.elapsed),
            match self.args.partition {
                Some(partition) => format!("partition {partition}"),
                None => counted(self.partitions.into(), "partition"),
            },
            self.args.log
        ))?;
        for note in notes {
            output.caution("note:", &note);
        }
        Ok(())
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = self.warnings.clone();
        if self.blank > 0 {
            notes.push(format!("skipped {}", counted(self.blank, "blank line")));
        }
        if let Some(path) = &self.args.key_field
            && self.keyless > 0
        {
            notes.push(if self.keyless == self.sent {
                format!("no record has the field {path}: all were sent without a key")
            } else {
                let keyless = counted(self.keyless, "record");
                format!("{keyless} of {} without the field {path}: sent without a key", self.sent)
            });
        }
        notes
    }
}
