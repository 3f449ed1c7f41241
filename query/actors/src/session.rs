//! Session types: two-party protocols in which a message in the wrong order does not compile.
//!
//! Each step consumes a [`Channel`], and returns one for the rest of the protocol. Rust cannot force a party to finish, so every step
//! can fail. A remote party is not checked by the compiler, so its messages are checked when they are decoded. A session runs
//! over [`Queues`] between actors, or over any other [`Transport`].
//!
//! ```
//! # use pyralog_actors::session::*;
//! type Client = Sends<u32, Receives<bool, End>>;
//!
//! async fn is_even(channel: Channel<Client>) -> Result<bool, SessionError> {
//!     let (result, channel) = channel.send(&7).await?.receive().await?;
//!     channel.close();
//!     Ok(result)
//! }
//! ```
//!
//! Receiving before sending does not compile:
//!
//! ```compile_fail,E0599
//! # use pyralog_actors::session::*;
//! async fn is_even(channel: Channel<Sends<u32, Receives<bool, End>>>) {
//!     channel.receive().await;
//! }
//! ```
//!
//! Nor does repeating a step:
//!
//! ```compile_fail,E0382
//! # use pyralog_actors::session::*;
//! async fn is_even(channel: Channel<Sends<u32, Receives<bool, End>>>) {
//!     channel.send(&7).await;
//!     channel.send(&8).await;
//! }
//! ```
//!
//! Nor does a message of another type:
//!
//! ```compile_fail,E0308
//! # use pyralog_actors::session::*;
//! async fn is_even(channel: Channel<Sends<u32, Receives<bool, End>>>) {
//!     channel.send(&"seven").await;
//! }
//! ```
//!
//! Nor does a pair of parties that both send:
//!
//! ```compile_fail,E0308
//! # use pyralog_actors::session::*;
//! let pair: (Channel<Sends<u32, End>>, Channel<Sends<u32, End>>) = Channel::pair();
//! ```

use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::mpsc;

use crate::limits::SESSION_MESSAGES_MAX;
use crate::mailbox::ActorRef;

/// The steps of one party.
pub trait Protocol: 'static {
    /// The steps of the other party.
    type Dual: Protocol;
}

/// Sends a `T`, and continues with `Next`.
pub struct Sends<T, Next>(PhantomData<(T, Next)>);

/// Receives a `T`, and continues with `Next`.
pub struct Receives<T, Next>(PhantomData<(T, Next)>);

/// Continues with the branch that this party selects.
pub struct Chooses<Left, Right>(PhantomData<(Left, Right)>);

/// Continues with the branch that the other party selects.
pub struct Offers<Left, Right>(PhantomData<(Left, Right)>);

/// Sends any number of `T`, and continues with `Next`. Over [`Queues`] to a remote actor, too many unread messages close the session.
pub struct SendsMany<T, Next>(PhantomData<(T, Next)>);

/// Receives any number of `T`, and continues with `Next`.
pub struct ReceivesMany<T, Next>(PhantomData<(T, Next)>);

/// Ends the session.
pub struct End;

/// One end of a connection that delivers messages in order.
pub trait Transport: Send {
    /// The reason why a step has failed.
    type Error;

