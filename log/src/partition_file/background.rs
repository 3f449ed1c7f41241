//! The background tasks of a partition: preparing the next segment, preallocating and initialising blocks, and writing
//! recovery checkpoints.

use std::rc::Rc;

use pyralog_runtime::{Class, IoError, file, spawn_into};

use super::{PartitionFiles, PartitionShell};
use crate::checkpoint::{CHECKPOINT_NAME, Checkpoint, RecoveryScanStart};
use crate::durability::Durability;
use crate::index::Index;
use crate::limits::{CHECKPOINT_BYTES, INITIALISE_GROUP_BYTES};
use crate::partition::{ClosedSegment, PartitionPhase};
use crate::segment::index_name;
use crate::segment_file::{self, SegmentFile, is_full};

impl PartitionShell {
    /// Starts the background tasks that are due. The call is cheap if none is due.
    pub(super) fn start_background(self: &Rc<Self>) {
        let Some(files) = &self.files else { return };
        // A partition must not use disk space before its first record.
        if self.machine.borrow().phase() != PartitionPhase::Open || self.has_no_record() {
            return;
        }
        self.start_preparing(files);
        self.start_reserving(files);
        self.start_initialising(files);
        self.start_checkpoint();
    }

    /// Spawns a task in the background class. Closing the partition waits for the task.
    pub(super) fn spawn_background_task<F>(self: &Rc<Self>, task: F)
    where
        F: Future<Output = ()> + 'static,
    {
        let Some(pass) = self.background.enter() else { return };
        // The task can be detached, because closing the partition waits for it through the gate.
        spawn_into(Class::Background, async move {
            task.await;
            drop(pass);
        })
        .detach();
    }

    /// Prepares the file for the next segment once the active segment is half full.
    fn start_preparing(self: &Rc<Self>, files: &PartitionFiles) {
        let due = {
            let machine = self.machine.borrow();
            machine.head().position.get() > machine.settings().segment_bytes / 2
        };
        if !due || self.preparing.get() || files.prepared.borrow().is_some() {
            return;
        }
        self.preparing.set(true);
        let shell = Rc::clone(self);
        self.spawn_background_task(async move {
            if let Some(files) = &shell.files {
                let header = shell.next_header();
                match segment_file::prepare(&files.dir, &files.recycle, &header).await {
                    Ok(prepared) => drop(files.prepared.replace(Some(prepared))),
                    // The error is not serious yet. The next roll retries the preparation, and reports the error if the
                    // retry fails too.
                    Err(error) => tracing::debug!(%error, "cannot prepare the next segment"),
                }
            }
            shell.preparing.set(false);
            shell.work.notify_all();
        });
    }

    fn start_reserving(self: &Rc<Self>, files: &PartitionFiles) {
        let head = Rc::clone(&files.head.borrow());
        let position = self.machine.borrow().head().position;
        if self.reserving.get() || !head.wants_reserve(position) {
            return;
        }
        self.reserving.set(true);
        let shell = Rc::clone(self);
        self.spawn_background_task(async move {
            head.reserve_ahead().await;
            shell.reserving.set(false);
        });
    }

    /// Initialises blocks ahead of the writer if write groups are small and appends wait for the segment.
    fn start_initialising(self: &Rc<Self>, files: &PartitionFiles) {
        let (position, due) = {
            let machine = self.machine.borrow();
            let small = machine.recent_group_bytes() < INITIALISE_GROUP_BYTES;
            let waits = match machine.settings().durability {
                Durability::Memory => false,
                Durability::Written => true,
                Durability::Synced => !files.journal.as_ref().is_some_and(|it| it.is_open()),
            };
            (machine.head().position, small && waits)
        };
        if !due {
            return;
        }
        let head = Rc::clone(&files.head.borrow());
        let Some(pass) = self.background.enter() else { return };
        if let Some(blocks) = head.begin_initialise(position) {
            let shell = Rc::clone(self);
            // The task can be detached, because closing the partition waits for it through the gate.
            spawn_into(Class::Background, async move {
                match head.initialise(blocks).await {
                    Err(error) if is_full(&error) => {
                        tracing::warn!(%error, "cannot initialise blocks ahead of the writer");
                    }
                    Err(error) => shell.handle_background_io_error(&error),
                    Ok(()) => {}
                }
                drop(pass);
            })
            .detach();
        }
    }

    /// Writes a recovery checkpoint every `CHECKPOINT_BYTES`, which limits how much recovery must scan.
    fn start_checkpoint(self: &Rc<Self>) {
        let position = self.machine.borrow().head().position.get();
        let due = position >= self.checkpoint_position.get() + CHECKPOINT_BYTES;
        if due && !self.checkpointing.get() {
            self.checkpoint_position.set(position);
            self.spawn_background_task(checkpoint(Rc::clone(self)));
        }
    }

