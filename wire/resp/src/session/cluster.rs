//! The `CLUSTER` command. It lets Redis Cluster clients send commands directly to the leader of a key's partition, and
//! find other nodes when a node fails.
//!
//! Every node accepts every command and forwards it if necessary. So there are no redirections, and an outdated slot
//! map only costs an extra hop.

use std::fmt::Write as _;

use pyralog_kv::arguments::{Args, CommandError, lower, refuse};
use pyralog_kv::commands::CommandResult;
use pyralog_kv::reply::ReplyWriter;
use pyralog_wire::resp::{SLOTS, slot};

use super::RedisConnection;

/// The servers of a key-value space, presented as the nodes of a Redis Cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// One node per server, or one per core if each core has its own port.
    pub nodes: Vec<RedisNode>,
    /// The index of the node that the client is connected to.
    pub myself: usize,
    /// For each partition, the indexes in `nodes` of its master, which is alive, and of the master's replicas. Two lists
    /// are either equal or disjoint, and a failover changes only their order.
    pub partitions: Vec<Vec<usize>>,
}

/// A node of a [`Topology`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisNode {
    /// The id of the node's server.
    pub server: u64,
    /// The node's core, or 0 if the cores share a port.
    pub core: usize,
    /// The IP address or DNS name at which clients reach the node.
    pub host: String,
    /// The port at which clients reach the node.
    pub port: u16,
    /// Whether the node is responsive.
    pub is_alive: bool,
}

impl RedisNode {
    fn id(&self) -> String {
        format!("{:016x}{:024x}", self.server, self.core)
    }
}

impl Topology {
    /// Returns the first and the last slot of each partition, with its replicas.
    fn ranges(&self) -> impl Iterator<Item = ([u32; 2], &[usize])> {
        let count = u32::try_from(self.partitions.len()).expect("a log has few partitions");
        let first = move |partition: u32| (partition * SLOTS).div_ceil(count);
        (0..)
            .zip(&self.partitions)
            .map(move |(at, nodes)| ([first(at), first(at + 1) - 1], &nodes[..]))
    }

    fn led_by(&self, node: usize) -> impl Iterator<Item = ([u32; 2], &[usize])> {
        self.ranges().filter(move |(_, nodes)| nodes[0] == node)
    }

    /// Returns the master of a node, or `None` if the node is itself a master.
    fn master_of(&self, node: usize) -> Option<usize> {
        self.partitions.iter().find(|nodes| nodes[1..].contains(&node)).map(|nodes| nodes[0])
    }

    fn masters(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|node| self.master_of(*node).is_none())
    }

    fn write_info(&self, out: &mut ReplyWriter) {
        let size = self.masters().filter(|node| self.led_by(*node).next().is_some()).count();
        out.verbatim(&format!(
            "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:0\r\ncluster_known_nodes:{}\r\ncluster_size:{size}\r\ncluster_current_epoch:1\r\ncluster_my_epoch:1\r\n",
            self.nodes.len()
        ));
    }

    fn write_slots(&self, out: &mut ReplyWriter) {
        out.list(self.partitions.len());
        for ([first, last], nodes) in self.ranges() {
            let live: Vec<_> =
                nodes.iter().map(|at| &self.nodes[*at]).filter(|it| it.is_alive).collect();
            out.list(2 + live.len());
            out.integer(first);
            out.integer(last);
            for node in live {
                out.list(3);
                out.bulk(&node.host);
                out.integer(node.port);
                out.bulk(node.id());
            }
        }
    }

    fn write_nodes(&self, out: &mut ReplyWriter) {
        let mut text = String::new();
        for (at, node) in self.nodes.iter().enumerate() {
            let own = if at == self.myself { "myself," } else { "" };
            let (role, master) = self
                .master_of(at)
                .map_or(("master", "-".to_owned()), |it| ("slave", self.nodes[it].id()));
            let (failed, link) =
                if node.is_alive { ("", "connected") } else { (",fail", "disconnected") };
            let (id, RedisNode { host, port, .. }) = (node.id(), node);
            write!(text, "{id} {host}:{port}@0 {own}{role}{failed} {master} 0 0 1 {link}")
                .expect("writing to a String cannot fail");
            for ([first, last], _) in self.led_by(at) {
                write!(text, " {first}-{last}").expect("writing to a String cannot fail");
            }
            text.push('\n');
        }
        out.verbatim(&text);
    }

    /// Writes one shard per master: its slots and its replicas.
    fn write_shards(&self, out: &mut ReplyWriter) {
        out.list(self.masters().count());
        for master in self.masters() {
            let led: Vec<_> = self.led_by(master).collect();
            let replicas = led.first().map_or(&[][..], |(_, nodes)| &nodes[1..]);
            out.map(2);
            out.field("slots").list(2 * led.len());
            led.iter().flat_map(|(slots, _)| *slots).for_each(|slot| out.integer(slot));
            out.field("nodes").list(1 + replicas.len());
            for &at in [master].iter().chain(replicas) {
                let node = &self.nodes[at];
                out.map(7);
                out.field("id").bulk(node.id());
                out.field("port").integer(node.port);
                out.field("ip").bulk(&node.host);
                out.field("endpoint").bulk(&node.host);
                out.field("role").bulk(if at == master { "master" } else { "replica" });
                out.field("replication-offset").integer(0);
                out.field("health").bulk(if node.is_alive { "online" } else { "fail" });
            }
        }
    }
}

