//! A bounded multi-producer, single-consumer queue for the tasks of one core.

use super::Waiters;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// The error returned when the receiver was dropped. It contains the unsent message.
#[derive(Clone, Copy, Eq, PartialEq, thiserror::Error)]
#[error("the receiver was dropped")]
pub struct Closed<T>(pub T);

impl<T> fmt::Debug for Closed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Closed(..)")
    }
}

/// The reason why a message was not sent. It contains the message.
#[derive(Clone, Copy, Eq, PartialEq, thiserror::Error)]
pub enum TrySendError<T> {
    /// The queue is full.
    #[error("the queue is full")]
    Full(T),
    /// The receiver was dropped.
    #[error("the receiver was dropped")]
    Closed(T),
}

impl<T> fmt::Debug for TrySendError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Full(_) => "Full(..)",
            Self::Closed(_) => "Closed(..)",
        })
    }
}

/// Invariant: `queue.len() <= capacity`.
struct State<T> {
    queue: VecDeque<T>,
    capacity: usize,
    senders: usize,
    receiver_gone: bool,
    receiver: Option<Waker>,
    waiting: Waiters,
}

/// Creates a queue that holds at most `capacity` messages.
///
/// # Panics
/// Panics if `capacity` is zero.
#[must_use]
pub fn bounded<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    assert!(capacity > 0, "a queue's capacity must be at least one");
    let state = Rc::new(RefCell::new(State {
        queue: VecDeque::new(),
        capacity,
        senders: 1,
        receiver_gone: false,
        receiver: None,
        waiting: Waiters::default(),
    }));
    (Sender { state: Rc::clone(&state) }, Receiver { state })
}

/// The sending half of a queue. Clones send to the same queue.
pub struct Sender<T> {
    state: Rc<RefCell<State<T>>>,
}

impl<T> Sender<T> {
    /// Enqueues `message` without waiting.
    ///
    /// # Errors
    /// Returns the message if the queue is full or the receiver was dropped.
    pub fn try_send(&self, message: T) -> Result<(), TrySendError<T>> {
        let mut state = self.state.borrow_mut();
        if state.receiver_gone {
            return Err(TrySendError::Closed(message));
        }
        if state.queue.len() == state.capacity {
            return Err(TrySendError::Full(message));
        }
        state.queue.push_back(message);
        let waker = state.receiver.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Waits for room in the queue and enqueues `message`. If the future is dropped before it completes, the message is
    /// dropped too. The sender that has waited longest is woken first.
    ///
    /// # Errors
    /// Returns the message if the receiver was dropped.
    pub async fn send(&self, message: T) -> Result<(), Closed<T>> {
        let mut waiting = Waiting { state: &self.state, key: None };
        let mut message = Some(message);
        poll_fn(|context| {
            let Some(unsent) = message.take() else { return Poll::Ready(Ok(())) };
            match self.try_send(unsent) {
                Ok(()) => Poll::Ready(Ok(())),
                Err(TrySendError::Closed(unsent)) => Poll::Ready(Err(Closed(unsent))),
                Err(TrySendError::Full(unsent)) => {
                    message = Some(unsent);
                    waiting.park(context);
                    Poll::Pending
                }
            }
        })
        .await
    }

    /// Returns the number of queued messages.
    #[must_use]
    pub fn len(&self) -> usize {
        self.state.borrow().queue.len()
    }

    /// Returns whether the queue is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the receiver was dropped.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.state.borrow().receiver_gone
    }
}

/// A blocked sender's entry in the wait list. If the sender was woken and the queue still has room, dropping the entry
/// wakes the next sender.
struct Waiting<'a, T> {
    state: &'a Rc<RefCell<State<T>>>,
    key: Option<usize>,
}

impl<T> Waiting<'_, T> {
    fn park(&mut self, context: &Context<'_>) {
        self.state.borrow_mut().waiting.park(&mut self.key, context.waker());
    }
}

impl<T> Drop for Waiting<'_, T> {
    fn drop(&mut self) {
        let mut state = self.state.borrow_mut();
        let woken = state.waiting.leave(self.key);
        // This sender was woken because the queue had room, but may not have used that room. If room is left, wake the
        // next sender.
        let next = (woken && state.queue.len() < state.capacity)
            .then(|| state.waiting.take_one())
            .flatten();
        drop(state);
        if let Some(waker) = next {
            waker.wake();
        }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.state.borrow_mut().senders += 1;
        Self { state: Rc::clone(&self.state) }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.state.borrow_mut();
        state.senders -= 1;
        let waker = if state.senders == 0 { state.receiver.take() } else { None };
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender").field("len", &self.len()).finish_non_exhaustive()
    }
}

/// The receiving half of a queue.
pub struct Receiver<T> {
    state: Rc<RefCell<State<T>>>,
}

impl<T> Receiver<T> {
    /// Receives the next message, or returns `None` once the queue is empty and all senders are dropped. Dropping the
    /// future never loses a message.
    pub async fn recv(&mut self) -> Option<T> {
        poll_fn(|context| self.poll_recv(context)).await
    }

    /// Returns the next message if one is queued, without waiting.
    pub fn try_recv(&mut self) -> Option<T> {
        let mut state = self.state.borrow_mut();
        let message = state.queue.pop_front()?;
        let waker = state.waiting.take_one();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Some(message)
    }

    /// Polls for the next message. [`Receiver::recv`] is built on this method.
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<T>> {
        if let Some(message) = self.try_recv() {
            return Poll::Ready(Some(message));
        }
        let mut state = self.state.borrow_mut();
        if state.senders == 0 {
            return Poll::Ready(None);
        }
        state.receiver = Some(context.waker().clone());
        Poll::Pending
    }

    /// Returns the number of queued messages.
    #[must_use]
    pub fn len(&self) -> usize {
        self.state.borrow().queue.len()
    }

    /// Returns whether the queue is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether all senders were dropped.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.state.borrow().senders == 0
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.state.borrow_mut();
        state.receiver_gone = true;
        let unread = std::mem::take(&mut state.queue);
        let wakers = state.waiting.take_all();
        drop(state);
        drop(unread);
        for waker in wakers {
            waker.wake();
        }
    }
}

impl<T> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver").field("len", &self.len()).finish_non_exhaustive()
    }
}
