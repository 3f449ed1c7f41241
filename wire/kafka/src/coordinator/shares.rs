//! The requests for the share group coordinator.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use pyralog_formats::ids::LogId;
use pyralog_groups::PartitionKey;
use pyralog_groups::membership::Groups;
use pyralog_groups::shares::{self, Acknowledgement, Disposition, Shares};
use pyralog_wire::message::LogRoute;

use crate::api::RequestHead;
use crate::broker::Broker;
use crate::codec::{Field, Malformed};
use crate::error::{self, to_error_fields};
use crate::messages::admin::AlterConfigsResourceResponse;
use crate::messages::exchange::{ChangeSettings, Exchange, Exchanged, Ranges, Refused};
use crate::messages::shares::{
    AcknowledgementBatch, AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse,
    AlterShareTopic, AlteredSharePartition, AlteredShareTopic, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DeletedShareTopic,
};
use crate::shares::{extend, offsets};

/// New start offsets. `None` deletes the offset of a partition.
type StartOffsets = Vec<(PartitionKey, Option<u64>)>;

impl Broker {
    /// Executes a share group request and returns the response frame. `now` is the monotonic time.
    ///
    /// # Errors
    /// Fails if the frame is malformed or is not a share group request.
    pub fn handle_share_request<'a>(
        &'a self,
        shares: &'a Shares,
        frame: Bytes,
        members: &'a RefCell<Groups>,
        now: Duration,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, Malformed>> {
        Box::pin(async move {
            let (head, mut reader) = RequestHead::read(frame)?;
            let fields = |outcome: Result<(), _>| to_error_fields(outcome.map_err(error::refusal));
            let (mut starts, throttle_time_ms) = (StartOffsets::new(), 0);
            Ok(match head.api.key {
                _ if !head.is_supported_version() => {
                    return Err(Malformed("unsupported API version"));
                }
                44 => {
                    let ChangeSettings { group, wanted, validate_only } = Field::read(&mut reader)?;
                    let changes = wanted.into_iter().map(|it| (it.name, it.value));
                    let (error_code, error_message) =
                        fields(shares.change_settings(&group, changes, validate_only).await);
                    head.encode_response(&AlterConfigsResourceResponse {
                        error_code,
                        error_message,
                        ..Default::default()
                    })
                }
                78 => {
                    let request = self.decode_exchange(Field::read(&mut reader)?);
                    head.encode_response(&match shares.exchange(&request, members, now).await {
                        Ok(answer) => self.encode_exchanged(answer),
                        Err(error) => {
                            Exchanged { error_code: error::code(error), ..Default::default() }
                        }
                    })
                }
                91 => {
                    let AlterShareGroupOffsetsRequest { group_id, topics } =
                        Field::read(&mut reader)?;
                    let mut responses = Vec::new();
                    for topic in topics {
                        responses.push(self.add_starts(topic, &mut starts).await);
                    }
                    let (error_code, error_message) =
                        fields(shares.reset(&group_id, starts, members).await);
                    responses.retain(|_| error_code == error::NONE);
                    head.encode_response(&AlterShareGroupOffsetsResponse {
                        throttle_time_ms,
                        error_code,
                        error_message,
                        responses,
                    })
                }
                92 => {
                    let DeleteShareGroupOffsetsRequest { group_id, topics } =
                        Field::read(&mut reader)?;
                    let mut responses = Vec::new();
                    for name in topics.into_iter().map(|it| it.topic_name).collect::<BTreeSet<_>>()
                    {
                        responses.push(self.add_deletions(name, &mut starts).await);
                    }
                    let (error_code, error_message) =
                        fields(shares.reset(&group_id, starts, members).await);
                    responses.retain(|_| error_code == error::NONE);
                    head.encode_response(&DeleteShareGroupOffsetsResponse {
                        throttle_time_ms,
                        error_code,
                        error_message,
                        responses,
                    })
                }
                _ => return Err(Malformed("not a share group request")),
            })
        })
    }

    /// Adds the deletion of all start offsets of a topic to `starts`, and returns the topic's part of the response.
    async fn add_deletions(
        &self,
        topic_name: String,
        starts: &mut StartOffsets,
    ) -> DeletedShareTopic {
        let (topic_id, error_code) = match self.route(&topic_name).await {
            Ok(log) => {
                starts.extend((0..log.config.partitions).map(|it| ((log.id, it), None)));
                (self.topic_id(log.id), error::NONE)
            }
            Err(code) => (0, code),
        };
        DeletedShareTopic { topic_name, topic_id, error_code, error_message: None }
    }

