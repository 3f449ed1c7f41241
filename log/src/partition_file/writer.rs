//! The writer task, which polls the state machine for work, performs the I/O, and reports the result.

use std::rc::Rc;

use pyralog_runtime::file::{self, Sync};
use pyralog_runtime::{IoError, spawn_durable, time};

use super::background::checkpoint_now;
use super::{PartitionFiles, PartitionShell, journaling, now};
use crate::ids::Offset;
use crate::journal::Journaled;
use crate::limits::IDLE_MARK_AFTER;
use crate::partition::{
    PartitionPhase, StorageFault, Write, WriteMode, WriteSample, WriterOperation,
};
use crate::segment::segment_name;
use crate::segment_file::{self, SegmentFile, is_full, lacks_space};

/// Runs the partition until it is closed.
pub(super) fn run(shell: Rc<PartitionShell>) -> crate::Boxed<'static, ()> {
    Box::pin(async move {
        let mut may_rest = true;
        loop {
            let work_came = shell.work.listen();
            let work = shell.machine.borrow_mut().poll(now());
            shell.deliver();
            match (work, &shell.files) {
                (Some(_), Some(files))
                    if files.dormant.get().is_some() && !end_dormancy(&shell, files).await => {}
                (Some(WriterOperation::Write(write)), Some(files)) => {
                    write_group(&shell, files, write).await;
                }
                (Some(WriterOperation::Roll(base)), Some(files)) => roll(&shell, files, base).await,
                (Some(WriterOperation::Sync), Some(files)) => start_sync(&shell, files),
                (Some(_), None) => unreachable!("an in-memory log has no disk operations"),
                (None, _) => {
                    let (phase, wakes_in) = {
                        let machine = shell.machine.borrow();
                        if machine.needs_compaction() {
                            shell.sink.needs_compaction();
                        }
                        (machine.phase(), machine.wakes_in(now()))
                    };
                    match wakes_in {
                        _ if phase == PartitionPhase::Closed => break,
                        // After both a timeout and a notification, the state machine is polled again.
                        Some(wait) => drop(time::timeout(wait, work_came).await),
                        None if may_rest && shell.has_no_record() => {
                            if time::timeout(IDLE_MARK_AFTER, work_came).await.is_err() {
                                may_rest = false;
                                shell.rest().await;
                            }
                        }
                        None => work_came.await,
                    }
                }
            }
            shell.deliver();
            shell.start_background();
        }
        shell.last_checkpoint().await;
        shell.ended.set(true);
        shell.changed.notify_all();
    })
}

/// Makes the new incarnation of a dormant partition durable, and returns whether the pending operation may proceed.
/// Without this checkpoint, the incarnation could be reused after a crash, and its stale write groups would look valid.
fn end_dormancy<'a>(
    shell: &'a PartitionShell,
    files: &'a PartitionFiles,
) -> crate::Boxed<'a, bool> {
    Box::pin(async move {
        let dormant = files.dormant.take();
        let mut written = checkpoint_now(shell, files).await;
        if written.as_ref().is_err_and(lacks_space)
            && segment_file::delete_recycled_files(&files.recycle).await
        {
            written = checkpoint_now(shell, files).await;
        }
        match &written {
            _ if shell.is_closed_or_poisoned() => return false,
            Ok(()) => shell.machine.borrow_mut().end_dormancy(),
            // No segment was touched, so the operation can be retried after any error.
            Err(error) => {
                files.dormant.set(dormant);
                fail(shell, error, true);
            }
        }
        written.is_ok()
    })
}

async fn write_group(shell: &Rc<PartitionShell>, files: &PartitionFiles, write: Write) {
    let head = Rc::clone(&files.head.borrow());
    let started = time::now();
    let incarnation = shell.machine.borrow().incarnation();
    let mut journaled = Journaled::No;
    let result = match files.journal_for(&write) {
        None => write_directly(files, &head, &write).await,
        Some(journal) => {
            journaled = journaling::append(journal, &head, &write, incarnation).await;
            match journaled {
                Journaled::Yes => Ok(()),
                _ => Box::pin(journal.observe(write_directly(files, &head, &write))).await,
            }
        }
    };
    let (bytes, synced) = (write.buffer.len(), write.mode == WriteMode::Synced);
    drop(write);
    if shell.is_closed_or_poisoned() {
        return; // The partition was deleted, or a concurrent sync failed, so nothing waits for this write.
    }
    match result {
        Ok(()) => {
            shell.machine.borrow_mut().written(now());
            if shell.sink.is_short() {
                shell.machine.borrow_mut().shed_tail();
            }
            if journaled != Journaled::Yes {
                let duration = time::now().since(started);
                shell.sink.wrote(WriteSample { bytes, duration, synced });
            }
        }
        // A group that may be in the journal cannot be rolled back, even on a full disk.
        Err((error, full)) => fail(shell, &error, full && journaled == Journaled::No),
    }
}

/// Writes a group to its segment. An error comes with whether the write may be repeated.
async fn write_directly(
    files: &PartitionFiles,
    head: &SegmentFile,
    write: &Write,
) -> Result<(), (IoError, bool)> {
    let sync = if write.mode == WriteMode::Synced { Sync::Data } else { Sync::No };
    let mut written = head.write(write.position, &write.buffer, sync).await;
    if written.as_ref().is_err_and(lacks_space)
        && segment_file::delete_recycled_files(&files.recycle).await
    {
        written = head.write(write.position, &write.buffer, sync).await;
    }
    match (written, write.mode) {
        (Err(error), _) if is_full(&error) => Err((error, true)),
        (Err(error), _) => Err((error, false)),
        // A failed sync is never retried, whatever the error.
        (Ok(()), WriteMode::PlainThenSync) => {
            head.file().sync_data().await.map_err(|error| (error, false))
        }
        (Ok(()), WriteMode::Plain | WriteMode::Synced) => Ok(()),
    }
}

