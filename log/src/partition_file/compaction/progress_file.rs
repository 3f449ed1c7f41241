//! Reads and writes the file in which compaction keeps its progress.

use pyralog_runtime::{IoError, file};

use crate::compaction::plan::CompactionProgress;
use crate::compaction::{self, PROGRESS_NAME};
use crate::ids::Offset;
use crate::limits::SMALL_FILE_BYTES_MAX;
use crate::partition_file::{Partition, PartitionFiles, PartitionShell};

impl Partition {
    /// Returns the offset below which compaction has removed the superseded records and applied the transaction markers.
    /// Deleted records count as compacted.
    pub async fn compacted_until(&self) -> Offset {
        let clean = match &self.shell.files {
            Some(files) => self.shell.read_progress(files).await.clean,
            None => Offset::ZERO,
        };
        clean.min(self.committed()).max(self.watermarks().low)
    }
}

impl PartitionShell {
    /// Reads the compaction progress, so that the statistics include it even while compaction is off.
    pub(in crate::partition_file) async fn load_compaction_progress(&self) {
        if let Some(files) = &self.files {
            self.read_progress(files).await;
        }
    }

    /// Returns the compaction progress, or the initial progress if the file is missing or unreadable.
    pub(in crate::partition_file) async fn read_progress(
        &self,
        files: &PartitionFiles,
    ) -> CompactionProgress {
        if let Some(progress) = self.compaction.borrow().progress {
            return progress;
        }
        let path = files.dir.join(PROGRESS_NAME);
        let bytes = file::read_small(&path, SMALL_FILE_BYTES_MAX).await.unwrap_or_default();
        let progress = compaction::decode(&bytes, self.log, self.partition).unwrap_or_default();
        let mut state = self.compaction.borrow_mut();
        state.progress = Some(progress);
        state.report_progress();
        progress
    }

    /// Saves the compaction progress in memory and on disk.
    pub(super) async fn write_progress(
        &self,
        files: &PartitionFiles,
        progress: &CompactionProgress,
    ) -> Result<(), IoError> {
        self.compaction.borrow_mut().progress = Some(*progress);
        let bytes = compaction::encode(self.log, self.partition, progress);
        file::write_small_atomic(&files.dir.join(PROGRESS_NAME), bytes).await
    }
}
