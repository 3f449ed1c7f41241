//! Generates Scarab ids locally, from blocks that are leased from a fleet of nodes.
//!
//! Generating an id takes 10 to 20 ns (measured on a loaded host, without LTO), because the id comes from a block that
//! the handle already holds. All clones of a source share a stock of blocks, which a background task refills
//! (`ids/task.rs`, driven by the state machine in `fleet`). The handles and the task share only a bounded queue of
//! blocks and two counters, and never wait for a lock.
//!
//! Rejected alternative: one counter that all threads increment. It would cost a contended cache line per id, whereas a
//! block per handle costs one queue operation per ten thousand ids.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_queue::ArrayQueue;
use pyralog_formats::pharaoh::Block;
use pyralog_formats::scarab::{ScarabId, Slot, Tick};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use crate::backoff::Backoff;
use crate::config::{range, timeout};
use crate::error::ClientError;
use crate::fleet::Policy;
use crate::host::{Host, Tokio};
use crate::limits::{
    ADDRESSES_MAX, BACKOFF_MAX_DEFAULT, BACKOFF_MIN_DEFAULT, CONNECT_TIMEOUT_DEFAULT,
    FRESH_LEASES_MAX, ID_BLOCK_DEFAULT, ID_BLOCK_MAX, ID_LOW_WATER_BLOCKS_MAX,
    ID_LOW_WATER_DEFAULT, ID_STOCK_BLOCKS_MAX, ID_WAIT_DEFAULT, IDS_PER_CALL_MAX,
    LEASE_TIMEOUT_DEFAULT,
};
use crate::security::Security;

mod task;

/// Settings of an [`IdSource`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdConfig {
    /// The name of the program, shown in the servers' log messages.
    pub name: String,
    /// The number of ids per lease. A larger block lets the source run longer without a server, but wastes more ids
    /// when the program exits.
    pub block: u32,
    /// The source leases more ids when the shared stock falls below this number of ids. Ids that handles already hold
    /// do not count.
    pub low_water: u32,
    /// The maximum time that a call waits when no ids are available.
    pub wait: Duration,
    /// The timeout for connecting to one address, including the handshake.
    pub connect_timeout: Duration,
    /// The timeout for one lease request, after which its connection is closed. Long before this timeout, a hedged
    /// request is sent to another node.
    pub lease_timeout: Duration,
    /// The backoff for a node after its first failure.
    pub backoff_min: Duration,
    /// The maximum backoff for a node after repeated failures.
    pub backoff_max: Duration,
}

impl Default for IdConfig {
    fn default() -> Self {
        Self {
            name: "pyralog-client".to_owned(),
            block: ID_BLOCK_DEFAULT,
            low_water: ID_LOW_WATER_DEFAULT,
            wait: ID_WAIT_DEFAULT,
            connect_timeout: CONNECT_TIMEOUT_DEFAULT,
            lease_timeout: LEASE_TIMEOUT_DEFAULT,
            backoff_min: BACKOFF_MIN_DEFAULT,
            backoff_max: BACKOFF_MAX_DEFAULT,
        }
    }
}

impl IdConfig {
    /// Checks that every setting is within its range and consistent with the others.
    ///
    /// # Errors
    /// Returns [`ClientError::Config`] for the first invalid setting.
    pub fn check(&self) -> Result<(), ClientError> {
        range("block", self.block as usize, 1..=ID_BLOCK_MAX as usize)?;
        let most = u64::from(self.block) * u64::from(ID_LOW_WATER_BLOCKS_MAX);
        if self.low_water == 0 || u64::from(self.low_water) > most {
            let problem =
                format!("must be at least 1 and at most {ID_LOW_WATER_BLOCKS_MAX} times `block`");
            return Err(ClientError::config("low_water", problem));
        }
        timeout("wait", self.wait)?;
        timeout("connect_timeout", self.connect_timeout)?;
        timeout("lease_timeout", self.lease_timeout)?;
        timeout("backoff_min", self.backoff_min)?;
        timeout("backoff_max", self.backoff_max)?;
        if self.backoff_min > self.backoff_max {
            return Err(ClientError::config("backoff_min", "must not exceed `backoff_max`"));
        }
        Ok(())
    }

    /// Returns the settings that the state machine (`crate::fleet`) needs.
    #[must_use]
    pub(crate) fn policy(&self) -> Policy {
        Policy {
            block: self.block,
            low_water: self.low_water.into(),
            lease_timeout: self.lease_timeout,
            backoff: Backoff { min: self.backoff_min, max: self.backoff_max },
        }
    }
}

