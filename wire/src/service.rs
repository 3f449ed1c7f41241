//! The way into a node for programs on threads of their own: other protocols, gateways, tests.
//!
//! A caller hands over a [`Request`] and gets what a client would get over a connection, without one: no frames, no handshake,
//! no question which core owns a partition. The server implements [`Service`] by sending messages to its cores, so that a call
//! never blocks the calling thread and any runtime can wait for the answer.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::ErrorReply;
use crate::message::{Login, Request, Response};

/// Everything that a client can ask of a node. Used as `Arc<dyn Service>`; calls may overlap.
pub trait Service: Send + Sync + 'static {
    /// Carries out `request`; `payload` holds the batches of an append and is empty otherwise.
    ///
    /// The future resolves to what a client would read from its connection: an append is acknowledged with the durability that
    /// it asks for, and a fetch waits for new records as long as it says. It fails with
    /// [`ErrorCode::Busy`](crate::ErrorCode::Busy) if as many calls or bytes are under way as the node takes from outside.
    ///
    /// Dropping the future gives up the answer: a fetch ends and frees what it held, whereas an append or another change may
    /// still be carried out.
    fn call(&self, request: Request, payload: Vec<u8>) -> PendingReply;

    /// The same service for somebody else: each call is judged by the guest's account. Calls of the service that a server hands out
    /// are the server's own, and may do everything.
    fn for_guest(&self, guest: Guest) -> Arc<dyn Service>;
}

/// Somebody for whom a thread asks.
#[derive(Clone, Debug)]
pub struct Guest {
    /// The protocol, for the audit log.
    pub protocol: &'static str,
    /// Where the guest is.
    pub peer: Option<SocketAddr>,
    /// The name in a certificate that the thread has verified.
    pub certified: Option<String>,
    /// A name and a password, which count before the certificate.
    pub login: Option<Login>,
}

/// The answer to a [`Service::call`], once it is there.
pub type PendingReply = Pin<Box<dyn Future<Output = Result<ServiceReply, ErrorReply>> + Send>>;

/// What a request has led to.
#[derive(Clone, Debug, PartialEq)]
pub struct ServiceReply {
    /// The response; of the same kind as the request.
    pub response: Response,
    /// Its payload in order, for example the batches of a fetch. A piece may end within a batch.
    pub payload: Vec<Bytes>,
}
