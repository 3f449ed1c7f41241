//! Facts about this host that `pyralog doctor` shows and that [`start`](crate::start) needs.

use io_uring::{IoUring, Probe, opcode};
use rustix::process::{Resource, getrlimit};
use std::io;

/// The running kernel.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Kernel {
    /// Release, as `uname -r` prints it.
    pub release: String,
    /// Hardware architecture, as `uname -m` prints it.
    pub machine: String,
}

/// Returns the release and architecture of the running kernel.
#[must_use]
pub fn kernel() -> Kernel {
    let uname = rustix::system::uname();
    Kernel {
        release: uname.release().to_string_lossy().into_owned(),
        machine: uname.machine().to_string_lossy().into_owned(),
    }
}

/// The `io_uring` features that the kernel supports.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct UringFeatures {
    /// Names of the operations that a core needs but the kernel lacks. Empty if all are supported.
    pub operations_missing: Vec<&'static str>,
    /// Whether the kernel's `io_uring` workers are threads of this process (since Linux 5.12). Older kernels also
    /// cannot wait for completions with a timeout.
    pub native_workers: bool,
}

impl UringFeatures {
    /// Returns the reason why a core cannot run on this kernel, or `None` if it can.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let missing = if self.operations_missing.is_empty() {
            "native worker threads".to_owned()
        } else {
            self.operations_missing.join(", ")
        };
        let is_fit = self.native_workers && self.operations_missing.is_empty();
        (!is_fit).then(|| {
            format!("the io_uring of this kernel lacks {missing}: Linux {KERNEL_NEEDED} or later is needed")
        })
    }
}

/// The oldest kernel version that the server supports.
pub const KERNEL_NEEDED: &str = "5.12";

/// The operations that glommio requires. It calls `exit(1)` if one is missing, so the runtime checks them first.
const NEEDED: [(&str, u8); 23] = [
    ("NOP", opcode::Nop::CODE),
    ("READV", opcode::Readv::CODE),
    ("WRITEV", opcode::Writev::CODE),
    ("FSYNC", opcode::Fsync::CODE),
    ("READ_FIXED", opcode::ReadFixed::CODE),
    ("WRITE_FIXED", opcode::WriteFixed::CODE),
    ("POLL_ADD", opcode::PollAdd::CODE),
    ("POLL_REMOVE", opcode::PollRemove::CODE),
    ("SENDMSG", opcode::SendMsg::CODE),
    ("RECVMSG", opcode::RecvMsg::CODE),
    ("TIMEOUT", opcode::Timeout::CODE),
    ("TIMEOUT_REMOVE", opcode::TimeoutRemove::CODE),
    ("ACCEPT", opcode::Accept::CODE),
    ("LINK_TIMEOUT", opcode::LinkTimeout::CODE),
    ("CONNECT", opcode::Connect::CODE),
    ("FALLOCATE", opcode::Fallocate::CODE),
    ("OPENAT", opcode::OpenAt::CODE),
    ("CLOSE", opcode::Close::CODE),
    ("STATX", opcode::Statx::CODE),
    ("READ", opcode::Read::CODE),
    ("WRITE", opcode::Write::CODE),
    ("SEND", opcode::Send::CODE),
    ("RECV", opcode::Recv::CODE),
];

