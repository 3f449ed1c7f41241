//! The commands that only a connection can execute. They are listed here so that `COMMAND` and scripts know them.

use super::{ALL, Command, CommandRouting, Effect, Keys};

const fn own(name: &'static str, arity: i8) -> Command {
    Command {
        name,
        arity,
        effect: Effect::Reads,
        keys: Keys::None,
        routing: CommandRouting::Session,
        run: None,
    }
}

pub(super) const COMMANDS: &[Command] = &[
    own("auth", -2),
    own("hello", -1),
    own("quit", -1),
    own("reset", 1),
    own("select", 2),
    own("multi", 1),
    own("exec", 1),
    own("discard", 1),
    Command { keys: ALL, ..own("watch", -2) },
    own("subscribe", -2),
    own("psubscribe", -2),
    own("ssubscribe", -2),
    own("unsubscribe", -1),
    own("punsubscribe", -1),
    own("sunsubscribe", -1),
    own("client", -2),
    own("info", -1),
    own("role", 1),
    own("wait", 3),
    own("command", -1),
    own("cluster", -2),
    own("acl", -2),
    own("function", -2),
    own("latency", -2),
    own("module", -2),
    own("asking", 1),
    own("readonly", 1),
    own("readwrite", 1),
];
