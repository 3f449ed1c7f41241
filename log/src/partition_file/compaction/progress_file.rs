//! Reads and writes the file in which compaction keeps its progress.

use pyralog_runtime::{IoError, file};

use crate::compaction::plan::CompactionProgress;
use crate::compaction::{self, PROGRESS_NAME};
use crate::ids::Offset;
use crate::limits::SMALL_FILE_BYTES_MAX;
use crate::partition_file::{Partition, PartitionShell};

impl Partition {
    /// Returns the offset below which compaction has removed the superseded records and applied the transaction markers.
    /// Deleted records count as compacted.
    pub async fn compacted_until(&self) -> Offset {
        let clean = self.shell.read_progress().await.clean;
        clean.min(self.committed()).max(self.watermarks().low)
    }
}

impl PartitionShell {
    /// Returns the compaction progress, or the initial progress if the file is missing or unreadable.
    pub(in crate::partition_file) async fn read_progress(&self) -> CompactionProgress {
        if let Some(progress) = self.compaction.borrow().progress {
            return progress;
        }
        let Some(files) = &self.files else { return CompactionProgress::default() };
        let path = files.dir.join(PROGRESS_NAME);
        let bytes = file::read_small(&path, SMALL_FILE_BYTES_MAX).await.unwrap_or_default();
        let progress = compaction::decode(&bytes, self.log, self.partition).unwrap_or_default();
        let mut state = self.compaction.borrow_mut();
        state.progress = Some(progress);
        state.report_progress();
        progress
    }

    /// Saves the compaction progress in memory and, if the partition has files, on disk.
    pub(super) async fn write_progress(
        &self,
        progress: &CompactionProgress,
    ) -> Result<(), IoError> {
        self.compaction.borrow_mut().progress = Some(*progress);
        let Some(files) = &self.files else { return Ok(()) };
        let bytes = compaction::encode(self.log, self.partition, progress);
        file::write_small_atomic(&files.dir.join(PROGRESS_NAME), bytes).await
    }
}
