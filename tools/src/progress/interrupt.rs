//! Ctrl-C handling for commands that need no cleanup: they print a hint and exit.

use std::io::Write;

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
    let failed = |error| Failure::failed(format!("cannot handle signals: {error}"));
    let mut signals = Signals::new([SIGINT, SIGTERM]).map_err(failed)?;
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
    std::thread::Builder::new().name("signals".to_owned()).spawn(watch).map_err(failed)?;
    Ok(())
}
