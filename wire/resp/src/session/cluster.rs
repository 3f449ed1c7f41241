//! The cores of a server as the nodes of a cluster, so that a client can go straight to the owner of a key.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;

use pyralog_wire::resp::{SLOTS, slot};

use super::Session;
use crate::commands::Done;
use crate::words::{Refusal, Words, lower};

/// The first and last slot of each partition of a core.
type Nodes = BTreeMap<SocketAddr, Vec<[u32; 2]>>;

fn id(node: SocketAddr) -> String {
    format!("{:040x}", node.port())
}

impl Session {
    fn nodes(&self) -> Nodes {
        let (mut nodes, Some((space, _))) = (Nodes::new(), &self.space) else {
            return Nodes::new();
        };
        let first = |partition: u32| (partition * SLOTS).div_ceil(space.partitions);
        for partition in 0..space.partitions {
            let slots = [first(partition), first(partition + 1) - 1];
            nodes.entry(self.core.node_of(space, partition)).or_default().push(slots);
        }
        nodes
    }

    pub(super) fn cluster(&mut self, words: Words<'_>) -> Done {
        let (nodes, out) = (self.nodes(), &mut self.out);
        match (&*lower(words[1]), &words[2..]) {
            (b"keyslot", [key]) => out.integer(slot(key)),
            (b"info", []) => out.verbatim(&format!(
                "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_known_nodes:{}\r\n",
                nodes.len()
            )),
            (b"slots", []) => {
                out.list(nodes.values().map(Vec::len).sum());
                for (node, runs) in nodes {
                    for run in runs {
                        out.list(3);
                        for slot in run {
                            out.integer(slot);
                        }
                        out.list(3);
                        out.shown(node.ip());
                        out.integer(node.port());
                        out.bulk(id(node));
                    }
                }
            }
            (b"nodes", []) => {
                let mut text = String::new();
                for (place, (node, runs)) in nodes.into_iter().enumerate() {
                    // Clients need one that is the node which they ask. Each of them answers for all.
                    let (ip, port, own) =
                        (node.ip(), node.port(), if place == 0 { "myself," } else { "" });
                    let runs: Vec<_> =
                        runs.iter().map(|[first, last]| format!("{first}-{last}")).collect();
                    writeln!(
                        text,
                        "{} {ip}:{port}@0 {own}master - 0 0 1 connected {}",
                        id(node),
                        runs.join(" ")
                    )
                    .expect("a string takes all");
                }
                out.verbatim(&text);
            }
            _ => return Err(Refusal::subcommand(words)),
        }
        Ok(())
    }
}
