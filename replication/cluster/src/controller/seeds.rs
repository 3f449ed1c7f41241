//! Finds members at new addresses by probing the addresses in the setting `cluster.seeds`.
//!
//! A node whose address changes reports the new address to the leader. If a majority of nodes changes address at once,
//! there is no leader to report to, so the nodes need seed addresses to find each other. Seeds need no node names,
//! because a member is recognized by its key.

use std::collections::BTreeMap;
use std::rc::Rc;

use futures_util::future::join_all;
use pyralog_links::{Health, NodeAddress, identify};
use pyralog_runtime::time;

use super::Controller;

impl Controller {
    /// Probes the seed addresses while any member is unreachable.
    pub(super) async fn search_seeds(self: Rc<Self>) {
        let config = &self.core.config;
        if config.seeds.is_empty() {
            return;
        }
        let is_alive = |node| matches!(self.health(node), Health::Alive { .. });
        loop {
            time::sleep(config.silence).await;
            let missing: Vec<NodeAddress> =
                self.addresses().into_iter().filter(|it| !is_alive(it.node)).collect();
            if missing.is_empty() {
                continue;
            }
            let searches = config
                .seeds
                .iter()
                .map(|seed| identify(self.links.identity(), seed, config.silence));
            let mut found: BTreeMap<_, _> =
                join_all(searches).await.into_iter().flatten().collect();
            let mut moved = self.moved.borrow().clone();
            for NodeAddress { node, address: before, key } in missing {
                // Without an entry in `moved`, the address that the cluster has committed applies again.
                moved.remove(&node);
                if let Some(address) = found.remove(&key.0) {
                    if address != before {
                        tracing::info!(%node, address, "found a member at a seed address");
                    }
                    moved.insert(node, address);
                }
            }
            if self.moved.replace(moved.clone()) != moved {
                self.broadcast_member_addresses();
            }
        }
    }
}
