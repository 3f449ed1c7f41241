//! Maintains the Merkle tree of an open partition. A background-priority task hashes the synced records.
//!
//! Hashing never delays an acknowledgement. The task reads synced records like any other reader, from the tail if
//! possible, and keeps the new nodes in memory until the next checkpoint. The tail may use extra memory for unhashed
//! records, so that even with a small tail they need not be read back from disk. Records beyond that allowance are
//! evicted and read from the file. If a spare CPU is available and a read is large enough, a pool thread hashes it in
//! place. Otherwise the core hashes it in chunks and yields between chunks. To create a checkpoint, the task writes and
//! syncs the nodes, and then writes the state file with the peaks, the statement and the signature. Only then is the
//! checkpoint published. After a crash at any point, the previous checkpoint is still valid, and the task rehashes the
//! later records. That work is limited to one checkpoint interval plus the task's lag.
//!
//! If the hashing task is idle, the writer wakes it after each write group. If the task already has work scheduled, the
//! writer wakes it only when enough data has accumulated: enough for a job on a pool thread, or 1 MiB if the core does
//! the hashing. For small write groups, waking the task every time would cost the core more than the hashing itself.
//! Records that arrive while a thread is hashing are handled by the next job or at the next checkpoint.

mod hashing;
mod nodes;
mod opening;
mod proving;
mod replicas;
mod restoring;
pub(super) mod roots;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use pyralog_runtime::channel::Event;
use pyralog_runtime::time::Monotonic;
use pyralog_runtime::{IoError, file, offload, time};

use super::{Partition, PartitionFiles, PartitionShell};
use crate::ids::{Offset, Timestamp};
use crate::limits::{
    MERKLE_PENDING_NODES_MAX, MERKLE_TRIP_BYTES, READ_BYTES_MAX, UNSYNCED_AGE_MAX,
};
use crate::merkle::{Frontier, Node, TREE_STATE_NAME, TreeState};
use crate::partition::{
    AppendError, PartitionPhase, PartitionReadResult, Proofs, PublishedCheckpoint, Role,
    StorageFault, TreeFault, TreeStatus, TruncateError,
};
use crate::proof::Checkpoint;
use crate::segment_file::is_full;
use hashing::hash_some;
use nodes::{NodeAppendPosition, NodeFile};
use replicas::next_checkpoint;
pub use restoring::TreeRestore;

/// If the hashing task already has work scheduled, the writer wakes it only after this many more bytes are written.
const WAKE_BYTES: u64 = READ_BYTES_MAX as u64;

/// The time that the task waits for unsynced records to be synced.
const SYNC_WAIT: Duration = Duration::from_millis(20);

const _: () = assert!(SYNC_WAIT.as_millis() < UNSYNCED_AGE_MAX.as_millis());

/// The backoff after a failed file system call.
const FAILURE_BACKOFF: Duration = Duration::from_secs(5);

/// The Merkle tree of a partition. Invariant: `published` and all of its nodes are on stable storage. The frontier
/// extends the published tree, unless the nodes are being rebuilt.
pub(super) struct Tree {
    proofs: Proofs,
    progress: RefCell<TreeProgress>,
    file: RefCell<Option<Rc<NodeFile>>>,
    /// Notified when the hashing task has work.
    due: Event,
    /// The writer wakes the hashing task when its total of written bytes reaches this value.
    wake_at: Cell<u64>,
    /// The number of bytes read for hashing, from memory and from files.
    read: Cell<(u64, u64)>,
    /// The offset below which all local closed segments have a root file.
    roots_until: Cell<Offset>,
    /// Whether a new checkpoint was requested, even if the tree has not grown.
    checkpoint_requested: Cell<bool>,
    /// The newest checkpoint that is visible to clients. In a replicated partition, a majority of the replicas stores
    /// it.
    visible: Cell<Option<PublishedCheckpoint>>,
    replicas: replicas::TreeReplicationState,
}

