//! The `CLIENT` command. It sees and affects only the connections of the client's own account to the same node, so it
//! needs no grant.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use pyralog_kv::arguments::{Args, CommandError, Options, SYNTAX, integer, lower, refuse};
use pyralog_kv::commands::{self, CommandResult};
use pyralog_wire::limits::CLIENT_TEXT_BYTES_MAX;
use pyralog_wire::resp::Reply;

use super::registry::{ClientAction, ClientInfo, ClientQuery, Pause};
use super::{RedisConnection, may_modify};

/// The setting of `CLIENT REPLY`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ReplyMode {
    #[default]
    On,
    Off,
    /// Replies are dropped for this number of further commands.
    Skip(u8),
}

/// Validates a text that appears in `CLIENT LIST`.
pub(super) fn client_text(word: &[u8]) -> Result<String, CommandError> {
    if word.len() > CLIENT_TEXT_BYTES_MAX || !word.iter().all(u8::is_ascii_graphic) {
        return refuse("Client names cannot contain spaces, newlines or special characters.");
    }
    Ok(String::from_utf8_lossy(word).into_owned())
}

/// Parses a client type. Returns the values that [`ClientInfo::is_subscriber`] has for that type.
fn client_type(word: &[u8]) -> Result<&'static [bool], CommandError> {
    match &*lower(word) {
        b"normal" => Ok(&[false]),
        b"pubsub" => Ok(&[true]),
        b"master" | b"replica" | b"slave" => Ok(&[]),
        _ => refuse("Unknown client type"),
    }
}

fn on_or_off(word: &[u8]) -> Result<bool, CommandError> {
    ["off", "on"]
        .iter()
        .position(|it| it.as_bytes() == &*lower(word))
        .map(|it| it == 1)
        .ok_or(SYNTAX)
}

impl RedisConnection {
    /// Copies the state of the connection to its registry entry.
    pub(super) fn update_registration(&self) {
        let (mut info, rights) = (self.registration.info.borrow_mut(), self.core.rights().ok());
        let account = rights.as_ref().map(|rights| &rights.account);
        if info.account.as_ref() != account {
            info.account = account.cloned();
        }
        info.database = self.selected.parse().ok();
        info.subscriptions = self.subscriber.counts();
        info.queued = self.transaction.as_ref().map(|transaction| transaction.len);
        (info.is_blocked, info.is_resp3) = (self.blocked.is_some(), self.out.is_resp3);
        (info.redirect, info.is_closing) = (self.tracker.redirect(), self.is_closed);
    }

    /// Records that the client has sent commands.
    pub(super) fn record_activity(&self) {
        self.registration.info.borrow_mut().active = self.core.uptime();
    }

    pub(super) async fn client(&mut self, words: Args<'_>) -> CommandResult {
        let info = Rc::clone(&self.registration.info);
        match (&*lower(words[1]), &words[2..]) {
            (b"id", []) => self.out.integer(self.id),
            (b"getname", []) => {
                self.out.optional(Some(&info.borrow().name).filter(|it| !it.is_empty()));
            }
            (b"setname", [name]) => {
                info.borrow_mut().name = client_text(name)?;
                self.out.ok();
            }
            (b"setinfo", [attribute, value]) => {
                match &*lower(attribute) {
                    b"lib-name" => info.borrow_mut().library_name = client_text(value)?,
                    b"lib-ver" => info.borrow_mut().library_version = client_text(value)?,
                    _ => return refuse("Unrecognized option: use LIB-NAME or LIB-VER"),
                }
                self.out.ok();
            }
            (b"no-evict", [mode]) => {
                info.borrow_mut().is_protected = on_or_off(mode)?;
                self.out.ok();
            }
            (b"no-touch", [mode]) if !on_or_off(mode)? => self.out.ok(),
            (b"no-touch", [_]) => return refuse("CLIENT NO-TOUCH ON is not supported"),
            (b"kill", filter @ [_, ..]) => return self.kill(filter).await,
            (b"pause", [time, mode @ ..]) => return self.pause(time, Options(mode)).await,
            (b"unpause", []) => {
                self.act_on_clients(ClientAction::Pause(None)).await?;
                self.out.ok();
            }
            (b"tracking", [mode, options @ ..]) if on_or_off(mode)? => {
                return self.start_tracking(Options(options)).await;
            }
            (b"tracking", [_, ..]) => {
                self.stop_tracking().await;
                self.out.ok();
            }
            (b"caching", [choice]) => return self.choose_caching(choice),
            (b"getredir", []) => {
                self.out.integer(self.tracker.redirect().map_or(-1, u64::cast_signed));
            }
            (b"trackinginfo", []) => self.tracker.describe(&mut self.out),
            (b"info", []) => {
                let mut text = String::new();
                self.record_activity();
                self.update_registration();
                info.borrow().write(&mut text, self.core.uptime());
                self.out.verbatim(&text);
            }
            (b"list", filter) => return self.list_clients(filter).await,
            (b"reply", [mode]) => return self.set_reply_mode(mode),
            (b"unblock", [id, how @ ..]) => return self.unblock(id, how).await,
            _ => return Err(CommandError::subcommand(words)),
        }
        Ok(())
    }

    /// Applies an action to the connections of the client's account, on all cores. Returns the affected connections.
    pub(super) fn act_on_clients(
        &self,
        action: ClientAction,
    ) -> impl Future<Output = Result<Vec<ClientInfo>, CommandError>> + use<> {
        self.update_registration();
        let reports = self.core.rights().map(|rights| {
            self.core.query_clients(ClientQuery::Act(rights.account.clone(), action))
        });
        async { Ok(reports?.await?.into_iter().flat_map(|report| report.clients).collect()) }
    }

