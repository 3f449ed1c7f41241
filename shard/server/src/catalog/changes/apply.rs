//! A change that is on stable storage takes effect: on shard 0, then on all other cores.
//!
//! This needs neither a client nor a request, so changes may come from anywhere, as long as each core gets all of them in
//! their order. A core that does not answer in time gets a change all the same, because it waits in its lane; and no other
//! change is applied before that core has caught up. So no replica misses one or takes two in the wrong order, which would
//! deal other ids there; and one that ends before finds all of them at the next start.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use pyralog_replication::members::Members;
use pyralog_runtime::channel::OnceReceiver;
use pyralog_runtime::{file, time};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::part::Part;
use crate::catalog::{Applied, Catalog, Command, Refusal};
use crate::config::DataConfig;
use crate::limits::CALL_WAIT;
use crate::partitions::deleted_logs;
use crate::partitions::log_folder;
use crate::request::errors::refusal;
use crate::service::busy;
use crate::shard::Shard;
use crate::shard::message::{Answer, Question};

/// The replicas of the catalog on all cores, as shard 0 keeps them.
#[derive(Debug)]
pub(crate) struct Replicas {
    shard: Rc<Shard>,
    /// The cores that have not answered yet that they have applied the last command.
    behind: Vec<(usize, OnceReceiver<Answer>)>,
}

impl Replicas {
    pub(crate) fn new(shard: &Rc<Shard>) -> Self {
        Self { shard: Rc::clone(shard), behind: Vec::new() }
    }

    /// Whether another command can be applied.
    ///
    /// # Errors
    /// `Busy` while a core has not applied the last one.
    pub(super) async fn require_equal(&mut self) -> Result<(), ErrorReply> {
        self.catch_up(Duration::ZERO).await;
        match self.behind.first() {
            Some((to, _)) => {
                Err(busy(&format!("shard {to} has not made the change before this one yet")))
            }
            None => Ok(()),
        }
    }

    /// Waits for those behind, together for at most this long. Returns what did not go as it should on those that answered;
    /// the others stay.
    async fn catch_up(&mut self, most: Duration) -> Vec<String> {
        let deadline = time::now() + most;
        let waiting = self.behind.drain(..).map(|(to, mut answer)| async move {
            match time::timeout_at(deadline, &mut answer).await {
                Ok(Ok(Answer::Applied(problems))) => (problems, None),
                // A core that ended serves nothing: the next start gives it the whole catalog.
                Ok(_) => (vec![format!("shard {to} has ended")], None),
                Err(_elapsed) => (Vec::new(), Some((to, answer))),
            }
        });
        let mut problems = Vec::new();
        for (found, behind) in join_all(waiting).await {
            problems.extend(found);
            self.behind.extend(behind);
        }
        problems
    }

    /// Waits until all cores have applied the last change, however long that takes: one that is late has it in its lane, and
    /// answers before it takes the next.
    async fn wait_for_all(&mut self) {
        while !self.behind.is_empty() {
            for problem in self.catch_up(CALL_WAIT).await {
                tracing::error!("a change of logs: {problem}");
            }
        }
    }

    /// Has all cores go on with the catalog and the members as they are now. Resolves when they do.
    pub(crate) async fn adopt(&mut self, catalog: Catalog, members: Members) {
        self.wait_for_all().await;
        let shard = Rc::clone(&self.shard);
        let question = Question::Adopt(catalog.clone(), members.clone());
        let others = (0..shard.shards).filter(|to| *to != shard.index);
        self.behind = others.map(|to| (to, shard.tell(to, question.clone()))).collect();
        for problem in adopt(&shard, catalog, members).await {
            tracing::error!("a change of logs: {problem}");
        }
        self.wait_for_all().await;
    }

    /// Applies the next change on this core and then on all others; resolves when all have, or after [`CALL_WAIT`]. Returns what
    /// came of the last log in it, if there is one.
    ///
    /// # Errors
    /// If the catalog refuses it; then it has no effect. If a core has not applied it, or something did not go as it should; then it
    /// has its effect all the same.
    pub(crate) async fn apply(&mut self, parts: Vec<Part>) -> Result<Option<Applied>, ErrorReply> {
        self.wait_for_all().await;
        let shard = Rc::clone(&self.shard);
        for part in &parts {
            if let Part::Log(Command::Delete { id }) = part {
                // What is not noted here is noted by the next start, which finds the folder of the log.
                deleted_logs::note(&shard, *id).await;
            }
        }
        let (applied, mut problems) = apply_here(&shard, &parts).await;
        let others = (0..shard.shards).filter(|to| *to != shard.index);
        let told = others.map(|to| (to, shard.tell(to, Question::Apply(parts.clone()))));
        self.behind = told.collect();
        problems.extend(self.catch_up(CALL_WAIT).await);
        let applied = applied.map_err(|refused| refusal(&refused))?;
        let is_deletion = matches!(applied, Some(Applied::Deleted(_)));
        if is_deletion {
            shard.objects_left.notify_all();
            // Before appends get all of the space.
            shard.keep_reserve().await;
        }
        if !self.behind.is_empty() {
            let shards: Vec<String> = self.behind.iter().map(|(to, _)| to.to_string()).collect();
            let text = format!(
                "the change is on stable storage, but these shards have not made it within {CALL_WAIT:?}: {}; they will before any other change, and at the latest after a restart",
                shards.join(", ")
            );
            tracing::error!("{text}");
            return Err(ErrorReply::new(ErrorCode::DeadlineExceeded, text));
        }
        // Files of a deleted log that could not be removed are served by nobody, and go at the next start.
        if problems.is_empty() || is_deletion {
            return Ok(applied);
        }
        let text = format!("the change is made, but: {}", problems.join("; "));
        Err(ErrorReply::new(ErrorCode::StorageFailed, text))
    }
}

