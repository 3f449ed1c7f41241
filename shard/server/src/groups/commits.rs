//! Appends the offset commits of a coordinator's groups to the offsets log, in the order in which it accepted them.

use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use pyralog_groups::offsets::{OffsetWriter, WriterRole, records_of};
use pyralog_log::limits::BATCH_BYTES_DEFAULT;
use pyralog_runtime::channel::FairLock;
use pyralog_wire::{ErrorCode, ErrorReply};

use super::ActiveCoordinator;
use super::host::LocalHost;
use super::term::{CoordinatorTerm, deposed};

/// The commits of a coordinator whose home is not the offsets log. One append is in flight at a time, so that a retry
/// cannot reorder commits. The commits that arrive meanwhile share the next append.
#[derive(Debug, Default)]
pub(super) struct CommitQueue {
    queued: RefCell<VecDeque<Rc<Commit>>>,
    /// The lock that is held while an append is in flight.
    writing: FairLock,
    writer: RefCell<Option<(CoordinatorTerm, Rc<OffsetWriter>)>>,
}

#[derive(Debug)]
struct Commit {
    term: CoordinatorTerm,
    batch: Vec<u8>,
    is_stored: OnceCell<bool>,
}

impl CommitQueue {
    /// Resolves when the commits that are queued now have succeeded or failed.
    pub(super) async fn drain(&self) {
        drop(self.writing.take().await);
    }

    /// Removes the commits for the next append, which all belong to one term.
    fn take_next(&self) -> Vec<Rc<Commit>> {
        let (mut queued, mut taken, mut bytes) =
            (self.queued.borrow_mut(), Vec::<Rc<Commit>>::new(), 0);
        while let Some(next) = queued.pop_front_if(|it| {
            taken.first().is_none_or(|first| {
                first.term == it.term && bytes + it.batch.len() < BATCH_BYTES_DEFAULT / 2
            })
        }) {
            bytes += next.batch.len();
            taken.push(next);
        }
        taken
    }
}

impl ActiveCoordinator {
    /// Appends a batch that commits or deletes offsets, and resolves when it is committed. The caller must not drop the
    /// future, because its append may hold the commits of later callers.
    pub(super) async fn commit_offsets(&self, batch: Vec<u8>) -> Result<(), ErrorReply> {
        let Some(slot) = self.term.home.slot() else {
            return self.term.append(&self.shard, batch).await;
        };
        let queue = &self.coordinator.commits;
        let commit = Rc::new(Commit { term: self.term, batch, is_stored: OnceCell::new() });
        queue.queued.borrow_mut().push_back(Rc::clone(&commit));
        let _turn = queue.writing.take().await;
        // The lock is fair, so a commit that is still queued is the first one.
        if commit.is_stored.get().is_none() {
            let commits = queue.take_next();
            let is_stored = self.write(slot, &commits).await.is_ok();
            for written in &commits {
                written.is_stored.get_or_init(|| is_stored);
            }
        }
        if commit.is_stored.get() == Some(&true) { Ok(()) } else { Err(deposed()) }
    }

    async fn write(&self, slot: u8, commits: &[Rc<Commit>]) -> Result<(), ErrorReply> {
        let (shard, term, queue) = (&self.shard, self.term, &self.coordinator.commits);
        let known = queue.writer.take().filter(|it| it.0 == term).map(|it| it.1);
        let writer = known.unwrap_or_else(|| {
            let (host, log) = (LocalHost::for_term(shard, term), term.home.placement.offsets);
            Rc::new(OffsetWriter::new(host, log, WriterRole::Groups, slot))
        });
        queue.writer.replace(Some((term, Rc::clone(&writer))));
        let records: Option<Vec<_>> = commits.iter().map(|it| records_of(&it.batch)).collect();
        let records = records.ok_or(ErrorCode::InvalidBatch)?.concat();
        // Confirm the term with every write. The commit of a deposed coordinator would otherwise succeed until its
        // successor has fenced it, and the successor's members may already have read the older offsets.
        let is_current = async || term.confirm(shard).await.is_ok();
        writer.append(&records, is_current).await.map_err(|_error| deposed())?;
        term.confirm(shard).await
    }
}
