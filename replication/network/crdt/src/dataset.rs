//! A dataset: one compacted log for each site, named `crdt.DATASET.SITE`.
//!
//! A cluster writes only its own log, and has mirrors of the others. A record holds the whole state of one key, so a read
//! merges one indexed record from each log, and compaction bounds the size of the logs. A log of operations was rejected
//! because every read would replay it, or would need a cache outside the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use pyralog_client::{
    Client, ClientError, Codec, ConditionalConfig, ConditionalOutcome, ConditionalWriter,
    ConsumerConfig, ErrorCode, LatestRecord, LogConfig, LogDescription, LogProperty, ReadLevel,
    Record, Stop,
};
use pyralog_network_program::cluster::explain;
use pyralog_network_program::{Failure, Status};
use tokio::time::{Instant, sleep};

use crate::values::{Crdt, Overflow};

/// The maximum length of the name of a dataset or site. Both fit in the name of a log.
const NAME_BYTES_MAX: usize = 100;

/// The maximum size of the state of one key, which is the limit for the value of a record.
const STATE_BYTES_MAX: usize = 4 << 20;

/// The number of conflicts with other writers of this cluster after which an update fails. In each conflict, another update
/// has succeeded.
const CONFLICTS_MAX: usize = 10_000;

/// The time that a server gets to open the mirror of a site that has just joined.
const OPENING_TIMEOUT: Duration = Duration::from_secs(5);

/// A named collection of counters, sets and registers.
#[derive(Clone, Debug)]
pub struct Dataset {
    client: Client,
    name: String,
}

/// Updates a dataset through the log that this cluster may write.
#[derive(Debug)]
pub struct DatasetWriter {
    dataset: Dataset,
    /// The identity of the log. A log that is recreated or promoted elsewhere may lack updates that other sites have seen,
    /// so it must not continue the old log's numbers.
    writer: String,
    appender: ConditionalWriter,
}

impl Dataset {
    /// Refers to a dataset, which may not exist yet.
    ///
    /// # Errors
    /// Fails if the name is invalid.
    pub fn new(client: &Client, name: &str) -> Result<Self, Failure> {
        check_name(name)?;
        Ok(Self { client: client.with_read_level(ReadLevel::Linearizable), name: name.to_owned() })
    }

    /// Creates the log of this cluster, if it does not exist, and returns its name. `site` must be unique among the clusters.
    ///
    /// # Errors
    /// Fails if the name is invalid or belongs to another cluster, or if a request fails.
    pub async fn create(&self, site: &str) -> Result<String, Failure> {
        check_name(site)?;
        let log = format!("{}{site}", self.prefix());
        if let Ok(Some(own)) = self.own_log().await
            && own.name != log
        {
            let site = &own.name[self.prefix().len()..];
            return Err(Failure::failed(format!("this cluster is already the site {site}")));
        }
        self.client.create_or_open_log(&log, LogConfig::internal()).await.map_err(explain)?;
        if self.is_mirror(&log).await? {
            return Err(Failure::failed(format!("another cluster is the site {site}")));
        }
        Ok(log)
    }

    /// Returns the value of a key, with all updates that have reached this cluster.
    ///
    /// # Errors
    /// Fails if the dataset does not exist, if a stored state is invalid, or if a request fails.
    pub async fn read<T: Crdt>(&self, key: &str) -> Result<T, Failure> {
        let (logs, key) = (self.logs().await?, record_key::<T>(key));
        let lookups = logs.iter().map(|log| self.latest(&log.name, &key));
        let mut merged = T::default();
        for (log, latest) in logs.iter().zip(try_join_all(lookups).await.map_err(explain)?) {
            if let Some(state) = latest.as_ref().and_then(|it| it.record().value) {
                merged.merge(decode(&log.name, &key, state)?);
            }
        }
        Ok(merged)
    }

    /// Returns all values of one type, ordered by key.
    ///
    /// # Errors
    /// Fails like [`Self::read`].
    pub async fn read_all<T: Crdt>(&self) -> Result<BTreeMap<String, T>, Failure> {
        let (mut merged, prefix) = (BTreeMap::<String, T>::new(), record_key::<T>(""));
        for log in self.logs().await? {
            let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
            let mut consumer = self.client.consumer(&log.name, config).await.map_err(explain)?;
            let mut latest = BTreeMap::new();
            while let Some(batch) = consumer.next().await.map_err(explain)? {
                for record in batch.records() {
                    let key =
                        record.key.and_then(|it| str::from_utf8(it).ok()?.strip_prefix(&prefix));
                    latest
                        .extend(key.map(|key| (key.to_owned(), record.value.map(<[u8]>::to_vec))));
                }
            }
            for (key, state) in latest.into_iter().filter_map(|(key, state)| Some((key, state?))) {
                let state = decode(&log.name, &record_key::<T>(&key), &state)?;
                merged.entry(key).or_default().merge(state);
            }
        }
        Ok(merged)
    }

