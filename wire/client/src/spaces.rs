//! Creates key-value spaces and runs commands on their keys. The user guide is `docs/clients/redis.md`.
//!
//! The commands for one partition are sent in one request to the shard that owns it, and the requests for all
//! partitions run concurrently. A write command is never sent twice. If its response is lost, the error reports that
//! the outcome is unknown.

#![expect(
    clippy::disallowed_types,
    reason = "application threads share a route and a near cache, and never wait while holding the lock"
)]

mod near_cache;
mod watch;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::try_join_all;
use pyralog_formats::ids::PartitionId;
use pyralog_wire::Retry;
use pyralog_wire::message::{
    self, AlterSpace, AskSpace, CreateReplicatedSpace, CreateSpace, ListSpaces, SpaceAnswered,
    SpaceConfig, SpaceInfo, SpaceStats,
};
use pyralog_wire::resp::{Reply, partition_of, partition_of_cursor, write_command};

use crate::client::{Client, checked_log_name};
use crate::error::ClientError;
use crate::exchange::ReceivedReply;
use crate::limits::{SPACE_REQUEST_BYTES, SPACE_REQUEST_COMMANDS};
use crate::link::RequestFailure;
use crate::requests::{RetrySafety, RoutedLog, answer, name_unknown_log};
use near_cache::NearCache;
pub use watch::{KeyChange, KeyWatcher};

const UNEXPECTED_REPLY: ClientError =
    ClientError::Unexpected { expected: "the reply to the command" };

impl Client {
    /// Creates a key-value space. Use [`Client::delete_log`] to delete it.
    ///
    /// # Errors
    /// Fails if a log or key-value space already has the name, or if the database number is already in use. Connection
    /// errors, timeouts and other server errors are also possible.
    pub async fn create_space(&self, create: CreateSpace) -> Result<SpaceInfo, ClientError> {
        let name = checked_log_name(&create.name)?;
        let config = create.config;
        let log =
            answer!(CreateSpace, self.call(create, RetrySafety::NotIdempotent).await?, "a space")?;
        let (partitions, durability) = (log.config.partitions, log.config.durability);
        Ok(SpaceInfo { name, log: log.id, partitions, durability, config })
    }

    /// Creates a key-value space with `replicas` replicas, of which a majority stores each change. An in-memory space
    /// can get its first replicas only this way.
    ///
    /// # Errors
    /// Fails like [`Client::create_space`], or if the cluster has too few nodes.
    pub async fn create_replicated_space(
        &self,
        space: CreateSpace,
        replicas: u32,
    ) -> Result<SpaceInfo, ClientError> {
        let (name, config) = (checked_log_name(&space.name)?, space.config);
        let create = CreateReplicatedSpace { space, replicas };
        let created = self.call(create, RetrySafety::NotIdempotent).await?;
        let log = answer!(CreateReplicatedSpace, created, "a space")?;
        let (partitions, durability) = (log.config.partitions, log.config.durability);
        Ok(SpaceInfo { name, log: log.id, partitions, durability, config })
    }

    /// Changes the configuration of a key-value space. If the memory limit is lowered, keys are evicted gradually.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the space does not exist, or with a connection, timeout or server
    /// error.
    pub async fn alter_space(&self, space: &str, config: SpaceConfig) -> Result<(), ClientError> {
        let alter = AlterSpace { name: checked_log_name(space)?, config };
        name_unknown_log(space, self.call(alter, RetrySafety::Idempotent).await).map(drop)
    }

    /// Returns the key-value spaces that the account is allowed to see, oldest first.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn list_spaces(&self) -> Result<Vec<SpaceInfo>, ClientError> {
        let response = self.call(ListSpaces {}, RetrySafety::Idempotent).await?;
        Ok(answer!(ListSpaces, response, "a list of spaces")?.spaces)
    }

    /// Opens a key-value space.
    ///
    /// ```no_run
    /// # async fn example(client: pyralog_client::Client) -> Result<(), pyralog_client::ClientError> {
    /// let sessions = client.space("sessions").await?;
    /// sessions.put(b"7f3a", b"alice", Some(std::time::Duration::from_secs(1800))).await?;
    /// assert_eq!(sessions.get(b"7f3a").await?.as_deref(), Some(&b"alice"[..]));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the space does not exist, or with a connection, timeout or server
    /// error.
    pub async fn space(&self, space: &str) -> Result<Space, ClientError> {
        let log = Arc::new(Mutex::new(Arc::new(self.route(space).await?)));
        Ok(Space { client: self.clone(), log, near: None })
    }
}

