//! Tiering: uploads closed segments to the object store, deletes their local files, and eventually deletes the objects.
//!
//! The steps always run in the same order, so that the worst result of a crash at any point is an object that no
//! manifest lists:
//!
//! 1. The segment is read, verified and uploaded. Then the upload is completed, the object's length is checked, and the
//!    object is added to the manifest. Later, the length is checked again, the manifest marks the segment as no longer
//!    local, and the local file is deleted.
//!
//! Deletion uses the reverse order: the object is removed from the manifest, then from the store. A sweep finds
//! orphaned objects: it lists the partition's prefix and deletes sufficiently old objects that are not in the manifest.
//!
//! In a replicated partition, the replicas agree on the list of objects, and only the leader uploads and deletes: see
//! [`replicas`].

mod erasure;
mod heal;
mod replicas;
mod upload;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use pyralog_runtime::IoError;
use pyralog_runtime::channel::FairLock;
use pyralog_runtime::time::{self, Monotonic};

use super::{Partition, PartitionFiles, PartitionShell};
use crate::ids::{Epoch, Offset, Timestamp};
use crate::limits::{ORPHAN_AGE_MIN, REMOTE_SEGMENTS_MAX, SWEEP_INTERVAL};
use crate::manifest::{Manifest, RemoteSegment};
use crate::partition::{ClosedSegment, PartitionPhase, ReadError};
use crate::rate_limit::BackgroundRateLimiter;
use crate::remote::{Operation, RemoteError};
use crate::segment::segment_name;
use crate::segment_file;
use crate::tier::{AgreedObjects, ObjectName, RemoteFile, Tier};
pub use replicas::ObjectListProposal;
pub(super) use replicas::opening_of;

/// A partition's usage of the object store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierUsage {
    /// The number of segments in the object store.
    pub segments: u64,
    /// The total size in bytes.
    pub bytes: u64,
    /// The number of segments that exist only in the object store.
    pub remote_only: u64,
    /// The size of the segments that exist only in the object store, in bytes.
    pub remote_only_bytes: u64,
    /// The number of closed segments of a tiered log that have not been uploaded yet.
    pub waiting: u64,
    /// The size of the segments that have not been uploaded yet, in bytes. This is the upload lag.
    pub waiting_bytes: u64,
    /// The number of waiting segments that cannot be uploaded because they have corrupt records.
    pub corrupt_segments: u64,
}

/// The reason why a tiering step failed. The next round retries the step.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TierError {
    /// A request to the object store failed.
    #[error("{0}")]
    Remote(#[from] RemoteError),
    /// A disk operation failed.
    #[error("{0}")]
    Io(#[from] IoError),
    /// A segment could not be read.
    #[error("{0}")]
    Read(#[from] ReadError),
    /// The object in the store is missing or differs from the uploaded one.
    #[error("{sent} bytes were uploaded as {key}, but the object {}", match .found {
        Some(found) => format!("has {found} bytes; it is not used"),
        None => "does not exist: tier.url must name the same location at all times and on all \
                 nodes".to_owned(),
    })]
    ObjectMismatch {
        /// The object key.
        key: String,
        /// The uploaded length, in bytes.
        sent: u64,
        /// The length in the store, or `None` if the object does not exist.
        found: Option<u64>,
    },
}

/// The tiering state that a partition keeps between rounds. None of it needs to survive a restart.
#[derive(Debug, Default)]
pub(super) struct TieringState {
    /// The objects that were removed from the manifest and must still be deleted. If a crash loses this list, the sweep
    /// finds them.
    pending_deletes: RefCell<Vec<RemoteSegment>>,
    /// The epoch of the last sweep and the time when the next one is due. A sweep is also due when this replica becomes
    /// the leader of a new epoch.
    swept: Cell<Option<(Epoch, Monotonic)>>,
    /// Whether the object store is known to have no orphaned objects of this partition. This is false after a restart,
    /// even if tiering is now off. An earlier run of the process may have had tiering on, and left objects to delete.
    has_no_orphans: Cell<bool>,
    /// The start time of the last upload. An upload may complete in the store long after this node has abandoned it.
    sent: Cell<Option<Monotonic>>,
    /// The latest object list that the replicas agreed on.
    agreed: RefCell<Option<Rc<AgreedObjects>>>,
    /// Whether the manifest lists exactly the objects in `agreed`.
    is_adopted: Cell<bool>,
    /// An uploaded object that the replicas have not agreed on yet.
    uploaded: Cell<Option<RemoteSegment>>,
    /// Whether this node has verified that it can access the objects that other replicas uploaded.
    is_access_verified: Cell<bool>,
    /// Held during a round, and during an erasure.
    pub(super) round: FairLock,
}

