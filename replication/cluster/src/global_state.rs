//! The state of the global Raft group as one value, and its snapshot format.

use pyralog_catalog::{Applied, Catalog};
use pyralog_replication::counters::Counters;
use pyralog_replication::members::Members;
use rkyv::{Archive, Deserialize, Serialize, rancor};

use crate::change::{self, ChangePart};

/// The complete replicated state of the global Raft group, as one value. A running node keeps the individual parts on
/// its cores instead.
#[derive(Debug, Default)]
pub struct GlobalState {
    /// The logs and accounts.
    pub catalog: Catalog,
    /// The members, and the placement of partitions.
    pub members: Members,
    /// The reserved numbers of counters.
    pub counters: Counters,
}

#[derive(Archive, Serialize, Deserialize)]
struct GlobalSnapshot {
    catalog: Vec<u8>,
    members: Vec<u8>,
    counters: Vec<u8>,
}

impl GlobalState {
    /// Encodes the state as a snapshot.
    #[expect(clippy::missing_panics_doc, reason = "the encoding cannot fail")]
    #[must_use]
    pub fn save(&self) -> Vec<u8> {
        let catalog = self.catalog.save().expect("a catalog can be encoded");
        let saved = GlobalSnapshot {
            catalog,
            members: self.members.save(),
            counters: self.counters.save(),
        };
        rkyv::to_bytes::<rancor::Error>(&saved).expect("bytes can be encoded").to_vec()
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// Fails if the snapshot is malformed.
    pub fn restore(state: &[u8]) -> Result<Self, String> {
        let saved = rkyv::from_bytes::<GlobalSnapshot, rancor::Error>(state)
            .map_err(|error| error.to_string())?;
        Ok(Self {
            catalog: Catalog::restore(&saved.catalog).map_err(|error| error.to_string())?,
            members: Members::restore(&saved.members).map_err(|error| error.to_string())?,
            counters: Counters::restore(&saved.counters).map_err(|error| error.to_string())?,
        })
    }

    /// Applies a command without a running node, with the effect that it has on a core.
    ///
    /// # Errors
    /// Fails if this release does not support the command.
    pub fn apply(&mut self, command: &[u8]) -> Result<(), String> {
        for part in change::decode(command).map_err(|error| error.to_string())? {
            let applied = match part {
                ChangePart::Begin(catalog) => {
                    self.catalog = catalog;
                    Ok(())
                }
                ChangePart::Log(command) if self.catalog.apply(&command).is_ok() => Ok(()),
                ChangePart::Placed { creation, place }
                    if let Ok(Applied::Created(log)) = self.catalog.apply(&creation) =>
                {
                    self.members.put(log.id, &place)
                }
                // The catalog has rejected this part, which cancels the remaining parts.
                ChangePart::Log(_) | ChangePart::Placed { .. } => break,
                ChangePart::Members(command) => self.members.apply(&command),
                ChangePart::Counters(command) => self.counters.apply(&command).map(drop),
            };
            applied.map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}
