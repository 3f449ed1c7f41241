//! Selects the Redis commands that are recorded in the audit log.

use pyralog_kv::arguments::{Args, lower, printable_argument};

use super::RedisConnection;

impl RedisConnection {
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
