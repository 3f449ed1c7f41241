//! Key-value spaces: making them, and commands on their keys. `docs/clients/redis.md` is the guide.
//!
//! Commands for one partition go in one request to the shard that owns it, and all partitions are asked at once. A command that changes
//! something is never sent twice: if its answer is lost, the error says that the outcome is unknown.

#![expect(
    clippy::disallowed_types,
    reason = "the threads of a program share a route and a near cache, and never wait within"
)]

mod near;
mod watch;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::try_join_all;
use pyralog_formats::ids::PartitionId;
use pyralog_wire::message::{
    self, AlterSpace, AskSpace, CreateSpace, ListSpaces, SpaceAnswered, SpaceConfig, SpaceInfo,
    SpaceStats,
};
use pyralog_wire::resp::{Reply, partition_of, partition_of_cursor, write_command};
use pyralog_wire::{ErrorCode, Retry};

use crate::ask::{Repeat, RoutedLog, answer, named};
use crate::client::{Client, checked};
use crate::error::ClientError;
use crate::exchange::Answered;
use crate::limits::{SPACE_REQUEST_BYTES, SPACE_REQUEST_COMMANDS};
use crate::link::Undone;
use near::Near;
pub use watch::{KeyChange, KeyWatcher};

const ODD_REPLY: ClientError = ClientError::Unexpected { expected: "the reply to the command" };

impl Client {
    /// Creates a space. [`Client::delete_log`] deletes it.
    ///
    /// # Errors
    /// If a log or space has its name or its database, or what any call can meet.
    pub async fn create_space(&self, create: CreateSpace) -> Result<SpaceInfo, ClientError> {
        let name = checked(&create.name)?;
        let config = create.config;
        let log = answer!(CreateSpace, self.call(create, Repeat::Harmful).await?, "a space")?;
        let (partitions, durability) = (log.config.partitions, log.config.durability);
        Ok(SpaceInfo { name, log: log.id, partitions, durability, config })
    }

    /// Gives a space another configuration. With less memory, keys are evicted a few at a time.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`], or what any call can meet.
    pub async fn alter_space(&self, space: &str, config: SpaceConfig) -> Result<(), ClientError> {
        let alter = AlterSpace { name: checked(space)?, config };
        named(space, self.call(alter, Repeat::Harmless).await).map(drop)
    }

    /// The spaces that the account may see, oldest first.
    ///
    /// # Errors
    /// What any call can meet.
    pub async fn list_spaces(&self) -> Result<Vec<SpaceInfo>, ClientError> {
        match self.call(ListSpaces {}, Repeat::Harmless).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownKind) => Ok(Vec::new()),
            response => Ok(answer!(ListSpaces, response?, "a list of spaces")?.spaces),
        }
    }

    /// Opens a space.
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
    /// [`ClientError::UnknownLog`], or what any call can meet.
    pub async fn space(&self, space: &str) -> Result<Space, ClientError> {
        let log = Arc::new(Mutex::new(Arc::new(self.route(space).await?)));
        Ok(Space { client: self.clone(), log, near: None })
    }
}

/// The keys of one space. Clones share their connections, and calls of several tasks are under way at once.
///
/// Every call may fail as any call of a client can, and with [`ClientError::Command`] if the space refuses it: the key has another
/// type, say, or the space is full.
#[derive(Clone, Debug)]
pub struct Space {
    client: Client,
    log: Arc<Mutex<Arc<RoutedLog>>>,
    near: Option<Arc<Near>>,
}

/// A value, and the version that [`Space::put_if`] takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// `None` without the key.
    pub value: Option<Vec<u8>>,
    /// 0 without the key. A key never has the same version twice.
    pub version: u64,
}

/// A step of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPage {
    /// In no order, and perhaps none.
    pub keys: Vec<Vec<u8>>,
    /// The cursor of the next step; `None` after the last.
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
        _ => Err(ODD_REPLY),
    }
}

fn number(reply: Reply) -> Result<i64, ClientError> {
    if let Reply::Integer(number) = checked_reply(reply)? { Ok(number) } else { Err(ODD_REPLY) }
}

fn pair(reply: Reply) -> Result<[Reply; 2], ClientError> {
    let Reply::List(parts) = checked_reply(reply)? else { return Err(ODD_REPLY) };
    parts.try_into().or(Err(ODD_REPLY))
}

fn milliseconds(time: Duration) -> String {
    time.as_nanos().div_ceil(1_000_000).to_string()
}

/// The words of a command that writes a value, with its time to live.
fn expiring<'w>(words: &[&'w [u8]], ms: Option<&'w String>) -> Vec<&'w [u8]> {
    words.iter().copied().chain(ms.into_iter().flat_map(|ms| [b"px", ms.as_bytes()])).collect()
}

