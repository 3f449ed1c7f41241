//! The task that keeps a key-value table consistent with its log. It loads the table, appends changes and runs periodic
//! maintenance.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{try_join_all, try_join3};
use pyralog_kv::limits::STEP_KEYS_MAX;
use pyralog_kv::{Changes, RewriteAction, UnrecognizedRecordError};
use pyralog_log::batch::{Decoder, Flags, Items, Outcome, RecordView};
use pyralog_log::durability::Durability;
use pyralog_log::ids::{Offset, Timestamp};
use pyralog_runtime::{time, yield_if_needed, yield_now};
use pyralog_wire::message::{Acks, Append, Fetch, FetchFrom, FetchKey, ReadLevel, TruncateLog};
use pyralog_wire::resp::{FLUSH_KEY, record_key};
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use super::{Table, publishing};
use crate::connection::run_until_interrupted;
use crate::partitions::LeaderEpoch;
use crate::service::CoreReply;
use crate::service::local_requests::{append_here, submit_request};
use crate::shard::{Phase, Shard};

/// The interval between maintenance steps of an idle table.
const IDLE: Duration = Duration::from_millis(50);
/// The bytes of records per fetch while a table loads.
const LOAD_BYTES: u32 = 1 << 20;
/// The backoff before retrying a table that failed to load.
const LOAD_BACKOFF: Duration = Duration::from_secs(1);

type TableTaskResult<T = ()> = Result<T, ErrorReply>;

pub(super) fn superseded() -> ErrorReply {
    let text = "the key-value space was deleted or has a new leader";
    ErrorReply::new(ErrorCode::DeadlineExceeded, text)
}

fn load_error(error: impl std::fmt::Display) -> ErrorReply {
    ErrorReply::new(
        ErrorCode::StorageFailed,
        format!("the key-value space cannot be loaded: {error}"),
    )
}

/// Loads and maintains a table, and appends its changes, until the table is dropped.
pub(super) async fn run(shard: Rc<Shard>, table: Rc<Table>) {
    let tidying = async {
        if let Err(error) = Box::pin(load(&shard, &table)).await {
            tracing::warn!(space = table.owned.name(), %error, "cannot load a partition");
            time::sleep(LOAD_BACKOFF).await;
            return Err(error);
        }
        run_maintenance(&shard, &table).await
    };
    let forwarding = Box::pin(publishing::forward(&shard, &table));
    if let Err(error) =
        try_join3(Box::pin(tidying), Box::pin(append(&shard, &table)), forwarding).await
    {
        table.drop_for(&shard, error);
    }
}

pub(super) fn check(shard: &Shard, table: &Table) -> TableTaskResult {
    if table.is_current(shard) {
        Ok(())
    } else {
        Err(table.end.borrow().clone().unwrap_or_else(superseded))
    }
}

/// Appends changes one batch at a time, so that the log never has a batch without the batches before it. Changes made
/// while a batch is being appended form the next batch.
async fn append(shard: &Rc<Shard>, table: &Table) -> TableTaskResult {
    let mut rewrite_start = Offset::ZERO;
    loop {
        let news = table.changed.listen();
        check(shard, table)?;
        let action = table.owner.borrow_mut().rewrite_log();
        match action {
            Some(RewriteAction::MarkStart) => {
                rewrite_start = table.owned.partition()?.watermarks().end;
            }
            Some(RewriteAction::TruncateToStart) => {
                let leading = table.owned.led_epoch().as_ref().map(LeaderEpoch::leading);
                leading.ok_or_else(superseded)?.remove_before(rewrite_start);
            }
            None => {}
        }
        let changes = table.owner.borrow_mut().changes();
        let Some(changes) = changes else {
            let is_idle = !table.owner.borrow().has_changes();
            if is_idle {
                news.await;
            }
            // Let other connections add their commands to the same batch.
            yield_now().await;
            continue;
        };
        if let Err(error) = append_batch(shard, table, &changes).await? {
            tracing::warn!(space = table.owned.name(), %error, "changes were not appended");
            // Keep the table of an unreplicated in-memory key-value space, because it is the only copy of the data. Any
            // other table is reloaded from the log.
            if table.is_lasting() {
                return Err(ErrorReply::new(ErrorCode::StorageFailed, error.message));
            }
        }
        table.mark_appended(changes.version);
        table.is_flushed.update(|is_flushed| is_flushed || changes.has_flush && table.has_files());
    }
}

