//! The JSON-RPC methods that produce, consume and subscribe to records with plain JSON values.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use pyralog_client::{
    Client, ClientError, Consumer, ConsumerConfig, Delivery, FetchedBatch, LogConfig, PartitionId,
    Permission, Producer, ProducerConfig, Record, Scope, StartFrom, Stop, Timestamp,
};
use pyralog_http::json_record::{JsonValue, OutRecord, write_record};
use pyralog_http::start::Start;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::fault::Fault;
use super::stream::StreamSender;
use super::{Connection, parameters};
use crate::limits::{CONSUME_BYTES, METRICS_PAUSE_MIN, PRODUCERS_MAX, SILENCE_MAX};
use crate::server::overview::status_json;
use crate::server::user::User;

/// A record as a client writes it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProducedRecord {
    log: String,
    partition: Option<u32>,
    key: Option<String>,
    /// A string is stored unchanged, null is a tombstone, and any other value is stored as JSON text.
    value: Box<RawValue>,
    #[serde(default)]
    headers: Vec<Header>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    name: String,
    value: Option<String>,
}

/// The producers of a connection, by their logs.
pub(super) type Producers = Mutex<BTreeMap<String, Producer>>;

impl ProducedRecord {
    /// Passes the record to the producer of its log.
    async fn send(
        &self,
        user: &User,
        producers: &mut BTreeMap<String, Producer>,
    ) -> Result<Delivery, ClientError> {
        user.rights
            .require(Permission::Write, Scope::Log, &self.log)
            .map_err(ClientError::Server)?;
        if !producers.contains_key(&self.log) {
            if producers.len() >= PRODUCERS_MAX
                && let Some((_, first)) = producers.pop_first()
            {
                first.close().await.ok(); // Each record has its own outcome.
            }
            let producer = user.client().producer(&self.log, ProducerConfig::default()).await?;
            producers.insert(self.log.clone(), producer);
        }
        let text: Result<String, _> = serde_json::from_str(self.value.get());
        let value = text.as_deref().unwrap_or(self.value.get());
        let is_null = text.is_err() && value == "null";
        let headers = self
            .headers
            .iter()
            .map(|Header { name, value }| (name.as_str(), value.as_ref().map(String::as_bytes)));
        let record = Record {
            key: self.key.as_ref().map(String::as_bytes),
            value: (!is_null).then_some(value.as_bytes()),
            headers: &headers.collect::<Vec<_>>(),
            create_time: None,
            partition: self.partition.map(Into::into),
        };
        producers.get_mut(&self.log).ok_or(ClientError::Closed)?.send(record).await
    }
}

/// Appends records in order, and returns the partition and offset of each.
async fn append(
    Connection { user, producers, .. }: &Connection,
    records: &[ProducedRecord],
) -> Result<Vec<Result<Value, Fault>>, Fault> {
    let mut sent = Vec::new();
    for record in records {
        sent.push(record.send(user, &mut *producers.lock().await).await);
    }
    let mut locations = Vec::new();
    for (record, sent) in records.iter().zip(sent) {
        let location = match sent {
            Ok(delivery) => delivery.await,
            Err(error) => Err(error),
        };
        if location.is_err() {
            // The log may have been deleted and recreated, which requires a new producer.
            producers.lock().await.remove(&record.log);
        }
        locations.push(location.map_err(Fault::from).map(
            |location| json!({ "partition": location.partition.get(), "offset": location.offset.get() }),
        ));
    }
    Ok(locations)
}

/// `produce`: appends a record.
pub(super) async fn produce(of: &Connection, params: &RawValue) -> Result<Value, Fault> {
    append(of, &[parameters(params)?]).await?.remove(0)
}

/// `produce.batch`: appends several records. Each has its own outcome.
pub(super) async fn produce_batch(of: &Connection, params: &RawValue) -> Result<Value, Fault> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Batch {
        records: Vec<ProducedRecord>,
    }
    let Batch { records } = parameters(params)?;
    let locations = append(of, &records).await?.into_iter();
    let locations =
        locations.map(|location| location.unwrap_or_else(|fault| json!({ "error": fault.json() })));
    Ok(json!({ "offsets": locations.collect::<Vec<_>>() }))
}

