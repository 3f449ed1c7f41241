//! Runs [gossip](pyralog_replication::gossip) over the links between nodes, and measures the load that it spreads.

use std::rc::Rc;

use pyralog_replication::gossip::{Gossip, NodeLoad, TICKS_PER_PERIOD};
use pyralog_replication::ids::NodeId;
use pyralog_runtime::{file, rng, spawn, time};
use pyralog_wire::message::{self, GossipReceived, NodeStats, ShardStats};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::Controller;

/// The number of `cluster.silence` periods between two measurements of the load. Each measurement wakes every core.
const PERIODS_PER_SAMPLE: u32 = 5;

/// Creates the gossip state of this process.
pub(super) fn new(node: NodeId) -> Gossip {
    let started_us = u64::try_from(time::unix_us()).unwrap_or_default();
    Gossip::new(node, started_us, rng::stream("gossip"))
}

impl Controller {
    /// Probes one member per `cluster.silence`.
    pub(super) async fn drive_gossip(self: Rc<Self>) {
        let tick = self.core.config.silence / TICKS_PER_PERIOD;
        loop {
            let packets = self.gossip.borrow_mut().tick(self.peers());
            self.send_gossip(packets);
            time::sleep(tick).await;
        }
    }

    pub(super) fn receive_gossip(&self, packet: &[u8]) -> Result<GossipReceived, ErrorReply> {
        let received = self.gossip.borrow_mut().receive(packet);
        let invalid = |error| ErrorReply::new(ErrorCode::InvalidRequest, format!("{error}"));
        self.send_gossip(received.map_err(invalid)?);
        Ok(GossipReceived {})
    }

    fn send_gossip(&self, packets: Vec<(NodeId, Vec<u8>)>) {
        for (to, packet) in packets {
            let links = self.links.clone();
            let limit = self.core.config.silence;
            let sending = async move {
                let call = links.call(to, message::Gossip { packet }.into(), Vec::new());
                time::timeout(limit, Box::pin(call)).await.ok(); // Gossip tolerates lost packets.
            };
            spawn(sending).detach(); // Ends with the response or the timeout.
        }
    }

    /// Measures the load of this node periodically. This has its own task, so that a stalled disk delays no probe.
    pub(super) async fn sample_load(self: Rc<Self>) {
        let mut before = (0, 0, 0);
        loop {
            if let Ok(NodeStats { shards: cores, uptime_ms, .. }) = self.server.stats().await {
                let sum = |of: fn(&ShardStats) -> u64| cores.iter().map(of).sum::<u64>();
                let records = sum(|it| it.appended_records);
                let bytes = sum(|it| it.appended_bytes);
                let elapsed_ms = uptime_ms - before.0;
                let rate = |added: u64| added.saturating_mul(1000) / elapsed_ms.max(1);
                let led = self.directory().count_leaders().remove(&self.host.node);
                let load = NodeLoad {
                    partitions_led: led.unwrap_or_default() as u64,
                    connections: sum(|it| it.connections.into()),
                    disk_free_bytes: self.disk_free_bytes().await.unwrap_or_default(),
                    records_per_second: rate(records.saturating_sub(before.1)),
                    bytes_per_second: rate(bytes.saturating_sub(before.2)),
                };
                self.gossip.borrow_mut().report(load);
                before = (uptime_ms, records, bytes);
            }
            time::sleep(self.core.config.silence * PERIODS_PER_SAMPLE).await;
        }
    }

    async fn disk_free_bytes(&self) -> Option<u64> {
        // The disk probe reports a failing disk.
        file::free_space(&self.core.settings.data).await.ok()
    }
}
