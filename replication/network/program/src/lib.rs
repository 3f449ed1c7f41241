//! The parts that all commands of `pyralog-network` share: connections to clusters, files, metrics and signals.

#![forbid(unsafe_code)]

pub mod cluster;
pub mod files;
pub mod metrics;

use std::fmt::Display;
use std::io::{self, Write as _};
use std::process::ExitCode;

use tokio::signal::unix::{SignalKind, signal};

pub use pyralog_text::exit::{Failure, Status};

/// Runs a command, prints its failure, and returns the exit code. Log messages go to standard error.
pub fn run(command: impl Future<Output = Result<(), Failure>>) -> ExitCode {
    tracing_subscriber::fmt().with_writer(io::stderr).with_target(false).init();
    let result = match tokio::runtime::Runtime::new() {
        Ok(runtime) => {
            let result = runtime.block_on(command);
            // A read of standard input cannot be cancelled, and must not delay the exit.
            runtime.shutdown_background();
            result
        }
        Err(error) => Err(Failure::failed(format!("cannot start threads: {error}"))),
    };
    let Err(failure) = result else { return ExitCode::SUCCESS };
    if failure.status() != Status::Ok {
        eprintln!("error: {}", pyralog_text::terminal::plain(failure.message()));
        failure.advice().inspect(|hint| eprintln!("hint: {hint}"));
    }
    failure.status().into()
}

/// Prints one line to standard output.
///
/// # Errors
/// Fails if the output cannot be written. If its reader has exited, the failure ends the command silently.
pub fn print(line: impl Display) -> Result<(), Failure> {
    writeln!(io::stdout(), "{line}").map_err(|error| Failure::output(&error))
}

/// Runs a service until it ends, or until the process receives SIGINT or SIGTERM. A signal drops the service, so it must
/// be safe to stop at every `await`.
///
/// # Errors
/// Returns the failure of the service.
pub async fn until_stopped(
    service: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let listen = |kind| signal(kind).map_err(|it| Failure::failed(format!("signals: {it}")));
    let (mut interrupt, mut terminate) =
        (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    tokio::select! {
        result = service => result,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

/// Returns bytes from the random number generator of the operating system.
///
/// # Panics
/// Panics if the kernel has no such generator.
#[must_use]
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("Linux provides random numbers");
    bytes
}
