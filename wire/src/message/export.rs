//! Messages that export the catalog for a backup.

use rkyv::{Archive, Deserialize, Serialize};

use super::{ChangeAccount, CounterConfig, LogDescription, SpaceConfig};

/// A part of the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum CatalogSection {
    /// All logs, the internal ones included. Requires `read:log:*`.
    Logs,
    /// All accounts with their password verifiers. Requires `admin:server`.
    Accounts,
    /// The counters whose values the nodes of a cluster have agreed on. A single server has none. Requires
    /// `read:counter:*`.
    Counters,
    /// The logs that have gained partitions. Requires `read:log:*`.
    RepartitionedLogs,
}

/// Requests a page of the catalog. Normally the cluster's leader responds. If the receiving node cannot reach a quorum,
/// that node responds itself.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ExportCatalog {
    /// The part to export.
    pub section: CatalogSection,
    /// The name after which the page starts. It is empty for the first page.
    pub after: String,
}

/// The response to [`ExportCatalog`]. Only the list for the requested section has entries, which are ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CatalogExport {
    /// Whether the node has no quorum, so that the page may be outdated.
    pub is_isolated: bool,
    /// The logs.
    pub logs: Vec<ExportedLog>,
    /// The accounts, each as the change that would recreate it.
    pub accounts: Vec<ChangeAccount>,
    /// The counters.
    pub counters: Vec<ExportedCounter>,
    /// The `after` value for the next page. It is empty on the last page.
    pub next: String,
}

/// A log in a [`CatalogExport`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ExportedLog {
    /// The description of the log, without the state of its partitions.
    pub description: LogDescription,
    /// The key-value space configuration, if the log stores a key-value space.
    pub space: Option<SpaceConfig>,
    /// The number of replicas of each partition. On a restored server, it is the number that each partition will get
    /// once more nodes have joined.
    pub replicas: u32,
    /// The write quorum among the replicas.
    pub quorum: u32,
    /// The partitions that have no replica on a live node.
    pub unavailable: Vec<u32>,
}

/// A counter in a [`CatalogExport`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ExportedCounter {
    /// The name.
    pub name: String,
    /// The configuration of the counter.
    pub config: CounterConfig,
    /// The highest number that was reserved, as far as the node knows.
    pub value: u64,
}
