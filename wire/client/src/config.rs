//! Settings of clients, producers and consumers, with their defaults and validation.

use std::path::PathBuf;
use std::time::Duration;

use pyralog_formats::batch::{BuilderConfig, Codec};
use pyralog_formats::durability::Durability;
use pyralog_formats::ids::{Offset, PartitionId, Timestamp};
use pyralog_formats::proof::PublicKey;
use pyralog_wire::limits::{FETCH_BYTES_MAX, WAIT_MS_MAX};
use pyralog_wire::message::{FetchFrom, LogRoute};

use crate::backoff::Backoff;
use crate::error::ClientError;
use crate::limits::{
    BACKOFF_MAX_DEFAULT, BACKOFF_MIN_DEFAULT, BATCH_BYTES_DEFAULT, BATCH_BYTES_MAX,
    BUFFER_BYTES_DEFAULT, BUFFER_BYTES_MAX, CONNECT_TIMEOUT_DEFAULT, DELIVERY_TIMEOUT_DEFAULT,
    FETCH_BYTES_DEFAULT, FETCH_WAIT_DEFAULT, IN_FLIGHT_MAX, KEYS_MAX, LINGER_DEFAULT, LINGER_MAX,
    RECORDS_PER_BATCH_MAX, REQUEST_TIMEOUT_DEFAULT, SAMPLED_ONE_OF_MAX, STALENESS_MIN, TIMEOUT_MAX,
};
use crate::partitioner::Partitioner;
use crate::window::Policy;

/// Settings of a client: its name, timeouts and backoff. They apply to everything created from the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientConfig {
    /// The name of the program, shown in the server's log messages.
    pub name: String,
    /// The timeout for connecting to one address, including the handshake.
    pub connect_timeout: Duration,
    /// The timeout for an administrative request, and for one attempt of an append. A fetch gets this timeout plus the
    /// time that it may wait for new records at the tail.
    pub request_timeout: Duration,
    /// The initial backoff between retries.
    pub backoff_min: Duration,
    /// The maximum backoff between retries.
    pub backoff_max: Duration,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            name: "pyralog-client".to_owned(),
            connect_timeout: CONNECT_TIMEOUT_DEFAULT,
            request_timeout: REQUEST_TIMEOUT_DEFAULT,
            backoff_min: BACKOFF_MIN_DEFAULT,
            backoff_max: BACKOFF_MAX_DEFAULT,
        }
    }
}

impl ClientConfig {
    /// Checks that every setting is within its range.
    ///
    /// # Errors
    /// Returns [`ClientError::Config`] for the first invalid setting.
    pub fn check(&self) -> Result<(), ClientError> {
        timeout("connect_timeout", self.connect_timeout)?;
        timeout("request_timeout", self.request_timeout)?;
        timeout("backoff_min", self.backoff_min)?;
        timeout("backoff_max", self.backoff_max)?;
        if self.backoff_min > self.backoff_max {
            return Err(ClientError::config("backoff_min", "must not exceed `backoff_max`"));
        }
        Ok(())
    }

    /// Returns the backoff policy for retries.
    pub(crate) const fn backoff(&self) -> Backoff {
        Backoff { min: self.backoff_min, max: self.backoff_max }
    }
}

/// Settings of a producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerConfig {
    /// The durability that a record must reach before it is acknowledged. `None` uses the log's durability.
    pub durability: Option<Durability>,
    /// The time that an open batch waits for more records. If this is zero, a batch accumulates records only while its
    /// partition has another batch in flight.
    pub linger: Duration,
    /// The size at which a batch is full, in bytes.
    pub batch_bytes: usize,
    /// The number of records at which a batch is full.
    pub records_max: usize,
    /// The compression codec for batches.
    pub codec: Codec,
    /// The maximum number of batches in flight per partition, at most [`IN_FLIGHT_MAX`].
    pub in_flight: usize,
    /// The size of the producer's buffer, in bytes. While unacknowledged batches fill the buffer, sending a record
    /// waits.
    pub buffer_bytes: usize,
    /// The time after which an unacknowledged record fails, including the time spent on retries. Records of similar age
    /// time out together. A record never times out early. It may time out late, by up to a sixteenth of this timeout or
    /// by `linger`, whichever is longer.
    pub delivery_timeout: Duration,
    /// The strategy that chooses the partition of a record.
    pub partitioner: Partitioner,
}