/// Returns the outcome of the append, unless the table is dropped first.
async fn append_batch(
    shard: &Rc<Shard>,
    table: &Table,
    changes: &Changes,
) -> TableTaskResult<TableTaskResult> {
    let append = Append {
        log: table.owned.log(),
        partition: table.owned.number(),
        durability: (changes.is_marker && table.has_files()).then_some(Durability::Synced),
        acks: Acks::Quorum,
    };
    loop {
        let relief = shard.core.capacity_released();
        check(shard, table)?;
        match append_here(shard, &table.owned, append, &changes.batch) {
            Some(asked) => return Ok(asked.await.map(drop)),
            None => drop(time::timeout(IDLE, relief).await),
        }
    }
}

/// Waits until every record that was appended by an earlier table of this partition is readable or aborted. Returns the
/// end offset of those records.
async fn recover(shard: &Rc<Shard>, table: &Table) -> TableTaskResult<Offset> {
    let stored = table.owned.partition()?;
    let end = stored.watermarks().end;
    while stored.watermarks().high < end {
        check(shard, table)?;
        if stored.committed() >= end {
            // A transaction is blocking readers, so abort it. Sync first, because the log can report whether a
            // transaction is open only once its batches are synced. If the transaction's commit marker is already in
            // the log, the abort marker has no effect.
            if table.has_files() {
                stored.flush(Durability::Synced).await.map_err(load_error)?;
            }
            for session in stored.open_transactions(Timestamp::MAX) {
                let abort = Changes::marker(session, Outcome::Aborted, shard.core.wall());
                append_batch(shard, table, &abort).await??;
            }
        }
        time::sleep(IDLE).await;
    }
    Ok(end)
}

async fn run_maintenance(shard: &Rc<Shard>, table: &Table) -> TableTaskResult {
    loop {
        check(shard, table)?;
        if shard.core.phase() >= Phase::Draining && table.held.borrow().is_empty() {
            return Err(ErrorCode::ShuttingDown.into());
        }
        if table.is_flushed.take() {
            Box::pin(drop_flushed(shard, table)).await.ok(); // The next flush or load retries.
        }
        match table
            .step(shard, |owner| owner.run_maintenance(|ticket| table.is_request_cancelled(ticket)))
        {
            Some(0) => yield_now().await,
            next => drop(
                run_until_interrupted(
                    table.due.listen(),
                    time::sleep(next.map_or(IDLE, Duration::from_millis).min(IDLE)),
                )
                .await,
            ),
        }
    }
}