/// Reports a disk failure to the state machine and to the operator.
fn fail(shell: &PartitionShell, error: &IoError, full: bool) {
    let fault = StorageFault::from(error);
    let log = shell.log;
    let partition = shell.partition;
    if full {
        // This error repeats once per second while the disk is full, so log it at debug level. The `Completions` sink
        // informs the operator.
        tracing::debug!(%log, %partition, %error, "appends are temporarily rejected");
        shell.sink.starved(fault);
        let lost = shell.machine.borrow_mut().handle_no_space(fault, now());
        if !lost.is_empty() {
            let from = lost.start;
            let to = lost.end;
            tracing::error!(
                %log, %partition, %from, %to,
                "the partition closed on a full disk: records that were acknowledged from memory are lost"
            );
        }
    } else {
        tracing::error!(%log, %partition, %error, "the partition is poisoned: no further appends are acknowledged");
        let lost = shell.machine.borrow_mut().poison(fault);
        if !lost.is_empty() {
            let from = lost.start;
            let to = lost.end;
            tracing::error!(
                %log, %partition, %from, %to,
                "records that were acknowledged from memory cannot be written to disk: copy them \
                 elsewhere now, because they will be lost when the server stops"
            );
        }
        shell.changed.notify_all();
    }
}

/// Syncs the written data in a separate task while the writer continues.
fn start_sync(shell: &Rc<PartitionShell>, files: &PartitionFiles) {
    let shell = Rc::clone(shell);
    let head = Rc::clone(&files.head.borrow());
    let Some(pass) = shell.background.enter() else { return };
    // The task can be detached, because closing the partition waits for it through the gate.
    spawn_durable("partition sync", async move {
        match head.file().sync_data().await {
            Ok(()) if shell.is_closed_or_poisoned() => {}
            Ok(()) => {
                shell.machine.borrow_mut().synced();
                shell.deliver();
                shell.work.notify_all();
            }
            Err(error) => shell.handle_background_io_error(&error),
        }
        drop(pass);
    })
    .detach();
}

impl PartitionShell {
    /// Returns whether the active segment file has no records yet.
    pub(super) fn has_no_record(&self) -> bool {
        let machine = self.machine.borrow();
        let head = machine.head();
        self.files.is_some() && head.index.end_offset() == head.segment
    }

    /// Closes the active segment's file until there is something to write.
    async fn rest(&self) {
        if let Some(files) = &self.files {
            let head = Rc::clone(&files.head.borrow());
            head.file().release_descriptors().await;
        }
    }

    /// Returns whether the partition has stopped writing and acknowledging, because it is closed or poisoned.
    fn is_closed_or_poisoned(&self) -> bool {
        self.machine.borrow().has_stopped()
    }

    /// Handles a segment write or sync that failed outside the writer task.
    pub(super) fn handle_background_io_error(&self, error: &IoError) {
        if !self.is_closed_or_poisoned() {
            fail(self, error, false);
        }
        self.deliver();
        self.work.notify_all();
    }
}

/// Makes the next segment the active one.
async fn roll(shell: &Rc<PartitionShell>, files: &PartitionFiles, base: Offset) {
    match next_segment(shell, files, base).await {
        Ok(next) => {
            let key = next.header().key();
            let generation = next.header().generation;
            let (closed, index) = shell.machine.borrow_mut().rolled(generation, key);
            assert_eq!(next.header().base_offset, Some(closed.end), "the new file is misnamed");
            let before = files.head.replace(Rc::new(next));
            shell.checkpoint_position.set(0);
            shell.finish_segment(closed, index, before);
        }
        // The new segment is still unused, so deleting its file returns the disk to a known state. The file must not
        // remain, because recovery would assume that the old segment ends at the new segment's base offset.
        Err(error) => match remove_partial_segment(files, base).await {
            Ok(()) => fail(shell, &error, true),
            Err(error) => fail(shell, &error, false),
        },
    }
}

/// Durably deletes a partially created segment.
async fn remove_partial_segment(files: &PartitionFiles, base: Offset) -> Result<(), IoError> {
    segment_file::remove_if_exists(&files.dir.join(segment_name(base))).await?;
    file::sync_dir(&files.dir).await
}

async fn next_segment(
    shell: &PartitionShell,
    files: &PartitionFiles,
    base: Offset,
) -> Result<SegmentFile, IoError> {
    // The existence of the next segment proves that this one is complete.
    let head = Rc::clone(&files.head.borrow());
    head.flush().await?;
    files.leave_journal(true).await;
    while shell.preparing.get() {
        shell.work.listen().await;
    }
    let prepared = files.prepared.take();
    let prepared = match prepared {
        Some(prepared) => prepared,
        None => prepare(shell, files).await?,
    };
    segment_file::activate_prepared_segment(&files.dir, prepared, base).await
}

/// Prepares the next segment. If the disk is full, deletes the recycled files and retries.
async fn prepare(shell: &PartitionShell, files: &PartitionFiles) -> Result<SegmentFile, IoError> {
    let header = shell.next_header();
    match segment_file::prepare(&files.dir, &files.recycle, &header).await {
        Err(error)
            if lacks_space(&error) && segment_file::delete_recycled_files(&files.recycle).await =>
        {
            segment_file::prepare(&files.dir, &files.recycle, &header).await
        }
        prepared => prepared,
    }
}
