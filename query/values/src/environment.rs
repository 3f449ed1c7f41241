//! The settings on which conversions and functions depend, and the interruption of long computations.

use std::sync::OnceLock;

use arrow_schema::{Field, Schema};

use crate::Result;
use crate::time::Zone;

/// The key of the schema metadata that names the time zone in which a result is shown.
const ZONE_KEY: &str = "pyralog.time_zone";

static INTERRUPT: OnceLock<fn() -> Result<()>> = OnceLock::new();

/// The settings of a session. The default has the time zone UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Environment {
    /// The zone in which instants are shown, and in which times without an offset are read.
    pub zone: Zone,
    /// The time of the transaction, in microseconds since 1970. Without it, text such as `'today'` is an error.
    pub now_us: Option<i64>,
}

impl Environment {
    /// Returns the settings with which the values of a result are shown.
    #[must_use]
    pub fn of_schema(schema: &Schema) -> Self {
        let zone = schema.metadata().get(ZONE_KEY).and_then(|name| name.parse().ok());
        Self { zone: zone.unwrap_or_default(), now_us: None }
    }

    /// Returns the schema of a result that is shown with these settings.
    #[must_use]
    pub fn schema(&self, fields: Vec<Field>) -> Schema {
        Schema::new_with_metadata(fields, [(ZONE_KEY.to_owned(), self.zone.to_string())].into())
    }
}

/// Sets the function that fails once the statement of the current thread must end. Only the first call has an effect.
pub fn interrupt_with(check: fn() -> Result<()>) {
    INTERRUPT.get_or_init(|| check);
}

/// Lets a loop that never yields notice that its statement has been cancelled or has exceeded its time limit.
///
/// # Errors
/// Fails if the statement must end.
pub fn check_interrupt() -> Result<()> {
    INTERRUPT.get().map_or(Ok(()), |check| check())
}
