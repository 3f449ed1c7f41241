//! Replaces the objects that contain erased records.
//!
//! The replacement of an object has the same offsets. It is staged on the local disk, uploaded under a new name, and listed in
//! place of the old object. All unlisted objects with erased offsets are then deleted, which includes those that a crash has
//! left.

use pyralog_runtime::rng;

use super::super::erasure::ErasureRun;
use super::{Tier, TierError, is_named};
use crate::manifest::{Manifest, RemoteSegment, SWAP_NAME};
use crate::partition::{ClosedSegment, EraseError, ReadError};
use crate::segment_file;
use crate::tier::ObjectName;

/// The number of times that a run proposes one change of the object list.
const PROPOSALS_MAX: usize = 10;

impl ErasureRun<'_> {
    /// Returns whether no object has an erased record any more. The local segments must have been rewritten.
    pub(in super::super) async fn replace_objects(
        &self,
        agree: impl AsyncFn(),
    ) -> Result<bool, EraseError> {
        let (shell, files) = (self.shell(), self.files);
        let epoch = shell.object_epoch();
        let is_agreed = async || {
            for _ in 0..PROPOSALS_MAX {
                self.partition.adopt_agreed().await?;
                if shell.object_epoch() != epoch || !shell.machine.borrow().role().accepts_appends()
                {
                    break;
                }
                if self.has_final_list() {
                    return Ok(true);
                }
                agree().await;
            }
            Ok::<_, TierError>(false)
        };
        if !is_agreed().await? {
            return Ok(false);
        }
        let is_affected = |it: &RemoteSegment| self.erased.first_in(it.base..it.end).is_some();
        let objects: Vec<_> =
            files.manifest.get().remote.iter().copied().filter(is_affected).collect();
        let Some(tier) = &files.tier else {
            return if objects.is_empty() { Ok(true) } else { Err(ReadError::NoTier.into()) };
        };
        for old in objects {
            // A replica may read these offsets from a file or another object, so a read proves nothing about this one.
            if !shell.has_replicas() && (old.is_local || !self.is_dirty(old.base..old.end).await?) {
                continue;
            }
            let Some(new) = self.upload_replacement(tier, &old).await? else { return Ok(false) };
            if shell.has_replicas() {
                files.tiering.uploaded.set(Some(new));
                if !is_agreed().await? {
                    return Ok(false);
                }
            } else {
                self.list_instead(&old, new).await?;
            }
        }
        let deleted = shell.unless_closing(self.delete_unlisted(tier)).await;
        Ok(deleted.transpose()?.is_some())
    }

    /// Returns whether the manifest has the current object list, and no upload waits to be added to it.
    fn has_final_list(&self) -> bool {
        let (shell, tiering) = (self.shell(), &self.files.tiering);
        let is_adopted = tiering.is_adopted.get() || tiering.agreed.borrow().is_none();
        !shell.has_replicas()
            || is_adopted
                && shell.has_object_list(self.files)
                && shell.uploaded(self.files).is_none()
    }

    async fn upload_replacement(
        &self,
        tier: &Tier,
        old: &RemoteSegment,
    ) -> Result<Option<RemoteSegment>, EraseError> {
        let (shell, staged) = (self.shell(), self.files.dir.join(SWAP_NAME));
        // The agreed list accepts only a higher generation, so a delayed proposal cannot bring the old object back.
        let generation = old.generation.saturating_add(1 + (rng::entropy_u64() >> 32));
        let written = self.write(&ClosedSegment::of_remote(old), generation).await?;
        let Some(written) = written else { return Ok(None) };
        self.files.tiering.has_no_orphans.set(false);
        let sent =
            shell.unless_closing(shell.send(&staged, tier, self.pace, &written.closed)).await;
        segment_file::remove_if_exists(&staged).await?;
        Ok(sent.transpose()?.flatten().map(|new| RemoteSegment { is_local: false, ..new }))
    }

    /// Replaces an object of an unreplicated partition, unless its records have been deleted in the meantime.
    async fn list_instead(
        &self,
        old: &RemoteSegment,
        new: RemoteSegment,
    ) -> Result<(), EraseError> {
        let (shell, files) = (self.shell(), self.files);
        let _turn = files.removing.take().await;
        let replace = |manifest: &mut Manifest| {
            manifest.remote.iter_mut().find(|it| it.is_same(old)).map(|it| *it = new).is_some()
        };
        if files.manifest.update(replace).await? {
            let closed = ClosedSegment::of_remote(&new);
            shell.machine.borrow_mut().replace_closed(closed);
            files.readers.forget(closed.base);
            self.forget_damages(&closed).await;
        }
        Ok(())
    }

    /// Deletes the unlisted objects that have an erased offset, whatever their age. Objects of later epochs belong to another
    /// leader, and no upload of this one is in flight.
    async fn delete_unlisted(&self, tier: &Tier) -> Result<(), TierError> {
        let (shell, files) = (self.shell(), self.files);
        if files.tiering.has_no_orphans.get() && files.manifest.get().remote.is_empty() {
            return Ok(());
        }
        let (prefix, epoch) = (tier.prefix(shell.log, shell.partition), shell.object_epoch());
        let mut unlisted = Vec::new();
        let listed = tier.list(&prefix, |object| {
            if let Some(name) = ObjectName::parse(&prefix, &object.key)
                && name.epoch <= epoch
                && self.erased.first_in(name.base..name.end).is_some()
                && (object.key.contains('#') || !is_named(&files.manifest.get(), &name))
            {
                unlisted.push(object.key);
            }
        });
        listed.await?;
        for key in &unlisted {
            tier.delete(key).await?;
        }
        Ok(())
    }
}
