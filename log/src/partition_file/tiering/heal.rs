//! Replaces corrupt local segment files with their copies in the object store, which serve all further reads.
//!
//! A segment is verified before it is uploaded, so the object is an intact copy of the file. The corrupt file is
//! deleted like a file that exceeds local retention, and its corruption entries are cleared.

use std::ops::Range;
use std::rc::Rc;

use pyralog_runtime::channel::oneshot;

use super::{Tier, TierError, has_local_file, is_stored};
use crate::ids::Offset;
use crate::partition::ClosedSegment;
use crate::partition_file::{PartitionFiles, PartitionShell};

impl PartitionShell {
    /// Returns whether any local segment file can be repaired from its copy in the object store. The candidates are the
    /// segments that are known to be corrupt, and the segment with base offset `hurt`.
    pub(in crate::partition_file) fn can_repair_from_store(
        &self,
        files: &PartitionFiles,
        hurt: Option<Offset>,
    ) -> bool {
        files.tier.is_some() && !self.corrupt_uploaded_segments(files, hurt).is_empty()
    }

    /// Deletes the local files of corrupt segments, if the object store has copies. The segment with base offset `hurt`
    /// counts as corrupt too. Returns whether all the files were deleted. The repair continues if the future is
    /// dropped.
    pub(in crate::partition_file) async fn repair_from_store(
        self: &Rc<Self>,
        hurt: Option<Offset>,
    ) -> bool {
        let (answer, answered) = oneshot();
        let shell = Rc::clone(self);
        self.spawn_background_task(async move {
            let healed = match &shell.files {
                Some(files) => shell.unless_closing(shell.repair_all_from_store(files, hurt)).await,
                None => None,
            };
            answer.send(healed.unwrap_or(false)).ok(); // Sending fails only if the caller was dropped.
        });
        // The channel fails only if the partition is closing.
        answered.await.unwrap_or(false)
    }

    async fn repair_all_from_store(&self, files: &PartitionFiles, hurt: Option<Offset>) -> bool {
        let Some(tier) = &files.tier else { return false };
        let mut is_healed = true;
        for closed in self.corrupt_uploaded_segments(files, hurt) {
            let segment = closed.base;
            match self.replace_with_stored_copy(files, tier, &closed).await {
                Ok(has_gone) => {
                    is_healed &= has_gone;
                    tracing::error!(log = %self.log, partition = %self.partition, %segment, has_gone,
                        "a segment file is corrupt; the segment is read from the object store from now on");
                }
                Err(error) => {
                    is_healed = false;
                    tracing::error!(log = %self.log, partition = %self.partition, %segment, %error,
                        "a segment file is corrupt, and its copy in the object store is not \
                         available now");
                }
            }
        }
        is_healed
    }

    /// Deletes the local file of an uploaded segment, and returns whether it was deleted. In a replicated partition,
    /// the files of all earlier segments are deleted too.
    async fn replace_with_stored_copy(
        &self,
        files: &PartitionFiles,
        tier: &Tier,
        closed: &ClosedSegment,
    ) -> Result<bool, TierError> {
        if !self.has_replicas() {
            return self.delete_local_copy(files, tier, closed, &[closed.base]).await;
        }
        let Some(first) = self.first_file(files) else { return Ok(false) };
        self.delete_oldest_local_files(files, tier, first..closed.end).await
    }

    /// Returns the uploaded segments whose local files are corrupt.
    fn corrupt_uploaded_segments(
        &self,
        files: &PartitionFiles,
        hurt: Option<Offset>,
    ) -> Vec<ClosedSegment> {
        let (manifest, machine) = (files.manifest.get(), self.machine.borrow());
        let is_hurt = |base: Offset| {
            hurt == Some(base) || machine.damages().iter().any(|damage| damage.segment == base)
        };
        let hurt = machine.closed().iter().filter(|closed| is_hurt(closed.base));
        let stored = hurt.filter(|it| has_local_file(&manifest, it) && is_stored(&manifest, it));
        stored.copied().collect()
    }

    /// Clears the corruption entries of a deleted file, and returns whether there were any. The entries are logged
    /// first, because no other trace of the corruption remains.
    pub(super) fn forget_damages(&self, segment: &Range<Offset>) -> bool {
        let damages = self.machine.borrow_mut().take_damages(segment);
        for damage in &damages {
            tracing::error!(log = %self.log, partition = %self.partition, %damage,
                "these records were corrupt in the deleted segment file");
        }
        !damages.is_empty()
    }
}
