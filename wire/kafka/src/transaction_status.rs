//! Lets programs that reach the coordinator over another protocol inspect and abort transactions.
//!
//! These functions encode and decode the payloads of `AskCoordinator`, which are Kafka requests and responses.

use super::state::Stage;
use crate::api::{self, RequestHead};
use crate::codec::Malformed;
use crate::error;
use crate::messages::transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, DescribedTransaction,
    ListTransactionsRequest, ListTransactionsResponse,
};
use crate::messages::{InitProducerIdRequest, InitProducerIdResponse};

/// The status of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionStatus {
    /// The transactional id.
    pub id: String,
    /// The state of the transaction, with the name that Kafka's tools use.
    pub state: String,
    /// The time at which the transaction began or the previous one ended, in milliseconds since 1970.
    pub changed_ms: i64,
    /// The timeout after which the transaction is aborted, in milliseconds.
    pub timeout_ms: i32,
    /// The partitions that the transaction writes to, by log name.
    pub writes: Vec<(String, Vec<i32>)>,
}

impl TransactionStatus {
    /// Encodes a request for all transactional ids.
    #[must_use]
    pub fn encode_list_request() -> Vec<u8> {
        RequestHead::encode_internal_request(
            &api::LIST_TRANSACTIONS,
            &ListTransactionsRequest::default(),
        )
        .1
    }

    /// Decodes the response to [`Self::encode_list_request`]. The ids are sorted.
    ///
    /// # Errors
    /// Fails if the response is malformed or the coordinator is not ready.
    pub fn decode_list_response(answer: Vec<u8>) -> Result<Vec<String>, Malformed> {
        let answer: ListTransactionsResponse =
            RequestHead::of(&api::LIST_TRANSACTIONS).decode_response(answer)?;
        if answer.error_code != error::NONE {
            return Err(Malformed("the coordinator is not ready: try again"));
        }
        Ok(answer.transaction_states.into_iter().map(|it| it.transactional_id).collect())
    }

    /// Encodes a request for the status of `transactional_ids`.
    #[must_use]
    pub fn encode_describe_request(transactional_ids: Vec<String>) -> Vec<u8> {
        let request = DescribeTransactionsRequest { transactional_ids };
        RequestHead::encode_internal_request(&api::DESCRIBE_TRANSACTIONS, &request).1
    }

    /// Decodes the response to [`Self::encode_internal_request`]. Omits unknown ids.
    ///
    /// # Errors
    /// Fails if the response is malformed.
    pub fn read(answer: Vec<u8>) -> Result<Vec<Self>, Malformed> {
        let answer: DescribeTransactionsResponse =
            RequestHead::of(&api::DESCRIBE_TRANSACTIONS).decode_response(answer)?;
        let known = answer.transaction_states.into_iter().filter(|it| it.error_code == error::NONE);
        Ok(known.map(Self::of).collect())
    }

    fn of(described: DescribedTransaction) -> Self {
        Self {
            id: described.transactional_id,
            state: described.transaction_state,
            changed_ms: described.transaction_start_time_ms,
            timeout_ms: described.transaction_timeout_ms,
            writes: described.topics.into_iter().map(|it| (it.name, it.partitions)).collect(),
        }
    }

    /// Returns whether the transaction is still open, so that readers may be waiting for it to end.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !Stage::is_over(&self.state)
    }

    /// Encodes a request that aborts the transaction and fences its producer.
    #[must_use]
    pub fn encode_abort_request(&self) -> Vec<u8> {
        let request = InitProducerIdRequest {
            transactional_id: Some(self.id.clone()),
            transaction_timeout_ms: self.timeout_ms,
            ..Default::default()
        };
        RequestHead::encode_internal_request(&api::INIT_PRODUCER_ID, &request).1
    }

    /// Decodes the response to [`Self::encode_abort_request`].
    ///
    /// # Errors
    /// Fails if the response is malformed or the transaction cannot be aborted now.
    pub fn decode_abort_response(answer: Vec<u8>) -> Result<(), Malformed> {
        let answer: InitProducerIdResponse =
            RequestHead::of(&api::INIT_PRODUCER_ID).decode_response(answer)?;
        let is_done = answer.error_code == error::NONE;
        is_done
            .then_some(())
            .ok_or(Malformed("the transaction is currently being ended: try again"))
    }
}
