//! Serves the request versions that a coordinator does not read.
//!
//! Requests travel to the coordinator unchanged, and the coordinator may run the previous release during a rolling
//! upgrade. The broker therefore translates a newer request into requests of the API's
//! [internal version](crate::api::Api::internal). These requests are authorized like the client's own.

use std::collections::{BTreeMap, BTreeSet};

use pyralog_groups::membership::Pattern;
use pyralog_groups::transactions::Stage;

use crate::api::{self, Api, RequestHead};
use crate::broker::{Broker, Pending, Reply};
use crate::codec::{Field, Malformed, Reader};
use crate::error;
use crate::messages::groups::{
    OffsetCommitRequest, OffsetCommitRequestTopic, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic, OffsetFetchRequest,
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchResponse,
    OffsetFetchResponsePartition,
};
use crate::messages::transactions::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, AddPartitionsToTxnTopicResult, DescribeTransactionsRequest,
    DescribeTransactionsResponse, DescribedTransaction, EndTxnRequest, ListTransactionsRequest,
    ListTransactionsResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
    TxnOffsetCommitTopic, TxnResponse, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use crate::messages::translated::{
    AddToTransaction, AddToTransactionResult, AddToTransactionsRequest, AddToTransactionsResponse,
    CommitByIdRequest, CommitByIdResponse, CommitByIdResult, EndTxnResponse,
    OffsetsByIdGroupResult, OffsetsByIdRequest, OffsetsByIdResponse, OffsetsByIdTopicResult,
    TxnCommitByIdRequest,
};
use crate::messages::{InitProducerIdRequest, InitProducerIdResponse};

/// Returns whether a request must be translated. The handlers of the two excluded APIs build their own requests to the
/// coordinator.
pub(crate) fn is_translated(head: RequestHead) -> bool {
    head.version > head.api.internal
        && !matches!(*head.api, api::DESCRIBE_GROUPS | api::DELETE_GROUPS)
}

/// Starts handling a request for which [`is_translated`] holds.
pub(crate) fn translate(
    broker: &Broker,
    head: RequestHead,
    reader: Reader,
) -> Result<Pending, Malformed> {
    match *head.api {
        api::OFFSET_COMMIT => broker.respond_or_close(head, reader, commit),
        api::OFFSET_FETCH => broker.respond_or_close(head, reader, committed_offsets),
        api::ADD_PARTITIONS_TO_TXN => broker.respond_or_close(head, reader, add_partitions),
        api::TXN_OFFSET_COMMIT if head.version == 5 => {
            broker.respond_or_close(head, reader, add_and_commit)
        }
        api::TXN_OFFSET_COMMIT => broker.respond_or_close(head, reader, add_and_commit_by_id),
        api::END_TXN => broker.respond_or_close(head, reader, end_transaction),
        api::LIST_TRANSACTIONS => broker.respond_or_close(head, reader, list_transactions),
        api::WRITE_TXN_MARKERS => broker.respond_or_close(head, reader, write_markers),
        _ => Err(Malformed("unsupported API version")),
    }
}

impl Broker {
    /// Executes a request as if the client had sent it. Returns `None` if the connection must be closed.
    async fn execute<A: Field>(&self, api: &'static Api, request: &impl Field) -> Option<A> {
        let (head, frame) = RequestHead::encode_internal_request(api, request);
        let frame = bytes::Bytes::from(frame);
        let (_, reader) = RequestHead::read(frame.clone()).ok()?;
        match Box::pin(self.authorize_and_dispatch(head, reader, frame)).await.ok()?.await {
            Reply::Frame(pieces) => head.decode_response(pieces.concat()).ok(),
            Reply::Nothing | Reply::Close => None,
        }
    }

    async fn describe_transaction(&self, id: &str) -> Option<DescribedTransaction> {
        let request = DescribeTransactionsRequest { transactional_ids: vec![id.to_owned()] };
        let mut response: DescribeTransactionsResponse =
            self.execute(&api::DESCRIBE_TRANSACTIONS, &request).await?;
        response.transaction_states.pop()
    }
}

/// The topics of a request that identifies them by id.
#[derive(Default)]
struct TopicIds {
    known: BTreeMap<String, u128>,
    /// The ids that no visible topic has, each with the requested partitions.
    unknown: Vec<(u128, Vec<i32>)>,
}

impl TopicIds {
    /// Returns the name of a topic, or records that the id is unknown.
    fn resolve(
        &mut self,
        broker: &Broker,
        id: u128,
        partitions: impl Iterator<Item = i32>,
    ) -> Option<String> {
        let name = broker.log_of_id(id).and_then(|log| broker.visible_name(log));
        match &name {
            Some(name) => drop(self.known.insert(name.clone(), id)),
            None => self.unknown.push((id, partitions.collect())),
        }
        name
    }

