//! The parts of a connection that serve the audit log, quotas and revocations.

use pyralog_kv::arguments::{Args, CommandError, lower, printable_argument};
use pyralog_wire::rights::Permission;

use super::RedisConnection;

impl RedisConnection {
    /// Returns whether every executed command has its reply in the output, so that throttling delays no reply.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.blocked.is_none() && self.round.len() == 0
    }

    /// Writes an error if the client may no longer read the selected key-value space.
    pub(super) fn report_revocation(&mut self) {
        let Some(space) = self.core.space(&self.selected) else { return };
        if let Err(error) = self.core.require(Permission::Read, &space.name) {
            self.out.error(&CommandError::from(error).0);
        }
    }

    /// Audits an admitted command if it is administrative. The record is written before the command runs.
    pub(super) async fn audit(&self, name: &str, words: Args<'_>) {
        let Some((space, true)) = &self.space else { return };
        let subcommand = lower(words.get(1).unwrap_or(&&[][..]));
        let mut what = space.name.clone();
        let request = match (name, &*subcommand) {
            ("flushdb", _) => "FLUSHDB",
            ("flushall", _) => "FLUSHALL",
            ("script", b"flush") => "SCRIPT FLUSH",
            ("config", b"resetstat") => "CONFIG RESETSTAT",
            ("config", b"set") => {
                // The values are omitted, because a client may try to set a password.
                for setting in words[2..].iter().step_by(2) {
                    what.extend([" ", &printable_argument(setting)]);
                }
                "CONFIG SET"
            }
            _ => return,
        };
        self.core.audit(request, what).await;
    }
}
