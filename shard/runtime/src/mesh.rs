//! Bounded lanes (queues) between cores. Messages are moved rather than copied, and stay in order within a lane. If a
//! lane is full, the sender gets its message back.
//!
//! There is one lock-free queue per ordered pair of cores, plus one per core for all other threads. A message wakes the
//! receiving core through its `Doorbell`. Wake-ups are coalesced, so a burst causes only one, and the receiver takes
//! messages in batches. Sending does not allocate. glommio's shared channels are not used, because they panic if the
//! peer is gone and corrupt the heap if an endpoint is cloned.

use crate::core_context;
use crate::doorbell::Doorbell;
use crate::limits::{RECEIVE_BATCH_MAX, SHARDS_MAX};
use crate::machine::Core;
use crossbeam_queue::ArrayQueue;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// The reason why a message was not sent, together with the message.
#[derive(Clone, Copy, Eq, PartialEq, thiserror::Error)]
pub enum SendError<M> {
    /// The lane is full because the receiver is not keeping up.
    Full(M),
    /// The receiver was dropped.
    Closed(M),
}

impl<M> SendError<M> {
    /// Returns the unsent message.
    pub fn into_message(self) -> M {
        match self {
            Self::Full(message) | Self::Closed(message) => message,
        }
    }

    /// Returns whether the lane was full, in which case a later retry may succeed.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Full(_))
    }
}

impl<M> fmt::Debug for SendError<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_full() { "Full(..)" } else { "Closed(..)" })
    }
}

impl<M> fmt::Display for SendError<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_full() { "the lane is full" } else { "the receiver is closed" })
    }
}

/// The sender of a message.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Origin {
    /// The core with this index, which may be the receiver itself.
    Shard(usize),
    /// A thread that is not a core.
    External,
}

/// The queue from one sender to one receiver.
struct Lane<M> {
    queue: ArrayQueue<M>,
    /// Whether a sender found the lane full and is waiting to be woken.
    starved: AtomicBool,
}

/// The receiving side of one core.
struct Port<M> {
    /// The lanes, indexed by sending core. The last lane is shared by all threads that are not cores.
    lanes: Vec<Lane<M>>,
    /// The handle that wakes the core. It is set when the core joins.
    bell: OnceLock<Arc<Doorbell>>,
    closed: AtomicBool,
}

struct Shared<M> {
    ports: Vec<Port<M>>,
}

impl<M> Shared<M> {
    fn push(&self, origin: usize, to: usize, message: M) -> Result<(), SendError<M>> {
        let port = &self.ports[to];
        if port.closed.load(Ordering::Acquire) {
            return Err(SendError::Closed(message));
        }
        port.lanes[origin].queue.push(message).map_err(SendError::Full)?;
        // A core that has not joined the mesh yet has no `Doorbell` to ring. It checks its lanes after setting its
        // `Doorbell`, so it cannot miss this message.
        std::sync::atomic::fence(Ordering::SeqCst);
        if let Some(bell) = port.bell.get() {
            bell.ring();
        }
        Ok(())
    }
}

/// The lanes between all cores of a node. Create it before starting the cores, and clone it into `shard_main`.
pub struct Mesh<M> {
    shared: Arc<Shared<M>>,
}

impl<M: Send + 'static> Mesh<M> {
    /// Creates lanes between `shards` cores. Each lane holds at most `capacity` messages.
    ///
    /// # Panics
    /// Panics if `shards` or `capacity` is zero, or if `shards` exceeds [`SHARDS_MAX`].
    #[must_use]
    pub fn new(shards: usize, capacity: usize) -> Self {
        assert!((1..=SHARDS_MAX).contains(&shards), "{shards} shards");
        assert!(capacity > 0, "a lane must hold at least one message");
        let lane = || Lane { queue: ArrayQueue::new(capacity), starved: AtomicBool::new(false) };
        let port = || Port {
            lanes: (0..=shards).map(|_| lane()).collect(),
            bell: OnceLock::new(),
            closed: AtomicBool::new(false),
        };
        Self { shared: Arc::new(Shared { ports: (0..shards).map(|_| port()).collect() }) }
    }

    /// Returns the sending and receiving ends for this core. Messages that were sent to this core before the call are
    /// already in the inbox.
    ///
    /// # Panics
    /// Panics if the core has already joined, or if the mesh was created for a different number of shards.
    #[must_use]
    pub fn join(&self, core: &Core) -> (Lanes<M>, Inbox<M>) {
        assert_eq!(
            core.shards,
            self.shared.ports.len(),
            "the mesh was created for a different number of shards"
        );
        let joined = self.shared.ports[core.shard].bell.set(Arc::clone(core.bell()));
        assert!(joined.is_ok(), "core {} has already joined the mesh", core.shard);
        std::sync::atomic::fence(Ordering::SeqCst);
        let lanes = Lanes { shared: Arc::clone(&self.shared), shard: core.shard };
        (lanes, Inbox { shared: Arc::clone(&self.shared), shard: core.shard, next: 0 })
    }

    /// Returns a sending handle for threads that are not cores.
    #[must_use]
    pub fn outside(&self) -> ExternalSender<M> {
        ExternalSender { shared: Arc::clone(&self.shared) }
    }
}

impl<M> Clone for Mesh<M> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<M> fmt::Debug for Mesh<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Mesh({} shards)", self.shared.ports.len())
    }
}

/// The sending end of a core. Clones on the same core share its lanes.
pub struct Lanes<M> {
    shared: Arc<Shared<M>>,
    shard: usize,
}

