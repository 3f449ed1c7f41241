//! Commands that client libraries send at startup to inspect the server, its commands and the connection.

use std::fmt::Write as _;

use pyralog_kv::arguments::{
    Args, CommandError, Options, SYNTAX, integer, lower, printable_argument, refuse,
};
use pyralog_kv::commands::{self, Command, CommandResult, Effect, Keys, server};
use pyralog_kv::reply::ReplyWriter;
use pyralog_wire::message::SpaceStats;
use pyralog_wire::resp::Reply;

use super::RedisConnection;

/// The Redis version whose commands are implemented. Client libraries use it to choose which commands to send.
const REDIS_VERSION: &str = "7.2.0";

impl RedisConnection {
    pub(super) async fn run_introspection_command(
        &mut self,
        name: &str,
        words: Args<'_>,
    ) -> CommandResult {
        let sub = lower(words.get(1).unwrap_or(&&[][..]));
        match (name, &*sub, words.get(2..).unwrap_or_default()) {
            ("hello", ..) => return self.hello(Options(&words[1..])).await,
            ("info", ..) => return self.info().await,
            ("auth", ..) => return Err(SYNTAX),
            ("client", b"id", []) => self.out.integer(self.id),
            ("client", b"getname", []) => {
                self.out.optional(Some(&self.name).filter(|it| !it.is_empty()));
            }
            ("client", b"setname", [name]) => {
                self.set_name(name)?;
                self.out.ok();
            }
            ("client", b"setinfo", [_, _]) | ("client", b"no-evict" | b"no-touch", [_]) => {
                self.out.ok();
            }
            ("client", b"info" | b"list", _) => {
                let line = format!(
                    "id={} name={} db={}\n",
                    self.id,
                    printable_argument(&self.name),
                    self.selected
                );
                self.out.verbatim(&line);
            }
            ("client", b"unblock", [id, how @ ..]) => return self.unblock(id, how).await,
            ("acl", b"whoami", []) => {
                let rights = self.core.rights()?;
                self.out.bulk(if rights.account.is_empty() { "default" } else { &rights.account });
            }
            ("acl", ..) => {
                return refuse(
                    "ACL supports only WHOAMI: manage accounts with `pyralog user` and `pyralog \
                     grant`",
                );
            }
            ("command", b"", _) => {
                self.out.list(listed().count());
                listed().for_each(|command| describe(&mut self.out, command));
            }
            ("command", b"count", []) => self.out.integer(listed().count()),
            ("command", b"docs", _) => self.out.map(0),
            ("command", b"info", names) => {
                self.out.list(names.len());
                for name in names {
                    match commands::named(name) {
                        Some(command) => describe(&mut self.out, command),
                        None => self.out.null(),
                    }
                }
            }
            ("command", b"getkeys", words @ [_, ..]) => {
                let keys: Vec<_> = commands::find(words, false)?.keys(words).collect();
                self.out.bulks(keys.into_iter());
            }
            ("cluster", ..) => return self.cluster(words),
            _ => return Err(CommandError::subcommand(words)),
        }
        Ok(())
    }

