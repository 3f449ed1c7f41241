//! A consume-transform-produce loop whose instances share one transactional id, and so fence each other.
//!
//! Each transaction reads the committed offset `n`, writes records, and commits `n + 1`. Sometimes the loop abandons a
//! `Produce` request, aborts the transaction, and reuses the sequence numbers in the next transaction, as librdkafka
//! does after a timeout.

use std::collections::BTreeMap;
use std::rc::Rc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, EndTxnRequest,
    GroupId, TransactionalId, TxnOffsetCommitRequest,
};
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::note;

use super::producer::{self, Batch, ProducerEpoch};
use super::{KafkaClient, Route, TopicPartition, text};
use crate::protocols::Clients;
use crate::protocols::history::{Outcome, Transaction};
use crate::scenario::below;

/// The transactional id.
const NAME: &str = "transformer";
/// The consumer group whose offset the transactions commit. It has another coordinator than the transactional id.
const GROUP: &str = "transformed";
const COORDINATOR: Route = Route::TransactionCoordinator(NAME);

/// One epoch of the transactional producer.
struct Instance<'a> {
    client: &'a mut KafkaClient,
    epoch: ProducerEpoch,
    next_sequences: BTreeMap<TopicPartition, i32>,
}

/// Runs transactions until the run finishes, with a new epoch after each error.
pub(in crate::protocols) async fn run(clients: Rc<Clients>, rng: Rng) {
    let mut client = KafkaClient::new(&clients, rng);
    // The delay lets another instance make progress before this one fences it.
    while clients.pace(&mut client.rng, 1_500).await {
        let Some(epoch) = client.init_producer(Some(NAME)).await else { return };
        let mut instance = Instance { client: &mut client, epoch, next_sequences: BTreeMap::new() };
        match Box::pin(instance.run()).await {
            Ok(())
            | Err(
                ResponseError::ProducerFenced
                | ResponseError::InvalidProducerEpoch
                | ResponseError::InvalidTxnState
                | ResponseError::OutOfOrderSequenceNumber
                | ResponseError::UnknownProducerId,
            ) => {}
            Err(error) => return client.fail("a transaction", error),
        }
    }
}

/// Aborts the open transaction, if any, and records the committed offset.
pub(in crate::protocols) async fn settle(clients: &Rc<Clients>, rng: Rng) {
    let mut client = KafkaClient::new(clients, rng);
    client.init_producer(Some(NAME)).await;
    match next_input(&mut client).await {
        Ok(input) => clients.history.borrow_mut().final_input = Some(input),
        Err(error) => client.fail("OffsetFetch", error),
    }
}

async fn next_input(client: &mut KafkaClient) -> Result<i64, ResponseError> {
    let source = &client.clients.partitions()[0];
    loop {
        if let Some(offset) = client.fetch_offset(GROUP, source).await {
            return offset.map(Option::unwrap_or_default);
        }
    }
}

impl Instance<'_> {
    async fn run(&mut self) -> Result<(), ResponseError> {
        let clients = Rc::clone(&self.client.clients);
        while clients.pace(&mut self.client.rng, 50).await {
            let input = next_input(self.client).await?;
            let mut transaction =
                Transaction { input, values: Vec::new(), outcome: Outcome::Rejected };
            let result = self.execute(&mut transaction).await;
            note(format!("{transaction:?} of {:?}: {result:?}", self.epoch));
            clients.history.borrow_mut().transactions.push(transaction);
            result?;
        }
        Ok(())
    }

    async fn execute(&mut self, transaction: &mut Transaction) -> Result<(), ResponseError> {
        let partitions = self.client.clients.partitions();
        for _ in 0..=self.client.rng.below(3) {
            let partition = &partitions[below(&mut self.client.rng, partitions.len())];
            self.add_partition(partition).await?;
            if !self.produce(partition, transaction).await? {
                return self.end(EndTxnRequest::default()).await;
            }
        }
        self.commit_offset(&partitions[0], transaction.input + 1).await?;
        if self.client.rng.below(4) == 0 {
            return self.end(EndTxnRequest::default()).await;
        }
        transaction.outcome = Outcome::Unknown;
        self.end(EndTxnRequest::default().with_committed(true)).await?;
        transaction.outcome = Outcome::Acknowledged(());
        Ok(())
    }

    async fn add_partition(&mut self, partition: &TopicPartition) -> Result<(), ResponseError> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(partition.name())
            .with_partitions(vec![partition.index]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(TransactionalId(text(NAME)))
            .with_v3_and_below_producer_id(self.epoch.id.into())
            .with_v3_and_below_producer_epoch(self.epoch.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let code = |response: &AddPartitionsToTxnResponse| {
            response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        };
        self.client.retry(&COORDINATOR, &request, code).await.map(drop)
    }

    /// Produces one batch. Returns `false` if the request was abandoned, in which case the transaction must be aborted.
    async fn produce(
        &mut self,
        partition: &TopicPartition,
        transaction: &mut Transaction,
    ) -> Result<bool, ResponseError> {
        let sequence = self.next_sequences.entry(partition.clone()).or_default();
        let batch = Batch::draw(self.client, *sequence);
        transaction.values.extend(&batch.values);
        let (route, request) =
            (Route::Leader(partition.clone()), self.epoch.request(partition, &batch));
        if self.client.rng.below(30) == 0 {
            if let Some(mut connection) = self.client.take_connection(&route).await {
                connection.send(&request).await;
            }
            return Ok(false);
        }
        match self.client.retry(&route, &request, producer::error_code).await {
            Ok(_) | Err(ResponseError::DuplicateSequenceNumber) => {
                *sequence = batch.next_sequence();
            }
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    async fn commit_offset(
        &mut self,
        of: &TopicPartition,
        offset: i64,
    ) -> Result<(), ResponseError> {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(TransactionalId(text(NAME)))
            .with_producer_id(self.epoch.id.into())
            .with_producer_epoch(self.epoch.epoch)
            .with_group_id(GroupId(text(GROUP)));
        self.client.retry(&COORDINATOR, &request, |response| response.error_code).await?;
        let partition = TxnOffsetCommitRequestPartition::default()
            .with_partition_index(of.index)
            .with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(of.name())
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(request.transactional_id)
            .with_producer_id(request.producer_id)
            .with_producer_epoch(request.producer_epoch)
            .with_group_id(request.group_id)
            .with_topics(vec![topic]);
        let route = Route::GroupCoordinator(GROUP);
        self.client
            .retry(&route, &request, |it| it.topics[0].partitions[0].error_code)
            .await
            .map(drop)
    }

    async fn end(&mut self, request: EndTxnRequest) -> Result<(), ResponseError> {
        let request = request
            .with_transactional_id(TransactionalId(text(NAME)))
            .with_producer_id(self.epoch.id.into())
            .with_producer_epoch(self.epoch.epoch);
        self.client.retry(&COORDINATOR, &request, |response| response.error_code).await.map(drop)
    }
}
