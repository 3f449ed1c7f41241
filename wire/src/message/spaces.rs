//! Messages about key-value spaces. A space is backed by a log of the same name, which only the server writes to.

use core::fmt;

use pyralog_formats::durability::Durability;
use pyralog_formats::ids::{LogId, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

use crate::config::{ConfigError, range};
use crate::limits::{MEMORY_BYTES_MAX, MEMORY_BYTES_MIN, TTL_MS_MAX};
use crate::raw::DurabilityAsNumber;
use crate::resp::Reply;

/// The policy that selects the keys to evict when a key-value space is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Eviction {
    /// Evicts nothing, and rejects commands that need more memory.
    #[default]
    Refuse,
    /// Evicts the least recently used keys.
    Lru,
    /// Evicts the least frequently used keys.
    Lfu,
    /// Evicts the keys that expire soonest, and then falls back to `Lru`.
    Ttl,
}

impl Eviction {
    /// All eviction policies.
    pub const ALL: [Self; 4] = [Self::Refuse, Self::Lru, Self::Lfu, Self::Ttl];

    /// Returns the name of the policy in flags and settings.
    #[must_use]
    pub const fn word(self) -> &'static str {
        ["refuse", "lru", "lfu", "ttl"][self as usize]
    }
}

impl fmt::Display for Eviction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// The changeable settings of a key-value space. The catalog stores this type unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SpaceConfig {
    /// The total memory budget in bytes, which the partitions share equally.
    pub memory_bytes: u64,
    /// The eviction policy that applies when the memory budget is used up.
    pub evict: Eviction,
    /// The default time to live in milliseconds, for keys written without their own expiry. 0 means no expiry.
    pub ttl_ms: u64,
    /// The database number by which Redis clients select the space.
    pub database: Option<u16>,
}

impl Default for SpaceConfig {
    /// Returns a budget of 1 GiB, with no eviction and no default expiry.
    fn default() -> Self {
        Self { memory_bytes: 1 << 30, evict: Eviction::Refuse, ttl_ms: 0, database: None }
    }
}

impl SpaceConfig {
    /// Checks that the configuration is valid for a space with `partitions` partitions.
    ///
    /// # Errors
    /// Returns an error for the first invalid field.
    pub fn check(&self, partitions: u32) -> Result<(), ConfigError> {
        let least = MEMORY_BYTES_MIN * u64::from(partitions);
        range("memory_bytes", self.memory_bytes, least, MEMORY_BYTES_MAX)?;
        range("ttl_ms", self.ttl_ms, 0, TTL_MS_MAX)
    }
}

/// Creates a key-value space.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CreateSpace {
    /// The name.
    pub name: String,
    /// The number of partitions. 0 creates one, or one per core on a server with `redis.core_ports`.
    pub partitions: u32,
    /// The durability that an acknowledgement guarantees. With `memory` durability, the space has no files.
    #[rkyv(with = DurabilityAsNumber)]
    pub durability: Durability,
    /// The name of the master key for encrypting the space's files, if it differs from the server's default.
    pub master: Option<String>,
    /// The settings that can be changed later.
    pub config: SpaceConfig,
}

impl CreateSpace {
    /// Creates a request for a space with the default number of partitions. It is `synced`, unless an eviction policy makes it a
    /// cache, which is kept in memory.
    #[must_use]
    pub fn new(name: &str, config: SpaceConfig) -> Self {
        let is_cache = config.evict != Eviction::Refuse;
        let durability = if is_cache { Durability::Memory } else { Durability::Synced };
        Self { name: name.to_owned(), partitions: 0, durability, master: None, config }
    }
}

/// Creates a key-value space with a given number of replicas. This is the only way to replicate an in-memory space.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CreateReplicatedSpace {
    /// The space.
    pub space: CreateSpace,
    /// The number of replicas of each partition. The write quorum is a majority of them.
    pub replicas: u32,
}

/// Replaces the configuration of a key-value space.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AlterSpace {
    /// The name.
    pub name: String,
    /// The complete new configuration.
    pub config: SpaceConfig,
}

/// Requests the list of all key-value spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ListSpaces {}

/// The response to [`ListSpaces`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SpaceList {
    /// The spaces, from oldest to newest.
    pub spaces: Vec<SpaceInfo>,
}

/// The catalog entry of a key-value space.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SpaceInfo {
    /// The name.
    pub name: String,
    /// The log that the partition belongs to.
    pub log: LogId,
    /// The number of partitions.
    pub partitions: u32,
    /// The durability that an acknowledgement guarantees.
    #[rkyv(with = DurabilityAsNumber)]
    pub durability: Durability,
    /// The settings that can be changed later.
    pub config: SpaceConfig,
}

/// Executes the [commands](crate::resp) in the payload, in order, on one partition of a key-value space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AskSpace {
    /// The log of the space.
    pub log: LogId,
    /// The partition that owns the keys.
    pub partition: PartitionId,
    /// The id of the client, if its commands may block to wait for elements or messages. With 0, no command blocks.
    pub client: u64,
    /// Whether the commands may modify data. This requires the write permission.
    pub may_write: bool,
    /// Whether replies are encoded in RESP3.
    pub is_resp3: bool,
}

/// The response to an [`AskSpace`]. The payload contains the replies. A long request is executed only in part, and the
/// caller must resend the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SpaceAnswered {
    /// The number of executed commands, which is at least one.
    pub commands: u32,
    /// The size of the executed commands in bytes.
    pub bytes: u32,
}

macro_rules! stats {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// The statistics of a key-value space or of one of its partitions. A partition's statistics cover the time
        /// since it was loaded.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct SpaceStats { $($(#[doc = $doc])+ pub $name: u64,)+ }

        impl SpaceStats {
            /// The description of each statistic, in the order of [`Self::named`].
            pub const MEANINGS: &[&str] = &[$(concat!($($doc),+)),+];

            /// Returns each statistic with its name, in the order of the reply to the `STATS` command.
            #[must_use]
            pub fn named(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name)),+]
            }

            /// Adds the statistics from one partition's `STATS` reply to these totals.
            pub fn add(&mut self, reply: &Reply) {
                let Reply::List(numbers) = reply else { return };
                let mut numbers = numbers.iter().map(|number| match number {
                    Reply::Integer(number) => number.unsigned_abs(),
                    _ => 0,
                });
                self.merge(&Self { $($name: numbers.next().unwrap_or(0)),+ });
            }

            /// Adds the statistics of another partition.
            pub fn merge(&mut self, other: &Self) {
                let longest_step_us = self.longest_step_us.max(other.longest_step_us);
                *self = Self { $($name: self.$name.saturating_add(other.$name)),+ };
                self.longest_step_us = longest_step_us;
            }
        }
    };
}

stats! {
    /// Keys in the key-value space.
    keys,
    /// Keys that have an expiry time.
    expiring_keys,
    /// Bytes of memory that count against the budget.
    memory_bytes,
    /// Commands executed.
    commands,
    /// Reads that found their key.
    hits,
    /// Reads that did not find their key.
    misses,
    /// Keys evicted to free memory.
    evicted_keys,
    /// Keys removed because they expired.
    expired_keys,
    /// Clients that are blocked waiting for an element.
    blocked_clients,
    /// Longest time that the space has occupied a core without yielding, in microseconds.
    longest_step_us,
    /// Partitions that are still being loaded from the log.
    loading_partitions,
}
