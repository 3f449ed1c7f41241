//! The adapter that runs the shared SDK scenarios with the Rust client. See `wire/sdk/scenarios/README.md`.

mod queries;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pyralog_client::blocking::{Client, Consumer, GroupConsumer, Producer};
use pyralog_client::receipts::{self, Document};
use pyralog_client::{
    ClientConfig, ClientError, ConsumerConfig, CounterConfig, ErrorCode, FetchedBatch, LogConfig,
    PartitionId, ProducerConfig, PublicKey, Record, Security, StartFrom,
};
use serde::Deserialize;
use serde_json::{Value, json};

use queries::QueryClient;

/// The time for which `poll` waits.
const POLL_WAIT: Duration = Duration::from_millis(200);

/// The `error` of a response.
struct AdapterError(Value);

impl From<ClientError> for AdapterError {
    fn from(error: ClientError) -> Self {
        use {ClientError as Error, ErrorCode as Code};
        let kind = match (&error, error.code()) {
            _ if error.is_outcome_unknown() => "unknownOutcome",
            (Error::UnknownLog { .. }, _) | (_, Some(Code::UnknownCounter)) => "notFound",
            (Error::Config { .. } | Error::Name(_) | Error::Partition { .. }, _) => "invalid",
            (_, Some(Code::LogExists)) => "exists",
            (_, Some(Code::MemberFenced)) => "fenced",
            (_, Some(Code::LoginFailed | Code::Denied)) => "access",
            _ if error.is_retryable() => "unavailable",
            _ => "failed",
        };
        Self(json!({ "kind": kind, "message": error.to_string() }))
    }
}

/// The members of a request that the native client needs.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Request {
    op: String,
    client: String,
    name: String,
    log: String,
    group: String,
    counter: String,
    count: u32,
    partitions: u32,
    servers: Vec<String>,
    urls: Vec<String>,
    user: String,
    password: String,
    token: Option<String>,
    records: Vec<Value>,
    from: Value,
    content: Value,
    file: String,
    note: String,
    receipt: String,
    key: String,
}

/// A consumer, with the records that `read` has not returned yet and the positions before them.
struct Subscription {
    consumer: Consumer,
    unread: VecDeque<(usize, u64, Value)>,
    positions: Vec<u64>,
}

/// The objects of one client.
struct Adapter {
    client: Client,
    queries: QueryClient,
    producers: BTreeMap<String, Producer>,
    subscriptions: BTreeMap<String, Subscription>,
    members: BTreeMap<String, GroupConsumer>,
}