/// A handle to one key-value space. Clones share their connections, and calls from several tasks run concurrently.
///
/// Every method can fail with a connection, timeout or server error. A method returns [`ClientError::Command`] if the
/// key-value space rejects the command, for example because the key has another type or the space is full.
#[derive(Clone, Debug)]
pub struct Space {
    client: Client,
    log: Arc<Mutex<Arc<RoutedLog>>>,
    near: Option<Arc<NearCache>>,
}

/// A value with its version, which can be passed to [`Space::put_if`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// The value, or `None` if the key does not exist.
    pub value: Option<Vec<u8>>,
    /// The version, or 0 if the key does not exist. A key never has the same version twice.
    pub version: u64,
}

/// One page of a key scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPage {
    /// The keys of this page, in no particular order. A page may be empty.
    pub keys: Vec<Vec<u8>>,
    /// The cursor for the next page, or `None` after the last page.
    pub next: Option<u64>,
}

fn checked_reply(reply: Reply) -> Result<Reply, ClientError> {
    match reply {
        Reply::Error(text) => Err(ClientError::Command { text }),
        reply => Ok(reply),
    }
}

fn value(reply: Reply) -> Result<Option<Vec<u8>>, ClientError> {
    match checked_reply(reply)? {
        Reply::Bytes(value) => Ok(Some(value)),
        Reply::Null => Ok(None),
        _ => Err(UNEXPECTED_REPLY),
    }
}

fn number(reply: Reply) -> Result<i64, ClientError> {
    if let Reply::Integer(number) = checked_reply(reply)? {
        Ok(number)
    } else {
        Err(UNEXPECTED_REPLY)
    }
}

fn pair(reply: Reply) -> Result<[Reply; 2], ClientError> {
    let Reply::List(parts) = checked_reply(reply)? else { return Err(UNEXPECTED_REPLY) };
    parts.try_into().or(Err(UNEXPECTED_REPLY))
}

fn milliseconds(time: Duration) -> String {
    time.as_nanos().div_ceil(1_000_000).to_string()
}

/// Returns the arguments of a write command, followed by its time to live if it has one.
fn expiring<'w>(words: &[&'w [u8]], ms: Option<&'w String>) -> Vec<&'w [u8]> {
    words.iter().copied().chain(ms.into_iter().flat_map(|ms| [b"px", ms.as_bytes()])).collect()
}

