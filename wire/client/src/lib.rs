//! The native Pyralog client, with routing, batching, retries and producer sessions. It has an async API for Tokio and
//! a blocking API.
//!
//! The user guide is `docs/clients/rust.md`. The client is structured as follows:
//!
//! ```text
//! Producer --(open batch)--> slot <--(takes it)-- driver --(batches)--> link --> socket
//!    ^ fills columns                               ^ obeys dispatch::Dispatcher    ^ one per shard
//! Consumer <--(batches)-- fetch (one per partition, obeys cursor::Cursor) <-- link
//! Client --(finds, makes links)--> hub
//! IdSource <--(blocks of ids)-- ids/task (obeys fleet::Fleet) <-- links of its own, one per node
//! ```
//!
//! Pure state machines make the decisions. `dispatch` and `window` handle the order, sessions, retries and
//! deadlines of a producer's batches, and `stage` encodes the batches. `cursor` and `reading` track a consumer's
//! position and validate responses, and `verifying` checks batches against the server's checkpoints. `exchange`
//! tracks the requests of a connection, `directory` tracks shard addresses, and `fleet` selects and validates the
//! nodes that issue ids. These modules, `backoff` and the partitioner take the time and a seeded random number
//! generator as arguments, return commands, and are tested against a model of a faulty server. Tasks do the I/O:
//! `driver` and `fetch` execute the commands, `link` owns a socket, and `hub` manages the connections. `ask` chooses
//! the connection, timeout and retries of a request. [`blocking`] runs the same tasks on a background thread. Tasks,
//! time, sockets and random numbers come from a [`host`], which is Tokio in applications and a simulation in
//! `tools/sim`. Every queue between the tasks is bounded; see [`limits`].
//!
//! The bytes of a produced record are copied once into the open batch (`pyralog_formats::batch::RowsBuilder`), hashed
//! once, and written to the socket directly from that batch. Fetched bytes are read from the socket into an aligned
//! buffer, and records are views into that buffer.
#![forbid(unsafe_code)]

pub mod blocking;
#[doc(hidden)]
pub mod host;
pub mod limits;
#[cfg(feature = "receipts")]
pub mod receipts;

mod accounts;
mod backoff;
mod client;
mod clock;
mod cluster;
mod conditional;
mod config;
mod consumer;
mod counters;
mod cursor;
mod delivery;
mod directory;
mod dispatch;
mod driver;
mod erasure;
mod error;
mod exchange;
mod fetch;
mod fetched;
mod file_reader;
mod fleet;
mod group_consumer;
mod groups;
mod hub;
mod ids;
mod key_reader;
mod leases;
mod ledger;
mod link;
mod logs;
mod new_partitions;
mod partitioner;
mod pinned_log;
mod producer;
mod read_level;
mod reading;
mod receive;
mod record;
mod requests;
mod scrub;
mod security;
mod session_token;
mod slot;
mod spaces;
mod stage;
mod state_log;
mod stored;
mod tls;
mod transactions;
mod tree;
mod trust_file;
mod verify;
mod verifying;
mod window;

pub use client::Client;
pub use conditional::{ConditionalConfig, ConditionalOutcome, ConditionalWriter};
pub use config::{
    ClientConfig, ConsumerConfig, OnOutOfRange, ProducerConfig, StartFrom, Stop, Verify,
};
pub use consumer::Consumer;
pub use counters::{Counter, CounterLease, Gaps};
pub use delivery::{Delivery, RecordMetadata};
pub use directory::ClusterId;
pub use dispatch::Refusal;
pub use error::ClientError;
pub use fetched::{FetchedBatch, FetchedRecord};
pub use file_reader::FileReader;
pub use group_consumer::GroupConsumer;
pub use groups::{CommittedPosition, GroupMember, GroupProgress};
pub use hub::ServerInfo;
pub use ids::{IdConfig, IdSource, Ids, Timestamps};
pub use key_reader::{KeyReader, LatestRecord};
pub use leases::{Lease, LeaseConfig};
pub use ledger::ProducerStats;
pub use partitioner::{KeyPartitioner, Partitioner};
#[doc(hidden)]
pub use pinned_log::{AppendFailure, AppendNumber, PinnedLog};
pub use producer::Producer;
pub use read_level::ReadLevel;
pub use record::Record;
#[doc(hidden)]
pub use security::LoginRelay;
pub use security::Security;
pub use session_token::SessionToken;
pub use spaces::{KeyChange, KeyPage, KeyWatcher, Space, Versioned};
#[doc(hidden)]
pub use state_log::StateLog;
pub use stored::{Stored, StoredBatches, StoredReader};
pub use tls::Tls;
pub use transactions::{LogSnapshot, TransactionConfig, TransactionalProducer};
pub use tree::{TreeNodes, TreeState};
pub use verifying::Unverified;

pub use pyralog_formats::batch::{BatchHeader, Codec, Headers, RecordView, Rows};
pub use pyralog_formats::durability::{Acks, Durability};
pub use pyralog_formats::ids::{LogId, Offset, PartitionId, Timestamp};
pub use pyralog_formats::proof::PublicKey;
pub use pyralog_formats::scarab::{ScarabId, Slot, Tick};
pub use pyralog_wire::message::{
    Account, AccountKind, ChangeAccount, ClusterDescription, ClusterGroup, ClusterHealth,
    ClusterJoined, ClusterMember, ClusterNode, CompactionInfo, CounterConfig, CounterInfo,
    CounterMode, CreateSpace, DamagedRange, EpochBegan, Eviction, Fence, Gauge, LeaseInfo,
    LogDescription, LogProperty, LogReplicas, LogRoute, MemberChange, MemberCondition,
    MemberHealth, MemberState, MoveSelection, NodeHealth, NodeStats, OffsetFound,
    PartitionDescription, PartitionInfo, PartitionMove, PartitionReplicas, PartitionUsage, Quota,
    ReplicaDescription, ReplicaStatus, Scrubbed, ShardAddress, ShardStats, SpaceConfig, SpaceInfo,
    SpaceStats, StoreInfo, TreeInfo, WrappedKey,
};
pub use pyralog_wire::message::{GossipState, RingDescription, RingMember};
pub use pyralog_wire::name::{AUDIT_LOG, VIEWS_LOG, is_internal};
pub use pyralog_wire::resp::Reply;
pub use pyralog_wire::rights::{Grant, Permission, Rights, Scope};
pub use pyralog_wire::scram::Verifier;
pub use pyralog_wire::{
    Compaction, ErrorCode, ErrorDetail, ErrorReply, Integrity, LogChanges, LogConfig, LogOptions,
    LogStorage, Quorums, ReplicationMode, Retention, Retry,
};

/// Compiles the examples of the manual.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/clients/rust.md")]
mod manual {}

/// Compiles the examples of the manual page about leases.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/clients/leases.md")]
mod leases_manual {}
