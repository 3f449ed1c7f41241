//! Ctrl-C handling. A command either prints a hint and exits, or polls a flag and cleans up.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use pyralog_text::exit::{Failure, Status};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::output::Output;

/// Installs a handler that exits with code 130 on Ctrl-C or SIGTERM. The handler prints `next`, which is one sentence
/// about the state of the interrupted work.
///
/// # Errors
/// Fails if the signal handler cannot be installed.
pub(crate) fn exit_with_hint_on_interrupt(
    output: Output,
    next: impl Into<String>,
) -> Result<(), Failure> {
    let mut signals = Signals::new([SIGINT, SIGTERM]).map_err(|error| failed(&error))?;
    let failure = Failure::new(Status::Interrupted, "stopped").hint(next);
    let watch = move || {
        if signals.forever().next().is_some() {
            if output.is_interactive() {
                // Clears the progress bar. A write error is ignored, because the process exits next.
                std::io::stderr().write_all(b"\r\x1b[K").ok();
            }
            output.failure(&failure);
            std::process::exit(Status::Interrupted as i32);
        }
    };
    std::thread::Builder::new()
        .name("signals".to_owned())
        .spawn(watch)
        .map_err(|error| failed(&error))?;
    Ok(())
}

/// Installs signal handlers. The first Ctrl-C or SIGTERM sets `flag`, so that the command can stop gracefully. The
/// second terminates the process.
///
/// # Errors
/// Fails if the signal handlers cannot be installed.
pub(crate) fn set_on_interrupt(flag: &Arc<AtomicBool>) -> Result<(), Failure> {
    let status = Status::Interrupted as i32;
    for signal in [SIGINT, SIGTERM] {
        // The shutdown handler terminates the process if the interrupt flag is set. Register that handler first, so
        // that on the first signal it runs before the flag is set.
        signal_hook::flag::register_conditional_shutdown(signal, status, Arc::clone(flag))
            .and_then(|_| signal_hook::flag::register(signal, Arc::clone(flag)))
            .map_err(|error| failed(&error))?;
    }
    Ok(())
}

fn failed(error: &std::io::Error) -> Failure {
    Failure::failed(format!("cannot handle signals: {error}"))
}
