//! A connection for protocols whose responses arrive in the order of the requests, such as Redis's and Kafka's.
//!
//! The requests of one arrival are written together, and complete together with their last response.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::rc::Rc;

use anyhow::{Context as _, anyhow, ensure};
use futures_util::FutureExt as _;
use futures_util::future::Map;
use pyralog_text::exit::{Failure, Status};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::{
    AcceptedRecord, Counters, DeliveryOutcome, OutgoingRecord, SendRejection, Target, spawn,
};
use crate::limits::{ARRIVALS_IN_FLIGHT_MAX, DRAIN_MAX, RESPONSE_BYTES_MAX};
use crate::recorder::LatencyKind;

/// The free space of the receive buffer before each read, in bytes.
const RECEIVE_BYTES: usize = 64 << 10;
const DISCONNECTED: &str = "Disconnected";

type Received = Result<DeliveryOutcome, oneshot::error::RecvError>;
type Delivery = Map<oneshot::Receiver<DeliveryOutcome>, fn(Received) -> DeliveryOutcome>;

/// The encoding of requests and the decoding of responses.
pub(crate) trait Protocol: 'static {
    /// The kind of latency under which response times are recorded.
    const LATENCY: LatencyKind;

    /// Encodes a record, and returns the number of requests that it has completed in `out`. The last record of an
    /// arrival is tracked, and must complete one.
    fn encode(&mut self, record: OutgoingRecord<'_>, out: &mut Vec<u8>) -> u32;

    /// Removes one response from `bytes`. Returns `None` if it is incomplete, and may then leave `bytes` in any state.
    fn decode(bytes: &mut &[u8]) -> Option<DeliveryOutcome>;
}

/// A pipelined connection. It is not reopened after a failure.
pub(crate) struct Pipeline<P> {
    protocol: P,
    shared: Rc<Shared>,
    /// The requests of the current arrival, and their number.
    arrival: (Vec<u8>, u32),
    unsent_bytes_max: usize,
}

#[derive(Default)]
struct Shared {
    unsent: RefCell<Vec<u8>>,
    arrivals: RefCell<VecDeque<PendingArrival>>,
    completed: Cell<u64>,
    is_closed: Cell<bool>,
    has_unsent: Notify,
    has_room: Notify,
}

struct PendingArrival {
    responses: u32,
    /// The first error, or the bytes of the responses so far.
    outcome: DeliveryOutcome,
    done: oneshot::Sender<DeliveryOutcome>,
}

/// Opens a blocking connection, for the requests that precede or follow the load.
pub(super) fn open(address: &str) -> Result<TcpStream, Failure> {
    let stream = TcpStream::connect(address).map_err(|error| {
        Failure::new(Status::Unavailable, format!("cannot connect to {address}: {error}"))
    })?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(DRAIN_MAX))?;
    stream.set_write_timeout(Some(DRAIN_MAX))?;
    Ok(stream)
}

/// Sends requests on a blocking connection, and reads until `decode` accepts the responses.
pub(super) fn exchange<T>(
    mut stream: &TcpStream,
    requests: &[u8],
    decode: impl Fn(&[u8]) -> Option<T>,
) -> anyhow::Result<T> {
    stream.write_all(requests).context("cannot send a request")?;
    let (mut received, mut part) = (Vec::new(), vec![0; RECEIVE_BYTES]);
    loop {
        let len = stream
            .read(&mut part)
            .map_err(|_| anyhow!("the server did not respond: check the port and --driver"))?;
        ensure!(len > 0, "the server closed the connection: check the port, --driver and --user");
        received.extend_from_slice(&part[..len]);
        ensure!(received.len() <= RESPONSE_BYTES_MAX, "the server's response is too long");
        if let Some(response) = decode(&received) {
            return Ok(response);
        }
    }
}

