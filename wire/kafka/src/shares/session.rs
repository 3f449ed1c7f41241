//! The connection's side of `ShareFetch` and `ShareAcknowledge`.
//!
//! The connection looks up the partitions' watermarks, requests offset locks from the coordinator, and reads the
//! records at those offsets. If some records do not fit in the response, the connection releases them back to the
//! coordinator. It also reports the offsets that have no records.
//!
//! A *share session* is the set of partitions that a member reads over this connection. Session epochs are not checked,
//! because franz-go also increments the epoch for acknowledgements that it sends over a second connection. The check is
//! not needed, because the record locks determine which member may acknowledge a record.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, stream};
use pyralog_groups::limits::SHARE_QUEUES_MAX;
use pyralog_groups::shares::{LOCK_MS_DEFAULT, is_name};
use pyralog_wire::message::{FetchFrom, OffsetFound};

use super::{extend, offsets};
use crate::broker::Broker;
use crate::codec::Pieces;
use crate::fetch::read_from;
use crate::limits::{ANSWER_BYTES_MAX, PARTITIONS_AT_ONCE, WAIT_MAX};
use crate::messages::exchange::{Exchange, Exchanged, Extent, Ranges};
use crate::messages::shares::{
    AcknowledgedTopic, AcquiredRecords, ShareAcknowledgePartition, ShareAcknowledgeRequest,
    ShareAcknowledgeResponse, ShareAcknowledgeTopic, ShareFetchPartition, ShareFetchRequest,
    ShareFetchResponse, ShareFetchTopic,
};
use crate::{api, error};

/// The epoch that opens a share session.
const OPEN_SESSION_EPOCH: i32 = 0;
/// The epoch that closes a share session.
const CLOSE_SESSION_EPOCH: i32 = -1;

/// Interval at which the coordinator is polled while other members hold the locks on the records.
const POLL_INTERVAL_MS: i64 = 50;
/// Maximum number of times that one request polls the coordinator. After that, the member gets a response even if it is
/// empty. The limit is needed because the member itself may hold the records that fill the in-flight window, and it
/// cannot acknowledge them while it waits.
const ROUNDS: usize = 4;
/// Size of the first read from a partition. Each further read is twice as large as the previous one, because record
/// sizes are not known in advance.
const READ_BYTES: u32 = 64 << 10;

/// A partition as clients identify it: topic id and partition index.
type TopicIdPartition = (u128, i32);

/// The share session of a member on one connection.
#[derive(Debug, Default)]
pub(crate) struct Session {
    /// The group id and the member id.
    member_key: (String, String),
    partitions: BTreeSet<TopicIdPartition>,
    /// A request counter that rotates which partition is served first.
    fetches: usize,
}

/// A response under construction.
struct Delivery {
    partitions: BTreeMap<TopicIdPartition, ShareFetchPartition>,
    bytes_left: usize,
    lock_ms: i32,
}

/// A batch in Kafka's format, with the fields parsed from its header.
struct Batch {
    bytes: Bytes,
    offsets: Range<u64>,
    has_records: bool,
}

/// Handles `ShareFetch`. Applies the acknowledgements, and responds with records that are locked for the member.
pub(crate) async fn fetch(broker: Broker, request: ShareFetchRequest) -> ShareFetchResponse {
    let epoch = request.share_session_epoch;
    let begun = broker.exchange_for(request.group_id.as_ref(), request.member_id.as_ref());
    let begun = begun.and_then(|member| Ok((broker.session(&request, &member)?, member)));
    let (mut wanted, member) = match begun {
        Ok(begun) => begun,
        Err(error_code) => return ShareFetchResponse { error_code, ..Default::default() },
    };
    if request.is_renew_ack || request.max_records <= 0 {
        wanted.clear();
    }
    let bytes = usize::try_from(request.max_bytes).unwrap_or(0).clamp(1, ANSWER_BYTES_MAX);
    let mut delivery = Delivery::new(&request.topics, bytes);
    let wait_max_ms = i64::try_from(WAIT_MAX.as_millis()).unwrap_or(i64::MAX);
    let wait_ms = i64::from(request.max_wait_ms).clamp(0, wait_max_ms);
    let deadline_ms = broker.host.now_ms() + wait_ms;
    let acknowledged = broker.readable(request.topics, &mut delivery);
    // Opening a session also releases the records that were locked in the previous session, because the new session
    // does not know about them.
    let mut exchange =
        Exchange { acknowledged, ends_session: epoch <= OPEN_SESSION_EPOCH, ..member.clone() };
    for _ in 0..ROUNDS {
        exchange.wanted = broker.extents(&wanted, &mut delivery).await;
        exchange.records_max = request.max_records;
        let answer = broker.exchange(&exchange, &mut delivery).await;
        let mut returned = member.clone();
        for acquired in &answer.acquired {
            broker.deliver(acquired, &mut delivery, &mut returned).await;
        }
        if returned != member {
            // If releasing the records fails, their locks eventually expire.
            broker.exchange(&returned, &mut delivery).await;
        }
        let left_ms = (deadline_ms - broker.host.now_ms()).min(wait_ms);
        if delivery.bytes_left < bytes || exchange.wanted.is_empty() || left_ms <= 0 {
            break;
        }
        if returned.gaps.is_empty() {
            let is_busy = answer.is_busy || exchange.wanted.len() < wanted.len();
            broker
                .wait(
                    &exchange.wanted,
                    if is_busy { left_ms.min(POLL_INTERVAL_MS) } else { left_ms },
                )
                .await;
        }
        exchange = member.clone();
    }
    ShareFetchResponse {
        acquisition_lock_timeout_ms: delivery.lock_ms,
        responses: delivery
            .by_topic(|topic_id, partitions| ShareFetchTopic { topic_id, partitions }),
        ..Default::default()
    }
}