impl Adapter {
    fn connect(request: Request) -> Result<Self, AdapterError> {
        let Request { servers, urls, user, password, token, .. } = request;
        let (security, authorization) = match token {
            Some(token) => (Security::default().with_token(&token)?, format!("Bearer {token}")),
            None => (
                Security::default().with_password(&user, &password),
                format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))),
            ),
        };
        Ok(Self {
            client: Client::connect_with(servers, ClientConfig::default(), security)?,
            queries: QueryClient::new(urls, authorization),
            producers: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            members: BTreeMap::new(),
        })
    }

    fn execute(&mut self, request: Request, members: Value) -> Result<Value, AdapterError> {
        let Request { name, log, counter, count, .. } = &request;
        let (client, member) = (&self.client, self.members.get_mut(name));
        match (&*request.op, member) {
            ("createLog", _) => {
                let config = LogConfig { partitions: request.partitions, ..LogConfig::default() };
                client.create_log(log, config)?;
            }
            ("produce", _) => return Ok(self.produce(log, &request.records)?),
            ("subscribe", _) => self.subscribe(&request)?,
            ("read", _) => return Ok(self.read(name, *count as usize)?),
            ("join", _) => {
                let member =
                    client.group_consumer(&request.group, log, ConsumerConfig::default())?;
                self.members.insert(request.name, member);
            }
            ("poll", Some(member)) => {
                let records = match member.next_timeout(POLL_WAIT) {
                    Err(ClientError::Timeout { .. }) => Vec::new(),
                    batch => records_of(&batch?).into_iter().map(|it| it.2).collect(),
                };
                let partitions: Vec<_> = member.positions().iter().map(|it| it.0.get()).collect();
                return Ok(json!({ "records": records, "partitions": partitions }));
            }
            ("commit", Some(member)) => member.commit()?,
            ("leave", _) => self.members.remove(name).expect("the member has joined").leave()?,
            ("ids", _) => {
                return Ok(client
                    .take_ids(*count)?
                    .iter()
                    .map(|id| id.get().to_string())
                    .collect());
            }
            ("createCounter", _) => _ = client.create_counter(counter, CounterConfig::default())?,
            ("take", _) => {
                return Ok(client.counter_take(counter, *count)?.start.to_string().into());
            }
            ("notarize", _) => return Ok(client.notarize(log, document(&request))?.into()),
            ("verify", _) => {
                let key = PublicKey::parse(&request.key).expect("the key is valid");
                let receipt = receipts::verify(&request.receipt, &document(&request), key)
                    .map_err(|error| {
                        AdapterError(json!({ "kind": "unverified", "message": error.to_string() }))
                    })?;
                let (partition, offset) = (receipt.partition.get(), receipt.offset.to_string());
                return Ok(json!({ "partition": partition, "offset": offset }));
            }
            (op, _) => return self.queries.execute(op, members),
        }
        Ok(Value::Null)
    }

    fn produce(&mut self, log: &str, records: &[Value]) -> Result<Value, ClientError> {
        let producer = match self.producers.entry(log.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(self.client.producer(log, ProducerConfig::default())?)
            }
        };
        let mut deliveries = Vec::new();
        for record in records {
            let headers = record["headers"].as_array().into_iter().flatten();
            let headers: Vec<_> = headers.map(|it| (&it["name"], decode(&it["value"]))).collect();
            let headers =
                headers.iter().map(|it| (it.0.as_str().unwrap_or_default(), it.1.as_deref()));
            let partition = record["partition"].as_u64().and_then(|it| u32::try_from(it).ok());
            deliveries.push(producer.send(Record {
                key: decode(&record["key"]).as_deref(),
                value: decode(&record["value"]).as_deref(),
                headers: &headers.collect::<Vec<_>>(),
                create_time: None,
                partition: partition.map(PartitionId::new),
            })?);
        }
        let locations = deliveries.into_iter().map(|delivery| {
            let stored = delivery.wait()?;
            Ok(json!({ "partition": stored.partition.get(), "offset": stored.offset.to_string() }))
        });
        locations.collect()
    }

    fn subscribe(&mut self, Request { name, log, from, .. }: &Request) -> Result<(), ClientError> {
        let (mut positions, mut starts) = (Vec::new(), Vec::new());
        for partition in 0..self.client.metadata(log)?.config.partitions {
            let start = if from == "latest" { StartFrom::Latest } else { StartFrom::Earliest };
            let offset = match from[partition as usize].as_str() {
                Some(digits) => digits.parse().expect("a position is a number"),
                None => self.client.find_offset(log, partition, start)?.offset.get(),
            };
            positions.push(offset);
            starts.push((PartitionId::new(partition), StartFrom::Offset(offset.into())));
        }
        let consumer = self.client.consumer_at(log, starts, ConsumerConfig::default())?;
        let subscription = Subscription { consumer, unread: VecDeque::new(), positions };
        self.subscriptions.insert(name.clone(), subscription);
        Ok(())
    }

    fn read(&mut self, name: &str, count: usize) -> Result<Value, ClientError> {
        let Subscription { consumer, unread, positions } =
            self.subscriptions.get_mut(name).expect("the subscription exists");
        while unread.len() < count {
            unread.extend(records_of(&consumer.next()?.ok_or(ClientError::Closed)?));
        }
        let mut records = Vec::new();
        for (partition, offset, record) in unread.drain(..count) {
            positions[partition] = offset + 1;
            records.push(record);
        }
        let positions: Vec<_> = positions.iter().map(u64::to_string).collect();
        Ok(json!({ "records": records, "positions": positions }))
    }
}

fn decode(base64: &Value) -> Option<Vec<u8>> {
    base64.as_str().map(|text| STANDARD.decode(text).expect("the harness sends Base64"))
}

fn document(request: &Request) -> Document {
    let content = decode(&request.content).unwrap_or_default();
    let document = Document::read(&content[..]).expect("a slice can be read");
    Document { name: request.file.clone(), note: request.note.clone(), ..document }
}

/// Returns the partition, the offset and the JSON form of each record.
fn records_of(batch: &FetchedBatch) -> Vec<(usize, u64, Value)> {
    let (partition, encode) = (batch.partition().get(), |bytes| STANDARD.encode::<&[u8]>(bytes));
    let records = batch.records().map(|record| {
        let headers = record.headers.iter();
        let headers =
            headers.map(|(name, value)| json!({ "name": name, "value": value.map(encode) }));
        let shown = json!({
            "partition": partition,
            "offset": record.offset.to_string(),
            "key": record.key.map(encode),
            "value": record.value.map(encode),
            "headers": headers.collect::<Value>(),
        });
        (partition as usize, record.offset.get(), shown)
    });
    records.collect()
}

fn main() -> io::Result<()> {
    let mut adapters = BTreeMap::new();
    for line in io::stdin().lines() {
        let members: Value = serde_json::from_str(&line?)?;
        let request = Request::deserialize(&members)?;
        let client = request.client.clone();
        let result = match &*request.op {
            "connect" => {
                Adapter::connect(request).map(|it| adapters.insert(client, it).is_none().into())
            }
            "close" => Ok(adapters.remove(&client).is_some().into()),
            _ => adapters.get_mut(&client).expect("the client exists").execute(request, members),
        };
        match result {
            Ok(result) => println!("{}", json!({ "ok": result })),
            Err(AdapterError(error)) => println!("{}", json!({ "error": error })),
        }
    }
    Ok(())
}
