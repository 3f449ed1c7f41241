//! `pyralog bench`: the command line of the load generator, which is the separate library `pyralog-perf`.

use pyralog_perf::{BenchArgs, OutputFormat};

use crate::exit::{Failure, Status};
use crate::output::Output;

/// Runs `bench`.
///
/// # Errors
/// Fails with exit code 2 if the scenario is invalid, 3 if no server responds, 130 if the run is interrupted, and 1 if
/// the run fails or its results are not valid.
pub(crate) fn run(output: Output, args: &BenchArgs) -> Result<(), Failure> {
    let form = if output.json() { OutputFormat::Json } else { OutputFormat::Text };
    pyralog_perf::run(args, form).map_err(|error| failure(&error))
}

fn failure(failure: &pyralog_perf::Failure) -> Failure {
    let message = failure.to_string();
    match failure {
        pyralog_perf::Failure::Usage(_) => Failure::usage(message)
            .hint("`pyralog bench list` lists the scenarios, and docs/operate/benchmarks.md explains every key"),
        pyralog_perf::Failure::Unavailable(_) => Failure::new(Status::Unavailable, message)
            .hint("start the server with `pyralog serve`, or omit --address to let the benchmark start its own server"),
        pyralog_perf::Failure::Interrupted => Failure::new(Status::Interrupted, message),
        _ => Failure::failed(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_end_with_the_documented_codes() {
        let status = |error| failure(&error).status();
        assert_eq!(status(pyralog_perf::Failure::Usage("x".to_owned())), Status::Usage);
        assert_eq!(status(pyralog_perf::Failure::Unavailable("x".to_owned())), Status::Unavailable);
        assert_eq!(status(pyralog_perf::Failure::Interrupted), Status::Interrupted);
        let broken = std::io::Error::other("x").into();
        assert_eq!(status(broken), Status::Failure);
    }
}
