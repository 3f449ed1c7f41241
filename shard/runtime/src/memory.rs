//! The memory limit of this process: the host's memory, or a lower cgroup limit such as that of a container.
//!
//! A process belongs to one cgroup per controller (v1) or to a single cgroup (v2), and the limit of every ancestor
//! cgroup also applies. `/proc/self/cgroup` gives the cgroup's path as the host sees it. That path may not exist inside
//! a container, which sees its own cgroup as the root. This module therefore reads the limit at each level from that
//! path up to the root, and uses the lowest that it finds.

use std::path::{Path, PathBuf};

/// Returns the memory in bytes that this process may use. It reads a few small system files, so do not call it on a
/// core that serves requests.
#[must_use]
pub fn limit_bytes() -> u64 {
    let system = rustix::system::sysinfo();
    let total = u64::from(system.mem_unit).saturating_mul(system.totalram);
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let read = |path: &Path| std::fs::read_to_string(path).ok();
    group_limit(&groups, read).map_or(total, |limit| limit.min(total))
}

/// Returns the lowest limit of the cgroups in `groups`, which is the content of `/proc/self/cgroup`.
fn group_limit(groups: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let limits = groups.lines().flat_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let (controllers, group) = (fields.next().unwrap_or(""), fields.next().unwrap_or(""));
        let (root, file) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => return Vec::new(),
        };
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        groups.map(|group| Path::new(root).join(group).join(file)).collect::<Vec<PathBuf>>()
    });
    // The value `max` means unlimited, and is skipped because it does not parse as a number.
    limits.filter_map(|path| read(&path)?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the memory limit of a process in the cgroups `groups`, on a system where only `files` exist.
    fn found(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        group_limit(groups, |path| {
            let file = files.iter().find(|(name, _)| Path::new(name) == path);
            file.map(|(_, content)| format!("{content}\n"))
        })
    }

    #[test]
    fn the_lowest_limit_on_the_way_to_the_root_counts() {
        let unit = [
            ("/sys/fs/cgroup/system.slice/log.service/memory.max", "max"),
            ("/sys/fs/cgroup/system.slice/memory.max", "1000"),
        ];
        assert_eq!(found("0::/system.slice/log.service", &unit), Some(1000));
        let container = [("/sys/fs/cgroup/memory.max", "512")];
        assert_eq!(found("0::/", &container), Some(512));
        assert_eq!(found("0::/../../elsewhere", &container), Some(512), "a group outside of ours");
    }

    #[test]
    fn groups_of_the_first_version_have_a_folder_for_memory() {
        let groups = "5:cpu,cpuacct:/docker/ab\n4:memory:/docker/ab\n0::/docker/ab";
        let container = [("/sys/fs/cgroup/memory/memory.limit_in_bytes", "2048")];
        assert_eq!(found(groups, &container), Some(2048));
        let host = [
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712"),
            ("/sys/fs/cgroup/memory/docker/ab/memory.limit_in_bytes", "4096"),
        ];
        assert_eq!(found(groups, &host), Some(4096));
    }

    #[test]
    fn without_a_limit_there_is_none() {
        assert_eq!(found("", &[]), None);
        assert_eq!(found("0::/", &[("/sys/fs/cgroup/memory.max", "max")]), None);
        assert!(limit_bytes() > 0);
    }
}
