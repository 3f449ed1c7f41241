//! The Merkle checkpoints of a replicated partition.
//!
//! Every replica hashes the committed records, so all replicas have the same tree. Only the leader creates checkpoints,
//! and it publishes a checkpoint to clients once a majority of the replicas stores it. A new leader first asks a
//! majority of the replicas for their newest checkpoint. The leader therefore knows every checkpoint that a client may
//! have seen. Its own checkpoints come after those in both offset and timestamp.
//!
//! ```text
//! leader     hashes ── makes a checkpoint, keeps it ──┐                     ┌── tells clients
//! followers  hash ────────────────────────────────────┴── keep it, if its ──┘
//!                                                          root is theirs
//! ```
//!
//! A replica stores a checkpoint only after it has synced and hashed the records that the checkpoint covers. It cannot
//! hash records that were deleted before the start of its log, so it copies their tree nodes from another replica.

use std::time::Duration;

use pyralog_runtime::channel::{Event, FairLock};
use pyralog_runtime::yield_if_needed;

use super::nodes::NodeAppendPosition;
use super::opening::read_peaks;
use super::{
    Cell, SYNC_WAIT, Tree, TreeRestore, failed, is_partition_closing, next_state, write_nodes,
};
use crate::durability::Durability;
use crate::ids::{Epoch, Offset};
use crate::merkle::{Frontier, Node, TreeState, nodes_before};
use crate::partition::{PublishedCheckpoint, Role, TreeError, TreeFault};
use crate::partition_file::{Partition, PartitionFiles, PartitionShell};
use crate::proof::{Checkpoint, NodeKey, SignedCheckpoint, Stated};

/// The number of nodes to verify before yielding to other tasks, which is about 100 us of hashing.
const NODES_CHECKED: usize = 512;

/// The replication state of a replica's Merkle tree.
#[derive(Default)]
pub(super) struct TreeReplicationState {
    /// The epoch in which this replica creates checkpoints, and the newest checkpoint of earlier epochs.
    led_epoch: Cell<Option<(Epoch, Option<Checkpoint>)>>,
    /// The checkpoint that the leader of an epoch wants this replica to store.
    requested: Cell<Option<(Epoch, Stated)>>,
    /// Notified when this replica has created a checkpoint as the leader.
    checkpoint_created: Event,
    /// Held while nodes are copied from another replica.
    copying: FairLock,
}

/// Returns this replica's role and epoch.
fn role_and_epoch(shell: &PartitionShell) -> (Role, Epoch) {
    let machine = shell.machine.borrow();
    (machine.role(), machine.settings().epoch)
}

impl Tree {
    /// Returns the checkpoint that this replica has stored on disk.
    fn kept(&self) -> Option<PublishedCheckpoint> {
        self.progress.borrow().published.as_ref().map(|state| state.published)
    }

    /// Returns the newest checkpoint of earlier epochs, as reported by other replicas.
    pub(super) fn previous_leader_checkpoint(&self) -> Option<Checkpoint> {
        self.replicas.led_epoch.get().and_then(|(_, before)| before)
    }

    /// Returns whether this replica may report its checkpoint to clients. A new leader must first publish a checkpoint
    /// that extends the newest earlier one.
    pub(super) fn may_publish(&self, shell: &PartitionShell) -> bool {
        match (role_and_epoch(shell), self.replicas.led_epoch.get()) {
            ((Role::Standalone, _), _) => true,
            ((Role::Leader, epoch), Some((led, before))) if epoch == led => {
                before.is_none() || self.visible.get().is_some()
            }
            _ => false,
        }
    }

    /// Returns whether this replica may create the next checkpoint as soon as it is due. A leader must publish its
    /// previous checkpoint before it creates another.
    pub(super) fn creates_checkpoints(&self, shell: &PartitionShell) -> bool {
        match role_and_epoch(shell) {
            (Role::Standalone, _) => true,
            (Role::Leader, epoch) => {
                self.visible.get().is_some_and(|told| told.checkpoint.epoch == epoch)
                    && self.visible.get() == self.kept()
            }
            _ => false,
        }
    }

    /// Returns the checkpoint that this follower's leader wants it to store, unless it is already stored.
    pub(super) fn wanted(&self, shell: &PartitionShell) -> Option<Stated> {
        let (role, epoch) = role_and_epoch(shell);
        let wanted =
            self.replicas.requested.get().filter(|(of, _)| (role, *of) == (Role::Follower, epoch));
        let stated = wanted?.1;
        // If the covered records have not arrived yet, the leader repeats its request later.
        let has_records = stated.checkpoint().end_offset <= shell.machine.borrow().watermarks().end;
        let is_kept = self.kept().map(|kept| kept.stated()) == Some(stated);
        (has_records && !is_kept).then_some(stated)
    }

