//! The quarantine, which keeps corrupt data next to the segments for manual inspection.

use pyralog_runtime::file;

use super::Recovery;
use crate::ids::Offset;
use crate::limits::READ_BYTES_MAX;
use crate::partition::OpenError;
use crate::segment::segment_name;
use crate::stored::{DecodedBlocks, PlainBytes};

/// The name of the directory, next to the segments, to which corrupt bytes are copied.
pub const QUARANTINE_NAME: &str = "quarantine";

/// The maximum number of bytes copied from one corrupt range. More would be too much to inspect by hand.
const QUARANTINE_BYTES_MAX: u64 = 64 << 20;

impl Recovery<'_> {
    /// Moves a segment file to the quarantine directory.
    pub(super) async fn quarantine_file(&self, base: Offset) -> Result<(), OpenError> {
        let (quarantine, name) = (self.dir.join(QUARANTINE_NAME), segment_name(base));
        file::create_dir_all(&quarantine).await?;
        file::rename(self.dir.join(&name), quarantine.join(&name)).await?;
        Ok(file::sync_dir(self.dir).await?)
    }

    /// Copies the corrupt bytes of a segment to the quarantine directory, unless they have already been copied.
    pub(super) async fn quarantine(
        &self,
        file: &impl PlainBytes,
        segment: Offset,
    ) -> Result<(), OpenError> {
        let quarantine = self.dir.join(QUARANTINE_NAME);
        for damage in
            &self.corrupt_ranges[self.known_corrupt_ranges.min(self.corrupt_ranges.len())..]
        {
            let (start, end) = (damage.positions.start.get(), damage.positions.end.get());
            if damage.segment != segment || start == end {
                continue;
            }
            let path = quarantine.join(format!("{segment:020}-{start}-{end}.bin"));
            if file::exists(&path).await? {
                continue;
            }
            file::create_dir_all(&quarantine).await?;
            let (mut bytes, stop) = (Vec::new(), end.min(start + QUARANTINE_BYTES_MAX));
            let mut at = start;
            while at < stop {
                let len = usize::try_from(stop - at).unwrap_or(READ_BYTES_MAX).min(READ_BYTES_MAX);
                let piece = file.read_plain(at, len, &DecodedBlocks::default()).await?;
                if piece.is_empty() {
                    break;
                }
                bytes.extend_from_slice(&piece);
                at += piece.len() as u64;
            }
            file::write_small_atomic(&path, bytes).await?;
        }
        Ok(())
    }
}
