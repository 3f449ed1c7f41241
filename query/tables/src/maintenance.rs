//! Background work: relays change feeds, and removes dropped tables, expired keys and old history.

use pyralog_values::Environment;
use std::collections::BTreeSet;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use pyralog_engine::failure::Failure;
use tokio::time::{sleep, timeout};

use crate::access::Access;
use crate::catalog::Model;
use crate::cell::{NULL, StorageId};
use crate::databases::{Databases, LOG_PREFIX, OpenDatabase};
use crate::error::{Result, is_conflict};
use crate::feed;
use crate::limits::{RELAY_PAUSE, SWEEP_KEYS, SWEEP_PAUSE, TRANSACTION_TIME_MAX};
use crate::storage::{Isolation, Snapshot, Transaction};
use crate::writer::Writer;

/// The dropped tables and indexes whose keys a sweep deletes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DroppedTables {
    All,
    /// Those that were dropped before the history began. Deleting a key earlier frees no space, because it moves to the history.
    Expired,
}

/// The marker of a table or index that no definition names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Garbage {
    Dropped,
    /// A change of definitions is still filling it.
    Staged,
}

impl Garbage {
    pub(crate) fn key(id: StorageId) -> Vec<u8> {
        [StorageId::GARBAGE.key(), id.key()].concat()
    }

    /// Stores the marker. Its value is the id, followed by a null if the id is staged.
    pub(crate) fn mark(self, transaction: &mut Transaction, id: StorageId) -> Result<()> {
        let suffix = if self == Self::Staged { NULL } else { &[] };
        transaction.put(&Self::key(id), [&id.key(), suffix].concat().into())
    }

    /// Returns the marker of an id. The commit fails if it changes.
    pub(crate) fn read(transaction: &Transaction, id: StorageId) -> Result<Option<Self>> {
        transaction.guard_key(&Self::key(id));
        Ok(transaction.peek(&Self::key(id))?.map(|value| Self::of(&value)))
    }

    fn of(value: &[u8]) -> Self {
        if value.len() > StorageId::BYTES { Self::Staged } else { Self::Dropped }
    }
}

impl Databases {
    /// Maintains all databases of the cluster until the future is dropped. Several processes may do so at once. `warn`
    /// receives the failures that a retry may not cure.
    pub async fn maintain(self: Arc<Self>, warn: impl Fn(&str, &Failure)) {
        let report = |database: &Arc<OpenDatabase>, failure: Failure| {
            let is_transient = is_conflict(&failure)
                || failure.status() == pyralog_engine::failure::Status::Unavailable;
            if !self.close_if_gone(database, &failure) && !is_transient {
                warn(&database.name, &failure);
            }
        };
        loop {
            self.open_all().await.ok(); // Statements report why a database cannot be opened.
            for database in self.open.read(Clone::clone).values() {
                Box::pin(self.clean(database, DroppedTables::Expired))
                    .await
                    .unwrap_or_else(|failure| report(database, failure));
            }
            sleep(SWEEP_PAUSE).await;
        }
    }

    /// Relays the change events of the open databases until the future is dropped. Several processes may do so at once.
    #[boxed]
    pub async fn relay_feeds(self: Arc<Self>) {
        loop {
            timeout(RELAY_PAUSE, self.events.notified()).await.ok(); // The timeout covers the commits of other processes.
            for database in self.open.read(Clone::clone).values() {
                database.relay().await.ok(); // `maintain` reports a lasting failure.
            }
        }
    }

    /// Relays the change events of the open databases and closes them. A process calls this before it exits.
    ///
    /// # Errors
    /// Fails if a feed cannot be written. Its events stay in the database.
    #[boxed]
    pub async fn close(&self) -> Result<()> {
        let mut open = std::collections::BTreeMap::new();
        self.open.change(|all| open = std::mem::take(all));
        for database in open.values() {
            // If this account may only read, or another process was first, the work is left to that process.
            database
                .relay()
                .await
                .or_else(|it| if it.is_refusal() || is_conflict(&it) { Ok(()) } else { Err(it) })?;
            database.storage.follower.close().await;
        }
        Ok(())
    }

    /// Returns the names of all databases that this process can see.
    ///
    /// # Errors
    /// Fails if the log server is unavailable.
    pub async fn names(&self) -> Result<Vec<String>> {
        let logs = Arc::clone(&self.account).client().await?.0.list_logs(LOG_PREFIX).await?;
        Ok(logs
            .into_iter()
            .filter_map(|log| Some(log.name.strip_prefix(LOG_PREFIX)?.to_owned()))
            .collect())
    }

    /// Opens every database, and removes the local files of deleted ones.
    async fn open_all(self: &Arc<Self>) -> Result<()> {
        let folders: Vec<_> =
            std::fs::read_dir(self.folder()).into_iter().flatten().flatten().collect();
        let (client, rights) = Arc::clone(&self.account).client().await?;
        let (logs, cluster) =
            (client.list_logs(LOG_PREFIX).await?, format!("{:x}-", client.server().cluster));
        let sees_all = rights.allow(
            pyralog_client::Permission::Read,
            pyralog_client::Scope::Log,
            &format!("{LOG_PREFIX}*"),
        );
        for folder in folders.iter().filter(|_| sees_all) {
            let name = folder.file_name();
            if name
                .to_string_lossy()
                .strip_prefix(&cluster)
                .is_some_and(|id| logs.iter().all(|log| log.id.to_string() != id))
            {
                std::fs::remove_dir_all(folder.path()).ok(); // The next sweep tries again.
            }
        }
        for log in &logs {
            self.find(&log.name[LOG_PREFIX.len()..]).await?;
        }
        Ok(())
    }

