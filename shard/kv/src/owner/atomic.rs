//! Rolls back a transaction or script if it exceeds one of this server's limits, so that a limit never leaves partial
//! changes.

use super::CommandContext;
use crate::arguments::{Args, Cause, CommandError, exceed};
use crate::channels::DeferredMessages;
use crate::commands::{CommandFn, CommandResult};
use crate::limits::TRANSACTION_BYTES_MAX;

impl CommandContext<'_> {
    /// Executes `run`, and rolls back its changes and messages if it exceeds a [limit](Cause::Limit). After any other
    /// error, the changes and messages are kept, as in Redis. A nested call does not roll back by itself, because it is
    /// part of the outer call. If a nested call exceeds a limit, the caller must therefore fail the outer call with the
    /// same limit.
    pub(crate) fn atomically(&mut self, words: Args<'_>, run: CommandFn) -> CommandResult {
        if self.table.is_in_transaction() {
            return run(self, words);
        }
        self.notify_implicit_events();
        let settings = self.settings.clone();
        self.table.begin();
        self.channels.deferred = Some(DeferredMessages::default());
        let done = run(self, words);
        match self.check_limits(done) {
            Err(CommandError(text, Cause::Limit)) => {
                self.table.roll_back();
                (*self.settings, self.channels.deferred, self.wait) = (settings, None, None);
                Err(CommandError(format!("{text}; nothing was changed").into(), Cause::Limit))
            }
            done => {
                self.table.commit();
                self.channels.publish_deferred();
                done
            }
        }
    }

    /// Returns `done`, the outcome of a command. If the command's reply or changes exceed a limit, returns the error
    /// for that limit instead.
    #[inline]
    pub(super) fn check_limits(&self, done: CommandResult) -> CommandResult {
        if done.as_ref().is_err_and(CommandError::is_limit) {
            return done;
        }
        if self.out.is_too_long() {
            return exceed(format_args!(
                "the reply is longer than {} bytes: request a range, or use a scan command",
                self.out.bytes_max()
            ));
        }
        if let Some(deferred) = &self.channels.deferred
            && deferred.bytes + self.table.staged_bytes() > TRANSACTION_BYTES_MAX
        {
            return exceed(format_args!(
                "a transaction or script may write and publish at most {TRANSACTION_BYTES_MAX} bytes: split it"
            ));
        }
        done
    }
}