/// Handles `ShareAcknowledge`, and responds once the acknowledgements are durable.
pub(crate) async fn acknowledge(
    broker: Broker,
    request: ShareAcknowledgeRequest,
) -> ShareAcknowledgeResponse {
    let epoch = request.share_session_epoch;
    let member = broker.exchange_for(request.group_id.as_ref(), request.member_id.as_ref());
    let member = match member {
        Ok(member) if epoch > OPEN_SESSION_EPOCH || epoch == CLOSE_SESSION_EPOCH => member,
        refused => {
            let error_code = refused.err().unwrap_or(error::INVALID_SHARE_SESSION_EPOCH);
            return ShareAcknowledgeResponse { error_code, ..Default::default() };
        }
    };
    let mut delivery = Delivery::new(&request.topics, 0);
    let acknowledged = broker.readable(request.topics, &mut delivery);
    let exchange = Exchange { acknowledged, ends_session: epoch == CLOSE_SESSION_EPOCH, ..member };
    broker.exchange(&exchange, &mut delivery).await;
    let told = |partition: ShareFetchPartition| ShareAcknowledgePartition {
        partition_index: partition.partition_index,
        error_code: partition.acknowledge_error_code,
        ..Default::default()
    };
    ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms: delivery.lock_ms,
        responses: delivery.by_topic(|topic_id, partitions| ShareAcknowledgeTopic {
            topic_id,
            partitions: partitions.into_iter().map(told).collect(),
        }),
        ..Default::default()
    }
}

impl Broker {
    /// Creates an empty exchange that only identifies the member.
    fn exchange_for(
        &self,
        group: Option<&String>,
        member: Option<&String>,
    ) -> Result<Exchange, i16> {
        let name = |name: Option<&String>| {
            name.filter(|it| is_name(it)).cloned().ok_or(error::INVALID_REQUEST)
        };
        let broker = self.settings.broker;
        Ok(Exchange { group: name(group)?, member: name(member)?, broker, ..Default::default() })
    }

    /// Keeps the acknowledgements for topics that the client may read, and records an error for the others.
    fn readable(
        &self,
        mut topics: Vec<AcknowledgedTopic>,
        delivery: &mut Delivery,
    ) -> Vec<AcknowledgedTopic> {
        topics.retain(|topic| {
            let Err(code) = self.may_read(topic.topic_id) else { return true };
            for it in topic.partitions.iter().filter(|it| !it.batches.is_empty()) {
                delivery.partition((topic.topic_id, it.partition_index)).acknowledge_error_code =
                    code;
            }
            false
        });
        topics
    }

