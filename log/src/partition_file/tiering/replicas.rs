//! Tiering of a replicated partition. The replicas agree on the list of objects, and only the leader changes the object
//! store.
//!
//! The leader uploads a segment and proposes its object to the other replicas ([`Partition::objects_to_agree`]). Once
//! they agree, each replica lists the object in its manifest ([`Partition::apply_agreed_objects`]). A replica deletes a
//! local file only if the file exceeds local retention and the agreed objects contain its records. As a result, no
//! replica relies on an object that the next leader does not know about.
//!
//! Deletion uses the reverse order: the leader removes the records, the replicas agree to drop their objects from the
//! list, and the leader deletes the objects.
//!
//! A former leader that is unaware of its successor does no harm. Its uploads are never added to the agreed list. It
//! deletes only two kinds of object: those that were dropped from the list before it became the leader, and those of an
//! earlier epoch that were never agreed on.

use std::ops::Range;
use std::rc::Rc;

use super::{PartitionFiles, PartitionShell, Tier, TierError, has_local_file, remote_of};
use crate::ids::{Epoch, Offset};
use crate::manifest::{Manifest, RemoteSegment};
use crate::mark::Incarnation;
use crate::partition::{ClosedSegment, FilePlan, History, ReplicaError, Role};
use crate::partition_file::Partition;
use crate::recovery::scan::IncarnationStart;
use crate::segment::FilePosition;
use crate::tier::{AgreedObjects, ObjectName};

/// The change to the object list that a partition's leader proposes to its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectListProposal {
    /// The leader's epoch. The proposal is invalid in any other epoch.
    pub epoch: Epoch,
    /// The leader's low watermark.
    pub low: Offset,
    /// The objects that the leader has uploaded.
    pub objects: Vec<RemoteSegment>,
}

impl Partition {
    /// Applies the object list that the replicas agreed on. The list takes effect in the background. After a restart,
    /// the caller must pass it again.
    pub fn apply_agreed_objects(&self, agreed: &Rc<AgreedObjects>) {
        let shell = &self.shell;
        let Some(files) = &shell.files else { return };
        let tiering = &files.tiering;
        let before = tiering.agreed.replace(Some(Rc::clone(agreed)));
        if before.as_ref().is_some_and(|before| Rc::ptr_eq(before, agreed)) {
            return;
        }
        if let Some(before) = before.filter(|_| shell.machine.borrow().role() == Role::Leader) {
            let forgotten = before.objects.iter().filter(|object| !agreed.contains_object(object));
            tiering.pending_deletes.borrow_mut().extend(forgotten);
        }
        tiering.is_adopted.set(false);
        shell.writer_progress.notify_all();
        let partition = self.clone();
        shell.spawn_background_task(async move {
            if let Err(error) = partition.adopt_agreed().await {
                tracing::warn!(?partition, %error, "cannot record the agreed list of objects; will retry");
            }
        });
    }

    /// Returns the offset from which a follower must have the leader's records: the leader's low watermark, or the end
    /// of the records in the object store if that is higher. If the follower shares no record with the leader from that
    /// offset onwards, the follower's log restarts at that offset.
    ///
    /// # Errors
    /// Returns [`ReplicaError::UnknownObjects`] if this replica's object list is older than the leader's. Also fails if
    /// the disk fails.
    pub(in crate::partition_file) async fn follower_begin(
        &self,
        leader: &History,
    ) -> Result<Offset, ReplicaError> {
        if let Err(TierError::Io(error)) = self.adopt_agreed().await {
            return Err(ReplicaError::Io(error));
        }
        let Some(files) = &self.shell.files else { return Ok(leader.low) };
        let manifest = files.manifest.get();
        let stored = manifest.remote.last().map_or(Offset::ZERO, |remote| remote.end);
        let from = leader.low.max(manifest.low);
        // The leader may still list objects whose records were deleted. No later list will have them.
        if stored.max(from) < leader.stored {
            return Err(ReplicaError::UnknownObjects);
        }
        let stored = manifest.stored_from(from);
        Ok(if from < stored { stored } else { leader.low })
    }

