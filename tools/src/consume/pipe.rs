//! Finds out whether the reader of a pipe has taken the output, so that a consumer group commits only such records.
//!
//! A successful write only proves that the bytes are in the pipe. An empty pipe proves little more, because a reader such
//! as `head -5` takes everything into its buffer before it exits. The last byte is therefore held back until the pipe is
//! empty. A reader that returns for that byte has worked through the records before it.

use std::io;
use std::time::Duration;

use pyralog_text::exit::Failure;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::ioctl_fionread;

use crate::output::Output;
use crate::stopwatch::pause;

/// The kernel has no event for an empty pipe, so the pause between checks doubles between these limits. The first is
/// about the time in which a waiting reader wakes up.
const PAUSE_MIN: Duration = Duration::from_micros(20);
const PAUSE_MAX: Duration = Duration::from_millis(5);

/// Returns whether standard output is a pipe.
pub(super) fn is_pipe() -> bool {
    fstat(io::stdout()).is_ok_and(|it| FileType::from_raw_mode(it.st_mode) == FileType::Fifo)
}

/// Returns whether the other end of the pipe or terminal has closed. Without this check, only the next write would
/// detect it.
pub(super) fn is_closed() -> bool {
    let output = io::stdout();
    let mut polled = [PollFd::new(&output, PollFlags::empty())];
    // If `poll` fails, the output counts as open. The next write still detects a closed output.
    poll(&mut polled, Some(&Timespec::default()))
        .is_ok_and(|_| polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP))
}

/// Writes to the pipe, and waits until its reader has taken all bytes.
///
/// # Errors
/// Returns [`Failure::output_closed`] if the reader closes the pipe earlier.
pub(super) fn deliver(output: Output, bytes: &[u8]) -> Result<(), Failure> {
    let (most, last) = bytes.split_at(bytes.len().saturating_sub(1));
    for part in [most, last] {
        output.bytes(part)?;
        wait_until_empty()?;
    }
    Ok(())
}

fn wait_until_empty() -> Result<(), Failure> {
    let mut delay = PAUSE_MIN;
    loop {
        // This comes first, because the reader may take the last byte and exit between the two checks.
        let was_closed = is_closed();
        if ioctl_fionread(io::stdout()).map_err(|error| Failure::output(&error.into()))? == 0 {
            return Ok(());
        }
        if was_closed {
            return Err(Failure::output_closed());
        }
        pause(delay);
        delay = (2 * delay).min(PAUSE_MAX);
    }
}
