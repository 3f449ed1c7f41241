//! The loop of one producer. It sends records at their scheduled time, and attributes any delay to the server or the
//! load generator.
//!
//! An arrival's latency counts from its scheduled time. If an arrival is sent late because the target had no room
//! (backpressure), it is *excused*: the delay is attributed to the server. Later arrivals are excused too, until the
//! producer has caught up. Any other delay counts as lateness of the load generator, so that a run can be discarded if
//! the generator was too slow.

use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::acks::{Acks, CompletedCounts, SentArrival};
use super::{Counters, OutgoingRecord, SendRejection, SentRecords, Target, ThreadState};
use crate::clock::Pacer;
use crate::limits::{ARRIVALS_PER_YIELD, BYTES_PER_YIELD};
use crate::payload::Records;
use crate::recorder::LatencyKind;
use crate::schedule::{Arrival, Schedule};

/// The time that a closed loop waits for an acknowledgement before it checks the clock.
const PERMIT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The policy that determines when a producer sends.
pub(crate) enum Plan {
    /// An open loop, which sends at the scheduled times.
    Open(Schedule),
    /// A closed loop, which sends whenever fewer than `in_flight` arrivals of `per_arrival` records are in flight.
    Closed { in_flight: u32, per_arrival: u32 },
}

/// The routing of arrivals to partitions.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Route {
    /// All arrivals go to one partition, which the target determines.
    One,
    /// Arrivals go round-robin to `of` partitions, starting with `next`.
    Spread { next: u32, of: u32 },
    /// The target chooses the partition of each record.
    Any,
}

/// One producer of the load generator.
pub(crate) struct Producer<T: Target, P> {
    pub(crate) target: T,
    pub(crate) pacer: P,
    pub(crate) records: Records,
    pub(crate) route: Route,
    /// The number of bytes after which the producer stops sending, or 0 for no limit.
    pub(crate) bytes_max: u64,
    pub(crate) local: Rc<ThreadState>,
}

/// The result of passing an arrival to the target.
struct SubmittedArrival {
    sent: SentArrival,
    waited: bool,
}

/// The state of the producer loop.
#[derive(Default)]
struct ProducerLoopState {
    /// The bytes sent since the loop last yielded to the client's tasks.
    bytes: u64,
    arrivals: u32,
    /// The target's counters at the start of the measurement window.
    before: Option<Counters>,
    /// The bytes scheduled within the measurement window so far.
    measured_bytes: u64,
}

impl<T: Target, P: Pacer> Producer<T, P> {
    /// Sends all arrivals and waits for their outcomes.
    pub(crate) async fn run(mut self, plan: Plan) {
        let mut turn = ProducerLoopState::default();
        let ended = match plan {
            Plan::Open(schedule) => self.open(schedule, &mut turn).await,
            Plan::Closed { in_flight, per_arrival } => {
                self.closed(in_flight, per_arrival, &mut turn).await
            }
        };
        let (before, after) = (turn.before.unwrap_or_default(), self.target.counters());
        let mut recorder = self.local.recorder.borrow_mut();
        recorder.client(after.batches - before.batches, after.retries - before.retries);
        // Add the failures that only the client saw. Only the last record of an arrival is awaited, so failures of the
        // other records have not been counted yet.
        let unseen = after.failed.saturating_sub(ended.failed);
        if unseen > 0 {
            let due_ns = recorder.window().end.saturating_sub(1);
            recorder.failed(due_ns, "Undelivered", unseen);
        }
        drop(recorder);
        self.local.progress.producer_ended(ended.appended);
    }

    async fn open(
        &mut self,
        mut schedule: Schedule,
        turn: &mut ProducerLoopState,
    ) -> CompletedCounts {
        let local = Rc::clone(&self.local);
        let mut acks = Acks::new(Rc::clone(&local), T::LATENCY, None);
        let (end_ns, mut excused) = (local.end_ns(), false);
        let due_before_end = |arrival: &Arrival| arrival.due_ns < end_ns;
        while let Some(arrival) = schedule.next().filter(due_before_end) {
            if self.ended(turn) {
                break;
            }
            let due_ns = arrival.due_ns;
            local.recorder.borrow_mut().offered(due_ns, arrival.records.into());
            if local.clock.now_ns() < due_ns {
                self.pacer.until(local.clock, due_ns).await;
                (excused, turn.bytes, turn.arrivals) = (false, 0, 0);
            }
            let handed_ns = local.clock.now_ns();
            if handed_ns > local.give_up_ns {
                self.not_sent(arrival, schedule);
                break;
            }
            let handed = self.submit_arrival(arrival, handed_ns, &mut acks).await;
            acks.sent(handed.sent);
            excused |= handed.waited;
            self.note(&handed, excused);
            self.yield_periodically(turn, &handed).await;
        }
        acks.finish().await
    }