    /// Returns the next change that the replicas should agree on, if this replica is the leader.
    #[must_use]
    pub fn objects_to_agree(&self) -> Option<ObjectListProposal> {
        let files = self.shell.files.as_ref()?;
        let machine = self.shell.machine.borrow();
        let (epoch, low) = (machine.settings().epoch, machine.watermarks().low);
        if machine.role() != Role::Leader {
            return None;
        }
        let uploaded = self.shell.uploaded(files);
        let (objects, is_due) = match &*files.tiering.agreed.borrow() {
            // No list has been agreed on yet. Any objects in the manifest were uploaded before the log had replicas.
            None => {
                let objects = files.manifest.get().remote.clone();
                let is_due = !objects.is_empty() || machine.settings().tiering.is_enabled;
                (objects, is_due)
            }
            Some(agreed) => {
                let is_removed = |object: &RemoteSegment| object.end <= low;
                let is_due = uploaded.is_some() || agreed.objects.first().is_some_and(is_removed);
                (uploaded.into_iter().collect(), is_due)
            }
        };
        is_due.then_some(ObjectListProposal { epoch, low, objects })
    }

    /// Stores the agreed object list in the manifest and makes the objects available to readers.
    pub(super) async fn adopt_agreed(&self) -> Result<(), TierError> {
        let shell = &self.shell;
        let (Some(files), Some(_pass)) = (&shell.files, shell.background.enter()) else {
            return Ok(());
        };
        let agreed = files.tiering.agreed.borrow().clone();
        let Some(agreed) = agreed.filter(|_| !files.tiering.is_adopted.get()) else {
            return Ok(());
        };
        if files.manifest.get().remote.last().is_some_and(|known| agreed.end() < known.end) {
            return Ok(()); // Ignore an outdated list. Such lists occur because a node replays all agreed lists in order after a restart.
        }
        let low = agreed.low.min(self.committed());
        if let Err(error) = self.truncate_before(low).await {
            // The records could not be deleted, so the manifest continues to list their objects.
            tracing::warn!(partition = ?self, %error, "cannot delete records that other replicas have already deleted");
        }
        let turn = files.removing.take().await;
        let adopt = |manifest: &mut Manifest| {
            manifest.adopt(&agreed, |object| shell.is_known(&ClosedSegment::of_remote(object)));
        };
        files.manifest.update(adopt).await?;
        shell.redirect_reads_to_store(files);
        drop(turn);
        let is_decided = |it: &RemoteSegment| agreed.contains_object(it) || it.end <= agreed.low;
        if let Some(uploaded) = files.tiering.uploaded.get().filter(is_decided) {
            files.tiering.uploaded.set(None);
            if !agreed.contains_object(&uploaded) {
                files.tiering.pending_deletes.borrow_mut().push(uploaded);
            }
        }
        let is_latest = files
            .tiering
            .agreed
            .borrow()
            .as_ref()
            .is_some_and(|latest| Rc::ptr_eq(latest, &agreed));
        files.tiering.is_adopted.set(is_latest);
        Ok(())
    }
}

/// Returns the newest incarnation whose commit marks a reader of the plan may encounter. For a replicated segment that
/// is only in the object store, any incarnation is allowed. The object may come from another replica, and replicas
/// number their incarnations independently.
pub(in crate::partition_file) fn opening_of(
    files: &PartitionFiles,
    plan: &FilePlan,
) -> IncarnationStart {
    let (manifest, closed) = (files.manifest.get(), plan.closed.as_ref());
    if manifest.replica.is_none() || closed.is_none_or(|closed| has_local_file(&manifest, closed)) {
        return files.opening.get();
    }
    let (position, incarnation) = (FilePosition::STREAM_START, Incarnation::new(u32::MAX));
    IncarnationStart { segment: Offset::MAX, position, incarnation }
}

impl PartitionShell {
    pub(super) fn has_replicas(&self) -> bool {
        self.machine.borrow().role() != Role::Standalone
    }

    /// Returns the uploaded object that the replicas have not agreed on yet. An upload from an earlier epoch is
    /// ignored.
    pub(super) fn uploaded(&self, files: &PartitionFiles) -> Option<RemoteSegment> {
        let epoch = self.object_epoch();
        files.tiering.uploaded.get().filter(|object| object.epoch == epoch)
    }

    /// Returns whether this replica has the latest agreed object list, or does not need one because the log has no
    /// objects and is not tiered.
    pub(super) fn has_object_list(&self, files: &PartitionFiles) -> bool {
        let is_tiered = self.machine.borrow().settings().tiering.is_enabled;
        let has_none = || !is_tiered && files.manifest.get().remote.is_empty();
        files.tiering.agreed.borrow().is_some() || has_none()
    }

    /// Returns the epoch that this replica puts in the names of the objects that it uploads.
    pub(super) fn object_epoch(&self) -> Epoch {
        let machine = self.machine.borrow();
        if machine.role() == Role::Standalone { Epoch::ZERO } else { machine.settings().epoch }
    }

