//! A oneshot channel, which carries a single value.

use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// The error returned when the sender was dropped without sending a value.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the sender was dropped without a value")]
pub struct Dropped;

#[derive(Debug)]
enum State<T> {
    Empty(Option<Waker>),
    Full(T),
    SenderGone,
    ReceiverGone,
}

/// Creates a channel for a single value.
pub fn oneshot<T>() -> (OnceSender<T>, OnceReceiver<T>) {
    let state = Rc::new(RefCell::new(State::Empty(None)));
    (OnceSender { state: Rc::clone(&state) }, OnceReceiver { state })
}

/// The sending half of a oneshot channel.
#[derive(Debug)]
pub struct OnceSender<T> {
    state: Rc<RefCell<State<T>>>,
}

impl<T> OnceSender<T> {
    /// Sends `value` to the receiver.
    ///
    /// # Errors
    /// Returns the value if the receiver was dropped.
    pub fn send(self, value: T) -> Result<(), T> {
        let mut state = self.state.borrow_mut();
        match &mut *state {
            State::Empty(waker) => {
                let waker = waker.take();
                *state = State::Full(value);
                drop(state);
                if let Some(waker) = waker {
                    waker.wake();
                }
                Ok(())
            }
            _ => Err(value),
        }
    }

    /// Returns whether the receiver was dropped.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        matches!(&*self.state.borrow(), State::ReceiverGone)
    }
}

impl<T> Drop for OnceSender<T> {
    fn drop(&mut self) {
        let mut state = self.state.borrow_mut();
        if let State::Empty(waker) = &mut *state {
            let waker = waker.take();
            *state = State::SenderGone;
            drop(state);
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }
}

/// The receiving half of a oneshot channel. It is a future that resolves to the value.
#[derive(Debug)]
#[must_use = "a receiver does nothing until it is awaited"]
pub struct OnceReceiver<T> {
    state: Rc<RefCell<State<T>>>,
}

impl<T> Future for OnceReceiver<T> {
    type Output = Result<T, Dropped>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = self.state.borrow_mut();
        match std::mem::replace(&mut *state, State::SenderGone) {
            State::Full(value) => Poll::Ready(Ok(value)),
            State::SenderGone | State::ReceiverGone => Poll::Ready(Err(Dropped)),
            State::Empty(_) => {
                *state = State::Empty(Some(context.waker().clone()));
                Poll::Pending
            }
        }
    }
}

impl<T> Drop for OnceReceiver<T> {
    fn drop(&mut self) {
        // Move the value out before dropping it, because its destructor may access this channel.
        let old = std::mem::replace(&mut *self.state.borrow_mut(), State::ReceiverGone);
        drop(old);
    }
}
