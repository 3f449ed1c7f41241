//! Messages about key-value spaces. A space is a log of the same name that only the server writes to.

use core::fmt;

use pyralog_formats::durability::Durability;
use pyralog_formats::ids::{LogId, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

use crate::config::{ConfigError, range};
use crate::limits::{MEMORY_BYTES_MAX, MEMORY_BYTES_MIN, TTL_MS_MAX};
use crate::raw::Level;
use crate::resp::Reply;

/// Which keys go when a space is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Eviction {
    /// None: what needs more memory is refused.
    #[default]
    Refuse,
    /// Those that were not used for the longest time.
    Lru,
    /// Those that are used least often.
    Lfu,
    /// Those that expire first; then as `Lru`.
    Ttl,
}

impl Eviction {
    /// Every one.
    pub const ALL: [Self; 4] = [Self::Refuse, Self::Lru, Self::Lfu, Self::Ttl];

    /// The word for it in flags and settings.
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

/// What can be changed about a space. The catalog stores this as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SpaceConfig {
    /// Memory of all its partitions together, which share it equally.
    pub memory_bytes: u64,
    /// Which keys go when that is used up.
    pub evict: Eviction,
    /// Milliseconds after which a key expires that was written without a time of its own; 0 for never.
    pub ttl_ms: u64,
    /// The number by which clients of Redis select it.
    pub database: Option<u16>,
}

impl Default for SpaceConfig {
    /// A gibibyte, of which nothing goes by itself.
    fn default() -> Self {
        Self { memory_bytes: 1 << 30, evict: Eviction::Refuse, ttl_ms: 0, database: None }
    }
}

impl SpaceConfig {
    /// Whether it suits a space with so many partitions.
    ///
    /// # Errors
    /// The first field that does not.
    pub fn check(&self, partitions: u32) -> Result<(), ConfigError> {
        let least = MEMORY_BYTES_MIN * u64::from(partitions);
        range("memory_bytes", self.memory_bytes, least, MEMORY_BYTES_MAX)?;
        range("ttl_ms", self.ttl_ms, 0, TTL_MS_MAX)
    }
}

/// Creates a space.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CreateSpace {
    /// Its name.
    pub name: String,
    /// How many partitions; 0 for one on each core.
    pub partitions: u32,
    /// What an acknowledgement means. With `memory` the space has no files.
    #[rkyv(with = Level)]
    pub durability: Durability,
    /// The master key, if its files are to be encrypted with another one than the server's default.
    pub master: Option<String>,
    /// The rest.
    pub config: SpaceConfig,
}

impl CreateSpace {
    /// A space in memory alone, with a partition on each core.
    #[must_use]
    pub fn new(name: &str, config: SpaceConfig) -> Self {
        let (name, durability) = (name.to_owned(), Durability::Memory);
        Self { name, partitions: 0, durability, master: None, config }
    }
}

/// Gives a space another configuration.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AlterSpace {
    /// Its name.
    pub name: String,
    /// The whole new configuration.
    pub config: SpaceConfig,
}

/// Asks for all spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ListSpaces {}

/// The answer to [`ListSpaces`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SpaceList {
    /// Oldest first.
    pub spaces: Vec<SpaceInfo>,
}

/// A space as the catalog knows it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SpaceInfo {
    /// Its name.
    pub name: String,
    /// Its log.
    pub log: LogId,
    /// How many partitions.
    pub partitions: u32,
    /// What an acknowledgement means.
    #[rkyv(with = Level)]
    pub durability: Durability,
    /// The rest.
    pub config: SpaceConfig,
}

/// Has a partition of a space carry out the [commands](crate::resp) of the payload, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AskSpace {
    /// The log of the space.
    pub log: LogId,
    /// The partition that has the keys.
    pub partition: PartitionId,
    /// Names a client that waits for elements or messages; with 0, no command waits.
    pub client: u64,
    /// Whether the commands may change something. That takes the permission to write.
    pub may_write: bool,
    /// Whether replies are in version 3 of the protocol.
    pub is_resp3: bool,
}

/// The answer to an [`AskSpace`]. The payload has the replies. A long request is carried out in part: send the rest again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SpaceAnswered {
    /// Commands that were carried out: at least one.
    pub commands: u32,
    /// Their bytes.
    pub bytes: u32,
}

macro_rules! stats {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// The numbers of a space, or of one of its partitions since that was loaded.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct SpaceStats { $($(#[doc = $doc])+ pub $name: u64,)+ }

        impl SpaceStats {
            /// What each number is, in the order of [`Self::named`].
            pub const MEANINGS: &[&str] = &[$(concat!($($doc),+)),+];

            /// Each number with its name, in the order in which the command `STATS` replies them.
            #[must_use]
            pub fn named(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name)),+]
            }

            /// Adds what a partition has replied to `STATS`.
            pub fn add(&mut self, reply: &Reply) {
                let Reply::List(numbers) = reply else { return };
                let mut numbers = numbers.iter().map(|number| match number {
                    Reply::Integer(number) => number.unsigned_abs(),
                    _ => 0,
                });
                self.merge(&Self { $($name: numbers.next().unwrap_or(0)),+ });
            }

            /// Adds those of another partition.
            pub fn merge(&mut self, other: &Self) {
                let longest_step_us = self.longest_step_us.max(other.longest_step_us);
                *self = Self { $($name: self.$name.saturating_add(other.$name)),+ };
                self.longest_step_us = longest_step_us;
            }
        }
    };
}

stats! {
    /// Keys of a space.
    keys,
    /// Keys that will expire.
    expiring_keys,
    /// Bytes of memory that count against the budget.
    memory_bytes,
    /// Commands carried out.
    commands,
    /// Reads that found their key.
    hits,
    /// Reads that did not find it.
    misses,
    /// Keys that went to make room.
    evicted_keys,
    /// Keys that went because their time was up.
    expired_keys,
    /// Clients that wait for an element.
    blocked_clients,
    /// The longest that the space has held a core at a time, in microseconds.
    longest_step_us,
    /// Partitions that are still being read from the log.
    loading_partitions,
}