    fn mode(&self) -> &'static str {
        if self.core.is_cluster() { "cluster" } else { "standalone" }
    }

    fn set_name(&mut self, name: &[u8]) -> CommandResult {
        if name.len() > pyralog_wire::limits::CLIENT_TEXT_BYTES_MAX
            || !name.iter().all(u8::is_ascii_graphic)
        {
            return refuse("Client names cannot contain spaces, newlines or special characters.");
        }
        self.name = name.to_vec();
        Ok(())
    }

    async fn hello(&mut self, mut options: Options<'_>) -> CommandResult {
        let is_resp3 = match options.value().ok() {
            None => self.out.is_resp3,
            Some([version @ (b'2' | b'3')]) => *version == b'3',
            Some(_) => return Err(CommandError::of("NOPROTO unsupported protocol version")),
        };
        while let Some(name) = options.name() {
            match &*name {
                b"auth" => self.log_in(Some(options.value()?), options.value()?).await?,
                b"setname" => self.set_name(options.value()?)?,
                _ => return Err(SYNTAX),
            }
        }
        self.core.rights()?;
        let (mode, out) = (self.mode(), &mut self.out);
        out.is_resp3 = is_resp3;
        out.map(7);
        out.field("server").bulk("redis");
        out.field("version").bulk(REDIS_VERSION);
        out.field("proto").integer(2 + u8::from(is_resp3));
        out.field("id").integer(self.id);
        out.field("mode").bulk(mode);
        out.field("role").bulk("master");
        out.field("modules").list(0);
        Ok(())
    }

    /// Sends a command to every partition of the selected key-value space, and returns the replies. Returns no replies
    /// if the space does not exist or the client may not read it.
    async fn query_all_partitions(&mut self, words: Args<'_>) -> Result<Vec<Reply>, CommandError> {
        self.open(&*self.core.rights()?);
        let mut replies = Vec::new();
        for partition in 0..self.space.as_ref().map_or(0, |(space, _)| space.partitions) {
            replies.push(self.ask(partition, words).await?);
        }
        Ok(replies)
    }

    async fn unblock(&mut self, id: &[u8], how: Args<'_>) -> CommandResult {
        integer(id)?;
        if !matches!(how, [] | [_])
            || how.iter().any(|it| !matches!(&*lower(it), b"timeout" | b"error"))
        {
            return refuse("CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
        }
        let replies = self.query_all_partitions(&[&[b"unblock", id], how].concat()).await?;
        self.out.integer(replies.contains(&Reply::Integer(1)));
        Ok(())
    }

    /// Executes `INFO`, which reports the statistics of the selected space.
    async fn info(&mut self) -> CommandResult {
        let mut stats = SpaceStats::default();
        let replies = self.query_all_partitions(&[b"stats"]).await?;
        for reply in &replies {
            stats.add(reply);
        }
        let space = self.core.space(&self.selected).filter(|_| !replies.is_empty());
        let config = space.map(|space| space.config).unwrap_or_default();
        let (version, policy, database) =
            (env!("CARGO_PKG_VERSION"), server::policy(config.evict), config.database.unwrap_or(0));
        let mode = self.mode();
        let mut text = format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\npyralog_version:{version}\r\nredis_mode:{mode}\r\nrole:master\r\nloading:0\r\n\
             mem_allocator:libc\r\nmaxmemory_policy:{policy}\r\n"
        );
        let numbers = [
            ("cluster_enabled", self.core.is_cluster().into()),
            ("maxmemory", config.memory_bytes),
            ("used_memory", stats.memory_bytes),
            ("blocked_clients", stats.blocked_clients),
            ("total_commands_processed", stats.commands),
            ("keyspace_hits", stats.hits),
            ("keyspace_misses", stats.misses),
            ("expired_keys", stats.expired_keys),
            ("evicted_keys", stats.evicted_keys),
            ("longest_step_us", stats.longest_step_us),
        ];
        for (name, number) in numbers {
            write!(text, "{name}:{number}\r\n").expect("writing to a String cannot fail");
        }
        let (keys, expiring) = (stats.keys, stats.expiring_keys);
        let keyspace = if keys > 0 {
            format!("db{database}:keys={keys},expires={expiring}\r\n")
        } else {
            String::new()
        };
        self.out.verbatim(&format!("{text}\r\n# Keyspace\r\n{keyspace}"));
        Ok(())
    }
}

fn listed() -> impl Iterator<Item = &'static Command> {
    commands::all().filter(|command| command.routing != commands::CommandRouting::Internal)
}

fn describe(out: &mut ReplyWriter, command: &Command) {
    let (first, last, step, moves) = match command.keys {
        Keys::None => (0, 0, 0, false),
        Keys::At(first, last, step) => (first, last, step, false),
        _ => (0, 0, 0, true),
    };
    out.list(10);
    out.bulk(command.name);
    out.integer(command.arity);
    out.set(1 + usize::from(moves));
    out.status(if command.effect == Effect::Reads { "readonly" } else { "write" });
    if moves {
        out.status("movablekeys");
    }
    out.integer(first);
    out.integer(last);
    out.integer(step);
    (0..4).for_each(|_| out.list(0));
}