    fn commit_response(self, topics: Vec<OffsetCommitResponseTopic>) -> CommitByIdResponse {
        let known = topics.into_iter().filter_map(|it| {
            Some(CommitByIdResult {
                topic_id: *self.known.get(&it.name)?,
                partitions: it.partitions,
            })
        });
        let unknown = self.unknown.into_iter().map(|(topic_id, indexes)| CommitByIdResult {
            topic_id,
            partitions: failed_commits(indexes.into_iter(), error::UNKNOWN_TOPIC_ID),
        });
        CommitByIdResponse { throttle_time_ms: 0, topics: known.chain(unknown).collect() }
    }
}

fn failed_commits(
    indexes: impl Iterator<Item = i32>,
    error_code: i16,
) -> Vec<OffsetCommitResponsePartition> {
    indexes
        .map(|partition_index| OffsetCommitResponsePartition { partition_index, error_code })
        .collect()
}

async fn commit(broker: Broker, request: CommitByIdRequest) -> Option<CommitByIdResponse> {
    let CommitByIdRequest { group_id, generation_id, member_id, group_instance_id, topics } =
        request;
    let mut ids = TopicIds::default();
    let topics = topics.into_iter().filter_map(|it| {
        let name =
            ids.resolve(&broker, it.topic_id, it.partitions.iter().map(|it| it.partition_index))?;
        Some(OffsetCommitRequestTopic { name, partitions: it.partitions })
    });
    let request = OffsetCommitRequest {
        group_id,
        generation_id,
        member_id,
        group_instance_id,
        topics: topics.collect(),
        ..Default::default()
    };
    let response: OffsetCommitResponse = broker.execute(&api::OFFSET_COMMIT, &request).await?;
    Some(ids.commit_response(response.topics))
}

async fn committed_offsets(
    broker: Broker,
    request: OffsetsByIdRequest,
) -> Option<OffsetsByIdResponse> {
    let mut response = OffsetsByIdResponse::default();
    for group in request.groups {
        let mut ids = TopicIds::default();
        let topics = group.topics.map(|topics| {
            let named = topics.into_iter().filter_map(|it| {
                let name = ids.resolve(&broker, it.topic_id, it.partitions.iter().copied())?;
                Some(OffsetFetchRequestTopic { name, partition_indexes: it.partitions })
            });
            named.collect()
        });
        let (group_id, member_id, member_epoch) =
            (group.group_id, group.member_id, group.member_epoch);
        let groups = vec![OffsetFetchRequestGroup { group_id, member_id, member_epoch, topics }];
        let named = OffsetFetchRequest {
            groups,
            require_stable: request.require_stable,
            ..Default::default()
        };
        let found = broker
            .execute::<OffsetFetchResponse>(&api::OFFSET_FETCH, &named)
            .await?
            .groups
            .pop()?;
        let mut topics = Vec::new();
        for topic in found.topics {
            let topic_id = match ids.known.get(&topic.name) {
                Some(id) => *id,
                None => broker.topic_id(broker.log(&topic.name, 0).await.ok()?),
            };
            topics.push(OffsetsByIdTopicResult { topic_id, partitions: topic.partitions });
        }
        let error_code = error::UNKNOWN_TOPIC_ID;
        let unknown = |partition_index| OffsetFetchResponsePartition {
            partition_index,
            error_code,
            ..Default::default()
        };
        topics.extend(ids.unknown.into_iter().map(|(topic_id, indexes)| OffsetsByIdTopicResult {
            topic_id,
            partitions: indexes.into_iter().map(unknown).collect(),
        }));
        response.groups.push(OffsetsByIdGroupResult {
            group_id: found.group_id,
            topics,
            error_code: found.error_code,
        });
    }
    Some(response)
}

async fn add_partitions(
    broker: Broker,
    request: AddToTransactionsRequest,
) -> Option<AddToTransactionsResponse> {
    let mut response = AddToTransactionsResponse::default();
    for it in request.transactions {
        let transactional_id = it.transactional_id.clone();
        let topics = if it.verify_only {
            verify_partitions(&broker.describe_transaction(&transactional_id).await?, it)
        } else {
            let AddToTransaction { transactional_id, producer_id, producer_epoch, topics, .. } = it;
            let add =
                AddPartitionsToTxnRequest { transactional_id, producer_id, producer_epoch, topics };
            broker
                .execute::<AddPartitionsToTxnResponse>(&api::ADD_PARTITIONS_TO_TXN, &add)
                .await?
                .results
        };
        response.results.push(AddToTransactionResult { transactional_id, topics });
    }
    Some(response)
}

