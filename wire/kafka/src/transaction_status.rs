//! Helpers for inspecting and aborting transactions, for programs that reach the coordinator over a protocol other than
//! Kafka's.
//!
//! These functions encode and decode the payloads of `AskCoordinator`, which are Kafka requests and responses.

use pyralog_groups::transactions::Stage;
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::api::{self, Api, RequestHead};
use crate::codec::Field;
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
    pub fn decode_list_response(answer: Vec<u8>) -> Result<Vec<String>, ErrorReply> {
        let answer: ListTransactionsResponse = decode(&api::LIST_TRANSACTIONS, answer)?;
        check(answer.error_code)?;
        Ok(answer.transaction_states.into_iter().map(|it| it.transactional_id).collect())
    }

    /// Encodes a request for the status of `transactional_ids`.
    #[must_use]
    pub fn encode_describe_request(transactional_ids: Vec<String>) -> Vec<u8> {
        let request = DescribeTransactionsRequest { transactional_ids };
        RequestHead::encode_internal_request(&api::DESCRIBE_TRANSACTIONS, &request).1
    }

    /// Decodes the response to [`Self::encode_describe_request`]. Omits unknown ids.
    ///
    /// # Errors
    /// Fails if the response is malformed or the coordinator is not ready.
    pub fn decode_describe_response(answer: Vec<u8>) -> Result<Vec<Self>, ErrorReply> {
        let answer: DescribeTransactionsResponse = decode(&api::DESCRIBE_TRANSACTIONS, answer)?;
        let states = answer.transaction_states.into_iter();
        let known = states.filter(|it| it.error_code != error::TRANSACTIONAL_ID_NOT_FOUND);
        known.map(|it| check(it.error_code).map(|()| Self::of(it))).collect()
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
        !matches!(Stage::named(&self.state), Some(Stage::Empty | Stage::Ended(_)))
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
    pub fn decode_abort_response(answer: Vec<u8>) -> Result<(), ErrorReply> {
        let answer: InitProducerIdResponse = decode(&api::INIT_PRODUCER_ID, answer)?;
        check(answer.error_code)
    }
}

fn decode<A: Field>(api: &'static Api, frame: Vec<u8>) -> Result<A, ErrorReply> {
    let decoded = RequestHead::of(api).decode_response(frame);
    decoded.map_err(|malformed| ErrorReply::new(ErrorCode::MalformedBody, malformed.to_string()))
}

/// Converts a Kafka error code. The result is [`ErrorCode::Busy`] if a retry can succeed.
fn check(code: i16) -> Result<(), ErrorReply> {
    let busy = |text| Err(ErrorReply::new(ErrorCode::Busy, text));
    match code {
        error::NONE => Ok(()),
        error::CONCURRENT_TRANSACTIONS => busy("the transaction is being ended: try again"),
        error::COORDINATOR_LOAD_IN_PROGRESS
        | error::COORDINATOR_NOT_AVAILABLE
        | error::NOT_COORDINATOR => busy("the transaction coordinator is not ready: try again"),
        code => {
            let text = format!("the transaction coordinator responded with Kafka error {code}");
            Err(ErrorReply::new(ErrorCode::InvalidRequest, text))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_that_is_loading_is_busy_and_hides_no_transaction() {
        let error_code = error::COORDINATOR_LOAD_IN_PROGRESS;
        let list = ListTransactionsResponse { error_code, ..Default::default() };
        let list = RequestHead::of(&api::LIST_TRANSACTIONS).encode_response(&list);
        assert!(TransactionStatus::decode_list_response(list).unwrap_err().is(ErrorCode::Busy));
        let transaction_states = vec![DescribedTransaction { error_code, ..Default::default() }];
        let states = DescribeTransactionsResponse { throttle_time_ms: 0, transaction_states };
        let states = RequestHead::of(&api::DESCRIBE_TRANSACTIONS).encode_response(&states);
        let error = TransactionStatus::decode_describe_response(states).unwrap_err();
        assert!(error.is(ErrorCode::Busy));
    }
}
