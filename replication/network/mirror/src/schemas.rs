//! Copies the schema registry with its ids, because records name their schemas by id.
//!
//! The registry is not mirrored like a log. It has no home: both clusters may be the home of some logs, and must then
//! accept new schemas. Its entries are therefore merged by key, and the newer one wins.
//!
//! Two registries must not issue the same id, even if the source is lost before its newest schemas are copied. The copier
//! therefore keeps the next id of this cluster far away from the ids of the source.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use pyralog_client::{ClientError, LogConfig, LogId, Offset, PartitionId, Stored, Timestamp};
use pyralog_formats::batch::{Decoder, Flags, Items, Record, RecordView};
use pyralog_network_program::{Failure, Status, random};
use pyralog_wire::name::SCHEMAS_LOG;
use serde_json::{Value, json};

use crate::setup::Link;
use crate::site::{At as _, Site};

/// The least distance between the next ids of the two registries. A source would have to register this many schemas
/// during one outage of the copier to reach the ids of this cluster. The 31 bits of an id last for about 50,000 jumps.
const ID_DISTANCE: u64 = 10_000;

/// The key of the record that raises the highest id of a registry. Each cluster has its own.
const HIGHEST_ID_KEY: &[u8] = br#"{"keytype":"NOOP","magic":0}"#;

/// The header of a record that comes from another registry.
const COPY_HEADER: &str = "pyralog.copy";

/// The newest record of a key.
#[derive(Clone, Debug)]
struct Entry {
    offset: Offset,
    time: Timestamp,
    value: Option<Vec<u8>>,
    /// The id of the schema that the record stores, or that the tombstone has deleted.
    id: Option<u64>,
    /// The hash of the schema's text.
    schema: u64,
    is_copy: bool,
}

/// The content of a cluster's registry.
#[derive(Debug, Default)]
struct Registry {
    log: Option<(u64, LogId)>,
    position: Offset,
    entries: BTreeMap<Vec<u8>, Entry>,
    /// The id after which the registry issues the next one.
    highest_id: u64,
}

/// The registries of both clusters.
#[derive(Debug, Default)]
pub(crate) struct SchemaCopier {
    source: Registry,
    local: Registry,
}

impl SchemaCopier {
    /// Copies the changes of the source. Fails if some schemas conflict with those here, after it has copied the others.
    pub(crate) async fn copy(&mut self, link: &Link) -> Result<(), Failure> {
        let hint = "grant read:log:_schemas in the source and manage:log:_schemas here, or pass --no-schemas";
        let read = async {
            self.source.refresh(&link.source).await?;
            self.local.refresh(&link.local).await
        };
        read.await.map_err(|it| if it.status() == Status::Failure { it.hint(hint) } else { it })?;
        if self.local.may_reuse_ids_of(&self.source) {
            self.move_next_id(&link.local).await?;
            // A client may have registered a schema before the move.
            self.local.refresh(&link.local).await?;
        }
        let (changes, conflicts) = self.local.differences(&self.source);
        let records = changes.into_iter().map(|(key, entry)| Record {
            key: Some(key),
            value: entry.value.as_deref(),
            create_time: entry.time,
            headers: &[(COPY_HEADER, None)],
        });
        link.local.put(SCHEMAS_LOG, &records.collect::<Vec<_>>()).await?;
        if conflicts.is_empty() {
            return Ok(());
        }
        let text = format!(
            "the schemas with the ids {conflicts:?} are not copied, because the registry here uses \
             their ids or versions for other schemas"
        );
        Err(Failure::failed(text).hint("delete those permanently here, or pass --no-schemas"))
    }

    async fn move_next_id(&self, local: &Site) -> Result<(), Failure> {
        if self.local.log.is_none() {
            local.client.create_or_open_log(SCHEMAS_LOG, LogConfig::default()).await.at(local)?;
        }
        // The random part separates two clusters that follow each other and move at the same moment.
        let jump = 2 * ID_DISTANCE + u64::from_le_bytes(random()) % (4 * ID_DISTANCE);
        let highest = self.local.highest_id.max(self.source.highest_id) + jump;
        if i32::try_from(highest + ID_DISTANCE).is_err() {
            return Err(Failure::failed("no schema ids are left").hint("pass --no-schemas"));
        }
        let value = json!({ "highestId": highest }).to_string();
        let (key, create_time) = (Some(HIGHEST_ID_KEY), local.client.now());
        let record = Record { key, value: Some(value.as_bytes()), create_time, headers: &[] };
        local.put(SCHEMAS_LOG, &[record]).await
    }
}

