//! Offline operations that make a data directory the first node of a cluster, or a joining member.
//!
//! ```text
//! <data>/cluster/first.toml   what the node knows of the cluster before it has spoken to another member
//! <data>/cluster/raft/        what the nodes agreed on
//! <data>/cluster/key          what the node proves to the others that it is itself
//! ```
//!
//! A node with logs can become the first node of a new cluster, but only an empty directory can join an existing
//! cluster. Once a node belongs to a cluster, its `node.toml` has a different format version. Earlier releases reject
//! that version, so they cannot serve the replicas as if they were the only copies.

use std::io::ErrorKind;
use std::path::Path;

use pyralog_cluster::bootstrap::{
    BootstrapInfo, FILE, KnownMember, folder, generate_token, raft_directory, text_of,
};
use pyralog_links::MemberProcess;
use pyralog_replication::limits::COMMAND_BYTES_MAX;
pub use pyralog_replication::members::FEATURE_LEVEL;
use pyralog_runtime::IoErrorKind;
use pyralog_runtime::file::blocking;
use pyralog_runtime::net::NodeIdentity;
use pyralog_runtime::net::PeerKey;
use pyralog_runtime::{rng, time};
use pyralog_seq::pharaoh::{Role, SlotSet};
use pyralog_seq::scarab::Slot;
use pyralog_wire::message::{ClusterJoined, ClusterNode};

use crate::catalog::Catalog;
use crate::config::IdsConfig;
use crate::data_dir::{
    DataDir, DataDirError, ExpectedOwner, NodeIdentityFile, PendingDataDir, failed,
};
use crate::limits::{FIRST_FILE_BYTES_MAX, ID_SLOTS_PER_NODE, NODE_ID_MAX};

const FILE_NEW: &str = "first.toml.new";

/// Returns the node's id settings. The node uses its share of the cluster's id slots, unless `set` lists specific
/// slots.
pub(crate) fn ids_of(member: &BootstrapInfo, set: IdsConfig) -> IdsConfig {
    if set.slots != SlotSet::ALL {
        return set;
    }
    let first = member.slot * ID_SLOTS_PER_NODE;
    IdsConfig {
        slots: (first..first + ID_SLOTS_PER_NODE).filter_map(Slot::new).collect(),
        not_before_unix_ms: set.not_before_unix_ms.max(member.ids_after_unix_ms),
        ..set
    }
}

/// The first node of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundedCluster {
    /// The identity of the node and its cluster.
    pub identity: NodeIdentityFile,
    /// The token that other nodes need to join.
    pub token: String,
}

/// Turns the directory at `data` into the first node of a cluster. Existing logs are kept, and a missing directory is
/// created.
///
/// # Errors
/// [`DataDirError`]: a server runs on it, or it belongs to a cluster already. It is as before then.
pub fn found(data: &Path) -> Result<FoundedCluster, DataDirError> {
    found_as(data, ExpectedOwner::default())
}

/// Founds a cluster like [`found`], with the ids that the settings require.
///
/// # Errors
/// Fails in the same cases as [`found`], and if the directory has different ids.
pub fn found_as(data: &Path, owner: ExpectedOwner) -> Result<FoundedCluster, DataDirError> {
    let mut directory = DataDir::open(data, owner, generate_identity())?;
    if directory.is_member() {
        return Err(DataDirError::Member { path: data.into() });
    }
    let token = generate_token();
    write(
        data,
        &BootstrapInfo { token: token.clone(), is_founder: true, ..BootstrapInfo::default() },
    )?;
    directory.become_member()?;
    Ok(FoundedCluster { identity: directory.identity(), token })
}

