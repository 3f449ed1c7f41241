//! Shows progress on standard error: a bar on a terminal, otherwise a plain line every few seconds.

pub(crate) mod interrupt;

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use pyralog_formats::quantity::{bytes_human, count_human, counted, rate_human};

use crate::limits::PROGRESS_LINE_SECONDS;
use crate::output::Output;
use crate::stopwatch::Stopwatch;

/// The progress display of one operation, measured in records and bytes.
#[derive(Debug)]
pub(crate) struct Progress {
    output: Output,
    title: String,
    shown: ProgressDisplay,
    watch: Stopwatch,
    total: Option<u64>,
    last: Duration,
}

#[derive(Debug)]
enum ProgressDisplay {
    Bar(ProgressBar),
    Lines,
    Nothing,
}

impl Progress {
    /// Starts showing progress towards `total`, which counts records or input bytes. Shows a spinner if `total` is
    /// `None`, and nothing if `quiet` is set or the output is JSON.
    pub(crate) fn start(output: Output, title: &str, total: Option<u64>, quiet: bool) -> Self {
        let shown = if quiet || output.json() {
            ProgressDisplay::Nothing
        } else if output.is_interactive() {
            ProgressDisplay::Bar(bar(title, total))
        } else {
            ProgressDisplay::Lines
        };
        let watch = Stopwatch::start();
        Self { output, title: title.to_owned(), shown, watch, total, last: Duration::ZERO }
    }

    /// Updates the total. Has no effect if the display was started without a total.
    pub(crate) fn set_total(&mut self, total: u64) {
        let Some(known) = &mut self.total else { return };
        *known = total;
        if let ProgressDisplay::Bar(bar) = &self.shown {
            bar.set_length(total);
        }
    }

    /// Updates the progress. `done` counts towards the total; `records` and `bytes` determine the rate.
    pub(crate) fn update_progress(&mut self, done: u64, records: u64, bytes: u64) {
        if matches!(self.shown, ProgressDisplay::Nothing) {
            return;
        }
        let elapsed = self.watch.elapsed();
        let every = match self.shown {
            ProgressDisplay::Bar(_) => Duration::from_millis(80),
            _ => Duration::from_secs(PROGRESS_LINE_SECONDS),
        };
        if elapsed < self.last + every {
            return;
        }
        self.last = elapsed;
        let rate = rates(records, bytes, elapsed);
        match &self.shown {
            ProgressDisplay::Bar(bar) => {
                bar.set_position(done);
                bar.set_message(format!("{}  {rate}", counted(records, "record")));
            }
            ProgressDisplay::Lines => {
                let share = self.total.map_or(String::new(), |total| percent(done, total));
                let records = counted(records, "record");
                self.output.note(&format!("{}: {share}{records}, {rate}", self.title));
            }
            ProgressDisplay::Nothing => {}
        }
    }

    /// Clears the display and returns the elapsed time.
    pub(crate) fn finish(self) -> Duration {
        if let ProgressDisplay::Bar(bar) = &self.shown {
            bar.finish_and_clear();
        }
        self.watch.elapsed()
    }
}

/// Formats the record and byte rates, such as `1,200,000 records/s, 210 MB/s`.
pub(crate) fn rates(records: u64, bytes: u64, elapsed: Duration) -> String {
    let records = count_human(rate_human(records, elapsed));
    format!("{records} records/s, {}/s", bytes_human(rate_human(bytes, elapsed)))
}

fn percent(done: u64, total: u64) -> String {
    let share = u128::from(done.min(total)) * 100 / u128::from(total.max(1));
    format!("{share} %, ")
}

fn bar(title: &str, total: Option<u64>) -> ProgressBar {
    let (bar, template) = match total {
        Some(total) => {
            (ProgressBar::new(total), "  {prefix:<14} {bar:28.cyan/dim} {percent:>3} %  {msg}")
        }
        None => (ProgressBar::new_spinner(), "  {prefix:<14} {spinner:.cyan} {msg}"),
    };
    let style = ProgressStyle::with_template(template)
        .expect("the template is valid: every run on a terminal uses it")
        .progress_chars("━╸─");
    bar.set_style(style);
    bar.set_prefix(title.to_owned());
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_templates_of_the_bar_are_valid() {
        bar("ingest", Some(10)).finish_and_clear();
        bar("ingest", None).finish_and_clear();
    }

    #[test]
    fn rates_are_per_second() {
        let text = rates(3_000_000, 512_000_000, Duration::from_secs(2));
        assert_eq!(text, "1,500,000 records/s, 256 MB/s");
        assert_eq!(percent(5, 0), "100 %, ".replace("100", "0"));
        assert_eq!(percent(5, 20), "25 %, ");
    }
}