    /// Opens, updates or closes the share session. Returns its partitions in the order in which to serve them.
    fn session(
        &self,
        request: &ShareFetchRequest,
        member: &Exchange,
    ) -> Result<Vec<TopicIdPartition>, i16> {
        let member_key = (member.group.clone(), member.member.clone());
        let mut session = self.share_session.take();
        match request.share_session_epoch {
            CLOSE_SESSION_EPOCH => return Ok(Vec::new()),
            OPEN_SESSION_EPOCH => session = Session { member_key, ..Default::default() },
            ..CLOSE_SESSION_EPOCH => return Err(error::INVALID_SHARE_SESSION_EPOCH),
            _ if session.member_key != member_key => return Err(error::SHARE_SESSION_NOT_FOUND),
            _ => {}
        }
        session.partitions.extend(named(&request.topics));
        for topic in &request.forgotten_topics_data {
            for partition in &topic.partitions {
                session.partitions.remove(&(topic.topic_id, *partition));
            }
        }
        if session.partitions.len() > SHARE_QUEUES_MAX {
            return Err(error::SHARE_SESSION_LIMIT_REACHED);
        }
        let mut partitions: Vec<TopicIdPartition> = session.partitions.iter().copied().collect();
        session.fetches = (session.fetches + 1) % partitions.len().max(1);
        partitions.rotate_left(session.fetches);
        self.share_session.replace(session);
        Ok(partitions)
    }

    /// Returns the watermarks of the `wanted` partitions. Records an error in `delivery` for each lookup that fails.
    async fn extents(&self, wanted: &[TopicIdPartition], delivery: &mut Delivery) -> Vec<Extent> {
        let extent = async |(topic_id, partition): TopicIdPartition| {
            let log = self.may_read(topic_id)?;
            let number = crate::broker::partition(partition)?.get();
            let found = self.host.find_offset((log, number), FetchFrom::Latest).await;
            let OffsetFound { low, high, .. } =
                found.map_err(|refused| error::of_read(&refused))?;
            let (low, high) = (low.get().cast_signed(), high.get().cast_signed());
            Ok(Extent { topic_id, partition, low, high })
        };
        let found = stream::iter(wanted.iter().copied()).map(extent).buffered(PARTITIONS_AT_ONCE);
        let found: Vec<Result<Extent, i16>> = found.collect().await;
        let found = wanted.iter().zip(found);
        found
            .filter_map(|(named, found)| found.map_err(|code| delivery.fail(*named, code)).ok())
            .collect()
    }

    /// Sends an exchange to the coordinator, and records the acknowledgement results in `delivery`.
    async fn exchange(&self, exchange: &Exchange, delivery: &mut Delivery) -> Exchanged {
        match self.call_coordinator::<Exchanged>(&api::SHARE_FETCH, exchange, &[]).await {
            Ok(answer) if answer.error_code == error::NONE => {
                for refused in &answer.refused {
                    let partition = delivery.partition((refused.topic_id, refused.partition));
                    partition.acknowledge_error_code = refused.error_code;
                }
                delivery.lock_ms = answer.lock_ms;
                answer
            }
            failed => {
                tracing::debug!(?failed, "the request to the share group coordinator failed");
                for topic in &exchange.acknowledged {
                    for it in topic.partitions.iter().filter(|it| !it.batches.is_empty()) {
                        // After `NOT_LEADER`, clients expect the records to be redelivered.
                        delivery
                            .partition((topic.topic_id, it.partition_index))
                            .acknowledge_error_code = error::NOT_LEADER;
                    }
                }
                Exchanged { is_busy: true, ..Default::default() }
            }
        }
    }

    /// Adds the batches that hold the acquired records to the response, as many as fit. Adds the remaining offsets to
    /// `returned`.
    async fn deliver(&self, acquired: &Ranges, delivery: &mut Delivery, returned: &mut Exchange) {
        let Ranges { topic_id, partition, .. } = *acquired;
        let Some(log) = self.log_of_id(topic_id) else { return };
        let each = |it: &AcquiredRecords| {
            offsets(it.first_offset, it.last_offset).zip(std::iter::repeat(it.delivery_count))
        };
        let mut left: VecDeque<(u64, i16)> = acquired.offsets.iter().flat_map(each).collect();
        let (mut records, mut sent, mut gaps, mut bytes_max) =
            (Vec::new(), Vec::new(), Vec::new(), READ_BYTES);
        while let Some(&(from, _)) = left.front().filter(|_| delivery.bytes_left > 0) {
            let data = read_from(self, (log, partition), from.cast_signed(), bytes_max, 0).await;
            let (count, mut rest) = (left.len(), data.records.joined());
            while let Some(&(next, _)) = left.front().filter(|_| delivery.bytes_left > 0)
                && let Some(batch) = Batch::take(&mut rest)
            {
                // Report the whole offset gap, not only the part that the member has acquired, so that the queue skips
                // a long gap in one step.
                let gap_end =
                    if batch.has_records { batch.offsets.start } else { batch.offsets.end };
                if next < gap_end {
                    let (first_offset, last_offset) =
                        (next.cast_signed(), gap_end.cast_signed() - 1);
                    gaps.push(AcquiredRecords { first_offset, last_offset, delivery_count: 0 });
                    left.drain(..left.partition_point(|(offset, _)| *offset < gap_end));
                }
                let within = left.partition_point(|(offset, _)| *offset < batch.offsets.end);
                if within > 0 {
                    left.drain(..within)
                        .for_each(|(offset, count)| extend(&mut sent, offset, count));
                    delivery.bytes_left = delivery.bytes_left.saturating_sub(batch.bytes.len());
                    records.push(batch.bytes);
                }
            }
            if left.len() == count {
                // `OFFSET_OUT_OF_RANGE` is not reported to the member: it means that retention has deleted the records.
                // The coordinator learns of the deletion from the next request.
                if sent.is_empty()
                    && !matches!(data.error_code, error::NONE | error::OFFSET_OUT_OF_RANGE)
                {
                    delivery.fail((topic_id, partition), data.error_code);
                }
                break;
            }
            bytes_max = bytes_max
                .saturating_mul(2)
                .min(u32::try_from(delivery.bytes_left).unwrap_or(u32::MAX));
        }
        let mut unsent = Vec::new();
        for (offset, _) in left {
            extend(&mut unsent, offset, 0);
        }
        let ranges = |ranges: Vec<_>| {
            (!ranges.is_empty()).then_some(Ranges { topic_id, partition, offsets: ranges })
        };
        returned.unsent.extend(ranges(unsent));
        returned.gaps.extend(ranges(gaps));
        if !sent.is_empty() {
            let answer = delivery.partition((topic_id, partition));
            answer.error_code = error::NONE;
            (answer.records, answer.acquired_records) = (Pieces(records), sent);
        }
    }

