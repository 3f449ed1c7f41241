//! The operations in flight on a core that complete asynchronously: appends, and requests forwarded to another core.
//!
//! The ticket of an append is the key of its entry in this table. The log can therefore report a completion with only
//! the ticket, and needs no knowledge of connections. Table slots are reused, so in steady state an append allocates
//! nothing here.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use pyralog_log::durability::Durability;
use pyralog_log::ids::LogId;
use pyralog_log::journal::Journal;
use pyralog_log::partition::{
    AppendError, Appended, Completions, StorageFault, Ticket, WriteSample,
};
use pyralog_log::partition_file::ReadAhead;
use pyralog_runtime::channel::OnceSender;
use pyralog_runtime::{buffer, time};
use pyralog_wire::error::busy;
use pyralog_wire::message::Appended as AppendedMessage;
use pyralog_wire::slab::GenerationalSlab;
use pyralog_wire::{ErrorCode, Kind, Request, Response};

use crate::admission::Budget;
use crate::groups::placement::start_coordinator;
use crate::metrics::Counter;
use crate::ownership::CATALOG_LOG;
use crate::partitions::{OwnedPartition, PartitionEvents};
use crate::request::errors::append_error;
use crate::service::PendingRequest;
use crate::shard::message::{Forward, ForwardedReply, Message};
use crate::shard::{CoreContext, Shard};

/// An operation in flight.
#[derive(Debug)]
pub(crate) enum PendingOperation {
    /// A client's append, which is part of a write group of its partition.
    Append { pending: PendingRequest, level: Durability, bytes: u64 },
    /// The server's own append of a catalog command.
    Internal(OnceSender<Result<Appended, AppendError>>),
    /// A request that was forwarded to another core.
    Forwarded(PendingRequest),
}

impl PendingOperation {
    /// Returns the ticket for the operation with this key.
    pub(crate) fn ticket(key: u64) -> Ticket {
        Ticket(key, 0)
    }
}

/// Passes the events of a core's partitions to its requests, metrics and coordinators.
#[derive(Debug)]
pub(crate) struct ShardEvents(pub(crate) Weak<Shard>);

impl PartitionEvents for ShardEvents {
    fn leadership_checked(&self, newly_led: Option<&OwnedPartition>) {
        let Some(shard) = self.0.upgrade() else { return };
        shard.coordinators.recheck_terms();
        if let Some(owned) = newly_led {
            start_coordinator(&shard, owned);
        }
    }
}

impl Completions for ShardEvents {
    fn completed(&self, ticket: Ticket, outcome: Result<Appended, AppendError>) {
        if let Some(shard) = self.0.upgrade() {
            shard.operations.complete_append(&shard.core, ticket.0, outcome);
        }
    }

    fn wrote(&self, sample: WriteSample) {
        if let Some(shard) = self.0.upgrade() {
            shard.core.metrics.record_group_write(
                sample.bytes as u64,
                sample.duration,
                sample.synced,
            );
            // Appends that were acknowledged with `memory` durability release their memory budget only now that they
            // are written.
            shard.core.notify_capacity_released();
        }
    }

    fn freed_memory(&self) {
        if let Some(shard) = self.0.upgrade() {
            shard.core.notify_capacity_released();
        }
    }

    fn needs_compaction(&self) {
        if let Some(shard) = self.0.upgrade() {
            shard.partitions.compaction_due.notify_all();
        }
    }

    fn unwritten(&self) -> Budget {
        // If the `Shard` was dropped, the core is shutting down, and the partition is about to close.
        self.0.upgrade().map_or_else(|| Budget::new(0), |shard| shard.budgets.unwritten.clone())
    }

    fn read_ahead(&self) -> Rc<ReadAhead> {
        let nothing = || Rc::new(ReadAhead::new(Budget::new(0)));
        self.0.upgrade().map_or_else(nothing, |shard| Rc::clone(&shard.budgets.ahead))
    }

    fn journal(&self, log: LogId) -> Option<Rc<Journal>> {
        // Offline commands read the catalog without a replay.
        self.0.upgrade().filter(|_| log != CATALOG_LOG)?.partitions.journal.clone()
    }

    fn starved(&self, fault: StorageFault) {
        if let Some(shard) = self.0.upgrade() {
            shard.partitions.space.record_disk_fault(fault, time::now());
        }
    }