/// `log.create`: creates a log.
pub(super) async fn create(user: &User, params: &RawValue) -> Result<Value, Fault> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Create {
        log: String,
        partitions: Option<u32>,
    }
    let Create { log, partitions } = parameters(params)?;
    let mut config = LogConfig::default();
    config.partitions = partitions.unwrap_or(config.partitions);
    user.client().create_log(&log, config).await?;
    Ok(json!({ "name": log }))
}

/// The position at which a read starts.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum StartPosition {
    /// A value of `pyralog consume --from`.
    Words(String),
    /// One offset for each partition.
    Offsets(Vec<u64>),
}

impl StartPosition {
    /// Returns the start offset of each partition.
    async fn starts(
        &self,
        client: &Client,
        (log, partitions): (&str, &[PartitionId]),
    ) -> Result<Vec<u64>, Fault> {
        let words = match self {
            Self::Offsets(offsets) if offsets.len() == partitions.len() => {
                return Ok(offsets.clone());
            }
            Self::Offsets(offsets) => {
                let text = format!("{} offsets for {} partitions", offsets.len(), partitions.len());
                return Err(Fault::new(-32602, text));
            }
            Self::Words(words) => words,
        };
        let start = match words.parse() {
            Ok(Start::Earliest) => StartFrom::Earliest,
            Ok(Start::Latest) => StartFrom::Latest,
            Ok(Start::Offset(offset)) => StartFrom::Offset(offset.into()),
            Ok(Start::Time(moment)) => {
                StartFrom::Time(Timestamp::new(moment.us(client.now().get())))
            }
            Ok(Start::Last(_)) | Err(_) => {
                let text = format!(
                    "from {words:?}: expected earliest, latest, offset:N, time:T or a list of offsets"
                );
                return Err(Fault::new(-32602, text));
            }
        };
        let mut starts = Vec::new();
        for partition in partitions {
            let found = client.find_offset(log, *partition, start).await?;
            starts.push(found.offset.get());
        }
        Ok(starts)
    }
}

/// Appends up to `room` records of a batch to a JSON list, and returns the next offset.
fn write(batch: &FetchedBatch, room: &mut usize, list: &mut Vec<u8>) -> u64 {
    let mut next = batch.offsets().end.get();
    for record in batch.records() {
        if *room == 0 {
            next = record.offset.get();
            break;
        }
        *room -= 1;
        let headers: Vec<_> = record.headers.iter().collect();
        let shown = OutRecord {
            partition: batch.partition().get(),
            offset: record.offset.get(),
            id: record.scarab(),
            time_us: record.create_time.get(),
            key: record.key,
            value: record.value,
            headers: &headers,
        };
        if !list.is_empty() {
            list.push(b',');
        }
        write_record(&shown, JsonValue::Text, list);
    }
    next
}

/// Returns a list of records as a JSON array.
fn listed(list: Vec<u8>) -> String {
    format!("[{}]", String::from_utf8(list).expect("records are written as JSON"))
}

/// The read position in a log.
struct LogReader<'a> {
    client: &'a Client,
    log: &'a str,
    partitions: Vec<PartitionId>,
    /// The next offset of each partition.
    next: Vec<u64>,
}

impl<'a> LogReader<'a> {
    /// Resolves a start position in all partitions of a log, or only in the requested one.
    async fn begin(
        user: &'a User,
        log: &'a str,
        only: Option<u32>,
        from: &StartPosition,
    ) -> Result<Self, Fault> {
        let client = user.client();
        let all = client.metadata(log).await?.config.partitions;
        // The log server would refuse only the first fetch, when a subscription has begun already.
        user.rights.require(Permission::Read, Scope::Log, log).map_err(ClientError::Server)?;
        let partitions = only.map_or(0..all, |only| only..only.saturating_add(1));
        let partitions: Vec<_> = partitions.map(PartitionId::new).collect();
        let next = from.starts(client, (log, &partitions)).await?;
        Ok(Self { client, log, partitions, next })
    }

    async fn consumer(&self, stop: Stop) -> Result<Consumer, ClientError> {
        let starts = self.partitions.iter().copied().zip(&self.next);
        let starts = starts.map(|(partition, next)| (partition, StartFrom::Offset((*next).into())));
        let partitions = self.partitions.clone();
        let config = ConsumerConfig { stop, partitions, ..ConsumerConfig::default() };
        self.client.consumer_at(self.log, starts, config).await
    }