#[derive(Default)]
struct TreeProgress {
    frontier: Frontier,
    /// The nodes that have not been written to the file yet.
    pending: Vec<Node>,
    published: Option<TreeState>,
    /// The state of the rebuild, while the nodes of `published` are being rebuilt.
    rebuild: Option<Rebuild>,
    /// Whether the nodes were rebuilt since the partition was opened.
    was_rebuilt: bool,
    fault: Option<TreeFault>,
    /// Whether the last checkpoint from before the partition was opened has been loaded from disk.
    is_open: bool,
}

/// The progress of a rebuild of the tree's nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rebuild {
    /// The rebuilt tree is still smaller than the checkpoint.
    Behind,
    /// The rebuilt tree has reached the checkpoint and matches its root.
    Proven,
}

impl TreeProgress {
    /// Returns whether the published checkpoint has been loaded, or can never be loaded because of a fault. An I/O
    /// error is not such a fault, because the files will be read again.
    const fn is_decided(&self) -> bool {
        match self.fault {
            Some(TreeFault::Io(_)) | None => self.is_open,
            Some(_) => true,
        }
    }

    /// Appends a leaf. During a rebuild, fails if the tree reaches the checkpoint's size with a different root.
    fn push(&mut self, leaf: Node) -> Result<(), TreeFault> {
        self.frontier.append(leaf, &mut self.pending);
        let Some(state) = self.published.as_ref() else { return Ok(()) };
        let expected = state.root();
        if self.rebuild != Some(Rebuild::Behind) || self.frontier.size() < expected.size {
            return Ok(());
        }
        let found = self.frontier.root();
        if found == expected {
            self.rebuild = Some(Rebuild::Proven);
            return Ok(());
        }
        let (expected, found) = (expected.node.hash, found.node.hash);
        let end = state.published.checkpoint.end_offset;
        Err(TreeFault::Differs { end, expected, found })
    }
}

impl Tree {
    pub(super) fn new(proofs: Proofs) -> Self {
        let due = Event::new();
        Self {
            proofs,
            progress: RefCell::default(),
            file: RefCell::default(),
            due,
            wake_at: Cell::new(0),
            read: Cell::default(),
            roots_until: Cell::new(Offset::ZERO),
            checkpoint_requested: Cell::new(false),
            visible: Cell::new(None),
            replicas: replicas::TreeReplicationState::default(),
        }
    }

    /// Wakes the hashing task if the writer's total of written `bytes` has reached `wake_at`.
    pub(super) fn written(&self, bytes: u64) {
        if bytes >= self.wake_at.get() {
            self.wake_at.set(u64::MAX);
            self.due.notify_all();
        }
    }

    /// Wakes the hashing task, for example so that it notices that the partition is closing.
    pub(super) fn wake(&self) {
        self.due.notify_all();
    }

    /// Returns the end offset of the published tree. Returns zero while the nodes are being rebuilt, because the
    /// rebuild needs the records.
    fn published_end(&self) -> Offset {
        let told = self.visible.get().filter(|_| self.progress.borrow().rebuild.is_none());
        told.map_or(Offset::ZERO, |told| told.checkpoint.end_offset)
    }

    /// Adds a read to the statistics of hashed bytes.
    fn count(&self, read: &PartitionReadResult) {
        let (memory, file) = self.read.get();
        let bytes = read.len() as u64;
        self.read.set(if read.is_from_file {
            (memory, file + bytes)
        } else {
            (memory + bytes, file)
        });
    }

    /// Returns whether the tree has leaves that no checkpoint covers.
    fn has_unpublished_leaves(&self) -> bool {
        let grown = self.progress.borrow();
        let published = grown.published.as_ref().map_or(0, |state| state.frontier.size());
        grown.frontier.size() > published
    }
}

impl Partition {
    /// Returns the status of the Merkle tree, or `None` if the log has no proofs.
    #[must_use]
    pub fn tree_status(&self) -> Option<TreeStatus> {
        let tree = self.shell.tree.as_ref()?;
        let grown = tree.progress.borrow();
        let hashed = Offset::new(grown.frontier.records());
        let settled = self.shell.machine.borrow().settled();
        let (memory_bytes, file_bytes) = tree.read.get();
        Some(TreeStatus {
            batches: grown.frontier.size(),
            hashed,
            lag_records: settled.since(hashed),
            memory_bytes,
            file_bytes,
            is_open: grown.is_decided() && tree.may_publish(&self.shell),
            published: tree.visible.get(),
            was_rebuilt: grown.was_rebuilt,
            fault: grown.fault,
        })
    }

