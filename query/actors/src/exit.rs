//! The reasons for which an actor ends.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

/// The reason for which an actor has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Exit {
    /// The actor has finished its work.
    Normal,
    /// The actor was stopped or cancelled, or its parent has ended.
    Shutdown,
    /// The actor has panicked or returned an error, with this message.
    Failed(Arc<str>),
    /// The actor was killed, or did not stop within its grace period.
    Killed,
    /// The supervisor has exceeded its restart intensity.
    Escalated,
}

impl Exit {
    /// Returns whether the exit is reported and counted.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        !matches!(self, Self::Normal | Self::Shutdown)
    }

    pub(crate) fn of_panic(payload: &(dyn Any + Send)) -> Self {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
        Self::Failed(format!("panicked: {}", text.unwrap_or("no message")).into())
    }
}

impl From<()> for Exit {
    fn from((): ()) -> Self {
        Self::Normal
    }
}

impl<E: fmt::Display> From<Result<(), E>> for Exit {
    fn from(result: Result<(), E>) -> Self {
        result.map_or_else(|error| Self::Failed(error.to_string().into()), Self::from)
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Normal => "finished",
            Self::Shutdown => "stopped",
            Self::Failed(message) => message,
            Self::Killed => "killed",
            Self::Escalated => "too many restarts",
        })
    }
}
