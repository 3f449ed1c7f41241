//! Commits a change of definitions while other transactions keep writing to its tables.
//!
//! The statement's new rows and index entries have ids that no definition names yet, so nobody sees them. They are *staged* in
//! small commits, and then catch up with the changes of other transactions, in rounds. The last round is the *cutover*: it
//! blocks other writers and commits the definitions.
//!
//! Each staged id has a garbage marker until the cutover, so its keys are removed if the process dies.

use std::collections::BTreeSet;
use std::sync::Arc;

use pyralog_engine::bridge::run_blocking;

use super::View;
use crate::catalog::Catalog;
use crate::category::verify::enforce;
use crate::cell::StorageId;
use crate::databases::OpenDatabase;
use crate::ddl::Ddl;
use crate::error::{Result, conflict, is_conflict, not_committed};
use crate::expression::Planner;
use crate::limits::{CATCH_UP_ROUNDS_MAX, CUTOVER_CHANGES_MAX, STAGING_BYTES};
use crate::maintenance::Garbage;
use crate::storage::{Isolation, Snapshot, Transaction};
use crate::writer::check_deferred;

struct OnlineChange {
    database: Arc<OpenDatabase>,
    planner: Arc<Planner>,
    /// The ids that the statement has added to the catalog.
    staged: Vec<StorageId>,
}

/// Returns whether [`commit`] can commit a statement that has only changed definitions.
pub(super) fn is_possible(transaction: &Transaction) -> bool {
    transaction.backfills.iter().all(|it| it.is_repeatable(transaction))
}

/// Commits a statement for which [`is_possible`] holds.
pub(super) async fn commit(view: View, planner: &Arc<Planner>) -> Result<()> {
    let View { database, mut transaction } = view;
    check_deferred(&mut transaction)?;
    enforce(&transaction)?;
    if transaction.bytes() <= STAGING_BYTES {
        match database.storage.commit(transaction.clone()).await {
            Err(failure) if is_conflict(&failure) => {}
            outcome => return outcome,
        }
    }
    let ids = |catalog: &Catalog| catalog.storage_ids().collect::<BTreeSet<_>>();
    let staged =
        (&ids(&transaction.catalog) - &ids(&transaction.snapshot.catalog)).into_iter().collect();
    let change = Arc::new(OnlineChange { database, planner: Arc::clone(planner), staged });
    let outcome = change.run(transaction).await;
    if outcome.is_err() {
        for id in &change.staged {
            change.database.abandon(*id).await.ok(); // Otherwise a later sweep does it.
        }
    }
    outcome
}

impl OnlineChange {
    async fn run(self: &Arc<Self>, statement: Transaction) -> Result<()> {
        let storage = &self.database.storage;
        let mut marking = storage.begin(Isolation::Snapshot).await?;
        self.staged.iter().try_for_each(|id| Garbage::Staged.mark(&mut marking, *id))?;
        storage.commit(marking).await.map_err(not_committed)?;
        let mut round = statement.clone();
        self.stage(&round).await?;
        for _ in 0..CATCH_UP_ROUNDS_MAX {
            let latest = storage.follower.snapshot().await?;
            let changes;
            (round, changes) = run_blocking(|| self.catch_up(&round, latest))?;
            self.stage(&round).await?;
            if changes <= CUTOVER_CHANGES_MAX {
                break;
            }
        }
        let this = Arc::clone(self);
        let cutover = move |latest| {
            let (mut last, _) = this.catch_up(&round, latest)?;
            this.guard_markers(&last)?;
            this.staged.iter().try_for_each(|id| last.delete(&Garbage::key(*id)))?;
            for change in
                statement.changes(StorageId::CATALOG).chain(statement.changes(StorageId::GARBAGE))
            {
                change.and_then(|(key, value)| last.put(&key, value))?;
            }
            Ok(last)
        };
        storage.commit_exclusively(Box::new(cutover)).await
    }

    /// Returns the changes that bring the staged entries from the snapshot of `previous` to `latest`, and the number of their causes.
    fn catch_up(
        &self,
        previous: &Transaction,
        latest: Arc<Snapshot>,
    ) -> Result<(Transaction, u64)> {
        let mut next = previous.carry_definitions(latest)?;
        let changes = Ddl::new(&mut next, &self.database.storage, &self.planner)?
            .catch_up(&previous.snapshot)?;
        Ok((next, changes))
    }

    /// Commits the changes of the staged ids, a few at a time.
    async fn stage(&self, round: &Transaction) -> Result<()> {
        let storage = &self.database.storage;
        for id in &self.staged {
            let mut changes = round.changes(*id).peekable();
            while changes.peek().is_some() {
                let mut part = storage.begin(Isolation::Snapshot).await?;
                self.guard_markers(&part)?;
                while part.bytes() < STAGING_BYTES
                    && let Some((key, value)) = changes.next().transpose()?
                {
                    part.put(&key, value)?;
                }
                storage.commit(part).await.map_err(not_committed)?;
            }
        }
        Ok(())
    }

    /// Makes a commit fail if a sweep has begun to remove staged entries.
    fn guard_markers(&self, transaction: &Transaction) -> Result<()> {
        self.staged.iter().try_for_each(|id| match Garbage::read(transaction, *id)? {
            Some(Garbage::Staged) => Ok(()),
            _ => Err(conflict()),
        })
    }
}
