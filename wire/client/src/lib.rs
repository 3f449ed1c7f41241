//! The native client: router, batcher, retry and sessions, with a Tokio and a blocking shell.
//!
//! `docs/clients/rust.md` is the guide. How it is made:
//!
//! ```text
//! Producer --(open batch)--> slot <--(takes it)-- driver --(batches)--> link --> socket
//!    ^ fills columns                               ^ obeys dispatch::Dispatcher    ^ one per shard
//! Consumer <--(batches)-- fetch (one per partition, obeys cursor::Cursor) <-- link
//! Client --(finds, makes links)--> hub
//! IdSource <--(blocks of ids)-- ids/task (obeys fleet::Fleet) <-- links of its own, one per node
//! ```
//!
//! What decides is pure: [`dispatch`] and [`window`] (batches of a producer: order, sessions,
//! retries, deadlines), [`stage`] (from records to the bytes that are sent), [`cursor`] and
//! [`reading`] (position of a consumer, judgement of an answer), [`verifying`] (whether it is what the server has
//! stated), [`exchange`] (requests of a
//! connection), [`directory`] (where shards listen), [`fleet`] (which node is asked for ids, and which
//! is believed), [`backoff`], the partitioner. They take the
//! time and a seeded generator as arguments, return commands, and are tested against a model of a
//! treacherous server. What does is tasks: `driver` and `fetch` carry out the commands, `link` owns a
//! socket, `hub` the connections, and `ask` says over which of them a request goes, how long and how
//! often. [`blocking`] runs the same tasks on a thread of its own. Tasks, time, sockets and random
//! numbers come from a [`host`]: Tokio in programs, a simulated world in `tools/sim`. Every queue
//! between them has a limit; see [`limits`].
//!
//! Bytes of a record: copied once into the open batch (`pyralog_formats::batch::RowsBuilder`), hashed
//! once, written to the socket from there. Bytes that are read: from the socket into an aligned
//! buffer, of which records are views.
#![forbid(unsafe_code)]

pub mod backoff;
pub mod blocking;
pub mod cursor;
pub mod directory;
pub mod dispatch;
pub mod exchange;
pub mod fleet;
#[doc(hidden)]
pub mod host;
pub mod limits;
pub mod reading;
pub mod stage;
pub mod verifying;
pub mod window;

mod accounts;
mod ask;
mod client;
mod cluster;
mod config;
mod consumer;
mod counters;
mod delivery;
mod driver;
mod error;
mod fetch;
mod fetched;
mod file_reader;
mod group_consumer;
mod groups;
mod growth;
mod hub;
mod ids;
mod keyed;
mod ledger;
mod link;
mod logs;
mod partitioner;
mod producer;
mod read_level;
mod receive;
mod record;
mod scrub;
mod security;
mod session_token;
mod slot;
mod spaces;
mod stored;
mod tls;
mod tree;
mod trust_file;
mod verify;

pub use client::Client;
pub use config::{
    ClientConfig, ConsumerConfig, OnOutOfRange, ProducerConfig, StartFrom, Stop, Verify,
};
pub use consumer::Consumer;
pub use counters::{Counter, CounterLease, Gaps};
pub use delivery::{Delivery, RecordMetadata};
pub use error::ClientError;
pub use fetched::{FetchedBatch, FetchedRecord};
pub use file_reader::FileReader;
pub use group_consumer::GroupConsumer;
pub use groups::{CommittedPosition, GroupMember, GroupProgress};
pub use hub::ServerInfo;
pub use ids::{IdConfig, IdSource, Ids, Timestamps};
pub use keyed::{KeyReader, LatestRecord};
pub use ledger::ProducerStats;
pub use partitioner::{Partitioner, partition_of_key};
pub use producer::Producer;
pub use read_level::ReadLevel;
pub use record::Record;
pub use security::Security;
pub use session_token::SessionToken;
pub use spaces::{KeyChange, KeyPage, KeyWatcher, Space, Versioned};
pub use stored::{Stored, StoredBatches, StoredReader};
pub use tls::Tls;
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
    CounterMode, CreateSpace, DamagedRange, EpochBegan, Eviction, Gauge, LogDescription,
    LogReplicas, LogRoute, MemberChange, MemberCondition, MemberHealth, MemberState, NodeHealth,
    NodeStats, OffsetFound, PartitionDescription, PartitionInfo, PartitionReplicas, PartitionUsage,
    Quota, ReplicaDescription, ReplicaStatus, Scrubbed, ShardAddress, ShardStats, SpaceConfig,
    SpaceInfo, SpaceStats, StoreInfo, TreeInfo, WrappedKey,
};
pub use pyralog_wire::name::{AUDIT_LOG, VIEWS_LOG, is_internal};
pub use pyralog_wire::resp::Reply;
pub use pyralog_wire::rights::{Grant, Permission, Rights, Scope};
pub use pyralog_wire::scram::Verifier;
pub use pyralog_wire::{
    Compaction, ErrorCode, ErrorDetail, ErrorReply, Integrity, LogChanges, LogConfig, LogOptions,
    LogStorage, Retention, Retry,
};

/// Compiles the examples of the manual.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/clients/rust.md")]
mod manual {}
