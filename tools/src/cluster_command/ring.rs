//! The part of `pyralog cluster status` that shows the five Shen Ring patterns.

use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientConfig, ClusterDescription, GossipState, LeaseInfo, RingDescription, RingMember,
};
use pyralog_formats::quantity::bytes_human;
use pyralog_text::exit::Failure;
use serde_json::{Map, Value, json};

use super::name_of;
use crate::connect::Connected;
use crate::id_command::unix_ms;
use crate::output::{Output, TextStyle};

/// The time limit for listing the leases. Only that request needs other nodes, and the status matters most when they
/// are down.
const LEASES_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of the five patterns.
pub(super) struct RingStatus<'a> {
    cluster: &'a ClusterDescription,
    ring: RingDescription,
    /// The held leases, or `None` if their coordinator did not respond.
    leases: Option<Vec<LeaseInfo>>,
}

impl<'a> RingStatus<'a> {
    /// Requests the state. Returns `None` if the request fails.
    pub(super) fn fetch(connected: &Connected, cluster: &'a ClusterDescription) -> Option<Self> {
        let ring = connected.client.describe_ring().ok()?;
        // Listing the leases would create their log, and a status command must change nothing.
        let leases = if ring.has_lease_log { list_leases(connected) } else { Some(Vec::new()) };
        Some(Self { cluster, ring, leases })
    }

    pub(super) fn json(&self) -> Value {
        let Self { ring, leases, .. } = self;
        let placed = |it: &RingMember| json!({ "node": it.node, "replicas": it.replicas });
        let gossiped = |it: &RingMember| {
            let load = it.load.iter().map(|gauge| (gauge.name.clone(), gauge.value.into()));
            let load: Map<String, Value> = load.collect();
            json!({ "node": it.node, "liveness": liveness(it), "load": load })
        };
        let id_leases = ring.members.iter().filter_map(|it| {
            Some(json!({ "node": it.node, "until_unix_ms": it.id_lease_unix_ms? }))
        });
        json!({
            "ankh": { "nodes": self.storage_nodes().map(placed).collect::<Value>() },
            "sundial": { "nodes": ring.members.iter().map(gossiped).collect::<Value>() },
            "cartouche": {
                "held": leases.as_ref().map(Vec::len),
                "waiters": leases.as_deref().map(waiters),
                "id_leases": id_leases.collect::<Value>(),
            },
            "ouroboros": { "logs": ring.chain_logs },
            "shen": { "logs": ring.logs, "partitions": ring.partitions },
        })
    }

    pub(super) fn print(&self, output: Output) -> Result<(), Failure> {
        let ring = &self.ring;
        let logs = format!("{}, {}", count(ring.logs, "log"), count(ring.partitions, "partition"));
        let lines = [
            ("Ankh     ", "placement", self.placement()),
            ("Sundial  ", "gossip", self.gossip()),
            ("Cartouche", "leases", self.leases()),
            ("Ouroboros", "chains", count(ring.chain_logs, "log")),
            ("Shen     ", "logs", logs),
        ];
        output.line("")?;
        for (pattern, meaning, text) in lines {
            let pattern = output.paint(TextStyle::Strong, pattern);
            output.line(&format!("{pattern}  {meaning:9}  {text}"))?;
        }
        output.line("")?;
        let rows: Vec<_> = ring.members.iter().map(|member| self.row(member)).collect();
        let header = ["NODE", "GOSSIP", "REPLICAS", "LEADS", "RECORDS/S", "BYTES/S", "DISK FREE"];
        output.table_without(&["BYTES/S"], &header, &rows)
    }

    fn storage_nodes(&self) -> impl Iterator<Item = &RingMember> {
        self.ring.members.iter().filter(|it| it.id_lease_unix_ms.is_none())
    }

    fn placement(&self) -> String {
        let replicas = || self.storage_nodes().map(|it| it.replicas);
        format!(
            "{} on {}, {} to {} per node",
            count(replicas().sum(), "replica"),
            count(replicas().count() as u64, "storage node"),
            replicas().min().unwrap_or_default(),
            replicas().max().unwrap_or_default(),
        )
    }

    fn gossip(&self) -> String {
        let members = &self.ring.members;
        let alive = members.iter().filter(|it| it.gossip == GossipState::Alive).count();
        format!("{alive} of {} alive", count(members.len() as u64, "node"))
    }

    fn leases(&self) -> String {
        let held = match &self.leases {
            Some(leases) => format!("{} held, {} waiting", leases.len(), waiters(leases)),
            None => "unknown, because the coordinator does not respond".to_owned(),
        };
        let ends = self.ring.members.iter().filter_map(|it| it.id_lease_unix_ms);
        match ends.filter(|until| *until > 0).min() {
            Some(until) => format!("{held}; id slots until {}", unix_ms(until)),
            None => held,
        }
    }

    fn row(&self, member: &RingMember) -> Vec<String> {
        let gauge = |name: &str, format: fn(u64) -> String| {
            let found = member.load.iter().find(|gauge| gauge.name == name);
            found.map_or_else(|| "-".to_owned(), |gauge| format(gauge.value))
        };
        vec![
            name_of(self.cluster, member.node),
            liveness(member).to_owned(),
            member.replicas.to_string(),
            gauge("partitions_led", |value| value.to_string()),
            gauge("records_per_second", |value| value.to_string()),
            gauge("bytes_per_second", bytes_human),
            gauge("disk_free_bytes", bytes_human),
        ]
    }
}

fn list_leases(connected: &Connected) -> Option<Vec<LeaseInfo>> {
    let (connect_timeout, request_timeout) = (LEASES_TIMEOUT, LEASES_TIMEOUT);
    let config = ClientConfig { connect_timeout, request_timeout, ..connected.config.clone() };
    let client =
        Client::connect_with(connected.servers.clone(), config, connected.security.clone());
    client.ok()?.list_leases("").ok()
}

fn waiters(leases: &[LeaseInfo]) -> u64 {
    leases.iter().map(|lease| u64::from(lease.waiters)).sum()
}

const fn liveness(member: &RingMember) -> &'static str {
    match member.gossip {
        GossipState::Off => "off",
        GossipState::Alive => "alive",
        GossipState::Suspect => "suspect",
        GossipState::Down => "down",
    }
}

fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
