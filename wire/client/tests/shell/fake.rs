//! A fake server that runs in the test's own runtime. It implements the wire protocol, in-memory logs and producer
//! sessions, and injects faults on request.

mod sequences;
mod state;

use std::time::Duration;

use pyralog_client::{ErrorCode, ErrorReply, Timestamp};
use pyralog_wire::frame::FrameLimits;
use pyralog_wire::message::{ConnectionLimits, Fetch, FetchFrom, ShardAddress, Welcome};
use pyralog_wire::{
    Correlation, Decoded, FrameDecoder, Kind, Request, Response, encode_error, encode_response,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot, watch};

use state::FakeServerState;
pub(crate) use state::scarab;

/// The behavior of the server in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Greeting {
    Proper,
    /// Respond with a protocol version that the client did not offer.
    Version(u16),
    /// Reject the handshake with this error code.
    Refuse(ErrorCode),
    /// Respond in HTTP instead of the wire protocol.
    Http,
    /// Never respond.
    Silent,
    /// Respond normally, except on the second connection, which gets no response.
    SilentOnce,
}

/// A fault to inject into the next request, such as an append or a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Close the connection before executing the request.
    CloseBefore,
    /// Execute the request, then close the connection.
    CloseAfter,
    /// Execute the request, then close the connection in the middle of the response.
    CloseWithin,
    /// Reject the request with this error code.
    Refuse(ErrorCode),
    /// Reject the request as busy, with this backoff in milliseconds.
    Busy(u64),
    /// Forget all producer sessions, then execute the request.
    ForgetSessions,
    /// Execute the request but never respond.
    Swallow,
    /// Alter the first value of the last batch.
    Corrupt,
    /// Report the records in this range as corrupt.
    Damaged(u64, u64),
    /// Send half of the response, and the rest only when another fetch arrives.
    HoldBack,
}

/// The configuration of the fake server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FakeConfig {
    pub(crate) greeting: Greeting,
    pub(crate) credit_requests: u32,
    /// Whether responses are sent one byte at a time.
    pub(crate) dribble: bool,
    /// The number of requests that the server responds to on the first connection. It does not read later ones.
    pub(crate) deaf_after: u32,
    pub(crate) append_faults: &'static [Fault],
    pub(crate) fetch_faults: &'static [Fault],
    pub(crate) deal_faults: &'static [Fault],
    pub(crate) take_faults: &'static [Fault],
    pub(crate) key_faults: &'static [Fault],
    pub(crate) node: u64,
    pub(crate) cluster: u64,
    /// The slot from which ids are issued.
    pub(crate) slot: u16,
    /// The port that is advertised for shard 1, if it is not the shared port.
    pub(crate) second_port: Option<u16>,
}

impl Default for FakeConfig {
    fn default() -> Self {
        Self {
            greeting: Greeting::Proper,
            credit_requests: 64,
            dribble: false,
            deaf_after: u32::MAX,
            append_faults: &[],
            fetch_faults: &[],
            deal_faults: &[],
            take_faults: &[],
            key_faults: &[],
            node: 7,
            cluster: 9,
            slot: 1,
            second_port: None,
        }
    }
}

/// A running fake server. It stops when the runtime shuts down.
#[derive(Clone, Debug)]
pub(crate) struct FakeServer {
    pub(crate) address: String,
    brain: mpsc::Sender<StateCommand>,
    down: watch::Sender<bool>,
    silent: watch::Sender<bool>,
}

