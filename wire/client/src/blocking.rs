//! The blocking client, for programs without an async runtime. It runs the async client on one background thread.
//!
//! Each method calls the async method of the same name and waits for the result. If a method that waits is called on a
//! thread of a Tokio runtime, it returns [`ClientError::InsideRuntime`] instead of blocking the thread. The background
//! thread runs until the client and everything created from it are dropped. Requests that are still in flight at that
//! point are abandoned, so call [`Producer::close`] or [`Producer::flush`] first.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use pyralog_formats::ids::{LogId, Offset, PartitionId, Timestamp};
use pyralog_formats::merkle::{ConsistencyProof, InclusionProof};
use pyralog_formats::scarab::ScarabId;
use pyralog_wire::message::{
    ClusterDescription, ClusterJoined, ClusterNode, CounterConfig, CounterInfo, LogDescription,
    LogReplicas, LogRoute, MemberChange, NodeHealth, NodeStats, OffsetFound, PartitionDescription,
    PartitionUsage, Scrubbed,
};
use pyralog_wire::{LogChanges, LogConfig, LogOptions};

use self::runtime::BackgroundRuntime;
use crate::config::{ClientConfig, ConsumerConfig, ProducerConfig, StartFrom};
use crate::counters::CounterLease;
use crate::directory::ClusterId;
use crate::error::ClientError;
use crate::file_reader::FileReader;
use crate::groups::GroupProgress;
use crate::ids::{IdConfig, Ids, Timestamps};
use crate::record::Record;
use crate::tree::{TreeNodes, TreeState};
use crate::{
    Account, Acks, ChangeAccount, FetchedBatch, LatestRecord, ProducerStats, ReadLevel,
    RecordMetadata, Rights, Security, ServerInfo, SessionToken, Stored, Verifier, WrappedKey,
};