/// Calls `show` with the latest record for a key, or with `None` if there is no such record.
async fn with_latest_record<R>(
    shard: &Rc<Shard>,
    table: &Table,
    key: &[u8],
    show: impl FnOnce(Option<&RecordView<'_>>) -> R,
) -> TableTaskResult<R> {
    let fetch = FetchKey {
        log: table.owned.log(),
        partition: table.owned.number(),
        key: key.to_vec(),
        level: ReadLevel::default(),
    };
    let CoreReply { response, payload, .. } =
        submit_request(shard, fetch.into(), Vec::new()).await.await?;
    let (Response::FetchKey(fetched), Some(piece)) = (response, payload.pieces().next()) else {
        return Ok(show(None));
    };
    let Some(batch) = Items::new(piece).batches().next() else { return Ok(show(None)) };
    let (batch, mut decoder) = (batch.map_err(load_error)?, Decoder::new());
    let record = decoder.rows(&batch).map_err(load_error)?.at(fetched.offset);
    Ok(show(record.as_ref()))
}

/// Removes the records before the last flush record. Returns the offset of that record, if there is one.
async fn drop_flushed(shard: &Rc<Shard>, table: &Table) -> TableTaskResult<Option<Offset>> {
    let flushed =
        with_latest_record(shard, table, FLUSH_KEY, |record| record.map(|it| it.offset)).await?;
    if let Some(before) = flushed {
        let truncate =
            TruncateLog { log: table.owned.log(), partition: table.owned.number(), before };
        submit_request(shard, truncate.into(), Vec::new()).await.await.ok(); // Leftover records only waste disk space.
    }
    Ok(flushed)
}

async fn load(shard: &Rc<Shard>, table: &Table) -> TableTaskResult {
    if !table.owner.borrow().is_loading() {
        return Ok(());
    }
    let (log, partition, stored) =
        (table.owned.log(), table.owned.number(), table.owned.partition()?);
    let end = recover(shard, table).await?;
    let flushed = if table.has_files() {
        drop_flushed(shard, table).await?
    } else {
        let (bytes, low) = (stored.stats().memory_bytes, stored.watermarks().low);
        table.owner.borrow_mut().enable_rewrites(bytes, low);
        None
    };
    let start = flushed.map_or(stored.watermarks().low, |offset| Offset::new(offset.get() + 1));
    table.start.set(Some(start));
    table.loaded.notify_all();
    let (mut next, mut decoder) = (start, Decoder::new());
    while next < end {
        check(shard, table)?;
        let (from, level) = (FetchFrom::Offset(next), ReadLevel::default());
        let fetch =
            Fetch { log, partition, from, bytes_min: 0, bytes_max: LOAD_BYTES, wait_ms: 0, level };
        let CoreReply { response, payload, .. } =
            submit_request(shard, fetch.into(), Vec::new()).await.await?;
        let Response::Fetch(fetched) = response else { return Err(ErrorCode::Internal.into()) };
        for batch in payload.pieces().flat_map(|piece| Items::new(piece).batches()) {
            let batch = batch.map_err(load_error)?;
            if batch.header().flags.contains(Flags::CONTROL) {
                continue; // Skip control batches: a transaction marker, or a gap left by a failover.
            }
            let records = decoder
                .rows(&batch)
                .map_err(load_error)?
                .iter()
                .filter(|it| (next..end).contains(&it.offset));
            for (count, record) in records.enumerate() {
                table.owner.borrow_mut().replay(&record).map_err(load_error)?;
                if count % STEP_KEYS_MAX == 0 {
                    yield_if_needed().await;
                }
            }
        }
        next = fetched.next_offset;
    }
    while table.step(shard, pyralog_kv::SpacePartition::finish_loading).map_err(load_error)? {
        yield_if_needed().await;
    }
    table.loaded.notify_all();
    Ok(())
}

/// Resolves when the table has loaded enough data to execute these commands. Returns whether the call had to wait.
pub(super) async fn until_settled(
    shard: &Rc<Shard>,
    table: &Table,
    commands: &[u8],
) -> TableTaskResult<bool> {
    // An in-memory log has no key index in which to look up keys.
    let (mut has_looked, mut has_waited) = (!table.has_files(), false);
    loop {
        let loaded = table.loaded.listen();
        check(shard, table)?;
        let keys =
            table.owner.borrow().is_loading().then(|| table.owner.borrow().keys_to_load(commands));
        match (keys, table.start.get()) {
            (None, _) => return Ok(true),
            (Some(Some(keys)), Some(_)) if keys.is_empty() => return Ok(has_waited),
            (Some(Some(keys)), Some(start)) if !has_looked => {
                let settle = async |key: &[u8]| {
                    let take =
                        |record: Option<&RecordView<'_>>| -> Result<(), UnrecognizedRecordError> {
                            table
                                .owner
                                .borrow_mut()
                                .load_key_early(key, record.filter(|it| it.offset >= start))
                        };
                    with_latest_record(shard, table, &record_key(key), take)
                        .await?
                        .map_err(load_error)
                };
                try_join_all(keys.into_iter().map(settle)).await?;
                has_looked = true;
            }
            _ => loaded.await,
        }
        has_waited = true;
    }
}
