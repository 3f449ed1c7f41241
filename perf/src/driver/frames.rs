//! The `frames` driver, which repeatedly sends one prebuilt batch without a producer session.
//!
//! This driver measures the server alone, without a client's batching, checksums or retries. Each connection has a
//! thread that sends and receives with blocking calls. An open loop uses two threads, so that waiting for a response
//! never delays a send. Producer i writes to partition i modulo the number of partitions.

use std::collections::VecDeque;
use std::sync::mpsc::{SyncSender, TrySendError};
use std::time::Duration;

use anyhow::Context as _;
use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_log::ids::{PartitionId, Timestamp};
use pyralog_wire::Request;
use pyralog_wire::message::{Acks, Append, Reply};

use super::Progress;
use super::connection::Connection;
use crate::clock::{Clock, pause};
use crate::payload::Records;
use crate::recorder::{CompletedOperation, LatencyKind, Recorder, SecondSlice};
use crate::scenario::Scenario;
use crate::schedule::{Arrival, Schedule};

/// The shortest wait for which the thread sleeps instead of spinning.
const SLEEP_MIN: Duration = Duration::from_micros(10);

/// A connection and the prebuilt request that it sends.
pub(crate) struct Frames {
    connection: Connection,
    request: Request,
    payload: Vec<u8>,
    records: u64,
    bytes: u64,
    /// The maximum number of requests in flight, which equals the credit that the server granted.
    in_flight_max: usize,
}

/// The scheduled time and the actual send time of a request in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestTimes {
    due_ns: u64,
    submitted_ns: u64,
}

/// The state of the run that one thread needs.
pub(crate) struct FramesThreadContext<'a> {
    pub(crate) clock: Clock,
    pub(crate) recorder: Recorder,
    pub(crate) progress: &'a Progress,
    /// A callback that receives the statistics of completed seconds.
    pub(crate) on_second: &'a mut dyn FnMut(Vec<SecondSlice>),
    pub(crate) give_up_ns: u64,
    /// The number of bytes after which this connection stops sending, or 0 for no limit.
    pub(crate) bytes_max: u64,
}

impl Frames {
    /// Connects to the shard that owns the partition of producer `index`.
    pub(crate) fn open(
        address: &str,
        log: &str,
        scenario: &Scenario,
        index: u32,
    ) -> anyhow::Result<Self> {
        let (mut first, welcome) = Connection::open(address)?;
        let route = first.route(log)?;
        let partition = index % scenario.partitions;
        let shard = *route.shards.get(partition as usize).context("the partition has no owner")?;
        let port = welcome.shards.get(usize::from(shard)).context("the shard has no port")?.port;
        let host = address.rsplit_once(':').context("expected an address of the form host:port")?.0;
        let (connection, welcome) = Connection::open(&format!("{host}:{port}"))?;
        let durability = Some(scenario.durability.into());
        let request = Append {
            log: route.id,
            partition: PartitionId::new(partition),
            durability,
            acks: Acks::Quorum,
        };
        let (payload, bytes) = batch(scenario, index)?;
        let granted = welcome.limits.credit_bytes / (payload.len() as u64 + 1024);
        let in_flight_max = granted.clamp(1, welcome.limits.credit_requests.into());
        Ok(Self {
            connection,
            request: request.into(),
            payload,
            records: scenario.per_arrival.into(),
            bytes,
            in_flight_max: usize::try_from(in_flight_max).unwrap_or(1),
        })
    }

    /// Runs a closed loop that keeps `in_flight` requests in flight until the run ends.
    pub(crate) fn closed(
        mut self,
        in_flight: u32,
        mut run: FramesThreadContext<'_>,
    ) -> anyhow::Result<Recorder> {
        let end_ns = run.recorder.window().end;
        let depth = (in_flight as usize).min(self.in_flight_max);
        let (mut waiting, mut measured_bytes) = (VecDeque::new(), 0);
        loop {
            let enough = run.bytes_max > 0 && measured_bytes >= run.bytes_max;
            while waiting.len() < depth && !enough && !run.progress.stopped() {
                let now_ns = run.clock.now_ns();
                if now_ns >= end_ns {
                    break;
                }
                run.recorder.offered(now_ns, self.records);
                self.connection.send(&self.request, &self.payload)?;
                waiting.push_back(now_ns);
                if run.recorder.window().contains(&now_ns) {
                    measured_bytes += self.bytes;
                }
            }
            let Some(sent_ns) = waiting.pop_front() else { return Ok(run.recorder) };
            self.receive(&mut run, RequestTimes { due_ns: sent_ns, submitted_ns: sent_ns })?;
        }
    }