/// Defines wrapper types that hold an async value and the runtime that it runs on.
macro_rules! types {
    ($($(#[$attribute:meta])* $name:ident;)*) => {$(
        #[doc = concat!("See [`crate::", stringify!($name), "`].")]
        $(#[$attribute])*
        #[derive(Debug)]
        pub struct $name {
            inner: crate::$name,
            engine: Arc<BackgroundRuntime>,
        }
    )*};
}

/// Defines methods that block on the async methods of the same names.
macro_rules! waits {
    ($type:ident(&mut $this:ident) $methods:tt) => { waits!(@impl $type $this (&mut Self) $methods); };
    ($type:ident(&$this:ident) $methods:tt) => { waits!(@impl $type $this (&Self) $methods); };
    ($type:ident($this:ident) $methods:tt) => { waits!(@impl $type $this (Self) $methods); };
    (@impl $type:ident $this:ident ($receiver:ty) { $(
        $(#[$attribute:meta])*
        $name:ident($($argument:ident: $of:ty),*) -> $result:ty $(as $wrapped:ident)?;
    )* }) => {
        impl $type {$(
            #[doc = concat!("See [`crate::", stringify!($type), "::", stringify!($name), "`].\n\n# Errors\nFails if the async method fails.")]
            $(#[$attribute])*
            pub fn $name($this: $receiver, $($argument: $of),*) -> Result<$result, ClientError> {
                waits!(@made $this, $this.engine.wait($this.inner.$name($($argument),*)) $(, $wrapped)?)
            }
        )*}
    };
    (@made $this:ident, $waited:expr) => { $waited };
    // The returned handle shares the background thread.
    (@made $this:ident, $waited:expr, $wrapped:ident) => {
        $waited.map(|inner| $wrapped { inner, engine: Arc::clone(&$this.engine) })
    };
}

/// Defines methods that forward to the wrapped value without blocking.
macro_rules! tells {
    ($type:ident(&mut $this:ident) { $($name:ident($($argument:ident: $of:ty),*) $(-> $result:ty)?;)* }) => {
        impl $type {$(
            #[doc = concat!("See [`crate::", stringify!($type), "::", stringify!($name), "`].")]
            pub fn $name(&mut $this, $($argument: $of),*) $(-> $result)? {
                $this.inner.$name($($argument),*)
            }
        )*}
    };
    ($type:ident(&$this:ident) { $($([$const:tt])? $name:ident($($argument:ident: $of:ty),*) -> $result:ty;)* }) => {
        impl $type {$(
            #[doc = concat!("See [`crate::", stringify!($type), "::", stringify!($name), "`].")]
            #[must_use]
            pub $($const)? fn $name(&$this, $($argument: $of),*) -> $result {
                $this.inner.$name($($argument),*)
            }
        )*}
    };
}

// This module is declared after the macros because it uses them.
mod conditional;
mod leases;
mod runtime;
mod spaces;
mod transactions;
pub use conditional::ConditionalWriter;
pub use leases::Lease;
pub use spaces::{KeyWatcher, Space};
pub use transactions::TransactionalProducer;

types! {
    #[derive(Clone)]
    Client;
    Producer;
    #[must_use = "only this `Delivery` and `flush` report the outcome of the record"]
    Delivery;
    Consumer;
    StoredReader;
    KeyReader;
    GroupMember;
    GroupConsumer;
    /// Create one source per program, and clone it for each thread that generates ids.
    #[derive(Clone)]
    IdSource;
    Counter;
}

waits! { Client(&self) {
    create_log(log: &str, config: LogConfig) -> LogDescription;
    create_or_open_log(log: &str, config: LogConfig) -> LogDescription;
    create_log_with(log: &str, options: LogOptions) -> LogDescription;
    create_encrypted_log(log: &str, options: LogOptions, master: &str) -> LogDescription;
    rewrap_key(log: &str, master: &str) -> LogDescription;
    wrapped_key(log: &str, id: LogId) -> Option<WrappedKey>;
    log_properties(log: &str) -> Vec<crate::LogProperty>;
    key_partitioner(log: &str) -> crate::KeyPartitioner;
    set_log_property(log: &str, name: &str, value: Option<&str>) -> ();
    allow_large_records(log: &str, allows: bool) -> ();
    describe_log(log: &str) -> LogDescription;
    list_logs(prefix: &str) -> Vec<LogDescription>;
    alter_log(log: &str, changes: LogChanges) -> LogDescription;
    add_partitions(log: &str, partitions: u32) -> LogDescription;
    delete_log(log: &str) -> LogId;
    stats() -> NodeStats;
    health() -> NodeHealth;
    ping() -> Duration;
    metadata(log: &str) -> LogRoute;
    find_offset(log: &str, partition: impl Into<PartitionId>, at: StartFrom) -> OffsetFound;
    truncate_before(log: &str, partition: impl Into<PartitionId>, before: impl Into<Offset>) -> Offset;
    open_file(log: &str, partition: impl Into<PartitionId>, offset: impl Into<Offset>) -> Option<FileReader>;
    scrub(log: &str, partition: PartitionId) -> Scrubbed;
    erase(log: &str, id: crate::LogId, offsets: &std::collections::BTreeMap<PartitionId, Vec<std::ops::Range<Offset>>>) -> ();
    erasure_ends(log: &str) -> Vec<Offset>;
    latest(log: &str, key: &[u8]) -> Option<LatestRecord>;
    keys(log: &str) -> KeyReader as KeyReader;
    stored(log: &str, partition: PartitionId, from: Offset) -> StoredReader as StoredReader;
    append_stored(log: &str, partition: PartitionId, batches: Vec<u8>) -> Offset;
    producer(log: &str, config: ProducerConfig) -> Producer as Producer;
    consumer(log: &str, config: ConsumerConfig) -> Consumer as Consumer;
    consumer_at(log: &str, starts: impl IntoIterator<Item = (PartitionId, StartFrom)>, config: ConsumerConfig) -> Consumer as Consumer;
    checkpoint(log: &str, partition: PartitionId) -> TreeState;
    prove(log: &str, record: (PartitionId, Offset), tree_size: u64) -> InclusionProof;
    prove_consistency(log: &str, partition: PartitionId, sizes: (u64, u64)) -> ConsistencyProof;
    read_tree(log: &str, partition: PartitionId, nodes: (u64, u32)) -> TreeNodes;
    create_counter(counter: &str, config: CounterConfig) -> CounterInfo;
    counter_take(counter: &str, count: u32) -> Range<u64>;
    take_ids(count: u32) -> Vec<ScarabId>;
    #[cfg(feature = "receipts")]
    notarize(log: &str, document: crate::receipts::Document) -> String;
    describe_counter(counter: &str) -> CounterInfo;
    list_counters(prefix: &str) -> Vec<CounterInfo>;
    raise_counter(counter: &str, value: u64) -> CounterInfo;
    counter(counter: &str, lease: CounterLease) -> Counter as Counter;
    join_group(group: &str, log: &str) -> GroupMember as GroupMember;
    group_consumer(group: &str, log: &str, config: ConsumerConfig) -> GroupConsumer as GroupConsumer;
    groups() -> Vec<GroupProgress>;
    delete_group(group: &str) -> bool;
    ask_coordinator(request: Vec<u8>) -> Vec<u8>;
    describe_cluster() -> ClusterDescription;
    describe_health() -> crate::ClusterHealth;
    describe_ring() -> crate::RingDescription;
    list_replicas(log: &str) -> LogReplicas;
    describe_partition(log: &str, partition: impl Into<PartitionId>) -> PartitionDescription;
    set_replicas(log: &str, replicas: u32, quorum: u32) -> LogReplicas;
    quorums(log: &str) -> crate::Quorums;
    set_quorums(log: &str, quorums: crate::Quorums) -> ();
    create_log_in_mode(log: &str, options: crate::LogOptions, mode: crate::ReplicationMode) -> LogDescription;
    set_replication_mode(log: &str, mode: crate::ReplicationMode) -> ();
    move_leader(log: &str, partition: impl Into<PartitionId>, to: Option<u64>) -> LogReplicas;
    move_partition(log: &str, partition: impl Into<PartitionId>, to: &[u64]) -> ();
    list_moves(selection: crate::MoveSelection) -> Vec<crate::PartitionMove>;
    join_cluster(token: &str, node: ClusterNode) -> ClusterJoined;
    change_member(node: u64, change: MemberChange) -> ClusterDescription;
    join_obelisk(token: &str, node: ClusterNode) -> ClusterJoined;
    find_obelisks() -> Vec<crate::ShardAddress>;
    renew_token() -> ();
    rights() -> Rights;
    accounts() -> Vec<Account>;
    export_catalog(section: pyralog_wire::message::CatalogSection) -> pyralog_wire::message::CatalogExport;
    change_account(change: ChangeAccount) -> ();
} }
tells! { Client(&self) {
    server() -> ServerInfo;
    now() -> Timestamp;
    verifier(password: &str) -> Box<Verifier>;
} }

impl Client {
    /// See [`crate::Client::connect`].
    ///
    /// # Errors
    /// Returns the errors of the async method, or [`ClientError::InsideRuntime`] like every method that blocks.
    pub fn connect<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        config: ClientConfig,
    ) -> Result<Self, ClientError> {
        Self::connect_with(addresses, config, Security::default())
    }

    /// See [`crate::Client::connect_with`].
    ///
    /// # Errors
    /// Fails if the async method fails.
    pub fn connect_with<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        config: ClientConfig,
        security: Security,
    ) -> Result<Self, ClientError> {
        let engine = BackgroundRuntime::start()?;
        let inner = engine.wait(crate::Client::connect_with(addresses, config, security))?;
        Ok(Self { inner, engine })
    }

    /// See [`crate::Client::with_acks`].
    #[must_use]
    pub fn with_acks(&self, acks: Acks) -> Self {
        Self { inner: self.inner.with_acks(acks), engine: Arc::clone(&self.engine) }
    }

    /// See [`crate::Client::with_large_records`].
    #[must_use]
    pub fn with_large_records(&self) -> Self {
        Self { inner: self.inner.with_large_records(), engine: Arc::clone(&self.engine) }
    }

    /// See [`crate::Client::with_bounded_reads`].
    #[must_use]
    pub fn with_bounded_reads(&self) -> Self {
        Self { inner: self.inner.with_bounded_reads(), engine: Arc::clone(&self.engine) }
    }

    /// See [`crate::Client::with_quorum_reads`].
    #[must_use]
    pub fn with_quorum_reads(&self) -> Self {
        Self { inner: self.inner.with_quorum_reads(), engine: Arc::clone(&self.engine) }
    }

    /// See [`crate::Client::with_max_lag`].
    #[must_use]
    pub fn with_max_lag(&self, staleness: std::time::Duration) -> Self {
        Self { inner: self.inner.with_max_lag(staleness), engine: Arc::clone(&self.engine) }
    }

    /// See [`crate::Client::with_read_level`].
    #[must_use]
    pub fn with_read_level(&self, level: ReadLevel) -> Self {
        Self { inner: self.inner.with_read_level(level), engine: Arc::clone(&self.engine) }
    }

    /// See [`crate::Client::measure_logs`].
    ///
    /// # Errors
    /// Fails if the async method fails.
    pub fn measure_logs<N: AsRef<str>>(
        &self,
        logs: &[N],
    ) -> Result<Vec<PartitionUsage>, ClientError> {
        self.engine.wait(self.inner.measure_logs(logs))
    }
}

waits! { KeyReader(&mut self) {
    latest(key: &[u8]) -> Option<LatestRecord>;
    latest_in(partition: impl Into<PartitionId>, key: &[u8]) -> Option<LatestRecord>;
} }

waits! { Producer(&mut self) {
    flush() -> ();
} }
tells! { Producer(&self) {
    stats() -> ProducerStats;
    first_failure() -> Option<&ClientError>;
    token() -> SessionToken;
    payload_delivered() -> u64;
    [const] log() -> LogId;
    [const] partitions() -> u32;
} }

/// The background thread sends batches while the calling thread fills the next ones.
impl Producer {
    /// See [`crate::Producer::send`].
    ///
    /// # Errors
    /// Fails if the async method fails.
    pub fn send(&mut self, record: Record<'_>) -> Result<Delivery, ClientError> {
        loop {
            match self.inner.try_send(record) {
                Ok(inner) => return Ok(Delivery { inner, engine: Arc::clone(&self.engine) }),
                Err(ClientError::BufferFull) => self.engine.wait(self.inner.wait_for_room())?,
                Err(error) => return Err(error),
            }
        }
    }

    /// See [`crate::Producer::send_detached`].
    ///
    /// # Errors
    /// Fails if the async method fails.
    pub fn send_detached(&mut self, record: Record<'_>) -> Result<(), ClientError> {
        loop {
            match self.inner.try_send_detached(record) {
                Err(ClientError::BufferFull) => self.engine.wait(self.inner.wait_for_room())?,
                outcome => return outcome,
            }
        }
    }

    /// See [`crate::Producer::try_send_detached`]. Never blocks.
    ///
    /// # Errors
    /// Fails if the async producer's method fails.
    pub fn try_send_detached(&mut self, record: Record<'_>) -> Result<(), ClientError> {
        self.inner.try_send_detached(record)
    }

    /// See [`crate::Producer::send_all`].
    ///
    /// # Errors
    /// Fails if the async method fails.
    pub fn send_all<'r>(
        &mut self,
        records: impl IntoIterator<Item = Record<'r>>,
    ) -> Result<(), ClientError> {
        records.into_iter().try_for_each(|record| self.send_detached(record))
    }

    /// See [`crate::Producer::send_many`].
    ///
    /// # Errors
    /// Fails if the async method fails.
    pub fn send_many(&mut self, records: &[Record<'_>]) -> Result<(), ClientError> {
        self.engine.wait(self.inner.send_many(records))
    }

    /// See [`crate::Producer::flush`]. Waits for at most `after`. After a timeout, the next call resumes the flush.
    ///
    /// # Errors
    /// Returns the errors of the async method, or [`ClientError::Timeout`] if `after` elapses.
    pub fn flush_timeout(&mut self, after: Duration) -> Result<(), ClientError> {
        self.engine.wait_timeout("flush", after, self.inner.flush())
    }

    /// See [`crate::Producer::close`].
    ///
    /// # Errors
    /// Fails if the async method fails.
    pub fn close(mut self) -> Result<(), ClientError> {
        self.flush()
    }
}

tells! { Delivery(&self) {
    outcome() -> Option<Result<RecordMetadata, ClientError>>;
} }

impl Delivery {
    /// Blocks until the record is acknowledged or has failed.
    ///
    /// # Errors
    /// Fails if the record was not delivered. The error gives the cause.
    pub fn wait(self) -> Result<RecordMetadata, ClientError> {
        match self.inner.outcome() {
            Some(outcome) => outcome,
            None => self.engine.wait(self.inner),
        }
    }
}

waits! { StoredReader(&mut self) {
    #[expect(clippy::should_implement_trait, reason = "matches the name of the async reader's method")]
    next() -> Stored;
} }
tells! { StoredReader(&self) {
    position() -> Offset;
    [const] log() -> (ClusterId, LogId);
} }
tells! { StoredReader(&mut self) {
    keep_encrypted();
    read_any_replica();
    seek(to: Offset);
} }

waits! { Consumer(&mut self) {
    #[expect(clippy::should_implement_trait, reason = "matches the name of the async consumer's method")]
    next() -> Option<FetchedBatch>;
    seek(partition: impl Into<PartitionId>, to: StartFrom) -> ();
    skip(failure: &ClientError) -> ();
} }
tells! { Consumer(&self) {
    positions() -> Vec<(PartitionId, Offset)>;
    token() -> SessionToken;
} }

impl Consumer {
    /// See [`crate::Consumer::next`]. Waits for at most `after`. A timeout loses no records.
    ///
    /// # Errors
    /// Returns the errors of the async method, or [`ClientError::Timeout`] if `after` elapses.
    pub fn next_timeout(&mut self, after: Duration) -> Result<Option<FetchedBatch>, ClientError> {
        self.engine.wait_timeout("next", after, self.inner.next())
    }
}

waits! { GroupMember(&mut self) {
    consumer(config: ConsumerConfig) -> Consumer as Consumer;
    commit(positions: impl IntoIterator<Item = (PartitionId, Offset)>) -> ();
} }
tells! { GroupMember(&self) {
    positions() -> Vec<(PartitionId, Offset)>;
    previous() -> Option<&str>;
    set_back() -> &[(PartitionId, Offset)];
    [const] is_log_replaced() -> bool;
} }
waits! { GroupMember(self) {
    leave() -> ();
} }

waits! { GroupConsumer(&mut self) {
    #[expect(clippy::should_implement_trait, reason = "matches the name of the async consumer's method")]
    next() -> FetchedBatch;
    commit() -> ();
    seek(partition: impl Into<PartitionId>, to: StartFrom) -> ();
} }
waits! { GroupConsumer(self) {
    leave() -> ();
} }
tells! { GroupConsumer(&self) {
    positions() -> Vec<(PartitionId, Offset)>;
} }

impl GroupConsumer {
    /// See [`crate::GroupConsumer::next`]. Waits for at most `after`. A timeout loses no records.
    ///
    /// # Errors
    /// Returns the errors of the async method, or [`ClientError::Timeout`] if `after` elapses.
    pub fn next_timeout(&mut self, after: Duration) -> Result<FetchedBatch, ClientError> {
        self.engine.wait_timeout("next", after, self.inner.next())
    }
}

waits! { IdSource(&mut self) {
    next_many(count: u32) -> Ids;
} }
waits! { IdSource(&self) {
    timestamps(count: u32) -> Timestamps;
} }
tells! { IdSource(&self) {
    leased() -> u64;
} }

impl IdSource {
    /// See [`crate::IdSource::connect`].
    ///
    /// # Errors
    /// Returns the errors of the async method, or [`ClientError::InsideRuntime`] like every method that may block.
    pub fn connect<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        config: IdConfig,
    ) -> Result<Self, ClientError> {
        Self::connect_with(addresses, config, Security::default())
    }

    /// See [`crate::IdSource::connect_with`].
    ///
    /// # Errors
    /// Fails if the async method fails.
    pub fn connect_with<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        config: IdConfig,
        security: Security,
    ) -> Result<Self, ClientError> {
        let engine = BackgroundRuntime::start()?;
        let inner = engine.wait(crate::IdSource::connect_with(addresses, config, security))?;
        Ok(Self { inner, engine })
    }

    /// See [`crate::IdSource::try_next`]. Never blocks, so it can be called on any thread.
    pub fn try_next(&mut self) -> Option<ScarabId> {
        self.inner.try_next()
    }

    /// See [`crate::IdSource::next`].
    ///
    /// # Errors
    /// Fails if the async method fails.
    #[expect(
        clippy::should_implement_trait,
        reason = "matches the name of the async source's method"
    )]
    pub fn next(&mut self) -> Result<ScarabId, ClientError> {
        match self.inner.try_next() {
            Some(id) => Ok(id),
            None => self.engine.wait(self.inner.next()),
        }
    }
}

tells! { Counter(&self) {
    left() -> u64;
    [const] lost() -> u64;
} }
tells! { Counter(&mut self) {
    try_next() -> Option<u64>;
} }

impl Counter {
    /// See [`crate::Counter::next`].
    ///
    /// # Errors
    /// Fails if the async method fails.
    #[expect(
        clippy::should_implement_trait,
        reason = "matches the name of the async counter's method"
    )]
    pub fn next(&mut self) -> Result<u64, ClientError> {
        match self.inner.try_next() {
            Some(number) => Ok(number),
            None => self.engine.wait(self.inner.next()),
        }
    }
}
