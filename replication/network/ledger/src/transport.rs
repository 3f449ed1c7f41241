//! Carries frames between members. A member sends on the connections that it opens, and receives on those that it accepts.
//!
//! A frame is preceded by its length as a little-endian `u32`. Each peer has its own budget of bytes in each direction, so a
//! faulty one cannot take memory or turns from the others. Frames beyond the outgoing budget are dropped, which the protocol
//! tolerates.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use pyralog_network_ledger_protocol::limits::FRAME_BYTES_MAX;
use pyralog_network_ledger_protocol::{MemberKey, Message, encode};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::logs::LedgerLogs;
use crate::tls::{self, Addresses, Credentials};

/// The frames of one peer that wait for the state machine. Together they have at most [`FRAME_BYTES_MAX`] bytes.
const INBOUND_FRAMES_MAX: usize = 32;

/// The frames and the bytes that wait for one peer: about a second of a busy ledger.
const OUTBOUND_FRAMES_MAX: usize = 1024;
const OUTBOUND_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX;

/// The handshakes in progress. A further connection replaces the oldest, so idle connections cannot lock members out.
const HANDSHAKES_MAX: usize = 256;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The time for sending one frame. The largest one takes this long at about 2 Mbit/s.
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);

const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// A frame from a peer. It counts against that peer's budget until it is dropped.
pub(crate) struct Inbound {
    pub(crate) from: MemberKey,
    pub(crate) frame: Vec<u8>,
    _budget: OwnedSemaphorePermit,
}

pub(crate) enum Outbound {
    Frame(Arc<[u8]>),
    /// The heights of blocks, which the peer's task reads from the cluster when their turn comes.
    Blocks(Range<u64>),
}

/// The connections of one member. Dropping it closes them.
pub(crate) struct Transport {
    pub(crate) inbound: mpsc::Receiver<Inbound>,
    credentials: Credentials,
    logs: LedgerLogs,
    addresses: watch::Sender<Addresses>,
    links: BTreeMap<MemberKey, Link>,
    tasks: JoinSet<()>,
}

struct Link {
    queue: mpsc::Sender<(Outbound, OwnedSemaphorePermit)>,
    budget: Arc<Semaphore>,
}

impl Transport {
    pub(crate) fn start(
        listener: Arc<TcpListener>,
        credentials: Credentials,
        logs: LedgerLogs,
        peers: Addresses,
    ) -> Self {
        let (addresses, accepted) = watch::channel(peers);
        let (sender, inbound) = mpsc::channel(4 * INBOUND_FRAMES_MAX);
        let mut tasks = JoinSet::new();
        tasks.spawn(listen(listener, credentials.acceptor(accepted), sender));
        Self { inbound, credentials, logs, addresses, links: BTreeMap::new(), tasks }
    }

    pub(crate) fn set_peers(&mut self, peers: Addresses) {
        let before = self.addresses.send_replace(peers);
        let now = self.addresses.borrow();
        self.links.retain(|key, _| before.get(key) == now.get(key));
        while self.tasks.try_join_next().is_some() {}
    }

    pub(crate) fn send(&mut self, to: MemberKey, outbound: Outbound) {
        let addresses = self.addresses.borrow();
        let Some(address) = addresses.get(&to) else { return };
        let link = self.links.entry(to).or_insert_with(|| {
            let (queue, receiver) = mpsc::channel(OUTBOUND_FRAMES_MAX);
            let (credentials, logs) = (self.credentials.clone(), self.logs.clone());
            self.tasks.spawn(Box::pin(deliver((to, address.clone()), credentials, logs, receiver)));
            Link { queue, budget: Arc::new(Semaphore::new(OUTBOUND_BYTES_MAX)) }
        });
        let bytes = match &outbound {
            Outbound::Frame(frame) => frame.len(),
            Outbound::Blocks(_) => FRAME_BYTES_MAX,
        };
        if let Ok(budget) = Arc::clone(&link.budget).try_acquire_many_owned(permits(bytes)) {
            link.queue.try_send((outbound, budget)).ok(); // A full queue drops the frame.
        }
    }
}

/// Writes one frame.
pub(crate) async fn write_frame(
    stream: &mut (impl AsyncWrite + Unpin),
    frame: &[u8],
) -> io::Result<()> {
    // One write makes one TLS record and one packet of a small frame.
    stream.write_all(&[&permits(frame.len()).to_le_bytes(), frame].concat()).await?;
    stream.flush().await
}