/// Checks that a server with this catalog can become the first node of a cluster. The whole catalog must fit in the
/// cluster's first Raft command.
///
/// # Errors
/// Returns a message for the operator if the catalog is too large.
pub fn check_founding_catalog(catalog: &Catalog) -> Result<(), String> {
    // Leave room for the rest of the command, which describes this node.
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

/// A new directory whose node is joining a cluster. It becomes a data directory only after the cluster has accepted the
/// node.
#[derive(Debug)]
pub struct JoiningNode {
    data_dir: PendingDataDir,
    identity: NodeIdentityFile,
    key: PeerKey,
}

impl JoiningNode {
    /// Locks the directory at `data`, which must be missing or empty.
    ///
    /// # Errors
    /// Returns a [`DataDirError`] in the same cases as [`PendingDataDir::prepare_directory`].
    pub fn begin(data: &Path) -> Result<Self, DataDirError> {
        let data_dir = PendingDataDir::prepare_directory(data)?;
        let key = open_member_process(data)?.identity.public();
        Ok(Self { data_dir, identity: generate_identity(), key })
    }

    /// Returns the id of the new node.
    #[must_use]
    pub const fn node(&self) -> u64 {
        self.identity.node_id
    }

    /// Returns the public key with which the node will authenticate.
    #[must_use]
    pub const fn key(&self) -> [u8; 32] {
        self.key.0
    }

    /// Completes the data directory after the cluster has accepted the node.
    ///
    /// # Errors
    /// Fails on an I/O error, which leaves the directory unusable. In that case, remove the node from the cluster and
    /// try again with an empty directory.
    pub fn finish(self, joined: &ClusterJoined) -> Result<(), DataDirError> {
        self.finish_as(Role::All, joined)
    }

    /// Completes the data directory like [`JoiningNode::finish`], for a node that joined with this role.
    ///
    /// # Errors
    /// Fails like `finish`.
    pub fn finish_as(self, role: Role, joined: &ClusterJoined) -> Result<(), DataDirError> {
        let known = |member: &ClusterNode| KnownMember {
            node: member.node,
            address: member.address.clone(),
            key: PeerKey(member.key).to_string(),
        };
        let others = joined.members.iter().filter(|member| member.node != self.identity.node_id);
        let first = BootstrapInfo {
            token: String::new(),
            members: others.map(known).collect(),
            slot: joined.slot,
            ids_after_unix_ms: joined.ids_after_unix_ms,
            is_obelisk: !role.stores_records(),
            ..BootstrapInfo::default()
        };
        write(self.data_dir.path(), &first)?;
        let identity = NodeIdentityFile { cluster_id: joined.cluster, ..self.identity };
        self.data_dir.finish(identity)?.become_member()
    }
}

/// Returns the join token as last seen by the member at `data`, or an empty string if it has not seen one.
///
/// # Errors
/// Fails if the directory does not belong to a cluster, or cannot be read.
pub fn token(data: &Path) -> Result<String, DataDirError> {
    match read(data) {
        Err(DataDirError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
            Err(DataDirError::NotMember { path: data.into() })
        }
        first => Ok(first?.token),
    }
}

/// Prepares the node at `data` to take part in its cluster, and returns its bootstrap information.
///
/// # Errors
/// Fails if the information cannot be read or the node was removed. Also fails if the node has lost its Raft votes,
/// because it could then vote for a second leader in the same term.
pub(crate) fn prepare_member_start(data: &Path) -> Result<BootstrapInfo, DataDirError> {
    let (mut first, agreed) = (read(data)?, raft_directory(data));
    if first.was_removed {
        return Err(DataDirError::Removed { path: data.into() });
    }
    if first.has_started {
        if blocking::exists(&agreed).map_err(|source| failed(&agreed, source))? {
            return Ok(first);
        }
        return Err(DataDirError::VotesLost { path: agreed });
    }
    blocking::create_dir_all(&agreed).map_err(|source| failed(&agreed, source))?;
    first.has_started = true;
    write(data, &first)?;
    Ok(first)
}

fn generate_identity() -> NodeIdentityFile {
    let id = || rng::entropy_u64() % NODE_ID_MAX + 1;
    NodeIdentityFile { node_id: id(), cluster_id: id(), created_us: time::unix_us() }
}

fn write(data: &Path, first: &BootstrapInfo) -> Result<(), DataDirError> {
    let folder = folder(data);
    // The token is sensitive, because it allows any node to join. It is stored in this file and in the Raft state.
    blocking::create_dir_all(&folder).map_err(|source| failed(&folder, source))?;
    let path = folder.join(FILE);
    blocking::write_atomic(&path, FILE_NEW, &text_of(first)).map_err(|source| failed(&path, source))
}

/// Reads the bootstrap information that the node at `data` received when it joined, or generated as the first node.
///
/// # Errors
/// Fails if the file cannot be read.
pub(crate) fn read(data: &Path) -> Result<BootstrapInfo, DataDirError> {
    let path = folder(data).join(FILE);
    let bytes = blocking::read_start(&path, FIRST_FILE_BYTES_MAX)
        .map_err(|source| failed(&path, source))?;
    let invalid =
        |problem: String| failed(&path, std::io::Error::new(ErrorKind::InvalidData, problem));
    let text = String::from_utf8(bytes).map_err(|error| invalid(error.to_string()))?;
    toml::from_str(&text).map_err(|error| invalid(error.to_string()))
}

/// Generates the incarnation, and opens or creates the node's key in its data directory. Blocks.
pub(crate) fn open_member_process(data: &Path) -> Result<MemberProcess, DataDirError> {
    let folder = folder(data);
    let path = folder.join("key");
    let opened = match NodeIdentity::open(&path) {
        Err(error) if error.kind() == IoErrorKind::NotFound => {
            pyralog_runtime::file::blocking::create_dir_all(&folder)
                .map_err(|source| failed(&folder, source))?;
            NodeIdentity::create(&path)
        }
        opened => opened,
    };
    match opened {
        Ok(identity) => Ok(MemberProcess { incarnation: rng::entropy_u64(), identity, port: 0 }),
        Err(error) => Err(DataDirError::Key { path, problem: error.to_string() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_begins_a_cluster_once_and_keeps_its_identity() {
        let data = tempfile::tempdir().unwrap();
        let before = DataDir::open(data.path(), ExpectedOwner::default(), generate_identity());
        let before = before.unwrap().identity();
        let founded = found(data.path()).unwrap();
        assert_eq!(founded.identity, before);
        assert_eq!(read(data.path()).unwrap().token, founded.token);
        assert_eq!(blocking::mode_of_others(&folder(data.path())).unwrap(), 0);
        assert!(DataDir::open_existing(data.path()).unwrap().is_member());
        assert!(matches!(found(data.path()), Err(DataDirError::Member { .. })));
        assert!(matches!(JoiningNode::begin(data.path()), Err(DataDirError::AlreadyExists { .. })));
    }

    #[test]
    fn a_node_that_joins_knows_its_share_and_must_not_forget_its_votes() {
        let data = tempfile::tempdir().unwrap();
        drop(JoiningNode::begin(data.path()).unwrap());
        let joining = JoiningNode::begin(data.path()).unwrap();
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

        let ids = ids_of(&first, IdsConfig::default());
        assert_eq!((ids.slots.to_string().as_str(), ids.not_before_unix_ms), ("64-95", 5));
        prepare_member_start(data.path()).unwrap();
        assert!(prepare_member_start(data.path()).unwrap().has_started);
        std::fs::remove_dir(raft_directory(data.path())).unwrap();
        assert!(matches!(prepare_member_start(data.path()), Err(DataDirError::VotesLost { .. })));

        let own = IdsConfig { slots: "0-7".parse().unwrap(), ..IdsConfig::default() };
        assert_eq!(ids_of(&first, own), own);
    }
}