    /// Verifies that this node can access the objects that other replicas uploaded. This must happen before the node
    /// relies on those objects or uploads its own.
    pub(super) async fn verify_store_access(
        &self,
        files: &PartitionFiles,
        tier: &Tier,
    ) -> Result<(), TierError> {
        let newest = files.manifest.get().remote.last().copied();
        let Some(newest) = newest.filter(|_| !files.tiering.is_access_verified.get()) else {
            return Ok(());
        };
        let prefix = tier.prefix(self.log, self.partition);
        let key = ObjectName::of(&newest).segment(&prefix);
        self.verify_length(tier, &key, newest.bytes).await?;
        files.tiering.is_access_verified.set(true);
        Ok(())
    }

    /// Directs reads to the object store for the records that have no local file.
    fn redirect_reads_to_store(&self, files: &PartitionFiles) {
        let manifest = files.manifest.get();
        let stored = manifest.remote.iter().filter(|remote| remote.base < manifest.local());
        let stored = stored.map(ClosedSegment::of_remote).collect();
        let before = self.machine.borrow_mut().redirect_reads_to_store(manifest.local(), stored);
        for closed in before.iter().filter(|closed| !self.is_known(closed)) {
            files.readers.forget(closed.base);
            if let Some(keys) = self.keys.borrow().as_ref() {
                keys.forget(closed.base);
            }
        }
    }

    /// Returns whether the state machine lists this segment. Uses binary search because it is
    /// called for many segments.
    fn is_known(&self, closed: &ClosedSegment) -> bool {
        let machine = self.machine.borrow();
        let found = machine.closed().binary_search_by_key(&closed.base, |known| known.base);
        // The end position of a compressed object is not known.
        found.is_ok_and(|at| {
            machine.closed()[at]
                == ClosedSegment { end_position: machine.closed()[at].end_position, ..*closed }
        })
    }

    /// Returns the base offset of the oldest closed segment that has a local file.
    pub(super) fn first_file(&self, files: &PartitionFiles) -> Option<Offset> {
        let (manifest, machine) = (files.manifest.get(), self.machine.borrow());
        machine
            .closed()
            .iter()
            .find(|closed| has_local_file(&manifest, closed))
            .map(|first| first.base)
    }

    /// Returns the offset range of the oldest local files. The range starts at the oldest file, and continues for as
    /// long as the files are contiguous and listed in `segments`.
    pub(super) fn oldest_files(
        &self,
        files: &PartitionFiles,
        segments: &[ClosedSegment],
    ) -> Option<Range<Offset>> {
        let first = self.first_file(files)?;
        let follow =
            |end, closed: &ClosedSegment| if closed.base == end { closed.end } else { end };
        let end = segments.iter().fold(first, follow);
        (first < end).then_some(first..end)
    }

    /// Deletes the oldest local files, which hold `records`, if the object store has all those records. Returns whether
    /// the files were deleted.
    pub(super) async fn delete_oldest_local_files(
        &self,
        files: &PartitionFiles,
        tier: &Tier,
        records: Range<Offset>,
    ) -> Result<bool, TierError> {
        let is_needed =
            |remote: &&RemoteSegment| remote.base < records.end && records.start < remote.end;
        let needed: Vec<_> =
            files.manifest.get().remote.iter().filter(is_needed).copied().collect();
        let prefix = tier.prefix(self.log, self.partition);
        for remote in &needed {
            // Check the object first: if the bucket was emptied since the upload, the local file is the last copy.
            let key = ObjectName::of(remote).segment(&prefix);
            self.verify_length(tier, &key, remote.bytes).await?;
        }
        let turn = files.removing.take().await;
        let going = self.machine.borrow().segments_ending_by(records.end);
        let let_go = |manifest: &mut Manifest| {
            let is_stored = manifest.stores(&records);
            if is_stored {
                manifest.release_local_before(records.end);
            }
            is_stored
        };
        if !files.update_to_free(&going, let_go).await? {
            return Ok(false);
        }
        let is_going =
            |closed: &&ClosedSegment| records.start <= closed.base && closed.base < records.end;
        let going: Vec<_> =
            self.machine.borrow().closed().iter().filter(is_going).copied().collect();
        self.redirect_reads_to_store(files);
        let mut is_hurt = false;
        for closed in &going {
            is_hurt |= self.forget_damages(&(closed.base..records.end));
            let is_object = remote_of(&files.manifest.get(), closed).is_some();
            if is_object {
                self.remove_file(files, closed.base).await?;
            } else {
                self.remove(files, closed).await?;
            }
        }
        drop(turn);
        if is_hurt {
            self.persist_corrupt_ranges(files).await;
        }
        Ok(true)
    }
}
