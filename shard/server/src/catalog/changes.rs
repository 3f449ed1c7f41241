//! Executes catalog changes one at a time on shard 0.
//!
//! | step | action | code |
//! |---|---|---|
//! | propose | turns a request into a command, if the catalog and the node allow it | [`propose`] |
//! | persist | writes the command to stable storage | [`CatalogLog::persist`] |
//! | apply | applies the command on all cores | [`apply`] |
//! | respond | sends the result to the client | this module |
//!
//! In a cluster, the global Raft group persists and applies the command .
//!
//! Every core applies commands in the order of the command log. A change is acknowledged once every core has applied
//! it. Once a deletion is acknowledged, for example, no core accepts an append to the deleted log.

pub(crate) mod apply;

pub(crate) mod propose;

use std::rc::Rc;

use pyralog_cluster::change::ChangePart;
use pyralog_runtime::channel::{OnceSender, Receiver, bounded, oneshot};
use pyralog_runtime::{Task, spawn_durable};
use pyralog_wire::message::{AccountChanged, Deleted};
use pyralog_wire::{ErrorCode, ErrorReply, Kind, Request, Response};

use crate::catalog::Applied;
use crate::catalog::command_log::CatalogLog;
use crate::limits::ADMIN_WAITING_MAX;
use crate::request::available_description;
use crate::service::busy;
use crate::shard::{Phase, Shard};
use apply::CatalogReplicas;

/// A queued catalog change, with the channel for its result.
#[derive(Debug)]
pub(crate) struct QueuedChange {
    request: Request,
    sender: OnceSender<Result<Response, ErrorReply>>,
}

/// Queues a change, and waits until it is applied or rejected.
pub(crate) async fn submit(shard: &Shard, request: Request) -> Result<Response, ErrorReply> {
    let (sender, receiver) = oneshot();
    match &*shard.changes.borrow() {
        Some(line) if line.try_send(QueuedChange { request, sender }).is_ok() => {}
        Some(_) => return Err(busy("too many catalog changes are waiting")),
        None => return Err(ErrorCode::ShuttingDown.into()),
    }
    // An error means that the core has stopped.
    receiver.await.unwrap_or_else(|_dropped| Err(ErrorCode::ShuttingDown.into()))
}

/// Starts the task that executes changes. When the core drains, the task responds to the queued changes and then ends.
pub(crate) fn serve(shard: &Rc<Shard>, log: CatalogLog) -> Task<()> {
    let (sender, receiver) = bounded(ADMIN_WAITING_MAX);
    *shard.changes.borrow_mut() = Some(sender);
    spawn_durable("catalog", run(ChangeExecutor::new(shard, log), receiver))
}

async fn run(mut changes: ChangeExecutor, mut line: Receiver<QueuedChange>) {
    // The sender is dropped when the core drains, which ends this loop.
    while let Some(QueuedChange { request, sender }) = line.recv().await {
        let outcome = if changes.shard.core.phase() >= Phase::Draining {
            Err(ErrorCode::ShuttingDown.into())
        } else {
            changes.execute_change(&request).await
        };
        // An error means that the caller is no longer waiting.
        sender.send(outcome).ok();
    }
    changes.log.close().await;
}

/// The state of the task that executes catalog changes.
struct ChangeExecutor {
    shard: Rc<Shard>,
    log: CatalogLog,
    replicas: CatalogReplicas,
}

impl ChangeExecutor {
    fn new(shard: &Rc<Shard>, log: CatalogLog) -> Self {
        Self { shard: Rc::clone(shard), log, replicas: CatalogReplicas::new(shard) }
    }

    async fn execute_change(&mut self, request: &Request) -> Result<Response, ErrorReply> {
        let applied = match self.shard.core.controller() {
            Some(controller) => {
                let command = Box::pin(propose::command(&self.shard, request));
                controller.change_logs(request, command).await?
            }
            None => self.execute_standalone(request).await?,
        };
        build_change_response(&self.shard, request.kind(), applied).await
    }

    /// Executes a change on a standalone node.
    async fn execute_standalone(&mut self, request: &Request) -> Result<Applied, ErrorReply> {
        self.replicas.require_all_applied().await?;
        let command = propose::command(&self.shard, request).await?;
        self.log.persist(&self.shard, &command).await?;
        let applied = self.replicas.apply(vec![ChangePart::Log(command)]).await?;
        applied.ok_or_else(|| ErrorCode::Internal.into())
    }
}

/// Builds the response to an applied change. `kind` is the kind of the client's request.
async fn build_change_response(
    shard: &Rc<Shard>,
    kind: Kind,
    applied: Applied,
) -> Result<Response, ErrorReply> {
    let entry = match applied {
        Applied::Created(entry) | Applied::Altered(entry) | Applied::Extended(entry) => entry,
        Applied::Deleted(entry) => return Ok(Response::DeleteLog(Deleted { id: entry.id })),
        Applied::Account => return Ok(Response::ChangeAccount(AccountChanged {})),
    };
    // The change is already applied, so an unavailable partition must not fail the request.
    let description = available_description(shard, &entry, false).await?;
    Ok(match kind {
        Kind::CreateLog => Response::CreateLog(description),
        Kind::CreateLogWith => Response::CreateLogWith(description),
        Kind::CreateEncryptedLog => Response::CreateEncryptedLog(description),
        Kind::ConfigureLog => Response::ConfigureLog(description),
        Kind::CreateSpace => Response::CreateSpace(description),
        Kind::CreateReplicatedSpace => Response::CreateReplicatedSpace(description),
        Kind::AlterSpace => Response::AlterSpace(description),
        Kind::RewrapKey => Response::RewrapKey(description),
        Kind::AddPartitions => Response::AddPartitions(description),
        _ => Response::AlterLog(description),
    })
}

#[cfg(test)]
mod tests;
