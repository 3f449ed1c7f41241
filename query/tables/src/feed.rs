//! Change feeds: ordinary logs that receive every change of a table exactly once.
//!
//! A transaction stores its events in an outbox within the database, so they are committed with its rows. A relay moves
//! them to the feed with a conditional append. Each record names its position in the outbox, so the last record of the feed
//! shows which events it already has, whichever process appended it.

use pyralog_values::Environment;
use pyralog_values::column::Reader;
use pyralog_values::json::{self, Style};
use std::collections::BTreeMap;

use pyralog_client::{
    ClientError, ConditionalConfig, ConditionalOutcome, LogChanges, Offset, Record, StartFrom,
    StateLog,
};
use pyralog_state::replay;
use pyralog_wire::message::{FetchFrom, ReadLevel};

use crate::catalog::Table;
use crate::cell::{self, Bytes, StorageId};
use crate::column_type::ColumnType;
use crate::databases::create_log;
use crate::error::{Result, is_conflict};
use crate::limits::{BATCH_BYTES, BATCH_ROWS};
use crate::rows::decode_cells;
use crate::storage::{Database, Isolation};

/// The header whose value is `CLUSTER-LOG:POSITION`: the ids of the cluster and the database's log, and the event's position.
const POSITION_HEADER: &str = "pyralog.position";

/// The key of the event that ends a feed. It differs from the keys of rows and truncations, so that compaction keeps those.
const END_KEY: &str = r#""end""#;

