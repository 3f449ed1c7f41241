//! The classes of files in a data directory, and which faults each class must survive or only detect.
//!
//! *Survive* means that no guaranteed data is lost, and the server continues or reports what failed. *Detect* means
//! that data may be lost, but the loss is reported and incorrect bytes are never served. If a class of files neither
//! survives nor detects a fault, that fault is not injected into those files. The `why` field of the class justifies
//! the exemption.

use std::path::Path;

use pyralog_runtime::sim::DiskFault;

use crate::history::{LogPartition, Target};

/// The guarantee that a class of files must give under a fault.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FaultGuarantee {
    /// No guaranteed data is lost.
    Survive,
    /// Any loss is reported.
    Detect,
    /// The fault is not injected into this class.
    Exempt,
}

/// A class of files.
#[derive(Clone, Copy, Debug)]
pub struct FileClass {
    /// The name.
    pub name: &'static str,
    /// Returns whether a path inside the data directory belongs to this class.
    matches: fn(&Path) -> bool,
    /// The guarantee under bit rot, lost writes and misdirected writes.
    pub silent_corruption: FaultGuarantee,
    /// The justification for that guarantee.
    pub rationale: &'static str,
}

/// The file classes, with their guarantees under silent faults. Every class must survive crashes and visible faults:
/// errors, short transfers, and full or slow disks. A file belongs to the first class that matches.
pub const CLASSES: [FileClass; 18] = [
    FileClass {
        name: "index",
        matches: |path| has_extension(path, "idx"),
        silent_corruption: FaultGuarantee::Survive,
        rationale: "advisory: rebuilt from its segment when missing or invalid",
    },
    FileClass {
        name: "root of a segment",
        matches: |path| has_extension(path, "root"),
        silent_corruption: FaultGuarantee::Survive,
        rationale: "advisory: rebuilt from the Merkle tree when missing or invalid",
    },
    FileClass {
        name: "recycled segment",
        matches: |path| under(path, "recycle"),
        silent_corruption: FaultGuarantee::Survive,
        rationale: "holds no data: its contents belong to another generation",
    },
    FileClass {
        name: "catalog",
        matches: |path| under(path, "catalog"),
        silent_corruption: FaultGuarantee::Detect,
        rationale: "the server refuses to start and names the directory to restore",
    },
    FileClass {
        name: "segment",
        matches: |path| {
            has_extension(path, "seg") || named(path, "next.tmp") || named(path, "swap.tmp")
        },
        silent_corruption: FaultGuarantee::Detect,
        rationale: "corrupt ranges are quarantined and reported, and reads of them fail",
    },
    FileClass {
        name: "journal",
        matches: |path| under(path, "journal"),
        silent_corruption: FaultGuarantee::Exempt,
        rationale: "a lost frame is reported as corrupt records of many partitions, which the oracles cannot attribute to it",
    },
    FileClass {
        name: "checkpoint",
        matches: |path| named(path, "checkpoint"),
        silent_corruption: FaultGuarantee::Detect,
        rationale: "protected by its own checksum; the data that it covered is scanned again",
    },
    FileClass {
        name: "manifest",
        matches: |path| named(path, "manifest"),
        silent_corruption: FaultGuarantee::Survive,
        rationale: "stores two copies of its content, and one intact copy is enough",
    },
    FileClass {
        name: "tree",
        matches: |path| named(path, "tree"),
        silent_corruption: FaultGuarantee::Survive,
        rationale: "rebuilt from the segments where it is truncated or invalid",
    },
    FileClass {
        name: "state of a tree",
        matches: |path| named(path, "tree.state"),
        silent_corruption: FaultGuarantee::Detect,
        rationale: "protected by its own checksum; the tree stops with an alarm and serves no more proofs",
    },
    FileClass {
        name: "node key",
        matches: |path| under(path, "keys"),
        silent_corruption: FaultGuarantee::Exempt,
        rationale: "the documentation tells operators to back it up",
    },
    FileClass {
        name: "node file",
        matches: |path| named(path, "node.toml"),
        silent_corruption: FaultGuarantee::Detect,
        rationale: "the server refuses to start and reports the corruption",
    },
    FileClass {
        name: "id high-water mark",
        matches: |path| under(path, "scarab") && named(path, "sidecar"),
        silent_corruption: FaultGuarantee::Detect,
        rationale: "protected by its own checksum; the core issues no ids and accepts no records until \
             an operator intervenes",
    },
    FileClass {
        name: "sidecar of a counter",
        matches: |path| under(path, "obelisk") && named(path, "sidecar"),
        silent_corruption: FaultGuarantee::Detect,
        rationale: "protected by its own checksum; the counter rejects requests until it is raised",
    },
    FileClass {
        name: "length",
        matches: |path| has_extension(path, "obelisk"),
        silent_corruption: FaultGuarantee::Survive,
        rationale: "has no content that could change; its sidecar detects a shortened file",
    },
    FileClass {
        name: "end mark of a Raft log",
        matches: |path| named(path, "log.end"),
        silent_corruption: FaultGuarantee::Survive,
        rationale: "protected by its own checksum; an invalid mark is ignored",
    },
    FileClass {
        name: "lock",
        matches: |path| named(path, "lock"),
        silent_corruption: FaultGuarantee::Survive,
        rationale: "its content is only informational",
    },
    FileClass {
        name: "staged or set aside",
        matches: |_| true,
        silent_corruption: FaultGuarantee::Exempt,
        rationale: "temporary files that await a rename, and copies that are never read",
    },
];

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}

