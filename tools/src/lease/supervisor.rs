//! The process between `lease run` and its command, which stops the command when the lease ends.
//!
//! `lease run` cannot do this itself, because it may be killed or suspended. It reports the remaining time of the lease
//! through a pipe, and the supervisor acts when that time has elapsed or the pipe is closed.
//!
//! The supervisor is a child subreaper, so it also finds descendants that have left their process group or lost their
//! parent. The command stays in the process group of `lease run`, and can therefore use the terminal.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::sync::mpsc;
use std::time::Duration;

use pyralog_text::exit::{Failure, Status};
use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, setpgid, wait,
};

use super::processes::{KILL_INTERVAL, exit_code, on_signal, signal_descendants};
use crate::args::LeaseSuperviseArgs;
use crate::output::Output;
use crate::stopwatch::Stopwatch;

enum SupervisorEvent {
    Signal(Signal),
    /// The lease is valid until this time on the supervisor's stopwatch.
    ValidUntil(Duration),
}

/// Runs the command until it and all its descendants have exited. Returns the exit code for `lease run`.
pub(super) fn run(output: Output, args: &LeaseSuperviseArgs) -> Result<i32, Failure> {
    set_child_subreaper(Some(getpid())).map_err(io::Error::from)?;
    let (sender, events) = mpsc::channel();
    let signals = sender.clone();
    on_signal(move |signal| drop(signals.send(SupervisorEvent::Signal(signal))))?;
    let mut pipe = OpenOptions::new().read(true).open(format!("/proc/self/fd/{}", args.pipe))?;
    let watch = Stopwatch::start();
    let Some(remaining) = read_remaining(&mut pipe) else { return Ok(Status::LeaseLost as i32) };
    let valid_until = watch.elapsed() + remaining;
    std::thread::Builder::new().name("lease".to_owned()).spawn(move || {
        // A send fails only while the process exits.
        while let Some(remaining) = read_remaining(&mut pipe) {
            sender.send(SupervisorEvent::ValidUntil(watch.elapsed() + remaining)).ok();
        }
        sender.send(SupervisorEvent::ValidUntil(watch.elapsed())).ok();
    })?;
    let command = match Command::new(&args.command[0]).args(&args.command[1..]).spawn() {
        Ok(child) => Pid::from_child(&child),
        Err(error) => {
            output.note(&format!("cannot run {}: {error}", args.command[0].display()));
            return Ok(if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 });
        }
    };
    // Leave the process group, so that Ctrl-Z or a signal to the group does not affect the supervisor. This cannot
    // fail for a process that does not lead a session.
    setpgid(None, None).ok();
    let supervision = Supervision { command, grace: args.grace, watch, valid_until };
    Ok(supervision.run(|timeout| events.recv_timeout(timeout).ok()))
}

/// Reads the next report. Returns `None` if the lease is lost or `lease run` has died.
fn read_remaining(pipe: &mut File) -> Option<Duration> {
    let mut bytes = [0; 8];
    pipe.read_exact(&mut bytes).ok()?;
    Some(Duration::from_millis(u64::from_le_bytes(bytes))).filter(|it| !it.is_zero())
}

/// A running command and its deadline.
struct Supervision {
    command: Pid,
    /// The time between SIGTERM and SIGKILL.
    grace: Duration,
    watch: Stopwatch,
    valid_until: Duration,
}

impl Supervision {
    fn run(mut self, next_event: impl Fn(Duration) -> Option<SupervisorEvent>) -> i32 {
        // The exit code is set when the command exits or the lease is lost, whichever happens first.
        let (mut code, mut kill_at) = (None, None);
        // `wait` fails once no child is left.
        while let Ok(exited) = wait(WaitOptions::NOHANG) {
            if let Some((pid, status)) = exited {
                if pid == self.command {
                    code.get_or_insert(exit_code(ExitStatus::from_raw(status.as_raw())));
                }
                continue;
            }
            let now = self.watch.elapsed();
            if now >= self.valid_until {
                code.get_or_insert(Status::LeaseLost as i32);
            }
            if code.is_some() && kill_at.is_none() {
                kill_at = Some(now.min(self.valid_until) + self.grace);
                signal_descendants(Signal::TERM);
            }
            if kill_at.is_some_and(|at| now >= at) {
                signal_descendants(Signal::KILL);
            }
            let timeout = kill_at.unwrap_or(self.valid_until).saturating_sub(now);
            match next_event(timeout.max(KILL_INTERVAL)) {
                Some(SupervisorEvent::ValidUntil(until))
                    if self.watch.elapsed() < self.valid_until =>
                {
                    self.valid_until = until;
                }
                Some(SupervisorEvent::Signal(signal))
                    if signal != Signal::CHILD && code.is_none() =>
                {
                    kill_process(self.command, signal).ok(); // The command may run as another user.
                }
                _ => {}
            }
        }
        code.unwrap_or(Status::Failure as i32)
    }
}
