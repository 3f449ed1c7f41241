//! How a data directory comes to belong to a cluster, while no server runs on it.
//!
//! ```text
//! <data>/cluster/first.toml   what the node knows of the cluster before it has spoken to another member
//! <data>/cluster/raft/        what the nodes agreed on
//! <data>/cluster/key          what the node proves to the others that it is itself
//! ```
//!
//! A node with logs can begin a cluster; only an empty directory can join one. From then on `node.toml` has another format,
//! because an earlier release would serve replicas as if there were no others.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use pyralog_replication::ids::NodeId;
use pyralog_replication::limits::COMMAND_BYTES_MAX;
pub use pyralog_replication::members::FEATURE_LEVEL;
use pyralog_runtime::IoError;
use pyralog_runtime::file::{blocking, write_small_atomic};
use pyralog_runtime::net::PeerKey;
use pyralog_runtime::{rng, time};
use pyralog_seq::pharaoh::SlotSet;
use pyralog_seq::scarab::Slot;
use pyralog_wire::message::{ClusterJoined, ClusterNode};
use serde::{Deserialize, Serialize};

use crate::catalog::Catalog;
use crate::config::IdsConfig;
use crate::data_dir::{DataDir, DataDirError, ExpectedOwner, Foundation, Identity, failed};
use crate::limits::{FIRST_FILE_BYTES_MAX, ID_SLOTS_PER_NODE, NODE_ID_MAX};
use crate::links::{Member, NodeAddress};

const FOLDER: &str = "cluster";
const FILE: &str = "first.toml";
const FILE_NEW: &str = "first.toml.new";

/// What a node knows of its cluster before it has spoken to another member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct First {
    /// What a node must know to join, as far as this one has heard. The first node proposes it to the cluster.
    #[serde(default)]
    pub(crate) token: String,
    /// Members that this node joined; none at the first node.
    #[serde(default)]
    pub(crate) members: Vec<KnownMember>,
    /// The cluster began with this node. The others sign with its key.
    #[serde(default)]
    pub(crate) is_founder: bool,
    /// Its small number within the cluster.
    #[serde(default)]
    slot: u16,
    /// When the node joined, no other one had dealt an id with this time or a later one: some may be of its slots.
    #[serde(default)]
    ids_after_unix_ms: u64,
    /// It may have voted: from now on its memory of that must be there.
    #[serde(default)]
    has_started: bool,
    /// The others have removed the node. It never starts again: others have its slots of ids.
    #[serde(default)]
    pub(crate) was_removed: bool,
}

impl First {
    /// The port on which the node itself listened for others, if it has done so.
    pub(crate) fn port_of(&self, node: u64) -> Option<u16> {
        let member = self.members.iter().find(|member| member.node == node)?;
        let port = member.address.rsplit_once(':')?.1.parse().ok()?;
        Some(port).filter(|port| *port != 0)
    }

    /// What the node deals ids from: its share of the slots, unless its settings name some.
    pub(crate) fn ids(&self, set: IdsConfig) -> IdsConfig {
        if set.slots != SlotSet::ALL {
            return set;
        }
        let first = self.slot * ID_SLOTS_PER_NODE;
        IdsConfig {
            slots: (first..first + ID_SLOTS_PER_NODE).filter_map(Slot::new).collect(),
            not_before_unix_ms: set.not_before_unix_ms.max(self.ids_after_unix_ms),
            ..set
        }
    }
}

/// A member, as a node is told when it joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KnownMember {
    /// The node.
    pub(crate) node: u64,
    /// Where it listens for nodes.
    pub(crate) address: String,
    /// Its public key, in hexadecimal digits.
    pub(crate) key: String,
}

impl KnownMember {
    pub(crate) fn of(NodeAddress { node, address, key }: &NodeAddress) -> Self {
        Self { node: node.get(), address: address.clone(), key: key.to_string() }
    }

    /// `None` if the key is none.
    pub(crate) fn address(&self) -> Option<NodeAddress> {
        let (node, key) = (NodeId::new(self.node), PeerKey::from_hex(&self.key)?);
        Some(NodeAddress { node, address: self.address.clone(), key })
    }
}

/// The first node of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founded {
    /// Who it is.
    pub identity: Identity,
    /// What other nodes need to join.
    pub token: String,
}