/// Sends the queue of one peer. It connects only when there is something to send.
async fn deliver(
    (key, address): (MemberKey, String),
    credentials: Credentials,
    logs: LedgerLogs,
    mut queue: mpsc::Receiver<(Outbound, OwnedSemaphorePermit)>,
) {
    let (mut connection, mut last_error) = (None, None);
    while let Some((outbound, _budget)) = queue.recv().await {
        let frame = match outbound {
            Outbound::Frame(frame) => frame,
            Outbound::Blocks(heights) => match logs.transfer(heights).await {
                Ok(blocks) => encode(&Message::Decided(blocks)).into(),
                Err(failure) => {
                    tracing::warn!("cannot read blocks for {address}: {}", failure.message());
                    continue;
                }
            },
        };
        let sending = async {
            let mut stream = match connection.take() {
                Some(stream) => stream,
                None => {
                    timeout(HANDSHAKE_TIMEOUT, Box::pin(credentials.connect(key, &address)))
                        .await??
                }
            };
            timeout(FRAME_TIMEOUT, write_frame(&mut stream, &frame)).await??;
            connection = Some(stream);
            io::Result::Ok(())
        };
        let error = sending.await.err().map(|it| it.to_string());
        match &error {
            _ if error == last_error => {}
            Some(error) => tracing::warn!("cannot reach the member at {address}: {error}"),
            None => tracing::info!("reached the member at {address}"),
        }
        if error.is_some() {
            while queue.try_recv().is_ok() {}
            sleep(RECONNECT_DELAY).await;
        }
        last_error = error;
    }
}

/// Accepts connections. A peer's new connection replaces its previous one.
async fn listen(
    listener: Arc<TcpListener>,
    acceptor: tokio_rustls::TlsAcceptor,
    inbound: mpsc::Sender<Inbound>,
) {
    let (mut handshakes, mut readers) = (JoinSet::new(), JoinSet::new());
    let mut recent = VecDeque::<AbortHandle>::new();
    let mut peers = BTreeMap::<MemberKey, (Arc<Semaphore>, Option<AbortHandle>)>::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((socket, _)) = accepted else {
                    // The process may be out of file descriptors.
                    sleep(RECONNECT_DELAY).await;
                    continue;
                };
                recent.retain(|it| !it.is_finished());
                if recent.len() >= HANDSHAKES_MAX {
                    recent.pop_front().inspect(AbortHandle::abort);
                }
                let handshake = timeout(HANDSHAKE_TIMEOUT, tls::accept(acceptor.clone(), socket));
                recent.push_back(handshakes.spawn(handshake));
            }
            Some(finished) = handshakes.join_next() => {
                let Ok(Ok(Some((key, stream)))) = finished else { continue };
                let unused = || (Arc::new(Semaphore::new(FRAME_BYTES_MAX)), None);
                let (budget, reader) = peers.entry(key).or_insert_with(unused);
                let new = readers.spawn(receive(key, stream, Arc::clone(budget), inbound.clone()));
                reader.replace(new).inspect(AbortHandle::abort);
            }
            Some(_) = readers.join_next() => {}
        }
    }
}

/// Reads frames until the connection fails or announces a frame that is too large.
async fn receive(
    from: MemberKey,
    mut stream: impl AsyncRead + Unpin,
    budget: Arc<Semaphore>,
    inbound: mpsc::Sender<Inbound>,
) -> Option<()> {
    loop {
        let length = usize::try_from(stream.read_u32_le().await.ok()?).ok()?;
        if length > FRAME_BYTES_MAX {
            return None;
        }
        let cost = permits(length.max(FRAME_BYTES_MAX / INBOUND_FRAMES_MAX));
        let permit = Arc::clone(&budget).acquire_many_owned(cost).await.ok()?;
        let mut frame = vec![0; length];
        stream.read_exact(&mut frame).await.ok()?;
        inbound.send(Inbound { from, frame, _budget: permit }).await.ok()?;
    }
}

fn permits(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_peer_cannot_exceed_its_budget() {
        let cases = [(1, INBOUND_FRAMES_MAX), (FRAME_BYTES_MAX / 2, 2), (FRAME_BYTES_MAX + 1, 0)];
        for (length, waiting) in cases {
            let mut stream = Vec::new();
            for _ in 0..=waiting {
                write_frame(&mut stream, &vec![0; length]).await.unwrap();
            }
            let (budget, (sender, inbound)) =
                (Semaphore::new(FRAME_BYTES_MAX), mpsc::channel(1000));
            let reading = receive(MemberKey([0; 32]), stream.as_slice(), budget.into(), sender);
            let is_closed = tokio::task::unconstrained(reading).now_or_never().is_some();
            assert_eq!(
                (inbound.len(), is_closed),
                (waiting, waiting == 0),
                "frames of {length} bytes"
            );
        }
    }
}
