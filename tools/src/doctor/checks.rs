//! The checks of `doctor`, as pure functions from collected facts to verdicts and advice.

use std::net::IpAddr;
use std::time::Duration;

use pyralog_auth::tls::{Certificate, TlsError, date};
use pyralog_formats::quantity::{bytes_human, duration_human, size_exact};
use pyralog_formats::time_spec::rfc3339;
use pyralog_log::partition::StorageFault;
use pyralog_runtime::IoErrorKind;
use pyralog_runtime::limits::MEMLOCK_BYTES_MIN;
use pyralog_runtime::probe::{KERNEL_NEEDED, ProcessLimit};
use pyralog_seq::clock::{BACK_MS_MAX, DOWN_MS_MAX};
use pyralog_seq::limits::STRIDE_MIN;
use pyralog_shard::KafkaConfig;

use super::facts::{Clock, Storage, SystemFacts};
use super::probe::WriteProbe;
use crate::id_command::unix_ms;
use crate::id_marks::IdHighWaterMark;

/// The severity of a verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    /// The check passed.
    Ok,
    /// The server works, but with reduced performance or capacity.
    Warn,
    /// The server would not start, or could not meet its guarantees.
    Fail,
    /// The check was not run.
    Skip,
}

impl Level {
    /// Returns the label that is printed for this level.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Fail => "fail",
            Self::Skip => "skip",
        }
    }
}

/// The result of one check, which is one line of the report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DoctorCheckResult {
    pub(super) check: &'static str,
    pub(super) level: Level,
    pub(super) found: String,
    pub(super) advice: Option<String>,
}

impl DoctorCheckResult {
    fn new(check: &'static str, level: Level, found: impl Into<String>) -> Self {
        Self { check, level, found: found.into(), advice: None }
    }

    fn advice(mut self, advice: impl Into<String>) -> Self {
        self.advice = Some(advice.into());
        self
    }
}

/// The recommended minimum limit on open files. The value is chosen to allow a useful number of connections. Partitions
/// need few descriptors, because they hold them only while they are in use.
const OPEN_FILES_WANTED: u64 = 1024;

/// The free disk space, in bytes, below which the server rejects appends.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// 2026-01-01 as Unix time. An earlier clock reading predates this program, so it must be wrong.
const CLOCK_SECONDS_MIN: u64 = 1_767_225_600;

/// Runs all checks and returns the verdicts in print order.
pub(super) fn run_all_checks(facts: &SystemFacts) -> Vec<DoctorCheckResult> {
    let mut verdicts = vec![
        kernel(facts),
        io_uring(facts),
        memlock(facts.memlock),
        open_files(facts.open_files),
        file_size(facts.file_size, facts.segment_bytes),
        processors(facts.cpus, facts.shards),
        memory(facts.memory_bytes),
        huge_pages(facts.huge_pages.as_deref()),
        clock(&facts.clock),
    ];
    verdicts.extend(facts.kafka.as_ref().map(|config| kafka(config, facts.shards)));
    verdicts.extend(
        facts.exposure.as_ref().map(|it| DoctorCheckResult::new("network", Level::Warn, it)),
    );
    let now = facts.clock.unix_seconds;
    verdicts.extend(facts.certificate.as_ref().map(|found| certificate(found, now)));
    match &facts.storage {
        Some(storage) => {
            verdicts.push(file_system(storage));
            verdicts.push(free_space(storage, facts.segment_bytes));
            if io_uring_problem(facts).is_some() {
                let untried = |check| DoctorCheckResult::new(check, Level::Skip, "needs io_uring");
                verdicts.extend(["ids", "direct I/O"].map(untried));
            } else {
                verdicts.push(ids(&storage.marks, facts.clock.unix_seconds));
                verdicts.extend(writes(storage));
            }
        }
        None => {
            verdicts.push(DoctorCheckResult::new(
                "storage",
                Level::Skip,
                "memory-only: not needed",
            ));
        }
    }
    verdicts
}

