//! Checks for problems that the validation of a single key cannot detect.
//!
//! Host properties are passed in as a [`HostResources`], so the checks are a pure function.

use pyralog_formats::quantity::{bytes_human, size_exact};
use pyralog_seq::limits::STRIDE_MIN;
use pyralog_seq::pharaoh::SlotSet;
use pyralog_shard::DataConfig;

use super::Settings;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Severity {
    /// The server would not start, or would lose data.
    Error,
    /// The server would start, but could behave unexpectedly.
    Warning,
}

/// A problem in the settings that the user should fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    /// The severity of the problem.
    pub(crate) severity: Severity,
    /// A description of the problem and its remedy.
    pub(crate) message: String,
}

/// The host properties that the checks depend on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostResources {
    /// The number of CPUs that this process may use, or 0 if unknown.
    pub(crate) cpus: usize,
    /// The host's memory in bytes, or 0 if unknown.
    pub(crate) memory_bytes: u64,
    /// The largest file that this process may write (`RLIMIT_FSIZE`) in bytes, or 0 if unknown or unlimited.
    pub(crate) file_bytes_max: u64,
}

/// Returns all problems of `settings` on `machine`, with errors before warnings.
pub(crate) fn check(settings: &Settings, machine: HostResources) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Err(refused) = settings.server.validate() {
        findings.push(error(refused.to_string()));
    }
    ports(settings, machine, &mut findings);
    memory(settings, machine, &mut findings);
    files(settings, machine, &mut findings);
    ids(settings, &mut findings);
    tier(settings, &mut findings);
    findings.sort_by_key(|finding| finding.severity == Severity::Warning);
    findings
}

fn error(message: impl Into<String>) -> Finding {
    Finding { severity: Severity::Error, message: message.into() }
}

fn warning(message: impl Into<String>) -> Finding {
    Finding { severity: Severity::Warning, message: message.into() }
}

fn ports(settings: &Settings, machine: HostResources, findings: &mut Vec<Finding>) {
    let server = &settings.server;
    if machine.cpus != 0 && server.shards > machine.cpus {
        findings.push(warning(format!(
            "server.shards is {} but there are only {} CPUs: shards that share a CPU wait for \
             each other",
            server.shards, machine.cpus
        )));
    }
    if server.listen.port() != 0 && server.http.is_some_and(|http| http == server.listen) {
        findings.push(error(format!(
            "http.listen and server.listen are both {}: choose different addresses",
            server.listen
        )));
    }
}

fn memory(settings: &Settings, machine: HostResources, findings: &mut Vec<Finding>) {
    let total_bytes = machine.memory_bytes;
    if total_bytes == 0 {
        return;
    }
    let (server, budget) = (&settings.server, &settings.server.memory);
    let shards = u64::try_from(server.shards).unwrap_or(u64::MAX);
    let per_shard = u64::try_from(budget.io_bytes)
        .unwrap_or(u64::MAX)
        .saturating_add(budget.in_flight_bytes_max)
        .saturating_add(budget.unwritten_bytes_max)
        .saturating_add(budget.fetched_bytes_max)
        .saturating_add(budget.tail_bytes);
    let records = match server.data {
        DataConfig::MemoryOnly { max_memory } => max_memory,
        DataConfig::Dir(_) => 0,
    };
    let sum = per_shard.saturating_mul(shards).saturating_add(records);
    let parts = format!(
        "{shards} shards with [memory] budgets of {} each, plus {} for in-memory records,",
        bytes_human(per_shard),
        bytes_human(records)
    );
    let machine_has = bytes_human(total_bytes);
    if sum > total_bytes {
        findings.push(error(format!("{parts} exceed this host's {machine_has} of memory")));
    } else if sum > total_bytes / 4 * 3 {
        findings.push(warning(format!("{parts} use most of this host's {machine_has} of memory")));
    } else if records == 0 && sum.saturating_add(budget.memory_log_bytes_max) > total_bytes {
        findings.push(warning(format!(
            "memory.memory_log_bytes_max and {parts} exceed this host's {machine_has} of \
             memory"
        )));
    }
}

fn files(settings: &Settings, machine: HostResources, findings: &mut Vec<Finding>) {
    let on_disk = matches!(settings.server.data, DataConfig::Dir(_));
    let segment_bytes = settings.log_defaults.segment_bytes;
    if on_disk && machine.file_bytes_max != 0 && segment_bytes > machine.file_bytes_max {
        findings.push(error(format!(
            "logs.segment_bytes {} exceeds the file size limit {} of this process: raise \
             `ulimit -f` or choose smaller segments",
            size_exact(segment_bytes),
            size_exact(machine.file_bytes_max)
        )));
    }
    if on_disk && machine.file_bytes_max != 0 && machine.file_bytes_max < STRIDE_MIN {
        findings.push(error(format!(
            "the file size limit {} of this process is below {}, the size of the sparse files \
             that ids and counters need. Records cannot be appended without ids, so raise `ulimit \
             -f`",
            size_exact(machine.file_bytes_max),
            size_exact(STRIDE_MIN)
        )));
    }
    if on_disk && settings.max_memory_set {
        findings.push(warning("server.max_memory has no effect without server.memory_only"));
    }
}

fn ids(settings: &Settings, findings: &mut Vec<Finding>) {
    let server = &settings.server;
    let in_memory = matches!(server.data, DataConfig::MemoryOnly { .. });
    if server.ids.slots != SlotSet::ALL && server.cluster_id.is_none() {
        findings.push(warning(
            "ids.slots leaves some id slots to other servers, but server.cluster_id is 0: set the \
             same cluster id on all of these servers, or clients will refuse to mix ids from them",
        ));
    }
    if in_memory && server.cluster_id.is_some() {
        findings.push(warning(
            "server.cluster_id is set with server.memory_only. Issued ids are not remembered \
             across restarts, so they repeat if the clock goes back. Leave server.cluster_id at \
             0, so that each start forms a new cluster",
        ));
    }
    if server.ids.accept_clock {
        findings.push(warning(
            "ids.accept_clock trusts any clock, even one that has jumped years ahead: turn it off \
             after this start",
        ));
    }
}