    /// Sends a message.
    fn write<T: Serialize + Sync>(
        &mut self,
        message: &T,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Waits for a message, and fails if it has another type.
    fn read<T: DeserializeOwned + Send>(
        &mut self,
    ) -> impl Future<Output = Result<T, Self::Error>> + Send;

    /// Resolves when the other end has closed, at a step in which it sends nothing. Dropping the call loses no message.
    fn closed(&mut self) -> impl Future<Output = Self::Error> + Send;
}

/// The transport between two actors.
pub struct Queues {
    pub(crate) outgoing: mpsc::Sender<Value>,
    pub(crate) incoming: mpsc::Receiver<Value>,
}

/// One end of a session, whose remaining steps are `P`. Dropping it closes the session.
#[must_use = "dropping a channel closes the session"]
pub struct Channel<P, Via = Queues> {
    pub(crate) transport: Via,
    protocol: PhantomData<fn() -> P>,
}

/// The branch that the other party has selected.
pub enum Branch<Left, Right, Via = Queues> {
    /// The first branch.
    Left(Channel<Left, Via>),
    /// The second branch.
    Right(Channel<Right, Via>),
}

/// The result of a step of [`ReceivesMany`].
pub enum Repetition<T, Next, Via = Queues> {
    /// A message, which others may follow.
    Message(T, Channel<ReceivesMany<T, Next>, Via>),
    /// The other party has finished the step.
    Finished(Channel<Next, Via>),
}

/// The reason why a session has ended early.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The other party has dropped its channel, or cannot be reached.
    #[error("the session was closed")]
    Closed,
    /// The other party has not finished in time.
    #[error("the session timed out")]
    Timeout,
    /// A message does not have the type of its step.
    #[error("invalid message: {0}")]
    Invalid(#[source] serde_json::Error),
}

impl<T: 'static, Next: Protocol> Protocol for Sends<T, Next> {
    type Dual = Receives<T, Next::Dual>;
}

impl<T: 'static, Next: Protocol> Protocol for Receives<T, Next> {
    type Dual = Sends<T, Next::Dual>;
}

impl<Left: Protocol, Right: Protocol> Protocol for Chooses<Left, Right> {
    type Dual = Offers<Left::Dual, Right::Dual>;
}

impl<Left: Protocol, Right: Protocol> Protocol for Offers<Left, Right> {
    type Dual = Chooses<Left::Dual, Right::Dual>;
}

impl<T: 'static, Next: Protocol> Protocol for SendsMany<T, Next> {
    type Dual = ReceivesMany<T, Next::Dual>;
}

impl<T: 'static, Next: Protocol> Protocol for ReceivesMany<T, Next> {
    type Dual = SendsMany<T, Next::Dual>;
}

impl Protocol for End {
    type Dual = Self;
}

impl<P: Protocol> ActorRef<Channel<P>> {
    /// Opens a session with an actor that follows the protocol `P`.
    ///
    /// # Errors
    /// Fails if the actor's mailbox is closed.
    pub async fn open(&self) -> Result<Channel<P::Dual>, SessionError> {
        let (theirs, ours) = Channel::pair();
        self.send(theirs).await.map(|()| ours).map_err(|_| SessionError::Closed)
    }
}

impl<P: Protocol> Channel<P> {
    /// Creates both ends of a session.
    pub fn pair() -> (Self, Channel<P::Dual>) {
        let [ours, theirs] = [(); 2].map(|()| mpsc::channel(SESSION_MESSAGES_MAX));
        let other = Channel::over(Queues { outgoing: ours.0, incoming: theirs.1 });
        (Self::over(Queues { outgoing: theirs.0, incoming: ours.1 }), other)
    }
}

impl<P, Via: Transport> Channel<P, Via> {
    /// Starts a session on a connection whose other end follows the dual of `P`.
    pub fn over(transport: Via) -> Self {
        Self { transport, protocol: PhantomData }
    }

    async fn write<Next>(
        mut self,
        message: &(impl Serialize + Sync),
    ) -> Result<Channel<Next, Via>, Via::Error> {
        self.transport.write(message).await?;
        Ok(Channel::over(self.transport))
    }
}

impl<T: Serialize + Sync, Next, Via: Transport> Channel<Sends<T, Next>, Via> {
    /// Sends the message of this step.
    ///
    /// # Errors
    /// Fails if the session is closed.
    pub async fn send(self, message: &T) -> Result<Channel<Next, Via>, Via::Error> {
        self.write(message).await
    }
}

impl<T: DeserializeOwned + Send, Next, Via: Transport> Channel<Receives<T, Next>, Via> {
    /// Waits for the message of this step.
    ///
    /// # Errors
    /// Fails if the session is closed, or if the message has another type.
    pub async fn receive(mut self) -> Result<(T, Channel<Next, Via>), Via::Error> {
        Ok((self.transport.read().await?, Channel::over(self.transport)))
    }
}