/// The state shared by the handles and the task.
#[derive(Debug)]
struct Shared {
    host: Arc<dyn Host>,
    /// The leased blocks that no handle has taken yet.
    stock: ArrayQueue<Block>,
    /// The number of ids in `stock`. It is raised before a push and lowered after a pop, so it is never below the true
    /// count.
    ready: AtomicU64,
    /// The number of ids that handles are waiting for.
    demand: AtomicU64,
    /// Whether the source has permanently stopped issuing ids.
    failed: AtomicBool,
    /// Notified when blocks arrive or the task exits.
    arrived: Notify,
}

impl Shared {
    fn new(host: Arc<dyn Host>) -> Self {
        Self {
            host,
            stock: ArrayQueue::new(ID_STOCK_BLOCKS_MAX),
            ready: AtomicU64::new(0),
            demand: AtomicU64::new(0),
            failed: AtomicBool::new(false),
            arrived: Notify::new(),
        }
    }

    /// Adds a block to the stock. If the stock is full, the ids of the block are discarded.
    fn put(&self, block: Block) {
        let count = u64::from(block.count());
        if count == 0 {
            return;
        }
        self.ready.fetch_add(count, Ordering::Relaxed);
        if let Err(block) = self.stock.push(block) {
            self.ready.fetch_sub(count, Ordering::Relaxed);
            tracing::debug!(ids = block.count(), "the stock of ids is full: discarding a block");
        }
        self.arrived.notify_waiters();
    }

    fn take(&self) -> Option<Block> {
        let block = self.stock.pop()?;
        self.ready.fetch_sub(block.count().into(), Ordering::Relaxed);
        Some(block)
    }

    fn failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed)
    }
}

/// The errors that the task publishes to the handles.
#[derive(Clone, Debug, Default)]
struct IdSourceErrors {
    /// The most recent error, if any.
    last: Option<ClientError>,
    /// The conflict that has permanently stopped the source, if any.
    conflict: Option<ClientError>,
}

/// A request for fresh ids, which must be issued after the request was made.
#[derive(Debug)]
struct FreshIdsRequest {
    count: u32,
    reply: oneshot::Sender<Result<Block, ClientError>>,
}

/// A source of ids that are unique within a cluster. Create one per program, and clone it for each thread or task that
/// generates ids.
///
/// Each handle generates ids from its own block without any communication. It therefore keeps working while all nodes
/// are down, until the leased blocks run out. A dropped handle returns its unused ids to the other handles. When the
/// last handle is dropped, its unused ids are lost, which is allowed because ids may have gaps.
///
/// The ids of one id slot increase in the order in which the node issued them. Blocks come from several slots and
/// nodes, so the ids of a source, or even of one handle, do not always increase. The timestamp in an id is the time
/// at which its block was leased.
///
/// ```no_run
/// # async fn example() -> Result<(), pyralog_client::ClientError> {
/// use pyralog_client::{IdConfig, IdSource};
///
/// let mut ids = IdSource::connect(["a:7400", "b:7400", "c:7400"], IdConfig::default()).await?;
/// let id = ids.next().await?;
/// println!("{id} was leased at {} from slot {}", id.time_unix_ms(), id.slot());
/// let page: Vec<_> = ids.next_many(500).await?.collect();
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct IdSource {
    shared: Arc<Shared>,
    /// The blocks from which this handle generates ids, in the order in which they are used.
    held: VecDeque<Block>,
    wait: Duration,
    /// The channel that wakes the task. The task exits when the last sender is dropped.
    wake: mpsc::Sender<()>,
    requests: mpsc::Sender<FreshIdsRequest>,
    errors: watch::Receiver<IdSourceErrors>,
}

