//! The sending side of a query stream or a subscription, which waits for the client's credit.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::ws::Message;
use pyralog_actors::ActorRef;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, mpsc, watch};

use super::fault::Fault;
use super::{Outcome, send};
use crate::limits::PARTS_DEFAULT;

/// The sending side of a query stream or a subscription.
pub(super) struct StreamSender {
    pub(super) outgoing: ActorRef<Message>,
    /// Passes the outcome of the request that has opened the stream to the task that responds to it.
    pub(super) outcome: mpsc::Sender<Outcome>,
    /// Closes once the response has been sent. No message of the stream may precede it.
    pub(super) responded: watch::Receiver<()>,
    pub(super) number: u64,
    pub(super) credit: Arc<Semaphore>,
}

impl StreamSender {
    /// Responds to the request, and grants the initial credit.
    pub(super) async fn begin(&self, credit: Option<usize>, result: Value) {
        add_credit(&self.credit, credit.unwrap_or(PARTS_DEFAULT));
        self.outcome.send(Ok(result.to_string())).await.ok(); // It fails only if the connection has closed.
        self.responded.clone().changed().await.ok(); // The error is the signal.
    }

    /// Sends a notification once there is credit for it.
    pub(super) async fn send(&self, method: &str, params: &str) {
        self.take_credit().await;
        let text = format!("{{\"jsonrpc\":\"2.0\",\"method\":\"{method}\",\"params\":{params}}}");
        send(&self.outgoing, text).await;
    }

    /// Sends a binary message with the stream id and `bytes` once there is credit for it.
    pub(super) async fn send_bytes(&self, bytes: &[u8]) {
        self.take_credit().await;
        let message = Message::Binary([&self.number.to_le_bytes(), bytes].concat().into());
        self.outgoing.send(message).await.ok(); // It fails only if the connection has closed.
    }

    /// Sends `stream.end`, with the error if the stream has failed.
    pub(super) async fn end(&self, fault: Option<Fault>) -> Result<(), Fault> {
        self.end_with(fault, BTreeSet::new()).await
    }

    pub(super) async fn end_with(
        &self,
        fault: Option<Fault>,
        warnings: BTreeSet<String>,
    ) -> Result<(), Fault> {
        send(&self.outgoing, stream_end(self.number, fault, &warnings)).await;
        Ok(())
    }

    async fn take_credit(&self) {
        self.credit.acquire().await.expect("it is never closed").forget();
    }
}

/// Returns the notification `stream.end`.
pub(super) fn stream_end(number: u64, fault: Option<Fault>, warnings: &BTreeSet<String>) -> String {
    let mut params = json!({ "streamId": number });
    if let Some(fault) = fault {
        params["error"] = fault.json();
    }
    if !warnings.is_empty() {
        params["warnings"] = json!(warnings);
    }
    json!({ "jsonrpc": "2.0", "method": "stream.end", "params": params }).to_string()
}

/// Adds credit to a stream. The cap leaves room for a grant that another task makes at the same time.
pub(super) fn add_credit(available: &Semaphore, credit: usize) {
    let room = (Semaphore::MAX_PERMITS / 2).saturating_sub(available.available_permits());
    available.add_permits(credit.min(room));
}
