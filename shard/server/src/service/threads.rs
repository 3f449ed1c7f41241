//! The door for threads that are not cores: requests go to the core that owns what they are about, answers come back through
//! a channel for one value.
//!
//! A thread cannot be told to wait by a core, nor wake one of its tasks. So what all of them have under way is counted in two
//! numbers, beyond which the answer is `Busy`; and one that gives up sends a message that ends its wait.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use pyralog_runtime::channel::{Event, Listener};
use pyralog_runtime::mesh::{Outside, Refused};
use pyralog_runtime::spawn;
use pyralog_wire::server::ServerConfig as ProtocolConfig;
use pyralog_wire::service::{Guest, PendingReply, Service, ServiceReply};
use pyralog_wire::{ErrorCode, ErrorReply, Request};
use tokio::sync::oneshot;

use super::{Caller, Outcome, PendingRequest, Subject, busy};
use crate::access::{self, Visitor};
use crate::limits::{THREAD_APPEND_BYTES_MAX, THREAD_REQUESTS_MAX};
use crate::ownership::CATALOG_SHARD;
use crate::shard::message::Message;
use crate::shard::{Phase, Shard};

type ThreadOutcome = Result<ServiceReply, ErrorReply>;

/// The way in for threads.
#[derive(Debug)]
pub(crate) struct ThreadService {
    cores: Outside<Message>,
    under_way: Arc<UnderWay>,
    /// For whom it asks, if not for the server itself.
    guest: Option<Arc<Guest>>,
}

/// What all threads have under way.
#[derive(Debug, Default)]
struct UnderWay {
    /// The number of the next request.
    next: AtomicU64,
    requests: AtomicUsize,
    append_bytes: AtomicUsize,
}

/// The part of one request, given back when it is dropped.
#[derive(Debug)]
struct Share {
    under_way: Arc<UnderWay>,
    append_bytes: usize,
}

/// A request of a thread, on its way to a core.
#[derive(Debug)]
pub(crate) struct ThreadRequest {
    /// Names it to [`Message::GaveUp`].
    number: u64,
    request: Request,
    payload: Vec<u8>,
    sender: oneshot::Sender<ThreadOutcome>,
    share: Share,
    guest: Option<Arc<Guest>>,
}

/// A thread that waits for the answer to one request.
#[derive(Debug)]
pub(crate) struct Thread {
    sender: RefCell<Option<oneshot::Sender<ThreadOutcome>>>,
    gave_up: Event,
    visitor: Option<Rc<Visitor>>,
    _share: Share,
}

impl UnderWay {
    fn enter(self: &Arc<Self>, append_bytes: usize) -> Option<Share> {
        let requests = self.requests.fetch_add(1, Ordering::Relaxed);
        let before = self.append_bytes.fetch_add(append_bytes, Ordering::Relaxed);
        let share = Share { under_way: Arc::clone(self), append_bytes };
        let fits = append_bytes == 0 || before + append_bytes <= THREAD_APPEND_BYTES_MAX;
        (fits && requests < THREAD_REQUESTS_MAX).then_some(share)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.under_way.requests.fetch_sub(1, Ordering::Relaxed);
        self.under_way.append_bytes.fetch_sub(self.append_bytes, Ordering::Relaxed);
    }
}

impl ThreadService {
    pub(crate) fn new(cores: Outside<Message>) -> Self {
        Self { cores, under_way: Arc::default(), guest: None }
    }

    /// Sends a request to its core, after the checks that one over a connection meets.
    fn send(&self, mut request: Request, payload: Vec<u8>) -> Result<Sent, ErrorReply> {
        request.admit(payload.len(), &ProtocolConfig::default().limits)?;
        let share = self.under_way.enter(payload.len());
        let share = share.ok_or_else(|| busy("other programs have as much under way as may be"))?;
        // Shard 0 is the first to know of a new log.
        let owner = Subject::of(&request).owner(self.cores.shards()).unwrap_or(CATALOG_SHARD);
        let number = self.under_way.next.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        let guest = self.guest.clone();
        let message = ThreadRequest { number, request, payload, sender, share, guest };
        match self.cores.post(owner, Message::Thread(Box::new(message))) {
            Ok(()) => Ok(Sent { cores: self.cores.clone(), owner, number, receiver }),
            Err(Refused::Full(_)) => Err(busy("the core that owns it is behind")),
            Err(Refused::Closed(_)) => Err(ErrorCode::ShuttingDown.into()),
        }
    }
}

