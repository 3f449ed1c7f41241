//! The state of the schema registry, built by applying the records of its log in order.
//!
//! The records are JSON, in the format of the `_schemas` topic of Confluent Schema Registry. Copying that topic
//! therefore imports its schemas with their ids. The newest record for a key wins, and a tombstone deletes the entry:
//!
//! | key | value |
//! |---|---|
//! | `{"keytype":"SCHEMA","subject":"a","version":1,"magic":1}` | a [`StoredVersion`] |
//! | `{"keytype":"DELETE_SUBJECT","subject":"a","magic":0}` | `version`: the versions up to this one are soft-deleted |
//! | `{"keytype":"CONFIG","subject":null,"magic":0}` | `compatibilityLevel` of a subject; global if `null` |
//! | `{"keytype":"MODE","subject":null,"magic":0}` | `mode` of a subject; global if `null` |
//! | `{"keytype":"NOOP","magic":0}` | `highestId`: Pyralog only; prevents id reuse after a permanent deletion |

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use pyralog_formats::ids::SessionId;
use pyralog_state::StateRecord;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::schema::{CompatibilityLevel, Format, Schema, SchemaHash};

/// A reference from one schema to a version of a subject.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Reference {
    /// The name that the referencing schema uses.
    pub(crate) name: String,
    pub(crate) subject: String,
    pub(crate) version: u32,
}

/// The key of a record in the registry's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "keytype", rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum Key {
    Schema { subject: String, version: u32, magic: u8 },
    DeleteSubject { subject: String, magic: u8 },
    Config { subject: Option<String>, magic: u8 },
    Mode { subject: Option<String>, magic: u8 },
    Noop { magic: u8 },
}

/// A version of a subject, in its stored format.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredVersion {
    subject: String,
    version: u32,
    id: u32,
    #[serde(default, skip_serializing_if = "Format::is_avro")]
    schema_type: Format,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    references: Vec<Reference>,
    schema: String,
    #[serde(default)]
    deleted: bool,
}

/// The mode of a subject or of the registry, which controls whether schemas may be registered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Mode {
    /// Schemas may be registered, and this registry assigns their ids.
    #[default]
    ReadWrite,
    ReadOnly,
    /// Schemas may be registered with their ids from another registry, without a compatibility check.
    Import,
}

/// A record to append to the registry's log.
#[derive(Clone, Debug)]
pub struct Change {
    pub(crate) key: Key,
    pub(crate) value: Option<Value>,
}

/// A version of a subject.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    pub(crate) schema: Arc<Schema>,
    /// Whether the version is soft-deleted: it is no longer listed, but its schema can still be fetched by id.
    pub(crate) is_deleted: bool,
}

/// A schema and the number of versions, across all subjects, that use it.
#[derive(Debug)]
pub(crate) struct SchemaEntry {
    pub(crate) schema: Arc<Schema>,
    versions: usize,
}

/// The versions of a subject, by version number.
pub(crate) type Versions = BTreeMap<u32, Version>;

/// The contents of the registry.
#[derive(Debug, Default)]
pub struct State {
    pub(crate) subjects: BTreeMap<String, Versions>,
    /// The schemas that at least one subject uses, by id.
    pub(crate) schemas: BTreeMap<u32, SchemaEntry>,
    ids: HashMap<SchemaHash, u32>,
    /// The compatibility level by subject. The key `None` holds the global level.
    pub(crate) levels: BTreeMap<Option<String>, CompatibilityLevel>,
    pub(crate) modes: BTreeMap<Option<String>, Mode>,
    pub(crate) highest_id: u32,
    /// The total size of all schemas, in bytes.
    pub(crate) bytes: usize,
}

impl pyralog_state::State for State {
    const SHARED_SESSION: Option<SessionId> =
        Some(SessionId::new(u64::from_le_bytes(*b"PYSCHEMA")));

