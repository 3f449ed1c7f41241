//! Changes of the catalog, one after another, on shard 0.
//!
//! | step | what | where |
//! |---|---|---|
//! | propose | a request becomes a command, if the catalog and the node allow it | [`propose`] |
//! | persist | the command is on stable storage | [`CatalogLog::persist`] |
//! | apply | all cores apply it | [`apply`] |
//! | answer | the client hears what came of it | here |
//!
//! In a cluster the last two are the work of group 0 ([`crate::cluster`]).
//!
//! So the order of the command log is the order in which commands are applied everywhere. A change is acknowledged when every
//! core has applied it: from then on no core takes an append for a log that is gone.

pub(crate) mod apply;
pub(crate) mod part;
pub(crate) mod propose;

use std::rc::Rc;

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
use apply::Replicas;
use part::Part;

/// A change that waits for its turn, and who waits for it.
#[derive(Debug)]
pub(crate) struct Change {
    request: Request,
    sender: OnceSender<Result<Response, ErrorReply>>,
}

/// Puts a change in line, and waits until it is made or refused.
pub(crate) async fn submit(shard: &Shard, request: Request) -> Result<Response, ErrorReply> {
    let (sender, receiver) = oneshot();
    match &*shard.changes.borrow() {
        Some(line) if line.try_send(Change { request, sender }).is_ok() => {}
        Some(_) => return Err(busy("many changes of logs are waiting")),
        None => return Err(ErrorCode::ShuttingDown.into()),
    }
    // Err: the core has ended.
    receiver.await.unwrap_or_else(|_dropped| Err(ErrorCode::ShuttingDown.into()))
}

/// Starts the task that makes changes; it ends when the core drains, after what was in line.
pub(crate) fn serve(shard: &Rc<Shard>, log: CatalogLog) -> Task<()> {
    let (sender, receiver) = bounded(ADMIN_WAITING_MAX);
    *shard.changes.borrow_mut() = Some(sender);
    spawn_durable("catalog", run(Changes::new(shard, log), receiver))
}

async fn run(mut changes: Changes, mut line: Receiver<Change>) {
    // The sender is dropped when the core drains: then the line ends.
    while let Some(Change { request, sender }) = line.recv().await {
        let outcome = if changes.shard.phase() >= Phase::Draining {
            Err(ErrorCode::ShuttingDown.into())
        } else {
            changes.make(&request).await
        };
        // Err: nobody waits any more.
        sender.send(outcome).ok();
    }
    changes.log.close().await;
}

/// What makes changes.
struct Changes {
    shard: Rc<Shard>,
    log: CatalogLog,
    replicas: Replicas,
}

impl Changes {
    fn new(shard: &Rc<Shard>, log: CatalogLog) -> Self {
        Self { shard: Rc::clone(shard), log, replicas: Replicas::new(shard) }
    }

    async fn make(&mut self, request: &Request) -> Result<Response, ErrorReply> {
        let applied = match self.shard.cluster() {
            Some(cluster) => cluster.change_logs(request).await?,
            None => self.change_alone(request).await?,
        };
        answer(&self.shard, request.kind(), applied).await
    }

    /// Makes a change of a node that belongs to no cluster.
    async fn change_alone(&mut self, request: &Request) -> Result<Applied, ErrorReply> {
        self.replicas.require_equal().await?;
        let command = propose::command(&self.shard, request).await?;
        self.log.persist(&self.shard, &command).await?;
        let applied = self.replicas.apply(vec![Part::Log(command)]).await?;
        applied.ok_or_else(|| ErrorCode::Internal.into())
    }
}

/// What a client is told of the change that it has asked for by a request of this kind.
async fn answer(shard: &Rc<Shard>, kind: Kind, applied: Applied) -> Result<Response, ErrorReply> {
    let entry = match applied {
        Applied::Created(entry) | Applied::Altered(entry) | Applied::Extended(entry) => entry,
        Applied::Deleted(entry) => return Ok(Response::DeleteLog(Deleted { id: entry.id })),
        Applied::Account => return Ok(Response::ChangeAccount(AccountChanged {})),
    };
    // The change is made, so an unavailable partition must not make the request fail.
    let description = available_description(shard, &entry, false).await?;
    Ok(match kind {
        Kind::CreateLog => Response::CreateLog(description),
        Kind::CreateLogWith => Response::CreateLogWith(description),
        Kind::CreateEncryptedLog => Response::CreateEncryptedLog(description),
        Kind::CreateSpace => Response::CreateSpace(description),
        Kind::AlterSpace => Response::AlterSpace(description),
        Kind::RewrapKey => Response::RewrapKey(description),
        Kind::AddPartitions => Response::AddPartitions(description),
        _ => Response::AlterLog(description),
    })
}

#[cfg(test)]
mod tests;
