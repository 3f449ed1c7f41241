//! A `Target` that looks up the newest record of a key. It sends the key, and the server responds with the record.
//!
//! A [`KeyReader`] looks up one key at a time, so a target has several readers, each called a *lane*. The tasks that
//! wait for responses treat a lane like a partition: a lane's responses arrive in order, independently of other lanes.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};

use pyralog_client::{Client, KeyReader, Partitioner, ProducerConfig, Record};
use pyralog_text::exit::Failure;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::client::{code_of, producer_config, to_failure};
use super::{AcceptedRecord, Counters, DeliveryOutcome, OutgoingRecord, SendRejection, Target};
use crate::payload::Records;
use crate::recorder::LatencyKind;
use crate::scenario::{Scenario, Workload};

/// The number of records written between two checks for an interrupt.
const RECORDS_PER_INTERRUPT_CHECK: u64 = 1024;

/// A target that looks up keys.
pub(crate) struct LookupTarget {
    /// The queue of idle lanes. It has at most one entry per lane.
    free: UnboundedReceiver<Lane>,
    /// The sender that returns a lane to `free` after its lookup.
    release: UnboundedSender<Lane>,
}

struct Lane {
    number: u32,
    reader: KeyReader,
}

impl LookupTarget {
    /// Creates a target with one lane for each lookup that the scenario keeps in flight.
    pub(crate) async fn new(
        client: &Client,
        log: &str,
        scenario: &Scenario,
    ) -> Result<Self, Failure> {
        let (release, free) = unbounded_channel();
        let target = Self { free, release };
        for number in 0..scenario.lookups_in_flight() {
            let reader = client.keys(log).await.map_err(|error| to_failure(&error))?;
            target.release.send(Lane { number, reader }).ok();
        }
        Ok(target)
    }

    fn look_up(&self, mut lane: Lane, record: OutgoingRecord<'_>) -> (u32, Lookup) {
        let (number, back) = (lane.number, self.release.clone());
        let key = record.key.unwrap_or_default().to_vec();
        let lookup = async move {
            let answer = match lane.reader.latest(&key).await {
                Ok(Some(found)) => Ok(found.record().value.map_or(0, <[u8]>::len) as u64),
                // Every key was written before the run, so a missing key is an error.
                Ok(None) => Err("NotFound"),
                Err(error) => Err(code_of(&error)),
            };
            // The send fails only if the target was dropped, which means that the run is over.
            back.send(lane).ok();
            answer
        };
        (number, Box::pin(lookup))
    }
}

/// A pending lookup, which starts when it is first polled.
type Lookup = Pin<Box<dyn Future<Output = DeliveryOutcome>>>;

impl Target for LookupTarget {
    const LATENCY: LatencyKind = LatencyKind::Lookup;

    type Delivery = Lookup;

    fn try_send(
        &mut self,
        record: OutgoingRecord<'_>,
    ) -> Result<AcceptedRecord<Lookup>, SendRejection> {
        let lane = self.free.try_recv().map_err(|_none_is_free| SendRejection::Full)?;
        Ok(Some(self.look_up(lane, record)))
    }

    /// Returns zeros, because the client's key reader does not report its retries.
    fn counters(&self) -> Counters {
        Counters::default()
    }

    async fn send(
        &mut self,
        record: OutgoingRecord<'_>,
    ) -> Result<AcceptedRecord<Lookup>, SendRejection> {
        let lane = self.free.recv().await.expect("the target also holds the queue's sender");
        Ok(Some(self.look_up(lane, record)))
    }
}

/// Writes one record for each key of the scenario.
///
/// # Errors
/// Fails if a record cannot be written or if `interrupted` is set.
pub(crate) async fn write_keys(
    client: &Client,
    log: &str,
    scenario: &Scenario,
    interrupted: &AtomicBool,
) -> Result<(), Failure> {
    // Always partition by key hash, because lookups search the partition that the key hashes to.
    let config =
        ProducerConfig { partitioner: Partitioner::KeyHash, ..producer_config(scenario, 0).0 };
    let mut producer = client.producer(log, config).await.map_err(|error| to_failure(&error))?;
    let mut records =
        Records::of_each_key(&Scenario { workload: Workload::Append, ..scenario.clone() });
    for number in 0..scenario.keys.count() {
        if number.is_multiple_of(RECORDS_PER_INTERRUPT_CHECK) {
            if interrupted.load(Ordering::Relaxed) {
                return Err(Failure::interrupted());
            }
            tokio::task::yield_now().await;
        }
        let made = records.next(0);
        let record = Record { key: made.key, ..Record::new(made.value) };
        producer.send_detached(record).await.map_err(|error| to_failure(&error))?;
    }
    producer.flush().await.map_err(|error| to_failure(&error))
}
