//! Arguments of `pyralog cluster` and `pyralog partition`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ClientArgs;

/// Subcommands of `cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Initialize a cluster with this node as its first member; existing logs are kept
    Init(ClusterInitArgs),
    /// Prepare a new node to join a cluster
    Join(ClusterJoinArgs),
    /// Show or replace the token that new nodes need to join
    Token(ClusterTokenArgs),
    /// Show the members with their health and load, and count the logs and leases
    Status(ClusterStatusArgs),
    /// Move all leadership away from a node before stopping it temporarily
    Drain(ClusterNodeArgs),
    /// Allow a drained node to be a leader again
    Undrain(ClusterNodeArgs),
    /// Permanently remove a lost node, or a drained node after moving its replicas
    Remove(ClusterRemoveArgs),
    /// Spread replicas and leaders evenly over the nodes
    Rebalance(ClusterRebalanceArgs),
    /// Show the partitions that are moving between nodes
    Moves(ClusterMovesArgs),
    /// Recover the cluster from one node after a majority is permanently lost
    Recover(ClusterRecoverArgs),
}

/// Arguments of `cluster init`.
#[derive(Args, Debug)]
#[command(after_help = "\
The node must be stopped. Restart it afterwards with the same data directory, which earlier releases
can then no longer open. Nodes communicate on the address in the setting cluster.listen, which must
be reachable from the other machines.

Examples:
  pyralog cluster init --data-dir /var/lib/pyralog
  pyralog cluster init --set cluster.listen=10.0.0.1:7500")]
