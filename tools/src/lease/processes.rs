//! Signals and process trees for `lease run` and its supervisor.

use std::fs;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, kill_process};
use signal_hook::iterator::Signals;

/// The interval at which SIGKILL is repeated. One round can miss a process that is created during the round.
pub(super) const KILL_INTERVAL: Duration = Duration::from_millis(10);

/// The signals that are forwarded to the command.
const FORWARDED: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// Calls `handle` on another thread for SIGCHLD and for each signal to forward. A signal that is ignored, as SIGHUP is
/// under `nohup`, stays ignored, so that the command inherits that setting.
pub(super) fn on_signal(mut handle: impl FnMut(Signal) + Send + 'static) -> io::Result<()> {
    let status = fs::read_to_string("/proc/self/status")?;
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    let handled = FORWARDED.into_iter().filter(|it| ignored & (1 << (it.as_raw() - 1)) == 0);
    let mut signals = Signals::new(handled.chain([Signal::CHILD]).map(Signal::as_raw))?;
    let listen = move || signals.forever().filter_map(Signal::from_named_raw).for_each(&mut handle);
    std::thread::Builder::new().name("signals".to_owned()).spawn(listen).map(drop)
}

/// Sends a signal to all descendants of this process. Returns the number of them that were still running.
pub(super) fn signal_descendants(signal: Signal) -> usize {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = entries.filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let fields = stat_fields(&pid.to_string())?;
        Some((pid, Pid::from_raw(fields.get(1)?.parse().ok()?)?, fields[0] != "Z"))
    });
    let (mut others, mut parents, mut running) = (processes.collect::<Vec<_>>(), vec![getpid()], 0);
    while let Some(parent) = parents.pop() {
        for (pid, _, is_running) in others.extract_if(.., |(_, of, _)| *of == parent) {
            running += usize::from(kill_process(pid, signal).is_ok() && is_running);
            parents.push(pid);
        }
    }
    running
}

/// Returns whether this process is in the foreground process group of a terminal.
pub(super) fn is_in_foreground() -> bool {
    stat_fields("self").is_some_and(|fields| fields.get(2) == fields.get(5))
}

/// Returns the exit code that a shell would report.
pub(super) fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0))
}

/// Returns the fields of `/proc/PID/stat` after the program's name: state, parent, process group, session, terminal and
/// the terminal's foreground process group. Returns `None` if the process has exited.
fn stat_fields(pid: &str) -> Option<Vec<String>> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    Some(stat.rsplit_once(')')?.1.split_whitespace().take(6).map(str::to_owned).collect())
}