impl Default for ProducerConfig {
    fn default() -> Self {
        Self {
            durability: None,
            linger: LINGER_DEFAULT,
            batch_bytes: BATCH_BYTES_DEFAULT,
            records_max: RECORDS_PER_BATCH_MAX,
            codec: Codec::None,
            in_flight: IN_FLIGHT_MAX,
            buffer_bytes: BUFFER_BYTES_DEFAULT,
            delivery_timeout: DELIVERY_TIMEOUT_DEFAULT,
            partitioner: Partitioner::KeyHash,
        }
    }
}

impl ProducerConfig {
    /// Checks that every setting is within its range and consistent with the others.
    ///
    /// # Errors
    /// Returns [`ClientError::Config`] for the first invalid setting.
    pub fn check(&self) -> Result<(), ClientError> {
        timeout("delivery_timeout", self.delivery_timeout)?;
        if self.linger > LINGER_MAX {
            return Err(ClientError::config("linger", format!("must be at most {LINGER_MAX:?}")));
        }
        range("batch_bytes", self.batch_bytes, 1..=BATCH_BYTES_MAX)?;
        range("records_max", self.records_max, 1..=RECORDS_PER_BATCH_MAX)?;
        range("in_flight", self.in_flight, 1..=IN_FLIGHT_MAX)?;
        if !self.codec.is_built_in() {
            let codec = self.codec.name();
            return Err(ClientError::config(
                "codec",
                format!("requires the Cargo feature `{codec}`"),
            ));
        }
        // The buffer must hold two batches: one fills while the other is sent.
        range("buffer_bytes", self.buffer_bytes, self.batch_bytes * 2..=BUFFER_BYTES_MAX)
    }

    /// Returns these settings with `batch_bytes` capped for an in-memory log that keeps at most `memory_bytes_max`
    /// bytes per partition. Such a partition accepts appends of up to a quarter of `memory_bytes_max`. The cap is an
    /// eighth, which leaves room for headers.
    #[must_use]
    pub fn for_memory(self, memory_bytes_max: u64) -> Self {
        let most = usize::try_from(memory_bytes_max / 8).unwrap_or(usize::MAX);
        Self { batch_bytes: self.batch_bytes.min(most), ..self }
    }

    /// Returns the settings for the batch builder.
    #[must_use]
    pub fn builder(&self) -> BuilderConfig {
        BuilderConfig {
            codec: self.codec,
            batch_bytes_max: self.batch_bytes,
            records_max: self.records_max,
            ..BuilderConfig::default()
        }
    }

    /// Returns the settings that the producer's state machine (`crate::dispatch`) needs.
    #[must_use]
    pub(crate) fn policy(&self, client: &ClientConfig) -> Policy {
        Policy {
            in_flight_max: self.in_flight,
            linger: self.linger,
            delivery_timeout: self.delivery_timeout,
            request_timeout: client.request_timeout,
            backoff: client.backoff(),
        }
    }
}

/// The position at which reading starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StartFrom {
    /// Start at the oldest record.
    #[default]
    Earliest,
    /// Start at the next record that is appended.
    Latest,
    /// Start at this offset.
    Offset(Offset),
    /// Start at the first record whose create timestamp, set by its producer, is at or after this timestamp. All later
    /// records are returned too, regardless of their timestamps.
    Time(Timestamp),
}

impl From<StartFrom> for FetchFrom {
    fn from(from: StartFrom) -> Self {
        match from {
            StartFrom::Earliest => Self::Earliest,
            StartFrom::Latest => Self::Latest,
            StartFrom::Offset(offset) => Self::Offset(offset),
            StartFrom::Time(time) => Self::Time(time),
        }
    }
}

/// The action of a consumer whose position is outside the partition's range of offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnOutOfRange {
    /// Return [`ClientError::OutOfRange`].
    #[default]
    Error,
    /// Resume at the oldest record.
    Earliest,
    /// Resume at the next record that is appended.
    Latest,
}

