//! Session types: two-party protocols in which a message in the wrong order does not compile.
//!
//! Each step consumes a [`Channel`], and returns one for the rest of the protocol. Rust cannot force a party to finish, so every step
//! can fail with [`SessionError::Closed`]. A remote party is not checked by the compiler, so its messages are checked when they are
//! decoded.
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

use std::fmt;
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

/// Ends the session.
pub struct End;

/// One end of a session, whose remaining steps are `P`. Dropping it closes the session.
#[must_use = "dropping a channel closes the session"]
pub struct Channel<P> {
    pub(crate) outgoing: mpsc::Sender<Value>,
    pub(crate) incoming: mpsc::Receiver<Value>,
    protocol: PhantomData<fn() -> P>,
}

/// The branch that the other party has selected.
pub enum Branch<Left, Right> {
    /// The first branch.
    Left(Channel<Left>),
    /// The second branch.
    Right(Channel<Right>),
}

/// The reason why a session has ended early.
#[derive(Debug)]
#[non_exhaustive]
pub enum SessionError {
    /// The other party has dropped its channel, or cannot be reached.
    Closed,
    /// The other party has not finished in time.
    Timeout,
    /// A message does not have the type of its step.
    Invalid(serde_json::Error),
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
        let other = Channel { outgoing: ours.0, incoming: theirs.1, protocol: PhantomData };
        (Self { outgoing: theirs.0, incoming: ours.1, protocol: PhantomData }, other)
    }
}

impl<P> Channel<P> {
    fn advance<Next>(self) -> Channel<Next> {
        Channel { outgoing: self.outgoing, incoming: self.incoming, protocol: PhantomData }
    }

    async fn write<Next>(self, message: &impl Serialize) -> Result<Channel<Next>, SessionError> {
        let value = serde_json::to_value(message).map_err(SessionError::Invalid)?;
        self.outgoing.send(value).await.map_err(|_| SessionError::Closed)?;
        Ok(self.advance())
    }

    async fn read<T: DeserializeOwned>(&mut self) -> Result<T, SessionError> {
        let value = self.incoming.recv().await.ok_or(SessionError::Closed)?;
        serde_json::from_value(value).map_err(SessionError::Invalid)
    }
}

impl<T: Serialize, Next> Channel<Sends<T, Next>> {
    /// Sends the message of this step.
    ///
    /// # Errors
    /// Fails if the session is closed.
    pub async fn send(self, message: &T) -> Result<Channel<Next>, SessionError> {
        self.write(message).await
    }
}

impl<T: DeserializeOwned, Next> Channel<Receives<T, Next>> {
    /// Waits for the message of this step.
    ///
    /// # Errors
    /// Fails if the session is closed, or if the message has another type.
    pub async fn receive(mut self) -> Result<(T, Channel<Next>), SessionError> {
        Ok((self.read().await?, self.advance()))
    }
}

impl<Left, Right> Channel<Chooses<Left, Right>> {
    /// Selects the first branch.
    ///
    /// # Errors
    /// Fails if the session is closed.
    pub async fn left(self) -> Result<Channel<Left>, SessionError> {
        self.write(&false).await
    }

    /// Selects the second branch.
    ///
    /// # Errors
    /// Fails if the session is closed.
    pub async fn right(self) -> Result<Channel<Right>, SessionError> {
        self.write(&true).await
    }
}

impl<Left, Right> Channel<Offers<Left, Right>> {
    /// Waits for the selection of the other party.
    ///
    /// # Errors
    /// Fails if the session is closed, or if the message is not a selection.
    pub async fn offer(mut self) -> Result<Branch<Left, Right>, SessionError> {
        let is_right: bool = self.read().await?;
        Ok(if is_right { Branch::Right(self.advance()) } else { Branch::Left(self.advance()) })
    }
}

impl Channel<End> {
    /// Ends the session. Messages that have been sent are still delivered.
    pub fn close(self) {
        drop(self);
    }
}

impl fmt::Display for SessionError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => formatter.write_str("the session was closed"),
            Self::Timeout => formatter.write_str("the session timed out"),
            Self::Invalid(error) => write!(formatter, "invalid message: {error}"),
        }
    }
}

impl std::error::Error for SessionError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Invalid(error) => Some(error),
            Self::Closed | Self::Timeout => None,
        }
    }
}
