//! The phases of a core, from startup to shutdown.

use std::cell::Cell;

use crate::channel::{Event, Listener};

/// The lifecycle phase of a core. It only moves forward.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Phase {
    /// The core is opening partitions, and accepts no connections yet.
    #[default]
    Booting,
    /// The core is serving requests.
    Serving,
    /// The core is quiesced: it accepts no connections and reads no new requests.
    Quiesced,
    /// Partitions are being synced and closed, and connections are finishing.
    Draining,
    /// The core has shut down.
    Closed,
}

/// The current phase of a core.
#[derive(Debug, Default)]
pub struct Lifecycle {
    phase: Cell<Phase>,
    changed: Event,
}

impl Lifecycle {
    /// Returns the current phase.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.phase.get()
    }

    /// Advances to `phase`. Does nothing if the core has already reached it.
    pub fn advance(&self, phase: Phase) {
        if phase > self.phase.get() {
            self.phase.set(phase);
            self.changed.notify_all();
        }
    }

    /// Resolves at the next change of the phase.
    pub fn changed(&self) -> Listener {
        self.changed.listen()
    }

    /// Resolves once the core has reached `phase`.
    pub async fn reached(&self, phase: Phase) {
        while self.phase() < phase {
            self.changed().await;
        }
    }
}
