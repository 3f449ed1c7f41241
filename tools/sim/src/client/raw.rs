//! Raw requests that bypass the client's safeguards, as a minimal program or a client in another language might send
//! them.
//!
//! These appends have no producer session, so the server cannot deduplicate them and every attempt may create a
//! duplicate. The server only has to respond truthfully: rejected records must be absent, and acknowledged records must
//! be present. The cluster id is not checked either, so after a disk wipe the records may go to a different log with
//! the same id.

use std::sync::Arc;

use fastrand::Rng;
use pyralog_client::host::responses::{Answer, Appended};
use pyralog_client::host::{Fate, ReceivedReply, Target, ask};
use pyralog_client::limits::BATCH_BYTES_MAX;
use pyralog_client::{ErrorCode, LogId, PartitionId, Refusal as Reason, Timestamp};
use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_log::durability::Durability;
use pyralog_runtime::time;
use pyralog_wire::Request;
use pyralog_wire::message::{Acks, Append, DealIds, Reply, TakeNumbers};

use super::SimClient;
use super::translation::refusal;
use crate::history::{ErrorResponse, Outcome, RecordId};
use crate::record::{GeneratedRecord, RecordSpec};

/// The parameters of a raw append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawAppend {
    /// The log id.
    pub log: LogId,
    /// The partition id.
    pub partition: PartitionId,
    /// The target shard. With `None`, any shard receives the append and forwards it.
    pub shard: Option<u16>,
    /// The requested durability. `None` uses the log's default.
    pub level: Option<Durability>,
    /// The record count of each batch. All batches go in one request, which is accepted or rejected as a whole.
    pub batches: Vec<usize>,
    /// The recipe for generating the records.
    pub recipe: RecordSpec,
    /// The maximum number of times that the same bytes are sent. A retry after an attempt without a response may create
    /// a duplicate.
    pub attempts: u32,
}

impl SimClient {
    /// Appends records without a producer session, and returns the outcome. If an attempt gets no response within the
    /// request timeout, its connection is abandoned.
    ///
    /// # Panics
    /// Panics if there is no batch, if a batch is empty or exceeds the maximum batch size, or if `attempts` is zero.
    pub async fn append_raw(&self, append: RawAppend) -> Outcome {
        assert!(append.attempts > 0, "an append needs at least one attempt");
        assert!(!append.batches.is_empty(), "an append needs at least one batch");
        let mut rng = self.fork_rng();
        let (first, payload) = self.payload(&append, &mut rng);
        let payload = Arc::new(payload);
        let RawAppend { log, partition, level, .. } = append;
        let mut outcome = Outcome::Refused(ErrorResponse::default());
        for attempt in 0..append.attempts {
            if attempt > 0 {
                time::sleep(self.config().backoff_min * attempt).await;
            }
            let target = append.shard.map_or(Target::Any, Target::Shard);
            let request = Append { log, partition, durability: level, acks: Acks::Quorum }.into();
            let answer = match ask(self, target, request, Some(Arc::clone(&payload))).await {
                Ok(answered) => Answer::from(answered.reply),
                Err((Fate::Unsent, _)) => Answer::Unsent,
                Err((Fate::Lost, _)) => Answer::Lost,
            };
            match answer {
                Answer::Appended(Appended { base_offset, duplicate, .. }) => {
                    let base_offset = base_offset.get();
                    return Outcome::Acked { attempt, base_offset, duplicate };
                }
                Answer::Lost | Answer::Refused(Reason::MaybeAppended(_)) => {
                    outcome = Outcome::Unknown;
                }
                // A rejection does not resolve an earlier attempt whose outcome is unknown.
                Answer::Refused(Reason::Final(reply) | Reason::NoSpace(reply))
                    if outcome != Outcome::Unknown =>
                {
                    outcome = Outcome::Refused(refusal(&reply));
                }
                Answer::Unsent | Answer::Refused(_) => {}
            }
        }
        self.shared.journal.record_failed_raw_append(first, outcome);
        outcome
    }

    /// Generates the records of an append. Returns the id of the first record, and the concatenated batches.
    fn payload(&self, append: &RawAppend, rng: &mut Rng) -> (RecordId, Vec<u8>) {
        let (mut first, mut payload) = (None, Vec::new());
        let config = BuilderConfig { batch_bytes_max: BATCH_BYTES_MAX, ..BuilderConfig::default() };
        for &count in &append.batches {
            let mut builder = RowsBuilder::new(config);
            for _ in 0..count {
                let id = self.new_record();
                let made = GeneratedRecord::draw(id, append.recipe, rng);
                self.shared.journal.record_compaction_key(id, made.key);
                let headers = made.headers();
                let create_time = Timestamp::new(time::unix_us());
                let row = Record {
                    key: made.name(),
                    value: made.value(),
                    create_time,
                    headers: &headers,
                };
                builder.push(&row).expect("the records fit in one batch");
                first.get_or_insert(id);
            }
            payload.extend(builder.finish(None).expect("a batch with records can be finished"));
        }
        (first.expect("a batch has records"), payload)
    }

    /// Requests a block of ids from the given shard, or from any shard.
    ///
    /// # Errors
    /// Returns the error code, or `None` if there was no response.
    pub async fn deal_ids(&self, shard: Option<u16>, count: u32) -> Result<(), Option<ErrorCode>> {
        self.send_to_shard_once(shard, DealIds { count }.into()).await
    }

    /// Takes counter numbers over a connection to the given shard, or to any shard.
    ///
    /// # Errors
    /// Fails in the same way as [`SimClient::deal_ids`].
    pub async fn take_numbers(
        &self,
        shard: Option<u16>,
        name: &str,
        count: u32,
    ) -> Result<(), Option<ErrorCode>> {
        self.send_to_shard_once(shard, TakeNumbers { name: name.to_owned(), count }.into()).await
    }

    /// Sends a request once. It is not retried, because a request whose response was lost may still have consumed ids
    /// or counter numbers. The journal records the response.
    async fn send_to_shard_once(
        &self,
        shard: Option<u16>,
        request: Request,
    ) -> Result<(), Option<ErrorCode>> {
        match ask(self, shard.map_or(Target::Any, Target::Shard), request, None).await {
            Ok(ReceivedReply { reply: Reply::Done(_), .. }) => Ok(()),
            Ok(ReceivedReply { reply: Reply::Refused(reply), .. }) => Err(reply.code()),
            Err(_) => Err(None),
        }
    }
}