    /// Waits up to `wait_ms` for one of the partitions to grow.
    async fn wait(&self, extents: &[Extent], wait_ms: i64) {
        let wait_ms = u32::try_from(wait_ms).unwrap_or(0);
        let grown = extents.iter().filter_map(|it| {
            Some(read_from(self, (self.log_of_id(it.topic_id)?, it.partition), it.high, 1, wait_ms))
        });
        grown.collect::<FuturesUnordered<_>>().next().await;
    }
}

impl Delivery {
    /// Creates a response with an entry for every partition in `topics`, because clients expect a result for each.
    fn new(topics: &[AcknowledgedTopic], bytes_left: usize) -> Self {
        let mut delivery =
            Self { partitions: BTreeMap::new(), bytes_left, lock_ms: LOCK_MS_DEFAULT };
        for named in named(topics) {
            delivery.partition(named);
        }
        delivery
    }

    fn partition(&mut self, named: TopicIdPartition) -> &mut ShareFetchPartition {
        let new = || ShareFetchPartition { partition_index: named.1, ..Default::default() };
        self.partitions.entry(named).or_insert_with(new)
    }

    fn fail(&mut self, named: TopicIdPartition, code: i16) {
        self.partition(named).error_code = match code {
            error::UNKNOWN_TOPIC_ID
            | error::UNKNOWN_TOPIC_OR_PARTITION
            | error::TOPIC_AUTHORIZATION_FAILED
            | error::CORRUPT_MESSAGE => code,
            // Java's client treats most other codes as a bug.
            _ => error::STORAGE_ERROR,
        };
    }

    fn by_topic<T>(self, topic: impl Fn(u128, Vec<ShareFetchPartition>) -> T) -> Vec<T> {
        let mut topics: BTreeMap<u128, Vec<_>> = BTreeMap::new();
        for ((topic_id, _), partition) in self.partitions {
            topics.entry(topic_id).or_default().push(partition);
        }
        topics.into_iter().map(|(topic_id, partitions)| topic(topic_id, partitions)).collect()
    }
}

impl Batch {
    /// Splits off the first batch, if it is complete.
    fn take(batches: &mut Bytes) -> Option<Self> {
        const CONTROL: u8 = 32;
        let header: [u8; 61] = *batches.first_chunk()?;
        let number = |at: usize| header[at..].first_chunk().copied().map(u32::from_be_bytes);
        let first = u64::from_be_bytes(*header.first_chunk()?);
        let len = usize::try_from(number(8)?).ok()? + 12;
        Some(Self {
            offsets: first..first + u64::from(number(23)?) + 1,
            has_records: number(57)? > 0 && header[22] & CONTROL == 0,
            bytes: (len <= batches.len()).then(|| batches.split_to(len))?,
        })
    }
}

fn named(topics: &[AcknowledgedTopic]) -> impl Iterator<Item = TopicIdPartition> {
    topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|it| (topic.topic_id, it.partition_index)))
}
