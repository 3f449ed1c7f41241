//! Applies a persisted change, first on shard 0 and then on all other cores.
//!
//! Applying a change requires neither a client nor a request, so changes may come from any source, as long as each core
//! receives all of them in order. If a core does not respond in time, the change waits in that core's lane, and no
//! further change is applied until the core has caught up. As a result, no core misses a change or applies two in the
//! wrong order. Either would make its catalog allocate different ids. A core that stops before catching up replays all
//! changes at the next start.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use pyralog_cluster::change::ChangePart;
use pyralog_replication::members::Members;
use pyralog_runtime::channel::OnceReceiver;
use pyralog_runtime::{file, time};
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::catalog::replies::refusal;
use crate::catalog::{Applied, Catalog, CatalogError, Command};
use crate::config::DataConfig;
use crate::limits::CALL_WAIT;
use crate::partitions::{deleted_logs, log_directory};
use crate::service::busy;
use crate::shard::Shard;
use crate::shard::message::{ShardRequest, ShardResponse};

/// Shard 0's handle for updating the catalog replicas on all cores.
#[derive(Debug)]
pub(crate) struct CatalogReplicas {
    shard: Rc<Shard>,
    /// The cores that have not yet acknowledged the last command.
    lagging: Vec<(usize, OnceReceiver<ShardResponse>)>,
}

impl CatalogReplicas {
    pub(crate) fn new(shard: &Rc<Shard>) -> Self {
        Self { shard: Rc::clone(shard), lagging: Vec::new() }
    }

    /// Checks that all cores have applied the last command, so that another one can be applied.
    ///
    /// # Errors
    /// Returns `Busy` if a core has not applied the last command yet.
    pub(super) async fn require_all_applied(&mut self) -> Result<(), ErrorReply> {
        self.catch_up(Duration::ZERO).await;
        match self.lagging.first() {
            Some((to, _)) => {
                Err(busy(&format!("shard {to} has not applied the previous catalog change yet")))
            }
            None => Ok(()),
        }
    }

    /// Waits for the lagging cores, for no longer than `most` in total. Returns the problems reported by the cores that
    /// responded. Cores that did not respond stay in `behind`.
    async fn catch_up(&mut self, most: Duration) -> Vec<String> {
        let deadline = time::now() + most;
        let waiting = self.lagging.drain(..).map(|(to, mut answer)| async move {
            match time::timeout_at(deadline, &mut answer).await {
                Ok(Ok(ShardResponse::Applied(problems))) => (problems, None),
                // A stopped core serves no requests, and it receives the whole catalog at the next start.
                Ok(_) => (vec![format!("shard {to} has stopped")], None),
                Err(_elapsed) => (Vec::new(), Some((to, answer))),
            }
        });
        let mut problems = Vec::new();
        for (found, behind) in join_all(waiting).await {
            problems.extend(found);
            self.lagging.extend(behind);
        }
        problems
    }

    /// Waits without a time limit until all cores have applied the last change. That change is already in each lagging
    /// core's lane, and each core acknowledges it before processing the next change.
    async fn wait_for_all(&mut self) {
        while !self.lagging.is_empty() {
            for problem in self.catch_up(CALL_WAIT).await {
                tracing::error!("problem while applying a catalog change: {problem}");
            }
        }
    }

    /// Replaces the catalog and the members on all cores. Resolves when all cores have done so.
    pub(crate) async fn adopt(&mut self, catalog: Catalog, members: Members) {
        self.wait_for_all().await;
        let shard = Rc::clone(&self.shard);
        let question = ShardRequest::ReplaceCatalog(catalog.clone(), members.clone());
        let others = (0..shard.core.shards).filter(|to| *to != shard.core.index);
        self.lagging =
            others.map(|to| (to, shard.core.lanes.call_reliably(to, question.clone()))).collect();
        for problem in adopt(&shard, catalog, members).await {
            tracing::error!("problem while applying a catalog change: {problem}");
        }
        self.wait_for_all().await;
    }

    /// Applies the next change on this core and then on all others. Resolves when all cores have applied it, or after
    /// [`CALL_WAIT`]. Returns the effect of the last catalog command in the change, if any.
    ///
    /// # Errors
    /// Fails without an effect if the catalog rejects the change. Also fails if a core reports a problem or does not
    /// apply the change in time. In those two cases the change still takes effect.
    pub(crate) async fn apply(
        &mut self,
        parts: Vec<ChangePart>,
    ) -> Result<Option<Applied>, ErrorReply> {
        self.wait_for_all().await;
        let shard = Rc::clone(&self.shard);
        for part in &parts {
            if let ChangePart::Log(Command::Delete { id }) = part {
                // If the deletion marker cannot be written now, the next start finds the log's directory and writes the
                // marker then.
                deleted_logs::mark_deleted(&shard.partitions, *id).await;
            }
        }
        let (applied, mut problems) = apply_here(&shard, &parts).await;
        let others = (0..shard.core.shards).filter(|to| *to != shard.core.index);
        let told = others
            .map(|to| (to, shard.core.lanes.call_reliably(to, ShardRequest::Apply(parts.clone()))));
        self.lagging = told.collect();
        problems.extend(self.catch_up(CALL_WAIT).await);
        let applied = applied.map_err(|refused| refusal(&refused))?;
        let is_deletion = matches!(applied, Some(Applied::Deleted(_)));
        if is_deletion {
            shard.partitions.cleanup_due.notify_all();
            // Restore the disk space reserve before appends use up the freed space.
            shard.partitions.keep_reserve().await;
        }
        if !self.lagging.is_empty() {
            let shards: Vec<String> = self.lagging.iter().map(|(to, _)| to.to_string()).collect();
            let text = format!(
                "the change is on stable storage, but these shards have not applied it within \
                 {CALL_WAIT:?}: {}; they will apply it before any other change, at the latest \
                 after a restart",
                shards.join(", ")
            );
            tracing::error!("{text}");
            return Err(ErrorReply::new(ErrorCode::DeadlineExceeded, text));
        }
        // A deletion succeeds despite problems, because leftover files of a deleted log are not served, and the next
        // start removes them.
        if problems.is_empty() || is_deletion {
            return Ok(applied);
        }
        let text = format!("the change was applied, but with problems: {}", problems.join("; "));
        Err(ErrorReply::new(ErrorCode::StorageFailed, text))
    }
}