    /// Sends each arrival at its scheduled time, while the receiving half of the driver runs on another thread. The
    /// capacity of `waiting` equals the credit that the server granted.
    pub(crate) fn send(
        mut self,
        schedule: Schedule,
        waiting: &SyncSender<RequestTimes>,
        mut run: FramesThreadContext<'_>,
    ) -> anyhow::Result<Recorder> {
        let (end_ns, mut excused, mut measured_bytes) = (run.recorder.window().end, false, 0);
        let due_before_end = |arrival: &Arrival| arrival.due_ns < end_ns;
        for Arrival { due_ns, records } in schedule.take_while(due_before_end) {
            let records = u64::from(records);
            let enough = run.bytes_max > 0 && measured_bytes >= run.bytes_max;
            if enough || run.progress.stopped() {
                break;
            }
            run.recorder.offered(due_ns, records);
            if run.clock.now_ns() < due_ns {
                sleep_until(run.clock, due_ns);
                excused = false;
            }
            let submitted_ns = run.clock.now_ns();
            let measured = run.recorder.window().contains(&due_ns);
            if submitted_ns > run.give_up_ns {
                run.recorder.failed(due_ns, "NotSent", records);
                continue;
            }
            if let Err(TrySendError::Full(entry)) =
                waiting.try_send(RequestTimes { due_ns, submitted_ns })
            {
                run.recorder.waited(due_ns);
                excused = true;
                waiting.send(entry).ok().context("the receiving thread has stopped")?;
            }
            if measured {
                measured_bytes += self.bytes;
                if !excused {
                    run.recorder.latency(
                        LatencyKind::Late,
                        submitted_ns.saturating_sub(due_ns),
                        records,
                    );
                }
            }
            self.connection.send(&self.request, &self.payload)?;
        }
        Ok(run.recorder)
    }

    /// Receives one response and records it for the request that `due` describes.
    pub(crate) fn receive(
        &mut self,
        run: &mut FramesThreadContext<'_>,
        due: RequestTimes,
    ) -> anyhow::Result<()> {
        let RequestTimes { due_ns, submitted_ns } = due;
        let reply = self.connection.receive()?;
        let end_ns = run.clock.now_ns();
        let (records, bytes) = (self.records, self.bytes);
        match reply {
            Reply::Done(_) => {
                run.recorder
                    .done(LatencyKind::Ack, CompletedOperation { due_ns, end_ns, records, bytes });
                if run.recorder.window().contains(&due_ns) {
                    run.recorder.latency(
                        LatencyKind::Service,
                        end_ns.saturating_sub(submitted_ns),
                        records,
                    );
                    run.recorder.client(1, 0);
                }
            }
            Reply::Refused(error) => {
                let code = pyralog_wire::ErrorCode::from_number(error.number);
                let name = code.map_or("UnknownCode", pyralog_wire::ErrorCode::name);
                run.recorder.failed(due_ns, name, records);
            }
        }
        let slices = run.recorder.take_slices();
        if !slices.is_empty() {
            (run.on_second)(slices);
        }
        Ok(())
    }

    /// Splits the driver into a sending half and a receiving half, for use on two threads.
    pub(crate) fn split(self) -> anyhow::Result<(Self, Self)> {
        let (sender, receiver) = self.connection.split()?;
        let (request, payload) = (self.request.clone(), self.payload.clone());
        let sender = Self { connection: sender, request, payload, ..self };
        let receiver = Self {
            connection: receiver,
            request: sender.request.clone(),
            payload: Vec::new(),
            ..sender
        };
        Ok((sender, receiver))
    }

    /// Returns the maximum number of requests in flight.
    pub(crate) fn in_flight_max(&self) -> usize {
        self.in_flight_max
    }
}

/// Builds one batch that can be sent repeatedly. It has no producer session, so the server does not deduplicate it.
/// Also returns the total size of its keys and values.
fn batch(scenario: &Scenario, index: u32) -> anyhow::Result<(Vec<u8>, u64)> {
    let config = BuilderConfig {
        codec: scenario.codec.into(),
        batch_bytes_max: pyralog_client::limits::BATCH_BYTES_MAX,
        ..BuilderConfig::default()
    };
    let mut builder = RowsBuilder::new(config);
    let mut records = Records::new(scenario, index);
    let mut bytes = 0;
    for _ in 0..scenario.per_arrival {
        let made = records.next(0);
        bytes += made.bytes();
        let create_time = Timestamp::new(1_735_689_600_000_000);
        let record = Record { key: made.key, value: Some(made.value), create_time, headers: &[] };
        builder.push(&record).context("an arrival does not fit in one batch: lower per_arrival")?;
    }
    let mut payload = Vec::new();
    builder.finish_into(&mut payload, None)?;
    Ok((payload, bytes))
}

/// Blocks until `due_ns`, or slightly longer.
fn sleep_until(clock: Clock, due_ns: u64) {
    loop {
        let left = Duration::from_nanos(due_ns.saturating_sub(clock.now_ns()));
        if left.is_zero() {
            return;
        }
        if left < SLEEP_MIN {
            std::hint::spin_loop();
        } else {
            pause(left);
        }
    }
}