/// A message from a test or a connection to the task that owns the server's state.
enum StateCommand {
    Carry(Box<Request>, Vec<u8>, oneshot::Sender<ConnectionAction>),
    /// Return the values stored in a partition of the first log, in order, as text.
    Values(u32, oneshot::Sender<Vec<String>>),
    AppendFault(Fault),
    DealFault(Fault),
    /// Return the number of id requests received.
    Deals(oneshot::Sender<u64>),
    /// Reset all counters, as if the server had lost its disk.
    ForgetCounters,
    /// Close all connections.
    Hangup,
    /// Delete the records below this offset in a partition of the first log.
    Trim(u32, u64),
    /// Delete the records from this offset on in the first partition of a log, as a crash would.
    Lose(&'static str, u64),
    /// In the first partition of the first log, replace the body of the batch at this offset. The new body has invalid
    /// rows but valid checksums.
    Spoil(u64),
    /// Return the number of fetches received.
    Fetches(oneshot::Sender<u64>),
    /// Become a different cluster that has these logs.
    Reborn(Vec<&'static str>),
}

/// The action that a connection takes in response to a request.
enum ConnectionAction {
    Answer(Response, Vec<u8>),
    Refuse(ErrorReply),
    Close,
    /// Send half of the response, then close the connection.
    Break(Response),
    /// Send half of the response, and the rest when another fetch arrives.
    HoldBack(Response, Vec<u8>),
    Nothing,
}

impl FakeServer {
    pub(crate) async fn start(manners: FakeConfig) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (brain, asks) = mpsc::channel(64);
        let (signal, changes) = watch::channel(());
        let (cluster, clusters) = watch::channel(manners.cluster);
        let (down, is_down) = watch::channel(false);
        let (silent, is_silent) = watch::channel(false);
        tokio::spawn(FakeServerState::new(manners, address.port(), (signal, cluster)).run(asks));
        let asking = brain.clone();
        tokio::spawn(async move {
            let mut number = 0;
            while let Ok((stream, _)) = listener.accept().await {
                if *is_down.borrow() {
                    continue;
                }
                number += 1;
                let (stream, writing) = stream.into_split();
                let (out, outbox) = mpsc::channel(16);
                let (fetches, asked) = watch::channel(());
                let step = if manners.dribble { 1 } else { usize::MAX };
                tokio::spawn(write(writing, (outbox, asked), step));
                let mut ending = clusters.clone();
                ending.mark_unchanged();
                let cluster = ending.clone();
                let closing = out.clone();
                let connection = Connection {
                    manners,
                    number,
                    cluster,
                    is_silent: is_silent.clone(),
                    port: address.port(),
                    stream,
                    out,
                    brain: asking.clone(),
                    changes: changes.clone(),
                    fetches,
                };
                let running = tokio::spawn(connection.run());
                tokio::spawn(async move {
                    ending.changed().await.ok();
                    running.abort();
                    closing.send(None).await.ok();
                });
            }
        });
        Self { address: address.to_string(), brain, down, silent }
    }

    pub(crate) async fn values(&self, partition: u32) -> Vec<String> {
        let (reply, answer) = oneshot::channel();
        self.send_command(StateCommand::Values(partition, reply)).await;
        answer.await.unwrap()
    }

    pub(crate) async fn fetches(&self) -> u64 {
        let (reply, answer) = oneshot::channel();
        self.send_command(StateCommand::Fetches(reply)).await;
        answer.await.unwrap()
    }

    pub(crate) async fn append_fault(&self, fault: Fault) {
        self.send_command(StateCommand::AppendFault(fault)).await;
    }

    /// Injects a fault into the next request for ids.
    pub(crate) async fn deal_fault(&self, fault: Fault) {
        self.send_command(StateCommand::DealFault(fault)).await;
    }

    pub(crate) async fn deals(&self) -> u64 {
        let (reply, answer) = oneshot::channel();
        self.send_command(StateCommand::Deals(reply)).await;
        answer.await.unwrap()
    }

    pub(crate) async fn forget_counters(&self) {
        self.send_command(StateCommand::ForgetCounters).await;
    }

    /// Closes all connections, and closes new ones immediately.
    pub(crate) async fn down(&self) {
        self.down.send_replace(true);
        self.send_command(StateCommand::Hangup).await;
    }

    /// Accepts connections again, with all state intact.
    pub(crate) fn up(&self) {
        self.down.send_replace(false);
    }

    /// Sets whether the handshakes of new connections are stalled.
    pub(crate) fn be_silent(&self, silent: bool) {
        self.silent.send_replace(silent);
    }

    pub(crate) async fn trim(&self, partition: u32, low: u64) {
        self.send_command(StateCommand::Trim(partition, low)).await;
    }

    pub(crate) async fn lose(&self, log: &'static str, from: u64) {
        self.send_command(StateCommand::Lose(log, from)).await;
    }

    pub(crate) async fn spoil(&self, base: u64) {
        self.send_command(StateCommand::Spoil(base)).await;
    }

    /// Closes all connections and restarts without data, as a different cluster. The new cluster creates `logs` and
    /// reuses the old log ids for them.
    pub(crate) async fn restart_as_new_cluster(&self, logs: &[&'static str]) {
        self.send_command(StateCommand::Reborn(logs.to_vec())).await;
    }

    async fn send_command(&self, ask: StateCommand) {
        assert!(self.brain.send(ask).await.is_ok(), "the fake server is gone");
    }
}

fn limits(manners: FakeConfig) -> ConnectionLimits {
    ConnectionLimits {
        body_bytes_max: 1 << 20,
        payload_bytes_max: 16 << 20,
        batch_bytes_max: 8 << 20,
        fetch_bytes_max: 16 << 20,
        wait_ms_max: 60_000,
        idle_ms_max: 300_000,
        credit_requests: manners.credit_requests,
        credit_bytes: 32 << 20,
    }
}

struct Connection {
    manners: FakeConfig,
    /// The number of connections so far, including this one.
    number: u32,
    /// The current cluster id. The connection closes when it changes.
    cluster: watch::Receiver<u64>,
    is_silent: watch::Receiver<bool>,
    port: u16,
    stream: OwnedReadHalf,
    /// The channel to the writer task. `None` closes the connection.
    out: mpsc::Sender<Option<Vec<u8>>>,
    brain: mpsc::Sender<StateCommand>,
    changes: watch::Receiver<()>,
    /// Signals every fetch that arrives.
    fetches: watch::Sender<()>,
}

/// Writes the chunks from the channel in order. An empty chunk pauses writing until a fetch arrives, unless one has
/// arrived since the previous chunk.
async fn write(
    mut stream: OwnedWriteHalf,
    (mut out, mut fetches): (mpsc::Receiver<Option<Vec<u8>>>, watch::Receiver<()>),
    step: usize,
) {
    while let Some(Some(bytes)) = out.recv().await {
        if bytes.is_empty() && fetches.changed().await.is_err() {
            return;
        }
        fetches.mark_unchanged();
        for piece in bytes.chunks(step) {
            if stream.write_all(piece).await.is_err() {
                return;
            }
            tokio::task::yield_now().await;
        }
    }
    // Ignore the error if the client has disconnected.
    stream.shutdown().await.ok();
}

impl Connection {
    async fn run(mut self) {
        let (mut received, mut answered) = (Vec::new(), 0);
        loop {
            if self.number == 1 && answered >= self.manners.deaf_after {
                return std::future::pending().await;
            }
            if self.cluster.has_changed().unwrap_or(true) {
                return;
            }
            let (kind, correlation, request, payload, consumed) =
                match FrameDecoder::new(FrameLimits::FULL).next(&received) {
                    Decoded::Ready(frame, consumed) => {
                        let request = frame.head.request().unwrap();
                        let correlation = frame.head.header.correlation;
                        (request.kind(), correlation, request, frame.payload.to_vec(), consumed)
                    }
                    Decoded::NeedMore { .. } => {
                        let mut chunk = vec![0; 1 << 16];
                        match self.stream.read(&mut chunk).await {
                            Ok(0) | Err(_) => return,
                            Ok(count) => received.extend_from_slice(&chunk[..count]),
                        }
                        continue;
                    }
                    Decoded::Bad(error) => panic!("{error}"),
                };
            received.drain(..consumed);
            let named = (kind, correlation);
            let (brain, changes, out) =
                (self.brain.clone(), self.changes.clone(), self.out.clone());
            match request {
                Request::Hello(_) => self.greet(named).await,
                // A fetch may wait, so it runs in its own task and other requests can overtake it.
                Request::Fetch(fetch) => {
                    self.fetches.send_replace(());
                    drop(tokio::spawn(async move {
                        let deed = fetch_with_wait(&brain, changes, fetch).await;
                        execute_action(&out, deed, named).await;
                    }));
                }
                request => {
                    answered += 1;
                    execute_action(&out, carry(&brain, request, payload).await, named).await;
                }
            }
        }
    }

    async fn greet(&mut self, named: (Kind, Correlation)) {
        // An error means that the test has finished.
        self.is_silent.wait_for(|is_silent| !is_silent).await.ok();
        let protocol = match self.manners.greeting {
            Greeting::SilentOnce if self.number == 2 => return,
            Greeting::Proper | Greeting::SilentOnce => 1,
            Greeting::Version(version) => version,
            Greeting::Refuse(code) => {
                return execute_action(&self.out, ConnectionAction::Refuse(code.into()), named)
                    .await;
            }
            Greeting::Http => {
                let text = b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec();
                return drop(self.out.send(Some(text)).await);
            }
            Greeting::Silent => return,
        };
        let welcome = Welcome {
            protocol,
            shard: 0,
            limits_fingerprint: 0,
            node: self.manners.node,
            cluster: *self.cluster.borrow(),
            server_time: Timestamp::new(1_000_000),
            limits: limits(self.manners),
            server_version: "fake".to_owned(),
            shards: shards(self.port, self.manners.second_port),
        };
        execute_action(
            &self.out,
            ConnectionAction::Answer(Response::Hello(welcome), Vec::new()),
            named,
        )
        .await;
    }
}

async fn carry(
    brain: &mpsc::Sender<StateCommand>,
    request: Request,
    payload: Vec<u8>,
) -> ConnectionAction {
    let (reply, deed) = oneshot::channel();
    assert!(brain.send(StateCommand::Carry(Box::new(request), payload, reply)).await.is_ok());
    deed.await.unwrap()
}

/// Executes a fetch. At the tail, retries it whenever the log changes.
async fn fetch_with_wait(
    brain: &mpsc::Sender<StateCommand>,
    mut changes: watch::Receiver<()>,
    mut fetch: Fetch,
) -> ConnectionAction {
    let wait = Duration::from_millis(fetch.wait_ms.into());
    let until = tokio::time::Instant::now() + wait;
    loop {
        changes.borrow_and_update();
        let deed = carry(brain, fetch.into(), Vec::new()).await;
        let empty = matches!(&deed, ConnectionAction::Answer(Response::Fetch(_), bytes) if bytes.is_empty());
        if let (FetchFrom::Latest, ConnectionAction::Answer(Response::Fetch(fetched), _)) =
            (fetch.from, &deed)
        {
            fetch.from = FetchFrom::Offset(fetched.next_offset);
        }
        if !empty || tokio::time::timeout_at(until, changes.changed()).await.is_err() {
            return deed;
        }
    }
}

async fn execute_action(
    out: &mpsc::Sender<Option<Vec<u8>>>,
    deed: ConnectionAction,
    (kind, correlation): (Kind, Correlation),
) {
    let mut bytes = Vec::new();
    let mut close = false;
    match deed {
        ConnectionAction::Answer(response, payload) => {
            let len = u32::try_from(payload.len()).unwrap();
            encode_response(&mut bytes, correlation, &response, len).unwrap();
            bytes.extend_from_slice(&payload);
        }
        ConnectionAction::Refuse(reply) => {
            encode_error(&mut bytes, kind.number(), correlation, &reply).unwrap();
        }
        ConnectionAction::Break(response) => {
            encode_response(&mut bytes, correlation, &response, 0).unwrap();
            bytes.truncate(bytes.len() / 2);
            close = true;
        }
        ConnectionAction::HoldBack(response, payload) => {
            let len = u32::try_from(payload.len()).unwrap();
            encode_response(&mut bytes, correlation, &response, len).unwrap();
            let rest = payload.len() / 2;
            bytes.extend_from_slice(&payload[..rest]);
            // The empty chunk makes `write` wait for the next fetch.
            for part in [bytes, Vec::new(), payload[rest..].to_vec()] {
                out.send(Some(part)).await.ok();
            }
            return;
        }
        ConnectionAction::Close => close = true,
        ConnectionAction::Nothing => return,
    }
    // Ignore errors if the client has disconnected.
    if !bytes.is_empty() {
        out.send(Some(bytes)).await.ok();
    }
    if close {
        out.send(None).await.ok();
    }
}

fn shards(port: u16, second: Option<u16>) -> Vec<ShardAddress> {
    let ports = (0..).zip([port, second.unwrap_or(port)]);
    ports.map(|(shard, port)| ShardAddress { shard, port, host: String::new() }).collect()
}