    /// Returns how long the hashing task waits before it checks unsynced records again. On a follower the task can wait
    /// longer, because it is woken when a checkpoint needs those records.
    pub(super) fn unsynced_wait(&self, shell: &PartitionShell) -> Duration {
        match role_and_epoch(shell).0 {
            Role::Follower => self.proofs.interval.max(SYNC_WAIT),
            _ => SYNC_WAIT,
        }
    }

    /// Handles a checkpoint that has just been stored. A leader must replicate the checkpoint before publishing it. Any
    /// other replica publishes it immediately.
    pub(super) fn on_checkpoint_stored(
        &self,
        shell: &PartitionShell,
        published: &PublishedCheckpoint,
    ) {
        if role_and_epoch(shell).0 == Role::Leader {
            self.replicas.checkpoint_created.notify_all();
        } else {
            self.visible.set(Some(*published));
        }
    }

    /// Returns whether the tree has stopped with a fault that can be repaired by copying tree nodes from another
    /// replica.
    fn is_missing_nodes(&self) -> bool {
        matches!(
            self.progress.borrow().fault,
            Some(TreeFault::Incomplete { .. } | TreeFault::NodesGone { .. } | TreeFault::State(_))
        )
    }
}

/// Logs that the tree has stopped.
pub(super) fn log_tree_fault(partition: &Partition, fault: &TreeFault) {
    if matches!(fault, TreeFault::Incomplete { .. }) {
        tracing::info!(?partition, %fault, "the replica cannot store Merkle checkpoints yet");
    } else {
        tracing::error!(?partition, %fault, "the partition's Merkle tree has stopped");
    }
}

/// Returns the tree state to write now, if any. `is_due` is set if it is time for a new checkpoint.
pub(super) async fn next_checkpoint(
    shell: &PartitionShell,
    tree: &Tree,
    end: &mut NodeAppendPosition,
    is_due: bool,
) -> Result<Option<TreeState>, TreeFault> {
    let (role, epoch) = role_and_epoch(shell);
    if let Some(wanted) = tree.wanted(shell) {
        let checkpoint = wanted.checkpoint();
        if tree.progress.borrow().frontier.records() < checkpoint.end_offset.get() {
            return Ok(None);
        }
        let frontier = frontier_at_checkpoint(tree, end, checkpoint).await?;
        return Ok(Some(TreeState { frontier, published: PublishedCheckpoint::from(wanted) }));
    }
    let has_begun = tree.kept().is_some_and(|kept| kept.checkpoint.epoch == epoch);
    if role == Role::Leader && !has_begun {
        return first_checkpoint(shell, tree, end, epoch).await;
    }
    Ok((is_due && tree.creates_checkpoints(shell)).then(|| next_state(shell, tree)))
}

/// Returns the state for the first checkpoint of an epoch. It covers all records that the leader had when the epoch
/// started, which includes all previously committed records.
async fn first_checkpoint(
    shell: &PartitionShell,
    tree: &Tree,
    end: &mut NodeAppendPosition,
    epoch: Epoch,
) -> Result<Option<TreeState>, TreeFault> {
    let led = tree.replicas.led_epoch.get().filter(|(led, _)| *led == epoch);
    let (Some((_, before)), Some(files)) = (led, &shell.files) else { return Ok(None) };
    let hashed = Offset::new(tree.progress.borrow().frontier.records());
    let began = files.manifest.get().epoch_began();
    if let Some(before) = before.filter(|before| before.end_offset > began) {
        return Err(TreeFault::Ahead { tree: before.end_offset, log: began });
    }
    if hashed == Offset::ZERO || hashed < began {
        return Ok(None);
    }
    if let Some(before) = before {
        frontier_at_checkpoint(tree, end, &before).await?;
    }
    Ok(Some(next_state(shell, tree)))
}

/// Returns the frontier that the tree had at the size of `stated`. Fails unless its root matches that checkpoint.
async fn frontier_at_checkpoint(
    tree: &Tree,
    end: &mut NodeAppendPosition,
    stated: &Checkpoint,
) -> Result<Frontier, TreeFault> {
    let frontier = tree.progress.borrow().frontier.clone();
    let (size, expected) = (stated.tree_size, stated.tree());
    let past = if frontier.size() <= size {
        Some(frontier)
    } else {
        write_nodes(tree, end).await.map_err(failed)?;
        let file = tree.file.borrow().clone().expect("the node file is open while the tree grows");
        Frontier::from_peaks(size, read_peaks(&file, size).await?)
    };
    let past = past.unwrap_or_default();
    let found = past.root();
    if found == expected {
        return Ok(past);
    }
    let (expected, found) = (expected.node.hash, found.node.hash);
    Err(TreeFault::Differs { end: stated.end_offset, expected, found })
}

