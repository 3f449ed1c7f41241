//! The Service for threads that are not cores. Each request goes to the core that owns its target, and the response
//! returns through a oneshot channel.
//!
//! A core cannot apply backpressure to a thread, so two shared counters limit the requests and the append bytes that
//! all threads have in flight. Requests beyond these limits fail with `Busy`. A thread also cannot wake a core's task
//! directly. To cancel a request, the thread sends a message that makes the core stop waiting.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use pyralog_runtime::channel::{Event, Listener};
use pyralog_runtime::mesh::{ExternalSender, SendError};
use pyralog_runtime::spawn;
use pyralog_wire::message::Ping;
use pyralog_wire::server::ServerConfig as ProtocolConfig;
use pyralog_wire::service::{Guest, GuestAction, PendingReply, Service, ServiceReply};
use pyralog_wire::{ErrorCode, ErrorReply, Request};
use tokio::sync::oneshot;

use super::{Caller, Outcome, PendingRequest, RequestTarget, busy};
use crate::access::{self, Principal};
use crate::limits::{THREAD_APPEND_BYTES_MAX, THREAD_REQUESTS_MAX};
use crate::ownership::CATALOG_SHARD;
use crate::shard::message::Message;
use crate::shard::{CoreContext, Phase, Shard};

type ThreadOutcome = Result<ServiceReply, ErrorReply>;

/// The entry point for requests from threads.
#[derive(Debug)]
pub(crate) struct ThreadService {
    cores: ExternalSender<Message>,
    limiter: Arc<ThreadRequestLimiter>,
    /// The client on whose behalf requests are sent, or `None` for the server itself.
    guest: Option<Arc<Guest>>,
}

/// The requests and append bytes that all threads have in flight.
#[derive(Debug, Default)]
struct ThreadRequestLimiter {
    /// The number of the next request.
    next: AtomicU64,
    requests: AtomicUsize,
    append_bytes: AtomicUsize,
}

/// One request's share of the in-flight limits, which is released on drop.
#[derive(Debug)]
struct ThreadRequestPermit {
    limiter: Arc<ThreadRequestLimiter>,
    append_bytes: usize,
}

/// A request that a thread sends to a core.
#[derive(Debug)]
pub(crate) struct ThreadRequest {
    /// The number that identifies the request in [`Message::Cancel`].
    number: u64,
    request: Request,
    payload: Vec<u8>,
    sender: oneshot::Sender<ThreadOutcome>,
    share: ThreadRequestPermit,
    guest: Option<Arc<Guest>>,
    /// An action of the guest to audit before the request is executed.
    action: Option<GuestAction>,
}

/// The caller that represents a thread waiting for the response to one request.
#[derive(Debug)]
pub(crate) struct ThreadCaller {
    sender: RefCell<Option<oneshot::Sender<ThreadOutcome>>>,
    cancelled: Event,
    principal: Option<Rc<Principal>>,
    _share: ThreadRequestPermit,
}

impl ThreadRequestLimiter {
    fn enter(self: &Arc<Self>, append_bytes: usize) -> Option<ThreadRequestPermit> {
        let requests = self.requests.fetch_add(1, Ordering::Relaxed);
        let before = self.append_bytes.fetch_add(append_bytes, Ordering::Relaxed);
        let share = ThreadRequestPermit { limiter: Arc::clone(self), append_bytes };
        let fits = append_bytes == 0 || before + append_bytes <= THREAD_APPEND_BYTES_MAX;
        (fits && requests < THREAD_REQUESTS_MAX).then_some(share)
    }
}

impl Drop for ThreadRequestPermit {
    fn drop(&mut self) {
        self.limiter.requests.fetch_sub(1, Ordering::Relaxed);
        self.limiter.append_bytes.fetch_sub(self.append_bytes, Ordering::Relaxed);
    }
}

impl ThreadService {
    pub(crate) fn new(cores: ExternalSender<Message>) -> Self {
        Self { cores, limiter: Arc::default(), guest: None }
    }

    /// Sends a request to its core, with the same validation as a request from a connection.
    fn send(
        &self,
        mut request: Request,
        payload: Vec<u8>,
        action: Option<GuestAction>,
    ) -> Result<SentThreadRequest, ErrorReply> {
        request.admit(payload.len(), &ProtocolConfig::default().limits)?;
        let share = self.limiter.enter(payload.len());
        let share = share.ok_or_else(|| {
            busy("the server has reached its limit of in-flight requests from other clients")
        })?;
        // Shard 0 is the default, because it is the first to learn of a new log.
        let owner = RequestTarget::of(&request).owner(self.cores.shards()).unwrap_or(CATALOG_SHARD);
        let number = self.limiter.next.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        let guest = self.guest.clone();
        let message = ThreadRequest { number, request, payload, sender, share, guest, action };
        match self.cores.post(owner, Message::Thread(Box::new(message))) {
            Ok(()) => Ok(SentThreadRequest { cores: self.cores.clone(), owner, number, receiver }),
            Err(SendError::Full(_)) => Err(busy("the core that handles the request is overloaded")),
            Err(SendError::Closed(_)) => Err(ErrorCode::ShuttingDown.into()),
        }
    }
}

