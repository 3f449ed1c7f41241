//! The in-process interface to a node. It is for code that runs on its own threads, such as other protocols, gateways
//! and tests.
//!
//! A caller submits a [`Request`] and gets the same result as a client would over a connection. The caller needs no
//! frames and no handshake, and does not need to know which core owns a partition. The server implements [`Service`] by
//! sending messages to its cores, so a call never blocks the calling thread and any async runtime can await the result.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::ErrorReply;
use crate::message::{Login, Request, Response};

/// Executes any request that a client can send to a node. It is used as `Arc<dyn Service>`, and calls may run
/// concurrently.
pub trait Service: Send + Sync + 'static {
    /// Executes `request`. `payload` holds the batches of an append, and is empty otherwise.
    ///
    /// The future resolves to the reply that a client would read from its connection. An append is acknowledged once it
    /// has the requested durability, and a fetch waits up to the requested time for new records. The call fails with
    /// [`ErrorCode::Busy`](crate::ErrorCode::Busy) if the node has reached its limit of external calls or bytes in
    /// flight.
    ///
    /// Dropping the future discards the reply. A fetch is cancelled and releases its resources, whereas an append or
    /// another change may still be executed.
    fn call(&self, request: Request, payload: Vec<u8>) -> PendingReply;

    /// Returns a service whose calls are authorized against the guest's account. The service that the server originally
    /// provides has unlimited rights.
    fn for_guest(&self, guest: Guest) -> Arc<dyn Service>;

    /// Records an action of the guest in the audit log. Use it for actions that the calling thread authorizes or
    /// executes itself. The future resolves when the record is in the log, or after a timeout.
    fn audit(&self, _action: GuestAction) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(std::future::ready(()))
    }
}

/// An administrative change or a denied request, for [`Service::audit`].
#[derive(Clone, Debug)]
pub struct GuestAction {
    /// The name of the request.
    pub request: String,
    /// The object of the change.
    pub what: String,
    /// The reason why the action failed, if it did.
    pub error: Option<ErrorReply>,
}

/// A client on whose behalf a thread makes calls.
#[derive(Clone, Debug)]
pub struct Guest {
    /// The client's protocol, for the audit log.
    pub protocol: &'static str,
    /// The client's network address.
    pub peer: Option<SocketAddr>,
    /// The name in the client's certificate, which the calling thread has verified.
    pub certified: Option<String>,
    /// A name and a password, which take precedence over the certificate.
    pub login: Option<Login>,
}

/// A future that resolves to the result of a [`Service::call`].
pub type PendingReply = Pin<Box<dyn Future<Output = Result<ServiceReply, ErrorReply>> + Send>>;

/// The result of a successful request.
#[derive(Clone, Debug, PartialEq)]
pub struct ServiceReply {
    /// The response, which has the same kind as the request.
    pub response: Response,
    /// The payload as consecutive chunks, for example the batches of a fetch. A chunk may end in the middle of a batch.
    pub payload: Vec<Bytes>,
}
