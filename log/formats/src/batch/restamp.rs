//! Replaces the producer session of a finished batch.

use super::header::{header_bytes_mut, write_body_crc};
use super::{Batch, BatchError, HEADER_BYTES, Session};

/// Writes a new session into the unsealed batch in `batch`, and recomputes the checksum in one pass over the body.
///
/// Use this function when the server no longer has the producer's session, and only for a batch that was definitely not
/// appended. If the batch had been appended, the log would not recognize the restamped copy as a duplicate.
///
/// ```
/// use pyralog_formats::batch::{Batch, BuilderConfig, Record, RowsBuilder, Session, restamp};
/// use pyralog_formats::ids::SessionId;
///
/// let mut builder = RowsBuilder::new(BuilderConfig::default());
/// builder.push(&Record { value: Some(b"hello"), ..Record::default() })?;
/// let old = Session { id: SessionId::new(1), epoch: 0, first_sequence: 41 };
/// let mut batch = builder.finish(Some(old))?;
/// let new = Session { id: SessionId::new(2), epoch: 0, first_sequence: 0 };
/// restamp(&mut batch, new)?;
/// assert_eq!(Batch::parse(&batch)?.verify_unsealed()?.header().session, Some(new));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
/// Fails if the bytes are not a valid batch. Returns [`BatchError::Sessionless`] or [`BatchError::Overflow`] if the
/// session is invalid. The bytes are unchanged after an error.
pub fn restamp(batch: &mut [u8], session: Session) -> Result<(), BatchError> {
    let mut header = *Batch::parse(batch)?.header();
    header.session = Some(session);
    header.check_producer()?;
    let body_end = HEADER_BYTES + header.body_len as usize;
    header.write(header_bytes_mut(batch));
    write_body_crc(&mut batch[..body_end]);
    Ok(())
}
