//! Access to the schema registry's log through the [`Service`].

use pyralog_formats::ids::{LogId, Timestamp};
use pyralog_state::Transport;
use pyralog_wire::message::{CreateLog, Metadata};
use pyralog_wire::name::SCHEMAS_LOG;
use pyralog_wire::{ErrorCode, ErrorReply, LogConfig, Request, Response, Service};

use crate::records::{NodeClock, ask};

/// The log of the schema registry. Every node reads it, and any node may write to it.
pub(super) struct SchemasLog<'s>(&'s dyn Service, LogId);

impl<'s> SchemasLog<'s> {
    /// Looks up the log, which does not exist until the first change.
    pub(super) async fn open(service: &'s dyn Service) -> Result<Option<Self>, ErrorReply> {
        let (routes, _) =
            ask!(service, Metadata, Metadata { names: vec![SCHEMAS_LOG.to_owned()] })?;
        Ok(routes.logs.first().map(|log| Self(service, log.id)))
    }

    pub(super) async fn create(service: &dyn Service) -> Result<(), ErrorReply> {
        let create = CreateLog { name: SCHEMAS_LOG.to_owned(), config: LogConfig::default() };
        match ask!(service, CreateLog, create) {
            Err(error) if !error.is(ErrorCode::LogExists) => Err(error),
            _ => Ok(()),
        }
    }
}

impl Transport for SchemasLog<'_> {
    type Error = ErrorReply;

    fn log(&self) -> LogId {
        self.1
    }

    async fn now(&self) -> Result<Timestamp, ErrorReply> {
        Ok(NodeClock::from_service(self.0).await?.now())
    }

    async fn call(
        &self,
        request: Request,
        payload: Vec<u8>,
    ) -> Result<(Response, Vec<u8>), ErrorReply> {
        let reply = self.0.call(request, payload).await?;
        Ok((reply.response, reply.payload.concat()))
    }
}