impl<M: Send + 'static> Lanes<M> {
    /// Sends `message` without waiting. Messages from this core to one receiver arrive in order.
    ///
    /// # Errors
    /// Returns the message if the lane is full or the receiver was dropped.
    ///
    /// # Panics
    /// Panics if shard `to` does not exist.
    pub fn try_send(&self, to: usize, message: M) -> Result<(), SendError<M>> {
        self.shared.push(self.shard, to, message)
    }

    /// Waits for room and completes when the message is in the lane. If the future is dropped before it completes, the
    /// message is dropped too. Waiting senders proceed in no particular order.
    ///
    /// # Errors
    /// Returns the message if the receiver was dropped.
    ///
    /// # Panics
    /// Panics if shard `to` does not exist, or if called outside this core.
    pub async fn send(&self, to: usize, message: M) -> Result<(), SendError<M>> {
        let mut unsent = match self.try_send(to, message) {
            Err(SendError::Full(message)) => message,
            done => return done,
        };
        let world = core_context::current();
        loop {
            // Set the `starved` flag, then retry. The receiver checks the flag after taking messages, so either the
            // retry finds room, or the receiver sees the flag and wakes this core.
            let rung = world.rung.listen();
            self.shared.ports[to].lanes[self.shard].starved.store(true, Ordering::SeqCst);
            match self.try_send(to, unsent) {
                Err(SendError::Full(message)) => unsent = message,
                done => return done,
            }
            rung.await;
        }
    }

    /// Returns the index of this core.
    #[must_use]
    pub fn shard(&self) -> usize {
        self.shard
    }

    /// Returns the number of cores.
    #[must_use]
    pub fn shards(&self) -> usize {
        self.shared.ports.len()
    }
}

impl<M> Clone for Lanes<M> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), shard: self.shard }
    }
}

impl<M> fmt::Debug for Lanes<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Lanes(from {})", self.shard)
    }
}

/// The receiving end of a core. Dropping it closes all lanes to this core and drops their messages.
pub struct Inbox<M> {
    shared: Arc<Shared<M>>,
    shard: usize,
    /// The lane to check first. It rotates so that no lane is always last.
    next: usize,
}

impl<M: Send + 'static> Inbox<M> {
    /// Waits for messages and appends at least one and at most [`RECEIVE_BATCH_MAX`] to `messages`. Messages from the
    /// same origin stay in order. Dropping the future never loses a message. Call this from a dedicated task, because a
    /// task that also waits to send to a full lane could deadlock.
    ///
    /// # Panics
    /// Panics if called outside this core.
    pub async fn recv_many(&mut self, messages: &mut Vec<(Origin, M)>) {
        if self.try_recv_many(messages) > 0 {
            return;
        }
        let world = core_context::current();
        loop {
            let rung = world.rung.listen();
            if self.try_recv_many(messages) > 0 {
                return;
            }
            rung.await;
        }
    }

    /// Appends up to [`RECEIVE_BATCH_MAX`] available messages to `messages` without waiting, and returns their number.
    pub fn try_recv_many(&mut self, messages: &mut Vec<(Origin, M)>) -> usize {
        let port = &self.shared.ports[self.shard];
        let lanes = port.lanes.len();
        let mut taken = 0;
        for step in 0..lanes {
            let from = (self.next + step) % lanes;
            let origin = if from + 1 == lanes { Origin::External } else { Origin::Shard(from) };
            let before = taken;
            while taken < RECEIVE_BATCH_MAX
                && let Some(message) = port.lanes[from].queue.pop()
            {
                messages.push((origin, message));
                taken += 1;
            }
            if taken > before {
                self.wake_starved(from);
            }
        }
        self.next = (self.next + 1) % lanes;
        taken
    }

    /// Wakes the senders that are waiting for room in a lane.
    fn wake_starved(&self, from: usize) {
        let lane = &self.shared.ports[self.shard].lanes[from];
        if lane.starved.swap(false, Ordering::SeqCst)
            && let Some(sender) = self.shared.ports.get(from)
            && let Some(bell) = sender.bell.get()
        {
            bell.ring();
        }
    }
}

impl<M> Drop for Inbox<M> {
    fn drop(&mut self) {
        let port = &self.shared.ports[self.shard];
        port.closed.store(true, Ordering::SeqCst);
        for (from, lane) in port.lanes.iter().enumerate() {
            while lane.queue.pop().is_some() {}
            // Wake the waiting senders so that they see that the lane is closed.
            if lane.starved.swap(false, Ordering::SeqCst)
                && let Some(bell) = self.shared.ports.get(from).and_then(|sender| sender.bell.get())
            {
                bell.ring();
            }
        }
    }
}

impl<M> fmt::Debug for Inbox<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Inbox(of {})", self.shard)
    }
}

/// The sending end for threads that are not cores. These threads share one lane per core and never block.
pub struct ExternalSender<M> {
    shared: Arc<Shared<M>>,
}

impl<M: Send + 'static> ExternalSender<M> {
    /// Sends `message` without waiting. Can be called from any thread.
    ///
    /// # Errors
    /// Returns the message if the lane is full or the receiver was dropped.
    ///
    /// # Panics
    /// Panics if shard `to` does not exist.
    pub fn post(&self, to: usize, message: M) -> Result<(), SendError<M>> {
        self.shared.push(self.shared.ports.len(), to, message)
    }

    /// Returns the number of cores.
    #[must_use]
    pub fn shards(&self) -> usize {
        self.shared.ports.len()
    }
}

impl<M> Clone for ExternalSender<M> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<M> fmt::Debug for ExternalSender<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Outside")
    }
}
