//! What every core applies, as it lies in the log of group 0: parts that take effect together.
//!
//! ```text
//! 0 version u8 = 1 | 1.. rkyv archive of the parts, unaligned, little-endian
//! ```

use rkyv::{Archive, Deserialize, Serialize, rancor};

use crate::catalog::{self, Catalog, Command, MalformedCommand};

const VERSION: u8 = 1;

/// A part of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Part {
    /// The logs of the first node, from before there was a cluster.
    Begin(Catalog),
    /// A change of the logs.
    Log(Command),
    /// A new log, and where its partitions are.
    Placed {
        /// The command that creates it.
        creation: Command,
        /// As [`pyralog_replication::members::Place::encode`] has it.
        place: Vec<u8>,
    },
    /// A change of the members, or of where partitions live; see `pyralog_replication::members`.
    Members(Vec<u8>),
    /// A change of the counters, always alone; see `pyralog_replication::counters`.
    Counters(Vec<u8>),
}

#[derive(Archive, Serialize, Deserialize)]
enum StoredPart {
    Begin(Vec<u8>),
    Log(Vec<u8>),
    Placed { creation: Vec<u8>, place: Vec<u8> },
    Members(Vec<u8>),
    Counters(Vec<u8>),
}

/// The stored form of a change.
///
/// # Errors
/// If it cannot be encoded, for which there is no reason.
pub(crate) fn encode(parts: &[Part]) -> Result<Vec<u8>, MalformedCommand> {
    let stored = parts.iter().map(|part| {
        Ok(match part {
            Part::Begin(catalog) => StoredPart::Begin(catalog.save()?),
            Part::Log(command) => StoredPart::Log(catalog::encode(command)?),
            Part::Placed { creation, place } => {
                StoredPart::Placed { creation: catalog::encode(creation)?, place: place.clone() }
            }
            Part::Members(command) => StoredPart::Members(command.clone()),
            Part::Counters(command) => StoredPart::Counters(command.clone()),
        })
    });
    let stored = stored.collect::<Result<Vec<_>, MalformedCommand>>()?;
    rkyv::api::high::to_bytes_in::<_, rancor::Error>(&stored, vec![VERSION])
        .map_err(MalformedCommand::Archive)
}

/// The change that these bytes store.
///
/// # Errors
/// If they store none that this release knows.
pub(crate) fn decode(bytes: &[u8]) -> Result<Vec<Part>, MalformedCommand> {
    let Some((&VERSION, archive)) = bytes.split_first() else {
        return Err(MalformedCommand::UnknownVersion { found: bytes.first().copied() });
    };
    let stored = rkyv::from_bytes::<Vec<StoredPart>, rancor::Error>(archive)
        .map_err(MalformedCommand::Archive)?;
    let parts = stored.into_iter().map(|part| {
        Ok(match part {
            StoredPart::Begin(catalog) => Part::Begin(Catalog::restore(&catalog)?),
            StoredPart::Log(command) => Part::Log(catalog::decode(&command)?),
            StoredPart::Placed { creation, place } => {
                Part::Placed { creation: catalog::decode(&creation)?, place }
            }
            StoredPart::Members(command) => Part::Members(command),
            StoredPart::Counters(command) => Part::Counters(command),
        })
    });
    parts.collect()
}
