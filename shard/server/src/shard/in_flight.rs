//! The operations in flight on a core that complete asynchronously: appends, and requests forwarded to another core.
//!
//! The ticket of an append is the key of its entry in this table. The log can therefore report a completion with only
//! the ticket, and needs no knowledge of connections. Table slots are reused, so in steady state an append allocates
//! nothing here.

use std::rc::{Rc, Weak};

use pyralog_log::durability::Durability;
use pyralog_log::partition::{
    AppendError, Appended, Completions, StorageFault, Ticket, WriteSample,
};
use pyralog_log::partition_file::ReadAhead;
use pyralog_runtime::channel::OnceSender;
use pyralog_runtime::{buffer, time};
use pyralog_wire::message::Appended as AppendedMessage;
use pyralog_wire::{Kind, Response};

use crate::admission::Budget;
use crate::metrics::Counter;
use crate::request::errors::append_error;
use crate::service::PendingRequest;
use crate::shard::Shard;
use crate::shard::message::ForwardedReply;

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

/// The receiver of append completions from a core's partitions.
#[derive(Debug)]
pub(crate) struct ShardCompletions {
    shard: Weak<Shard>,
}

impl ShardCompletions {
    pub(crate) fn new(shard: &Rc<Shard>) -> Self {
        Self { shard: Rc::downgrade(shard) }
    }
}

impl Completions for ShardCompletions {
    fn completed(&self, ticket: Ticket, outcome: Result<Appended, AppendError>) {
        if let Some(shard) = self.shard.upgrade() {
            shard.complete_append(ticket.0, outcome);
        }
    }

    fn wrote(&self, sample: WriteSample) {
        if let Some(shard) = self.shard.upgrade() {
            shard.metrics.record_group_write(sample.bytes as u64, sample.duration, sample.synced);
            // Appends that were acknowledged with `memory` durability release their memory budget only now that they
            // are written.
            shard.notify_capacity_released();
        }
    }

    fn freed_memory(&self) {
        if let Some(shard) = self.shard.upgrade() {
            shard.notify_capacity_released();
        }
    }

    fn unwritten(&self) -> Budget {
        // If the `Shard` was dropped, the core is shutting down, and the partition is about to close.
        self.shard.upgrade().map_or_else(|| Budget::new(0), |shard| shard.unwritten.clone())
    }

    fn read_ahead(&self) -> Rc<ReadAhead> {
        let nothing = || Rc::new(ReadAhead::new(Budget::new(0)));
        self.shard.upgrade().map_or_else(nothing, |shard| Rc::clone(&shard.ahead))
    }

    fn starved(&self, fault: StorageFault) {
        if let Some(shard) = self.shard.upgrade() {
            shard.partitions.space.record_disk_fault(fault, time::now());
        }
    }

    /// Returns whether the core's buffers exceed its memory budget. The budget is the size of the buffer pool,
    /// plus the bytes that wait to be written. Each tail cache gets a share of the budget, but never less than one
    /// write group. A thousand active partitions together therefore exceed the budget.
    fn is_short(&self) -> bool {
        let shard = self.shard.upgrade();
        shard.is_some_and(|shard| {
            let most = shard.config.memory.io_bytes as u64 + shard.unwritten.held();
            buffer::in_use_bytes() as u64 > most
        })
    }
}

impl Shard {
    /// Completes an append: responds to its client, and wakes the tasks that wait for buffer space.
    pub(crate) fn complete_append(&self, key: u64, outcome: Result<Appended, AppendError>) {
        let flight = self.operations.borrow_mut().remove(key);
        match flight {
            Some(PendingOperation::Append { pending, level, bytes }) => match outcome {
                Ok(appended) => {
                    let records = appended.next_offset.since(appended.base_offset);
                    let took = time::now().since(pending.started());
                    if appended.duplicate {
                        self.metrics.add(Counter::DedupHits, 1);
                    } else {
                        self.metrics.record_append(level, records, bytes, took);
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
        self.notify_capacity_released();
    }

    /// Completes a forwarded request with the other core's response.
    pub(crate) fn complete_forwarded(&self, replied: ForwardedReply) {
        let operation = self.operations.borrow_mut().remove(replied.number);
        if let Some(PendingOperation::Forwarded(pending)) = operation {
            pending.relay(replied.outcome);
        }
        self.notify_capacity_released();
    }
}