    /// Creates a new checkpoint if the newest one is older than `age`. If the log is not growing, the new checkpoint
    /// attests that nothing more had been appended by the time it was created. Resolves when the checkpoint is
    /// published or cannot be created. The future may be dropped.
    pub async fn refresh_checkpoint(&self, age: Duration) {
        let Some(tree) = &self.shell.tree else { return };
        let is_old = |published: &PublishedCheckpoint| {
            let since = time::unix_us().saturating_sub(published.checkpoint.time.get());
            since > i64::try_from(age.as_micros()).unwrap_or(i64::MAX)
        };
        let Some(old) = tree.visible.get().filter(is_old) else { return };
        tree.checkpoint_requested.set(true);
        tree.wake();
        loop {
            let changed = self.shell.changed.listen();
            let is_failed = tree.progress.borrow().fault.is_some();
            if tree.visible.get() != Some(old) || is_failed || is_partition_closing(&self.shell) {
                return;
            }
            changed.await;
        }
    }

    /// Returns the offset below which published checkpoints cover all records. Records at or above it must not be
    /// deleted. Returns `None` if the log has no proofs.
    #[must_use]
    pub fn proven_until(&self) -> Option<Offset> {
        self.shell.tree.as_ref().map(|tree| tree.published_end())
    }

    /// Resolves when no record below `offset` is needed for proofs any more. Resolves immediately if the log has no
    /// proofs.
    pub(super) async fn until_proven(&self, offset: Offset) -> Result<(), TruncateError> {
        let Some(tree) = &self.shell.tree else { return Ok(()) };
        loop {
            let changed = self.shell.changed.listen();
            // A follower may delete records that it has not hashed, because it can copy their nodes from its leader.
            let follows = self.shell.machine.borrow().role() == Role::Follower;
            if tree.published_end() >= offset || follows && tree.progress.borrow().fault.is_none() {
                return Ok(());
            }
            let fault = tree.progress.borrow().fault;
            match fault {
                Some(fault) => return Err(TruncateError::Unproven(fault)),
                None if is_partition_closing(&self.shell) => {
                    return Err(TruncateError::Unsynced(AppendError::Closed));
                }
                None => changed.await,
            }
        }
    }

    /// Starts the hashing task.
    pub(super) fn grow_tree(&self) {
        if let Some(tree) = self.shell.tree.clone() {
            let partition = self.clone();
            self.shell.spawn_background_task(async move { run(&partition, &tree).await });
        }
    }
}

/// Extends the tree until the partition closes or the tree stops with a fault. After an I/O error, it reloads the tree
/// from its files, as it does after a start.
async fn run(partition: &Partition, tree: &Tree) {
    let shell = &partition.shell;
    let Some(files) = &shell.files else { return };
    while let Err(fault) = open_and_grow(partition, tree, files).await {
        replicas::log_tree_fault(partition, &fault);
        tree.progress.borrow_mut().fault = Some(fault);
        // Hashing has stopped, so the tail no longer needs to keep unhashed records.
        shell.machine.borrow_mut().note_hashed(Offset::new(u64::MAX));
        tree.progress.borrow_mut().pending = Vec::new();
        shell.changed.notify_all();
        if !matches!(fault, TreeFault::Io(_)) || !wait_for_io_backoff(shell, tree).await {
            return;
        }
    }
}

/// Waits for the backoff after an I/O error. Returns `false` if the partition closes.
async fn wait_for_io_backoff(shell: &PartitionShell, tree: &Tree) -> bool {
    let until = time::now().after(FAILURE_BACKOFF);
    loop {
        let due = tree.due.listen();
        let now = time::now();
        if is_partition_closing(shell) || until <= now {
            return !is_partition_closing(shell);
        }
        time::timeout(until.since(now), due).await.ok(); // A timeout and a notification are handled in the same way.
    }
}

