//! The limits of a running script. Once a limit is exceeded, every further step of the script fails, so the script
//! cannot use `pcall` to catch the error and continue.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use crate::arguments::CommandError;
use crate::commands::CommandResult;
use crate::limits::{SCRIPT_BYTES_MAX, SCRIPT_TIME_DEFAULT};

/// The time at the start of a script that does not count. Most scripts end within it.
const UNMEASURED_TIME: Duration = Duration::from_millis(1);

/// The remaining time for the scripts of the current command or transaction, and the first limit that they exceeded.
pub(crate) struct ScriptBudget {
    pub(crate) clock: fn() -> Duration,
    /// The CPU time that the scripts may use, and the clock that measures it.
    limit: Cell<(Duration, fn() -> Duration)>,
    /// The time on `clock` before which nothing can change. `cpu_clock` costs a system call, so it is not read earlier.
    deadline: Cell<Option<Duration>>,
    /// The first reading of the CPU time.
    cpu_start: Cell<Option<Duration>>,
    /// Whether the scripts have used half of their time.
    has_run_long: Cell<bool>,
    exceeded: RefCell<Option<CommandError>>,
}

impl ScriptBudget {
    pub(super) fn new(clock: fn() -> Duration) -> Self {
        let (deadline, cpu_start, has_run_long, exceeded) = Default::default();
        Self {
            clock,
            limit: Cell::new((SCRIPT_TIME_DEFAULT, clock)),
            deadline,
            cpu_start,
            has_run_long,
            exceeded,
        }
    }

    pub(crate) fn set_limit(&self, time_max: Duration, cpu_clock: fn() -> Duration) {
        self.limit.set((time_max, cpu_clock));
    }

    /// Resets the budget for the next client command.
    pub(crate) fn reset(&self) {
        if self.deadline.take().is_some() {
            self.cpu_start.take();
            self.has_run_long.take();
            self.exceeded.take();
        }
    }

    /// Starts the timer, unless an earlier script in the transaction has started it.
    pub(super) fn start(&self) {
        self.deadline
            .update(|deadline| deadline.or_else(|| Some((self.clock)() + UNMEASURED_TIME)));
    }

    /// Records an exceeded limit, and returns an error that unwinds the script.
    pub(super) fn exceed(&self, limit: CommandError) -> mlua::Error {
        self.exceeded.borrow_mut().get_or_insert(limit);
        mlua::Error::runtime("a limit was exceeded")
    }

    /// Fails if the script has run out of time or exceeded another limit.
    pub(super) fn check(&self) -> mlua::Result<()> {
        if self.is_late() || self.exceeded.borrow().is_some() {
            let (time_max, _) = self.limit.get();
            let text = format_args!(
                "the script was ended after reaching its time limit of {time_max:?} (redis.script_time_max)"
            );
            return Err(self.exceed(CommandError::exceeded(text)));
        }
        Ok(())
    }

    fn is_late(&self) -> bool {
        let now = (self.clock)();
        if self.deadline.get().is_none_or(|deadline| now <= deadline) {
            return false;
        }
        let (time_max, cpu_clock) = self.limit.get();
        let cpu_now = cpu_clock();
        let cpu_start = self.cpu_start.get().unwrap_or(cpu_now);
        self.cpu_start.set(Some(cpu_start));
        let used = cpu_now.saturating_sub(cpu_start);
        self.has_run_long.set(used >= time_max / 2);
        let next = if self.has_run_long() { time_max } else { time_max / 2 };
        self.deadline.set(Some(now + next.saturating_sub(used)));
        used >= time_max
    }

    pub(super) fn has_run_long(&self) -> bool {
        self.has_run_long.get()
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
