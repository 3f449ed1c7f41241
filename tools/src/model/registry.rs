//! The versions of models and their stages, as the result of a sequence of events.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;
use pyralog_text::exit::Failure;
use serde::{Deserialize, Serialize};

use crate::limits::MODEL_NAME_BYTES_MAX;

/// The start of the name of each log with files.
const FILES_LOG_PREFIX: &str = "_models.";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Stage {
    None,
    Staging,
    Production,
    Archived,
    /// The version has no files any more, and never leaves this stage.
    #[value(skip)]
    Deleted,
}

/// Some versions of a model, as a user names them.
#[derive(Clone, Debug)]
pub(crate) struct Reference {
    name: String,
    pub(super) version: Option<u64>,
    stage: Option<Stage>,
}

/// The immutable facts of a version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(clippy::struct_field_names, reason = "the names are those of the JSON")]
pub(super) struct Version {
    pub(super) name: String,
    pub(super) version: u64,
    /// The hash of its manifest.
    pub(super) hash: String,
    pub(super) bytes: u64,
    /// The log that holds its files. Versions with the same files share it.
    pub(super) log: String,
    /// The address from which it was downloaded.
    pub(super) source: Option<String>,
    /// `NAME@VERSION`.
    pub(super) parent: Option<String>,
    pub(super) tags: BTreeMap<String, String>,
}

/// The value of a record in the registry's log.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub(super) enum Event {
    Import(Version),
    Stage { name: String, version: u64, stage: Stage },
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Entry {
    #[serde(flatten)]
    pub(super) facts: Version,
    pub(super) stage: Stage,
    /// The time of the import, in RFC 3339.
    pub(super) created: String,
}

/// All versions that have ever been imported, by name and number.
#[derive(Debug, Default)]
pub(super) struct Registry(BTreeMap<(String, u64), Entry>);

impl Registry {
    pub(super) fn apply(&mut self, event: Event, time: String) {
        match event {
            Event::Import(facts) => {
                let key = (facts.name.clone(), facts.version);
                self.0.entry(key).or_insert(Entry { facts, stage: Stage::None, created: time });
            }
            Event::Stage { name, version, stage } => {
                for entry in self.0.values_mut().filter(|it| it.facts.name == name && it.is_live())
                {
                    if entry.facts.version == version {
                        entry.stage = stage;
                    } else if (entry.stage, stage) == (Stage::Production, Stage::Production) {
                        entry.stage = Stage::Archived;
                    }
                }
            }
        }
    }

    pub(super) fn live(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.0.values().filter(|it| it.is_live())
    }

    /// Returns the newest version that fits. Only its number finds a deleted one.
    pub(super) fn find(&self, wanted: &Reference) -> Result<&Entry, Failure> {
        self.0.values().rfind(|it| wanted.matches(it)).ok_or_else(|| {
            Failure::failed(format!("there is no model `{wanted}`"))
                .hint("`pyralog model list` shows all versions")
        })
    }

    /// Like [`Self::find`], for a version that still has its files.
    pub(super) fn find_live(&self, wanted: &Reference) -> Result<&Entry, Failure> {
        let deleted = || Failure::failed(format!("`{wanted}` has been deleted"));
        Some(self.find(wanted)?).filter(|it| it.is_live()).ok_or_else(deleted)
    }

    /// Returns a version and its ancestors.
    pub(super) fn lineage<'a>(&'a self, entry: &'a Entry) -> impl Iterator<Item = &'a Entry> {
        let parent = |it: &&Entry| self.find(&it.facts.parent.as_ref()?.parse().ok()?).ok();
        std::iter::successors(Some(entry), parent).take(self.0.len())
    }

    /// Returns the log for new files. After a deletion it is another one, so that a concurrent import cannot lose its files.
    pub(super) fn files_log(&self, hash: &str, master_key: Option<&str>) -> String {
        let deleted = self.0.values().filter(|it| it.facts.hash == hash && !it.is_live()).count();
        log_name(hash, deleted, master_key)
    }

    /// Returns the newest live version of a model if it was imported with a master key. Only the name of its log shows that.
    pub(super) fn newest_if_encrypted(&self, name: &str) -> Option<&Version> {
        let newest = &self.live().rfind(|it| it.facts.name == name)?.facts;
        let same = self.0.values().filter(|it| it.facts.hash == newest.hash).count();
        (0..same)
            .all(|deleted| newest.log != log_name(&newest.hash, deleted, None))
            .then_some(newest)
    }

    /// Returns the number for a version. That of the newest one is reused if nothing else differs, so an import can be repeated.
    pub(super) fn number(&self, facts: &Version) -> u64 {
        let Some(last) = self.0.values().rfind(|it| it.facts.name == facts.name) else { return 1 };
        let version = last.facts.version;
        let is_repeated = last.is_live() && last.facts == Version { version, ..facts.clone() };
        version + u64::from(!is_repeated)
    }
}

impl Entry {
    pub(super) fn is_live(&self) -> bool {
        self.stage != Stage::Deleted
    }

    /// Returns the event that moves this version to a stage, unless it already has that stage.
    pub(super) fn move_to(&self, stage: Stage) -> Option<Event> {
        let Version { name, version, .. } = &self.facts;
        (self.stage != stage).then(|| Event::Stage { name: name.clone(), version: *version, stage })
    }
}

impl Version {
    pub(super) fn reference(&self) -> Reference {
        Reference { name: self.name.clone(), version: Some(self.version), stage: None }
    }

    /// Returns whether [`Self::log`] is one that an import creates. Anyone who may write to the registry could name another.
    pub(super) fn has_own_log(&self) -> bool {
        self.log.starts_with(FILES_LOG_PREFIX)
    }
}

impl Reference {
    pub(super) fn matches(&self, entry: &Entry) -> bool {
        entry.facts.name == self.name
            && self.version.map_or(entry.is_live(), |it| it == entry.facts.version)
            && self.stage.is_none_or(|it| it == entry.stage)
    }
}

/// Returns the name of a model, if it is valid.
pub(crate) fn checked_name(name: &str) -> Result<String, String> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "._-/".contains(it);
    if (1..=MODEL_NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(name.to_owned());
    }
    Err(format!("a name has 1 to {MODEL_NAME_BYTES_MAX} characters from A-Z a-z 0-9 . _ - /"))
}

impl FromStr for Reference {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((name, which)) = text.split_once('@') else {
            return Ok(Self { name: checked_name(text)?, version: None, stage: None });
        };
        let (version, stage) = (which.parse().ok(), Stage::from_str(which, true).ok());
        if version.is_none() && stage.is_none() {
            return Err(
                "`@` must precede a number, or none, staging, production or archived".into()
            );
        }
        Ok(Self { name: checked_name(name)?, version, stage })
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.version, self.stage) {
            (Some(version), _) => write!(formatter, "{}@{version}", self.name),
            (_, Some(stage)) => write!(formatter, "{}@{stage}", self.name),
            _ => formatter.write_str(&self.name),
        }
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&format!("{self:?}").to_lowercase())
    }
}

fn log_name(hash: &str, deleted: usize, master_key: Option<&str>) -> String {
    let id = blake3::hash(format!("{hash} {deleted} {}", master_key.unwrap_or("")).as_bytes());
    format!("{FILES_LOG_PREFIX}{}", &id.to_hex()[..32])
}