impl RedisConnection {
    pub(super) fn cluster(&mut self, words: Args<'_>) -> CommandResult {
        let (space, _) = self.space.as_ref().expect("the command was admitted");
        let (topology, out) = (|| self.core.topology(space), &mut self.out);
        match (&*lower(words[1]), &words[2..]) {
            (b"keyslot", [key]) => out.integer(slot(key)),
            // Clients compare this text to decide whether to use cluster mode.
            _ if !self.core.is_cluster_enabled() => {
                return refuse("This instance has cluster support disabled");
            }
            (b"info", []) => topology().write_info(out),
            (b"slots", []) => topology().write_slots(out),
            (b"nodes", []) => topology().write_nodes(out),
            (b"shards", []) => topology().write_shards(out),
            (b"myid", []) => {
                let Topology { nodes, myself, .. } = topology();
                out.bulk(nodes[myself].id());
            }
            _ => return Err(CommandError::subcommand(words)),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_has_one_master_and_a_failed_node_serves_no_slots() {
        let node = |server| RedisNode {
            server,
            core: 0,
            host: format!("h{server}"),
            port: 1,
            is_alive: server != 3,
        };
        let nodes: Vec<_> = (1..=3).map(node).collect();
        let topology = Topology { nodes, myself: 1, partitions: vec![vec![1, 2, 0]; 2] };
        let written = |write: fn(&Topology, &mut ReplyWriter)| {
            let mut out = ReplyWriter::default();
            write(&topology, &mut out);
            assert!(pyralog_wire::resp::Reply::read(&mut &out.bytes[..]).is_some());
            let text = String::from_utf8(out.bytes).unwrap();
            let text =
                (1..=3).fold(text, |text, at| text.replace(&node(at).id(), &format!("n{at}")));
            text.split("\r\n")
                .filter(|it| !it.starts_with(['$', '*']))
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(
            written(Topology::write_slots),
            ":0 :8191 h2 :1 n2 h1 :1 n1 :8192 :16383 h2 :1 n2 h1 :1 n1 "
        );
        assert_eq!(
            written(Topology::write_nodes),
            "n1 h1:1@0 slave n2 0 0 1 connected\nn2 h2:1@0 myself,master - 0 0 1 connected 0-8191 8192-16383\n\
             n3 h3:1@0 slave,fail n2 0 0 1 disconnected\n "
        );
        let shards = written(Topology::write_shards);
        assert!(
            shards.contains(
                "slots :0 :8191 :8192 :16383 nodes id n2 port :1 ip h2 endpoint h2 role master"
            ),
            "{shards}"
        );
        assert_eq!(shards.matches("health fail").count(), 1);
    }
}