fn certificate(found: &Result<Certificate, TlsError>, now: u64) -> DoctorCheckResult {
    let certificate = match found {
        Ok(certificate) => certificate,
        Err(error) => return DoctorCheckResult::new("certificate", Level::Fail, error.to_string()),
    };
    let found = format!("until {}, for {}", date(certificate.expires), certificate.names.join(" "));
    let warnings = certificate.warnings(now);
    if warnings.is_empty() {
        return DoctorCheckResult::new("certificate", Level::Ok, found);
    }
    let level = if certificate.expires < now { Level::Fail } else { Level::Warn };
    DoctorCheckResult::new("certificate", level, found).advice(warnings.join("; "))
}

fn kernel(facts: &SystemFacts) -> DoctorCheckResult {
    let found = format!("Linux {} on {}", facts.kernel.release, facts.kernel.machine);
    match version(&facts.kernel.release) {
        Some(version) if Some(version) < self::version(KERNEL_NEEDED) => {
            DoctorCheckResult::new("kernel", Level::Fail, found)
                .advice(format!("Linux {KERNEL_NEEDED} or later is needed"))
        }
        Some(version) if version < (5, 15) => DoctorCheckResult::new("kernel", Level::Warn, found)
            .advice("Linux 5.15 or later is faster"),
        _ => DoctorCheckResult::new("kernel", Level::Ok, found),
    }
}