impl Partition {
    /// Returns whether the Merkle tree has missing or corrupt nodes that another replica may have.
    #[must_use]
    pub fn is_missing_nodes(&self) -> bool {
        let tree = self.shell.tree.as_ref();
        role_and_epoch(&self.shell).0 != Role::Standalone
            && tree.is_some_and(|tree| tree.is_missing_nodes())
    }

    /// Returns the newest checkpoint that this replica stores, in response to the leader of `epoch`. From now on, the
    /// replica rejects checkpoints from earlier leaders. Resolves when the stored checkpoint has been loaded.
    ///
    /// # Errors
    /// Fails if the replica is in another epoch, or if its stored checkpoint is lost.
    pub async fn kept_checkpoint(&self, epoch: Epoch) -> Result<Option<Stated>, TreeError> {
        let tree = self.shell.tree.as_ref().ok_or(TreeError::NoTree)?;
        loop {
            let changed = self.shell.changed.listen();
            self.check_led(epoch)?;
            let (fault, is_open) = {
                let grown = tree.progress.borrow();
                (grown.fault, grown.is_decided())
            };
            match fault {
                Some(fault @ (TreeFault::State(_) | TreeFault::Foreign)) => {
                    return Err(TreeError::Stopped(fault));
                }
                _ if is_open => return Ok(tree.kept().map(|kept| kept.stated())),
                _ => changed.await,
            }
        }
    }

    /// Stores a checkpoint from the leader of `epoch`. Resolves when the checkpoint and everything that it covers are
    /// on stable storage. If the future is dropped, the checkpoint may or may not be stored.
    ///
    /// # Errors
    /// Fails if the replica is in another epoch, or if the checkpoint is signed with another key or does not match this
    /// replica's tree.
    pub async fn keep_checkpoint(&self, epoch: Epoch, stated: &Stated) -> Result<(), TreeError> {
        let tree = self.shell.tree.as_ref().ok_or(TreeError::NoTree)?;
        check_key(tree.proofs.key.as_ref(), stated)?;
        // All records that a checkpoint covers are committed.
        self.commit(epoch, stated.checkpoint().end_offset).map_err(TreeError::Replica)?;
        loop {
            let changed = self.shell.changed.listen();
            self.check_led(epoch)?;
            if tree.kept().map(|kept| kept.stated()) == Some(*stated) {
                return Ok(());
            }
            if let Some(fault) = tree.progress.borrow().fault {
                return Err(TreeError::Stopped(fault));
            }
            tree.replicas.requested.set(Some((epoch, *stated)));
            tree.wake();
            changed.await;
        }
    }

    /// Starts creating checkpoints as the leader of `epoch`. `newest` is the newest checkpoint of earlier epochs that a
    /// majority of the replicas reported.
    ///
    /// # Errors
    /// Fails if this replica does not lead `epoch`.
    pub fn lead_checkpoints(
        &self,
        epoch: Epoch,
        newest: Option<Checkpoint>,
    ) -> Result<(), TreeError> {
        let tree = self.shell.tree.as_ref().ok_or(TreeError::NoTree)?;
        self.check_led(epoch)?;
        tree.visible.set(None);
        tree.replicas.led_epoch.set(Some((epoch, newest)));
        tree.wake();
        self.shell.changed.notify_all();
        Ok(())
    }

    /// Resolves when a majority of the replicas stores the newest checkpoint that clients may have seen. Resolves
    /// immediately if the log has no proofs.
    pub async fn until_checkpoint_published(&self) {
        loop {
            let changed = self.shell.changed.listen();
            if self.tree_status().is_none_or(|status| status.is_open) {
                return;
            }
            changed.await;
        }
    }

    /// Waits for a checkpoint that this leader has created but not yet published, and returns it.
    ///
    /// # Panics
    /// Panics if the log has no proofs.
    pub async fn made_checkpoint(&self, epoch: Epoch) -> Stated {
        let tree = self.shell.tree.as_ref().expect("the log has proofs");
        loop {
            let made = tree.replicas.checkpoint_created.listen();
            let kept = tree.kept().filter(|kept| kept.checkpoint.epoch == epoch);
            if let Some(kept) = kept.filter(|kept| tree.visible.get() != Some(*kept)) {
                return kept.stated();
            }
            made.await;
        }
    }

    /// Publishes a checkpoint to clients. Call this once a majority of the replicas stores it.
    pub fn publish_replicated_checkpoint(&self, epoch: Epoch, stated: &Stated) {
        let Some(tree) = &self.shell.tree else { return };
        if self.check_led(epoch).is_ok() && tree.kept().map(|kept| kept.stated()) == Some(*stated) {
            tree.visible.set(Some(PublishedCheckpoint::from(*stated)));
            tree.wake();
            self.shell.changed.notify_all();
        }
    }