    /// Adds records to a list, at most `room`.
    fn take(&mut self, batch: &FetchedBatch, room: &mut usize, list: &mut Vec<u8>) {
        let end = write(batch, room, list);
        let of_batch = self.partitions.iter().position(|partition| *partition == batch.partition());
        if let Some(at) = of_batch {
            self.next[at] = end;
        }
    }
}

/// `consume`: reads records from a start position.
pub(super) async fn consume(user: &User, params: &RawValue) -> Result<String, Fault> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields)]
    struct Consume {
        log: String,
        #[serde(default = "earliest")]
        from: StartPosition,
        partition: Option<u32>,
        max_records: Option<usize>,
        #[serde(default)]
        wait_ms: u64,
    }
    fn earliest() -> StartPosition {
        StartPosition::Words("earliest".to_owned())
    }
    let Consume { log, from, partition, max_records, wait_ms } = parameters(params)?;
    let mut reader = LogReader::begin(user, &log, partition, &from).await?;
    let (mut room, mut list) = (max_records.unwrap_or(usize::MAX), Vec::new());
    let mut old = reader.consumer(Stop::AtEnd).await?;
    while room > 0
        && list.len() < CONSUME_BYTES
        && let Some(batch) = old.next().await?
    {
        reader.take(&batch, &mut room, &mut list);
    }
    let wait = Duration::from_millis(wait_ms).min(SILENCE_MAX);
    if list.is_empty() && !wait.is_zero() {
        let mut new = reader.consumer(Stop::Never).await?;
        if let Ok(batch) = timeout(wait, new.next()).await
            && let Some(batch) = batch?
        {
            reader.take(&batch, &mut room, &mut list);
        }
    }
    Ok(format!("{{\"records\":{},\"next\":{:?}}}", listed(list), reader.next))
}

/// The parameters of `subscribe.events`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EventParams {
    topics: Vec<String>,
    from: Option<StartPosition>,
    credit: Option<usize>,
}

/// `subscribe.events`: sends the records of logs as they arrive.
pub(super) async fn subscribe(
    user: &User,
    sender: &StreamSender,
    EventParams { topics, from, credit }: EventParams,
) -> Result<(), Fault> {
    let from = from.unwrap_or_else(|| StartPosition::Words("latest".to_owned()));
    let mut consumers = Vec::new();
    for topic in &topics {
        let reader = LogReader::begin(user, topic, None, &from).await?;
        let consumer = reader.consumer(Stop::Never).await?;
        let batches = stream::unfold(consumer, async |mut consumer| {
            let batch = consumer.next().await.transpose()?;
            Some((batch, consumer))
        });
        consumers.push(batches.map(move |batch| (topic, batch)).boxed());
    }
    sender.begin(credit, json!({ "subscriptionId": sender.number, "topics": topics })).await;
    let mut batches = stream::select_all(consumers);
    let sent = async {
        while let Some((topic, batch)) = batches.next().await {
            let (mut room, mut list) = (usize::MAX, Vec::new());
            write(&batch?, &mut room, &mut list);
            let (number, topic, events) = (sender.number, json!(topic), listed(list));
            let params =
                format!("{{\"subscriptionId\":{number},\"topic\":{topic},\"events\":{events}}}");
            sender.send("notification", &params).await;
        }
        Ok::<_, Fault>(())
    };
    let fault = tokio::select! {
        sent = sent => sent.err(),
        failure = user.revoked() => Some(failure.into()),
    };
    sender.end(fault).await
}

/// The parameters of `subscribe.metrics`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MetricsParams {
    interval: Option<u64>,
    credit: Option<usize>,
}

/// `subscribe.metrics`: periodically sends the status of the servers.
pub(super) async fn subscribe_metrics(
    user: &User,
    sender: &StreamSender,
    MetricsParams { interval, credit }: MetricsParams,
) -> Result<(), Fault> {
    let pause =
        Duration::from_millis(interval.unwrap_or(1000)).clamp(METRICS_PAUSE_MIN, SILENCE_MAX);
    user.rights.require(Permission::Read, Scope::Server, "").map_err(ClientError::Server)?;
    sender.begin(credit, json!({ "subscriptionId": sender.number })).await;
    loop {
        match async { status_json(&user.again().await?).await }.await {
            Ok(status) => {
                let params = json!({ "subscriptionId": sender.number, "status": status });
                sender.send("metrics.update", &params.to_string()).await;
            }
            Err(failure) => return sender.end(Some(failure.into())).await,
        }
        sleep(pause).await;
    }
}