async fn open_and_grow(
    partition: &Partition,
    tree: &Tree,
    files: &PartitionFiles,
) -> Result<(), TreeFault> {
    let opened = opening::open(partition, tree, files).await;
    // Publish the stored checkpoint even if the tree cannot grow. Clients may already have seen that checkpoint, and
    // would treat its absence as a rollback.
    if partition.shell.machine.borrow().role() != Role::Leader {
        tree.visible.set(tree.progress.borrow().published.as_ref().map(|state| state.published));
    }
    let end = opened?;
    tree.progress.borrow_mut().is_open = true;
    partition.shell.changed.notify_all();
    grow(partition, tree, files, end).await
}

async fn grow(
    partition: &Partition,
    tree: &Tree,
    files: &PartitionFiles,
    mut end: NodeAppendPosition,
) -> Result<(), TreeFault> {
    let shell = &partition.shell;
    let mut published_at: Option<Monotonic> = None;
    partition.write_roots(tree, files).await;
    loop {
        let due = tree.due.listen();
        tree.wake_at.set(u64::MAX);
        while !is_partition_closing(shell) && hash_some(partition, tree).await? {
            let hashed = Offset::new(tree.progress.borrow().frontier.records());
            shell.machine.borrow_mut().note_hashed(hashed);
            complete_rebuild(shell, tree, &mut end).await.map_err(failed)?;
            let has_room = make_room(tree, &mut end).await?;
            // Records that arrived in the meantime are left for the next hashing job.
            if !has_room || waiting_bytes(shell, tree) < hashing_job_bytes_min() {
                break;
            }
        }
        let over = is_partition_closing(shell);
        let next = published_at.map(|at| at.after(tree.proofs.interval));
        let now = time::now();
        let is_rebuilding = tree.progress.borrow().rebuild.is_some();
        let is_due = tree.has_unpublished_leaves() && (over || next.is_none_or(|next| next <= now));
        let is_due = is_due || tree.checkpoint_requested.get();
        if !is_rebuilding
            && let Some(state) = next_checkpoint(shell, tree, &mut end, is_due).await?
        {
            tree.checkpoint_requested.set(false);
            publish(shell, tree, &mut end, state).await?;
            partition.write_roots(tree, files).await;
            published_at = Some(now);
        }
        if over {
            return Ok(());
        }
        let wait = match next {
            _ if tree.wanted(shell).is_some() => Some(SYNC_WAIT),
            Some(next) if tree.has_unpublished_leaves() && tree.creates_checkpoints(shell) => {
                Some(next.since(now).max(SYNC_WAIT))
            }
            _ if is_behind(shell, tree) => Some(tree.unsynced_wait(shell)),
            _ => None,
        };
        let written = shell.machine.borrow().written_bytes();
        let room =
            hashing_job_bytes_min().saturating_sub(waiting_bytes(shell, tree)).max(WAKE_BYTES);
        tree.wake_at.set(written + if wait.is_some() { room } else { 1 });
        match wait {
            // A timeout and a notification are handled in the same way.
            Some(wait) => drop(time::timeout(wait, due).await),
            None => due.await,
        }
    }
}

fn is_partition_closing(shell: &PartitionShell) -> bool {
    matches!(shell.machine.borrow().phase(), PartitionPhase::Closing | PartitionPhase::Closed)
}

/// Returns whether some appended records still have to be hashed once they are synced.
fn is_behind(shell: &PartitionShell, tree: &Tree) -> bool {
    let end = shell.machine.borrow().locally_committable_end();
    end.get() > tree.progress.borrow().frontier.records()
}

/// Returns the minimum number of waiting bytes that justifies another hashing job. It is zero if the core does the
/// hashing, because the core yields between chunks anyway.
fn hashing_job_bytes_min() -> u64 {
    if offload::has_spare_cpu() { MERKLE_TRIP_BYTES } else { 0 }
}

/// Returns the number of visible bytes that have not been hashed, or `u64::MAX` if the tail no longer has them.
fn waiting_bytes(shell: &PartitionShell, tree: &Tree) -> u64 {
    let hashed = Offset::new(tree.progress.borrow().frontier.records());
    shell.machine.borrow().readable_bytes(hashed)
}

