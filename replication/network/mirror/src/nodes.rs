//! Confirms that every core of the old home knows about a fence.
//!
//! Partitions elect their leaders without the catalog's Raft group. A replica whose catalog is stale could therefore become a
//! leader after a promotion, and accept writes.

use pyralog_client::{ClusterNode, ErrorCode, LogProperty, Security};
use pyralog_network_program::cluster::connect;
use pyralog_network_program::{Failure, Status};
use tokio::time::{sleep, timeout};

use crate::site::{At as _, FENCE_TIMEOUT, POLL_INTERVAL, Site};

/// The nodes that must confirm a fence. A standalone server has none, because it leads all of its partitions.
pub(crate) struct Nodes {
    members: Vec<ClusterNode>,
    security: Security,
    label: &'static str,
}

impl Nodes {
    /// Lists the members of a cluster, except for those with these ids.
    pub(crate) async fn of(
        site: &Site,
        security: Security,
        ignored: &[u64],
    ) -> Result<Self, Failure> {
        let members = match site.client.describe_cluster().await {
            Err(error) if error.code() == Some(ErrorCode::NotClustered) => Vec::new(),
            described => described.at(site)?.members,
        };
        let nodes = members.into_iter().map(|it| it.node).filter(|it| !ignored.contains(&it.node));
        Ok(Self { members: nodes.collect(), security, label: site.label })
    }

    /// Waits until all cores report that these logs are mirrors. Without logs, this only checks that the cores respond.
    pub(crate) async fn confirm(&self, logs: &[String]) -> Result<(), Failure> {
        for node in &self.members {
            let late = |_| Err(Failure::new(Status::Unavailable, "it has not applied the fence"));
            let confirmed = timeout(FENCE_TIMEOUT, Box::pin(self.confirm_node(node, logs))).await;
            confirmed.unwrap_or_else(late).map_err(|failure| {
                let hint = format!(
                    "start the node, or make sure that it is stopped and pass --ignore-node {}",
                    node.node
                );
                failure.with_context(&format!("node {}", node.name)).hint(hint)
            })?;
        }
        Ok(())
    }

    async fn confirm_node(&self, node: &ClusterNode, logs: &[String]) -> Result<(), Failure> {
        for address in node.core_addresses() {
            let site = Site {
                client: connect(&[address], self.security.clone()).await?,
                label: self.label,
            };
            for log in logs {
                let is_fence = |it: &LogProperty| it.name == LogProperty::MIRROR;
                while !site.client.log_properties(log).await.at(&site)?.iter().any(is_fence) {
                    sleep(POLL_INTERVAL).await;
                }
            }
            // A client that loses its node turns to another one.
            if site.client.stats().await.at(&site)?.node != node.node {
                return Err(Failure::new(
                    Status::Unavailable,
                    "another node has responded in its place",
                ));
            }
        }
        Ok(())
    }
}