#[expect(clippy::missing_errors_doc, reason = "the type says them")]
impl Space {
    /// The value of a key.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        match &self.near {
            Some(near) => near.get(self, key).await,
            None => value(self.one(&[b"get", key], Repeat::Harmless).await?),
        }
    }

    /// The values of these keys, in their order.
    pub async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, ClientError> {
        let commands: Vec<_> = keys.iter().map(|key| [b"get", *key]).collect();
        self.all(&commands, Repeat::Harmless).await?.into_iter().map(value).collect()
    }

    /// The value of a key, and its version.
    pub async fn get_versioned(&self, key: &[u8]) -> Result<Versioned, ClientError> {
        let [found, version] = pair(self.one(&[b"getver", key], Repeat::Harmless).await?)?;
        Ok(Versioned { value: value(found)?, version: number(version)?.unsigned_abs() })
    }

    /// Gives a key a value. Without a time to live it has that of the space.
    pub async fn put(
        &self,
        key: &[u8],
        value: &[u8],
        ttl: Option<Duration>,
    ) -> Result<(), ClientError> {
        self.put_many(&[(key, value)], ttl).await
    }

    /// The same for many keys. If it fails, some of them may have their values.
    pub async fn put_many(
        &self,
        pairs: &[(&[u8], &[u8])],
        ttl: Option<Duration>,
    ) -> Result<(), ClientError> {
        let ms = ttl.map(milliseconds);
        let set = |(key, value): &(_, _)| expiring(&[b"set", *key, *value], ms.as_ref());
        let commands: Vec<_> = pairs.iter().map(set).collect();
        let replies = self.all(&commands, Repeat::Harmful).await?;
        replies.into_iter().try_for_each(|reply| checked_reply(reply).map(drop))
    }

    /// Gives a key a value if it still has this version, or with 0 if it is not there. Returns its new version; `None` if it had another.
    pub async fn put_if(
        &self,
        key: &[u8],
        version: u64,
        value: &[u8],
        ttl: Option<Duration>,
    ) -> Result<Option<u64>, ClientError> {
        let (version, ms) = (version.to_string(), ttl.map(milliseconds));
        let words = expiring(&[b"setver", key, version.as_bytes(), value], ms.as_ref());
        match self.one(&words, Repeat::Harmful).await? {
            Reply::Null => Ok(None),
            reply => Ok(Some(number(reply)?.unsigned_abs())),
        }
    }

    /// Removes a key. Returns whether it was there.
    pub async fn delete(&self, key: &[u8]) -> Result<bool, ClientError> {
        Ok(number(self.one(&[b"del", key], Repeat::Harmful).await?)? > 0)
    }

    /// Adds to the number that a key has, or to 0. Returns the sum.
    pub async fn add(&self, key: &[u8], by: i64) -> Result<i64, ClientError> {
        number(self.one(&[b"incrby", key, by.to_string().as_bytes()], Repeat::Harmful).await?)
    }

    /// Has a key expire after this time. Returns whether it is there.
    pub async fn expire(&self, key: &[u8], ttl: Duration) -> Result<bool, ClientError> {
        let ms = milliseconds(ttl);
        Ok(number(self.one(&[b"pexpire", key, ms.as_bytes()], Repeat::Harmful).await?)? > 0)
    }

    /// In how long a key expires; `None` if it never does, or is not there.
    pub async fn time_to_live(&self, key: &[u8]) -> Result<Option<Duration>, ClientError> {
        let ms = number(self.one(&[b"pttl", key], Repeat::Harmless).await?)?;
        Ok(u64::try_from(ms).ok().map(Duration::from_millis))
    }

    /// A step through the keys that begin with `prefix`; the first has the cursor 0. A key that is there all the time comes once.
    pub async fn scan(&self, prefix: &[u8], cursor: u64) -> Result<KeyPage, ClientError> {
        let pattern: Vec<_> = prefix.iter().flat_map(|byte| [b'\\', *byte]).chain(*b"*").collect();
        let at = cursor.to_string();
        let words = [b"scan", at.as_bytes(), b"match", &pattern, b"count", b"1000"];
        let replies = self.ask(partition_of_cursor(cursor), &[&words], Repeat::Harmless).await?;
        let [next, Reply::List(keys)] = pair(replies.into_iter().next().ok_or(ODD_REPLY)?)? else {
            return Err(ODD_REPLY);
        };
        let next = value(next)?.and_then(|next| String::from_utf8(next).ok()?.parse().ok());
        let keys = keys.into_iter().map(|key| value(key)?.ok_or(ODD_REPLY));
        let next = Some(next.ok_or(ODD_REPLY)?).filter(|next| *next > 0);
        Ok(KeyPage { keys: keys.collect::<Result<_, _>>()?, next })
    }

    /// The numbers of all partitions together.
    pub async fn stats(&self) -> Result<SpaceStats, ClientError> {
        let ask = |partition| self.ask(partition, &[&[b"stats"]], Repeat::Harmless);
        let mut stats = SpaceStats::default();
        for replies in try_join_all((0..self.log().partitions()).map(ask)).await? {
            for reply in &replies {
                stats.add(reply);
            }
        }
        Ok(stats)
    }

    /// Carries out commands of Redis, each on the partition of its second word. Those of one partition run in their order. Returns a
    /// reply for each, which may be an error. It takes the permission to write.
    pub async fn run(&self, commands: &[&[&[u8]]]) -> Result<Vec<Reply>, ClientError> {
        self.all(commands, Repeat::Harmful).await
    }

    fn log(&self) -> Arc<RoutedLog> {
        Arc::clone(&self.log.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn one(&self, words: &[&[u8]], repeat: Repeat) -> Result<Reply, ClientError> {
        self.all(&[words], repeat).await?.pop().ok_or(ODD_REPLY)
    }

    async fn all<'w>(
        &self,
        commands: &[impl AsRef<[&'w [u8]]>],
        repeat: Repeat,
    ) -> Result<Vec<Reply>, ClientError> {
        let keys = commands.iter().map(|words| words.as_ref().get(1).copied().unwrap_or_default());
        // Also if the caller stops waiting.
        let _changing = self
            .near
            .as_ref()
            .filter(|_| repeat == Repeat::Harmful)
            .map(|near| near.changing(keys.clone().collect()));
        let (partitions, mut groups) = (self.log().partitions(), BTreeMap::new());
        for ((place, words), key) in commands.iter().enumerate().zip(keys) {
            let (places, group): &mut (Vec<_>, Vec<_>) =
                groups.entry(partition_of(key, partitions)).or_default();
            places.push(place);
            group.push(words.as_ref());
        }
        let asked: Vec<_> = groups
            .iter()
            .map(|(partition, (_, group))| self.ask(*partition, group, repeat))
            .collect();
        let mut all = vec![Reply::Null; commands.len()];
        for ((places, _), replies) in groups.values().zip(try_join_all(asked).await?) {
            places.iter().zip(replies).for_each(|(place, reply)| all[*place] = reply);
        }
        Ok(all)
    }

    /// The replies of a partition to these commands.
    async fn ask(
        &self,
        partition: u32,
        commands: &[&[&[u8]]],
        repeat: Repeat,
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
                return Err(ODD_REPLY);
            }
            let mut rest = &bytes[..];
            for _ in 0..answered.commands {
                replies.push(Reply::read(&mut rest).ok_or(ODD_REPLY)?);
            }
        }
        Ok(replies)
    }

    /// Sends a request to the owner of a partition, and again while that is safe and there is time.
    async fn send(
        &self,
        partition: PartitionId,
        payload: Arc<Vec<u8>>,
        repeat: Repeat,
    ) -> Result<(SpaceAnswered, pyralog_formats::batch::Buffer), ClientError> {
        let (client, may_write) = (&self.client, repeat == Repeat::Harmful);
        let (by, mut failures) = (client.deadline("AskSpace", client.config().request_timeout), 0);
        loop {
            let log = self.log();
            log.check(partition)?;
            let asked =
                AskSpace { log: log.route.id, partition, client: 0, may_write, is_resp3: false };
            let ending = match client.link(log.owner(partition), Some(&log), by).await {
                Ok(link) => client.ask(&link, asked.into(), Some(Arc::clone(&payload)), by).await,
                Err(error @ ClientError::Connect { .. }) => Err(Undone::Unsent(error)),
                Err(error) => return Err(error),
            };
            let error = match ending {
                Ok(Answered { reply: message::Reply::Done(response), payload }) => {
                    let answered = answer!(AskSpace, response, "replies")?;
                    return Ok((answered, payload.unwrap_or_default()));
                }
                Ok(Answered { reply: message::Reply::Refused(reply), .. })
                    if reply.retry == Retry::Never
                        || reply.retry == Retry::UnknownOutcome && may_write =>
                {
                    return named(log.name(), Err(ClientError::Server(reply)));
                }
                Ok(Answered { reply: message::Reply::Refused(reply), .. }) => {
                    ClientError::Server(reply)
                }
                Err(Undone::Lost(error)) if may_write => return Err(error),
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