#[expect(clippy::missing_errors_doc, reason = "the errors are documented on the type")]
impl Space {
    /// Returns the value of a key, or `None` if the key does not exist.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        match &self.near {
            Some(near) => near.get(self, key).await,
            None => value(self.execute_one(&[b"get", key], RetrySafety::Idempotent).await?),
        }
    }

    /// Returns the values of several keys, in the order of `keys`.
    pub async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, ClientError> {
        let commands: Vec<_> = keys.iter().map(|key| [b"get", *key]).collect();
        self.execute_all(&commands, RetrySafety::Idempotent).await?.into_iter().map(value).collect()
    }

    /// Returns the value and the version of a key.
    pub async fn get_versioned(&self, key: &[u8]) -> Result<Versioned, ClientError> {
        let [found, version] =
            pair(self.execute_one(&[b"getver", key], RetrySafety::Idempotent).await?)?;
        Ok(Versioned { value: value(found)?, version: number(version)?.unsigned_abs() })
    }

    /// Sets the value of a key. If `ttl` is `None`, the time to live of the space applies.
    pub async fn put(
        &self,
        key: &[u8],
        value: &[u8],
        ttl: Option<Duration>,
    ) -> Result<(), ClientError> {
        self.put_many(&[(key, value)], ttl).await
    }

    /// Sets the values of several keys, like `put`. If the call fails, some of the keys may have been set.
    pub async fn put_many(
        &self,
        pairs: &[(&[u8], &[u8])],
        ttl: Option<Duration>,
    ) -> Result<(), ClientError> {
        let ms = ttl.map(milliseconds);
        let set = |(key, value): &(_, _)| expiring(&[b"set", *key, *value], ms.as_ref());
        let commands: Vec<_> = pairs.iter().map(set).collect();
        let replies = self.execute_all(&commands, RetrySafety::NotIdempotent).await?;
        replies.into_iter().try_for_each(|reply| checked_reply(reply).map(drop))
    }

    /// Sets the value of a key only if its current version is `version`, where 0 means that the key must not exist.
    /// Returns the new version, or `None` if the version did not match.
    pub async fn put_if(
        &self,
        key: &[u8],
        version: u64,
        value: &[u8],
        ttl: Option<Duration>,
    ) -> Result<Option<u64>, ClientError> {
        let (version, ms) = (version.to_string(), ttl.map(milliseconds));
        let words = expiring(&[b"setver", key, version.as_bytes(), value], ms.as_ref());
        match self.execute_one(&words, RetrySafety::NotIdempotent).await? {
            Reply::Null => Ok(None),
            reply => Ok(Some(number(reply)?.unsigned_abs())),
        }
    }

    /// Deletes a key. Returns whether the key existed.
    pub async fn delete(&self, key: &[u8]) -> Result<bool, ClientError> {
        Ok(number(self.execute_one(&[b"del", key], RetrySafety::NotIdempotent).await?)? > 0)
    }

    /// Adds `by` to the integer value of a key and returns the new value. A missing key counts as 0.
    pub async fn add(&self, key: &[u8], by: i64) -> Result<i64, ClientError> {
        number(
            self.execute_one(
                &[b"incrby", key, by.to_string().as_bytes()],
                RetrySafety::NotIdempotent,
            )
            .await?,
        )
    }

    /// Sets a key to expire after `ttl`. Returns whether the key exists.
    pub async fn expire(&self, key: &[u8], ttl: Duration) -> Result<bool, ClientError> {
        let ms = milliseconds(ttl);
        Ok(number(
            self.execute_one(&[b"pexpire", key, ms.as_bytes()], RetrySafety::NotIdempotent).await?,
        )? > 0)
    }

    /// Returns the time until a key expires, or `None` if the key never expires or does not exist.
    pub async fn time_to_live(&self, key: &[u8]) -> Result<Option<Duration>, ClientError> {
        let ms = number(self.execute_one(&[b"pttl", key], RetrySafety::Idempotent).await?)?;
        Ok(u64::try_from(ms).ok().map(Duration::from_millis))
    }

    /// Returns one page of the keys that begin with `prefix`. Pass cursor 0 for the first page. A key that exists
    /// during the whole scan is returned exactly once.
    pub async fn scan(&self, prefix: &[u8], cursor: u64) -> Result<KeyPage, ClientError> {
        let pattern: Vec<_> = prefix.iter().flat_map(|byte| [b'\\', *byte]).chain(*b"*").collect();
        let at = cursor.to_string();
        let words = [b"scan", at.as_bytes(), b"match", &pattern, b"count", b"1000"];
        let replies = self
            .execute_on_partition(partition_of_cursor(cursor), &[&words], RetrySafety::Idempotent)
            .await?;
        let [next, Reply::List(keys)] = pair(replies.into_iter().next().ok_or(UNEXPECTED_REPLY)?)?
        else {
            return Err(UNEXPECTED_REPLY);
        };
        let next = value(next)?.and_then(|next| String::from_utf8(next).ok()?.parse().ok());
        let keys = keys.into_iter().map(|key| value(key)?.ok_or(UNEXPECTED_REPLY));
        let next = Some(next.ok_or(UNEXPECTED_REPLY)?).filter(|next| *next > 0);
        Ok(KeyPage { keys: keys.collect::<Result<_, _>>()?, next })
    }

    /// Returns the statistics of the space, summed over all partitions.
    pub async fn stats(&self) -> Result<SpaceStats, ClientError> {
        let ask = |partition| {
            self.execute_on_partition(partition, &[&[b"stats"]], RetrySafety::Idempotent)
        };
        let mut stats = SpaceStats::default();
        for replies in try_join_all((0..self.log().partitions()).map(ask)).await? {
            for reply in &replies {
                stats.add(reply);
            }
        }
        Ok(stats)
    }

    /// Executes Redis commands. Each command runs on the partition of its first argument, and the commands of one
    /// partition run in order. Returns one reply per command, which may be an error. Requires the write permission.
    pub async fn run(&self, commands: &[&[&[u8]]]) -> Result<Vec<Reply>, ClientError> {
        self.execute_all(commands, RetrySafety::NotIdempotent).await
    }

    /// Executes Redis commands that only read, like [`Space::run`]. Requires only the read permission. The reply to any
    /// other command is an error.
    pub async fn read(&self, commands: &[&[&[u8]]]) -> Result<Vec<Reply>, ClientError> {
        self.execute_all(commands, RetrySafety::Idempotent).await
    }

    fn log(&self) -> Arc<RoutedLog> {
        Arc::clone(&self.log.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn execute_one(
        &self,
        words: &[&[u8]],
        repeat: RetrySafety,
    ) -> Result<Reply, ClientError> {
        self.execute_all(&[words], repeat).await?.pop().ok_or(UNEXPECTED_REPLY)
    }

    async fn execute_all<'w>(
        &self,
        commands: &[impl AsRef<[&'w [u8]]>],
        repeat: RetrySafety,
    ) -> Result<Vec<Reply>, ClientError> {
        let keys = commands.iter().map(|words| words.as_ref().get(1).copied().unwrap_or_default());
        // The guard invalidates the cached keys even if the caller cancels the call.
        let _changing = self
            .near
            .as_ref()
            .filter(|_| repeat == RetrySafety::NotIdempotent)
            .map(|near| near.invalidate_on_drop(keys.clone().collect()));
        let (partitions, mut groups) = (self.log().partitions(), BTreeMap::new());
        for ((place, words), key) in commands.iter().enumerate().zip(keys) {
            let (places, group): &mut (Vec<_>, Vec<_>) =
                groups.entry(partition_of(key, partitions)).or_default();
            places.push(place);
            group.push(words.as_ref());
        }
        let asked: Vec<_> = groups
            .iter()
            .map(|(partition, (_, group))| self.execute_on_partition(*partition, group, repeat))
            .collect();
        let mut all = vec![Reply::Null; commands.len()];
        for ((places, _), replies) in groups.values().zip(try_join_all(asked).await?) {
            places.iter().zip(replies).for_each(|(place, reply)| all[*place] = reply);
        }
        Ok(all)
    }

    /// Sends commands to one partition and returns their replies.
    async fn execute_on_partition(
        &self,
        partition: u32,
        commands: &[&[&[u8]]],
        repeat: RetrySafety,
    ) -> Result<Vec<Reply>, ClientError> {
        let mut replies = Vec::with_capacity(commands.len());
        while replies.len() < commands.len() {
            let (mut payload, mut sent) = (Vec::new(), 0);
            for words in commands[replies.len()..].iter().take(SPACE_REQUEST_COMMANDS) {
                if payload.len() < SPACE_REQUEST_BYTES {
                    write_command(&mut payload, words);
                    sent += 1;
                }
            }
            let (answered, bytes) = self.send(partition.into(), Arc::new(payload), repeat).await?;
            if !(1..=sent).contains(&answered.commands) {
                return Err(UNEXPECTED_REPLY);
            }
            let mut rest = &bytes[..];
            for _ in 0..answered.commands {
                replies.push(Reply::read(&mut rest).ok_or(UNEXPECTED_REPLY)?);
            }
        }
        Ok(replies)
    }

    /// Sends a request to the owner of a partition. Retries until the request timeout, as long as a retry is safe.
    async fn send(
        &self,
        partition: PartitionId,
        payload: Arc<Vec<u8>>,
        repeat: RetrySafety,
    ) -> Result<(SpaceAnswered, pyralog_formats::batch::Buffer), ClientError> {
        let (client, may_write) = (&self.client, repeat == RetrySafety::NotIdempotent);
        let (by, mut failures) = (client.deadline("AskSpace", client.config().request_timeout), 0);
        loop {
            let log = self.log();
            log.check(partition)?;
            let asked =
                AskSpace { log: log.route.id, partition, client: 0, may_write, is_resp3: false };
            let ending = match client.link(log.owner(partition), Some(&log), by).await {
                Ok(link) => {
                    client
                        .request_on_link(&link, asked.into(), Some(Arc::clone(&payload)), by)
                        .await
                }
                Err(error @ ClientError::Connect { .. }) => Err(RequestFailure::Unsent(error)),
                Err(error) => return Err(error),
            };
            let error = match ending {
                Ok(ReceivedReply { reply: message::Reply::Done(response), payload }) => {
                    let answered = answer!(AskSpace, response, "replies")?;
                    return Ok((answered, payload.unwrap_or_default()));
                }
                Ok(ReceivedReply { reply: message::Reply::Refused(reply), .. })
                    if reply.retry == Retry::Never
                        || reply.retry == Retry::UnknownOutcome && may_write =>
                {
                    return name_unknown_log(log.name(), Err(ClientError::Server(reply)));
                }
                Ok(ReceivedReply { reply: message::Reply::Refused(reply), .. }) => {
                    ClientError::Server(reply)
                }
                Err(RequestFailure::Lost(error)) if may_write => return Err(error),
                Err(undone) => undone.into(),
            };
            failures += 1;
            let delay = client.config().backoff().delay(failures, &mut client.rng());
            client.pause(delay, by).await.or(Err(error))?;
            let mut log = RoutedLog::clone(&log);
            client.reroute(&mut log).await?;
            *self.log.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(log);
        }
    }
}
