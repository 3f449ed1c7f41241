//! Load drivers, which send records to the server and wait for its responses. They use the client library, raw
//! frames, or the protocol of Kafka or Redis.
//!
//! [`producer`] is the send loop that workloads and tests share. In an open loop, it passes each arrival to a
//! [`Target`] when the arrival is due. In a closed loop, it does so when an earlier arrival has completed. [`acks`]
//! waits for the acknowledgements.

pub(crate) mod acks;
pub(crate) mod client;
pub(crate) mod connection;
pub(crate) mod consumer;
pub(crate) mod frames;
pub(crate) mod kafka;
pub(crate) mod lookup;
pub(crate) mod pipeline;
pub(crate) mod producer;
pub(crate) mod redis;

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use tokio::task::JoinHandle;

use crate::clock::Clock;
use crate::payload::Records;
use crate::recorder::{LatencyKind, Recorder};

/// A borrowed record that is about to be sent.
#[derive(Clone, Copy)]
pub(crate) struct OutgoingRecord<'a> {
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: &'a [u8],
    /// The destination partition. `None` lets the target choose.
    pub(crate) partition: Option<u32>,
    /// True if the driver waits for this record's delivery.
    pub(crate) tracked: bool,
}

/// The outcome of a record: the number of bytes returned in the response, or the name of an error code.
pub(crate) type DeliveryOutcome = Result<u64, &'static str>;

/// The partition and delivery future of an accepted record, or `None` if the record is not tracked.
pub(crate) type AcceptedRecord<D> = Option<(u32, D)>;

/// The reason why a target did not accept a record.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SendRejection {
    /// The target's buffer is full, so the caller must wait.
    Full,
    /// The record cannot be sent, for the given reason.
    Failed(&'static str),
}

/// The counters that a target has kept since its creation.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    /// The number of acknowledged batches.
    pub(crate) batches: u64,
    /// The number of batch retries.
    pub(crate) retries: u64,
    /// The number of records that failed permanently.
    pub(crate) failed: u64,
}

/// A destination for records, which preserves their order within each partition.
pub(crate) trait Target {
    /// The kind of latency under which response times are recorded.
    const LATENCY: LatencyKind;

    /// A future that resolves to the outcome of a record.
    type Delivery: Future<Output = DeliveryOutcome> + 'static;

    /// Sends a record if there is room, without waiting.
    fn try_send(
        &mut self,
        record: OutgoingRecord<'_>,
    ) -> Result<AcceptedRecord<Self::Delivery>, SendRejection>;

    /// Returns the target's counters.
    fn counters(&self) -> Counters;

    /// Sends a record, first waiting for room if necessary.
    async fn send(
        &mut self,
        record: OutgoingRecord<'_>,
    ) -> Result<AcceptedRecord<Self::Delivery>, SendRejection>;

    /// Sends `count` untracked records together, if the target has a way to do that. Returns what it has sent.
    async fn send_many(
        &mut self,
        _: &mut Records,
        _count: u32,
        _partition: Option<u32>,
    ) -> SentRecords {
        SentRecords::default()
    }
}

/// The records that [`Target::send_many`] has sent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SentRecords {
    pub(crate) records: u32,
    pub(crate) bytes: u64,
    /// Whether the target had no room for them at first.
    pub(crate) waited: bool,
}

/// The state shared by all tasks of a run.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// True if the run should end early.
    stop: AtomicBool,
    /// The number of acknowledged records of the producers that have finished.
    appended: AtomicU64,
    /// The number of producers that are still running.
    producers: AtomicU32,
}

impl Progress {
    /// Creates the state for a run with `producers` producers.
    pub(crate) fn new(producers: u32) -> Arc<Self> {
        Arc::new(Self { producers: AtomicU32::new(producers), ..Self::default() })
    }

    /// Signals all tasks to end the run.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Returns whether the run should end.
    pub(crate) fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Records that a producer has finished with `appended` acknowledged records.
    pub(crate) fn producer_ended(&self, appended: u64) {
        self.appended.fetch_add(appended, Ordering::Relaxed);
        self.producers.fetch_sub(1, Ordering::Release);
    }

    /// Returns the total number of acknowledged records, or `None` while any producer is still running.
    pub(crate) fn appended(&self) -> Option<u64> {
        let ended = self.producers.load(Ordering::Acquire) == 0;
        ended.then(|| self.appended.load(Ordering::Relaxed))
    }
}

/// Spawns a task on this thread. The future is type-erased, so that Tokio's generic code is compiled only once.
pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    let task: Pin<Box<dyn Future<Output = ()>>> = Box::pin(task);
    tokio::task::spawn_local(task)
}

/// The state shared by the tasks of one thread.
pub(crate) struct ThreadState {
    pub(crate) recorder: RefCell<Recorder>,
    pub(crate) clock: Clock,
    pub(crate) progress: Arc<Progress>,
    /// The deadline at which outstanding records are abandoned, in nanoseconds since the start of the run.
    pub(crate) give_up_ns: u64,
}

impl ThreadState {
    /// Creates the state for one thread.
    pub(crate) fn new(
        recorder: Recorder,
        clock: Clock,
        progress: Arc<Progress>,
        drain_ns: u64,
    ) -> Rc<Self> {
        let give_up_ns = recorder.window().end.saturating_add(drain_ns);
        Rc::new(Self { recorder: RefCell::new(recorder), clock, progress, give_up_ns })
    }

    /// Returns the end of the measurement window, in nanoseconds since the start of the run.
    pub(crate) fn end_ns(&self) -> u64 {
        self.recorder.borrow().window().end
    }
}
