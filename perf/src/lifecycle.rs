//! `pyralog bench life`: measures the cost of proofs, compaction and tiering, each against a baseline.
//!
//! A host's performance drifts, so every round measures each subject next to its baseline, in an order that changes
//! between rounds. The result is the median of the per-round ratios. Measurements that reuse files between rounds first
//! run a warm-up round, which is discarded.

mod bound_core;
mod compaction;
mod foreground;
mod hashing;
mod notary;
mod tier;

use std::time::Duration;

use clap::ValueEnum as _;
use pyralog_text::exit::Failure;

use crate::args::{LifecycleBenchArgs, LifecyclePart};
use crate::bench::{BenchHost, OutputFormat};
use crate::figures::Figures;
use crate::live::ProgressDisplay;

/// The state that all parts of the benchmark share.
struct Bench<'a> {
    host: &'a BenchHost,
    rounds: u32,
    /// The divisor for all data volumes.
    divide: u64,
    live: ProgressDisplay,
    figures: Figures,
}

impl Bench<'_> {
    /// Scales a data volume by `divide`.
    fn amount(&self, whole: u64) -> u64 {
        (whole / self.divide).max(1)
    }

    /// Divides a measurement duration by `divide`. The result is at least 100 ms.
    fn span(&self, whole: Duration) -> Duration {
        (whole / u32::try_from(self.divide).unwrap_or(u32::MAX)).max(Duration::from_millis(100))
    }
}

/// Runs `bench life`.
///
/// # Errors
/// Fails if the machine or the directory is unsuitable, or if the server fails.
pub(crate) fn run(args: &LifecycleBenchArgs, form: OutputFormat) -> Result<(), Failure> {
    let grounds = BenchHost::new(&args.place, 1)?;
    let live = ProgressDisplay::new(form == OutputFormat::Json);
    let figures = Figures::default();
    let (rounds, divide) = (args.rounds, args.divide);
    let mut bench = Bench { host: &grounds, rounds, divide, live, figures };
    bench.live.title("bench life");
    if let Some(warning) = grounds.warning(1) {
        bench.live.note(&warning);
    }
    let all = LifecyclePart::value_variants();
    for part in if args.parts.is_empty() { all } else { &args.parts } {
        grounds.check()?;
        match part {
            LifecyclePart::Hashing => hashing::measure(&mut bench)?,
            LifecyclePart::Notary => notary::measure(&mut bench)?,
            LifecyclePart::Compaction => compaction::measure(&mut bench)?,
            LifecyclePart::Foreground => foreground::measure(&mut bench)?,
            LifecyclePart::Tier => tier::measure(&mut bench)?,
        }
    }
    bench.figures.show(&grounds.parent, form)
}