    /// Returns a writer.
    ///
    /// # Errors
    /// Fails if this cluster has no log of its own for the dataset, or if a request fails.
    pub async fn writer(&self) -> Result<DatasetWriter, Failure> {
        let only_mirrors = || self.missing("this cluster has only mirrors of the dataset");
        let log = self.own_log().await?.ok_or_else(only_mirrors)?;
        let config = ConditionalConfig { codec: Codec::Lz4, ..ConditionalConfig::default() };
        let appender = self.client.conditional_writer(&log.name, config).await.map_err(explain)?;
        let writer = format!("{:x}-{}", self.client.server().cluster, log.id);
        Ok(DatasetWriter { dataset: self.clone(), writer, appender })
    }

    async fn own_log(&self) -> Result<Option<LogDescription>, Failure> {
        for log in self.logs().await? {
            // Logs with a longer name hold diverged records. They are merged, but not written.
            if !log.name[self.prefix().len()..].contains('.') && !self.is_mirror(&log.name).await? {
                return Ok(Some(log));
            }
        }
        Ok(None)
    }

    async fn latest(&self, log: &str, key: &str) -> Result<Option<LatestRecord>, ClientError> {
        self.once_open(|| self.client.latest(log, key.as_bytes())).await
    }

    /// Repeats a request while the server opens a new mirror.
    async fn once_open<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T, ClientError> {
        let deadline = Instant::now() + OPENING_TIMEOUT;
        loop {
            match request().await {
                Err(error)
                    if error.code() == Some(ErrorCode::Busy) && Instant::now() < deadline =>
                {
                    sleep(self.client.config().backoff_min).await;
                }
                response => return response,
            }
        }
    }

    fn prefix(&self) -> String {
        format!("crdt.{}.", self.name)
    }

    async fn logs(&self) -> Result<Vec<LogDescription>, Failure> {
        let prefix = self.prefix();
        let logs = self.once_open(|| self.client.list_logs(&prefix)).await.map_err(explain)?;
        if logs.is_empty() { Err(self.missing("there is no dataset")) } else { Ok(logs) }
    }

    async fn is_mirror(&self, log: &str) -> Result<bool, Failure> {
        let properties = self.client.log_properties(log).await.map_err(explain)?;
        Ok(properties.iter().any(|it| it.name == LogProperty::MIRROR))
    }

    fn missing(&self, text: &str) -> Failure {
        let hint = format!("run `pyralog network crdt create {} --site NAME`", self.name);
        Failure::failed(format!("{text} {}", self.name)).hint(hint)
    }
}

impl DatasetWriter {
    /// Applies `update` to the value of a key, and returns the result once it is durable in this cluster. `update` receives
    /// the name of the writer, and is called again if another process of this cluster has written in the meantime.
    ///
    /// # Errors
    /// Fails like [`Dataset::read`], if `update` fails, or if the state becomes too large. The message states if the update
    /// may have been applied.
    pub async fn update<T: Crdt>(
        &mut self,
        key: &str,
        update: impl Fn(&mut T, &str) -> Result<(), Overflow>,
    ) -> Result<T, Failure> {
        let mut end = self.appender.end().await.map_err(explain)?;
        for _ in 0..CONFLICTS_MAX {
            let mut value: T = self.dataset.read(key).await?;
            update(&mut value, &self.writer).map_err(|error| Failure::failed(error.to_string()))?;
            let state = serde_json::to_vec(&value).map_err(|it| Failure::failed(it.to_string()))?;
            if state.len() > STATE_BYTES_MAX {
                let text = format!("the {} would exceed {STATE_BYTES_MAX} bytes", T::KIND);
                return Err(Failure::failed(text).hint("spread the data over several keys"));
            }
            let key = record_key::<T>(key);
            match self.appender.append(end, [Record::keyed(key.as_bytes(), &state)]).await {
                Ok(ConditionalOutcome::Appended(_)) => return Ok(value),
                Ok(ConditionalOutcome::Rejected { end: actual }) => end = actual,
                Err(error) if error.is_outcome_unknown() => {
                    return Err(explain(error).with_context("the update may have been applied"));
                }
                Err(error) => return Err(explain(error)),
            }
        }
        Err(Failure::new(
            Status::ConditionFailed,
            "too many concurrent updates; nothing was changed",
        ))
    }
}

fn record_key<T: Crdt>(key: &str) -> String {
    format!("{}/{key}", T::KIND)
}

fn decode<T: Crdt>(log: &str, key: &str, state: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(state).map_err(|error| {
        let hint = "write a tombstone for this key in the cluster that owns the log";
        Failure::failed(format!("{log}: the record with the key {key} is invalid: {error}"))
            .hint(hint)
    })
}

fn check_name(name: &str) -> Result<(), Failure> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "a name must have 1 to {NAME_BYTES_MAX} letters, digits, '_' or '-'"
    )))
}
