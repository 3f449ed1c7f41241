//! Actors on Tokio: mailboxes, links, monitors and supervision trees.
//!
//! An [`Actor`] is a future with a name and a parent. A panic ends only that actor and its descendants. A [`Supervisor`] restarts
//! its children by the rules of Erlang/OTP. Any actor can also [spawn](Actor::spawn) temporary children, which are never restarted.
//! A [`Flock`] connects the actors of several processes.
//!
//! ```
//! use std::time::Duration;
//! use pyralog_actors::{AskError, ChildSpec, Reply, Strategy, Supervisor, mailbox};
//!
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! let (divider, requests) = mailbox::<(u32, Reply<u32>)>(16);
//! let child = ChildSpec::task("divider", move || {
//!     let requests = requests.clone();
//!     async move {
//!         while let Some((divisor, reply)) = requests.receive().await {
//!             reply.send(100 / divisor);
//!         }
//!     }
//! });
//! let root = Supervisor::new(Strategy::OneForOne, [child]).start("root", |_event| ());
//!
//! // The first request causes a panic. The restarted actor has the same mailbox.
//! let limit = Duration::from_secs(60);
//! assert_eq!(divider.ask(limit, |reply| (0, reply)).await, Err(AskError::NoReply));
//! assert_eq!(divider.ask(limit, |reply| (4, reply)).await, Ok(25));
//! root.shut_down(limit).await;
//! # }
//! ```
#![forbid(unsafe_code)]

pub mod limits;
pub mod session;

mod actor;
mod exit;
mod flock;
mod lock;
mod mailbox;
mod supervisor;

pub use actor::{Actor, ActorStatus, Event, Monitor, stop_requested};
pub use exit::Exit;
pub use flock::{Flock, Frame};
pub use mailbox::{ActorRef, AskError, Mailbox, Reply, SendError, mailbox};
pub use supervisor::{Backoff, ChildSpec, Intensity, Ready, Restart, Strategy, Supervisor};