/// Splits an update of the primary key into a delete and an insert, so that compaction of the feed keeps no row under the old key.
pub(crate) fn changes<'a>(
    table: &Table,
    [old, new]: [Option<&'a Bytes>; 2],
) -> impl Iterator<Item = [Option<&'a Bytes>; 2]> + use<'a> {
    let is_moved = old.zip(new).is_some_and(|(old, new)| {
        table.primary().slots.iter().any(|slot| cell::cell(old, *slot) != cell::cell(new, *slot))
    });
    is_moved.then_some([old, None]).into_iter().chain([[old.filter(|_| !is_moved), new]])
}

/// Returns the event for the change from one row to another. A change without rows is a truncation.
pub(crate) fn event(log: &str, table: &Table, rows: [Option<&Bytes>; 2]) -> Result<Bytes> {
    let operation = match rows {
        [None, Some(_)] => "insert",
        [Some(_), Some(_)] => "update",
        [Some(_), None] => "delete",
        [None, None] => "truncate",
    };
    let all: Vec<_> = table.visible().map(|(slot, _)| slot).collect();
    let [before, after] = rows.map(|row| object(table, &all, row));
    let key = object(table, &table.primary().slots, rows[1].or(rows[0]))?;
    Ok(encode(log, table, operation, [&key, &before?, &after?]))
}

/// Returns the last event of a feed. It shows readers the gap before a later feed into the same log.
pub(crate) fn end(log: &str, table: &Table) -> Bytes {
    encode(log, table, "end", [END_KEY, "null", "null"])
}

/// Encodes an event as three cells: the feed, the key and the value of its record.
fn encode(log: &str, table: &Table, operation: &str, [key, before, after]: [&str; 3]) -> Bytes {
    let name = serde_json::Value::from(&*table.name);
    let value =
        format!(r#"{{"op":"{operation}","table":{name},"before":{before},"after":{after}}}"#);
    let mut event = Vec::new();
    for part in [log, key, &value] {
        cell::push_bytes(&mut event, part.as_bytes());
    }
    event.into()
}

/// Returns some columns of a row as a JSON object.
fn object(table: &Table, slots: &[usize], row: Option<&Bytes>) -> Result<String> {
    let Some(row) = row else { return Ok("null".to_owned()) };

    let members = slots.iter().map(|slot| {
        let (column, cell) = (&table.columns[*slot], cell::cell(row, *slot));
        let mut json =
            format!("{}:", serde_json::Value::from(column.name.as_deref().unwrap_or("_row")));
        match column.column_type {
            _ if cell == cell::NULL => json.push_str("null"),
            ColumnType::Json | ColumnType::Jsonb => {
                json.push_str(&cell::text(cell).unwrap_or_default());
            }
            other => {
                let (values, sql_type) =
                    (decode_cells([cell].into_iter(), other)?, other.sql_type());
                json::write(
                    &sql_type,
                    &Reader::new(&sql_type, &values).get(0),
                    &Environment::default(),
                    Style::Export,
                    &mut json,
                );
            }
        }
        Ok(json)
    });
    Ok(format!("{{{}}}", members.collect::<Result<Vec<_>>>()?.join(",")))
}

/// Creates the log of a feed, unless it exists. It is encrypted if the database is.
pub(crate) async fn create_feed_log(database: &Database, log: &str) -> Result<()> {
    let (client, source) = (&database.follower.client, &database.follower.log);
    let master =
        client.wrapped_key(source, database.follower.log_id()).await?.map(|key| key.master);
    create_log(client, log, LogChanges::default(), master.as_deref()).await?;
    let found = client.describe_log(log).await?;
    let is_exposed = master.is_some() && client.wrapped_key(log, found.id).await?.is_none();
    if found.config.durability != pyralog_client::Durability::Synced
        || is_exposed
        || log.starts_with('_')
    {
        let text = format!(
            "the log `{log}` cannot be a feed: it must be an ordinary synced log, and encrypted if the database is"
        );
        return Err(crate::error::fail("22023", text));
    }
    Ok(())
}

/// Returns whether a log has records, but no recent event of this database. They may be from a database that was dropped.
pub(crate) async fn has_other_source(database: &Database, log: &str) -> Result<bool> {
    let client = &database.follower.client;
    let end = client.find_offset(log, 0, StartFrom::Latest).await?.offset;
    if end == Offset::ZERO {
        return Ok(false);
    }
    let feed = StateLog::open(client, log).await?;
    Ok(last_position(&feed, end, &source(database), &[]).await?.is_none())
}

/// Returns the start of the [`POSITION_HEADER`] of a database's events.
fn source(database: &Database) -> String {
    format!("{:x}-{}:", database.follower.client.server().cluster, database.follower.log_id())
}

/// Moves the events from position `from` on to their feeds. Returns the position from which to continue.
pub(crate) async fn relay(database: &Database, mut from: u64) -> Result<u64> {
    loop {
        let mut transaction = database.begin(Isolation::Snapshot).await?;
        let (mut feeds, mut bytes) = (BTreeMap::<Vec<u8>, Vec<_>>::new(), 0);
        for entry in transaction
            .peek_range(cell::at(StorageId::OUTBOX.key(), from)..StorageId::OUTBOX.range().end)
            .take(BATCH_ROWS)
        {
            let (key, event) = entry?;
            bytes += event.len();
            if bytes > BATCH_BYTES && !feeds.is_empty() {
                break;
            }
            transaction.delete(&key)?;
            feeds
                .entry(cell::bytes(cell::cell(&event, 0)).unwrap_or_default().into())
                .or_default()
                .push((cell::position(&key), event));
        }
        let Some(last) = feeds.values().flatten().map(|(position, _)| *position).max() else {
            return Ok(from);
        };
        for (log, events) in &feeds {
            append(database, &String::from_utf8_lossy(log), events).await?;
        }
        match database.commit(transaction).await {
            Err(failure) if is_conflict(&failure) => {} // Another relay has removed some of these events.
            committed => from = committed.map(|()| last + 1)?,
        }
    }
}

/// Appends the events that a feed lacks.
async fn append(database: &Database, log: &str, events: &[(u64, Bytes)]) -> Result<()> {
    let (client, source) = (&database.follower.client, source(database));
    if matches!(client.metadata(log).await, Err(ClientError::UnknownLog { .. })) {
        let is_end = |event: &Bytes| {
            cell::bytes(cell::cell(event, 1)).is_some_and(|key| *key == *END_KEY.as_bytes())
        };
        // The log of a dropped feed stays deleted.
        if events.iter().all(|(_, event)| is_end(event)) {
            return Ok(());
        }
        create_feed_log(database, log).await?;
    }
    let (mut writer, feed) = (
        client.conditional_writer(log, ConditionalConfig::default()).await?,
        StateLog::open(client, log).await?,
    );
    loop {
        let end = writer.end().await?;
        let last = last_position(&feed, end, &source, events).await?;
        let missing = events.iter().filter(|(position, _)| Some(*position) > last).map(
            |(position, event)| {
                let [key, value] =
                    [1, 2].map(|slot| cell::bytes(cell::cell(event, slot)).unwrap_or_default());
                (key, value, format!("{source}{position}"))
            },
        );
        let missing: Vec<_> = missing.collect();
        let headers: Vec<_> = missing
            .iter()
            .map(|(.., position)| [(POSITION_HEADER, Some(position.as_bytes()))])
            .collect();
        let records = missing
            .iter()
            .zip(&headers)
            .map(|((key, value, _), headers)| Record::keyed(key, value).with_headers(headers));
        if missing.is_empty()
            || matches!(
                writer.append(end, records.collect::<Vec<_>>()).await?,
                ConditionalOutcome::Appended(_)
            )
        {
            return Ok(());
        }
    }
}

/// Returns the position of the last event of this database among the newest records of a feed. Other producers may have
/// appended a few records after it.
///
/// A restored cluster has a new id and reuses positions, because its feed may be newer than its database. A record of the
/// earlier cluster therefore counts only if it is one of `events`.
async fn last_position(
    feed: &StateLog,
    end: Offset,
    source: &str,
    events: &[(u64, Bytes)],
) -> Result<Option<u64>> {
    let mut last = None;
    for distance in [1, BATCH_ROWS as u64] {
        let from = end
            .get()
            .checked_sub(distance)
            .map_or(FetchFrom::Earliest, |it| FetchFrom::Offset(it.into()));
        let read = replay(feed, (from, Some(end)), ReadLevel::Linearizable, |_, record| {
            let header = record
                .headers
                .iter()
                .find(|(name, _)| *name == POSITION_HEADER)
                .and_then(|it| it.1);
            let header = header.and_then(|it| str::from_utf8(it).ok()).unwrap_or_default();
            let position = header.rsplit_once(':').and_then(|(_, it)| it.parse().ok());
            let is_event = |position: &u64| {
                let found = events.binary_search_by_key(position, |(known, _)| *known);
                found.is_ok_and(|at| {
                    cell::bytes(cell::cell(&events[at].1, 2)).as_deref() == record.value
                }) && !header.starts_with(&source[..=source.find('-').unwrap_or(0)])
            };
            last = last.max(position.filter(|it| header.starts_with(source) || is_event(it)));
        });
        match read.await {
            Err(error) if error.code() != Some(pyralog_client::ErrorCode::OffsetOutOfRange) => {
                return Err(error.into());
            }
            _ if last.is_some() => break,
            _ => {}
        }
    }
    Ok(last)
}