    async fn closed(
        &mut self,
        in_flight: u32,
        records: u32,
        turn: &mut ProducerLoopState,
    ) -> CompletedCounts {
        let local = Rc::clone(&self.local);
        let permits = Rc::new(Semaphore::new(in_flight as usize));
        let mut acks = Acks::new(Rc::clone(&local), T::LATENCY, Some(Rc::clone(&permits)));
        let end_ns = local.end_ns();
        loop {
            let now_ns = local.clock.now_ns();
            if now_ns >= end_ns || self.ended(turn) {
                break;
            }
            // The wait times out if the server stalls. Then check whether the run is over, and wait again.
            let wait = timeout(PERMIT_POLL_INTERVAL, permits.acquire());
            let Ok(Ok(permit)) = wait.await else { continue };
            // The acknowledgement returns the permit.
            permit.forget();
            let now_ns = local.clock.now_ns();
            if now_ns >= end_ns {
                break;
            }
            let arrival = Arrival { due_ns: now_ns, records };
            local.recorder.borrow_mut().offered(now_ns, records.into());
            let handed = self.submit_arrival(arrival, now_ns, &mut acks).await;
            acks.sent(handed.sent);
            if handed.waited {
                local.recorder.borrow_mut().waited(now_ns);
            }
            self.yield_periodically(turn, &handed).await;
        }
        acks.finish().await
    }

    /// Counts a wait if the arrival had to wait for room. Unless the delay is attributed to the server (`excused`),
    /// also adds the arrival's lateness to the histogram.
    fn note(&self, handed: &SubmittedArrival, excused: bool) {
        let SentArrival { due_ns, submitted_ns, records, .. } = handed.sent;
        let mut recorder = self.local.recorder.borrow_mut();
        if handed.waited {
            recorder.waited(due_ns);
        }
        if !excused && recorder.window().contains(&due_ns) {
            recorder.latency(LatencyKind::Late, submitted_ns.saturating_sub(due_ns), records);
        }
    }

    fn ended(&self, turn: &ProducerLoopState) -> bool {
        let enough = self.bytes_max > 0 && turn.measured_bytes >= self.bytes_max;
        enough || self.local.progress.stopped()
    }

    /// Passes the records of an arrival to the target, waiting for room if necessary.
    async fn submit_arrival(
        &mut self,
        arrival: Arrival,
        submitted_ns: u64,
        acks: &mut Acks<T::Delivery>,
    ) -> SubmittedArrival {
        let Arrival { due_ns, records } = arrival;
        let (partition, all_tracked) = match &mut self.route {
            Route::One => (None, false),
            Route::Any => (None, true),
            Route::Spread { next, of } => {
                let partition = *next;
                *next = (partition + 1) % *of;
                (Some(partition), false)
            }
        };
        let untracked = if all_tracked { 0 } else { records.saturating_sub(1) };
        let SentRecords { records: first, bytes, mut waited } =
            self.target.send_many(&mut self.records, untracked, partition).await;
        let mut sent = SentArrival { due_ns, submitted_ns, records: first.into(), bytes };
        for index in first..records {
            let made = self.records.next(due_ns);
            let (key, value, bytes) = (made.key, made.value, made.bytes());
            let tracked = all_tracked || index + 1 == records;
            let record = OutgoingRecord { key, value, partition, tracked };
            let mut taken = self.target.try_send(record);
            if taken.as_ref().is_err_and(|why| *why == SendRejection::Full) {
                waited = true;
                taken = self.target.send(record).await;
            }
            match taken {
                Ok(delivery) => {
                    sent.records += 1;
                    sent.bytes += bytes;
                    if let Some((partition, delivery)) = delivery {
                        acks.tracked(partition, delivery);
                    }
                }
                Err(SendRejection::Failed(code)) => {
                    self.local.recorder.borrow_mut().failed(due_ns, code, 1);
                }
                Err(SendRejection::Full) => {
                    unreachable!("`send` waits for room and never returns Full")
                }
            }
        }
        SubmittedArrival { sent, waited }
    }

    /// Periodically yields to the client's tasks. The runtime is single-threaded, so those tasks can send only when
    /// this loop yields.
    async fn yield_periodically(&self, turn: &mut ProducerLoopState, handed: &SubmittedArrival) {
        if self.local.recorder.borrow().window().contains(&handed.sent.due_ns) {
            turn.before.get_or_insert_with(|| self.target.counters());
            turn.measured_bytes += handed.sent.bytes;
        }
        turn.bytes += handed.sent.bytes;
        turn.arrivals += 1;
        if turn.bytes >= BYTES_PER_YIELD || turn.arrivals >= ARRIVALS_PER_YIELD {
            (turn.bytes, turn.arrivals) = (0, 0);
            tokio::task::yield_now().await;
        }
    }

    /// Counts this arrival and all later ones as offered and failed, because no time is left to send them.
    fn not_sent(&self, first: Arrival, rest: Schedule) {
        let mut recorder = self.local.recorder.borrow_mut();
        let end_ns = recorder.window().end;
        recorder.failed(first.due_ns, "NotSent", first.records.into());
        for arrival in rest.take_while(|arrival| arrival.due_ns < end_ns) {
            recorder.offered(arrival.due_ns, arrival.records.into());
            recorder.failed(arrival.due_ns, "NotSent", arrival.records.into());
        }
    }
}

#[cfg(test)]
mod tests;
