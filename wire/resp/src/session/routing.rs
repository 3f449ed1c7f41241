//! Selects the key-value space of a connection, and the partitions that execute a command.

use std::rc::Rc;

use pyralog_kv::arguments::{
    Args, CommandError, check_names, check_value, lower, printable_argument, refuse,
};
use pyralog_kv::commands::{
    CROSS_SLOT_ERROR, Command, CommandResult, CommandRouting, Effect, Keys, Merge,
};
use pyralog_kv::limits::DATABASES_MADE_MAX;
use pyralog_kv::request::RequestHeader;
use pyralog_wire::message::{AskSpace, SpaceInfo};
use pyralog_wire::resp::{Reply, partition_of};
use pyralog_wire::rights::{Permission, Rights, Scope};

use super::requests::{Authority, Target, command, send};
use super::{RETRY_BACKOFF, RedisConnection};

const EVENTS_SETTING: &[u8] = b"notify-keyspace-events";

impl RedisConnection {
    /// Opens the selected key-value space, which is created if necessary.
    pub(super) async fn require_space(&mut self, rights: &Rights) -> CommandResult {
        let space = match self.core.space(&self.selected) {
            Some(space) => space,
            None => self.create().await?,
        };
        self.core.require(Permission::Read, &space.name)?;
        self.open(rights);
        self.space
            .as_ref()
            .map(drop)
            .ok_or(CommandError::of("TRYAGAIN the user's permissions have just changed"))
    }

    /// Creates the key-value space of a database on first use.
    async fn create(&self) -> Result<Rc<SpaceInfo>, CommandError> {
        let Ok(database @ ..DATABASES_MADE_MAX) = self.selected.parse() else {
            self.core.require(Permission::Read, &self.selected)?;
            return refuse(format_args!(
                "the key-value space {} does not exist: create it with `pyralog kv create`",
                self.selected
            ));
        };
        let name = if database == 0 { "default".to_owned() } else { format!("default-{database}") };
        self.core.require(Permission::Read, &name)?;
        let created = self.core.create(&name, database).await;
        // Another client may have created the space first, and this core may learn of it slightly later.
        for _ in 0..100 {
            if let Some(space) = self.core.space(&self.selected) {
                if created.is_ok() {
                    // Without the setting, the space only lacks keyspace notifications, as after a restart.
                    self.inherit_events(&space).await.ok();
                }
                return Ok(space);
            }
            self.core.sleep(RETRY_BACKOFF).await;
        }
        let why = created.err().map_or_default(|error| error.message);
        refuse(format_args!(
            "database {database} has no key-value space ({why}): run `pyralog kv create NAME --database {database}`"
        ))
    }

    /// Copies `notify-keyspace-events` from another database to a new one, because Redis has one such setting.
    async fn inherit_events(&self, new: &SpaceInfo) -> CommandResult {
        let databases = self.core.databases();
        let Some(other) = databases.iter().find(|it| it.log != new.log) else { return Ok(()) };
        let (other, core) = (self.target(other, 0, Authority::Server), &*self.core);
        if let Reply::List(pair) = other.ask(core, &[b"config", b"get", EVENTS_SETTING]).await?
            && let [_, Reply::Bytes(events)] = &pair[..]
            && !events.is_empty()
        {
            for partition in 0..new.partitions {
                let target = self.target(new, partition, Authority::Server);
                target.ask(core, &[b"config", b"set", EVENTS_SETTING, events]).await?;
            }
        }
        Ok(())
    }

    /// Returns the target for commands that may modify a partition of any key-value space.
    pub(super) fn target(&self, space: &SpaceInfo, partition: u32, authority: Authority) -> Target {
        let (log, partition, is_resp3) = (space.log, partition.into(), self.out.is_resp3);
        Target {
            asked: AskSpace { log, partition, client: 0, may_write: true, is_resp3 },
            authority,
        }
    }

    pub(super) fn may(&self, permission: Permission, space: &SpaceInfo) -> bool {
        self.core.rights().is_ok_and(|rights| rights.allow(permission, Scope::Log, &space.name))
    }

    pub(super) fn partitions(&self) -> u32 {
        self.space.as_ref().map_or(1, |(space, _)| space.partitions)
    }

    pub(super) fn partition_request(&self, partition: u32) -> AskSpace {
        let (space, may_write) = self.space.as_ref().expect("the command was admitted");
        AskSpace {
            log: space.log,
            partition: partition.into(),
            client: 0,
            may_write: *may_write,
            is_resp3: self.out.is_resp3,
        }
    }

    /// Sends one command to a partition, and returns its reply in RESP2.
    pub(super) async fn ask(&self, partition: u32, words: Args<'_>) -> Result<Reply, CommandError> {
        Target::from(self.partition_request(partition)).ask(&*self.core, words).await
    }