fn named(path: &Path, name: &str) -> bool {
    path.file_name().is_some_and(|found| found == name)
}

fn under(path: &Path, folder: &str) -> bool {
    path.components().any(|part| part.as_os_str() == folder)
}

/// Returns the class of a file.
#[must_use]
pub fn class(path: &Path) -> &'static FileClass {
    CLASSES.iter().find(|class| (class.matches)(path)).unwrap_or(&CLASSES[CLASSES.len() - 1])
}

/// Returns whether a fault occurs without any error being reported.
#[must_use]
pub fn is_silent(fault: DiskFault) -> bool {
    matches!(fault, DiskFault::BitRot | DiskFault::Misdirected | DiskFault::LostWrite)
}

/// Returns whether `fault` may be injected into `path`.
#[must_use]
pub fn may_inject_fault(path: &Path, fault: DiskFault) -> bool {
    !is_silent(fault) || class(path).silent_corruption != FaultGuarantee::Exempt
}

/// Returns the component that a file belongs to.
#[must_use]
pub fn target(path: &Path) -> Target {
    if under(path, "catalog") {
        return Target::Catalog;
    }
    if under(path, "scarab") {
        return Target::Marks;
    }
    if under(path, "obelisk") {
        return Target::Counters;
    }
    let parts: Vec<_> = path.iter().filter_map(|part| part.to_str()).collect();
    let logs = parts.iter().position(|part| *part == "logs");
    let place = logs.and_then(|at| {
        let log = parts.get(at + 1)?.parse().ok()?;
        let partition = parts.get(at + 2)?.parse().ok()?;
        Some(LogPartition { log, partition })
    });
    place.map_or(Target::Other, Target::Partition)
}

/// The name of the fault that flips one bit.
pub const ROT: &str = "bit rot";
/// The name of the fault that corrupts up to one page.
pub const WIDE_ROT: &str = "rotten sectors";

/// The name of the fault that reverts a file to a much older version.
pub const OLD_FILE: &str = "an old file";

/// Returns the name of a fault.
#[must_use]
pub fn name(fault: DiskFault) -> &'static str {
    match fault {
        DiskFault::BitRot => ROT,
        DiskFault::Misdirected => "misdirected write",
        DiskFault::LostWrite => "lost write",
        _ => "failed call",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_a_data_directory_have_their_class_and_owner() {
        let of = |path: &str| (class(Path::new(path)).name, target(Path::new(path)));
        let place = Target::Partition(LogPartition { log: 7, partition: 2 });
        assert_eq!(of("/data/logs/7/2/00000000000000000000.seg"), ("segment", place));
        assert_eq!(of("/data/logs/7/2/next.tmp"), ("segment", place));
        assert_eq!(of("/data/logs/7/2/00000000000000000000.idx"), ("index", place));
        assert_eq!(of("/data/logs/7/2/checkpoint"), ("checkpoint", place));
        assert_eq!(of("/data/catalog/00000000000000000000.seg"), ("catalog", Target::Catalog));
        assert_eq!(of("/data/recycle/0/00ff.seg"), ("recycled segment", Target::Other));
        assert_eq!(of("/data/scarab/shard-0/sidecar"), ("id high-water mark", Target::Marks));
        assert_eq!(of("/data/scarab/shard-0/00000000.obelisk"), ("length", Target::Marks));
        let of_counter = ("sidecar of a counter", Target::Counters);
        assert_eq!(of("/data/obelisk/orders/sidecar"), of_counter);
        let staged = ("staged or set aside", Target::Counters);
        assert_eq!(of("/data/obelisk/orders/sidecar.tmp"), staged);
        assert_eq!(of("/data/node.toml"), ("node file", Target::Other));
    }

    #[test]
    fn only_silent_faults_are_kept_from_files_in_between() {
        let staged = Path::new("/data/node.toml.new");
        assert!(!may_inject_fault(staged, DiskFault::BitRot));
        assert!(may_inject_fault(staged, DiskFault::WriteError));
    }
}
