//! The sending side of a core's lanes to the other cores.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;

use pyralog_runtime::channel::{Event, OnceReceiver, OnceSender, oneshot};
use pyralog_runtime::mesh::{Lanes, SendError};
use pyralog_runtime::time;
use pyralog_wire::slab::GenerationalSlab;

use super::message::{Message, ShardRequest, ShardResponse};
use crate::limits::{CALL_WAIT, CALLS_IN_FLIGHT_MAX};

/// Sends messages to other cores, and matches their responses to the waiting calls.
#[derive(Debug)]
pub(crate) struct CoreLanes {
    lanes: Lanes<Message>,
    calls: RefCell<GenerationalSlab<OnceSender<ShardResponse>>>,
    /// Messages that are queued because their lane was full. Bounded by the number of requests that other cores may
    /// forward.
    overflow: RefCell<VecDeque<Option<(usize, Message)>>>,
    overflow_added: Event,
}

impl CoreLanes {
    pub(crate) fn new(lanes: Lanes<Message>) -> Self {
        Self {
            lanes,
            calls: RefCell::default(),
            overflow: RefCell::default(),
            overflow_added: Event::new(),
        }
    }

    /// Sends a message if its lane has room, and otherwise drops it.
    pub(crate) fn try_send(&self, to: usize, message: Message) -> Result<(), SendError<()>> {
        self.lanes.try_send(to, message).map_err(|error| match error {
            SendError::Full(_) => SendError::Full(()),
            SendError::Closed(_) => SendError::Closed(()),
        })
    }

    /// Sends a message to another core. If the lane is full, the message waits in an unbounded queue on this core. Use
    /// this only where something else limits the number of messages, as for responses and catalog changes.
    pub(crate) fn post(&self, to: usize, message: Message) {
        if !self.overflow.borrow().is_empty() {
            self.overflow.borrow_mut().push_back(Some((to, message)));
            return;
        }
        match self.lanes.try_send(to, message) {
            Ok(()) => {}
            Err(SendError::Full(message)) => {
                self.overflow.borrow_mut().push_back(Some((to, message)));
                self.overflow_added.notify_all();
            }
            Err(SendError::Closed(_)) => {
                tracing::debug!(to, "dropped a message for a core that has ended");
            }
        }
    }

    /// Returns whether messages are waiting for room in a lane.
    pub(crate) fn is_full(&self) -> bool {
        !self.overflow.borrow().is_empty()
    }

    /// Sends the messages that [`Self::post`] has queued. Runs until the core ends.
    pub(crate) async fn flush_queued_messages(&self) {
        loop {
            let added = self.overflow_added.listen();
            // The empty entry stays in the queue until its message is sent, so that no later message overtakes it.
            let next = self.overflow.borrow_mut().front_mut().and_then(Option::take);
            let Some((to, message)) = next else {
                added.await;
                continue;
            };
            if self.lanes.send(to, message).await.is_err() {
                tracing::debug!(to, "dropped a message for a core that has ended");
            }
            self.overflow.borrow_mut().pop_front();
        }
    }

    /// Sends a query to another core. Returns `None` if that core has ended or does not respond within [`CALL_WAIT`].
    pub(crate) async fn call(&self, to: usize, request: ShardRequest) -> Option<ShardResponse> {
        self.call_within(to, request, CALL_WAIT).await
    }

    /// Sends a query like [`Self::call`], with the timeout `most`.
    pub(crate) async fn call_within(
        &self,
        to: usize,
        request: ShardRequest,
        most: Duration,
    ) -> Option<ShardResponse> {
        let (sender, receiver) = oneshot();
        if self.calls.borrow().len() >= CALLS_IN_FLIGHT_MAX {
            return None;
        }
        let call = self.calls.borrow_mut().insert(sender);
        let request = Box::new(request);
        let exchange = async {
            self.lanes.send(to, Message::Request { call, request }).await.ok()?; // Fails if the core has ended.
            receiver.await.ok()
        };
        let response = time::timeout(most, exchange).await;
        drop(self.calls.borrow_mut().remove(call));
        response.ok().flatten()
    }

    /// Sends another core a message that must not be lost. The message arrives after all earlier messages. The wait for
    /// the response has no timeout, and fails if the core has ended. As with [`Self::post`], use this only where
    /// something else limits the number of messages.
    pub(crate) fn call_reliably(
        &self,
        to: usize,
        request: ShardRequest,
    ) -> OnceReceiver<ShardResponse> {
        let (sender, receiver) = oneshot();
        let call = self.calls.borrow_mut().insert(sender);
        self.post(to, Message::Request { call, request: Box::new(request) });
        receiver
    }

    /// Delivers another core's response to the task that waits for it.
    pub(crate) fn complete_call(&self, call: u64, response: ShardResponse) {
        let waiting = self.calls.borrow_mut().remove(call);
        if let Some(sender) = waiting {
            // An error means that the caller has stopped waiting.
            sender.send(response).ok();
        }
    }
}