    /// Queues a command that concerns all databases. Returns `false` if it concerns only the selected one.
    fn route_to_databases(
        &mut self,
        found: &Command,
        words: Args<'_>,
    ) -> Result<bool, CommandError> {
        let is_publish = matches!(found.name, "publish" | "spublish");
        let is_flush = found.name == "flushall" && self.core.flushes_all_databases();
        let events = events_setting(found, words);
        let Some((own, true)) =
            self.space.clone().filter(|_| is_publish || is_flush || events.is_some())
        else {
            return Ok(false);
        };
        let databases = self.core.databases();
        if own.config.database.is_none() || databases.len() < 2 {
            return Ok(false);
        }
        let (others, mut parts) = (databases.iter().filter(|it| it.log != own.log), Vec::new());
        if is_publish {
            let relay = |source: &str| command(&[&[b"relay", source.as_bytes()], words].concat());
            let foreign = relay(&own.log.get().to_string());
            parts.push((self.partition_request(0).into(), relay("")));
            parts.extend(
                others.map(|it| (self.target(it, 0, Authority::Server), Rc::clone(&foreign))),
            );
        } else {
            for space in
                others.chain([&*own]).filter(|it| is_flush || self.may(Permission::Write, it))
            {
                self.core.require(Permission::Write, &space.name)?;
                let targets =
                    (0..space.partitions).map(|it| self.target(space, it, Authority::Client));
                // The other settings of a `CONFIG SET` apply only to the selected space.
                let part = events.as_ref().filter(|_| space.log != own.log).map_or(words, |it| it);
                parts.extend(targets.map(|target| (target, command(part))));
            }
        }
        self.round
            .push_split_command(if is_publish { Merge::Receivers } else { Merge::Any }, parts);
        Ok(true)
    }

    /// Queues a command for the partitions that must execute it.
    pub(super) fn route(
        &mut self,
        found: &Command,
        bytes: &[u8],
        words: Args<'_>,
    ) -> CommandResult {
        if found.keys == Keys::None && self.route_to_databases(found, words)? {
            return Ok(());
        }
        let partitions = self.partitions();
        let partition = match (found.partition(words, partitions), found.routing, found.keys) {
            (Err(refusal), CommandRouting::Split(merge), Keys::At(_, _, step))
                if refusal == CROSS_SLOT_ERROR && (words.len() - 1).is_multiple_of(step.into()) =>
            {
                // Validate the whole command before splitting it. Otherwise one partition could reject its part after
                // another partition has already executed its part.
                check_names(found.keys(words))?;
                words.iter().try_for_each(|word| check_value(word.len()))?;
                let part = |part: Args<'_>| {
                    (
                        self.partition_request(partition_of(part[0], partitions)).into(),
                        command(&[&words[..1], part].concat()),
                    )
                };
                let parts = words[1..].chunks(step.into()).map(part).collect();
                self.round.push_split_command(merge, parts);
                return Ok(());
            }
            (_, CommandRouting::AllPartitions(merge), _)
                if partitions > 1 || found.name == "dbsize" =>
            {
                let all = || (0..partitions).collect();
                let covered =
                    if found.name == "dbsize" { self.covered_partitions() } else { all() };
                let parts = covered
                    .into_iter()
                    .map(|partition| {
                        (self.partition_request(partition).into(), Rc::new(bytes.to_vec()))
                    })
                    .collect();
                self.round.push_split_command(merge, parts);
                return Ok(());
            }
            _ if found.name == "scan" => return self.scan(bytes, words),
            (partition, ..) => partition?.unwrap_or(0),
        };
        let may_write = found.effect > Effect::Reads;
        if found.routing == CommandRouting::Blocking
            && (may_write || words.iter().any(|it| *lower(it) == *b"block"))
        {
            let asked =
                AskSpace { client: self.id, may_write, ..self.partition_request(partition) };
            // An invalidation could overtake the reply to a blocking command, so the reply must not be cached.
            let mut payload = Vec::new();
            RequestHeader { tracks_reads: false, ..self.round.header }.write(&mut payload);
            payload.extend_from_slice(bytes);
            self.blocked = Some(Box::pin(send(&self.core, asked, payload.into())));
        } else {
            self.round.push_command(self.partition_request(partition), bytes);
        }
        Ok(())
    }

    pub(super) fn select(&mut self, word: &[u8]) -> CommandResult {
        let wanted = printable_argument(word).into_owned();
        if !wanted.parse::<u16>().is_ok_and(|it| it < DATABASES_MADE_MAX) {
            let space = self.core.space(&wanted).filter(|it| {
                self.core.rights().is_ok_and(|rights| rights.show(Scope::Log, &it.name))
            });
            space.ok_or(CommandError::of("ERR DB index is out of range"))?;
        }
        if std::mem::take(&mut self.has_written) {
            self.earlier_quorum = Some(self.write_quorum());
        }
        (self.selected, self.space) = (wanted, None);
        Ok(())
    }

    /// Returns the number of nodes that have stored every acknowledged write of this connection.
    pub(super) fn write_quorum(&self) -> usize {
        let own = self.space.as_ref().map(|(space, _)| self.core.write_quorum(space));
        own.into_iter().chain(self.earlier_quorum).min().unwrap_or(1)
    }
}

/// If a command sets `notify-keyspace-events`, returns a command that sets nothing else.
fn events_setting<'w>(found: &Command, words: Args<'w>) -> Option<[&'w [u8]; 4]> {
    let [config, set, pairs @ ..] = words else { return None };
    if found.name != "config" || *lower(set) != *b"set" {
        return None;
    }
    let [name, value] =
        pairs.as_chunks::<2>().0.iter().rfind(|[name, _]| *lower(name) == *EVENTS_SETTING)?;
    Some([config, set, name, value])
}
