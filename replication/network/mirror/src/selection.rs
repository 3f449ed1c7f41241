//! Selects logs by name or by prefix, and rejects the logs that cannot be mirrored.

use std::collections::BTreeSet;

use pyralog_client::{LogDescription, LogStorage, is_internal};
use pyralog_network_program::Failure;
use pyralog_wire::name;

use crate::progress::PROGRESS_LOG;
use crate::site::{At as _, Site, stored_state};
use crate::state::LogState;

/// The prefix of the logs that store databases. They accept only the commits of a query server.
const DATABASE_PREFIX: &str = "_db.";

/// An argument that selects logs.
#[derive(Clone, Debug)]
pub(crate) enum Pattern {
    Name(String),
    /// Selects the logs with this prefix that can be mirrored.
    Prefix(String),
}

impl Pattern {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if is_internal(text) || text == PROGRESS_LOG {
            return Err("internal logs cannot be mirrored".to_owned());
        }
        let parsed = match text.strip_suffix('*') {
            Some(prefix) => name::check_part(prefix).map(|()| Self::Prefix(prefix.to_owned())),
            None => name::check_existing(text).map(|()| Self::Name(text.to_owned())),
        };
        parsed.map_err(|error| error.to_string())
    }

    fn matches(&self, log: &str) -> bool {
        match self {
            Self::Name(name) => name == log,
            Self::Prefix(prefix) => log.starts_with(prefix) && !describes_cluster(log),
        }
    }

    fn text(&self) -> &str {
        let (Self::Name(text) | Self::Prefix(text)) = self;
        text
    }
}

/// The logs of a source that some patterns select.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    /// The logs to mirror. A log that is selected by its name is included even if it does not exist.
    pub(crate) logs: BTreeSet<String>,
    /// The logs that cannot be mirrored, each with the reason.
    pub(crate) rejected: Vec<(String, &'static str)>,
}

impl Selection {
    pub(crate) async fn of(source: &Site, patterns: &[Pattern]) -> Result<Self, Failure> {
        let mut selection = Self::default();
        let spaces = source.client.list_spaces().await.at(source)?;
        for pattern in patterns {
            if let Pattern::Name(name) = pattern {
                selection.logs.insert(name.clone());
            }
            for LogDescription { id, name, config, .. } in matching(source, pattern).await? {
                let reason = if spaces.iter().any(|space| space.log == id) {
                    "a key-value space cannot be mirrored"
                } else if name.starts_with(DATABASE_PREFIX) {
                    "a database cannot be mirrored"
                } else if config.storage == LogStorage::Memory {
                    "an in-memory log cannot be mirrored"
                } else {
                    selection.logs.insert(name);
                    continue;
                };
                selection.logs.remove(&name);
                selection.rejected.push((name, reason));
            }
        }
        Ok(selection)
    }

    /// Fails if a log that is selected by its name cannot be mirrored.
    pub(crate) fn check(&self, patterns: &[Pattern]) -> Result<(), Failure> {
        let is_named =
            |log: &str| patterns.iter().any(|it| matches!(it, Pattern::Name(name) if name == log));
        let found = self.rejected.iter().find(|(log, _)| is_named(log));
        found.map_or(Ok(()), |(log, reason)| Err(Failure::usage(*reason).with_context(log)))
    }
}

/// Returns the selected logs of this cluster that are or were mirrors, ordered by name.
pub(crate) async fn mirrored(
    local: &Site,
    patterns: &[Pattern],
) -> Result<Vec<(String, LogState)>, Failure> {
    let mut found = Vec::new();
    for pattern in patterns {
        let before = found.len();
        for LogDescription { name, .. } in matching(local, pattern).await? {
            if name.starts_with(DATABASE_PREFIX) {
                continue;
            }
            let properties = local.client.log_properties(&name).await.at(local)?;
            found.extend(stored_state(&properties)?.map(|state| (name, state)));
        }
        if let (Pattern::Name(name), true) = (pattern, found.len() == before) {
            return Err(Failure::failed(format!("this cluster has no mirror named {name}")));
        }
    }
    found.sort_by(|one, other| one.0.cmp(&other.0));
    found.dedup();
    Ok(found)
}

async fn matching(site: &Site, pattern: &Pattern) -> Result<Vec<LogDescription>, Failure> {
    let mut logs = site.client.list_logs(pattern.text()).await.at(site)?;
    logs.retain(|log| pattern.matches(&log.name));
    Ok(logs)
}

/// Returns whether each cluster needs its own log with this name.
fn describes_cluster(log: &str) -> bool {
    is_internal(log) || [PROGRESS_LOG, "pyralog.checkpoints", "pyralog.cosignatures"].contains(&log)
}