/// Reports for each partition whether the producer's open transaction includes it.
fn verify_partitions(
    open: &DescribedTransaction,
    request: AddToTransaction,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let included =
        open.topics.iter().flat_map(|it| it.partitions.iter().map(|index| (&*it.name, *index)));
    let included: BTreeSet<_> =
        included.filter(|_| open.transaction_state == Stage::Ongoing.name()).collect();
    let code = |name: &str, index| match open.error_code {
        error::NONE if open.producer_id != request.producer_id => {
            error::INVALID_PRODUCER_ID_MAPPING
        }
        error::NONE if open.producer_epoch != request.producer_epoch => error::PRODUCER_FENCED,
        error::NONE if !included.contains(&(name, index)) => error::TRANSACTION_ABORTABLE,
        error::TRANSACTIONAL_ID_NOT_FOUND => error::INVALID_PRODUCER_ID_MAPPING,
        code => code,
    };
    let topics = request.topics.into_iter().map(|topic| {
        let results =
            topic.partitions.iter().map(|&partition_index| AddPartitionsToTxnPartitionResult {
                partition_index,
                error_code: code(&topic.name, partition_index),
            });
        AddPartitionsToTxnTopicResult { results: results.collect(), name: topic.name }
    });
    topics.collect()
}

/// Handles a `TxnOffsetCommit` that also adds the group to the transaction (KIP-890).
async fn add_and_commit(
    broker: Broker,
    request: TxnOffsetCommitRequest,
) -> Option<TxnOffsetCommitResponse> {
    let add = AddOffsetsToTxnRequest {
        transactional_id: request.transactional_id.clone(),
        producer_id: request.producer_id,
        producer_epoch: request.producer_epoch,
        group_id: request.group_id.clone(),
    };
    let code = match broker.execute::<TxnResponse>(&api::ADD_OFFSETS_TO_TXN, &add).await?.error_code
    {
        error::NONE => return broker.execute(&api::TXN_OFFSET_COMMIT, &request).await,
        error::PRODUCER_FENCED => error::INVALID_PRODUCER_EPOCH,
        code => code,
    };
    let topics = request.topics.into_iter().map(|it| OffsetCommitResponseTopic {
        name: it.name,
        partitions: failed_commits(it.partitions.iter().map(|it| it.partition_index), code),
    });
    Some(TxnOffsetCommitResponse { throttle_time_ms: 0, topics: topics.collect() })
}

async fn add_and_commit_by_id(
    broker: Broker,
    request: TxnCommitByIdRequest,
) -> Option<CommitByIdResponse> {
    let mut ids = TopicIds::default();
    let topics = request.topics.into_iter().filter_map(|it| {
        let name =
            ids.resolve(&broker, it.topic_id, it.partitions.iter().map(|it| it.partition_index))?;
        Some(TxnOffsetCommitTopic { name, partitions: it.partitions })
    });
    let request = TxnOffsetCommitRequest {
        transactional_id: request.transactional_id,
        group_id: request.group_id,
        producer_id: request.producer_id,
        producer_epoch: request.producer_epoch,
        generation_id: request.generation_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        topics: topics.collect(),
    };
    Some(ids.commit_response(add_and_commit(broker, request).await?.topics))
}

/// Handles an `EndTxn` that also gives the producer a new epoch (KIP-890).
async fn end_transaction(broker: Broker, request: EndTxnRequest) -> Option<EndTxnResponse> {
    let TxnResponse { error_code, .. } = broker.execute(&api::END_TXN, &request).await?;
    let renewed = async {
        let ended = broker.describe_transaction(&request.transactional_id).await?;
        let init = InitProducerIdRequest {
            transactional_id: Some(request.transactional_id),
            transaction_timeout_ms: ended.transaction_timeout_ms,
            producer_id: request.producer_id,
            producer_epoch: request.producer_epoch,
        };
        let new: InitProducerIdResponse = broker.execute(&api::INIT_PRODUCER_ID, &init).await?;
        (new.error_code == error::NONE).then_some((new.producer_id, new.producer_epoch))
    };
    // The transaction has ended even if the renewal fails, so that failure must not fail the request.
    let renewed = if error_code == error::NONE { renewed.await } else { None };
    let (producer_id, producer_epoch) = renewed.unwrap_or((-1, -1));
    Some(EndTxnResponse { throttle_time_ms: 0, error_code, producer_id, producer_epoch })
}

async fn list_transactions(
    broker: Broker,
    request: ListTransactionsRequest,
) -> Option<ListTransactionsResponse> {
    let text = request.transactional_id_pattern.as_deref().unwrap_or_default();
    let pattern = match Pattern::new(text) {
        Ok(pattern) => pattern,
        Err((refused, _)) => {
            return Some(ListTransactionsResponse {
                error_code: error::code(refused),
                ..Default::default()
            });
        }
    };
    let mut response: ListTransactionsResponse =
        broker.execute(&api::LIST_TRANSACTIONS, &request).await?;
    response
        .transaction_states
        .retain(|it| text.is_empty() || pattern.matches(&it.transactional_id));
    Some(response)
}

async fn write_markers(
    broker: Broker,
    request: WriteTxnMarkersRequest,
) -> Option<WriteTxnMarkersResponse> {
    broker.execute(&api::WRITE_TXN_MARKERS, &request).await
}