impl<T: Serialize + Sync, Next, Via: Transport> Channel<SendsMany<T, Next>, Via> {
    /// Sends one of the messages of this step.
    ///
    /// # Errors
    /// Fails if the session is closed.
    pub async fn send(self, message: &T) -> Result<Self, Via::Error> {
        self.write(&std::slice::from_ref(message)).await
    }

    /// Waits for the other party to close the session, and returns the reason. Drop the call to send the next message.
    pub async fn closed(&mut self) -> Via::Error {
        self.transport.closed().await
    }

    /// Ends this step.
    ///
    /// # Errors
    /// Fails if the session is closed.
    pub async fn finish(self) -> Result<Channel<Next, Via>, Via::Error> {
        self.write(&[(); 0]).await
    }
}

impl<T: DeserializeOwned + Send, Next, Via: Transport> Channel<ReceivesMany<T, Next>, Via> {
    /// Waits for the next message of this step, or for its end.
    ///
    /// # Errors
    /// Fails if the session is closed, or if the message has another type.
    pub async fn receive(mut self) -> Result<Repetition<T, Next, Via>, Via::Error> {
        // Unlike an `Option`, a list distinguishes the end from a message that is null.
        Ok(match self.transport.read::<Vec<T>>().await?.pop() {
            Some(message) => Repetition::Message(message, self),
            None => Repetition::Finished(Channel::over(self.transport)),
        })
    }
}

impl<Left, Right, Via: Transport> Channel<Chooses<Left, Right>, Via> {
    /// Selects the first branch.
    ///
    /// # Errors
    /// Fails if the session is closed.
    pub async fn left(self) -> Result<Channel<Left, Via>, Via::Error> {
        self.write(&false).await
    }

    /// Selects the second branch.
    ///
    /// # Errors
    /// Fails if the session is closed.
    pub async fn right(self) -> Result<Channel<Right, Via>, Via::Error> {
        self.write(&true).await
    }
}

impl<Left, Right, Via: Transport> Channel<Offers<Left, Right>, Via> {
    /// Waits for the selection of the other party.
    ///
    /// # Errors
    /// Fails if the session is closed, or if the message is not a selection.
    pub async fn offer(mut self) -> Result<Branch<Left, Right, Via>, Via::Error> {
        Ok(if self.transport.read().await? {
            Branch::Right(Channel::over(self.transport))
        } else {
            Branch::Left(Channel::over(self.transport))
        })
    }
}

impl<Via> Channel<End, Via> {
    /// Ends the session. Messages that have been sent are still delivered.
    pub fn close(self) {
        drop(self);
    }

    /// Ends the session, and returns its transport for another one.
    pub fn into_transport(self) -> Via {
        self.transport
    }
}

impl Transport for Queues {
    type Error = SessionError;

    async fn write<T: Serialize + Sync>(&mut self, message: &T) -> Result<(), SessionError> {
        let value = serde_json::to_value(message).map_err(SessionError::Invalid)?;
        self.outgoing.send(value).await.map_err(|_| SessionError::Closed)
    }

    async fn read<T: DeserializeOwned + Send>(&mut self) -> Result<T, SessionError> {
        let value = self.incoming.recv().await.ok_or(SessionError::Closed)?;
        serde_json::from_value(value).map_err(SessionError::Invalid)
    }

    async fn closed(&mut self) -> SessionError {
        self.outgoing.closed().await;
        SessionError::Closed
    }
}

impl<Via: Transport> Transport for &mut Via {
    type Error = Via::Error;

    async fn write<T: Serialize + Sync>(&mut self, message: &T) -> Result<(), Via::Error> {
        Via::write(self, message).await
    }

    async fn read<T: DeserializeOwned + Send>(&mut self) -> Result<T, Via::Error> {
        Via::read(self).await
    }

    async fn closed(&mut self) -> Via::Error {
        Via::closed(self).await
    }
}
