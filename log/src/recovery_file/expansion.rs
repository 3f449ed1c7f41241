//! Turns a compressed segment into a plain one, so that it can be written again.

use pyralog_runtime::file::{self, DirectFile};
use pyralog_runtime::{IoError, rng};

use super::Recovery;
use crate::ids::Offset;
use crate::limits::READ_BYTES_MAX;
use crate::segment::{SegmentHeader, segment_name};
use crate::segment_file::write_padded;
use crate::stored::{DecodedBlocks, PlainBytes as _, StoredFile};

impl Recovery<'_> {
    /// Returns the plain file of the newest segment. It is compressed only if all later segments were lost or truncated.
    pub(super) async fn writable(
        &self,
        stored: StoredFile,
        header: &SegmentHeader,
        base: Offset,
    ) -> Result<DirectFile, IoError> {
        let Some(table) = &stored.table else { return Ok(stored.file) };
        let path = self.dir.join(segment_name(base));
        let staged = path.with_added_extension(format!("{:016x}.tmp", rng::entropy_u64()));
        let (plain, decoded) =
            (DirectFile::create_new(&staged, 0).await?, DecodedBlocks::default());
        for position in (0..table.plain_len()).step_by(READ_BYTES_MAX) {
            write_padded(
                &plain,
                position,
                &stored.read_plain(position, READ_BYTES_MAX, &decoded).await?,
            )
            .await?;
        }
        write_padded(&plain, 0, &header.encode()).await?;
        plain.sync_data().await?;
        file::rename(&staged, &path).await?;
        plain.renamed(path);
        file::sync_dir(self.dir).await?;
        Ok(plain)
    }
}
