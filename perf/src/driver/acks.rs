//! Waits for acknowledgements, with one task per partition, because a partition responds in order.
//!
//! If all records of an arrival go to one partition, only the last record is awaited. Appends to a partition complete
//! in order, so once the last record is acknowledged, all earlier ones have completed. (If an earlier batch fails and
//! the last one succeeds, the client's own failure counter still shows the failure.) If an arrival is spread over
//! several partitions, its last record in each partition is awaited.

use std::cell::Cell;
use std::rc::Rc;

use tokio::sync::Semaphore;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use tokio::time::timeout_at;

use super::{DeliveryOutcome, ThreadState, spawn};
use crate::recorder::{CompletedOperation, LatencyKind};

/// An arrival that was passed to the target.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentArrival {
    /// The scheduled time of the arrival.
    pub(crate) due_ns: u64,
    /// The time at which the arrival was passed to the target.
    pub(crate) submitted_ns: u64,
    /// The number of records that the target accepted.
    pub(crate) records: u64,
    /// The total bytes of the accepted records.
    pub(crate) bytes: u64,
}

/// The combined outcome of an arrival that spans several partitions.
struct MultiPartitionArrival {
    left: Cell<u32>,
    answer: Cell<DeliveryOutcome>,
}

/// A delivery in its partition's queue. In an open loop, the client's buffer limits the length of the queue. In a
/// closed loop, the semaphore's permits limit it.
struct PendingDelivery<D> {
    delivery: D,
    sent: SentArrival,
    group: Option<Rc<MultiPartitionArrival>>,
}

/// The state shared by the tasks that wait for one producer's acknowledgements.
struct Shared {
    local: Rc<ThreadState>,
    latency: LatencyKind,
    /// The semaphore that limits the arrivals in flight in a closed loop.
    permits: Option<Rc<Semaphore>>,
    outstanding: Cell<u64>,
    ended: Cell<CompletedCounts>,
}

/// Counts of the records that have completed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CompletedCounts {
    /// The number of records appended to the log.
    pub(crate) appended: u64,
    /// The number of records that failed.
    pub(crate) failed: u64,
}

/// The pending acknowledgements of one producer.
pub(crate) struct Acks<D> {
    shared: Rc<Shared>,
    /// A queue for each partition that was written to.
    queues: Vec<Option<UnboundedSender<PendingDelivery<D>>>>,
    tasks: Vec<JoinHandle<()>>,
    /// The current arrival's last delivery in each partition. `touched` lists the partitions that have one.
    latest: Vec<Option<D>>,
    touched: Vec<u32>,
}