    async fn kill(&mut self, filter: Args<'_>) -> CommandResult {
        let (mut clients, now) =
            (self.act_on_clients(ClientAction::List).await?, self.core.uptime());
        let has_address = |client: &ClientInfo, side: usize, text: &[u8]| {
            client.addresses.is_some_and(|both| both[side].to_string().as_bytes() == text)
        };
        let (is_old_form, mut skips_own) = (filter.len() == 1, filter.len() > 1);
        let old_form = [b"addr", filter[0]];
        let mut options = Options(if is_old_form { &old_form } else { filter });
        while let Some(name) = options.name() {
            let value = options.value()?;
            match &*name {
                b"id" => integer(value).map(|id| clients.retain(|it| it.id.cast_signed() == id))?,
                b"type" => client_type(value)
                    .map(|kinds| clients.retain(|it| kinds.contains(&it.is_subscriber())))?,
                b"addr" => clients.retain(|it| has_address(it, 0, value)),
                b"laddr" => clients.retain(|it| has_address(it, 1, value)),
                b"user" => clients.retain(|it| it.user().as_bytes() == value),
                b"maxage" => {
                    let age = Duration::from_secs(integer(value)?.max(0).unsigned_abs());
                    clients.retain(|it| now.saturating_sub(it.connected) >= age);
                }
                b"skipme" if matches!(&*lower(value), b"yes" | b"no") => {
                    skips_own = value.len() == 3;
                }
                _ => return Err(SYNTAX),
            }
        }
        let mut ids: BTreeSet<_> = clients.iter().map(|it| it.id).collect();
        // The own connection closes only after the reply.
        self.is_closed = ids.remove(&self.id) && !skips_own;
        let count =
            self.act_on_clients(ClientAction::Kill(ids)).await?.len() + usize::from(self.is_closed);
        match (is_old_form, count) {
            (true, 0) => return refuse("No such client"),
            (true, _) => self.out.ok(),
            (false, _) => self.out.integer(count),
        }
        Ok(())
    }

    async fn pause(&mut self, time: &[u8], mut mode: Options<'_>) -> CommandResult {
        let time =
            Duration::from_millis(integer(time)?.try_into().or(refuse("timeout is negative"))?);
        let allows_reads = match (mode.name().as_deref(), mode.0) {
            (None | Some(b"all"), []) => false,
            (Some(b"write"), []) => true,
            _ => return refuse("CLIENT PAUSE mode must be WRITE or ALL"),
        };
        let until = self.core.uptime().saturating_add(time);
        self.act_on_clients(ClientAction::Pause(Some(Pause { until, allows_reads }))).await?;
        self.out.ok();
        Ok(())
    }

    /// Returns whether `CLIENT PAUSE` delays a command. Logging in and `CLIENT` are never delayed, so that a pause can be
    /// ended.
    pub(super) fn is_paused(&self, words: Args<'_>) -> bool {
        let Some(pause) = self.registration.pause(&*self.core) else { return false };
        commands::named(words[0]).is_some_and(|command| match command.name {
            "client" | "auth" | "hello" | "quit" => false,
            _ if !pause.allows_reads => true,
            "exec" => self.transaction.as_ref().is_some_and(|it| it.may_modify),
            _ => may_modify(command) && self.transaction.is_none(),
        })
    }

    async fn list_clients(&mut self, filter: Args<'_>) -> CommandResult {
        let (mut ids, mut subscribers) = (BTreeSet::new(), &[false, true][..]);
        match (filter.first().map(|word| lower(word)).as_deref(), filter) {
            (None, _) => {}
            (Some(b"id"), [_, wanted @ ..]) if !wanted.is_empty() => {
                ids = wanted.iter().map(|id| integer(id)).collect::<Result<_, _>>()?;
            }
            (Some(b"type"), [_, kind]) => subscribers = client_type(kind)?,
            _ => return Err(SYNTAX),
        }
        self.record_activity();
        let mut clients = self.act_on_clients(ClientAction::List).await?;
        clients.retain(|it| {
            subscribers.contains(&it.is_subscriber())
                && (ids.is_empty() || ids.contains(&it.id.cast_signed()))
        });
        clients.sort_by_key(|it| it.connected);
        let (mut text, now) = (String::new(), self.core.uptime());
        for client in clients {
            client.write(&mut text, now);
        }
        self.out.verbatim(&text);
        Ok(())
    }

    /// Executes `CLIENT REPLY`. All earlier replies have been written by now, so the mode affects only later ones.
    fn set_reply_mode(&mut self, mode: &[u8]) -> CommandResult {
        self.reply_mode = match &*lower(mode) {
            b"on" => ReplyMode::On,
            b"off" => ReplyMode::Off,
            b"skip" if self.reply_mode == ReplyMode::Off => ReplyMode::Off,
            b"skip" => ReplyMode::Skip(2), // This command and the next one.
            _ => return Err(SYNTAX),
        };
        self.round.is_muted = self.reply_mode != ReplyMode::On;
        self.out.ok();
        Ok(())
    }

    /// Turns replies back on after a skipped command. Returns `false` if the output must be sent first.
    pub(super) async fn end_skipping(&mut self) -> bool {
        let is_done = self.round.finish(&self.core, &mut self.out).await;
        if is_done {
            (self.reply_mode, self.round.is_muted) = (ReplyMode::On, false);
        }
        is_done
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
}
