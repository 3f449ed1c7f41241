//! Typed, bounded mailboxes, and requests with replies.
//!
//! A mailbox is separate from its actor, so that references and queued messages survive a restart. The messages of one sender arrive
//! in order, and each at most once: the message that an actor was handling when it failed is not delivered again. Stop signals do not
//! pass through the mailbox, so a full one cannot delay them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, SemaphorePermit, TryAcquireError, oneshot};
use tokio::time::timeout;

use crate::actor::stop_requested;
use crate::lock::Lock;

/// The sending side of a mailbox.
pub struct ActorRef<M>(Arc<Queue<M>>);

/// The receiving side of a mailbox. Each incarnation of an actor gets a clone. The mailbox closes when the last clone is dropped.
pub struct Mailbox<M>(Arc<Queue<M>>);

/// The sender of the reply to a request.
#[derive(Debug)]
pub struct Reply<R>(oneshot::Sender<R>);

/// The reason why a message was not sent, with that message.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError<M> {
    /// The mailbox is at its capacity.
    #[error("the mailbox is full")]
    Full(M),
    /// The mailbox is closed.
    #[error("the mailbox is closed")]
    Closed(M),
}

/// The reason why a request has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AskError {
    /// The mailbox is closed, so the request had no effect.
    #[error("the mailbox is closed")]
    Closed,
    /// The actor has failed, ended or dropped the request. The request may have had an effect.
    #[error("the actor did not reply")]
    NoReply,
    /// The time limit has elapsed. The request may still have an effect.
    #[error("the request timed out")]
    Timeout,
}

struct Queue<M> {
    content: Lock<Content<M>>,
    /// Has one permit for each free slot, and admits waiting senders in order.
    room: Semaphore,
    arrival: Notify,
}

struct Content<M> {
    messages: VecDeque<M>,
    receivers: usize,
}

/// Creates a mailbox for `capacity` messages. Their memory is allocated on demand.
///
/// # Panics
/// Panics if the capacity is zero.
#[must_use]
pub fn mailbox<M>(capacity: usize) -> (ActorRef<M>, Mailbox<M>) {
    assert!(capacity > 0, "a mailbox needs room for a message");
    let content = Lock::new(Content { messages: VecDeque::new(), receivers: 1 });
    let queue = Arc::new(Queue { content, room: Semaphore::new(capacity), arrival: Notify::new() });
    (ActorRef(Arc::clone(&queue)), Mailbox(queue))
}

impl<M> ActorRef<M> {
    /// Waits for room, and queues a message. If the future is dropped, the message is not sent.
    ///
    /// # Errors
    /// Fails if the mailbox is closed.
    pub async fn send(&self, message: M) -> Result<(), SendError<M>> {
        match self.0.room.acquire().await {
            Ok(slot) => self.push(slot, message),
            Err(_) => Err(SendError::Closed(message)),
        }
    }

    /// Queues a message without waiting.
    ///
    /// # Errors
    /// Fails if the mailbox is full or closed.
    pub fn try_send(&self, message: M) -> Result<(), SendError<M>> {
        match self.0.room.try_acquire() {
            Ok(slot) => self.push(slot, message),
            Err(TryAcquireError::NoPermits) => Err(SendError::Full(message)),
            Err(TryAcquireError::Closed) => Err(SendError::Closed(message)),
        }
    }

    /// Sends a request and waits for its reply. The time limit includes the wait for room.
    ///
    /// # Errors
    /// Fails if no reply arrives in time.
    pub async fn ask<R>(
        &self,
        limit: Duration,
        request: impl FnOnce(Reply<R>) -> M,
    ) -> Result<R, AskError> {
        let (sender, reply) = oneshot::channel();
        let exchange = async {
            self.send(request(Reply(sender))).await.map_err(|_| AskError::Closed)?;
            reply.await.map_err(|_| AskError::NoReply)
        };
        timeout(limit, exchange).await.unwrap_or(Err(AskError::Timeout))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.room.is_closed()
    }

    fn push(&self, slot: SemaphorePermit<'_>, message: M) -> Result<(), SendError<M>> {
        slot.forget();
        self.0.content.with(|content| {
            if content.receivers == 0 {
                return Err(SendError::Closed(message));
            }
            content.messages.push_back(message);
            Ok(())
        })?;
        self.0.arrival.notify_one();
        Ok(())
    }
}

impl<M> Mailbox<M> {
    /// Returns the next message, or `None` once the current actor has received a stop request. Dropping the future loses no message.
    pub async fn receive(&self) -> Option<M> {
        // Without this call, an actor whose mailbox is never empty would occupy its thread, and could not be killed.
        tokio::task::consume_budget().await;
        tokio::select! {
            biased;
            () = stop_requested() => None,
            message = self.pop() => Some(message),
        }
    }

    async fn pop(&self) -> M {
        loop {
            if let Some(message) = self.0.content.with(|it| it.messages.pop_front()) {
                self.0.room.add_permits(1);
                return message;
            }
            self.0.arrival.notified().await;
        }
    }
}

impl<R> Reply<R> {
    /// Sends the reply. It is dropped if the caller no longer waits.
    pub fn send(self, reply: R) {
        drop(self.0.send(reply));
    }
}

impl<M> Clone for ActorRef<M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<M> Clone for Mailbox<M> {
    fn clone(&self) -> Self {
        self.0.content.with(|it| it.receivers += 1);
        Self(Arc::clone(&self.0))
    }
}

impl<M> Drop for Mailbox<M> {
    fn drop(&mut self) {
        let undelivered = self.0.content.with(|content| {
            content.receivers -= 1;
            (content.receivers == 0).then(|| std::mem::take(&mut content.messages))
        });
        if undelivered.is_some() {
            self.0.room.close();
        }
    }
}
