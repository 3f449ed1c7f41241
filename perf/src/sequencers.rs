//! `pyralog bench seq`: measures the cost of ids and counters, and compares it with disk and ping baselines that are
//! measured in the same minute.
//!
//! Figures are measured in rounds. Each figure is measured right after its baseline, so that drift in the host's
//! performance affects both. The first part runs on a core without a server. It measures the cost of issuing numbers
//! from memory, and compares the durable modes with plain `ftruncate` and `fdatasync` calls on a thread. The second
//! part connects to a dedicated server, and compares id requests with pings that are sent in the same way.

mod local;
mod served;

use pyralog_text::exit::Failure;

use crate::args::SeqArgs;
use crate::bench::{BenchHost, OutputFormat};
use crate::figures::Figures;
use crate::live::ProgressDisplay;
use crate::scenario::Scenario;
use crate::server::{Server, ServerPlacement};

/// Runs `bench seq`.
///
/// # Errors
/// Fails if the machine or the directory is unsuitable, or if the server fails.
pub(crate) fn run(args: &SeqArgs, form: OutputFormat) -> Result<(), Failure> {
    let grounds = BenchHost::new(&args.place, 1)?;
    let mut live = ProgressDisplay::new(form == OutputFormat::Json);
    live.title("bench seq");
    if let Some(warning) = grounds.warning(1) {
        live.note(&warning);
    }
    let mut figures = Figures::default();
    let cpus = grounds.server_cpus(1);
    local::measure(&grounds.parent, cpus[0] as usize, args.rounds, &mut figures)?;
    grounds.check()?;
    let scenario = Scenario { shards: 1, ..Scenario::default() };
    let place = ServerPlacement { parent: grounds.parent.clone(), cpus };
    let server = Server::start(&scenario, &place)?;
    served::measure(server.address(), args.rounds, &mut figures)?;
    server.stop()?;
    set_targets(&mut figures);
    figures.show(&grounds.parent, form)
}

/// Sets the baselines and performance targets of the figures.
fn set_targets(figures: &mut Figures) {
    figures.set_baseline_and_target(local::NUMBER, None, Some("below 5 ns"));
    figures.set_baseline_and_target(local::THOUSAND, None, Some("below 1000 ns"));
    figures.set_baseline_and_target(local::ALWAYS, Some(local::SYNC), Some("at most 1.2 x"));
    figures.set_baseline_and_target(local::GROUP, Some(local::ALWAYS_RATE), Some("at least 20 x"));
    figures.set_baseline_and_target(local::FILE, None, Some("below 8192 bytes"));
    figures.set_baseline_and_target(local::RECOVERY, None, Some("below 1 s"));
    figures.set_baseline_and_target(served::ONE, Some(served::PING), Some("at least 0.8 x"));
    figures.set_baseline_and_target(served::BLOCKS, None, Some("at least 1 G/s"));
}