fn version(release: &str) -> Option<(u32, u32)> {
    let mut parts = release.split(|c: char| !c.is_ascii_digit());
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

fn io_uring_problem(facts: &SystemFacts) -> Option<String> {
    match &facts.uring {
        Ok(features) => features.problem(),
        Err(explained) => Some(explained.clone()),
    }
}

fn io_uring(facts: &SystemFacts) -> DoctorCheckResult {
    match io_uring_problem(facts) {
        Some(problem) => {
            DoctorCheckResult::new("io_uring", Level::Fail, "cannot be used").advice(problem)
        }
        None => DoctorCheckResult::new("io_uring", Level::Ok, "all operations are supported"),
    }
}

fn memlock(limit: ProcessLimit) -> DoctorCheckResult {
    let found = format!("{}, up to {}", amount(limit.soft), amount(limit.hard));
    if limit.hard.is_some_and(|hard| hard < MEMLOCK_BYTES_MIN) {
        let least = size_exact(MEMLOCK_BYTES_MIN);
        return DoctorCheckResult::new("memlock", Level::Fail, found)
            .advice(format!("at least {least} are needed: raise `ulimit -l` or LimitMEMLOCK="));
    }
    DoctorCheckResult::new("memlock", Level::Ok, found)
}

/// Checks the hard limit of open files, because the server raises the soft limit to the hard limit.
fn open_files(limit: ProcessLimit) -> DoctorCheckResult {
    let found = |level| {
        let shown = |limit: Option<u64>| limit.map_or("unlimited".to_owned(), |n| n.to_string());
        DoctorCheckResult::new("open files", level, shown(limit.hard))
    };
    if limit.hard.is_some_and(|hard| hard < OPEN_FILES_WANTED) {
        return found(Level::Warn).advice(format!(
            "connections and partitions share this limit: set `ulimit -n {OPEN_FILES_WANTED}` or \
             higher"
        ));
    }
    found(Level::Ok)
}

fn file_size(limit: ProcessLimit, segment_bytes: u64) -> DoctorCheckResult {
    let found = amount(limit.soft);
    if limit.soft.is_some_and(|soft| soft < segment_bytes) {
        let segment = size_exact(segment_bytes);
        return DoctorCheckResult::new("file size", Level::Fail, found).advice(format!(
            "the limit is below the segment size of {segment}: raise `ulimit -f` or lower \
             logs.segment_bytes"
        ));
    }
    if limit.soft.is_some_and(|soft| soft < STRIDE_MIN) {
        return DoctorCheckResult::new("file size", Level::Fail, found).advice(format!(
            "the limit is too low, because ids and counters need sparse files of at least {}: \
             raise `ulimit -f`",
            size_exact(STRIDE_MIN)
        ));
    }
    DoctorCheckResult::new("file size", Level::Ok, found)
}

fn processors(processors: usize, shards: usize) -> DoctorCheckResult {
    let found = format!("{processors} for {shards} shards");
    if shards > processors {
        return DoctorCheckResult::new("processors", Level::Warn, found)
            .advice("shards that share a CPU delay each other: lower server.shards");
    }
    DoctorCheckResult::new("processors", Level::Ok, found)
}

fn memory(bytes: Option<u64>) -> DoctorCheckResult {
    match bytes {
        None => DoctorCheckResult::new("memory", Level::Skip, "unknown"),
        Some(bytes) if bytes < 1 << 30 => {
            DoctorCheckResult::new("memory", Level::Warn, bytes_human(bytes))
                .advice("lower the [memory] budgets; `pyralog config validate` checks their sum")
        }
        Some(bytes) => DoctorCheckResult::new("memory", Level::Ok, bytes_human(bytes)),
    }
}

/// Checks that transparent huge pages are available, because direct I/O buffers are allocated in huge pages.
fn huge_pages(choices: Option<&str>) -> DoctorCheckResult {
    let chosen = choices.and_then(|choices| choices.split(['[', ']']).nth(1));
    match chosen {
        Some("never") => DoctorCheckResult::new("huge pages", Level::Warn, "never")
            .advice("disk throughput may be halved: echo madvise > /sys/kernel/mm/transparent_hugepage/enabled"),
        Some(chosen) => DoctorCheckResult::new("huge pages", Level::Ok, chosen),
        None => DoctorCheckResult::new("huge pages", Level::Skip, "unknown"),
    }
}

fn clock(clock: &Clock) -> DoctorCheckResult {
    let seconds = i64::try_from(clock.unix_seconds).unwrap_or(i64::MAX / 1_000_000);
    let now = rfc3339(seconds.saturating_mul(1_000_000));
    let source = clock.source.as_deref().unwrap_or("unknown source");
    let found = format!("{}Z from {source}", &now[..now.find('.').unwrap_or(now.len())]);
    if clock.unix_seconds < CLOCK_SECONDS_MIN {
        return DoctorCheckResult::new("clock", Level::Fail, found)
            .advice("records would get wrong timestamps: set the clock, and run chrony or ntpd");
    }
    if matches!(source, "hpet" | "acpi_pm" | "jiffies") {
        return DoctorCheckResult::new("clock", Level::Warn, found)
            .advice("reading this clock is slow: prefer tsc or kvm-clock");
    }
    DoctorCheckResult::new("clock", Level::Ok, found)
}

/// Checks the advertised Kafka address. Clients use that address only after their bootstrap connection, so the first
/// connection succeeds even if the address is wrong.
fn kafka(config: &KafkaConfig, shards: usize) -> DoctorCheckResult {
    let found = format!(
        "clients of {} are directed to {}",
        config.listen,
        config.describe_advertised(shards)
    );
    let Some((host, _)) = &config.advertised else {
        return DoctorCheckResult::new("Kafka", Level::Ok, found);
    };
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    let is_own = host == "localhost" || ip.is_some_and(|ip| ip.is_loopback());
    let problem = if ip.is_some_and(|ip| ip.is_unspecified()) {
        "clients cannot connect to a wildcard address"
    } else if is_own && !config.listen.ip().is_loopback() {
        "clients on other machines would connect to their own host, which works only through a \
         tunnel"
    } else {
        return DoctorCheckResult::new("Kafka", Level::Ok, found);
    };
    DoctorCheckResult::new("Kafka", Level::Warn, found).advice(format!(
        "{problem}: set kafka.advertised to an address that clients can reach, or leave it empty"
    ))
}

fn file_system(storage: &Storage) -> DoctorCheckResult {
    let place = storage.directory.display();
    let (level, found, advice) = match &storage.file_system {
        Err(error) => (Level::Skip, format!("{place}: {error}"), None),
        Ok(kind) => {
            let found = format!("{kind} at {place}");
            match kind.as_str() {
                "ext4" | "xfs" => (Level::Ok, found, None),
                "tmpfs" | "ramfs" => (
                    Level::Fail,
                    found,
                    Some("data on this file system is lost at reboot: use a disk"),
                ),
                "nfs" | "nfs4" | "cifs" | "smb3" | "9p" | "overlay" => {
                    (Level::Warn, found, Some("use ext4 or xfs on a local disk or volume"))
                }
                _ => (Level::Warn, found, Some("tested on ext4 and xfs only")),
            }
        }
    };
    DoctorCheckResult { check: "file system", level, found, advice: advice.map(str::to_owned) }
}

fn free_space(storage: &Storage, segment_bytes: u64) -> DoctorCheckResult {
    match &storage.free_bytes {
        Err(error) => DoctorCheckResult::new("free space", Level::Skip, error.as_str()),
        Ok(bytes) if *bytes < FREE_BYTES_MIN => {
            let full = StorageFault { kind: IoErrorKind::NoSpace, operation: "" };
            DoctorCheckResult::new("free space", Level::Fail, bytes_human(*bytes))
                .advice(full.remedy())
        }
        Ok(bytes) if *bytes < segment_bytes.saturating_mul(2) => {
            DoctorCheckResult::new("free space", Level::Warn, bytes_human(*bytes)).advice(format!(
                "each partition preallocates its next segment of {}: free some disk space",
                size_exact(segment_bytes)
            ))
        }
        Ok(bytes) => DoctorCheckResult::new("free space", Level::Ok, bytes_human(*bytes)),
    }
}

/// Checks the clock against the high-water mark of ids, in the same way as the server does at startup.
fn ids(marks: &Result<Vec<IdHighWaterMark>, String>, unix_seconds: u64) -> DoctorCheckResult {
    let verdict = |level, found: &str| DoctorCheckResult::new("ids", level, found);
    let marks = match marks {
        Ok(marks) if marks.is_empty() => {
            return verdict(Level::Ok, "no ids were issued from this data directory yet");
        }
        Ok(marks) => marks,
        Err(problem) => {
            return verdict(Level::Fail, problem)
                .advice("check the permissions of the data directory");
        }
    };
    let unknown = marks.iter().find_map(|mark| Some((&mark.name, mark.unix_ms.as_ref().err()?)));
    if let Some((name, problem)) = unknown {
        return verdict(Level::Fail, &format!("{name}: {problem}")).advice(format!(
            "restore the newer file. Alternatively, move scarab/{name} out of the data directory \
             and set ids.not_before to at least 5 s after the last id was issued, as measured by \
             the clock at that time"
        ));
    }
    let highest =
        marks.iter().filter_map(|mark| mark.unix_ms.as_ref().ok().copied()).max().unwrap_or(0);
    let now_ms = unix_seconds.saturating_mul(1000);
    let found = format!("issued up to {} at most", unix_ms(highest));
    if now_ms.saturating_add(BACK_MS_MAX) < highest {
        return verdict(Level::Warn, &found).advice(
            "the clock is behind the issued ids, so new ids run ahead of the clock until it \
                 catches up; correct the clock if it is wrong",
        );
    }
    if now_ms > highest.saturating_add(DOWN_MS_MAX) {
        return verdict(Level::Warn, &found).advice(
            "the last ids are more than 30 days old: if the clock is correct, start once with \
             --set ids.accept_clock=true",
        );
    }
    verdict(Level::Ok, &found)
}

fn writes(storage: &Storage) -> Vec<DoctorCheckResult> {
    match &storage.writes {
        None => vec![DoctorCheckResult::new("direct I/O", Level::Skip, "--read-only: not tried")],
        Some(Err(error)) => {
            vec![DoctorCheckResult::new("direct I/O", Level::Fail, error.as_str()).advice(
                "the server needs a writable directory on a file system that supports O_DIRECT",
            )]
        }
        Some(Ok(probe)) => {
            vec![DoctorCheckResult::new("direct I/O", Level::Ok, "works"), sync_latency(probe)]
        }
    }
}

fn sync_latency(probe: &WriteProbe) -> DoctorCheckResult {
    let found = format!(
        "p50 {}, p99 {}, max {} over {} synced 4 KiB writes",
        duration_human(probe.p50),
        duration_human(probe.p99),
        duration_human(probe.max),
        probe.samples
    );
    if probe.p50 < Duration::from_micros(10) {
        return DoctorCheckResult::new("sync latency", Level::Warn, found)
            .advice("too fast for stable storage: does the disk or hypervisor ignore flushes?");
    }
    if probe.p99 > Duration::from_millis(10) {
        return DoctorCheckResult::new("sync latency", Level::Warn, found).advice(
            "every synced acknowledgement incurs this latency: prefer an SSD or NVMe disk",
        );
    }
    DoctorCheckResult::new("sync latency", Level::Ok, found)
}

fn amount(bytes: Option<u64>) -> String {
    bytes.map_or("unlimited".to_owned(), size_exact)
}

#[cfg(test)]
mod tests;
