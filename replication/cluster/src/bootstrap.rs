//! The file with what a node knows about its cluster before it has contacted another member.

use std::path::{Path, PathBuf};

use pyralog_links::NodeAddress;
use pyralog_replication::ids::NodeId;
use pyralog_runtime::file::write_small_atomic;
use pyralog_runtime::net::PeerKey;
use pyralog_runtime::{IoError, rng};
use serde::{Deserialize, Serialize};

const DIRECTORY: &str = "cluster";

/// The name of the file in the [`folder`].
pub const FILE: &str = "first.toml";

/// A node's bootstrap information: what it knows about its cluster before it contacts another member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "the keys of a stored file")]
pub struct BootstrapInfo {
    /// The join token, as last seen by this node. The first node proposes it to the cluster.
    #[serde(default)]
    pub token: String,
    /// The known members, initially those at the time of joining. The first node starts with none.
    #[serde(default)]
    pub members: Vec<KnownMember>,
    /// Whether this node founded the cluster. The other nodes sign with its key.
    #[serde(default)]
    pub is_founder: bool,
    /// The node's index within the cluster, a small number.
    #[serde(default)]
    pub slot: u16,
    /// An upper bound on the timestamps in the ids that other nodes had issued when this node joined. Some of those ids
    /// may use this node's id slots.
    #[serde(default)]
    pub ids_after_unix_ms: u64,
    /// Whether the node has started before. If so, it may have voted, and its Raft state must exist.
    #[serde(default)]
    pub has_started: bool,
    /// Whether the node was removed from the cluster. A removed node can never start again, because other nodes have
    /// inherited its id slots.
    #[serde(default)]
    pub was_removed: bool,
    /// Whether the node joined as an obelisk node. The key is omitted if false, because earlier releases reject it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_obelisk: bool,
}

impl BootstrapInfo {
    /// Returns the inter-node port that `node` last listened on, if it is known.
    #[must_use]
    pub fn port_of(&self, node: u64) -> Option<u16> {
        let member = self.members.iter().find(|member| member.node == node)?;
        let port = member.address.rsplit_once(':')?.1.parse().ok()?;
        Some(port).filter(|port| *port != 0)
    }
}

/// A member of the cluster, as reported to a joining node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KnownMember {
    /// The member's node id.
    pub node: u64,
    /// The member's inter-node address.
    pub address: String,
    /// The member's public key, in hexadecimal.
    pub key: String,
}

impl KnownMember {
    pub(crate) fn of(NodeAddress { node, address, key }: &NodeAddress) -> Self {
        Self { node: node.get(), address: address.clone(), key: key.to_string() }
    }

    /// Returns the member's address and key, or `None` if the key is invalid.
    pub(crate) fn address(&self) -> Option<NodeAddress> {
        let node = NodeId::new(self.node);
        let key = PeerKey::from_hex(&self.key)?;
        Some(NodeAddress { node, address: self.address.clone(), key })
    }
}

/// Returns the subdirectory for the files that only cluster members have.
#[must_use]
pub fn folder(data: &Path) -> PathBuf {
    data.join(DIRECTORY)
}

/// Returns the directory of the node's Raft state: the replicated data and its votes.
#[must_use]
pub fn raft_directory(data: &Path) -> PathBuf {
    folder(data).join("raft")
}

/// Generates a random join token.
#[must_use]
pub fn generate_token() -> String {
    format!("{:016x}{:016x}", rng::entropy_u64(), rng::entropy_u64())
}

/// Saves the bootstrap information of a running node.
pub(crate) async fn save_bootstrap_info(data: &Path, first: &BootstrapInfo) -> Result<(), IoError> {
    write_small_atomic(folder(data).join(FILE), text_of(first)).await
}

/// Returns the contents of the file.
#[expect(clippy::missing_panics_doc, reason = "the encoding cannot fail")]
#[must_use]
pub fn text_of(first: &BootstrapInfo) -> Vec<u8> {
    toml::to_string(first).expect("TOML can represent strings and numbers").into_bytes()
}
