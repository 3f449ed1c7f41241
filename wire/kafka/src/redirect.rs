//! Handles requests of group members and transactional producers that reach a broker other than their coordinator.
//!
//! If the client can reach the coordinator itself, these requests are not forwarded, because they may be stale. A
//! request may wait in the socket of a paused node while its client continues on another node. If the paused node
//! forwarded the request later, a stale commit would move an offset back, and a stale `EndTxn` would end the next
//! transaction.

use bytes::Bytes;

use crate::api::{self, RequestHead};
use crate::broker::{Broker, Pending, Reply};
use crate::codec::{Field, Malformed};
use crate::coordinator::Destination;
use crate::error;
use crate::messages::InitProducerIdResponse;
use crate::messages::consumer_groups::GroupHeartbeatResponse;
use crate::messages::groups::{
    HeartbeatResponse, JoinGroupResponse, LeaveGroupResponse, OffsetCommitRequest,
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
    SyncGroupResponse,
};
use crate::messages::transactions::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopicResult, TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnResponse,
};

impl Broker {
    /// Passes a request to the coordinator, or responds with a code that makes the client look up the coordinator and
    /// retry.
    pub(crate) fn coordinate_or_redirect(&self, frame: Bytes) -> Pending {
        let broker = self.clone();
        Box::pin(async move {
            if broker.is_for_other_broker(frame.clone()).await {
                return failure(frame, error::NOT_COORDINATOR).unwrap_or(Reply::Close);
            }
            let is_commit = frame.starts_with(&api::OFFSET_COMMIT.key.to_be_bytes());
            let client = if is_commit || Destination::of(&frame) == Destination::Transactions {
                &broker.connection.0
            } else {
                broker.settings.client.as_bytes()
            };
            let request = [&frame, client].concat();
            match broker.ask_coordinator(request).await {
                Ok(answer) => Reply::Frame(vec![answer]),
                // After `COORDINATOR_NOT_AVAILABLE`, clients treat the outcome as unknown.
                Err(refused) if error::is_transient(&refused) => {
                    failure(frame, error::COORDINATOR_NOT_AVAILABLE).unwrap_or(Reply::Close)
                }
                Err(refused) => {
                    tracing::debug!(%refused, "the coordinator rejected a request");
                    Reply::Close
                }
            }
        })
    }
}

/// Builds the response that fails a whole request with one code.
fn failure(frame: Bytes, error_code: i16) -> Result<Reply, Malformed> {
    let (head, mut reader) = RequestHead::read(frame)?;
    macro_rules! failed {
        ($response:ident) => {
            head.encode_response(&$response { error_code, ..Default::default() })
        };
    }
    macro_rules! failed_commit {
        ($request:ident, $response:ident) => {{
            let topics = $request::read(&mut reader)?.topics.into_iter().map(|topic| {
                let partitions = topic.partitions.iter().map(|it| OffsetCommitResponsePartition {
                    partition_index: it.partition_index,
                    error_code,
                });
                OffsetCommitResponseTopic { partitions: partitions.collect(), name: topic.name }
            });
            head.encode_response(&$response { throttle_time_ms: 0, topics: topics.collect() })
        }};
    }
    let response = match *head.api {
        api::OFFSET_COMMIT => failed_commit!(OffsetCommitRequest, OffsetCommitResponse),
        api::TXN_OFFSET_COMMIT => failed_commit!(TxnOffsetCommitRequest, TxnOffsetCommitResponse),
        api::JOIN_GROUP => failed!(JoinGroupResponse),
        api::SYNC_GROUP => failed!(SyncGroupResponse),
        api::HEARTBEAT => failed!(HeartbeatResponse),
        api::LEAVE_GROUP => failed!(LeaveGroupResponse),
        api::CONSUMER_GROUP_HEARTBEAT | api::SHARE_GROUP_HEARTBEAT => {
            failed!(GroupHeartbeatResponse)
        }
        api::INIT_PRODUCER_ID => failed!(InitProducerIdResponse),
        api::ADD_OFFSETS_TO_TXN | api::END_TXN => failed!(TxnResponse),
        api::ADD_PARTITIONS_TO_TXN => {
            let failed =
                |partition_index| AddPartitionsToTxnPartitionResult { partition_index, error_code };
            let topics = AddPartitionsToTxnRequest::read(&mut reader)?.topics.into_iter();
            let results = topics.map(|topic| AddPartitionsToTxnTopicResult {
                name: topic.name,
                results: topic.partitions.into_iter().map(failed).collect(),
            });
            head.encode_response(&AddPartitionsToTxnResponse {
                throttle_time_ms: 0,
                results: results.collect(),
            })
        }
        _ => return Err(Malformed("not a group member or transaction request")),
    };
    Ok(Reply::Frame(vec![response.into()]))
}