/// The point at which a consumer stops reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stop {
    /// Never stop: wait for new records.
    #[default]
    Never,
    /// Stop at the end offset that each partition had when it was first fetched.
    AtEnd,
}

/// Selects the batches that a consumer verifies against the server's checkpoints; see `docs/concepts/proofs.md`. The
/// log must have checkpoints ([`crate::Integrity`]).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verify {
    /// Verify only checksums, which detect accidental corruption.
    #[default]
    Off,
    /// Verify every batch before it is returned. Records are delayed until a checkpoint covers them, which takes half a
    /// second on average with the server's defaults.
    Every,
    /// Verify a random sample of one in N batches. Verification happens after a batch is returned, so no records are
    /// delayed. A single altered batch is detected with a probability of 1/N.
    Sampled(u32),
}

/// Settings of a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerConfig {
    /// The start position in each partition.
    pub from: StartFrom,
    /// The partitions to read. An empty list means all partitions.
    pub partitions: Vec<PartitionId>,
    /// The minimum size of a fetch, in bytes. The server waits up to `wait` for this much data.
    pub bytes_min: u32,
    /// The maximum size of a fetch response, in bytes, unless a single batch is larger. A consumer buffers up to two
    /// responses per partition, plus two more for the consumer as a whole.
    pub bytes_max: u32,
    /// The maximum time that a fetch waits for new records at the tail.
    pub wait: Duration,
    /// The action to take if the position is outside the partition's range of offsets.
    pub on_out_of_range: OnOutOfRange,
    /// The point at which the consumer stops reading.
    pub stop: Stop,
    /// The batches to verify against the server's checkpoints.
    pub verify: Verify,
    /// The public keys that are trusted to sign checkpoints, as shown by `pyralog key`. If the list is empty, the
    /// consumer trusts the first key that it sees. It then detects a change of key, but not a server that is dishonest
    /// from the start.
    pub keys: Vec<PublicKey>,
    /// The file that stores the last trusted checkpoints, so that the consumer rejects a log that was rolled back or
    /// forked since the previous run. The file is created if it does not exist. Only one program may use the file at a
    /// time, and the server must not have access to it.
    pub trust_file: Option<PathBuf>,
    /// The maximum age of the newest signed checkpoint, by the local clock. The limit must be at least
    /// [`STALENESS_MIN`], so that a responsive server can meet it. Without this limit, a man in the middle can hide new
    /// records.
    pub staleness_max: Option<Duration>,
}

impl Default for ConsumerConfig {
    fn default() -> Self {
        Self {
            from: StartFrom::Earliest,
            partitions: Vec::new(),
            bytes_min: 1,
            bytes_max: FETCH_BYTES_DEFAULT,
            wait: FETCH_WAIT_DEFAULT,
            on_out_of_range: OnOutOfRange::Error,
            stop: Stop::Never,
            verify: Verify::Off,
            keys: Vec::new(),
            trust_file: None,
            staleness_max: None,
        }
    }
}

impl ConsumerConfig {
    /// Returns the partitions of the log that the consumer reads.
    pub(crate) fn partitions_of(&self, route: &LogRoute) -> Vec<PartitionId> {
        if self.partitions.is_empty() {
            return (0..).map(PartitionId::new).take(route.shards.len()).collect();
        }
        self.partitions.clone()
    }