impl Service for ThreadService {
    fn call(&self, request: Request, payload: Vec<u8>) -> PendingReply {
        let sent = self.send(request, payload, None);
        Box::pin(async move {
            // An error means that the core has ended.
            (&mut sent?.receiver).await.unwrap_or_else(|_ended| Err(ErrorCode::ShuttingDown.into()))
        })
    }

    fn for_guest(&self, guest: Guest) -> Arc<dyn Service> {
        let (cores, limiter) = (self.cores.clone(), Arc::clone(&self.limiter));
        Arc::new(Self { cores, limiter, guest: Some(Arc::new(guest)) })
    }

    fn audit(&self, action: GuestAction) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let sent = self.send(Ping { token: 0 }.into(), Vec::new(), Some(action.clone()));
        Box::pin(async move {
            let is_sent = match sent {
                Ok(mut sent) => (&mut sent.receiver).await.is_ok(),
                Err(_) => false,
            };
            if !is_sent {
                tracing::warn!("could not write this record to the audit log: {action:?}");
            }
        })
    }
}

/// A request that was sent to a core. Dropping it before the response arrives cancels it.
struct SentThreadRequest {
    cores: ExternalSender<Message>,
    owner: usize,
    number: u64,
    receiver: oneshot::Receiver<ThreadOutcome>,
}

impl Drop for SentThreadRequest {
    fn drop(&mut self) {
        if !self.receiver.is_terminated() {
            self.receiver.close();
            // Posting fails if the core has ended or its queue is full. If the queue is full, the core's watchdog
            // detects the cancellation instead.
            self.cores.post(self.owner, Message::Cancel(self.number)).ok();
        }
    }
}

/// Starts a request that a thread has sent to this core.
pub(crate) fn handle_thread_request(shard: &Rc<Shard>, request: ThreadRequest) {
    let ThreadRequest { number, request, payload, sender, share, guest, action } = request;
    let principal = guest.as_ref().map(|guest| Principal::new(guest.protocol, guest.peer));
    // The first call for an HTTP request is `WhoAmI`.
    let repeats_login = !matches!(request, Request::WhoAmI(_));
    if let Some(principal) = &principal {
        principal.repeats_login.set(repeats_login);
    }
    let sender = RefCell::new(Some(sender));
    let thread =
        Rc::new(ThreadCaller { sender, cancelled: Event::new(), principal, _share: share });
    shard.threads.borrow_mut().insert(number, Rc::clone(&thread));
    let pending = PendingRequest::new(shard, thread, number, request.kind());
    // Allow `WhoAmI` during shutdown. Metrics are served until shutdown completes, and their permission check needs
    // that request.
    if shard.core.phase() >= Phase::Quiesced
        && !matches!(request, Request::WhoAmI(_))
        && action.is_none()
    {
        return pending.refuse(ErrorCode::ShuttingDown);
    }
    let entering = async move {
        let greeted = match (&guest, pending.visitor()) {
            (Some(guest), Some(principal)) => {
                access::authenticate_guest(pending.shard(), principal, guest).await
            }
            _ => Ok(()),
        };
        if let (Some(action), Some(principal)) = (action, pending.visitor()) {
            Box::pin(access::audit::record_action(pending.shard(), principal, action)).await;
        }
        match greeted {
            Ok(()) => super::handle_request(pending, request, &payload).await,
            Err(error) => pending.refuse(error),
        }
    };
    spawn(entering).detach(); // The task owns the request.
}

/// Handles a thread's cancellation of a request.
pub(crate) fn cancel_thread_request(shard: &Shard, number: u64) {
    // If the request is not in the map, its response has already been sent.
    if let Some(thread) = shard.threads.borrow().get(&number) {
        thread.cancelled.notify_all();
    }
}

/// Wakes the requests that a thread has dropped but for which no cancellation message arrived.
pub(crate) fn cancel_abandoned_requests(shard: &Shard) {
    for thread in shard.threads.borrow().values().filter(|thread| thread.is_leaving()) {
        thread.cancelled.notify_all();
    }
}

impl Caller for ThreadCaller {
    fn answer(&self, shard: &Shard, number: u64, outcome: Outcome) {
        shard.threads.borrow_mut().remove(&number);
        let outcome = outcome.map(|reply| {
            let (response, payload) = reply.into_sendable(&shard.core);
            ServiceReply { response, payload }
        });
        if let Some(sender) = self.sender.take() {
            // An error means that the thread has cancelled the request.
            sender.send(outcome).ok();
        }
    }

    fn visitor(&self) -> Option<&Rc<Principal>> {
        self.principal.as_ref()
    }

    fn is_leaving(&self) -> bool {
        self.sender.borrow().as_ref().is_none_or(oneshot::Sender::is_closed)
    }

    fn changed(&self, _core: &CoreContext) -> Listener {
        self.cancelled.listen()
    }
}

#[cfg(test)]
mod tests;
