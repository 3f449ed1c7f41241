//! The resources that this process uses.

use std::time::Duration;

use rustix::param::{clock_ticks_per_second, page_size};

use crate::buffer::pages;
use crate::{backend, sim, time};

/// The resources that this process uses, in all its threads.
#[derive(Clone, Copy, Debug)]
pub struct ProcessUsage {
    /// The process id.
    pub id: u32,
    /// The CPU time outside the kernel.
    pub user_time: Duration,
    /// The CPU time in the kernel.
    pub system_time: Duration,
    /// The resident memory.
    pub resident_bytes: u64,
    /// The memory of the host.
    pub host_bytes: u64,
}

/// Returns the current usage, or `None` in a simulation or without `/proc`. It waits for no device.
#[must_use]
pub fn usage() -> Option<ProcessUsage> {
    if sim::monotonic().is_some() {
        return None;
    }
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The fields have the numbers of proc_pid_stat(5). The second one is the program's name, which may contain spaces.
    let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let duration = |ticks| Duration::from_millis(ticks * 1000 / clock_ticks_per_second());
    let host = rustix::system::sysinfo();
    Some(ProcessUsage {
        id: std::process::id(),
        user_time: duration(field(14)?),
        system_time: duration(field(15)?),
        resident_bytes: field(24)? * page_size() as u64,
        host_bytes: u64::from(host.mem_unit).saturating_mul(host.totalram),
    })
}

/// Returns free heap memory to the kernel if the resident memory exceeds `resident_bytes_max`. That delays the allocations of all
/// threads, so the call then waits four times as long as it has worked.
pub async fn trim_heap_above(resident_bytes_max: u64) {
    if usage().is_some_and(|it| it.resident_bytes > resident_bytes_max) {
        let began = time::now();
        backend::blocking(pages::trim_heap).await;
        time::sleep(4 * time::now().since(began)).await;
    }
}