    /// Ignores records in an unknown format.
    fn apply(&mut self, key: &[u8], value: Option<&[u8]>) {
        let Ok(key) = serde_json::from_slice(key) else { return };
        let field = |name| {
            let value: Value = serde_json::from_slice(value?).ok()?;
            value.get(name).cloned()
        };
        match key {
            Key::Schema { subject, version, .. } => {
                self.forget(&subject, version);
                if let Some(stored) = value.and_then(|value| serde_json::from_slice(value).ok()) {
                    self.add(subject, version, stored);
                }
            }
            Key::DeleteSubject { subject, .. } => {
                let last = field("version").and_then(|it| u32::try_from(it.as_u64()?).ok());
                let versions = self.subjects.get_mut(&subject).into_iter().flatten();
                for (_, version) in versions.filter(|(number, _)| Some(**number) <= last) {
                    version.is_deleted = true;
                }
            }
            Key::Config { subject, .. } => {
                match field("compatibilityLevel").and_then(|it| serde_json::from_value(it).ok()) {
                    Some(level) => drop(self.levels.insert(subject, level)),
                    None => drop(self.levels.remove(&subject)),
                }
            }
            Key::Mode { subject, .. } => {
                match field("mode").and_then(|it| serde_json::from_value(it).ok()) {
                    Some(mode) => drop(self.modes.insert(subject, mode)),
                    None => drop(self.modes.remove(&subject)),
                }
            }
            Key::Noop { .. } => {
                let highest = field("highestId").and_then(|it| u32::try_from(it.as_u64()?).ok());
                self.highest_id = self.highest_id.max(highest.unwrap_or(0));
            }
        }
    }
}

impl State {
    fn add(&mut self, subject: String, version: u32, stored: StoredVersion) {
        let StoredVersion { id, schema_type, references, schema: text, deleted, .. } = stored;
        // The schema of an id never changes.
        let listed = self.schemas.entry(id).or_insert_with(|| {
            let schema = Schema { id, ..Schema::new(schema_type, text, references) };
            SchemaEntry { schema: Arc::new(schema), versions: 0 }
        });
        listed.versions += 1;
        let schema = Arc::clone(&listed.schema);
        // Data copied from another registry may have the same schema under two ids. If that schema is registered again,
        // it gets the first id.
        self.ids.entry(schema.identity).or_insert(id);
        self.highest_id = self.highest_id.max(id);
        self.bytes += schema.memory_bytes();
        let versions = self.subjects.entry(subject).or_default();
        versions.insert(version, Version { schema, is_deleted: deleted });
    }

    fn forget(&mut self, subject: &str, version: u32) {
        let Some(versions) = self.subjects.get_mut(subject) else { return };
        let Some(Version { schema, .. }) = versions.remove(&version) else { return };
        if versions.is_empty() {
            self.subjects.remove(subject);
        }
        self.bytes -= schema.memory_bytes();
        let listed =
            self.schemas.get_mut(&schema.id).expect("the schema of every version is in the map");
        listed.versions -= 1;
        if listed.versions == 0 {
            self.schemas.remove(&schema.id);
            if self.ids.get(&schema.identity) == Some(&schema.id) {
                self.ids.remove(&schema.identity);
            }
        }
    }

    /// Returns the id of `schema` if any subject has it.
    pub(crate) fn id_of(&self, schema: &Schema) -> Option<u32> {
        self.ids.get(&schema.identity).copied()
    }

    /// Returns the effective compatibility level of a subject.
    pub(crate) fn level(&self, subject: &str) -> CompatibilityLevel {
        let own = self.levels.get(&Some(subject.to_owned()));
        own.or(self.levels.get(&None)).copied().unwrap_or_default()
    }

    /// Returns the effective mode of a subject.
    pub(crate) fn mode(&self, subject: &str) -> Mode {
        let own = self.modes.get(&Some(subject.to_owned()));
        own.or(self.modes.get(&None)).copied().unwrap_or_default()
    }

    /// Returns the ids of the undeleted schemas that reference the given version of `subject`.
    pub(crate) fn referrers(&self, subject: &str, version: u32) -> BTreeSet<u32> {
        let refers = |it: &Reference| it.subject == subject && it.version == version;
        let versions = self.subjects.values().flat_map(Versions::values);
        let current = versions.filter(|version| !version.is_deleted).map(|it| &it.schema);
        let referrers = current.filter(|schema| schema.references.iter().any(refers));
        referrers.map(|schema| schema.id).collect()
    }
}

impl Change {
    /// Returns the record in its stored format.
    #[must_use]
    pub fn encode(&self) -> StateRecord {
        let key = serde_json::to_vec(&self.key).unwrap_or_default(); // Strings and numbers always serialize.
        StateRecord {
            key,
            value: self.value.as_ref().map(|it| it.to_string().into_bytes()),
            header: None,
        }
    }

