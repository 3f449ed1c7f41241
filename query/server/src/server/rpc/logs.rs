//! The JSON-RPC methods for producer sessions and resumable subscriptions. The client holds all their state.

use std::num::NonZeroU64;

use pyralog_client::{
    AppendNumber, ClientError, Consumer, Offset, Permission, PinnedLog, Scope, StartFrom, Timestamp,
};
use pyralog_http::start::Start;
use serde::Deserialize;
use serde_json::{Value, json};

use super::binary::{self, Attachments, NewRecord};
use super::encoding::{Base64, Digits, encode_block, encode_records};
use super::fault::{Fault, FaultKind};
use super::stream::StreamSender;
use crate::limits::SEND_RECORDS_MAX;
use crate::server::user::User;

/// The parameters of `log.describe`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DescribeParams {
    log: String,
}

/// `log.describe`: returns what a producer needs to know about a log.
pub(super) async fn describe(user: &User, params: DescribeParams) -> Result<Value, Fault> {
    let log = user.client().pin_log(&params.log, None).await?;
    Ok(json!({ "logId": log.id(), "partitions": log.partitions() }))
}

/// The parameters of `producer.send`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct SendParams {
    log: String,
    log_id: String,
    partitions: u32,
    session: Digits,
    sequence: Digits,
    #[serde(default)]
    records: Vec<ProducedRecord>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ProducedRecord {
    key: Option<Base64>,
    value: Option<Base64>,
    headers: Option<Vec<ProducedHeader>>,
    partition: Option<u32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ProducedHeader {
    name: String,
    value: Option<Base64>,
}

impl ProducedRecord {
    fn borrowed(&self) -> NewRecord<'_> {
        let headers = self.headers.iter().flatten().map(|it| (&*it.name, bytes(it.value.as_ref())));
        NewRecord {
            partition: self.partition,
            key: bytes(self.key.as_ref()),
            value: bytes(self.value.as_ref()),
            headers: headers.collect(),
        }
    }
}

fn bytes(field: Option<&Base64>) -> Option<&[u8]> {
    field.map(|it| &it.0[..])
}

/// `producer.send`: appends the records of a numbered request, unless an earlier attempt has appended them.
pub(super) async fn send(
    user: &User,
    params: SendParams,
    attachments: Option<Attachments>,
) -> Result<Value, Fault> {
    let SendParams { log, log_id, partitions, session, sequence, records } = params;
    let session = NonZeroU64::new(session.0).filter(|it| i64::try_from(it.get()).is_ok());
    let session = session.ok_or_else(|| Fault::invalid("session must be from 1 to 2^63 - 1"))?;
    let records = match &attachments {
        None => records.iter().map(ProducedRecord::borrowed).collect(),
        Some(it) if records.is_empty() => {
            binary::decode_records(&it.of_request, SEND_RECORDS_MAX + 1)?
        }
        Some(_) => return Err(Fault::invalid("a binary request has its records after its text")),
    };
    if !(1..=SEND_RECORDS_MAX).contains(&records.len()) {
        return Err(Fault::invalid(format!("a request must have 1 to {SEND_RECORDS_MAX} records")));
    }
    user.rights.require(Permission::Write, Scope::Log, &log).map_err(ClientError::Server)?;
    let log = user.client().pin_log(&log, Some(&log_id)).await;
    let log = log.map_err(|error| Fault::from(error).idempotent())?;
    let records: Vec<_> = records.iter().map(NewRecord::as_record).collect();
    let sequence = sequence.0;
    let appended = log.append(AppendNumber { session, sequence, partitions }, &records).await;
    let locations = appended.map_err(|failure| {
        let is_temporary = failure.error.is_retryable();
        match Fault::from(failure.error) {
            fault if is_temporary => fault.with_kind(FaultKind::Unavailable),
            fault if failure.maybe_appended => fault.with_kind(FaultKind::UnknownOutcome),
            fault => fault,
        }
    })?;
    if let Some(attachments) = &attachments {
        let mut bytes = Vec::new();
        for (partition, offset) in locations {
            binary::put_location(&mut bytes, partition, offset);
        }
        attachments.respond(bytes);
        return Ok(json!({ "partitions": log.partitions() }));
    }
    let locations = locations.into_iter().map(
        |(partition, offset)| json!({ "partition": partition.get(), "offset": Digits(offset.get()) }),
    );
    Ok(json!({ "locations": locations.collect::<Value>(), "partitions": log.partitions() }))
}

/// The parameters of `log.subscribe`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct SubscribeParams {
    log: String,
    log_id: Option<String>,
    from: Option<SubscriptionStart>,
    credit: Option<usize>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "earliest, latest, time:T or a list of offsets as strings")]
enum SubscriptionStart {
    Words(String),
    Positions(Vec<Digits>),
}

/// Returns the start offset of each partition.
async fn start_offsets(
    user: &User,
    log: &PinnedLog,
    from: Option<SubscriptionStart>,
) -> Result<Vec<Offset>, Fault> {
    let start = match from {
        None => StartFrom::Latest,
        Some(SubscriptionStart::Positions(positions)) => {
            let mut offsets: Vec<_> = positions.iter().map(|it| Offset::new(it.0)).collect();
            offsets.resize(offsets.len().max(log.partitions() as usize), Offset::ZERO);
            return Ok(offsets);
        }
        Some(SubscriptionStart::Words(words)) => match words.parse() {
            Ok(Start::Earliest) => StartFrom::Earliest,
            Ok(Start::Latest) => StartFrom::Latest,
            Ok(Start::Time(moment)) => {
                StartFrom::Time(Timestamp::new(moment.us(user.client().now().get())))
            }
            _ => return Err(Fault::invalid("from must be earliest, latest, time:T or a list")),
        },
    };
    Ok(log.offsets(start).await?)
}

/// `log.subscribe`: sends the records of a log, each notification with the position after it.
pub(super) async fn subscribe(
    user: &User,
    sender: &StreamSender,
    SubscribeParams { log, log_id, from, credit }: SubscribeParams,
    is_binary: bool,
) -> Result<(), Fault> {
    // The log server would refuse only the first fetch, when the subscription has begun already.
    user.rights.require(Permission::Read, Scope::Log, &log).map_err(ClientError::Server)?;
    let log = user.client().pin_log(&log, log_id.as_deref()).await?;
    let offsets = start_offsets(user, &log, from).await?;
    let consumer = log.consumer(&offsets).await?;
    let positions: Vec<_> = offsets.iter().map(|offset| Digits(offset.get())).collect();
    let result = json!({ "streamId": sender.number, "logId": log.id(), "positions": positions });
    sender.begin(credit, result).await;
    let fault = tokio::select! {
        sent = forward(consumer, sender, is_binary) => sent.err().map(|error| Fault::from(error).idempotent()),
        failure = user.revoked() => Some(failure.into()),
    };
    sender.end(fault).await
}

async fn forward(
    mut consumer: Consumer,
    sender: &StreamSender,
    is_binary: bool,
) -> Result<(), ClientError> {
    while let Some(batch) = consumer.next().await? {
        let (number, partition) = (sender.number, batch.partition().get());
        let mut rest = batch.records().peekable();
        while rest.peek().is_some() {
            if is_binary {
                sender.send_bytes(&encode_block(&batch, &mut rest, usize::MAX).0).await;
                continue;
            }
            let (records, next) = encode_records(&batch, &mut rest, usize::MAX);
            let params = format!(
                r#"{{"streamId":{number},"partition":{partition},"next":"{next}","records":{records}}}"#
            );
            sender.send("stream.records", &params).await;
        }
    }
    Ok(())
}
