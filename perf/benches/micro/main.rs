//! Measures the cost of verifying a proof on a client. Run it with `cargo bench -p pyralog-perf --bench micro`. Without
//! `--bench`, as under `cargo test --benches`, each benchmark runs once.

#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a benchmark fails by panicking, like a test")]

mod proof;

use std::time::Duration;

/// The number of runs. The fastest is reported, because noise can only slow a run down.
const RUNS: u32 = 20;
/// The number of calls per run.
const CALLS: u32 = 2000;

/// Prints the time per call.
#[expect(clippy::disallowed_methods, reason = "no core runs here, so its clock is unavailable")]
fn measure(name: &str, mut call: impl FnMut()) {
    let is_measured = std::env::args().any(|argument| argument == "--bench");
    let (runs, calls) = if is_measured { (RUNS, CALLS) } else { (1, 1) };
    let mut least = Duration::MAX;
    for _ in 0..runs {
        let began = std::time::Instant::now();
        (0..calls).for_each(|_| call());
        least = least.min(began.elapsed() / calls);
    }
    println!("{name:<24} {least:?}");
}

fn main() {
    proof::bench();
}
