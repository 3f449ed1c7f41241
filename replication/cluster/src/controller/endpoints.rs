//! Collects the [endpoints](crate::endpoints) of the members, and publishes them to all cores.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join_all, select};
use pyralog_links::Health;
use pyralog_replication::ids::NodeId;
use pyralog_runtime::time;
use pyralog_wire::Response;
use pyralog_wire::message::{DescribeEndpoints, NodeEndpoints};

use super::Controller;
use crate::endpoints::{Endpoints, MemberEndpoints};
use crate::message::CoreRequest;

/// The timeout of a request for addresses. It is also the maximum delay before a health change is published.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The backoff before a failed request is repeated.
const RETRY: Duration = Duration::from_millis(250);

impl Controller {
    /// Keeps the [`Endpoints`] of all cores up to date.
    pub(super) async fn track_endpoints(self: Rc<Self>) {
        let own = self.server.addresses().endpoints;
        // Maps each node to its published addresses and to the incarnation that published them.
        let mut known = BTreeMap::from([(self.host.node, (self.directory().incarnation, own))]);
        loop {
            let changed = select(self.changed.listen(), self.links.health_changed());
            let members: Vec<NodeId> =
                self.directory().members().by_slot().iter().map(|it| it.0).collect();
            let view = members.iter().map(|node| {
                let addresses = known.get(node).map_or_default(|it| it.1.clone());
                let mut member =
                    MemberEndpoints { addresses, health: self.health(*node), lost_at: None };
                if !member.is_alive() {
                    let before = self.directory().endpoints.borrow();
                    member.lost_at =
                        before.get(node).and_then(|it| it.lost_at).or(Some(time::now()));
                }
                (*node, member)
            });
            self.publish_endpoints(view.collect());
            let outdated = members.iter().filter_map(|node| match self.health(*node) {
                Health::Alive { life } if known.get(node).is_none_or(|it| it.0 != life) => {
                    Some((*node, life))
                }
                _ => None,
            });
            let outdated: Vec<_> = outdated.collect();
            if outdated.is_empty() {
                changed.await;
                continue;
            }
            let retry_at = time::now() + RETRY;
            let responses = join_all(outdated.iter().map(|it| self.request_endpoints(it.0))).await;
            if responses.iter().all(Option::is_none) {
                time::timeout_at(retry_at, changed).await.ok(); // On timeout, retry the failed requests.
            }
            for ((node, life), addresses) in outdated.into_iter().zip(responses) {
                known.extend(addresses.map(|addresses| (node, (life, addresses))));
            }
        }
    }

    /// Responds to [`Self::request_endpoints`] of another node.
    pub(super) fn describe_endpoints(&self, request: DescribeEndpoints) -> NodeEndpoints {
        self.clocks.borrow_mut().observe(self.host.node, request.disk_clock);
        self.witnesses.borrow_mut().insert(NodeId::new(request.from));
        self.server.addresses().endpoints
    }

    async fn request_endpoints(&self, node: NodeId) -> Option<NodeEndpoints> {
        let from = self.host.node.get();
        let disk_clock = self.clocks.borrow().seen(node);
        let call = self.links.call(node, DescribeEndpoints { from, disk_clock }.into(), Vec::new());
        match time::timeout(TIMEOUT, call).await.ok()?.map(|reply| reply.response) {
            Ok(Response::DescribeEndpoints(addresses)) => Some(addresses),
            _ => None,
        }
    }

    fn publish_endpoints(&self, endpoints: Endpoints) {
        if *self.directory().endpoints.borrow() != endpoints {
            self.core.broadcast(&CoreRequest::Endpoints(endpoints.clone()));
            self.core.set_endpoints(endpoints);
        }
    }
}
