//! The catalog of queries: the state in the internal log `_views`, which all query programs of a cluster share.
//!
//! | key | value |
//! |---|---|
//! | the name of a view or table, in lower case | the statement that defines it |
//! | `schema/1/` and the identity of a log | its [`LogSchema`], as JSON |
//! | `indexes/1/` and the id of a log, which a restore keeps | its [`IndexDefinition`]s, as JSON |
//! | `iceberg/1/` and the name of an Iceberg table | its [`IcebergDefinition`], as JSON |
//!
//! The `1` is the version of the value's format. Every reader ignores the entries that it cannot decode.

use std::collections::BTreeMap;

use pyralog_client::{Client, ClientError, ErrorCode, LogConfig, LogId, StateLog, VIEWS_LOG};
use pyralog_state::{Follower, State, StateRecord};
use serde::de::DeserializeOwned;

use crate::iceberg::IcebergDefinition;
use crate::inference::LogSchema;
use crate::limits::CATALOG_ATTEMPTS_MAX;
use crate::log::identity;
use crate::materialized::definitions::Definition;
use crate::search::log_index::IndexDefinition;

const SCHEMA_PREFIX: &str = "schema/1/";
const INDEXES_PREFIX: &str = "indexes/1/";
const ICEBERG_PREFIX: &str = "iceberg/1/";

/// A change to the catalog.
pub(crate) enum Change<'a> {
    /// Sets or removes the statement that defines a view or table.
    Definition(String, Option<&'a str>),
    /// Sets or removes the schema of the log with this identity.
    Schema(String, Option<LogSchema>),
    /// Replaces the indexes of the log with this identity.
    Indexes(String, Vec<IndexDefinition>),
    /// Sets or removes the Iceberg table with this name.
    Iceberg(String, Option<IcebergDefinition>),
}

impl Change<'_> {
    fn into_record(self) -> StateRecord {
        let (key, value) = match self {
            Self::Definition(name, sql) => (name.to_lowercase(), sql.map(Vec::from)),
            Self::Schema(log, schema) => {
                let encode = |it| serde_json::to_vec(&it).expect("a schema has no map keys");
                (format!("{SCHEMA_PREFIX}{log}"), schema.map(encode))
            }
            Self::Indexes(log, all) => {
                let encode = || serde_json::to_vec(&all).expect("a definition has no map keys");
                (indexes_key(&log), (!all.is_empty()).then(encode))
            }
            Self::Iceberg(name, table) => {
                let encode = |it| serde_json::to_vec(&it).expect("a definition has no map keys");
                (format!("{ICEBERG_PREFIX}{name}"), table.map(encode))
            }
        };
        StateRecord { key: key.into(), value, header: None }
    }
}

/// The entries of the catalog. They are decoded on access, because a statement needs few of them.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    entries: BTreeMap<String, Vec<u8>>,
    cluster: u64,
}

impl State for Catalog {
    fn apply(&mut self, key: &[u8], value: Option<&[u8]>) {
        let key = String::from_utf8_lossy(key).into_owned();
        match value {
            Some(value) => self.entries.insert(key, value.to_vec()),
            None => self.entries.remove(&key),
        };
    }
}