impl Partition {
    /// Runs one tiering round, and returns whether more segments are waiting to be uploaded. A round uploads the oldest
    /// closed segment that is not in the object store. It then deletes the local files of uploaded segments that exceed
    /// local retention. It also deletes the objects of removed segments, and occasionally sweeps for orphaned objects.
    /// I/O is throttled by `pace`. The future may be dropped at any time.
    ///
    /// # Errors
    /// If a step fails, the other steps are still tried, and the error is returned afterwards. After an object store
    /// failure, tiering backs off for a while.
    pub fn tier<'a>(
        &'a self,
        pace: &'a BackgroundRateLimiter,
    ) -> crate::Boxed<'a, Result<bool, TierError>> {
        Box::pin(async move {
            let shell = &self.shell;
            let Some(files) = &shell.files else { return Ok(false) };
            let Some(tier) = &files.tier else { return Ok(false) };
            let Some(_pass) = shell.background.enter() else { return Ok(false) };
            if !shell.may_tier() || !tier.is_ready() {
                return Ok(false);
            }
            let Some(_round) = files.tiering.round.try_take() else { return Ok(false) };
            shell.start_swap_recovery();
            if shell.can_repair_from_store(files, None) {
                shell.repair_from_store(None).await;
            }
            let round = async {
                if shell.has_replicas() {
                    self.adopt_agreed().await?;
                    if !shell.has_object_list(files) {
                        return Ok(false);
                    }
                    shell.verify_store_access(files, tier).await?;
                }
                shell.tier_round(files, tier, pace).await
            };
            let done = shell.unless_closing(round).await;
            let Some(done) = done else { return Ok(false) };
            let store_failed =
                matches!(done, Err(TierError::Remote(_) | TierError::ObjectMismatch { .. }));
            tier.note_work(store_failed);
            done
        })
    }

    /// Returns the partition's usage of the object store.
    #[must_use]
    pub fn tier_use(&self) -> TierUsage {
        let Some(files) = &self.shell.files else { return TierUsage::default() };
        let manifest = files.manifest.get();
        let machine = self.shell.machine.borrow();
        let mut found = TierUsage::default();
        for remote in &manifest.remote {
            found.segments += 1;
            found.bytes += remote.bytes;
        }
        for closed in machine.closed().iter().filter(|closed| !has_local_file(&manifest, closed)) {
            found.remote_only += 1;
            found.remote_only_bytes += machine.file_bytes(closed);
        }
        if machine.settings().tiering.is_enabled {
            for closed in machine.closed().iter().filter(|closed| !is_stored(&manifest, closed)) {
                found.waiting += 1;
                found.waiting_bytes += machine.file_bytes(closed);
                let is_hurt = machine.damages().iter().any(|damage| damage.segment == closed.base);
                found.corrupt_segments += u64::from(is_hurt);
            }
        }
        found
    }
}

/// Returns whether the object store has this segment. In an unreplicated partition, the manifest must list exactly this
/// segment. In a replicated partition, it is enough that the listed objects cover the segment's records.
fn is_stored(manifest: &Manifest, closed: &ClosedSegment) -> bool {
    if manifest.replica.is_some() {
        return manifest.stores(&(closed.base.max(manifest.low)..closed.end));
    }
    remote_of(manifest, closed).is_some()
}

/// Returns whether the segment has a local file.
fn has_local_file(manifest: &Manifest, closed: &ClosedSegment) -> bool {
    remote_of(manifest, closed).is_none_or(|remote| remote.is_local)
}

fn remote_of<'a>(manifest: &'a Manifest, closed: &ClosedSegment) -> Option<&'a RemoteSegment> {
    let found = manifest.remote.binary_search_by_key(&closed.base, |remote| remote.base).ok()?;
    Some(&manifest.remote[found]).filter(|remote| remote.generation == closed.generation)
}

impl PartitionShell {
    /// Returns whether tiering may run. It also runs on a full disk, because deleting the files of uploaded segments
    /// frees space.
    fn may_tier(&self) -> bool {
        matches!(self.machine.borrow().phase(), PartitionPhase::Open | PartitionPhase::DiskFull(..))
    }