    /// Returns up to `count` nodes for another replica, starting at number `first`. Also returns the checkpoint of
    /// their tree, which is the newest checkpoint that this replica stores, whether or not it has been published.
    ///
    /// # Errors
    /// Fails if this replica stores no checkpoint, or the nodes cannot be read.
    pub async fn nodes_to_copy(
        &self,
        first: u64,
        count: usize,
    ) -> Result<(Stated, Vec<Node>), TreeError> {
        let tree = self.shell.tree.as_ref().ok_or(TreeError::NoTree)?;
        let kept = tree.kept().ok_or(TreeError::Size { asked: 1, published: 0 })?;
        let nodes = self.nodes_of(kept.checkpoint.tree_size, first, count).await?;
        Ok((kept.stated(), nodes))
    }

    /// Copies the tree nodes that this replica [lacks](Self::is_missing_nodes) from another replica, and returns
    /// whether the tree has resumed. The callback `read` fetches the nodes starting at a given number, together with
    /// the other replica's newest checkpoint. If the future is dropped, nothing has changed.
    ///
    /// # Errors
    /// Fails if the nodes do not match the signed checkpoint, or cannot be written.
    pub async fn copy_tree(
        &self,
        read: impl AsyncFn(u64) -> Option<(Stated, Vec<Node>)>,
    ) -> Result<bool, TreeError> {
        let (Some(tree), Some(files)) = (&self.shell.tree, &self.shell.files) else {
            return Err(TreeError::NoTree);
        };
        let Some(_turn) = tree.replicas.copying.try_take().filter(|_turn| self.is_missing_nodes())
        else {
            return Ok(false);
        };
        let Some((stated, mut nodes)) = read(0).await else { return Ok(false) };
        check_key(tree.proofs.key.as_ref(), &stated)?;
        let subject = (self.shell.log, self.shell.partition);
        let mut copy = TreeRestore::begin(files.dir.clone(), subject).await?;
        let (mut next, count) = (0, nodes_before(stated.checkpoint().tree_size));
        loop {
            nodes.truncate(usize::try_from(count - next).unwrap_or(usize::MAX));
            for some in nodes.chunks(NODES_CHECKED) {
                copy.push(some).await?;
                yield_if_needed().await;
            }
            next += nodes.len() as u64;
            if next == count {
                return self.adopt(tree, files, copy, stated).await;
            }
            match read(next).await {
                Some((_, more)) if !more.is_empty() => nodes = more,
                _ => return Ok(false),
            }
        }
    }

    /// Resumes with a copied tree, once this replica has the records that the tree covers.
    async fn adopt(
        &self,
        tree: &Tree,
        files: &PartitionFiles,
        copy: TreeRestore,
        stated: Stated,
    ) -> Result<bool, TreeError> {
        let (shell, end) = (&self.shell, stated.checkpoint().end_offset);
        loop {
            let changed = shell.changed.listen();
            if is_partition_closing(shell) {
                return Ok(false);
            }
            // Stop the tree if this replica is the leader and its epoch started below the end of the copied tree. Such
            // a leader will append new records at offsets that the tree already covers.
            let began = files.manifest.get().epoch_began();
            if role_and_epoch(shell).0 == Role::Leader && began < end {
                let fault = TreeFault::Ahead { tree: end, log: began };
                tree.progress.borrow_mut().fault = Some(fault);
                return Err(TreeError::Stopped(fault));
            }
            if self.committed() >= end {
                break;
            }
            changed.await;
        }
        if self.wait_for_durability(end, Durability::Synced).await.is_err() {
            return Ok(false);
        }
        let Some(pass) = shell.background.enter() else { return Ok(false) };
        copy.adopt(stated).await?;
        {
            let mut grown = tree.progress.borrow_mut();
            (grown.fault, grown.is_open) = (None, false);
        }
        self.grow_tree();
        drop(pass);
        tracing::info!(partition = ?self, %end, "the Merkle tree resumes with nodes copied from another replica");
        Ok(true)
    }

    /// Returns an error unless this replica is a leader or follower in `epoch`.
    fn check_led(&self, epoch: Epoch) -> Result<(), TreeError> {
        let machine = self.shell.machine.borrow();
        let led = machine.check_epoch(epoch, &[Role::Leader, Role::Follower]);
        led.map_err(TreeError::Replica)
    }
}

/// Checks that the checkpoint is signed with this node's key, because all nodes of a cluster share one key.
fn check_key(own: Option<&NodeKey>, stated: &Stated) -> Result<(), TreeError> {
    let (own, found) = (own.map(NodeKey::public), stated.signed().map(SignedCheckpoint::key));
    if own == found { Ok(()) } else { Err(TreeError::OtherKey { own, found }) }
}