impl Catalog {
    /// Reads the current catalog.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub(crate) async fn read(client: &Client) -> Result<Self, ClientError> {
        let mut follower = Follower::<Self>::default();
        match StateLog::open(client, VIEWS_LOG).await {
            Err(ClientError::UnknownLog { .. }) => {}
            log => drop(follower.catch_up(&log?).await?),
        }
        Ok(Self { cluster: client.server().cluster, ..follower.state })
    }

    /// Atomically applies the changes that `decide` returns. If the catalog changes in the meantime, `decide` is called
    /// again, and may then see its own earlier changes.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub(crate) async fn change<'a>(
        client: &Client,
        decide: impl Fn(&Self) -> Vec<Change<'a>>,
    ) -> Result<(), ClientError> {
        // The server chooses the configuration of an internal log.
        client.create_or_open_log(VIEWS_LOG, LogConfig::default()).await?;
        let log = StateLog::open(client, VIEWS_LOG).await?;
        let mut follower = Follower::<Self>::default();
        for _ in 0..CATALOG_ATTEMPTS_MAX {
            let position = follower.catch_up(&log).await?;
            follower.state.cluster = client.server().cluster;
            let records: Vec<_> =
                decide(&follower.state).into_iter().map(Change::into_record).collect();
            if records.is_empty() || position.append(&log, &records).await? {
                return Ok(());
            }
        }
        Err(ClientError::Server(ErrorCode::Busy.into()))
    }

    /// Returns the views and tables by their names in lower case.
    pub(crate) fn definitions(&self) -> BTreeMap<String, Definition> {
        // The key and the name in the statement become directory names, and users may write any record here.
        let entries = self.entries.iter().filter(|(key, _)| !key.contains('/'));
        let decoded = entries.filter_map(|(key, sql)| {
            let definition = Definition::of(&String::from_utf8_lossy(sql))?;
            (!definition.name.contains('/')).then(|| (key.clone(), definition))
        });
        decoded.collect()
    }

    pub(crate) fn schema(&self, log: &str) -> LogSchema {
        decode(self.entries.get(&format!("{SCHEMA_PREFIX}{log}")).map(Vec::as_slice))
    }

    /// Reads the schema of one log through the key index, without the rest of the catalog.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub(crate) async fn read_schema(client: &Client, log: &str) -> Result<LogSchema, ClientError> {
        read_entry(client, &format!("{SCHEMA_PREFIX}{log}")).await
    }

    /// Returns the indexes by the identities of their logs.
    pub(crate) fn indexes(&self) -> BTreeMap<String, Vec<IndexDefinition>> {
        let entries = self.entries.iter().filter_map(|(key, json)| {
            let id = LogId::new(key.strip_prefix(INDEXES_PREFIX)?.parse().ok()?);
            Some((identity(self.cluster, id), decode(Some(json))))
        });
        entries.collect()
    }

    /// Reads the indexes of one log, like [`Self::read_schema`].
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub(crate) async fn read_indexes(
        client: &Client,
        log: &str,
    ) -> Result<Vec<IndexDefinition>, ClientError> {
        read_entry(client, &indexes_key(log)).await
    }

    /// Returns the Iceberg tables by name.
    pub(crate) fn iceberg_tables(&self) -> BTreeMap<String, IcebergDefinition> {
        let entries = self.entries.iter().filter_map(|(key, json)| {
            Some((key.strip_prefix(ICEBERG_PREFIX)?.to_owned(), serde_json::from_slice(json).ok()?))
        });
        entries.collect()
    }

    /// Returns the identities of the logs that have a schema.
    pub(crate) fn logs(&self) -> impl Iterator<Item = &str> {
        self.entries.keys().filter_map(|key| key.strip_prefix(SCHEMA_PREFIX))
    }
}

/// Returns the key of the indexes of the log with this identity.
fn indexes_key(log: &str) -> String {
    format!("{INDEXES_PREFIX}{}", log.rsplit_once('-').map_or(log, |it| it.1))
}

async fn read_entry<T: Default + DeserializeOwned>(
    client: &Client,
    key: &str,
) -> Result<T, ClientError> {
    match client.latest(VIEWS_LOG, key.as_bytes()).await {
        Err(ClientError::UnknownLog { .. }) => Ok(T::default()),
        latest => Ok(decode(latest?.as_ref().and_then(|it| it.record().value))),
    }
}

fn decode<T: Default + DeserializeOwned>(json: Option<&[u8]>) -> T {
    json.and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_follow_their_log_into_a_restored_cluster() {
        let [before, after] = [0xa, 0xb].map(|cluster| identity(cluster, LogId::new(7)));
        let mut restored = Catalog { cluster: 0xb, ..Catalog::default() };
        restored.apply(indexes_key(&before).as_bytes(), Some(b"[]"));
        assert_eq!(indexes_key(&before), indexes_key(&after));
        assert_eq!(restored.indexes(), [(after, Vec::new())].into());
    }
}