impl<P: Protocol> Pipeline<P> {
    /// Takes over a connection. Its tasks end with the thread's runtime.
    pub(super) fn new(protocol: P, stream: TcpStream, buffer_bytes: u64) -> Result<Self, Failure> {
        stream.set_nonblocking(true)?;
        let (reader, writer) = tokio::net::TcpStream::from_std(stream)?.into_split();
        let shared = Rc::new(Shared::default());
        spawn(Rc::clone(&shared).write(writer));
        spawn(Rc::clone(&shared).read(reader, P::decode));
        let unsent_bytes_max = usize::try_from(buffer_bytes).unwrap_or(usize::MAX);
        Ok(Self { protocol, shared, arrival: (Vec::new(), 0), unsent_bytes_max })
    }
}

impl<P: Protocol> Target for Pipeline<P> {
    const LATENCY: LatencyKind = P::LATENCY;

    type Delivery = Delivery;

    fn try_send(
        &mut self,
        record: OutgoingRecord<'_>,
    ) -> Result<AcceptedRecord<Delivery>, SendRejection> {
        let (mut unsent, mut arrivals) =
            (self.shared.unsent.borrow_mut(), self.shared.arrivals.borrow_mut());
        if self.shared.is_closed.get() {
            return Err(SendRejection::Failed(DISCONNECTED));
        }
        if unsent.len() >= self.unsent_bytes_max || arrivals.len() > ARRIVALS_IN_FLIGHT_MAX as usize
        {
            return Err(SendRejection::Full);
        }
        let (requests, count) = &mut self.arrival;
        *count += self.protocol.encode(record, requests);
        if !record.tracked {
            return Ok(None);
        }
        unsent.append(requests);
        self.shared.has_unsent.notify_one();
        let (done, delivery) = oneshot::channel();
        arrivals.push_back(PendingArrival {
            responses: std::mem::take(count),
            outcome: Ok(0),
            done,
        });
        let flatten: fn(Received) -> DeliveryOutcome = |it| it.unwrap_or(Err(DISCONNECTED));
        Ok(Some((0, delivery.map(flatten))))
    }

    fn counters(&self) -> Counters {
        Counters { batches: self.shared.completed.get(), ..Counters::default() }
    }

    async fn send(
        &mut self,
        record: OutgoingRecord<'_>,
    ) -> Result<AcceptedRecord<Delivery>, SendRejection> {
        loop {
            match self.try_send(record) {
                Err(SendRejection::Full) => {}
                sent => return sent,
            }
            if timeout(DRAIN_MAX, self.shared.has_room.notified()).await.is_err() {
                self.shared.close();
            }
        }
    }
}

impl Shared {
    /// Fails all pending and future arrivals.
    fn close(&self) {
        self.is_closed.set(true);
        self.arrivals.take();
        self.has_room.notify_one();
    }

    async fn write(self: Rc<Self>, mut socket: OwnedWriteHalf) {
        let mut sending = Vec::new();
        while socket.write_all(&sending).await.is_ok() {
            sending.clear();
            self.has_unsent.notified().await;
            sending = self.unsent.replace(sending);
            self.has_room.notify_one();
        }
        self.close();
    }

    async fn read(
        self: Rc<Self>,
        mut socket: OwnedReadHalf,
        decode: fn(&mut &[u8]) -> Option<DeliveryOutcome>,
    ) {
        let mut received = Vec::new();
        while received.len() <= RESPONSE_BYTES_MAX {
            received.reserve(RECEIVE_BYTES);
            let Ok(1..) = socket.read_buf(&mut received).await else { break };
            let (mut rest, mut used) = (&received[..], 0);
            while let Some(outcome) = decode(&mut rest) {
                used = received.len() - rest.len();
                self.complete(outcome);
            }
            received.drain(..used);
            self.has_room.notify_one();
        }
        self.close();
    }

    /// Adds the outcome of a request to the oldest arrival.
    fn complete(&self, outcome: DeliveryOutcome) {
        let mut arrivals = self.arrivals.borrow_mut();
        let Some(first) = arrivals.front_mut() else { return };
        first.outcome = first.outcome.and_then(|bytes| Ok(bytes + outcome?));
        first.responses -= 1;
        if let Some(arrival) = arrivals.pop_front_if(|it| it.responses == 0) {
            self.completed.set(self.completed.get() + 1);
            // The send fails only if the producer has given up on this arrival.
            arrival.done.send(arrival.outcome).ok();
        }
    }
}
