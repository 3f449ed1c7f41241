//! The client as a transport for [`pyralog_state`]. The query program uses it; it is not part of the stable API.

use std::sync::Arc;

use pyralog_formats::batch::{Batch, Session, restamp};
use pyralog_formats::ids::{LogId, PartitionId, Timestamp};
use pyralog_state::{Transport, TransportError};
use pyralog_wire::{ErrorCode, ErrorReply, Request, Response};

use crate::requests::RoutedLog;
use crate::window::session_id;
use crate::{Client, ClientError};

/// A log that stores state. Requests are retried across failovers for twice the client's `request_timeout`.
#[derive(Debug)]
pub struct StateLog(Client, RoutedLog);

impl StateLog {
    /// Looks up a log.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`], or with a connection, timeout or server error.
    pub async fn open(client: &Client, log: &str) -> Result<Self, ClientError> {
        Ok(Self(client.clone(), client.route(log).await?))
    }
}

impl Transport for StateLog {
    type Error = ClientError;

    fn log(&self) -> LogId {
        self.1.route.id
    }

    async fn now(&self) -> Result<Timestamp, ClientError> {
        Ok(self.0.now())
    }

    async fn call(
        &self,
        request: Request,
        mut payload: Vec<u8>,
    ) -> Result<(Response, Vec<u8>), ClientError> {
        let (client, mut log) = (&self.0, self.1.clone());
        // Give an unconditional append a producer session. Without one, a delayed first attempt could be applied after
        // its retry.
        let needs_session = matches!(request, Request::Append(_))
            && Batch::parse(&payload).is_ok_and(|it| it.header().session.is_none());
        if needs_session {
            let session =
                Session { id: session_id(&mut client.rng()), epoch: 0, first_sequence: 0 };
            restamp(&mut payload, session).expect("the batch was just parsed");
        }
        let payload = (!payload.is_empty()).then(|| Arc::new(payload));
        // An attempt that reaches an unresponsive leader uses up a whole request timeout, so allow time for a second
        // attempt.
        let after = 2 * client.config().request_timeout;
        let sent = client.call_owner((&mut log, PartitionId::ZERO), request, payload, after).await;
        let (mut response, payload) = sent.result?;
        if let Response::Append(appended) = &mut response {
            // The producer session was added here, so a duplicate is only this call's retry. Clear the flag, or the
            // caller would mistake the batch for another writer's.
            appended.duplicate &= !needs_session;
        }
        Ok((response, payload.to_vec()))
    }
}

impl TransportError for ClientError {
    fn from_reply(reply: ErrorReply) -> Self {
        Self::Server(reply)
    }

    fn code(&self) -> Option<ErrorCode> {
        self.code()
    }
}
