//! The consumer group requests that any core can serve: finding the coordinator and fetching committed offsets.
//!
//! Committed offsets are stored in the internal offsets log, which `pyralog consume --group` also uses.

mod admin;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use pyralog_formats::ids::LogId;
use pyralog_groups::offsets::Committed;
use pyralog_wire::ErrorReply;
use pyralog_wire::positions::Subject;

use crate::api::RequestHead;
use crate::broker::{Broker, Pending, Reply};
use crate::brokers::BrokerInfo;
use crate::error;
use crate::limits::PARTITIONS_AT_ONCE;
use crate::messages::groups::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse, OffsetFetchResponseGroup,
    OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use crate::messages::{Coordinator, FindCoordinatorRequest, FindCoordinatorResponse};
pub(crate) use admin::{delete, describe, list};

/// The highest supported key type of a [`FindCoordinatorRequest`]. Type 0 is a group id, and type 1 a transactional id.
const TRANSACTION: i8 = 1;

/// Handles `FindCoordinator`. The coordinator of a key is the broker that leads the key's home.
pub(crate) async fn find(
    broker: Broker,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let found = if request.key_type <= TRANSACTION {
        let keys = request.coordinator_keys.iter();
        let keys: Vec<_> = if keys.len() == 0 { vec![&request.key] } else { keys.collect() };
        let text = "no broker is available: try again";
        let found = broker.coordinators(&keys).await;
        found.ok_or((error::COORDINATOR_NOT_AVAILABLE, text.to_owned()))
    } else {
        Err((error::INVALID_REQUEST, "only groups and transactions have a coordinator".to_owned()))
    };
    let (error_code, error_message) = error::to_error_fields(found.clone().map(drop));
    let found = found.unwrap_or_default();
    let coordinator = |(index, key)| {
        let (node_id, host, port) =
            found.get(index).map_or((-1, String::new(), -1), |it: &BrokerInfo| {
                (it.id, it.host.clone(), it.port.into())
            });
        Coordinator { key, node_id, host, port, error_code, error_message: error_message.clone() }
    };
    let Coordinator { node_id, host, port, .. } = coordinator((0, request.key));
    FindCoordinatorResponse {
        throttle_time_ms: 0,
        error_code,
        node_id,
        host,
        port,
        coordinators: request.coordinator_keys.into_iter().enumerate().map(coordinator).collect(),
        error_message,
    }
}

impl Broker {
    /// Returns the broker that coordinates each group or transactional id. If the election of a coordinator takes too long,
    /// falls back to any available broker.
    ///
    /// The fallback exists for librdkafka, which retries when the fallback broker responds with `NOT_COORDINATOR`. If
    /// `FindCoordinator` failed instead, librdkafka's `send_offsets_to_transaction` would block until some connection
    /// changed its state.
    async fn coordinators(&self, keys: &[&String]) -> Option<Vec<BrokerInfo>> {
        let find = async || {
            let placement = self.host.placement().await.map_err(|_refused| None)?;
            let (log, count) = placement.spread.unwrap_or((placement.offsets, 1));
            let all = self.core.leaders(log, count).await;
            let leader =
                |key: &&String| all.get(placement.home_of(key).partition.get() as usize)?.leader;
            let leaders: Vec<_> = keys.iter().map(leader).collect();
            if leaders.contains(&None) { Err(Some(leaders)) } else { Ok(leaders) }
        };
        let leaders = self.host.retry_while_busy(find, Option::is_some).await;
        let leaders = leaders.unwrap_or_else(|known| known.unwrap_or(vec![None; keys.len()]));
        let brokers = self.core.brokers();
        let broker = |leader: Option<i32>| {
            brokers.iter().find(|it| leader.map_or(it.is_available, |id| it.id == id)).cloned()
        };
        leaders.into_iter().map(broker).collect()
    }

    /// Forwards a member's request to the coordinator of its group.
    pub(crate) fn coordinate(&self, frame: Bytes) -> Pending {
        let broker = self.clone();
        Box::pin(async move {
            let frame = [&frame, broker.settings.client.as_bytes()].concat();
            match broker.ask_coordinator(frame).await {
                Ok(answer) => Reply::Frame(vec![answer]),
                Err(refused) => {
                    tracing::debug!(%refused, "the request to the coordinator failed");
                    Reply::Close
                }
            }
        })
    }

    /// Returns a group's committed offsets for the given partitions, or for all partitions if `topics` is `None`.
    async fn committed(
        &self,
        group: &str,
        topics: Option<Vec<OffsetFetchRequestTopic>>,
    ) -> Result<Vec<OffsetFetchResponseTopic>, ErrorReply> {
        let positions = self.host.offsets_log().await?;
        let Some(topics) = topics else { return self.all_committed(group, positions).await };
        let mut found = Vec::new();
        for topic in topics {
            let log = match self.logs(vec![topic.name.clone()]).await {
                Ok(logs) => logs.first().map(|log| log.id).ok_or(error::UNKNOWN_TOPIC_OR_PARTITION),
                Err(refused) if error::is_transient(&refused) => return Err(refused),
                Err(refused) => Err(error::of(&refused)),
            };
            let partitions = stream::iter(topic.partition_indexes).map(|index| async move {
                let none =
                    OffsetFetchResponsePartition { partition_index: index, ..Default::default() };
                let (Ok(log), Ok(number)) = (log, u32::try_from(index)) else {
                    let denied = log.err().filter(|it| *it == error::TOPIC_AUTHORIZATION_FAILED);
                    let error_code = denied.unwrap_or(error::NONE); // As in Kafka, an unknown topic has no offsets.
                    return Ok(OffsetFetchResponsePartition { error_code, ..none });
                };
                // An error for one partition fails the whole group, because clients retry only group-level errors.
                let found =
                    self.internal_host.committed_offset(positions, group, (log, number)).await?;
                Ok::<_, ErrorReply>(
                    found.map_or(none, |committed| response_partition(committed, index)),
                )
            });
            let partitions = partitions.buffered(PARTITIONS_AT_ONCE).try_collect().await?;
            found.push(OffsetFetchResponseTopic { name: topic.name, partitions });
        }
        Ok(found)
    }