/// Makes the directory at `data` that of the first node of a cluster. Its logs stay; a new directory is made.
///
/// # Errors
/// [`DataDirError`]: a server runs on it, or it belongs to a cluster already. It is as before then.
pub fn found(data: &Path) -> Result<Founded, DataDirError> {
    found_as(data, ExpectedOwner::default())
}

/// As [`found`], with the ids that the settings prescribe.
///
/// # Errors
/// As [`found`], and if the directory has other ids.
pub fn found_as(data: &Path, owner: ExpectedOwner) -> Result<Founded, DataDirError> {
    let mut directory = DataDir::open(data, owner, draw())?;
    if directory.is_member() {
        return Err(DataDirError::Member { path: data.into() });
    }
    let token = draw_token();
    write(data, &First { token: token.clone(), is_founder: true, ..First::default() })?;
    directory.become_member()?;
    Ok(Founded { identity: directory.identity(), token })
}

/// Checks that a server with this catalog can found a cluster, whose first Raft command carries the whole catalog.
///
/// # Errors
/// A message for the operator if the catalog is too large.
pub fn check_founding_catalog(catalog: &Catalog) -> Result<(), String> {
    // The rest of the command describes this node.
    let max = COMMAND_BYTES_MAX - (64 << 10);
    let bytes = catalog.save().map_err(|error| error.to_string())?.len();
    if bytes <= max {
        return Ok(());
    }
    Err(format!(
        "the catalog of {} logs has {bytes} bytes, and a cluster can start with at most {max}: delete some logs first",
        catalog.len()
    ))
}

/// A new directory whose node asks to join a cluster. It is none until the cluster has agreed.
#[derive(Debug)]
pub struct Joining {
    foundation: Foundation,
    identity: Identity,
    key: PeerKey,
}

impl Joining {
    /// Takes the directory at `data`, which must be missing or empty.
    ///
    /// # Errors
    /// [`DataDirError`], as of [`Foundation::lay`].
    pub fn begin(data: &Path) -> Result<Self, DataDirError> {
        let foundation = Foundation::lay(data)?;
        let key = Member::open(data)?.identity.public();
        Ok(Self { foundation, identity: draw(), key })
    }

    /// The id of the new node.
    #[must_use]
    pub const fn node(&self) -> u64 {
        self.identity.node_id
    }

    /// The public key that the node will prove its identity with.
    #[must_use]
    pub const fn key(&self) -> [u8; 32] {
        self.key.0
    }

    /// The cluster has taken the node.
    ///
    /// # Errors
    /// What any call can meet. Then the directory is none; remove the node from the cluster, and try again with an empty one.
    pub fn finish(self, joined: &ClusterJoined) -> Result<(), DataDirError> {
        let known = |member: &ClusterNode| KnownMember {
            node: member.node,
            address: member.address.clone(),
            key: PeerKey(member.key).to_string(),
        };
        let others = joined.members.iter().filter(|member| member.node != self.identity.node_id);
        let first = First {
            token: String::new(),
            members: others.map(known).collect(),
            slot: joined.slot,
            ids_after_unix_ms: joined.ids_after_unix_ms,
            ..First::default()
        };
        write(self.foundation.path(), &first)?;
        let identity = Identity { cluster_id: joined.cluster, ..self.identity };
        self.foundation.finish(identity)?.become_member()
    }
}

/// What a node must know to join the cluster of the member at `data`, as that one has heard; empty if it has heard of none.
///
/// # Errors
/// If the directory does not belong to a cluster, or cannot be read.
pub fn token(data: &Path) -> Result<String, DataDirError> {
    match read(data) {
        Err(DataDirError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
            Err(DataDirError::NotMember { path: data.into() })
        }
        first => Ok(first?.token),
    }
}

/// The folder of what only members have.
pub(crate) fn folder(data: &Path) -> PathBuf {
    data.join(FOLDER)
}

/// Where the node keeps what its groups agreed on, and its votes.
pub(crate) fn agreed(data: &Path) -> PathBuf {
    folder(data).join("raft")
}

/// Lets the node at `data` take part in its cluster: what it knows of it.
///
/// # Errors
/// If that cannot be read, the node was removed, or it has lost its votes: it could vote again, for another leader.
pub(crate) fn enter(data: &Path) -> Result<First, DataDirError> {
    let (mut first, agreed) = (read(data)?, agreed(data));
    if first.was_removed {
        return Err(DataDirError::Removed { path: data.into() });
    }
    if first.has_started {
        if blocking::exists(&agreed).map_err(|source| failed(&agreed, source))? {
            return Ok(first);
        }
        return Err(DataDirError::NoVotes { path: agreed });
    }
    blocking::create_dir_all(&agreed).map_err(|source| failed(&agreed, source))?;
    first.has_started = true;
    write(data, &first)?;
    Ok(first)
}

