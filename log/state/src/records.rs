//! Reads and appends the records of a log that stores state.

use pyralog_formats::batch::{
    Batch, BatchHeader, BuilderConfig, Decoder, Flags, Items, Record, RecordView, RowsBuilder,
    Session,
};
use pyralog_formats::ids::{Offset, Timestamp};
use pyralog_wire::message::{
    Acks, Append, AppendIf, Appended, Fetch, FetchFrom, FetchKey, ReadLevel,
};
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use crate::{Transport, TransportError};

/// The size of a fetch in bytes. Applying that many records takes a few milliseconds, after which other tasks can run.
const FETCH_BYTES: u32 = 1 << 20;

/// A record to append.
#[derive(Clone, Debug, Default)]
pub struct StateRecord {
    /// The key.
    pub key: Vec<u8>,
    /// The value, or `None` to delete the key.
    pub value: Option<Vec<u8>>,
    /// An optional header.
    pub header: Option<(&'static str, Vec<u8>)>,
}

/// Calls `visit` for each record from `from` up to `until`, or up to the end of the log. Returns the offset at which to
/// resume. If a producer has encoded a batch incorrectly, that batch is logged and skipped, because no reader can apply
/// it.
///
/// # Errors
/// Fails if the log is unavailable or corrupt. The records that were visited are then a prefix of the range.
pub async fn replay<T: Transport>(
    transport: &T,
    (mut from, until): (FetchFrom, Option<Offset>),
    level: ReadLevel,
    mut visit: impl FnMut(&BatchHeader, &RecordView<'_>),
) -> Result<Offset, T::Error> {
    let (log, partition, mut decoder) = (transport.log(), transport.partition(), Decoder::new());
    loop {
        let fetch =
            Fetch { log, partition, from, bytes_min: 0, bytes_max: FETCH_BYTES, wait_ms: 0, level };
        let (Response::Fetch(fetched), payload) = transport.call(fetch.into(), Vec::new()).await?
        else {
            return Err(T::Error::from_reply(ErrorCode::Internal.into()));
        };
        // Batches are sent whole, so the first can start with records that were deleted or already visited.
        let first = if let FetchFrom::Offset(offset) = from { offset } else { fetched.low };
        for batch in Items::new(&payload).batches() {
            let batch = batch.and_then(Batch::verify);
            let batch = batch.map_err(|error| {
                T::Error::from_reply(ErrorReply::new(ErrorCode::DataDamaged, error.to_string()))
            })?;
            let header = batch.header();
            match decoder.rows(&batch) {
                Ok(_) if header.flags.contains(Flags::CONTROL) => {}
                Ok(rows) => rows
                    .iter()
                    .filter(|row| row.offset >= first)
                    .for_each(|row| visit(header, &row)),
                Err(error) => {
                    tracing::warn!(%log, offset = %header.owner.base_offset, %error, "skipping a malformed batch");
                }
            }
        }
        if fetched.next_offset >= until.unwrap_or(fetched.high) {
            return Ok(fetched.next_offset);
        }
        from = FetchFrom::Offset(fetched.next_offset);
    }
}

/// Applies `read` to the newest record with `key`, in a linearizable read.
///
/// # Errors
/// Fails if the log is unavailable or has no key index.
pub async fn read_latest<T: Transport, V>(
    transport: &T,
    key: Vec<u8>,
    read: impl FnOnce(&RecordView<'_>) -> Option<V>,
) -> Result<Option<V>, T::Error> {
    let (log, partition) = (transport.log(), transport.partition());
    let fetch = FetchKey { log, partition, key, level: ReadLevel::Linearizable };
    let (Response::FetchKey(fetched), records) = transport.call(fetch.into(), Vec::new()).await?
    else {
        return Err(T::Error::from_reply(ErrorCode::Internal.into()));
    };
    let mut decoder = Decoder::new();
    let batch = Items::new(&records).batches().flatten().next();
    let rows = batch.as_ref().and_then(|batch| decoder.rows(batch).ok());
    let row = rows.filter(|_| fetched.found).and_then(|rows| rows.at(fetched.offset));
    Ok(row.and_then(|row| read(&row)))
}

/// Appends records atomically, without a condition or a producer session, and waits for a write quorum.
///
/// # Errors
/// Fails if the records exceed one batch, or if the log is unavailable. They may then have been appended.
pub async fn append_records<T: Transport>(
    transport: &T,
    records: &[StateRecord],
) -> Result<(), T::Error> {
    let batch = encode(records, transport.now().await?, None).map_err(T::Error::from_reply)?;
    append(transport, batch, None).await.map(drop)
}

/// Encodes records as one batch, so that they are appended atomically.
pub(crate) fn encode(
    records: &[StateRecord],
    create_time: Timestamp,
    session: Option<Session>,
) -> Result<Vec<u8>, ErrorReply> {
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    for StateRecord { key, value, header } in records {
        let header = header.as_ref().map(|(name, value)| (*name, Some(&value[..])));
        let record = Record {
            key: Some(key),
            value: value.as_deref(),
            create_time,
            headers: header.as_slice(),
        };
        builder
            .push(&record)
            .map_err(|error| ErrorReply::new(ErrorCode::BatchTooLarge, error.to_string()))?;
    }
    builder
        .finish(session)
        .map_err(|error| ErrorReply::new(ErrorCode::InvalidBatch, error.to_string()))
}

/// Appends a batch and waits for a write quorum. If `expected_end` is set, the append is conditional.
pub(crate) async fn append<T: Transport>(
    transport: &T,
    batch: Vec<u8>,
    expected_end: Option<Offset>,
) -> Result<Appended, T::Error> {
    let (log, partition) = (transport.log(), transport.partition());
    let request = match expected_end {
        Some(expected_end) => {
            AppendIf { log, partition, expected_end, waits_for_all: false }.into()
        }
        None => Append { log, partition, durability: None, acks: Acks::Quorum }.into(),
    };
    match transport.call(request, batch).await?.0 {
        Response::Append(appended) | Response::AppendIf(appended) => Ok(appended),
        _ => Err(T::Error::from_reply(ErrorCode::Internal.into())),
    }
}