    /// Creates the record that stores a version.
    pub(crate) fn version(subject: &str, number: u32, version: &Version) -> Self {
        let Version { schema, is_deleted } = version;
        let stored = StoredVersion {
            subject: subject.to_owned(),
            version: number,
            id: schema.id,
            schema_type: schema.format,
            references: schema.references.clone(),
            schema: schema.text.clone(),
            deleted: *is_deleted,
        };
        let value = serde_json::to_value(stored).expect("strings and numbers always serialize");
        Self { key: Key::version(subject, number), value: Some(value) }
    }

    /// Creates the tombstone that permanently deletes a version.
    pub(crate) fn forget(subject: &str, version: u32) -> Self {
        Self { key: Key::version(subject, version), value: None }
    }

    /// Creates the record that soft-deletes the versions of a subject up to `version`. Soft-deleted versions can still
    /// be looked up.
    pub(crate) fn delete(subject: &str, version: u32) -> Self {
        let key = Key::DeleteSubject { subject: subject.to_owned(), magic: 0 };
        Self { key, value: Some(json!({ "subject": subject, "version": version })) }
    }

    /// Creates the record that preserves the highest id across deletions.
    pub(crate) fn highest_id(id: u32) -> Self {
        Self { key: Key::Noop { magic: 0 }, value: Some(json!({ "highestId": id })) }
    }
}

impl Key {
    fn version(subject: &str, version: u32) -> Self {
        Self::Schema { subject: subject.to_owned(), version, magic: 1 }
    }
}

#[cfg(test)]
mod tests {
    use pyralog_state::State as _;

    use super::*;

    /// Guards the record format against changes. Confluent Schema Registry writes this format, so copies of its topic
    /// must stay readable. Existing data directories also contain these bytes.
    #[test]
    fn the_format_is_what_it_was() {
        let mut state = State::default();
        let of = |subject: &str, version: u32, id: u32, text: &str| {
            let key = format!(
                r#"{{"keytype":"SCHEMA","subject":"{subject}","version":{version},"magic":1}}"#
            );
            let value = json!({ "subject": subject, "version": version, "id": id, "schema": text, "deleted": false });
            (key, Some(value.to_string()))
        };
        let other = |key: &str, value: &str| (key.to_owned(), Some(value.to_owned()));
        for (key, value) in [
            of("a", 1, 100, r#""int""#),
            of("a", 2, 101, r#""long""#),
            of("b", 1, 101, r#""long""#),
            other(r#"{"keytype":"CONTEXT","tenant":"default","context":".","magic":0}"#, "{}"),
            other(
                r#"{"keytype":"CONFIG","subject":null,"magic":0}"#,
                r#"{"compatibilityLevel":"FULL"}"#,
            ),
            other(
                r#"{"keytype":"MODE","subject":"b","magic":0}"#,
                r#"{"subject":"b","mode":"READONLY"}"#,
            ),
            other(
                r#"{"keytype":"DELETE_SUBJECT","subject":"a","magic":0}"#,
                r#"{"subject":"a","version":1}"#,
            ),
            (r#"{"keytype":"NOOP","magic":0}"#.to_owned(), None),
        ] {
            state.apply(key.as_bytes(), value.as_deref().map(str::as_bytes));
        }
        let deleted: Vec<_> = state.subjects["a"].values().map(|it| it.is_deleted).collect();
        assert_eq!((deleted, state.highest_id), (vec![true, false], 101));
        assert_eq!((state.level("a"), state.mode("b")), (CompatibilityLevel::Full, Mode::ReadOnly));

        let version = &state.subjects["a"][&2];
        let change = Change::version("a", 2, version);
        let (key, value) = of("a", 2, 101, r#""long""#);
        assert_eq!(serde_json::to_string(&change.key).unwrap(), key);
        assert_eq!(change.value.map(|value| value.to_string()), value);
        for key in [Key::version("a", 2), Key::version("b", 1)] {
            assert!(state.schemas.contains_key(&101));
            state.apply(&serde_json::to_vec(&key).unwrap(), None);
        }
        assert!(!state.schemas.contains_key(&101));
    }
}