impl Registry {
    /// Reads the new records of the registry's log, which does not exist until the first change.
    async fn refresh(&mut self, site: &Site) -> Result<(), Failure> {
        let mut reader =
            match site.client.stored(SCHEMAS_LOG, PartitionId::ZERO, self.position).await {
                Err(ClientError::UnknownLog { .. }) => {
                    *self = Self::default();
                    return Ok(());
                }
                opened => opened.at(site)?,
            };
        let (cluster, id) = reader.log();
        if self.log != Some((cluster.0, id)) {
            *self = Self { log: Some((cluster.0, id)), ..Self::default() };
            reader.seek(Offset::ZERO);
        }
        let corrupt = || Failure::failed("the schema registry is corrupt").with_context(site.label);
        loop {
            match reader.next().await.at(site)? {
                Stored::End => return Ok(()),
                Stored::OutOfRange { low, .. } if self.position < low => reader.seek(low),
                Stored::OutOfRange { .. } | Stored::Damaged { .. } => return Err(corrupt()),
                Stored::Batches(read) => {
                    let mut decoder = Decoder::new();
                    let batches = Items::new(&read.bytes).batches().flatten();
                    for batch in batches.filter(|it| !it.header().flags.contains(Flags::CONTROL)) {
                        for row in decoder.rows(&batch).map_err(|_| corrupt())?.iter() {
                            self.apply(&row);
                        }
                    }
                }
            }
            self.position = reader.position();
        }
    }

    fn apply(&mut self, row: &RecordView<'_>) {
        let Some(key) = row.key else { return };
        let parse = |bytes| serde_json::from_slice::<Value>(bytes).unwrap_or_default();
        let value = row.value.map_or_default(parse);
        // The registry ignores an id that exceeds 32 bits.
        let number = |name: &str| value[name].as_u64().filter(|it| u32::try_from(*it).is_ok());
        self.highest_id = self.highest_id.max(number("id").or(number("highestId")).unwrap_or(0));
        if parse(key)["keytype"] == "NOOP" {
            return;
        }
        let id = number("id").or_else(|| self.entries.get(key)?.id);
        let mut hasher = DefaultHasher::new();
        value["schema"].as_str().hash(&mut hasher);
        let entry = Entry {
            offset: row.offset,
            time: row.create_time,
            value: row.value.map(<[u8]>::to_vec),
            id,
            schema: hasher.finish(),
            is_copy: row.headers.first(COPY_HEADER).is_some(),
        };
        self.entries.insert(key.to_vec(), entry);
    }

    /// Returns the id and the hash of each stored schema.
    fn schemas(&self) -> impl Iterator<Item = (u64, u64)> {
        let stored = self.entries.values().filter(|entry| entry.value.is_some());
        stored.filter_map(|entry| Some((entry.id?, entry.schema)))
    }

    /// Returns whether the next ids of this registry are too close to those that `source` has issued or will issue.
    fn may_reuse_ids_of(&self, source: &Self) -> bool {
        let issued = source.entries.values().filter_map(|entry| entry.id).max().unwrap_or(0);
        self.highest_id < issued + ID_DISTANCE
            || self.highest_id.abs_diff(source.highest_id) < ID_DISTANCE
    }

    /// Returns the entries to copy in the order of the source's log, and the ids of the schemas that cannot be copied.
    fn differences<'s>(&self, source: &'s Self) -> (Vec<(&'s [u8], &'s Entry)>, BTreeSet<u64>) {
        let (mut changes, mut conflicts) = (Vec::new(), BTreeSet::new());
        let schemas: BTreeMap<_, _> = self.schemas().collect();
        for (key, theirs) in &source.entries {
            let stored_id = theirs.id.filter(|_| theirs.value.is_some());
            if stored_id.and_then(|id| schemas.get(&id)).is_some_and(|it| *it != theirs.schema) {
                conflicts.extend(stored_id);
                continue;
            }
            let is_wanted = match self.entries.get(key) {
                Some(ours) if ours.is_copy || ours.id == theirs.id => {
                    ours.value != theirs.value && ours.time < theirs.time
                }
                // This cluster has registered its own schema as this version.
                Some(ours) if ours.value.is_some() => {
                    conflicts.extend(stored_id);
                    false
                }
                _ => theirs.value.is_some(),
            };
            changes.extend(is_wanted.then_some((&**key, theirs)));
        }
        // The deletion of a subject applies only to the versions that precede it.
        changes.sort_by_key(|(_, entry)| entry.offset);
        (changes, conflicts)
    }
}