/// A new token.
pub(crate) fn draw_token() -> String {
    format!("{:016x}{:016x}", rng::entropy_u64(), rng::entropy_u64())
}

fn draw() -> Identity {
    let id = || rng::entropy_u64() % NODE_ID_MAX + 1;
    Identity { node_id: id(), cluster_id: id(), created_us: time::unix_us() }
}

/// Writes down what a node knows of its cluster, while it runs.
pub(crate) async fn remember(data: &Path, first: &First) -> Result<(), IoError> {
    write_small_atomic(folder(data).join(FILE), text_of(first)).await
}

fn text_of(first: &First) -> Vec<u8> {
    toml::to_string(first).expect("texts and numbers are always representable").into_bytes()
}

fn write(data: &Path, first: &First) -> Result<(), DataDirError> {
    let folder = folder(data);
    // Who has the token can join, and it is in this file and among what the nodes agreed on.
    blocking::create_dir_all(&folder).map_err(|source| failed(&folder, source))?;
    let path = folder.join(FILE);
    blocking::write_atomic(&path, FILE_NEW, &text_of(first)).map_err(|source| failed(&path, source))
}

/// What the node at `data` was told when it joined, or made up as the first.
///
/// # Errors
/// If the file cannot be read.
pub(crate) fn read(data: &Path) -> Result<First, DataDirError> {
    let path = folder(data).join(FILE);
    let bytes = blocking::read_start(&path, FIRST_FILE_BYTES_MAX)
        .map_err(|source| failed(&path, source))?;
    let invalid =
        |problem: String| failed(&path, std::io::Error::new(ErrorKind::InvalidData, problem));
    let text = String::from_utf8(bytes).map_err(|error| invalid(error.to_string()))?;
    toml::from_str(&text).map_err(|error| invalid(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_begins_a_cluster_once_and_keeps_its_identity() {
        let data = tempfile::tempdir().unwrap();
        let before = DataDir::open(data.path(), ExpectedOwner::default(), draw());
        let before = before.unwrap().identity();
        let founded = found(data.path()).unwrap();
        assert_eq!(founded.identity, before);
        assert_eq!(read(data.path()).unwrap().token, founded.token);
        assert_eq!(blocking::mode_of_others(&folder(data.path())).unwrap(), 0);
        assert!(DataDir::open_existing(data.path()).unwrap().is_member());
        assert!(matches!(found(data.path()), Err(DataDirError::Member { .. })));
        assert!(matches!(Joining::begin(data.path()), Err(DataDirError::Taken { .. })));
    }

    #[test]
    fn a_node_that_joins_knows_its_share_and_must_not_forget_its_votes() {
        let data = tempfile::tempdir().unwrap();
        drop(Joining::begin(data.path()).unwrap());
        let joining = Joining::begin(data.path()).unwrap();
        let member = ClusterNode {
            node: 3,
            name: "a".into(),
            rack: String::new(),
            address: "a:7500".into(),
            shards: Vec::new(),
            key: [0; 32],
            level: FEATURE_LEVEL,
        };
        let joined = ClusterJoined {
            cluster: 7,
            slot: 2,
            members: vec![member],
            ids_after_unix_ms: 5,
            proof: [0; 32],
        };
        joining.finish(&joined).unwrap();
        let directory = DataDir::open_existing(data.path()).unwrap();
        assert_eq!((directory.identity().cluster_id, directory.is_member()), (7, true));
        let first = read(data.path()).unwrap();
        assert_eq!((first.members[0].node, first.members[0].address.as_str()), (3, "a:7500"));

        let ids = first.ids(IdsConfig::default());
        assert_eq!((ids.slots.to_string().as_str(), ids.not_before_unix_ms), ("64-95", 5));
        enter(data.path()).unwrap();
        assert!(enter(data.path()).unwrap().has_started);
        std::fs::remove_dir(agreed(data.path())).unwrap();
        assert!(matches!(enter(data.path()), Err(DataDirError::NoVotes { .. })));

        let own = IdsConfig { slots: "0-7".parse().unwrap(), ..IdsConfig::default() };
        assert_eq!(first.ids(own), own);
    }
}