    /// Writes the index of a segment that was just closed, followed by a recovery checkpoint.
    pub(super) fn finish_segment(
        self: &Rc<Self>,
        closed: ClosedSegment,
        index: Index,
        before: Rc<SegmentFile>,
    ) {
        let Some(files) = &self.files else { return };
        files.note_rolled(closed.base, &before);
        // Most readers are close to the end of the log, so keep the segment open for them.
        let segment = files.readers.take_over(closed.base, before, index);
        let shell = Rc::clone(self);
        self.spawn_background_task(async move {
            if let Some(files) = &shell.files {
                let path = files.dir.join(index_name(closed.base));
                let bytes = segment.index().encode(closed.generation);
                if let Err(error) = file::write_small_atomic(&path, bytes).await {
                    warn_unless_full(
                        &error,
                        "cannot write the segment index; it will be rebuilt when needed",
                    );
                }
                checkpoint(Rc::clone(&shell)).await;
            }
        });
    }

    /// Writes the last recovery checkpoint of a cleanly closed partition.
    pub(super) async fn last_checkpoint(self: &Rc<Self>) {
        let clean = self.machine.borrow().is_clean();
        if clean && self.files.as_ref().is_some_and(|files| files.dormant.get().is_none()) {
            while self.checkpointing.get() {
                self.changed.listen().await;
            }
            checkpoint(Rc::clone(self)).await;
        }
    }
}

/// Logs a warning, unless the disk is full. A full disk is reported once, not by every partition.
fn warn_unless_full(error: &IoError, consequence: &'static str) {
    if is_full(error) {
        tracing::debug!(%error, "{consequence}");
    } else {
        tracing::warn!(%error, "{consequence}");
    }
}

/// Writes the index of the synced part of the active segment, then a recovery checkpoint that points to the end of that
/// part.
async fn checkpoint(shell: Rc<PartitionShell>) {
    let Some(files) = &shell.files else { return };
    if shell.checkpointing.replace(true) {
        return; // The checkpoint in progress, or the next one, is sufficient.
    }
    let (index, content) = encode_index_and_checkpoint(&shell, files);
    // Without this, `pyralog inspect` would miss records that the checkpoint covers. Recovery finds them in any case.
    let head = Rc::clone(&files.head.borrow());
    if let Err(error) = head.flush().await {
        warn_unless_full(&error, "cannot write records from the journal to their segment");
    }
    if let Some((name, bytes)) = index
        && let Err(error) = file::write_small_atomic(files.dir.join(name), bytes).await
    {
        warn_unless_full(&error, "cannot write the segment index");
    }
    if let Err(error) = file::write_small_atomic(files.dir.join(CHECKPOINT_NAME), content).await {
        warn_unless_full(
            &error,
            "cannot write the recovery checkpoint; the next start will scan more data",
        );
    }
    shell.checkpointing.set(false);
    shell.changed.notify_all();
}

/// Waits for any checkpoint in progress, then writes a recovery checkpoint of the current state.
pub(super) async fn checkpoint_now(
    shell: &PartitionShell,
    files: &PartitionFiles,
) -> Result<(), IoError> {
    while shell.checkpointing.get() {
        let changed = shell.changed.listen();
        if shell.checkpointing.get() {
            changed.await;
        }
    }
    shell.checkpointing.set(true);
    let (_, content) = encode_index_and_checkpoint(shell, files);
    let written = file::write_small_atomic(files.dir.join(CHECKPOINT_NAME), content).await;
    shell.checkpointing.set(false);
    shell.changed.notify_all();
    written
}

/// Returns the name and content of the active segment's index file, and the content of the checkpoint file.
pub(super) fn encode_index_and_checkpoint(
    shell: &PartitionShell,
    files: &PartitionFiles,
) -> (Option<(String, Vec<u8>)>, Vec<u8>) {
    let machine = shell.machine.borrow();
    // `finish_segment` may write another checkpoint after the final checkpoint of a closed partition. Derive `clean`
    // from the current state, so that both checkpoints have the same flag.
    // The active segment of a dormant partition still ends with the clean mark of the previous incarnation.
    let dormant = files.dormant.get();
    let clean =
        dormant.is_some() || machine.phase() == PartitionPhase::Closed && machine.is_clean();
    let (position, offset) = machine.synced_end();
    let head = machine.head();
    let index = (head.index.end_offset() > head.segment)
        .then(|| (index_name(head.segment), head.index.encode(machine.generation())));
    let checkpoint = Checkpoint {
        log: shell.log,
        partition: shell.partition,
        incarnation: dormant.unwrap_or_else(|| machine.incarnation()),
        opening: files.opening.get(),
        clean,
        append_time: machine.append_time(),
        generation: machine.generation(),
        start: RecoveryScanStart { segment: head.segment, position, offset },
        closed: Checkpoint::closed_of(&files.manifest.get(), machine.closed()),
        sessions: machine.sessions().clone(),
        transactions: machine.transactions().clone(),
    };
    (index, checkpoint.encode())
}