impl<D: Future<Output = DeliveryOutcome> + 'static> Acks<D> {
    /// Creates an empty tracker that records response times under `latency`.
    pub(crate) fn new(
        local: Rc<ThreadState>,
        latency: LatencyKind,
        permits: Option<Rc<Semaphore>>,
    ) -> Self {
        let shared =
            Shared { local, latency, permits, outstanding: Cell::new(0), ended: Cell::default() };
        Self {
            shared: Rc::new(shared),
            queues: Vec::new(),
            tasks: Vec::new(),
            latest: Vec::new(),
            touched: Vec::new(),
        }
    }

    /// Registers a tracked record of the arrival that is being sent.
    pub(crate) fn tracked(&mut self, partition: u32, delivery: D) {
        let index = partition as usize;
        if self.latest.len() <= index {
            self.latest.resize_with(index + 1, || None);
        }
        if self.latest[index].replace(delivery).is_none() {
            self.touched.push(partition);
        }
    }

    /// Marks the current arrival as sent, and starts waiting for its tracked records.
    pub(crate) fn sent(&mut self, sent: SentArrival) {
        let parts = u32::try_from(self.touched.len()).unwrap_or(u32::MAX);
        if parts == 0 {
            // The target accepted no record, and the failures are already counted.
            self.shared.permit();
            return;
        }
        self.shared.outstanding.set(self.shared.outstanding.get() + sent.records);
        let group =
            || Rc::new(MultiPartitionArrival { left: Cell::new(parts), answer: Cell::new(Ok(0)) });
        let group = (parts > 1).then(group);
        for partition in std::mem::take(&mut self.touched) {
            let delivery = self.latest[partition as usize].take();
            let delivery = delivery.expect("a touched partition has a delivery");
            let waiting = PendingDelivery { delivery, sent, group: group.clone() };
            // The send cannot fail, because the task runs until this queue is closed.
            self.queue(partition).send(waiting).ok();
        }
    }

    /// Waits until all records are acknowledged or abandoned, and returns the counts.
    pub(crate) async fn finish(mut self) -> CompletedCounts {
        self.queues.clear();
        let local = Rc::clone(&self.shared.local);
        let mut give_up = local.clock.at(local.give_up_ns);
        for mut task in self.tasks {
            if local.progress.stopped() {
                // The run was stopped early, so wait at most one more second and ignore the remaining records.
                give_up = give_up.min(local.clock.at(local.clock.now_ns() + 1_000_000_000));
            }
            if timeout_at(give_up, &mut task).await.is_err() {
                task.abort();
                give_up = local.clock.at(0);
            }
        }
        let left = self.shared.outstanding.get();
        if left > 0 && !local.progress.stopped() {
            let due_ns = local.end_ns().saturating_sub(1);
            local.recorder.borrow_mut().failed(due_ns, "Unfinished", left);
        }
        self.shared.ended.get()
    }

    fn queue(&mut self, partition: u32) -> &UnboundedSender<PendingDelivery<D>> {
        let index = partition as usize;
        if self.queues.len() <= index {
            self.queues.resize_with(index + 1, || None);
        }
        self.queues[index].get_or_insert_with(|| {
            let (queue, waiting) = unbounded_channel();
            self.tasks.push(spawn(wait(waiting, Rc::clone(&self.shared))));
            queue
        })
    }
}

impl Shared {
    fn permit(&self) {
        if let Some(permits) = &self.permits {
            permits.add_permits(1);
        }
    }

    /// Records the outcome of an arrival.
    fn ended(&self, sent: SentArrival, answer: DeliveryOutcome) {
        self.outstanding.set(self.outstanding.get() - sent.records);
        let mut ended = self.ended.get();
        let mut recorder = self.local.recorder.borrow_mut();
        let SentArrival { due_ns, submitted_ns, records, bytes } = sent;
        match answer {
            Err(code) => {
                ended.failed += records;
                recorder.failed(due_ns, code, records);
            }
            Ok(received) => {
                ended.appended += records;
                let end_ns = self.local.clock.now_ns();
                let done = CompletedOperation { due_ns, end_ns, records, bytes: bytes + received };
                recorder.done(self.latency, done);
                if recorder.window().contains(&due_ns) {
                    recorder.latency(
                        LatencyKind::Service,
                        end_ns.saturating_sub(submitted_ns),
                        records,
                    );
                }
            }
        }
        drop(recorder);
        self.ended.set(ended);
        self.permit();
    }
}

/// Waits for the deliveries of one partition, in order.
async fn wait<D>(mut queue: UnboundedReceiver<PendingDelivery<D>>, shared: Rc<Shared>)
where
    D: Future<Output = DeliveryOutcome>,
{
    while let Some(waiting) = queue.recv().await {
        let answer = waiting.delivery.await;
        let Some(group) = waiting.group else {
            shared.ended(waiting.sent, answer);
            continue;
        };
        let so_far = group.answer.get();
        group.answer.set(so_far.and_then(|bytes| Ok(bytes + answer?)));
        group.left.set(group.left.get() - 1);
        if group.left.get() == 0 {
            shared.ended(waiting.sent, group.answer.get());
        }
    }
}