/// What of a change concerns partitions.
#[derive(Debug, Default)]
pub(crate) struct Recorded {
    /// What came of changes of logs.
    pub(crate) applied: Vec<Applied>,
    /// Partitions may have come to this node.
    has_moved: bool,
}

/// Applies a change to this core's replicas of the catalog and of the members.
///
/// # Errors
/// If the catalog refuses a part of it. That and what follows has no effect.
pub(crate) fn record(shard: &Shard, parts: &[Part]) -> Result<Recorded, Refusal> {
    let mut recorded = Recorded::default();
    shard.access.changed.notify_all();
    for part in parts {
        match part {
            Part::Begin(catalog) => shard.catalog.borrow_mut().clone_from(catalog),
            Part::Log(command) => {
                recorded.applied.push(shard.catalog.borrow_mut().apply(command)?);
            }
            Part::Placed { creation, place } => {
                let applied = shard.catalog.borrow_mut().apply(creation)?;
                if let Applied::Created(entry) = &applied {
                    shard.directory().place(entry.id, place);
                }
                recorded.applied.push(applied);
            }
            Part::Members(command) => {
                shard.directory().change_members(command);
                recorded.has_moved = true;
            }
            // Of the machine of group 0: cores ask it.
            Part::Counters(_) => {}
        }
    }
    Ok(recorded)
}

/// Applies a change to this core's replicas of the catalog and of the members, and then to the partitions it owns. Returns what came
/// of the last log in it, and what did not go as it should.
pub(crate) async fn apply_here(
    shard: &Rc<Shard>,
    parts: &[Part],
) -> (Result<Option<Applied>, Refusal>, Vec<String>) {
    let Recorded { mut applied, has_moved } = match record(shard, parts) {
        Ok(recorded) => recorded,
        Err(refusal) => return (Err(refusal), Vec::new()),
    };
    let mut problems = Vec::new();
    for applied in &applied {
        problems.extend(take_effect(shard, applied).await);
    }
    if has_moved {
        let logs: Vec<_> = shard.catalog.borrow().iter().cloned().collect();
        problems.extend(shard.open_logs(&logs).await);
    }
    (Ok(applied.pop()), problems)
}

/// Goes on with the catalog and the members of the cluster as they are now: this node has missed the changes in between. Returns what
/// did not go as it should.
pub(crate) async fn adopt(shard: &Rc<Shard>, catalog: Catalog, members: Members) -> Vec<String> {
    let logs: Vec<_> = catalog.iter().cloned().collect();
    shard.directory().replace_members(members);
    let before = shard.catalog.replace(catalog);
    shard.access.changed.notify_all();
    let mut problems = Vec::new();
    for entry in before.iter() {
        let now = shard.catalog.borrow().get(entry.id).cloned();
        match now {
            None => problems.extend(take_effect(shard, &Applied::Deleted(entry.clone())).await),
            Some(now) if now.config != entry.config => {
                problems.extend(take_effect(shard, &Applied::Altered(now)).await);
            }
            Some(_) => {}
        }
    }
    problems.extend(shard.open_logs(&logs).await);
    problems
}

/// Has this core's partitions follow a change of their log. Returns what did not go as it should.
async fn take_effect(shard: &Rc<Shard>, applied: &Applied) -> Vec<String> {
    match applied {
        Applied::Created(entry) => shard.open_logs(std::slice::from_ref(entry)).await,
        Applied::Account => Vec::new(),
        Applied::Altered(entry) => shard.alter_log(entry).await,
        Applied::Extended(entry) => {
            let mut problems = shard.alter_log(entry).await;
            problems.extend(shard.open_logs(std::slice::from_ref(entry)).await);
            problems
        }
        Applied::Deleted(entry) => {
            let problems = shard.delete_log(entry).await;
            if let DataConfig::Dir(data) = &shard.config.data {
                remove_folder(&log_folder(data, entry.id)).await;
            }
            problems
        }
    }
}

/// Removes the folder of a log once the last of its partitions has gone; until then it is not empty and stays.
async fn remove_folder(folder: &Path) {
    if let Ok(entries) = file::list_dir(folder).await
        && entries.is_empty()
        && let Err(error) = file::remove_dir_all(folder).await
    {
        tracing::debug!(folder = %folder.display(), %error, "an empty folder is left over");
    }
}
