//! Arguments of `pyralog cluster` and `pyralog partition`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ClientArgs;

/// What to do with clusters.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Begin a cluster with this node, which keeps its logs
    Init(ClusterInitArgs),
    /// Make a new node of a cluster
    Join(ClusterJoinArgs),
    /// Show what new nodes need to join, or replace it
    Token(ClusterTokenArgs),
    /// Show the members and their health
    Status(ClusterStatusArgs),
    /// Have a node lead nothing, before it is stopped for a while
    Drain(ClusterNodeArgs),
    /// Let a drained node lead again
    Undrain(ClusterNodeArgs),
    /// Forget a node that will not come back
    Remove(ClusterNodeArgs),
    /// Continue with one node after a majority was lost for good
    Recover(ClusterRecoverArgs),
}

/// Arguments of `cluster init`.
#[derive(Args, Debug)]
#[command(after_help = "\
The node must not run. Start it again afterwards with the same data directory; earlier releases refuse
it then. Nodes talk to each other on the address of the setting cluster.listen, which other machines must
reach.

Examples:
  pyralog cluster init --data-dir /var/lib/pyralog
  pyralog cluster init --set cluster.listen=10.0.0.1:7500")]
pub(crate) struct ClusterInitArgs {
    /// The node's data directory; made if there is none [setting server.data_dir]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}

/// Arguments of `cluster join`.
#[derive(Args, Debug)]
#[command(after_help = "\
Prepares an empty data directory; start the node with `serve`.

Examples:
  pyralog cluster join --server 10.0.0.1:7400 --token 5f0c9a --data-dir /var/lib/pyralog --set cluster.listen=10.0.0.2:7500")]
pub(crate) struct ClusterJoinArgs {
    /// What `pyralog cluster init` printed
    #[arg(long, value_name = "TOKEN")]
    pub(crate) token: String,
    /// The new node's data directory, missing or empty [setting server.data_dir]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Where to find a node of the cluster.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `cluster token`.
#[derive(Args, Debug)]
#[command(after_help = "\
Run it on the machine of a member: the token is in its data directory and is never sent.

Examples:
  pyralog cluster token --data-dir /var/lib/pyralog
  pyralog cluster token --new --data-dir /var/lib/pyralog")]
pub(crate) struct ClusterTokenArgs {
    /// Make a new token; the old one ends
    #[arg(long)]
    pub(crate) new: bool,
    /// The data directory of a member [setting server.data_dir]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Where to find a server.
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
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `cluster drain`, `undrain` and `remove`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog cluster drain node-2
  pyralog cluster undrain 81236127")]
pub(crate) struct ClusterNodeArgs {
    /// Name or id of the node
    pub(crate) node: String,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `cluster recover`.
#[derive(Args, Debug)]
#[command(after_help = "\
Run it on the stopped survivor. Without --force it only reports what may be lost. With --force the node
becomes the only member, and keeps its own replicas. The other nodes must never run again.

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

/// What to do with partitions.
#[derive(Debug, Subcommand)]
pub(crate) enum PartitionCommand {
    /// Show who leads the partitions of a log, and how far their replicas are
    List(PartitionListArgs),
    /// Show a partition in full: what each node has of it
    Describe(PartitionDescribeArgs),
    /// Have another node lead a partition
    Transfer(PartitionTransferArgs),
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
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `partition describe`.
#[derive(Args, Debug)]
#[command(after_help = "\
SYNCED is on the node's stable storage, FINAL what it knows to be final. BEHIND counts the records
that the replica lacks and another one has.

Examples:
  pyralog partition describe access 3
  pyralog partition describe access 3 --json | jq '.replicas[] | select(.role == \"no answer\")'")]
pub(crate) struct PartitionDescribeArgs {
    /// Name of the log
    pub(crate) log: String,
    /// The partition
    pub(crate) partition: u32,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `partition transfer`.
#[derive(Args, Debug)]
#[command(after_help = "\
Clients notice nothing but a pause of some milliseconds.

Examples:
  pyralog partition transfer access 3
  pyralog partition transfer access 3 --to node-2")]
pub(crate) struct PartitionTransferArgs {
    /// Name of the log
    pub(crate) log: String,
    /// The partition
    pub(crate) partition: u32,
    /// Name or id of the node that shall lead it [default: another one]
    #[arg(long, value_name = "NODE")]
    pub(crate) to: Option<String>,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}
