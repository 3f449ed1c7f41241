//! Tests of the requests that a connection accepts.

use pyralog_links::{Links, LocalNode, MemberProcess, NodeAddress};
use pyralog_replication::ids::NodeId;
use pyralog_runtime::net::NodeIdentity;
use pyralog_wire::Kind;
use pyralog_wire::server::ServerConfig as Protocol;

use super::NativeConnection;
use crate::connection::{Connection, ListenerKind};
use crate::limits::{BEAT, SILENCE};

#[test]
fn the_node_port_accepts_only_join_requests_from_non_members() {
    let member = MemberProcess { incarnation: 1, identity: NodeIdentity::ephemeral(), port: 0 };
    // Use shard 1, because `Links` starts no tasks to monitor the members on that shard.
    let me =
        LocalNode { node: NodeId::new(1), cluster: 9, member, owner_of: |_, _| None, shard: 1 };
    let links = Links::new(me, BEAT, SILENCE);
    let key = NodeIdentity::ephemeral().public();
    let connection = Connection::new(None, ListenerKind::Nodes);
    connection.set_peer_key(&links, key);
    let connection = NativeConnection::new(connection, Protocol::default());
    let asked = [Kind::JoinCluster, Kind::Stats, Kind::Append, Kind::Replicate];
    let taken = || asked.map(|kind| connection.allows_request(kind));
    let member = |id, key| NodeAddress { node: NodeId::new(id), address: String::new(), key };
    let other = member(3, NodeIdentity::ephemeral().public());
    links.set_members(vec![other.clone()]);
    assert_eq!(taken(), [true, false, false, false]);
    links.set_members(vec![other.clone(), member(2, key)]);
    assert_eq!(taken(), [true; 4]);
    links.set_members(vec![other]);
    assert_eq!(taken(), [true, false, false, false], "it was removed from the cluster");
}
