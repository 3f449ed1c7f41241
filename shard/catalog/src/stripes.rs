//! Finds the internal log that holds the stripes of a log, and the reverse (decision 45).

use pyralog_formats::ids::LogId;
use pyralog_wire::{ReplicationMode, name};

use crate::{Catalog, LogEntry};

/// The property of a log of stripes whose value is the id of the log that owns them. Only the server sets it.
pub const OWNER_PROPERTY: &str = "pyralog.stripes.owner";

/// Returns whether a log spreads its batches over stripes. This is fixed when the log is created.
#[must_use]
pub fn has_stripes(catalog: &Catalog, log: LogId) -> bool {
    ReplicationMode::of_log(catalog.properties(log)).has_stripes()
}

/// Returns the internal log with the stripes of a log.
#[must_use]
pub fn log_of_stripes(catalog: &Catalog, log: LogId) -> Option<&LogEntry> {
    catalog.by_name(&name::of_stripes(log)).filter(|it| owner_of(catalog, it.id) == Some(log))
}

/// Returns the log that owns `stripes`, or `None` if `stripes` is any other log.
#[must_use]
pub fn owner_of(catalog: &Catalog, stripes: LogId) -> Option<LogId> {
    catalog.property(stripes, OWNER_PROPERTY)?.parse().ok().map(LogId::new)
}

/// Returns the name by which an operator knows a log. For a log of stripes, that is the name of its owner.
#[must_use]
pub fn owner_name(catalog: &Catalog, name: String) -> String {
    let owner = catalog.by_name(&name).and_then(|entry| catalog.get(owner_of(catalog, entry.id)?));
    owner.map_or(name, |owner| owner.name.clone())
}