pub(crate) struct ClusterInitArgs {
    /// The node's data directory; created if it does not exist [setting server.data_dir]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}

/// Arguments of `cluster join`.
#[derive(Args, Debug)]
#[command(after_help = "\
Prepares an empty data directory; start the node with `serve`.

Examples:
  pyralog cluster join --server 10.0.0.1:7400 --token 5f0c9a --data-dir /var/lib/pyralog --set cluster.listen=10.0.0.2:7500
  pyralog cluster join --server 10.0.0.1:7400 --token 5f0c9a --data-dir /var/lib/pyralog --role obelisk")]
pub(crate) struct ClusterJoinArgs {
    /// The join token that `pyralog cluster init` printed; to hide it from other users of this host, set `PYRALOG_JOIN_TOKEN` instead
    #[arg(long, value_name = "TOKEN")]
    pub(crate) token: Option<String>,
    /// The new node's data directory; it must be empty or not exist [setting server.data_dir]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Role of the new node; an obelisk node only issues ids [setting server.role]
    #[arg(long, value_name = "ROLE", value_parser = ["all", "pyramid", "obelisk"])]
    pub(crate) role: Option<String>,
    /// Options for connecting to a node of the cluster.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `cluster token`.
#[derive(Args, Debug)]
#[command(after_help = "\
Run this command on a member's host. The token is stored in the member's data directory and is never
sent over the network.

Examples:
  pyralog cluster token --data-dir /var/lib/pyralog
  pyralog cluster token --new --data-dir /var/lib/pyralog")]
pub(crate) struct ClusterTokenArgs {
    /// Generate a new token and invalidate the old one
    #[arg(long)]
    pub(crate) new: bool,
    /// The data directory of a member [setting server.data_dir]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `cluster status`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog cluster status
  pyralog cluster status --json | jq '.members[] | select(.health != \"alive\")'")]
pub(crate) struct ClusterStatusArgs {
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `cluster drain` and `undrain`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog cluster drain node-2
  pyralog cluster undrain 81236127")]
pub(crate) struct ClusterNodeArgs {
    /// Name or id of the node
    pub(crate) node: String,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `cluster remove`.
#[derive(Args, Debug)]
#[command(after_help = "\
A running node must be drained first. Its replicas then move to other nodes, and it shuts down when
it is removed. The replicas of a stopped node are rebuilt from the remaining copies.

Examples:
  pyralog cluster remove node-2
  pyralog cluster remove node-2 --max-moves 8")]
pub(crate) struct ClusterRemoveArgs {
    /// Name or id of the node
    pub(crate) node: String,
    /// The limit on the moves.
    #[command(flatten)]
    pub(crate) limit: MoveLimitArgs,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `cluster rebalance`.
#[derive(Args, Debug)]
#[command(after_help = "\
If the command is interrupted, the moves in progress finish. Run it again to continue.

Examples:
  pyralog cluster rebalance --dry-run
  pyralog cluster rebalance --max-moves 8")]
pub(crate) struct ClusterRebalanceArgs {
    /// Show the plan and move nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// The limit on the moves.
    #[command(flatten)]
    pub(crate) limit: MoveLimitArgs,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// The rate limit of the commands that move many partitions.
#[derive(Args, Debug)]
pub(crate) struct MoveLimitArgs {
    /// Start a move only while fewer than N partitions of the cluster are moving
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(crate) max_moves: u16,
}

/// Arguments of `cluster moves`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog cluster moves
  pyralog cluster moves --json")]
pub(crate) struct ClusterMovesArgs {
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `cluster recover`.
#[derive(Args, Debug)]
#[command(after_help = "\
Run this command on the surviving node while it is stopped. Without --force it only reports what may
be lost. With --force the node becomes the only member and keeps its own replicas. The other nodes
must never run again.

Examples:
  pyralog cluster recover --data-dir /var/lib/pyralog
  pyralog cluster recover --data-dir /var/lib/pyralog --force")]
pub(crate) struct ClusterRecoverArgs {
    /// The data directory of the surviving node [setting server.data_dir]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Remove all other nodes; this cannot be undone
    #[arg(long)]
    pub(crate) force: bool,
}

/// Subcommands of `partition`.
#[derive(Debug, Subcommand)]
pub(crate) enum PartitionCommand {
    /// Show the leader and the replica lag of each partition of a log
    List(PartitionListArgs),
    /// Show the state of a partition's replica on each node
    Describe(PartitionDescribeArgs),
    /// Transfer the leadership of a partition to another node
    Transfer(PartitionTransferArgs),
    /// Move the replicas of a partition to other nodes
    Move(PartitionMoveArgs),
    /// Accept the loss of records when no complete replica of a partition is left
    Recover(PartitionRecoverArgs),
}

/// Arguments of `partition recover`.
#[derive(Args, Debug)]
#[command(after_help = "\
A replica that has lost state copies it from the other replicas. If too many have lost state, the
partition waits. Run this command on each of those nodes while it is stopped. Without --force it only
reports what may be lost. With --force the partition continues from its longest replica.

Examples:
  pyralog partition recover --data-dir /var/lib/pyralog
  pyralog partition recover --data-dir /var/lib/pyralog --force")]
pub(crate) struct PartitionRecoverArgs {
    /// The data directory of the stopped node [setting server.data_dir]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Accept the loss; this cannot be undone
    #[arg(long)]
    pub(crate) force: bool,
}

/// Arguments of `partition list`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog partition list access
  pyralog partition list access --json")]
pub(crate) struct PartitionListArgs {
    /// Name of the log
    pub(crate) log: String,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `partition describe`.
#[derive(Args, Debug)]
#[command(after_help = "\
SYNCED is the offset up to which records are on the node's stable storage. FINAL is the commit point
known to the node. BEHIND is the number of records by which the replica trails the longest replica.

Examples:
  pyralog partition describe access 3
  pyralog partition describe access 3 --json | jq '.replicas[] | select(.role == \"no answer\")'")]
pub(crate) struct PartitionDescribeArgs {
    /// Name of the log
    pub(crate) log: String,
    /// Partition number
    pub(crate) partition: u32,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `partition transfer`.
#[derive(Args, Debug)]
#[command(after_help = "\
Clients notice only a pause of a few milliseconds. If the new leader has no replica of the partition,
the current leader's replica is moved to it first.

Examples:
  pyralog partition transfer access 3
  pyralog partition transfer access 3 --to node-2")]
pub(crate) struct PartitionTransferArgs {
    /// Name of the log
    pub(crate) log: String,
    /// Partition number
    pub(crate) partition: u32,
    /// Name or id of the new leader [default: a node other than the current leader]
    #[arg(long, value_name = "NODE")]
    pub(crate) to: Option<String>,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `partition move`.
#[derive(Args, Debug)]
#[command(after_help = "\
The partition stays available. An old replica is deleted once all new replicas have caught up. The
move continues if the command is interrupted.

Examples:
  pyralog partition move access 3 --to node-1,node-2,node-4
  pyralog partition move access 3 --cancel")]
pub(crate) struct PartitionMoveArgs {
    /// Name of the log
    pub(crate) log: String,
    /// Partition number
    pub(crate) partition: u32,
    /// Names or ids of all nodes that should have a replica, with the preferred leader first
    #[arg(
        long,
        value_name = "NODE,...",
        value_delimiter = ',',
        required_unless_present = "cancel"
    )]
    pub(crate) to: Vec<String>,
    /// Return a moving partition to its previous nodes
    #[arg(long, conflicts_with = "to")]
    pub(crate) cancel: bool,
    /// Exit as soon as the move has started
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}
