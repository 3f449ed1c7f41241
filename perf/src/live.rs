//! Shows live progress on standard error. On a terminal, one line is redrawn. Otherwise, a new line is printed every
//! second.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _, stderr};

use pyralog_formats::quantity::{bytes, many, ns_human, to_f64};

use crate::result::{Latency, Second};

/// The time, in nanoseconds, that all threads need to report a second's statistics after that second has ended.
const SETTLE_NS: u64 = 250_000_000;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Mode {
    Silent,
    Lines,
    Redrawn,
}

/// The live progress display.
#[derive(Debug)]
pub(crate) struct ProgressDisplay {
    mode: Mode,
    /// The name of the current measurement.
    title: String,
    /// The number of seconds displayed so far.
    shown: usize,
    warming: bool,
    drawn: bool,
}

impl ProgressDisplay {
    /// Creates a display that prints nothing.
    pub(crate) fn silent() -> Self {
        Self { mode: Mode::Silent, title: String::new(), shown: 0, warming: false, drawn: false }
    }

    /// Creates a display whose mode depends on whether standard error is a terminal. It prints nothing if `quiet` is
    /// set.
    pub(crate) fn new(quiet: bool) -> Self {
        let mode = match quiet {
            true => Mode::Silent,
            false if stderr().is_terminal() => Mode::Redrawn,
            false => Mode::Lines,
        };
        Self { mode, ..Self::silent() }
    }

    /// Starts the display of a new measurement named `title`.
    pub(crate) fn title(&mut self, title: &str) {
        title.clone_into(&mut self.title);
        (self.shown, self.warming) = (0, false);
    }

    /// Prints `text` on its own line.
    pub(crate) fn note(&mut self, text: &str) {
        self.end();
        if self.mode != Mode::Silent {
            // Ignore write errors, so that the measurement continues without the display.
            writeln!(stderr().lock(), "{}: {text}", self.title).ok();
        }
    }

    /// Displays the seconds that have completed by `now_ns`. The measurement window starts at `start_ns`.
    pub(crate) fn second(
        &mut self,
        now_ns: u64,
        start_ns: u64,
        seconds: &BTreeMap<usize, (Second, Latency)>,
    ) {
        if self.mode == Mode::Silent {
            return;
        }
        if now_ns < start_ns {
            if !self.warming {
                self.warming = true;
                self.draw("warming up");
            }
            return;
        }
        let over = now_ns.saturating_sub(start_ns + SETTLE_NS) / 1_000_000_000;
        while (self.shown as u64) < over {
            let nothing = (Second::default(), Latency::default());
            let (counts, latency) = seconds.get(&self.shown).unwrap_or(&nothing);
            self.shown += 1;
            let line = line(self.shown, counts, latency);
            self.draw(&line);
        }
    }

    /// Ends the display of a run, so that later output starts on a new line.
    pub(crate) fn end(&mut self) {
        if self.drawn {
            writeln!(stderr().lock()).ok();
        }
        (self.drawn, self.shown, self.warming) = (false, 0, false);
    }

    fn draw(&mut self, text: &str) {
        let mut out = stderr().lock();
        // Ignore write errors, so that the measurement continues without the display.
        if self.mode == Mode::Redrawn {
            write!(out, "\r\u{1b}[K{}: {text}", self.title).ok();
            self.drawn = true;
        } else {
            writeln!(out, "{}: {text}", self.title).ok();
        }
        out.flush().ok();
    }
}

fn line(second: usize, counts: &Second, latency: &Latency) -> String {
    let rates = format!(
        "{second:>3} s  {:>7} records/s  {:>8}/s",
        many(to_f64(counts.records)).trim_end(),
        bytes(to_f64(counts.bytes))
    );
    let at = |quantile| ns_human(to_f64(latency.at(quantile)));
    let latencies = (latency.count > 0)
        .then(|| format!("  p50 {:>7}  p99 {:>7}  max {:>7}", at(0.5), at(0.99), at(1.0)));
    let errors = (counts.errors > 0).then(|| format!("  {} errors", counts.errors));
    [Some(rates), latencies, errors].into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replaces the non-breaking spaces between numbers and their units with plain spaces.
    fn plain(line: &str) -> String {
        line.replace(|c: char| c.is_whitespace(), " ")
    }

    #[test]
    fn a_second_without_answers_is_a_line_too() {
        let line = plain(&line(3, &Second::default(), &Latency::default()));
        assert_eq!(line, "  3 s        0 records/s       0 B/s");
    }

    #[test]
    fn rates_latencies_and_errors_are_in_the_line() {
        let counts =
            Second { records: 1_500_000, bytes: 1_536_000_000, errors: 2, ..Second::default() };
        let latency =
            Latency { count: 1, min: 93_000, max: 93_000, mean: 0.0, buckets: vec![(93_000, 1)] };
        let line = plain(&line(12, &counts, &latency));
        for part in ["12 s", "1.50 M records/s", "1.54 GB/s", "p50 93.0 us", "2 errors"] {
            assert!(line.contains(part), "{line}");
        }
    }
}