    /// Checks that every setting is within its range.
    ///
    /// # Errors
    /// Returns [`ClientError::Config`] for the first invalid setting.
    pub fn check(&self) -> Result<(), ClientError> {
        range("bytes_max", self.bytes_max as usize, 1..=FETCH_BYTES_MAX as usize)?;
        range("bytes_min", self.bytes_min as usize, 0..=self.bytes_max as usize)?;
        let wait_max = Duration::from_millis(WAIT_MS_MAX.into());
        if self.wait > wait_max {
            return Err(ClientError::config("wait", format!("must be at most {wait_max:?}")));
        }
        if let Verify::Sampled(one_of) = self.verify {
            range("verify", one_of as usize, 1..=SAMPLED_ONE_OF_MAX as usize)?;
        }
        range("keys", self.keys.len(), 0..=KEYS_MAX)?;
        let is_bound =
            !self.keys.is_empty() || self.trust_file.is_some() || self.staleness_max.is_some();
        if self.verify == Verify::Off && is_bound {
            let problem =
                "`keys`, `trust_file` and `staleness_max` require verification to be enabled";
            return Err(ClientError::config("verify", problem));
        }
        if self.staleness_max.is_some_and(|age| age < STALENESS_MIN) {
            return Err(ClientError::config(
                "staleness_max",
                format!("must be at least {STALENESS_MIN:?}"),
            ));
        }
        let mut sorted = self.partitions.clone();
        sorted.sort_unstable();
        match sorted.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => {
                let problem = format!("partition {} is listed twice", pair[0]);
                Err(ClientError::config("partitions", problem))
            }
            None => Ok(()),
        }
    }
}

/// Rejects a duration that is zero or above `TIMEOUT_MAX`.
pub(crate) fn timeout(setting: &'static str, value: Duration) -> Result<(), ClientError> {
    if value.is_zero() || value > TIMEOUT_MAX {
        return Err(ClientError::config(
            setting,
            format!("must be above 0 and at most {TIMEOUT_MAX:?}"),
        ));
    }
    Ok(())
}

/// Rejects a number outside the range `allowed`.
pub(crate) fn range(
    setting: &'static str,
    value: usize,
    allowed: std::ops::RangeInclusive<usize>,
) -> Result<(), ClientError> {
    if allowed.contains(&value) {
        return Ok(());
    }
    let problem = format!("{value} is outside the range {} to {}", allowed.start(), allowed.end());
    Err(ClientError::config(setting, problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the name of the setting that a check rejected, or an empty string.
    fn rejected_setting(checked: Result<(), ClientError>) -> &'static str {
        match checked {
            Ok(()) => "",
            Err(ClientError::Config { setting, .. }) => setting,
            Err(other) => panic!("{other}"),
        }
    }

    #[test]
    fn defaults_are_in_range() {
        assert_eq!(rejected_setting(ClientConfig::default().check()), "");
        assert_eq!(rejected_setting(ProducerConfig::default().check()), "");
        assert_eq!(rejected_setting(ConsumerConfig::default().check()), "");
    }

    #[test]
    fn what_is_out_of_range_is_named() {
        let client = ClientConfig::default();
        let zero = ClientConfig { request_timeout: Duration::ZERO, ..client.clone() };
        assert_eq!(rejected_setting(zero.check()), "request_timeout");
        let crossed = ClientConfig { backoff_min: Duration::from_secs(9), ..client };
        assert_eq!(rejected_setting(crossed.check()), "backoff_min");

        let producer = ProducerConfig::default();
        let nine = ProducerConfig { in_flight: 9, ..producer.clone() };
        assert_eq!(rejected_setting(nine.check()), "in_flight");
        let tight = ProducerConfig { buffer_bytes: 1 << 20, ..producer.clone() };
        assert_eq!(rejected_setting(tight.check()), "buffer_bytes");
        let endless = ProducerConfig { delivery_timeout: Duration::MAX, ..producer };
        assert_eq!(rejected_setting(endless.check()), "delivery_timeout");

        let consumer = ConsumerConfig::default();
        let crossed = ConsumerConfig { bytes_min: 2, bytes_max: 1, ..consumer.clone() };
        assert_eq!(rejected_setting(crossed.check()), "bytes_min");
        let twice = vec![PartitionId::new(1), PartitionId::ZERO, PartitionId::new(1)];
        let twice = ConsumerConfig { partitions: twice, ..consumer.clone() };
        assert_eq!(rejected_setting(twice.check()), "partitions");
        let rarely = ConsumerConfig { verify: Verify::Sampled(0), ..consumer.clone() };
        assert_eq!(rejected_setting(rarely.check()), "verify");
        let idle = ConsumerConfig { trust_file: Some("trust".into()), ..consumer };
        assert_eq!(rejected_setting(idle.check()), "verify");
    }
}
