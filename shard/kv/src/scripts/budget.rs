//! The limits of a running script. Once a limit is exceeded, every further step of the script fails, so the script
//! cannot use `pcall` to catch the error and continue.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use crate::arguments::CommandError;
use crate::commands::CommandResult;
use crate::limits::{SCRIPT_BYTES_MAX, SCRIPT_TIME_MAX};

/// The remaining time for the scripts of the current command or transaction, and the first limit that they exceeded.
pub(crate) struct ScriptBudget {
    pub(crate) clock: fn() -> Duration,
    deadline: Cell<Option<Duration>>,
    exceeded: RefCell<Option<CommandError>>,
}

impl ScriptBudget {
    pub(super) fn new(clock: fn() -> Duration) -> Self {
        Self { clock, deadline: Cell::new(None), exceeded: RefCell::new(None) }
    }

    /// Resets the budget for the next client command.
    pub(crate) fn reset(&self) {
        if self.deadline.take().is_some() {
            self.exceeded.take();
        }
    }

    /// Starts the timer, unless an earlier script in the transaction has started it.
    pub(super) fn start(&self) {
        self.deadline
            .update(|deadline| deadline.or_else(|| Some((self.clock)() + SCRIPT_TIME_MAX)));
    }

    /// Records an exceeded limit, and returns an error that unwinds the script.
    pub(super) fn exceed(&self, limit: CommandError) -> mlua::Error {
        self.exceeded.borrow_mut().get_or_insert(limit);
        mlua::Error::runtime("a limit was exceeded")
    }

    /// Fails if the script has run out of time or exceeded another limit.
    pub(super) fn check(&self) -> mlua::Result<()> {
        let is_late = self.deadline.get().is_some_and(|deadline| (self.clock)() > deadline);
        if is_late || self.exceeded.borrow().is_some() {
            let text = format_args!(
                "the script was ended after reaching its time limit of {SCRIPT_TIME_MAX:?}"
            );
            return Err(self.exceed(CommandError::exceeded(text)));
        }
        Ok(())
    }

    /// Returns the limit that was exceeded, if any.
    pub(super) fn outcome(&self) -> CommandResult {
        self.exceeded.borrow().clone().map_or(Ok(()), Err)
    }

    /// Marks the memory limit as exceeded if `error` is an allocation failure. Call this for every error that a script
    /// catches or ends with, because Lua reports an allocation failure as an ordinary error.
    pub(super) fn inspect(&self, error: &mlua::Value) {
        let is_memory = match error {
            mlua::Value::String(text) => *text.as_bytes() == *b"not enough memory",
            mlua::Value::Error(error) => is_out_of_memory(error),
            _ => false,
        };
        if is_memory {
            self.exceed(out_of_memory());
        }
    }
}

pub(super) fn is_out_of_memory(error: &mlua::Error) -> bool {
    match error {
        mlua::Error::CallbackError { cause, .. } | mlua::Error::BadArgument { cause, .. } => {
            is_out_of_memory(cause)
        }
        error => matches!(error, mlua::Error::MemoryError(_)),
    }
}

pub(super) fn out_of_memory() -> CommandError {
    CommandError::exceeded(format_args!(
        "the script needs more than {SCRIPT_BYTES_MAX} bytes of memory"
    ))
}
