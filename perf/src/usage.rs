//! Reads resource usage from `/proc`: a process's per-thread CPU time, memory and context switches, and the machine's
//! CPU steal.
//!
//! A thread's CPU time is the first field of its `schedstat`, in nanoseconds. If the kernel does not provide that, the
//! user and system time from `stat` is used, in clock ticks.

use std::collections::BTreeMap;
use std::fs;

use pyralog_formats::quantity::to_f64;

use crate::result::ResourceUsage;

/// A snapshot of a process's resource counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    /// The CPU time of each thread in nanoseconds, by thread id.
    threads: BTreeMap<u32, u64>,
    switches: u64,
    rss_bytes: u64,
}

impl Snapshot {
    /// Takes a snapshot of process `pid`. Returns `None` if the process has exited or is not visible.
    pub(crate) fn of(pid: u32) -> Option<Self> {
        let mut snapshot = Self { rss_bytes: rss_bytes(pid)?, ..Self::default() };
        for entry in fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten() {
            let Some(thread) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            // A thread may exit between listing it and reading its files.
            let path = entry.path();
            if let Some(ns) = thread_ns(&path) {
                snapshot.threads.insert(thread, ns);
            }
            let status = fs::read_to_string(path.join("status")).unwrap_or_default();
            snapshot.switches += field(&status, "voluntary_ctxt_switches:").unwrap_or(0)
                + field(&status, "nonvoluntary_ctxt_switches:").unwrap_or(0);
        }
        Some(snapshot)
    }

    /// Returns the resident set size, in bytes.
    pub(crate) fn rss_bytes(&self) -> u64 {
        self.rss_bytes
    }

    /// Returns the usage between this snapshot and `later`, which are `seconds` apart.
    pub(crate) fn until(&self, later: &Self, seconds: f64) -> ResourceUsage {
        let used =
            |(thread, ns): (&u32, &u64)| ns.saturating_sub(*self.threads.get(thread).unwrap_or(&0));
        let (mut all, mut busiest) = (0, 0);
        for ns in later.threads.iter().map(used) {
            all += ns;
            busiest = busiest.max(ns);
        }
        ResourceUsage {
            cpu_seconds: to_f64(all) / 1e9,
            busiest_thread: if seconds > 0.0 {
                (to_f64(busiest) / 1e9 / seconds).min(1.0)
            } else {
                0.0
            },
            rss_bytes_max: self.rss_bytes.max(later.rss_bytes),
            context_switches: later.switches.saturating_sub(self.switches),
        }
    }
}

/// The machine's CPU time since boot, in clock ticks summed over all CPUs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticks {
    /// The total time in all CPU states.
    all: u64,
    /// The time during which a task was runnable but the hypervisor ran other guests ("steal" in `top`).
    steal: u64,
}

impl Ticks {
    /// Reads the current counters. Returns `None` if the kernel does not provide them.
    pub(crate) fn now() -> Option<Self> {
        Self::of(&fs::read_to_string("/proc/stat").ok()?)
    }

    /// Parses the first line of `/proc/stat`: user, nice, system, idle, iowait, irq, softirq and steal. The later
    /// fields are already included in user and nice.
    fn of(stat: &str) -> Option<Self> {
        let numbers = stat.lines().next()?.strip_prefix("cpu ")?.split_ascii_whitespace().take(8);
        let ticks: Vec<u64> = numbers.map(str::parse).collect::<Result<_, _>>().ok()?;
        (ticks.len() == 8).then(|| Self { all: ticks.iter().sum(), steal: ticks[7] })
    }

    /// Returns the fraction of time stolen by the hypervisor between `self` and `later`, from 0 to 1.
    pub(crate) fn steal_until(self, later: Self) -> f64 {
        let all = later.all.saturating_sub(self.all).max(1);
        (to_f64(later.steal.saturating_sub(self.steal)) / to_f64(all)).min(1.0)
    }
}

/// Returns the bytes that process `pid` has read from disk since it started.
pub(crate) fn disk_read_bytes(pid: u32) -> u64 {
    let io = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    field(&io, "read_bytes:").unwrap_or_default()
}

/// Returns the resident set size of process `pid`, in bytes.
fn rss_bytes(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    field(&status, "VmRSS:").map(|kib| kib * 1024)
}

fn thread_ns(task: &std::path::Path) -> Option<u64> {
    let schedstat = fs::read_to_string(task.join("schedstat")).unwrap_or_default();
    if let Some(ns) = schedstat.split(' ').next().and_then(|ns| ns.parse().ok()) {
        return Some(ns);
    }
    let ticks = stat_ticks(&fs::read_to_string(task.join("stat")).ok()?)?;
    let per_second = rustix::param::clock_ticks_per_second().max(1);
    Some(ticks.saturating_mul(1_000_000_000 / per_second))
}

/// Returns the sum of user and system time (fields 14 and 15). The process name may contain spaces, so fields are
/// counted from its closing parenthesis.
fn stat_ticks(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

/// Returns the number that follows `name` at the start of a line.
fn field(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_ascii_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fields_of_proc_are_found_behind_awkward_names() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 0 0 0 0 250 30 0 0 20 0 1 0 9 0 0";
        assert_eq!(stat_ticks(stat), Some(280));
        assert_eq!(field("Name:\tx\nVmRSS:\t  12 kB\n", "VmRSS:"), Some(12));
        assert_eq!(field("Name:\tx\n", "VmRSS:"), None);
    }

    #[test]
    fn steal_is_a_share_of_all_processors() {
        let ticks = |line| Ticks::of(line).unwrap();
        let before = ticks("cpu  100 0 50 800 10 0 5 35 7 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n");
        let after = ticks("cpu  200 0 100 890 10 0 5 95 7 0\n");
        assert!((before.steal_until(after) - 0.2).abs() < 1e-9);
        assert!(after.steal_until(before).abs() < 1e-9, "a counter that went back");
        for strange in ["", "cpu0 1 2 3 4 5 6 7 8", "cpu  1 2 3 4 5 6 7", "cpu  1 2 3 4 x 6 7 8"] {
            assert!(Ticks::of(strange).is_none(), "{strange}");
        }
        assert!(Ticks::now().is_some());
    }

    #[test]
    fn this_process_uses_memory_and_time() {
        let before = Snapshot::of(std::process::id()).unwrap();
        let mut sum = 0_u64;
        for number in 0..20_000_000_u64 {
            sum = std::hint::black_box(sum ^ number);
        }
        let after = Snapshot::of(std::process::id()).unwrap();
        let used = before.until(&after, 1.0);
        assert!(used.cpu_seconds > 0.0 && used.rss_bytes_max > 1 << 20, "{used:?} {sum}");
    }

    #[test]
    fn a_process_that_is_not_there_is_no_snapshot() {
        assert!(Snapshot::of(u32::MAX).is_none());
    }
}
