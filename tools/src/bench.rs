//! `pyralog bench`: the command line of the load generator, which is the separate library `pyralog-perf`.

use pyralog_perf::{BenchArgs, OutputFormat};
use pyralog_text::exit::{Failure, Status};

use crate::output::Output;

/// Runs `bench`.
///
/// # Errors
/// Fails with exit code 2 if the scenario is invalid, 3 if no server responds, 130 if the run is interrupted, and 1 if
/// the run fails or its results are not valid.
pub(crate) fn run(output: Output, args: &BenchArgs) -> Result<(), Failure> {
    let form = if output.json() { OutputFormat::Json } else { OutputFormat::Text };
    pyralog_perf::run(args, form).map_err(|failure| match failure.status() {
        Status::Usage => failure
            .hint("`pyralog bench list` lists the scenarios, and docs/operate/benchmarks.md explains every key"),
        Status::Unavailable => failure
            .hint("start the server with `pyralog serve`, or omit --address to let the benchmark start its own server"),
        _ => failure,
    })
}
