//! The requests for the transaction coordinator.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use pyralog_formats::batch::Outcome;
use pyralog_formats::ids::{PartitionId, SessionId};
use pyralog_groups::limits::METADATA_BYTES_MAX;
use pyralog_groups::transactions::{
    Connection, MayCommit, PendingOffset, ProducerEpoch, Stage, Transaction, TransactionPartition,
    Transactions,
};
use pyralog_groups::{CoordinatorError, producer_id};

use super::by_topic;
use super::groups::{member, stored_offset};
use crate::api::{self, RequestHead};
use crate::broker::{Broker, partition_key};
use crate::codec::{Field, Malformed, Reader};
use crate::error;
use crate::messages::groups::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic, OffsetFetchRequest,
};
use crate::messages::transactions::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, AddPartitionsToTxnTopic, AddPartitionsToTxnTopicResult,
    DescribeTransactionsRequest, DescribeTransactionsResponse, DescribedTransaction, EndTxnRequest,
    ListTransactionsRequest, ListTransactionsResponse, ListedTransaction, TxnOffsetCommitRequest,
    TxnOffsetCommitResponse, TxnResponse, WritableTxnMarker, WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult, WritableTxnMarkerTopic, WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use crate::messages::{InitProducerIdRequest, InitProducerIdResponse};

/// The coordinator epoch in a `WriteTxnMarkers` request that only checks whether the transaction is hanging.
const CHECK_ONLY: i32 = i32::MIN;

/// A transaction request whose header has been parsed.
struct TransactionRequest<'a> {
    broker: &'a Broker,
    transactions: &'a Transactions,
    may_commit: MayCommit<'a>,
    head: RequestHead,
}

impl Broker {
    /// Executes a transaction request and returns the response frame.
    ///
    /// # Errors
    /// Fails if the frame is malformed or is not a transaction request.
    pub fn handle_transaction_request<'a>(
        &'a self,
        transactions: &'a Transactions,
        frame: Bytes,
        may_commit: MayCommit<'a>,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, Malformed>> {
        Box::pin(async move {
            let (head, mut reader) = RequestHead::read(frame)?;
            let it = TransactionRequest { broker: self, transactions, may_commit, head };
            let respond = |outcome: Result<(), _>| {
                let error_code = outcome.err().map_or(error::NONE, |error| it.code(error));
                head.encode_response(&TxnResponse { throttle_time_ms: 0, error_code })
            };
            Ok(match head.api.key {
                9 => it.check_offsets(&Field::read(&mut reader)?).await,
                22 => head.encode_response(
                    &it.init(Field::read(&mut reader)?, &connection(reader)).await,
                ),
                24 => head.encode_response(
                    &it.add_partitions(Field::read(&mut reader)?, &connection(reader)).await,
                ),
                25 => {
                    let AddOffsetsToTxnRequest {
                        transactional_id,
                        producer_id: id,
                        producer_epoch: epoch,
                        ..
                    } = Field::read(&mut reader)?;
                    let (producer, from) = (ProducerEpoch { id, epoch }, connection(reader));
                    respond(transactions.announce_offsets(&transactional_id, producer, &from).await)
                }
                26 => {
                    let it = EndTxnRequest::read(&mut reader)?;
                    let producer = ProducerEpoch { id: it.producer_id, epoch: it.producer_epoch };
                    let outcome = if it.committed { Outcome::Committed } else { Outcome::Aborted };
                    // The flag indicates whether the client retries `EndTxn`. `KafkaJS` does not retry it, and supports
                    // only versions up to 1.
                    let from = (&connection(reader), head.version >= 2);
                    respond(transactions.end(&it.transactional_id, producer, outcome, from).await)
                }
                27 => head.encode_response(&it.abort_hanging(Field::read(&mut reader)?).await),
                28 => head.encode_response(
                    &it.add_offsets(Field::read(&mut reader)?, &connection(reader)).await,
                ),
                65 => head.encode_response(&it.describe(Field::read(&mut reader)?).await),
                66 => head.encode_response(&it.list(Field::read(&mut reader)?).await),
                _ => return Err(Malformed("not a transaction request")),
            })
        })
    }

    /// Returns whether every coordinator confirms that no producer will end a session's open transaction in a partition.
    /// The request also makes a coordinator load its state if it has not yet done so.
    pub fn is_transaction_hanging<'a>(
        &'a self,
        session: SessionId,
        topic: &'a str,
        partition: PartitionId,
    ) -> LocalBoxFuture<'a, bool> {
        Box::pin(async move {
            let partition_indexes = vec![partition.get().cast_signed()];
            let topics = vec![WritableTxnMarkerTopic { name: topic.to_owned(), partition_indexes }];
            let producer_id = producer_id::from_session(session);
            let coordinator_epoch = CHECK_ONLY;
            let marker =
                WritableTxnMarker { producer_id, topics, coordinator_epoch, ..Default::default() };
            let head = RequestHead::of(&api::WRITE_TXN_MARKERS);
            let frame = head.request(&WriteTxnMarkersRequest { markers: vec![marker] });
            let Ok(response) = self.ask_coordinator(frame).await else { return false };
            head.decode_response(response).is_ok_and(|it: WriteTxnMarkersResponse| {
                let topics = it.markers.iter().flat_map(|it| &it.topics);
                topics.flat_map(|it| &it.partitions).any(|it| it.error_code == error::NONE)
            })
        })
    }
}