    /// Returns the result of `work`, or `None` if the partition closes first. In that case `work` is dropped, because
    /// closing must not wait for the object store.
    async fn unless_closing<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            let mut changed = pin!(self.changed.listen());
            if !self.may_tier() {
                return None;
            }
            let either = poll_fn(|context| match work.as_mut().poll(context) {
                Poll::Ready(done) => Poll::Ready(Some(done)),
                Poll::Pending => changed.as_mut().poll(context).map(|()| None),
            });
            if let Some(done) = either.await {
                return Some(done);
            }
        }
    }

    async fn tier_round(
        &self,
        files: &PartitionFiles,
        tier: &Tier,
        pace: &BackgroundRateLimiter,
    ) -> Result<bool, TierError> {
        let is_on = self.machine.borrow().settings().tiering.is_enabled;
        // Followers neither upload nor delete objects.
        let changes_objects = self.machine.borrow().role().accepts_appends();
        let uploads = is_on && changes_objects;
        if uploads
            && let Some(closed) = self.next_with_aborted(files)
            && let Err(error) = self.rewrite_without_aborted(files, closed, pace).await
        {
            tracing::warn!(log = %self.log, partition = %self.partition, %error, "cannot remove the aborted records from a segment, so it is not tiered yet");
        }
        let uploaded = match self.next_upload(files).filter(|_| uploads) {
            Some(closed) => {
                files.tiering.has_no_orphans.set(false);
                files.tiering.sent.set(Some(time::now()));
                self.upload(files, tier, pace, &closed).await
            }
            None => Ok(()),
        };
        let let_go =
            if is_on { self.delete_expired_local_files(files, tier).await } else { Ok(()) };
        if changes_objects && let Err(error) = self.delete_removed_objects(files, tier).await {
            // A failed deletion must not delay uploads, because the credentials may allow writing but not deleting. The
            // deletion is retried later, at the latest by a sweep.
            tracing::warn!(log = %self.log, partition = %self.partition, %error, "cannot delete the objects of removed segments yet");
        }
        uploaded.and(let_go)?;
        if changes_objects {
            self.sweep(files, tier).await?;
        }
        Ok(uploads && self.next_upload(files).is_some())
    }

    /// Returns the oldest closed segment that cannot be uploaded because it has aborted records.
    fn next_with_aborted(&self, files: &PartitionFiles) -> Option<ClosedSegment> {
        let manifest = files.manifest.get();
        let machine = self.machine.borrow();
        let settled = machine.settled();
        let mut closed = machine.closed().iter().take_while(|closed| closed.end <= settled);
        let has_aborted = |closed: &&ClosedSegment| {
            machine.transactions().has_aborted(&(closed.base..closed.end))
        };
        closed.find(|closed| !is_stored(&manifest, closed) && has_aborted(closed)).copied()
    }

    /// Returns the oldest closed segment that is ready for upload. Corrupt segments are skipped, so that the corruption
    /// does not become permanent. Uncommitted segments are skipped too. Segments with aborted records are also skipped,
    /// because a replica that reads the object could not identify the aborted records. Nothing is uploaded while an erasure
    /// is pending, because a replica that starts its log after the objects would miss the marker.
    fn next_upload(&self, files: &PartitionFiles) -> Option<ClosedSegment> {
        let manifest = files.manifest.get();
        let machine = self.machine.borrow();
        let is_full = manifest.remote.len() >= REMOTE_SEGMENTS_MAX;
        let is_erasing = !machine.pending_erasures().is_empty();
        if is_full || is_erasing || manifest.swap.is_some() || self.uploaded(files).is_some() {
            return None;
        }
        let is_sound = |closed: &ClosedSegment| {
            !machine.damages().iter().any(|damage| damage.segment == closed.base)
                && !machine.transactions().has_aborted(&(closed.base..closed.end))
        };
        let settled = machine.settled();
        let mut closed = machine.closed().iter().take_while(|closed| closed.end <= settled);
        closed
            .find(|closed| {
                !is_stored(&manifest, closed) && closed.base < closed.end && is_sound(closed)
            })
            .copied()
    }

    /// Returns the segment's object, if the segment must be read from the object store.
    pub(super) fn remote_of(
        &self,
        files: &PartitionFiles,
        closed: &ClosedSegment,
    ) -> Result<Option<RemoteFile>, ReadError> {
        let manifest = files.manifest.get();
        let Some(remote) = remote_of(&manifest, closed).filter(|remote| !remote.is_local) else {
            return Ok(None);
        };
        let tier = files.tier.as_ref().ok_or(ReadError::NoTier)?;
        let prefix = tier.prefix(self.log, self.partition);
        Ok(Some(RemoteFile::new(tier, prefix, ObjectName::of(remote), remote.bytes)))
    }

    /// Deletes the local files of uploaded segments that exceed local retention, oldest first.
    async fn delete_expired_local_files(
        &self,
        files: &PartitionFiles,
        tier: &Tier,
    ) -> Result<(), TierError> {
        let not_kept = self.beyond_local_retention(files);
        if self.has_replicas() {
            let Some(oldest) = self.oldest_files(files, &not_kept) else { return Ok(()) };
            return self.delete_oldest_local_files(files, tier, oldest).await.map(drop);
        }
        let going: Vec<Offset> = not_kept.iter().map(|closed| closed.base).collect();
        for closed in &not_kept {
            self.delete_local_copy(files, tier, closed, &going).await?;
        }
        Ok(())
    }

    /// Deletes the local file of one uploaded segment, and returns whether it was deleted. `going` lists all segments
    /// whose files are being deleted.
    async fn delete_local_copy(
        &self,
        files: &PartitionFiles,
        tier: &Tier,
        closed: &ClosedSegment,
        going: &[Offset],
    ) -> Result<bool, TierError> {
        let remote = remote_of(&files.manifest.get(), closed).copied();
        let Some(remote) = remote else { return Ok(false) };
        // Check the object first: if the bucket was emptied since the upload, the local file is the last copy.
        let prefix = tier.prefix(self.log, self.partition);
        let name = ObjectName::of(&remote);
        self.verify_length(tier, &name.segment(&prefix), remote.bytes).await?;
        // A swap may have replaced the segment during the request to the object store.
        let turn = files.removing.take().await;
        let is_still = files.update_to_free(going, |manifest| {
            let swapped =
                manifest.swap.map_or(Offset::ZERO..Offset::ZERO, |swap| swap.first..swap.end);
            if swapped.start < remote.end && remote.base < swapped.end {
                return false;
            }
            let found = manifest.remote.iter_mut().find(|found| **found == remote);
            found.map(|found| found.is_local = false).is_some()
        });
        if !is_still.await? {
            return Ok(false);
        }
        let is_hurt = self.forget_damages(&(remote.base..remote.end));
        self.remove_file(files, remote.base).await?;
        drop(turn);
        if is_hurt {
            self.persist_corrupt_ranges(files).await;
        }
        Ok(true)
    }

    /// Returns the uploaded segments whose local files exceed local retention, oldest first.
    fn beyond_local_retention(&self, files: &PartitionFiles) -> Vec<ClosedSegment> {
        let manifest = files.manifest.get();
        let machine = self.machine.borrow();
        let tiering = machine.settings().tiering;
        let oldest = match i64::try_from(tiering.local_age.as_micros()) {
            Ok(age) if age > 0 => Timestamp::new(time::unix_us().saturating_sub(age)),
            _ => Timestamp::MIN,
        };
        let closed = machine.closed().iter().filter(|closed| has_local_file(&manifest, closed));
        let closed: Vec<&ClosedSegment> = closed.collect();
        let mut held: u64 = closed.iter().map(|closed| machine.file_bytes(closed)).sum();
        held += machine.head().position.get();
        let mut chosen = Vec::new();
        for closed in closed {
            let too_many = tiering.local_bytes > 0 && held > tiering.local_bytes;
            if closed.append_max >= oldest && !too_many {
                break;
            }
            if is_stored(&manifest, closed) {
                held -= machine.file_bytes(closed);
                chosen.push(*closed);
            }
        }
        chosen
    }

    /// Deletes a segment's file and keeps its indexes, which let a lookup in an uploaded segment finish with one read. A
    /// file that is still being read or written is not recycled, because another partition would overwrite it. Neither is
    /// the file of a partition with objects: its records may still be in the log, and an erasure could not reach them there.
    pub(super) async fn remove_file(
        &self,
        files: &PartitionFiles,
        base: Offset,
    ) -> Result<(), IoError> {
        files.readers.forget(base);
        let path = files.dir.join(segment_name(base));
        let has_objects = !files.manifest.get().remote.is_empty();
        if has_objects || files.readers.is_reading(base) || files.is_open_for_writing(base) {
            segment_file::remove_if_exists(&path).await?;
        } else {
            segment_file::discard(&path, &files.recycle).await?;
        }
        Ok(())
    }

    async fn verify_length(&self, tier: &Tier, key: &str, sent: u64) -> Result<(), TierError> {
        let found = tier.timed_request(Operation::Length, key, tier.store().length(key)).await?;
        if found == Some(sent) {
            return Ok(());
        }
        tier.count(|stats| stats.corrupt_reads += 1);
        Err(TierError::ObjectMismatch { key: key.to_owned(), sent, found })
    }

    /// Deletes the objects of segments that were removed from the manifest.
    async fn delete_removed_objects(
        &self,
        files: &PartitionFiles,
        tier: &Tier,
    ) -> Result<(), TierError> {
        let prefix = tier.prefix(self.log, self.partition);
        loop {
            let next = files.tiering.pending_deletes.borrow().last().copied();
            let Some(remote) = next else { return Ok(()) };
            let name = ObjectName::of(&remote);
            tier.delete(&name.segment(&prefix)).await?;
            tier.delete(&name.index(&prefix)).await?;
            files.tiering.pending_deletes.borrow_mut().retain(|gone| *gone != remote);
        }
    }

    /// Deletes sufficiently old objects that the manifest does not list. The sweep runs once after the partition is
    /// opened, and then periodically.
    async fn sweep(&self, files: &PartitionFiles, tier: &Tier) -> Result<(), TierError> {
        let epoch = self.object_epoch();
        let swept = files.tiering.swept.get();
        let due = swept.is_none_or(|(swept, next)| swept != epoch || time::now() >= next);
        let is_used = self.machine.borrow().settings().tiering.is_enabled
            || !files.manifest.get().remote.is_empty();
        if !due || !is_used && files.tiering.has_no_orphans.get() {
            return Ok(());
        }
        let prefix = tier.prefix(self.log, self.partition);
        let age = i64::try_from(ORPHAN_AGE_MIN.as_micros()).unwrap_or(i64::MAX);
        let oldest = Timestamp::new(time::unix_us().saturating_sub(age));
        let mut orphans = Vec::new();
        let mut is_tidy = true;
        // Delete only objects of earlier epochs. An object of this epoch may still be added to the agreed list, and
        // objects of later epochs belong to another leader.
        let is_earlier = |name: &ObjectName| name.epoch < epoch.max(Epoch::new(1));
        let looked = tier.list(&prefix, |object| {
            let is_stage = object.key.contains('#');
            match ObjectName::parse(&prefix, &object.key) {
                Some(name) if is_stage || !is_named(&files.manifest.get(), &name) => {
                    if object.modified < oldest && is_earlier(&name) {
                        orphans.push(object.key);
                    } else {
                        is_tidy = false;
                    }
                }
                Some(_) => {}
                None => {
                    tracing::warn!(
                        key = object.key,
                        "ignoring an unrecognised object under the partition's prefix"
                    );
                }
            }
        });
        looked.await?;
        // Schedule the next sweep now, so that a failed deletion does not cause an early retry.
        files.tiering.swept.set(Some((epoch, time::now() + SWEEP_INTERVAL)));
        for key in &orphans {
            if let Err(error) = tier.delete(key).await {
                tracing::warn!(%error, "cannot delete an orphaned object yet");
                return Ok(());
            }
            tier.count(|stats| stats.orphans += 1);
            tracing::info!(key, "deleted an orphaned object that no manifest lists");
        }
        let sent = files.tiering.sent.get();
        let may_come = sent.is_some_and(|sent| time::now().since(sent) < ORPHAN_AGE_MIN);
        files.tiering.has_no_orphans.set(is_tidy && !may_come);
        Ok(())
    }
}

fn is_named(manifest: &Manifest, name: &ObjectName) -> bool {
    let found = manifest.remote.binary_search_by_key(&name.base, |remote| remote.base);
    found.is_ok_and(|at| ObjectName::of(&manifest.remote[at]) == *name)
}

impl PartitionFiles {
    /// Removes the segments that end at or below the low watermark from a manifest, and returns them. Their objects
    /// must be deleted only after the manifest is durable.
    pub(super) fn forget_remote(manifest: &mut Manifest) -> Vec<RemoteSegment> {
        let gone = manifest.remote.partition_point(|remote| remote.end <= manifest.low);
        manifest.remote.drain(..gone).collect()
    }

    /// Takes objects that were removed from the manifest, and queues them for deletion in the next round. In a
    /// replicated partition, objects are instead deleted once the replicas have agreed to remove them.
    pub(super) fn queue_object_deletion(&self, gone: Vec<RemoteSegment>) {
        let has_replicas = self.manifest.get().replica.is_some();
        if self.tier.is_some() && !gone.is_empty() && !has_replicas {
            self.tiering.has_no_orphans.set(false);
            self.tiering.pending_deletes.borrow_mut().extend(gone);
        }
    }
}