fn tier(settings: &Settings, findings: &mut Vec<Finding>) {
    if settings.server.tier.as_ref().is_some_and(|tier| tier.accept_copy) {
        findings.push(warning(
            "tier.accept_copy lets any copy of the data directory take over the original's \
             objects in the object store: turn it off after this start",
        ));
    }
}

/// Returns a warning for each listener whose address is not a loopback address. `serve` does not call this function,
/// because `serve` can check whether accounts and TLS are set up.
pub(crate) fn check_exposure(settings: &Settings) -> Vec<Finding> {
    let (server, mut findings) = (&settings.server, Vec::new());
    let listeners = [("server.listen", Some(server.listen)), ("http.listen", server.http)];
    for (name, address) in listeners {
        if let Some(address) = address.filter(|address| !address.ip().is_loopback()) {
            findings.push(warning(format!(
                "{name} {address} is reachable from other machines, which are refused unless \
                 the server has accounts and TLS, or server.insecure is set"
            )));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::Layers;
    use super::*;

    const MACHINE: HostResources =
        HostResources { cpus: 4, memory_bytes: 16 << 30, file_bytes_max: 16 << 40 };

    fn found(assignments: &[&str], machine: HostResources) -> Vec<(Severity, String)> {
        let mut layers = Layers::default();
        layers.assignment("server.shards=4");
        for assignment in assignments {
            layers.assignment(assignment);
        }
        assert_eq!(layers.problems(), []);
        let findings = check(&Settings::from_layers(&layers), machine);
        findings.into_iter().map(|finding| (finding.severity, finding.message)).collect()
    }

    fn one(severity: Severity, assignments: &[&str], machine: HostResources) -> String {
        let mut findings = found(assignments, machine);
        assert_eq!(findings.len(), 1, "{findings:?}");
        let (found, message) = findings.remove(0);
        assert_eq!(found, severity, "{message}");
        message
    }

    #[test]
    fn the_defaults_have_no_findings() {
        assert_eq!(found(&[], MACHINE), []);
    }

    #[test]
    fn http_among_the_shard_ports_is_an_error() {
        let message = one(Severity::Error, &["http.listen=127.0.0.1:7402"], MACHINE);
        assert!(message.starts_with("http.listen = 127.0.0.1:7402: "), "{message}");
        assert_eq!(found(&["http.listen=127.0.0.1:7405"], MACHINE), []);
    }

    #[test]
    fn what_the_server_would_refuse_is_an_error() {
        let message = one(Severity::Error, &["server.listen=127.0.0.1:65533"], MACHINE);
        assert!(message.starts_with("server.listen = "), "{message}");
        let message = one(Severity::Error, &["logs.segment_bytes=1048577"], MACHINE);
        assert!(message.contains("segment_bytes is 1048577"), "{message}");
    }

    #[test]
    fn budgets_beyond_the_memory_are_an_error_and_close_to_it_a_warning() {
        one(Severity::Error, &["memory.tail_bytes=4GiB"], MACHINE);
        one(Severity::Warning, &["memory.tail_bytes=3GiB"], MACHINE);
        let only = "server.memory_only=true";
        one(Severity::Error, &[only, "server.max_memory=16GiB"], MACHINE);
        one(Severity::Warning, &[only, "server.max_memory=12GiB"], MACHINE);
        one(Severity::Warning, &["memory.memory_log_bytes_max=15GiB"], MACHINE);
        assert_eq!(found(&[only, "server.max_memory=8GiB"], MACHINE), []);
    }

    #[test]
    fn a_memory_limit_without_memory_only_is_a_warning() {
        one(Severity::Warning, &["server.max_memory=2GiB"], MACHINE);
    }

    #[test]
    fn a_segment_above_the_file_size_limit_is_an_error() {
        let small = HostResources { file_bytes_max: 5 << 30, ..MACHINE };
        one(Severity::Error, &["logs.segment_bytes=8GiB"], small);
        assert_eq!(found(&["server.memory_only=true", "logs.segment_bytes=8GiB"], small), []);
    }

    #[test]
    fn a_file_size_limit_that_leaves_no_ids_is_an_error() {
        let small = HostResources { file_bytes_max: 2 << 30, ..MACHINE };
        let message = one(Severity::Error, &[], small);
        assert!(message.contains("ulimit -f"), "{message}");
        assert_eq!(found(&["server.memory_only=true"], small), []);
    }

    #[test]
    fn ids_that_others_refuse_or_that_may_repeat_are_a_warning() {
        let message = one(Severity::Warning, &["ids.slots=0-511"], MACHINE);
        assert!(message.contains("server.cluster_id"), "{message}");
        assert_eq!(found(&["ids.slots=0-511", "server.cluster_id=7"], MACHINE), []);
        one(Severity::Warning, &["server.memory_only=true", "server.cluster_id=7"], MACHINE);
        one(Severity::Warning, &["ids.accept_clock=true"], MACHINE);
        one(Severity::Warning, &["tier.url=file:///", "tier.accept_copy=true"], MACHINE);
        let message = one(Severity::Error, &["ids.slots=0-2", "server.cluster_id=7"], MACHINE);
        assert!(message.starts_with("ids.slots = 0-2: "), "{message}");
    }

    #[test]
    fn more_shards_than_processors_is_a_warning() {
        one(Severity::Warning, &["server.shards=5"], MACHINE);
    }
}