    /// Returns whether the core's buffers exceed its memory budget. The budget is the size of the buffer pool,
    /// plus the bytes that wait to be written. Each tail cache gets a share of the budget, but never less than one
    /// write group. A thousand active partitions together therefore exceed the budget.
    fn is_short(&self) -> bool {
        let shard = self.0.upgrade();
        shard.is_some_and(|shard| {
            let most = shard.core.config.memory.io_bytes as u64 + shard.budgets.unwritten.held();
            buffer::in_use_bytes() as u64 > most
        })
    }
}

/// The operations in flight on a core, by key.
#[derive(Debug, Default)]
pub(crate) struct Operations(RefCell<GenerationalSlab<PendingOperation>>);

impl Operations {
    pub(crate) fn insert(&self, operation: PendingOperation) -> u64 {
        self.0.borrow_mut().insert(operation)
    }

    pub(crate) fn remove(&self, key: u64) -> Option<PendingOperation> {
        self.0.borrow_mut().remove(key)
    }

    /// Drops all operations, to break their reference cycles with the core's state.
    pub(crate) fn clear(&self) {
        self.0.take();
    }

    /// Forwards a request to the core that executes it. The response arrives asynchronously. If the lane is full, an
    /// append waits, because the in-flight budget limits appends. Any other request fails with `Busy`.
    pub(crate) fn forward(
        &self,
        core: &CoreContext,
        to: usize,
        pending: PendingRequest,
        request: Request,
        payload: Vec<u8>,
    ) {
        let is_from_node = pending.is_from_node();
        let may_wait = matches!(request, Request::Append(_));
        let number = self.insert(PendingOperation::Forwarded(pending));
        let message = Message::Forward(Forward { number, request, payload, is_from_node });
        if may_wait {
            core.lanes.post(to, message);
            return core.metrics.add(Counter::Forwarded, 1);
        }
        let Err(refused) = core.lanes.try_send(to, message) else {
            return core.metrics.add(Counter::Forwarded, 1);
        };
        let operation = self.remove(number);
        if let Some(PendingOperation::Forwarded(pending)) = operation {
            pending.refuse(if refused.is_full() {
                busy("the core that owns the partition is overloaded")
            } else {
                ErrorCode::ShuttingDown.into()
            });
        }
    }

    /// Completes an append: responds to its client, and wakes the tasks that wait for buffer space.
    pub(crate) fn complete_append(
        &self,
        core: &CoreContext,
        key: u64,
        outcome: Result<Appended, AppendError>,
    ) {
        let flight = self.remove(key);
        match flight {
            Some(PendingOperation::Append { pending, level, bytes }) => match outcome {
                Ok(appended) => {
                    let records = appended.next_offset.since(appended.base_offset);
                    let took = time::now().since(pending.started());
                    if appended.duplicate {
                        core.metrics.add(Counter::DedupHits, 1);
                    } else {
                        core.metrics.record_append(level, records, bytes, took);
                    }
                    let message = AppendedMessage {
                        base_offset: appended.base_offset,
                        next_offset: appended.next_offset,
                        append_time: appended.append_time,
                        duplicate: appended.duplicate,
                    };
                    let response = match pending.kind() {
                        Kind::AppendIf => Response::AppendIf(message),
                        Kind::AppendFenced => Response::AppendFenced(message),
                        Kind::AppendInTransaction => Response::AppendInTransaction(message),
                        _ => Response::Append(message),
                    };
                    pending.answer(Ok(response.into()));
                }
                Err(error) => pending.refuse(append_error(&error)),
            },
            Some(PendingOperation::Internal(sender)) => {
                // An error means that the core is ending, and the caller has stopped waiting.
                sender.send(outcome).ok();
            }
            Some(PendingOperation::Forwarded(_)) => {
                unreachable!("ticket {key} belongs to a forwarded request, not to an append")
            }
            None => debug_assert!(false, "ticket {key} completed twice"),
        }
        core.notify_capacity_released();
    }

    /// Completes a forwarded request with the other core's response.
    pub(crate) fn complete_forwarded(&self, core: &CoreContext, replied: ForwardedReply) {
        let operation = self.remove(replied.number);
        if let Some(PendingOperation::Forwarded(pending)) = operation {
            pending.relay(replied.outcome);
        }
        core.notify_capacity_released();
    }
}