    /// Adds the valid start offsets of a topic to `starts`, and returns the topic's part of the response.
    async fn add_starts(
        &self,
        topic: AlterShareTopic,
        starts: &mut StartOffsets,
    ) -> AlteredShareTopic {
        let log = self.route(&topic.topic_name).await;
        let partitions = topic.partitions.iter().map(|it| {
            let (partition_index, number) =
                (it.partition_index, it.partition_index.cast_unsigned());
            let error_code = match (&log, u64::try_from(it.start_offset)) {
                (Err(code), _) => *code,
                (Ok(log), _) if number >= log.config.partitions => {
                    error::UNKNOWN_TOPIC_OR_PARTITION
                }
                (Ok(_), Err(_negative)) => error::INVALID_REQUEST,
                (Ok(log), Ok(start)) => {
                    starts.push(((log.id, number), Some(start)));
                    error::NONE
                }
            };
            AlteredSharePartition { partition_index, error_code, error_message: None }
        });
        let partitions = partitions.collect();
        let topic_id = log.map_or(0, |log| self.topic_id(log.id));
        AlteredShareTopic { topic_name: topic.topic_name, topic_id, partitions }
    }

    async fn route(&self, topic: &str) -> Result<LogRoute, i16> {
        let logs = self.logs(vec![topic.to_owned()]).await;
        logs.map_err(|refused| error::of(&refused))?.pop().ok_or(error::UNKNOWN_TOPIC_OR_PARTITION)
    }

    fn decode_exchange(&self, it: Exchange) -> shares::ShareFetch {
        // A topic id of another cluster, or a negative partition index, maps to a key that has no queue.
        let key = |topic_id, index: i32| {
            (self.log_of_id(topic_id).unwrap_or(LogId::new(u64::MAX)), index.cast_unsigned())
        };
        let ranges = |all: &[Ranges]| {
            let each = all.iter().flat_map(|of| of.offsets.iter().map(move |it| (of, it)));
            each.map(|(of, it)| {
                (key(of.topic_id, of.partition), offsets(it.first_offset, it.last_offset))
            })
            .collect()
        };
        let acknowledged = it.acknowledged.iter().flat_map(|topic| {
            topic.partitions.iter().map(|it| {
                (
                    key(topic.topic_id, it.partition_index),
                    it.batches.iter().map(acknowledgement).collect(),
                )
            })
        });
        let offset = |offset: i64| offset.max(0).unsigned_abs();
        let wanted = it
            .wanted
            .iter()
            .map(|it| (key(it.topic_id, it.partition), offset(it.low)..offset(it.high)));
        shares::ShareFetch {
            acknowledged: acknowledged.collect(),
            gaps: ranges(&it.gaps),
            unsent: ranges(&it.unsent),
            wanted: wanted.collect(),
            group: it.group,
            member: it.member,
            broker: it.broker,
            ends_session: it.ends_session,
            records_max: usize::try_from(it.records_max).unwrap_or(0),
        }
    }

    fn encode_exchanged(&self, it: shares::ShareFetchResponse) -> Exchanged {
        let refused = it.rejected.into_iter().map(|((log, partition), error)| Refused {
            topic_id: self.topic_id(log),
            partition: partition.cast_signed(),
            error_code: error::code(error),
        });
        let acquired = it.acquired.into_iter().map(|((log, partition), records)| {
            let mut offsets = Vec::new();
            for (offset, attempt) in records {
                extend(&mut offsets, offset, attempt.cast_signed());
            }
            Ranges { topic_id: self.topic_id(log), partition: partition.cast_signed(), offsets }
        });
        Exchanged {
            error_code: error::NONE,
            lock_ms: i32::try_from(it.lock.as_millis()).unwrap_or(i32::MAX),
            refused: refused.collect(),
            acquired: acquired.collect(),
            is_busy: it.is_busy,
        }
    }
}

/// Converts an acknowledgement. If it has an unknown type, the result has no dispositions, so the coordinator rejects
/// it.
fn acknowledgement(batch: &AcknowledgementBatch) -> Acknowledgement {
    let dispositions = batch.acknowledge_types.iter().map(|kind| match kind {
        0 | 1 | 3 => Some(Disposition::Done), // These types mean a gap, an accepted record and a rejected record.
        2 => Some(Disposition::Release),
        4 => Some(Disposition::Renew),
        _ => None,
    });
    let dispositions = dispositions.collect::<Option<_>>().unwrap_or_default();
    Acknowledgement { offsets: offsets(batch.first_offset, batch.last_offset), dispositions }
}
