//! Commands that client libraries send at startup to log in and to inspect the server, its commands and the connection.

use std::rc::Rc;

use pyralog_kv::arguments::{
    Args, CommandError, Options, SYNTAX, integer, lower, printable_argument, refuse,
};
use pyralog_kv::commands::{self, Command, CommandResult, Effect, Keys};
use pyralog_kv::reply::ReplyWriter;
use pyralog_wire::message::Login;
use pyralog_wire::resp::Reply;
use pyralog_wire::{ErrorCode, name};

use super::RedisConnection;
use super::clients::client_text;

/// The Redis version whose commands are implemented. Client libraries use it to choose which commands to send.
pub(super) const REDIS_VERSION: &str = "7.4.0";

impl RedisConnection {
    pub(super) async fn run_introspection_command(
        &mut self,
        name: &str,
        words: Args<'_>,
    ) -> CommandResult {
        let sub = lower(words.get(1).unwrap_or(&&[][..]));
        match (name, &*sub, words.get(2..).unwrap_or_default()) {
            ("hello", ..) => return self.hello(Options(&words[1..])).await,
            ("info", ..) => return self.info(&words[1..]).await,
            ("auth", ..) => return Err(SYNTAX),
            ("client", ..) => return self.client(words).await,
            ("role", ..) => {
                self.out.list(3);
                self.out.bulk("master");
                self.out.integer(0);
                self.out.list(0);
            }
            // Every earlier write was acknowledged only after a write quorum had stored it, so there is nothing to wait for.
            ("wait", _, [timeout]) => {
                integer(words[1])?;
                if integer(timeout)? < 0 {
                    return refuse("timeout is negative");
                }
                self.out.integer(self.write_quorum().saturating_sub(1));
            }
            ("slowlog", ..) => return self.slow_log(words).await,
            // These are the replies of a Redis without modules or functions, and with its latency monitor off.
            ("latency", b"latest", [])
            | ("latency", b"history", [_])
            | ("module" | "function", b"list", _) => self.out.list(0),
            ("latency", b"reset", _) => self.out.integer(0),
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
            ("command", b"list", []) => {
                self.out.bulks(listed().map(|it| it.name).collect::<Vec<_>>().into_iter());
            }
            ("command", b"docs", _) | ("latency", b"histogram", _) => self.out.map(0),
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

    /// Executes `SLOWLOG`, which combines the slow logs of the partitions.
    async fn slow_log(&mut self, words: Args<'_>) -> CommandResult {
        let (mut entries, mut len) = (Vec::new(), 0);
        for reply in self.query_all_partitions(words).await? {
            match reply {
                Reply::Integer(count) => len += count,
                Reply::List(all) => entries.extend(all),
                _ => {}
            }
        }
        match &*lower(words[1]) {
            b"len" => self.out.integer(len),
            b"reset" => self.out.ok(),
            b"get" => {
                entries.sort_by_key(|entry| match entry {
                    Reply::List(fields) if let [_, Reply::Integer(second), ..] = fields[..] => {
                        -second
                    }
                    _ => 0,
                });
                let count = words.get(2).map_or(Ok(10), |word| integer(word))?;
                entries.truncate(count.try_into().unwrap_or(usize::MAX));
                self.out.reply(&Reply::List(entries));
            }
            _ => return Err(CommandError::subcommand(words)),
        }
        Ok(())
    }

    pub(super) fn mode(&self) -> &'static str {
        if self.core.is_cluster() { "cluster" } else { "standalone" }
    }

    pub(super) async fn log_in(&mut self, user: Option<&[u8]>, password: &[u8]) -> CommandResult {
        let password = String::from_utf8_lossy(password);
        let (user, password) =
            match (user.filter(|user| *user != b"default"), name::split_token(&password)) {
                (None, Some((token, secret))) => (token.into(), secret),
                _ => (printable_argument(user.unwrap_or(b"default")), &*password),
            };
        self.space = None;
        match self.core.ask(Login::plain(&user, password).into(), Rc::default()).await {
            Err(error) if error.is(ErrorCode::Busy) || error.is(ErrorCode::OverQuota) => {
                Err(error.into())
            }
            Err(error) if !error.is(ErrorCode::NoAccounts) => Err(CommandError::of(
                "WRONGPASS invalid username-password pair or user is disabled.",
            )),
            _ => Ok(()),
        }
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
                b"setname" => {
                    self.registration.info.borrow_mut().name = client_text(options.value()?)?;
                }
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
    pub(super) async fn query_all_partitions(
        &mut self,
        words: Args<'_>,
    ) -> Result<Vec<Reply>, CommandError> {
        self.open(&*self.core.rights()?);
        let mut replies = Vec::new();
        for partition in 0..self.space.as_ref().map_or(0, |(space, _)| space.partitions) {
            replies.push(self.ask(partition, words).await?);
        }
        Ok(replies)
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