    /// Removes what a database no longer needs.
    pub(crate) async fn sweep(&self, database: &OpenDatabase) -> Result<()> {
        self.clean(database, DroppedTables::All).await
    }

    async fn clean(&self, database: &OpenDatabase, dropped: DroppedTables) -> Result<()> {
        let (storage, planner) = (&database.storage, self.planner(Environment::default())?);
        let (latest, kept) = (
            storage.follower.snapshot().await?,
            database.history().await?.max(TRANSACTION_TIME_MAX),
        );
        // A clock that is ahead would remove history and keys for good, so background work waits until it has proved steady.
        let client = &storage.follower.client;
        let trusts_clock = dropped == DroppedTables::All || client.is_clock_steady();
        let now_us = u128::try_from(client.now().get()).ok().filter(|_| trusts_clock);
        let oldest_us = now_us.unwrap_or(0).saturating_sub(kept.as_micros());
        let horizon = latest.offset_at(oldest_us.try_into().unwrap_or(0))?.unwrap_or(0);
        database.columnar.keep_current(&latest, horizon);
        database.search.keep_current(&latest, horizon);
        storage.follower.forget(horizon).await?;
        storage.follower.flush().await?;
        let recent =
            latest.changes(StorageId::GARBAGE, horizon).collect::<Result<BTreeSet<_>>>()?;
        for (marker, value) in
            latest.scan(StorageId::GARBAGE.range()).collect::<Result<Vec<_>>>()?
        {
            let (id, is_expired) = (StorageId::of(&value), !recent.contains(&marker));
            match (Garbage::of(&value), id) {
                (Garbage::Staged, Some(id)) if is_expired => database.abandon(id).await?,
                (Garbage::Dropped, _) if is_expired || dropped == DroppedTables::All => {
                    database.delete_keys(&latest, &marker, id).await?;
                }
                _ => {}
            }
        }
        for table in
            latest.catalog.tables.values().filter(|it| trusts_clock && it.model == Model::Keyspace)
        {
            let mut transaction = storage.begin(Isolation::Snapshot).await?;
            let (table, now_us) = (transaction.table(&table.name)?, transaction.time_us);
            let all = Access::all(&table).peek(
                &Transaction::new(Arc::clone(&transaction.snapshot), Isolation::Snapshot, i64::MIN),
                &table,
            );
            let expired = all.filter(|entry| {
                !entry.as_ref().is_ok_and(|(_, row)| !table.has_expired(row, now_us))
            });
            let mut writer = Writer::new(&mut transaction, storage, &planner);
            pyralog_engine::bridge::run_blocking(|| {
                expired
                    .take(64 * SWEEP_KEYS)
                    .try_for_each(|it| writer.replace(&table, Some(&it?.1), None))
            })?;
            writer.finish()?;
            storage.commit(transaction).await?;
        }
        database.relay().await
    }
}

impl OpenDatabase {
    /// Leaves a staged table or index to the sweeps. Its cutover has then either happened, or fails.
    pub(crate) async fn abandon(&self, id: StorageId) -> Result<()> {
        let mut transaction = self.storage.begin(Isolation::Snapshot).await?;
        if Garbage::read(&transaction, id)? == Some(Garbage::Staged) {
            Garbage::Dropped.mark(&mut transaction, id)?;
        }
        self.storage.commit(transaction).await
    }

    /// Deletes the keys of a dropped table or index, and then its marker.
    async fn delete_keys(
        &self,
        latest: &Snapshot,
        marker: &[u8],
        id: Option<StorageId>,
    ) -> Result<()> {
        let mut rest = id.map(|id| latest.scan(id.range())).into_iter().flatten().peekable();
        loop {
            let mut transaction = self.storage.begin(Isolation::Snapshot).await?;
            if transaction.peek(marker)?.is_none() {
                return Ok(());
            }
            rest.by_ref().take(SWEEP_KEYS).try_for_each(|entry| transaction.delete(&entry?.0))?;
            if rest.peek().is_none() {
                transaction.delete(marker)?;
            }
            self.storage.commit(transaction).await?;
        }
    }

    /// Relays the change events.
    async fn relay(&self) -> Result<()> {
        let mut position = self.relayed.lock().await;
        let latest = self.storage.follower.latest();
        let has_feeds = latest.catalog.tables.values().any(|table| table.feed.is_some());
        if has_feeds
            || latest
                .scan(
                    crate::cell::at(StorageId::OUTBOX.key(), *position)
                        ..StorageId::OUTBOX.range().end,
                )
                .next()
                .is_some()
        {
            *position = Box::pin(feed::relay(&self.storage, *position)).await?;
        }
        Ok(())
    }
}