impl TransactionRequest<'_> {
    /// Returns the code that clients of this API and version understand.
    fn code(&self, error: CoordinatorError) -> i16 {
        match (error::code(error), self.head.api.key, self.head.version) {
            (error::PRODUCER_FENCED, 22, ..4)
            | (error::PRODUCER_FENCED, 24..=26, ..2)
            | (error::PRODUCER_FENCED, 28, _) => error::INVALID_PRODUCER_EPOCH,
            // Kafka never sends this code for `TxnOffsetCommit`, so some clients do not retry it.
            (error::CONCURRENT_TRANSACTIONS, 28, _) => error::COORDINATOR_LOAD_IN_PROGRESS,
            // Producers understand only `ILLEGAL_GENERATION` for a stale member.
            (error::STALE_MEMBER_EPOCH, 28, _) => error::ILLEGAL_GENERATION,
            (code, ..) => code,
        }
    }

    /// Responds to an `OffsetFetch` that another broker has forwarded. The response has two parts: one byte that
    /// indicates whether transactional offsets are pending, and the error code for a stale or unknown member.
    async fn check_offsets(&self, request: &OffsetFetchRequest) -> Vec<u8> {
        let names = request.groups.iter().map(|it| &it.group_id).chain([&request.group_id]);
        let mut is_pending = request.require_stable
            && self.transactions.has_pending_offsets(names.cloned().collect()).await;
        let mut code = None;
        for it in request.groups.iter().filter(|it| it.member_epoch >= 0) {
            let Some(id) = it.member_id.clone() else { continue };
            let member = member(it.group_id.clone(), id, None, it.member_epoch);
            match self.transactions.check_member(&member, &[], self.may_commit).await {
                Err(
                    error @ (CoordinatorError::StaleMemberEpoch | CoordinatorError::UnknownMember),
                ) => {
                    code = code.max(Some(error::code(error)));
                }
                outcome => is_pending |= outcome == Err(CoordinatorError::Loading),
            }
        }
        [&[u8::from(is_pending)][..], &code.unwrap_or(error::NONE).to_be_bytes()].concat()
    }

    async fn init(&self, it: InitProducerIdRequest, from: &Connection) -> InitProducerIdResponse {
        let previous = ProducerEpoch { id: it.producer_id, epoch: it.producer_epoch };
        let (id, previous) =
            (it.transactional_id.unwrap_or_default(), Some(previous).filter(|it| it.id >= 0));
        match self.transactions.init(&id, it.transaction_timeout_ms, previous, from).await {
            Ok(ProducerEpoch { id: producer_id, epoch: producer_epoch }) => {
                InitProducerIdResponse { producer_id, producer_epoch, ..Default::default() }
            }
            Err(error) => {
                InitProducerIdResponse { error_code: self.code(error), ..Default::default() }
            }
        }
    }

    async fn add_partitions(
        &self,
        request: AddPartitionsToTxnRequest,
        from: &Connection,
    ) -> AddPartitionsToTxnResponse {
        let (mut partitions, mut results) = (Vec::new(), Vec::new());
        for topic in request.topics {
            let logs = self.broker.logs(vec![topic.name.clone()]).await;
            let found = topic.partitions.into_iter().map(|partition_index| {
                // A transaction could never end if it included a partition that cannot receive its marker.
                let log = logs.as_ref().map_err(error::of_coordinator).and_then(|logs| {
                    let log = logs.first();
                    let log =
                        log.filter(|it| partition_index.cast_unsigned() < it.config.partitions);
                    log.map(|it| it.id).ok_or(error::UNKNOWN_TOPIC_OR_PARTITION)
                });
                let key = partition_key(log, partition_index).map(|key| partitions.push(key));
                AddPartitionsToTxnPartitionResult {
                    partition_index,
                    error_code: key.err().unwrap_or(error::NONE),
                }
            });
            results
                .push(AddPartitionsToTxnTopicResult { name: topic.name, results: found.collect() });
        }
        let mut code = error::OPERATION_NOT_ATTEMPTED;
        if results.iter().flat_map(|topic| &topic.results).all(|it| it.error_code == error::NONE) {
            let producer = ProducerEpoch { id: request.producer_id, epoch: request.producer_epoch };
            let added = self.transactions.add_partitions(
                &request.transactional_id,
                producer,
                &partitions,
                from,
            );
            code = added.await.err().map_or(error::NONE, |error| self.code(error));
        }
        let all = results.iter_mut().flat_map(|topic| &mut topic.results);
        all.filter(|it| it.error_code == error::NONE).for_each(|it| it.error_code = code);
        AddPartitionsToTxnResponse { throttle_time_ms: 0, results }
    }

    async fn add_offsets(
        &self,
        request: TxnOffsetCommitRequest,
        from: &Connection,
    ) -> TxnOffsetCommitResponse {
        let (mut offsets, mut topics) = (Vec::new(), Vec::new());
        for topic in request.topics {
            let log = self.broker.log_or(&topic.name, 0, error::of_coordinator).await;
            let partitions = topic.partitions.into_iter().map(|it| {
                let (partition_index, metadata) =
                    (it.partition_index, it.committed_metadata.unwrap_or_default());
                let error_code = match partition_key(log, partition_index).map(TransactionPartition)
                {
                    Err(code) => code,
                    Ok(_) if metadata.len() > METADATA_BYTES_MAX => {
                        error::OFFSET_METADATA_TOO_LARGE
                    }
                    Ok(partition) => {
                        let (group, next) = (
                            request.group_id.clone(),
                            stored_offset(it.committed_offset)
                                .map_or(-1, |it| it.get().cast_signed()),
                        );
                        offsets.push(PendingOffset { group, partition, next, metadata });
                        error::NONE
                    }
                };
                OffsetCommitResponsePartition { partition_index, error_code }
            });
            topics.push(OffsetCommitResponseTopic {
                name: topic.name,
                partitions: partitions.collect(),
            });
        }
        let member = member(
            request.group_id,
            request.member_id,
            request.group_instance_id,
            request.generation_id,
        );
        let added = async {
            let _announced = self.transactions.announce(&request.transactional_id, &offsets);
            if member.epoch >= 0 || !member.id.is_empty() {
                let partitions: Vec<_> = offsets.iter().map(|it| it.partition.0).collect();
                self.transactions.check_member(&member, &partitions, self.may_commit).await?;
            }
            let producer = ProducerEpoch { id: request.producer_id, epoch: request.producer_epoch };
            self.transactions.add_offsets(&request.transactional_id, producer, offsets, from).await
        };
        if let Err(error) = added.await {
            let all = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
            all.for_each(|it| it.error_code = self.code(error));
        }
        TxnOffsetCommitResponse { throttle_time_ms: 0, topics }
    }

    /// Handles `WriteTxnMarkers`, which always aborts.
    async fn abort_hanging(&self, request: WriteTxnMarkersRequest) -> WriteTxnMarkersResponse {
        let mut answer = WriteTxnMarkersResponse::default();
        for WritableTxnMarker { producer_id, topics: wanted, coordinator_epoch, .. } in
            request.markers
        {
            let mut topics = Vec::new();
            for topic in wanted {
                let (log, mut partitions) = (self.broker.log(&topic.name, 0).await, Vec::new());
                for partition_index in topic.partition_indexes {
                    let error_code = match partition_key(log, partition_index) {
                        Ok(key) if coordinator_epoch == CHECK_ONLY => error::code_of(
                            self.transactions.confirm_hanging(producer_id, key).await,
                        ),
                        Ok(key) => {
                            error::code_of(self.transactions.abort_hanging(producer_id, key).await)
                        }
                        Err(code) => code,
                    };
                    partitions
                        .push(WritableTxnMarkerPartitionResult { partition_index, error_code });
                }
                topics.push(WritableTxnMarkerTopicResult { name: topic.name, partitions });
            }
            answer.markers.push(WritableTxnMarkerResult { producer_id, topics });
        }
        answer
    }

    async fn list(&self, request: ListTransactionsRequest) -> ListTransactionsResponse {
        let ListTransactionsRequest {
            state_filters: states,
            producer_id_filters: producers,
            duration_filter_ms,
            ..
        } = request;
        let all = match self.transactions.states().await {
            Ok(all) => all,
            Err(error) => {
                return ListTransactionsResponse {
                    error_code: self.code(error),
                    ..Default::default()
                };
            }
        };
        let now = self.broker.host.now_ms();
        let is_wanted = |it: &Transaction| {
            let is_long = it.stage == Stage::Ongoing && now - it.changed_ms > duration_filter_ms;
            (states.is_empty() || states.iter().any(|name| name == it.stage.name()))
                && (producers.is_empty() || producers.contains(&it.producer_id))
                && (duration_filter_ms < 0 || is_long)
        };
        let listed = all.iter().filter(|(_, it)| is_wanted(it)).map(|(id, it)| ListedTransaction {
            transactional_id: id.clone(),
            producer_id: it.producer_id,
            transaction_state: it.stage.name().to_owned(),
        });
        ListTransactionsResponse {
            transaction_states: listed.collect(),
            unknown_state_filters: states
                .into_iter()
                .filter(|it| Stage::named(it).is_none())
                .collect(),
            ..Default::default()
        }
    }

    async fn describe(&self, request: DescribeTransactionsRequest) -> DescribeTransactionsResponse {
        let names = self.broker.names().await.unwrap_or_default();
        let topic = |log, partitions| {
            Some(AddPartitionsToTxnTopic { name: names.get(&log)?.clone(), partitions })
        };
        let all = self.transactions.states().await;
        let describe = |transactional_id: String| {
            let all = all.as_ref().map_err(|error| self.code(*error));
            match all
                .and_then(|all| all.get(&transactional_id).ok_or(error::TRANSACTIONAL_ID_NOT_FOUND))
            {
                Ok(it) => DescribedTransaction {
                    error_code: error::NONE,
                    transactional_id,
                    transaction_state: it.stage.name().to_owned(),
                    transaction_timeout_ms: it.timeout_ms,
                    transaction_start_time_ms: it.changed_ms,
                    producer_id: it.producer_id,
                    producer_epoch: it.epoch,
                    topics: by_topic(it.partitions.iter().map(|it| it.0), topic)
                        .into_iter()
                        .flatten()
                        .collect(),
                },
                Err(error_code) => {
                    DescribedTransaction { error_code, transactional_id, ..Default::default() }
                }
            }
        };
        let transaction_states = request.transactional_ids.into_iter().map(describe).collect();
        DescribeTransactionsResponse { throttle_time_ms: 0, transaction_states }
    }
}

/// Reads the connection id from the bytes that follow a request. The bytes are copied, because a slice would keep the
/// whole request in memory.
fn connection(rest: Reader) -> Connection {
    Connection(Bytes::copy_from_slice(&rest.rest()))
}

#[cfg(test)]
mod tests;