/// Queries the kernel for its `io_uring` features.
///
/// # Errors
/// Fails if no ring can be created, because the kernel lacks `io_uring` or it is disabled (by
/// `kernel.io_uring_disabled` or a container's seccomp profile).
pub fn io_uring_features() -> io::Result<UringFeatures> {
    // Some milliseconds after a ring is closed, the kernel notifies the thread that created it. A read with a timeout that is in
    // progress on that thread then fails with `EINTR`, so it must not be the caller's thread.
    let thread = std::thread::Builder::new().name("probe".to_owned()).spawn(probe_ring)?;
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn probe_ring() -> io::Result<UringFeatures> {
    let ring = IoUring::new(8)?;
    let mut probe = Probe::new();
    ring.submitter().register_probe(&mut probe)?;
    let missing = NEEDED.iter().filter(|(_, code)| !probe.is_supported(*code));
    let operations_missing: Vec<_> = missing.map(|(name, _)| *name).collect();
    let parameters = ring.params();
    Ok(UringFeatures { operations_missing, native_workers: parameters.is_feature_native_workers() })
}

/// Returns an error message if cores cannot run on this kernel.
pub(crate) fn require_io_uring() -> Result<(), String> {
    let features = io_uring_features().map_err(|error| explain_no_ring(&error))?;
    match features.problem() {
        Some(problem) => Err(format!("{problem}; the running kernel is {}", kernel().release)),
        None => Ok(()),
    }
}

/// Explains an `error` of [`io_uring_features`]: the reason why `io_uring` is unavailable, and the remedy.
#[must_use]
pub fn explain_no_ring(error: &io::Error) -> String {
    // A system without these files has neither the sysctl nor a seccomp filter.
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let status = read("/proc/self/status");
    let is_filtered =
        status.lines().any(|line| line.starts_with("Seccomp:") && line.ends_with('2'));
    describe_ring_error(error, read("/proc/sys/kernel/io_uring_disabled").trim(), is_filtered)
}

/// Implements [`explain_no_ring`]. `disabled` is the value of `kernel.io_uring_disabled`, or empty if the kernel lacks
/// that setting.
fn describe_ring_error(error: &io::Error, disabled: &str, is_filtered: bool) -> String {
    let is_refused =
        matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported);
    if is_refused && !matches!(disabled, "" | "0") {
        return format!(
            "{error}: kernel.io_uring_disabled is {disabled}; enable io_uring with `sysctl -w \
             kernel.io_uring_disabled=0`"
        );
    }
    if is_refused && is_filtered {
        return format!(
            "{error}: a seccomp filter blocks io_uring, as Docker's default profile does; start \
             the container with `--security-opt seccomp=FILE`, where FILE is \
             tools/install/seccomp.json in the source tree (under systemd, check \
             SystemCallFilter=)"
        );
    }
    match error.kind() {
        io::ErrorKind::OutOfMemory => {
            format!("{error}: raise the locked memory limit with `ulimit -l` or LimitMEMLOCK=")
        }
        io::ErrorKind::Unsupported => {
            format!(
                "{error}: this kernel has no io_uring; use Linux {KERNEL_NEEDED} or later, built with io_uring"
            )
        }
        _ => error.to_string(),
    }
}

/// A resource limit of the process. `None` means unlimited.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ProcessLimit {
    /// The limit currently in effect.
    pub soft: Option<u64>,
    /// The maximum to which the process may raise the soft limit.
    pub hard: Option<u64>,
}

/// Returns the locked memory limit of the process, in bytes.
#[must_use]
pub fn memlock_limit() -> ProcessLimit {
    process_limit(Resource::Memlock)
}

/// Returns the file size limit of the process, in bytes.
#[must_use]
pub fn file_size_limit() -> ProcessLimit {
    process_limit(Resource::Fsize)
}

/// Returns the limit on the number of open file descriptors of the process.
#[must_use]
pub fn open_files_limit() -> ProcessLimit {
    process_limit(Resource::Nofile)
}

fn process_limit(resource: Resource) -> ProcessLimit {
    let limit = getrlimit(resource);
    ProcessLimit { soft: limit.current, hard: limit.maximum }
}

/// Returns the CPUs that the process may use, in ascending order, or an empty list if the operating system does not
/// report them.
#[must_use]
pub fn cpus() -> Vec<usize> {
    let ids = core_affinity::get_core_ids().unwrap_or_default();
    let mut cpus: Vec<_> = ids.into_iter().map(|core| core.id).collect();
    cpus.sort_unstable();
    cpus
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;

    fn features() -> UringFeatures {
        UringFeatures { operations_missing: Vec::new(), native_workers: true }
    }

    #[test]
    fn a_kernel_without_native_workers_is_refused_with_the_one_that_is_needed() {
        assert_eq!(features().problem(), None);
        let old = UringFeatures { native_workers: false, ..features() };
        assert!(old.problem().unwrap().contains("Linux 5.12 or later"), "{old:?}");
        let older = UringFeatures { operations_missing: vec!["OPENAT"], ..old };
        assert!(older.problem().unwrap().contains("lacks OPENAT"), "{older:?}");
    }

    #[test]
    fn a_refused_ring_names_what_forbids_it_and_the_way_out() {
        let text = |errno: Errno, disabled, filtered| {
            describe_ring_error(&errno.into(), disabled, filtered)
        };
        for errno in [Errno::PERM, Errno::NOSYS] {
            assert!(text(errno, "2", true).contains("sysctl -w kernel.io_uring_disabled=0"));
            for switch in ["", "0"] {
                let filtered = text(errno, switch, true);
                assert!(filtered.contains("--security-opt seccomp="), "{filtered}");
            }
        }
        assert!(text(Errno::NOSYS, "", false).contains("Linux 5.12 or later"));
        assert!(text(Errno::NOMEM, "0", true).contains("LimitMEMLOCK="));
    }
}
