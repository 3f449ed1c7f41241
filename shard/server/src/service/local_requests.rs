//! Lets tasks on this core submit requests to the Service and await the responses.

use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use futures_util::future::Either;
use pyralog_kv::PartitionResponse;
use pyralog_kv::limits::COMMAND_BYTES_MAX;
use pyralog_runtime::channel::{Event, Listener, OnceReceiver, OnceSender, oneshot};
use pyralog_runtime::time;
use pyralog_wire::message::{Append, AskSpace};
use pyralog_wire::server::ServerConfig as ProtocolConfig;
use pyralog_wire::{ErrorCode, Kind, Request};

use super::Router;
use super::{Caller, Outcome, PendingRequest, RequestRoute};
use crate::access::audit::AuditedChange;
use crate::access::{CompletionAction, Principal};
use crate::partitions::OwnedPartition;
use crate::shard::{CoreContext, Phase, Shard};
use crate::{request, spaces};

#[derive(Debug)]
struct LocalCaller {
    sender: RefCell<Option<OnceSender<Outcome>>>,
    cancelled: Event,
    principal: Option<Rc<Principal>>,
}

/// A future for the response to a request. Dropping it cancels the request.
#[derive(Debug)]
pub(crate) struct ResponseFuture {
    receiver: OnceReceiver<Outcome>,
    caller: Rc<LocalCaller>,
}

/// Submits a request on behalf of the server itself, with the same validation as a request from a connection. Resolves
/// when the request is accepted. Appends to a partition are executed in call order.
pub(crate) async fn submit_request(
    shard: &Rc<Shard>,
    request: Request,
    payload: Vec<u8>,
) -> ResponseFuture {
    submit_request_as(shard, None, request, payload).await
}

/// Submits a request like [`submit_request`], and authorizes it against the account of `visitor`, if given.
pub(crate) async fn submit_request_as(
    shard: &Rc<Shard>,
    principal: Option<Rc<Principal>>,
    request: Request,
    payload: impl AsRef<[u8]>,
) -> ResponseFuture {
    submit(shard, principal, CompletionAction::Nothing, request, payload).await
}

/// Submits a request with the server's rights on behalf of `client`, whom the caller has authorized. An administrative
/// change is audited under the client's account.
pub(crate) async fn submit_request_for(
    shard: &Rc<Shard>,
    client: &Principal,
    request: Request,
    payload: Vec<u8>,
) -> ResponseFuture {
    let change = AuditedChange::of(&shard.core, client, &request, &payload);
    let on_completion = change.map_or_default(CompletionAction::Record);
    submit(shard, None, on_completion, request, payload).await
}

async fn submit(
    shard: &Rc<Shard>,
    principal: Option<Rc<Principal>>,
    on_completion: CompletionAction,
    mut request: Request,
    payload: impl AsRef<[u8]>,
) -> ResponseFuture {
    // A stopping node must still be able to cancel its blocking commands on other nodes.
    let may_cancel =
        principal.is_none() && matches!(request, Request::AskSpace(it) if it.client != 0);
    let (mut pending, response) = new_request(shard, principal, request.kind());
    pending.on_completion = on_completion;
    let admitted = request.admit(payload.as_ref().len(), &ProtocolConfig::default().limits);
    match admitted {
        Err(error) => pending.refuse(error),
        Ok(()) if shard.core.phase() >= Phase::Quiesced && !may_cancel => {
            pending.refuse(ErrorCode::ShuttingDown);
        }
        Ok(()) => super::handle_request(pending, request, payload.as_ref()).await,
    }
    response
}

fn new_request(
    shard: &Rc<Shard>,
    principal: Option<Rc<Principal>>,
    kind: Kind,
) -> (PendingRequest, ResponseFuture) {
    let (sender, receiver) = oneshot();
    let sender = RefCell::new(Some(sender));
    let caller = Rc::new(LocalCaller { sender, cancelled: Event::new(), principal });
    let pending = PendingRequest::new(shard, Rc::<LocalCaller>::clone(&caller), 0, kind);
    (pending, ResponseFuture { receiver, caller })
}

/// Executes key-value commands directly on a table of this core, if the Service has already authorized such a request
/// and need not count it. Returns the response, or a future if the replies must wait. Returns `None`, without an effect,
/// if the commands must be submitted as a request.
pub(crate) fn try_execute_commands(
    shard: &Rc<Shard>,
    principal: &Rc<Principal>,
    asked: AskSpace,
    commands: &[u8],
) -> Option<Either<PartitionResponse, ResponseFuture>> {
    let is_plain = asked.client == 0 && commands.len() <= COMMAND_BYTES_MAX;
    if !(is_plain
        && shard.core.phase() == Phase::Serving
        && principal.was_granted(&shard.core, asked))
    {
        return None;
    }
    let RequestRoute::Partition(owned) =
        Router::new(&shard.partitions).leader(asked.log, asked.partition)
    else {
        return None;
    };
    let started = time::now();
    Some(match spaces::try_execute(shard, &owned, asked, commands)? {
        Ok(response) => {
            shard.core.metrics.record_request(Kind::AskSpace, time::now().since(started));
            Either::Left(response)
        }
        Err(held) => {
            let (mut pending, response) =
                new_request(shard, Some(Rc::clone(principal)), Kind::AskSpace);
            pending.on_completion = CompletionAction::after_commands(asked);
            held.respond_to(pending);
            Either::Right(response)
        }
    })
}

/// Appends to a partition of this core, and never forwards to another leader. Returns `None` if there is no buffer
/// space now.
pub(crate) fn append_here(
    shard: &Rc<Shard>,
    owned: &OwnedPartition,
    append: Append,
    batches: &[u8],
) -> Option<ResponseFuture> {
    append_here_as(Kind::Append, shard, owned, append, batches)
}

/// Appends like [`append_here`], as a part of a request of this kind.
pub(crate) fn append_here_as(
    kind: Kind,
    shard: &Rc<Shard>,
    owned: &OwnedPartition,
    append: Append,
    batches: &[u8],
) -> Option<ResponseFuture> {
    let (pending, response) = new_request(shard, None, kind);
    match request::append::submit_to_partition(pending, owned, append, None, batches) {
        Ok(()) => Some(response),
        Err(refused) => {
            refused.pending.refuse(super::busy(refused.reason));
            None
        }
    }
}

impl Future for ResponseFuture {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        let answer = Pin::new(&mut self.receiver).poll(context);
        answer.map(|answer| answer.unwrap_or_else(|_dropped| Err(ErrorCode::Internal.into())))
    }
}

impl Drop for ResponseFuture {
    fn drop(&mut self) {
        // It is safe to notify before the receiver is dropped. The woken tasks run only after this drop has completed,
        // so they see that the receiver is closed.
        self.caller.cancelled.notify_all();
    }
}

impl Caller for LocalCaller {
    fn answer(&self, _shard: &Shard, _number: u64, outcome: Outcome) {
        if let Some(sender) = self.sender.take() {
            // An error means that the task has cancelled the request.
            sender.send(outcome).ok();
        }
    }

    fn visitor(&self) -> Option<&Rc<Principal>> {
        self.principal.as_ref()
    }

    fn has_made_batches(&self) -> bool {
        true
    }

    fn reads_any_body(&self) -> bool {
        true
    }

    fn is_leaving(&self) -> bool {
        self.sender.borrow().as_ref().is_none_or(OnceSender::is_closed)
    }

    fn changed(&self, _core: &CoreContext) -> Listener {
        self.cancelled.listen()
    }
}