/// The effects of a catalog change that must also be applied to the partitions.
#[derive(Debug, Default)]
pub(crate) struct CatalogEffects {
    /// The effects of the catalog commands.
    pub(crate) applied: Vec<Applied>,
    /// Whether the members or the placement changed, so that this node may have new partitions.
    has_moved: bool,
}

/// Applies a change to this core's replicas of the catalog and the members.
///
/// # Errors
/// Fails if the catalog rejects a part of the change. That part and all later parts have no effect.
pub(crate) fn record(shard: &Shard, parts: &[ChangePart]) -> Result<CatalogEffects, CatalogError> {
    let mut recorded = CatalogEffects::default();
    shard.access.changed.notify_all();
    for part in parts {
        match part {
            ChangePart::Begin(catalog) => shard.core.catalog.borrow_mut().clone_from(catalog),
            ChangePart::Log(command) => {
                recorded.applied.push(shard.core.catalog.borrow_mut().apply(command)?);
            }
            ChangePart::Placed { creation, place } => {
                let applied = shard.core.catalog.borrow_mut().apply(creation)?;
                if let Applied::Created(entry) = &applied {
                    shard.core.member().directory.place(entry.id, place);
                }
                recorded.applied.push(applied);
            }
            ChangePart::Members(command) => {
                shard.core.member().directory.change_members(command);
                recorded.has_moved = true;
            }
            // Counters are stored only in the global Raft group's state machine, which the cores query.
            ChangePart::Counters(_) => {}
        }
    }
    Ok(recorded)
}

/// Applies a change to this core's replicas of the catalog and the members, and then to its partitions. Returns the
/// effect of the last catalog command in the change, and any problems.
pub(crate) async fn apply_here(
    shard: &Rc<Shard>,
    parts: &[ChangePart],
) -> (Result<Option<Applied>, CatalogError>, Vec<String>) {
    let CatalogEffects { mut applied, has_moved } = match record(shard, parts) {
        Ok(recorded) => recorded,
        Err(refusal) => return (Err(refusal), Vec::new()),
    };
    let mut problems = Vec::new();
    for applied in &applied {
        problems.extend(apply_to_partitions(shard, applied).await);
        if let Applied::Created(entry) | Applied::Altered(entry) = applied
            && let Some(cluster) = &shard.core.cluster
        {
            cluster.check_groups_of(entry.id, entry.config.partitions);
        }
    }
    if has_moved {
        let logs: Vec<_> = shard.core.catalog.borrow().iter().cloned().collect();
        problems.extend(shard.partitions.open_logs(&logs).await);
        shard.core.member().check_all_groups();
    }
    (Ok(applied.pop()), problems)
}

/// Replaces this core's catalog and members with the cluster's current state. This is used when the node has missed
/// intermediate changes. Returns any problems.
pub(crate) async fn adopt(shard: &Rc<Shard>, catalog: Catalog, members: Members) -> Vec<String> {
    let logs: Vec<_> = catalog.iter().cloned().collect();
    shard.core.member().directory.replace_members(members);
    let before = shard.core.catalog.replace(catalog);
    shard.access.changed.notify_all();
    let mut problems = Vec::new();
    for entry in before.iter() {
        let now = shard.core.catalog.borrow().get(entry.id).cloned();
        let is_configured =
            shard.core.catalog.borrow().properties(entry.id) != before.properties(entry.id);
        match now {
            None => {
                problems.extend(apply_to_partitions(shard, &Applied::Deleted(entry.clone())).await);
            }
            Some(now) if now.config != entry.config || is_configured => {
                problems.extend(apply_to_partitions(shard, &Applied::Altered(now)).await);
            }
            Some(_) => {}
        }
    }
    problems.extend(shard.partitions.open_logs(&logs).await);
    shard.core.member().check_all_groups();
    problems
}

/// Opens, alters or deletes this core's partitions after a change to their log. Returns any problems.
async fn apply_to_partitions(shard: &Rc<Shard>, applied: &Applied) -> Vec<String> {
    match applied {
        Applied::Created(entry) => shard.partitions.open_logs(std::slice::from_ref(entry)).await,
        Applied::Account => Vec::new(),
        Applied::Altered(entry) => shard.partitions.alter_log(entry).await,
        Applied::Extended(entry) => {
            let mut problems = shard.partitions.alter_log(entry).await;
            problems.extend(shard.partitions.open_logs(std::slice::from_ref(entry)).await);
            problems
        }
        Applied::Deleted(entry) => {
            let problems = shard.partitions.delete_log(entry).await;
            if let DataConfig::Dir(data) = &shard.core.config.data {
                remove_directory(&log_directory(data, entry.id)).await;
            }
            problems
        }
    }
}

/// Removes the directory of a log if it is empty, which is the case once its last partition is deleted.
async fn remove_directory(folder: &Path) {
    if let Ok(entries) = file::list_dir(folder).await
        && entries.is_empty()
        && let Err(error) = file::remove_dir_all(folder).await
    {
        tracing::debug!(folder = %folder.display(), %error, "cannot remove the empty directory of a deleted log");
    }
}