impl IdSource {
    /// Creates a source that leases ids from `addresses` (`host:port`), which are nodes of one cluster or several
    /// shards of one node. The source also finds the cluster's obelisk nodes, and prefers them. Waits until the first
    /// block has arrived.
    ///
    /// # Errors
    /// Returns [`ClientError::NoIds`] if no node issues ids within [`IdConfig::wait`]. Returns
    /// [`ClientError::SlotConflict`] or [`ClientError::MixedClusters`] if the ids of these nodes would not be unique,
    /// and [`ClientError::Config`] if a setting is invalid.
    ///
    /// # Panics
    /// Panics if called outside a Tokio runtime with time and I/O enabled. The source's task runs on that runtime.
    pub async fn connect<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        config: IdConfig,
    ) -> Result<Self, ClientError> {
        Self::connect_with(addresses, config, Security::default()).await
    }

    /// Creates a source like [`IdSource::connect`], with the credentials and TLS settings in `security`.
    ///
    /// # Errors
    /// Fails like `IdSource::connect`.
    pub async fn connect_with<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        config: IdConfig,
        security: Security,
    ) -> Result<Self, ClientError> {
        config.check()?;
        let addresses: Vec<String> = addresses.into_iter().map(Into::into).collect();
        if !(1..=ADDRESSES_MAX).contains(&addresses.len()) {
            let problem =
                format!("expected 1 to {ADDRESSES_MAX} addresses of the form `host:port`");
            return Err(ClientError::config("addresses", problem));
        }
        let shared = Arc::new(Shared::new(Tokio::host(security)));
        let (wake, wakeups) = mpsc::channel(1);
        let (asks, requests) = mpsc::channel(FRESH_LEASES_MAX);
        let (troubles, errors) = watch::channel(IdSourceErrors::default());
        let wait = config.wait;
        task::start(
            addresses,
            config,
            Arc::clone(&shared),
            troubles,
            task::HandleChannels { wakeups, requests },
        );
        let mut source = Self { shared, held: VecDeque::new(), wait, wake, requests: asks, errors };
        source.wait_for_ids(1).await?;
        Ok(source)
    }

    /// Returns the next leased id without waiting or sending a request, in roughly ten nanoseconds. Returns `None` if
    /// no leased id is left; [`IdSource::next`] would then wait for more. Also returns `None` after
    /// [`ClientError::SlotConflict`] or [`ClientError::MixedClusters`]; `IdSource::next` would then return that error.
    pub fn try_next(&mut self) -> Option<ScarabId> {
        if self.shared.failed() {
            return None;
        }
        loop {
            if let Some(id) = self.held.front_mut().and_then(Block::next) {
                return Some(id);
            }
            self.held.pop_front();
            if self.held.is_empty() && !self.take_block() {
                return None;
            }
        }
    }

    /// Returns the next id. If no leased id is left, waits for at most [`IdConfig::wait`]. Dropping the future loses no
    /// ids.
    ///
    /// # Errors
    /// Returns [`ClientError::NoIds`] if no ids arrive in time; the call can be retried. After
    /// [`ClientError::SlotConflict`] or [`ClientError::MixedClusters`], this source never issues ids again.
    pub async fn next(&mut self) -> Result<ScarabId, ClientError> {
        if let Some(id) = self.try_next() {
            return Ok(id);
        }
        self.wait_for_ids(1).await?;
        self.try_next().ok_or_else(|| self.failure())
    }

    /// Returns the next `count` ids, which may come from several blocks. `count` must be at most [`IDS_PER_CALL_MAX`].
    /// Waits like [`IdSource::next`]. After a timeout, the handle keeps the ids that it has collected so far.
    ///
    /// # Errors
    /// Returns the errors of [`IdSource::next`], or [`ClientError::Config`] if `count` is too large.
    ///
    /// # Panics
    /// Never panics, because the handle collects `count` ids before it removes them.
    pub async fn next_many(&mut self, count: u32) -> Result<Ids, ClientError> {
        range("count", count as usize, 0..=IDS_PER_CALL_MAX as usize)?;
        self.wait_for_ids(count.into()).await?;
        let (mut blocks, mut missing) = (VecDeque::new(), count);
        while missing > 0 {
            let front = self.held.front_mut().expect("the handle holds at least `count` ids");
            let some = missing.min(front.count());
            blocks.extend(front.cut(some));
            missing -= some;
            if front.count() == 0 {
                self.held.pop_front();
            }
        }
        Ok(Ids { blocks, left: count as usize })
    }

    /// Returns the timestamp parts (ticks) of `count` fresh ids. `count` must be from 1 to [`IDS_PER_CALL_MAX`]. Every
    /// call sends a request to a node, because the ticks of an already leased block show the time of the lease and not
    /// the current time.
    ///
    /// The ticks belong to one id slot and are issued only to this caller. They increase within the result, are later
    /// than all earlier ticks of the slot, and are close to the clock of the responding node. They do not define an
    /// order of events: ticks from two slots may be equal and do not show which came first. This method is therefore
    /// not a timestamp oracle for snapshot isolation. A tick is unique only in combination with its slot; together they
    /// form the id.
    ///
    /// # Errors
    /// Fails like [`IdSource::next_many`]. This call needs a reachable node even if leased blocks are available.
    pub async fn timestamps(&self, count: u32) -> Result<Timestamps, ClientError> {
        range("count", count as usize, 1..=IDS_PER_CALL_MAX as usize)?;
        let (reply, answer) = oneshot::channel();
        let asking = async {
            // A send error means that the task has exited, either after a conflict or because its runtime shut down.
            // Both cases are reported below.
            self.requests.send(FreshIdsRequest { count, reply }).await.ok();
            answer.await.unwrap_or(Err(ClientError::Closed))
        };
        match self.shared.host.within(self.wait, asking).await {
            Some(Ok(block)) => Ok(Timestamps { block }),
            Some(Err(ClientError::Closed)) | None => Err(self.failure()),
            Some(Err(error)) => Err(error),
        }
    }

    /// Returns the number of ids available without contacting a node: those held by this handle plus the shared stock.
    #[must_use]
    pub fn leased(&self) -> u64 {
        self.held_id_count() + self.shared.ready.load(Ordering::Relaxed)
    }

    /// Returns the number of ids that this handle holds.
    fn held_id_count(&self) -> u64 {
        self.held.iter().map(|block| u64::from(block.count())).sum()
    }

    /// Moves a block from the stock to this handle. Returns whether a block was available.
    fn take_block(&mut self) -> bool {
        let block = self.shared.take();
        let taken = block.is_some();
        self.held.extend(block);
        // A send error can be ignored. If the channel is full, the task wakes up anyway. If the channel is closed, the
        // task has exited, and `failure` reports that.
        self.wake.try_send(()).ok();
        taken
    }

    /// Waits until this handle holds `count` ids.
    async fn wait_for_ids(&mut self, count: u64) -> Result<(), ClientError> {
        let shared = Arc::clone(&self.shared);
        let gathered = shared.host.within(self.wait, async {
            let mut want = DemandGuard { demand: &shared.demand, count: 0 };
            loop {
                // Register for the notification before checking the stock, so that no later block is missed.
                let mut arrived = std::pin::pin!(shared.arrived.notified());
                arrived.as_mut().enable();
                while self.held_id_count() < count && self.take_block() {}
                let missing = count.saturating_sub(self.held_id_count());
                if shared.failed() || missing == 0 || self.wake.is_closed() {
                    return;
                }
                want.set(missing);
                // The error can be ignored, as in `take_block`.
                self.wake.try_send(()).ok();
                arrived.await;
            }
        });
        // Ignore a timeout here. Even after a timeout, the handle may hold enough ids, which is checked below.
        gathered.await;
        if self.held_id_count() >= count && !self.shared.failed() {
            Ok(())
        } else {
            Err(self.failure())
        }
    }

    /// Returns the error that explains why no ids are available.
    fn failure(&self) -> ClientError {
        let trouble = self.errors.borrow();
        match (&trouble.conflict, self.wake.is_closed()) {
            (Some(conflict), _) => conflict.clone(),
            (None, true) => ClientError::Closed,
            (None, false) => {
                ClientError::NoIds { after: self.wait, last: trouble.last.clone().map(Box::new) }
            }
        }
    }
}

