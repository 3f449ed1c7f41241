//! Runs [gossip](pyralog_replication::gossip) over the links between nodes, and measures the load that it spreads.

use std::rc::Rc;

use pyralog_replication::gossip::{Gossip, NodeLoad, TICKS_PER_PERIOD};
use pyralog_replication::ids::NodeId;
use pyralog_runtime::{file, rng, spawn, time};
use pyralog_wire::message::{self, GossipReceived, ShardStats};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::Cluster;
use crate::shard::Shard;
use crate::shard::message::{ShardRequest, ShardResponse};

/// The number of `cluster.silence` periods between two measurements of the load. Each measurement wakes every core.
const PERIODS_PER_SAMPLE: u32 = 5;

/// Creates the gossip state of this process.
pub(super) fn new(shard: &Shard) -> Gossip {
    let started_us = u64::try_from(time::unix_us()).unwrap_or_default();
    Gossip::new(shard.directory().local_node, started_us, rng::stream("gossip"))
}

impl Cluster {
    /// Probes one member per `cluster.silence`.
    pub(super) async fn drive_gossip(self: Rc<Self>) {
        let tick = self.shard.config.cluster.silence / TICKS_PER_PERIOD;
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
            let (links, limit) = (self.links.clone(), self.shard.config.cluster.silence);
            let sending = async move {
                let call = links.call(to, message::Gossip { packet }.into(), Vec::new());
                time::timeout(limit, Box::pin(call)).await.ok(); // Gossip tolerates lost packets.
            };
            spawn(sending).detach(); // Ends with the response or the timeout.
        }
    }

    /// Measures the load of this node periodically. This has its own task, so that a stalled disk delays no probe.
    pub(super) async fn sample_load(self: Rc<Self>) {
        let mut before = (self.shard.started, 0, 0);
        loop {
            let cores = self.shard.call_all_shards(ShardRequest::Stats, |answer| match answer {
                ShardResponse::Stats(stats) => Some(stats),
                _ => None,
            });
            if let Ok(cores) = cores.await {
                let sum = |of: fn(&ShardStats) -> u64| cores.iter().map(of).sum::<u64>();
                let (records, bytes) = (sum(|it| it.appended_records), sum(|it| it.appended_bytes));
                let now = time::now();
                let elapsed_ms = u64::try_from(now.since(before.0).as_millis()).unwrap_or(u64::MAX);
                let rate = |added: u64| added.saturating_mul(1000) / elapsed_ms.max(1);
                let led = self.shard.directory().count_leaders().remove(&self.host.node);
                let load = NodeLoad {
                    partitions_led: led.unwrap_or_default() as u64,
                    connections: sum(|it| it.connections.into()),
                    disk_free_bytes: self.disk_free_bytes().await.unwrap_or_default(),
                    records_per_second: rate(records.saturating_sub(before.1)),
                    bytes_per_second: rate(bytes.saturating_sub(before.2)),
                };
                self.gossip.borrow_mut().report(load);
                before = (now, records, bytes);
            }
            time::sleep(self.shard.config.cluster.silence * PERIODS_PER_SAMPLE).await;
        }
    }

    async fn disk_free_bytes(&self) -> Option<u64> {
        // The disk probe reports a failing disk.
        file::free_space(self.shard.config.data.path()?).await.ok()
    }
}
