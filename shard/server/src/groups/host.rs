//! Gives the coordinators and the Kafka broker access to this core.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use pyralog_groups::{Host, ResponseFuture};
use pyralog_log::ids::{LogId, Timestamp};
use pyralog_runtime::{rng, time};
use pyralog_wire::Request;
use pyralog_wire::fields::Pieces;
use pyralog_wire::name::COORDINATORS_LOG;

use super::placement::spread_if_due;
use super::term::CoordinatorTerm;
use crate::access::Principal;
use crate::service::local_requests::{submit_request_as, submit_request_for};
use crate::shard::Shard;

/// Submits requests to the Service of this core.
pub(crate) struct LocalHost {
    shard: Rc<Shard>,
    principal: Option<Rc<Principal>>,
    /// Whether requests run with the server's rights, so that `principal` matters only for the audit log.
    is_authorized: bool,
    /// If this host belongs to a coordinator, that coordinator's term. The host may use the home only during
    /// this term.
    term: Option<CoordinatorTerm>,
}

impl LocalHost {
    /// Returns a `LocalHost` with the rights of the client `visitor`, or with the server's own rights if there is no
    /// client.
    pub(crate) fn for_client(shard: &Rc<Shard>, principal: Option<Rc<Principal>>) -> Rc<dyn Host> {
        Rc::new(Self { shard: Rc::clone(shard), principal, is_authorized: false, term: None })
    }

    /// Returns a `LocalHost` with the server's rights, for requests of `principal` that the caller has authorized.
    pub(crate) fn for_authorized_client(
        shard: &Rc<Shard>,
        principal: Option<Rc<Principal>>,
    ) -> Rc<dyn Host> {
        Rc::new(Self { shard: Rc::clone(shard), principal, is_authorized: true, term: None })
    }

    /// Returns a `LocalHost` whose requests to the coordinator's home fail once `term` has ended.
    pub(super) fn for_term(shard: &Rc<Shard>, term: CoordinatorTerm) -> Rc<dyn Host> {
        let shard = Rc::clone(shard);
        Rc::new(Self { shard, principal: None, is_authorized: true, term: Some(term) })
    }
}

impl Host for LocalHost {
    #[expect(
        clippy::async_yields_async,
        reason = "the outer future submits the request, and the inner one awaits the response"
    )]
    fn ask(&self, request: Request, payload: Vec<u8>) -> LocalBoxFuture<'static, ResponseFuture> {
        let (shard, visitor, term) = (Rc::clone(&self.shard), self.principal.clone(), self.term);
        let is_authorized = self.is_authorized;
        Box::pin(async move {
            let asked = match (term, visitor) {
                (Some(term), _) => term.submit_fenced(&shard, request, payload).await,
                (None, Some(client)) if is_authorized => {
                    Ok(submit_request_for(&shard, &client, request, payload).await)
                }
                (None, visitor) => Ok(submit_request_as(&shard, visitor, request, payload).await),
            };
            let answer: ResponseFuture = Box::pin(async move {
                let (response, records) = asked?.await?.into_sendable(&shard.core);
                Ok((response, Pieces(records)))
            });
            answer
        })
    }

    fn random(&self) -> u64 {
        rng::entropy_u64()
    }

    fn now(&self) -> Timestamp {
        self.shard.core.wall()
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'static, ()> {
        Box::pin(time::sleep(duration))
    }

    fn binds_producer_ids(&self) -> bool {
        !self.shard.core.catalog.borrow().accounts().has_no_users()
    }

    fn coordinators_log(&self) -> LocalBoxFuture<'_, Option<(LogId, u32)>> {
        Box::pin(async {
            spread_if_due(&self.shard).await;
            let catalog = self.shard.core.catalog.borrow();
            catalog.by_name(COORDINATORS_LOG).map(|log| (log.id, log.config.partitions))
        })
    }

    fn log_client_error(&self, client: &str, problem: &str) {
        if self.shard.connections.error_log_limiter.is_due(client, time::now()) {
            tracing::info!(client, "rejected a request from a Kafka client: {problem}");
        }
    }
}