impl Clone for IdSource {
    /// Returns a new handle that shares the same stock and holds no ids yet.
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            held: VecDeque::new(),
            wait: self.wait,
            wake: self.wake.clone(),
            requests: self.requests.clone(),
            errors: self.errors.clone(),
        }
    }
}

impl Drop for IdSource {
    fn drop(&mut self) {
        self.held.drain(..).for_each(|block| self.shared.put(block));
    }
}

/// A guard that adds one caller's demand to the shared `demand` count until it is dropped.
struct DemandGuard<'a> {
    demand: &'a AtomicU64,
    count: u64,
}

impl DemandGuard<'_> {
    fn set(&mut self, count: u64) {
        self.demand.fetch_add(count, Ordering::Relaxed);
        self.demand.fetch_sub(self.count, Ordering::Relaxed);
        self.count = count;
    }
}

impl Drop for DemandGuard<'_> {
    fn drop(&mut self) {
        self.demand.fetch_sub(self.count, Ordering::Relaxed);
    }
}

/// An iterator over the ids returned by [`IdSource::next_many`]. Ids that are not consumed are lost.
#[derive(Debug)]
pub struct Ids {
    blocks: VecDeque<Block>,
    left: usize,
}

impl Iterator for Ids {
    type Item = ScarabId;

    fn next(&mut self) -> Option<ScarabId> {
        loop {
            if let Some(id) = self.blocks.front_mut()?.next() {
                self.left -= 1;
                return Some(id);
            }
            self.blocks.pop_front();
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Ids {}

/// An iterator over the ticks returned by [`IdSource::timestamps`], in increasing order.
#[derive(Debug)]
pub struct Timestamps {
    block: Block,
}

impl Timestamps {
    /// Returns the id slot that the ticks belong to.
    #[must_use]
    pub const fn slot(&self) -> Slot {
        self.block.slot()
    }
}

impl Iterator for Timestamps {
    type Item = Tick;

    fn next(&mut self) -> Option<Tick> {
        self.block.next().map(ScarabId::tick)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.block.count() as usize;
        (left, Some(left))
    }
}

impl ExactSizeIterator for Timestamps {}
