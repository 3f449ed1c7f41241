//! Aborts hanging transactions, which are open in a partition but which no producer will end. They occur when a record
//! arrives after the end of its transaction.

use pyralog_formats::batch::{Outcome, marker};
use pyralog_formats::ids::{PartitionId, SessionId};

use super::Transactions;
use super::state::TransactionPartition;
use crate::api::{self, RequestHead};
use crate::broker::{Broker, partition};
use crate::error;
use crate::messages::transactions::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult,
    WritableTxnMarkerTopic, WritableTxnMarkerTopicResult, WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
};
use crate::producer_id::{Owner, for_marker_request, from_marker_request};

impl Broker {
    /// Requests an abort of a session's open transaction in a partition, unless the coordinator will end it anyway. The
    /// request also makes a coordinator load its state if it has not yet done so.
    pub async fn end_forgotten(&self, session: SessionId, topic: &str, partition: PartitionId) {
        let topics = vec![WritableTxnMarkerTopic {
            name: topic.to_owned(),
            partition_indexes: vec![partition.get().cast_signed()],
        }];
        let producer_id = for_marker_request(session);
        let markers = vec![WritableTxnMarker { producer_id, topics, ..Default::default() }];
        let request = WriteTxnMarkersRequest { markers };
        // The result is ignored, because the request is repeated if the transaction stays open.
        self.coordinate(
            RequestHead::encode_internal_request(&api::WRITE_TXN_MARKERS, &request).1.into(),
        )
        .await;
    }
}

impl Transactions {
    /// Handles `WriteTxnMarkers` by aborting the transactions that are open in the partitions, unless the coordinator
    /// will end them anyway.
    pub(super) async fn end_forgotten(
        &self,
        request: WriteTxnMarkersRequest,
        ready: Result<(), i16>,
    ) -> WriteTxnMarkersResponse {
        let mut answer = WriteTxnMarkersResponse::default();
        for marker in request.markers {
            let mut topics = Vec::new();
            for topic in marker.topics {
                let log = self.broker.log(&topic.name, 0).await;
                let mut partitions = Vec::new();
                for partition_index in topic.partition_indexes {
                    let place = log.and_then(|log| {
                        Ok(TransactionPartition::new(log, partition(partition_index)?))
                    });
                    let ended = match (ready, place) {
                        (Ok(()), Ok(place)) => {
                            self.abort_forgotten(marker.producer_id, place).await
                        }
                        (Err(code), _) | (_, Err(code)) => Err(code),
                    };
                    let error_code = ended.err().unwrap_or(error::NONE);
                    partitions
                        .push(WritableTxnMarkerPartitionResult { partition_index, error_code });
                }
                topics.push(WritableTxnMarkerTopicResult { name: topic.name, partitions });
            }
            let producer_id = marker.producer_id;
            answer.markers.push(WritableTxnMarkerResult { producer_id, topics });
        }
        answer
    }

    async fn abort_forgotten(
        &self,
        producer_id: i64,
        place: TransactionPartition,
    ) -> Result<(), i16> {
        let mut session = from_marker_request(producer_id);
        let known = self.all.borrow().iter().find_map(|(id, it)| {
            let own = || Owner::Transaction(id).session(it.producer_id, 0).id;
            let is_named = it.producer_id == producer_id || (producer_id < 0 && own() == session);
            is_named.then(|| (id.clone(), own()))
        });
        let known = known.map(|(id, own)| {
            session = own;
            id
        });
        // The lock prevents the producer from beginning another transaction in the meantime.
        let _turn = match &known {
            Some(id) => Some(self.lock_transaction(id).await?),
            None => None,
        };
        let found = known.as_ref().and_then(|id| self.all.borrow().get(id).cloned());
        if found.is_some_and(|found| found.places.contains(&place)) {
            return Err(error::CONCURRENT_TRANSACTIONS);
        }
        // A deposed coordinator would mistake a current transaction for a hanging one.
        self.journal.confirm().await?;
        tracing::warn!(producer_id, "aborting a hanging transaction that no producer will end");
        let now = (self.journal.epoch(), self.broker.now());
        self.append_marker(place, &marker(session, 0, Outcome::Aborted, now)).await
    }
}