/// Writes the nodes that exist only in memory.
async fn write_nodes(tree: &Tree, end: &mut NodeAppendPosition) -> Result<(), IoError> {
    let file = tree.file.borrow().clone();
    let pending = tree.progress.borrow().pending.clone();
    if let Some(file) = file {
        file.append(end, &pending).await?;
        tree.progress.borrow_mut().pending.drain(..pending.len());
    }
    Ok(())
}

/// Writes the pending nodes to the file if their number has reached the limit. Returns whether there is room for more
/// nodes.
async fn make_room(tree: &Tree, end: &mut NodeAppendPosition) -> Result<bool, TreeFault> {
    if tree.progress.borrow().pending.len() < MERKLE_PENDING_NODES_MAX {
        return Ok(true);
    }
    match write_nodes(tree, end).await {
        Ok(()) => Ok(true),
        Err(error) if is_full(&error) => Ok(false),
        Err(error) => Err(failed(error)),
    }
}

/// Completes a rebuild whose nodes match the published root. The rebuilt nodes take effect once they are on stable
/// storage.
async fn complete_rebuild(
    shell: &PartitionShell,
    tree: &Tree,
    end: &mut NodeAppendPosition,
) -> Result<(), IoError> {
    let is_proven = tree.progress.borrow().rebuild == Some(Rebuild::Proven);
    if is_proven {
        write_nodes(tree, end).await?;
        let file = tree.file.borrow().clone();
        if let Some(file) = file {
            file.sync().await?;
        }
        tree.progress.borrow_mut().rebuild = None;
        shell.changed.notify_all();
        tracing::warn!("the nodes of a Merkle tree were rebuilt and match the published root");
    }
    Ok(())
}

/// Publishes a checkpoint: writes the nodes, then the state file, and then announces the checkpoint.
async fn publish(
    shell: &PartitionShell,
    tree: &Tree,
    end: &mut NodeAppendPosition,
    state: TreeState,
) -> Result<(), TreeFault> {
    let Some(files) = &shell.files else { return Ok(()) };
    match persist(files, tree, end, &state).await {
        Ok(()) => {
            let published = state.published;
            tree.progress.borrow_mut().published = Some(state);
            tree.on_checkpoint_stored(shell, &published);
            shell.changed.notify_all();
            Ok(())
        }
        Err(error) if is_full(&error) => {
            tracing::warn!(%error, "no disk space for a Merkle checkpoint; will retry");
            Ok(())
        }
        Err(error) => Err(failed(error)),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes the error by value")]
fn failed(error: IoError) -> TreeFault {
    TreeFault::Io(StorageFault::from(&error))
}

/// Builds the tree state for all records hashed so far. The new checkpoint's timestamp is always later than that of the
/// previous checkpoint.
fn next_state(shell: &PartitionShell, tree: &Tree) -> TreeState {
    let grown = tree.progress.borrow();
    let before = grown.published.as_ref().map(|state| state.published.checkpoint);
    let before = before
        .into_iter()
        .chain(tree.previous_leader_checkpoint())
        .max_by_key(|before| before.time);
    let now = Timestamp::new(time::unix_us());
    let root = grown.frontier.root();
    let checkpoint = Checkpoint {
        cluster: tree.proofs.cluster,
        log: shell.log,
        partition: shell.partition,
        epoch: shell.machine.borrow().settings().epoch,
        tree_size: root.size,
        end_offset: Offset::new(root.node.records),
        root: *root.node.hash.as_bytes(),
        time: before.map_or(now, |before| now.max(Timestamp::new(before.time.get() + 1))),
        previous: before.map_or([0; 32], |before| before.hash()),
    };
    let signed = tree.proofs.key.as_ref().map(|key| checkpoint.sign(key));
    let published = PublishedCheckpoint { checkpoint, signed };
    TreeState { frontier: grown.frontier.clone(), published }
}

async fn persist(
    files: &PartitionFiles,
    tree: &Tree,
    end: &mut NodeAppendPosition,
    state: &TreeState,
) -> Result<(), IoError> {
    write_nodes(tree, end).await?;
    let file = tree.file.borrow().clone();
    if let Some(file) = file {
        file.sync().await?;
    }
    file::write_small_atomic(files.dir.join(TREE_STATE_NAME), state.encode()).await
}