    /// Queries the coordinator about an `OffsetFetch`. Returns whether the groups have pending transactional offsets,
    /// and an error code if the member is stale or unknown.
    async fn check_positions(&self, frame: Bytes) -> (bool, i16) {
        match self.coordinate(frame).await {
            Reply::Frame(answer) => match answer.concat()[..] {
                [is_pending, high, low] => (is_pending != 0, i16::from_be_bytes([high, low])),
                _ => (true, error::NONE),
            },
            _ => (true, error::NONE),
        }
    }

    /// Returns all committed offsets of a group.
    async fn all_committed(
        &self,
        group: &str,
        positions: LogId,
    ) -> Result<Vec<OffsetFetchResponseTopic>, ErrorReply> {
        let mut found: Vec<OffsetFetchResponseTopic> = Vec::new();
        let (records, names) = (
            self.internal_host.group_entries(positions, |of| of == group).await?,
            self.names().await?,
        );
        for (key, committed) in records {
            let Subject::Position(log, partition) = key.subject else { continue };
            let (Some(name), Some(committed)) = (names.get(&log), committed) else { continue };
            if found.last().is_none_or(|topic| topic.name != *name) {
                let partitions = Vec::new();
                found.push(OffsetFetchResponseTopic { name: name.clone(), partitions });
            }
            let topic = found.last_mut().expect("an element was just added");
            topic.partitions.push(response_partition(committed, partition.get().cast_signed()));
        }
        Ok(found)
    }
}

fn response_partition(committed: Committed, partition_index: i32) -> OffsetFetchResponsePartition {
    OffsetFetchResponsePartition {
        partition_index,
        committed_offset: committed.next.get().cast_signed(),
        metadata: Some(committed.metadata),
        ..Default::default()
    }
}

/// Responds to `OffsetFetch`, or closes the connection if the offsets are temporarily unavailable.
///
/// If the coordinator is unavailable, the broker closes the connection instead of sending `COORDINATOR_NOT_AVAILABLE`.
/// librdkafka retries this request after a lost connection, but not after that error code. Without a retry, the
/// consumer would stay in the group and never read its partitions.
pub(crate) async fn fetch_offsets(
    broker: Broker,
    head: RequestHead,
    request: OffsetFetchRequest,
    frame: Bytes,
) -> Reply {
    let response = positions(broker, request, frame).await;
    let mut codes = response.groups.iter().map(|it| it.error_code).chain([response.error_code]);
    if codes.any(|code| code == error::COORDINATOR_NOT_AVAILABLE) {
        return Reply::Close;
    }
    Reply::Frame(head.encode_response_buffers(&response))
}

/// Returns the committed offsets of groups.
async fn positions(
    broker: Broker,
    request: OffsetFetchRequest,
    frame: Bytes,
) -> OffsetFetchResponse {
    let mut answer = OffsetFetchResponse::default();
    // Check for pending transactional offsets before reading the committed offsets. A transaction that commits between
    // the two steps then has its offsets included in the response.
    let is_member = request.groups.iter().any(|group| group.member_id.is_some());
    let (is_pending, refused) = if request.require_stable || is_member {
        broker.check_positions(frame).await
    } else {
        (false, error::NONE)
    };
    let is_pending = is_pending && request.require_stable;
    if request.groups.is_empty() {
        match broker.committed(&request.group_id, request.topics.clone()).await {
            Ok(topics) => answer.topics = topics,
            Err(refused) => {
                answer.error_code = error::of_coordinator(&refused);
                // Version 1 has error codes only per partition.
                let failed = |partition_index| OffsetFetchResponsePartition {
                    partition_index,
                    error_code: answer.error_code,
                    ..Default::default()
                };
                let topics =
                    request.topics.into_iter().flatten().map(|it| OffsetFetchResponseTopic {
                        name: it.name,
                        partitions: it.partition_indexes.into_iter().map(failed).collect(),
                    });
                answer.topics = topics.collect();
            }
        }
    }
    for group in request.groups {
        let found = if refused == error::NONE {
            let committed = broker.committed(&group.group_id, group.topics).await;
            committed.map_err(|refused| error::of_coordinator(&refused))
        } else {
            Err(refused)
        };
        let error_code = found.as_ref().err().copied().unwrap_or(error::NONE);
        let topics = found.unwrap_or_default();
        answer.groups.push(OffsetFetchResponseGroup {
            group_id: group.group_id,
            topics,
            error_code,
        });
    }
    if is_pending {
        // A pending transaction is about to commit newer offsets. A member that started at the current offsets would
        // reread records that the transaction has already consumed.
        let topics = answer.groups.iter_mut().flat_map(|group| &mut group.topics);
        for topic in topics.chain(&mut answer.topics) {
            for partition in &mut topic.partitions {
                partition.error_code = error::UNSTABLE_OFFSET_COMMIT;
            }
        }
    }
    answer
}
