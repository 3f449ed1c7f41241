//! Progress notifications for the tasks that send records to other replicas, or that acknowledge a leader's records.

use std::ops::Range;

use pyralog_runtime::channel::Listener;

use super::Partition;
use crate::durability::Durability;
use crate::ids::{Epoch, Offset};
use crate::partition::{AppendError, PartitionPhase, Role};

impl Partition {
    /// Returns a listener that is notified at the writer task's next step or the replica's next role change. One step
    /// covers all records that accumulated during the previous write, so several appends may share one notification.
    pub fn stepped(&self) -> Listener {
        self.shell.writer_progress.listen()
    }

    /// Returns whether the partition is rejecting records until disk space is available.
    #[must_use]
    pub fn lacks_space(&self) -> bool {
        self.shell.machine.borrow().lacks_space()
    }

    /// Returns the offset after the last record that is written or being written. [`Self::read_appended`] returns the
    /// records below this offset without copying, but has to copy those in pending write groups.
    #[must_use]
    pub fn submitted_end(&self) -> Offset {
        self.shell.machine.borrow().submitted_end()
    }

    /// Returns the offset range of the uncommitted multi-batch append that contains `offset`, if this replica is the
    /// leader. Followers must receive such an append as a whole, so that no reader ever sees a part of it.
    #[must_use]
    pub fn append_containing(&self, offset: Offset) -> Option<Range<Offset>> {
        self.shell.machine.borrow().append_containing(offset)
    }

    /// Returns whether this replica is the leader of `epoch` and its disk has not failed.
    #[must_use]
    pub fn leads(&self, epoch: Epoch) -> bool {
        let machine = self.shell.machine.borrow();
        let works = matches!(machine.phase(), PartitionPhase::Open | PartitionPhase::DiskFull(..));
        works && machine.role() == Role::Leader && machine.settings().epoch == epoch
    }

    /// Resolves when every record below `offset` has reached `level`, and returns the offset below which all records
    /// have reached it. It does not wait for later appends. The future may be dropped at any time.
    ///
    /// # Errors
    /// Fails if the records cannot reach `level`: the partition is poisoned, closed, out of disk space, or in memory
    /// only.
    pub async fn wait_for_durability(
        &self,
        offset: Offset,
        level: Durability,
    ) -> Result<Offset, AppendError> {
        let shell = &*self.shell;
        if shell.files.is_none() && level > Durability::Memory {
            return Err(AppendError::Unsupported { requested: level });
        }
        shell.machine.borrow_mut().request_durability(offset, level);
        shell.work.notify_all();
        loop {
            let stepped = shell.writer_progress.listen();
            let (reached, phase) = {
                let machine = shell.machine.borrow();
                (machine.reached(level), machine.phase())
            };
            match phase {
                _ if reached >= offset => return Ok(reached),
                PartitionPhase::Open | PartitionPhase::Closing => {}
                PartitionPhase::DiskFull(fault, _) => return Err(AppendError::NoSpace(fault)),
                PartitionPhase::Poisoned(fault) => return Err(AppendError::Poisoned(fault)),
                PartitionPhase::Closed => return Err(AppendError::Closed),
            }
            stepped.await;
        }
    }
}