impl Service for ThreadService {
    fn call(&self, request: Request, payload: Vec<u8>) -> PendingReply {
        let sent = self.send(request, payload);
        Box::pin(async move {
            // Err: the core has ended.
            (&mut sent?.receiver).await.unwrap_or_else(|_ended| Err(ErrorCode::ShuttingDown.into()))
        })
    }

    fn for_guest(&self, guest: Guest) -> Arc<dyn Service> {
        let (cores, under_way) = (self.cores.clone(), Arc::clone(&self.under_way));
        Arc::new(Self { cores, under_way, guest: Some(Arc::new(guest)) })
    }
}

/// A request that a core has. Dropping it unanswered gives it up.
struct Sent {
    cores: Outside<Message>,
    owner: usize,
    number: u64,
    receiver: oneshot::Receiver<ThreadOutcome>,
}

impl Drop for Sent {
    fn drop(&mut self) {
        if !self.receiver.is_terminated() {
            self.receiver.close();
            // Err: the core has ended, or is behind; then its watchdog sees it.
            self.cores.post(self.owner, Message::GaveUp(self.number)).ok();
        }
    }
}

/// Takes a request of a thread.
pub(crate) fn take(shard: &Rc<Shard>, request: ThreadRequest) {
    let ThreadRequest { number, request, payload, sender, share, guest } = request;
    let visitor = guest.as_ref().map(|guest| Visitor::new(guest.protocol, guest.peer));
    let sender = RefCell::new(Some(sender));
    let thread = Rc::new(Thread { sender, gave_up: Event::new(), visitor, _share: share });
    shard.threads.borrow_mut().insert(number, Rc::clone(&thread));
    let pending = PendingRequest::new(shard, thread, number, request.kind());
    // Metrics are served to the end, and they take a permission.
    if shard.phase() >= Phase::Quiet && !matches!(request, Request::WhoAmI(_)) {
        return pending.refuse(ErrorCode::ShuttingDown);
    }
    let entering = async move {
        let greeted = match (&guest, pending.visitor()) {
            (Some(guest), Some(visitor)) => access::greet(pending.shard(), visitor, guest).await,
            _ => Ok(()),
        };
        match greeted {
            Ok(()) => super::enter(pending, request, &payload).await,
            Err(error) => pending.refuse(error),
        }
    };
    spawn(entering).detach(); // holds its request
}

/// A thread has given a request up.
pub(crate) fn give_up(shard: &Shard, number: u64) {
    // None: it was answered meanwhile.
    if let Some(thread) = shard.threads.borrow().get(&number) {
        thread.gave_up.notify_all();
    }
}

/// Ends the waiting of threads that have gone without a word.
pub(crate) fn give_up_gone(shard: &Shard) {
    for thread in shard.threads.borrow().values().filter(|thread| thread.is_leaving()) {
        thread.gave_up.notify_all();
    }
}

impl Caller for Thread {
    fn answer(&self, shard: &Shard, number: u64, outcome: Outcome) {
        shard.threads.borrow_mut().remove(&number);
        let outcome = outcome.map(|reply| {
            let (response, payload) = reply.leave(shard);
            ServiceReply { response, payload }
        });
        if let Some(sender) = self.sender.take() {
            // Err: the thread has given up.
            sender.send(outcome).ok();
        }
    }

    fn visitor(&self) -> Option<&Rc<Visitor>> {
        self.visitor.as_ref()
    }

    fn is_leaving(&self) -> bool {
        self.sender.borrow().as_ref().is_none_or(oneshot::Sender::is_closed)
    }

    fn changed(&self, _shard: &Shard) -> Listener {
        self.gave_up.listen()
    }
}

#[cfg(test)]
mod tests;
