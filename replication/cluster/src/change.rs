//! The format of a command in the global Raft group's log: a list of parts that every core applies together.
//!
//! ```text
//! 0 version u8 = 1 | 1.. rkyv archive of the parts, unaligned, little-endian
//! ```

use pyralog_catalog::{self as catalog, Catalog, Command, MalformedCommand};
use rkyv::{Archive, Deserialize, Serialize, rancor};

const VERSION: u8 = 1;

/// A part of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangePart {
    /// The catalog that the first node had before the cluster was created.
    Begin(Catalog),
    /// A catalog command.
    Log(Command),
    /// A new log, with the placement of its partitions.
    Placed {
        /// The command that creates the log.
        creation: Command,
        /// The placement, encoded by `LogPlacement::encode`.
        place: Vec<u8>,
    },
    /// A change to the members or to the placement of partitions. See `pyralog_replication::members`.
    Members(Vec<u8>),
    /// A change to the counters. A command that contains this part contains no other parts. See
    /// `pyralog_replication::counters`.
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

/// Encodes a change for storage.
///
/// # Errors
/// Fails if serialization fails, which is not expected to happen.
pub(crate) fn encode(parts: &[ChangePart]) -> Result<Vec<u8>, MalformedCommand> {
    let stored = parts.iter().map(|part| {
        Ok(match part {
            ChangePart::Begin(catalog) => StoredPart::Begin(catalog.save()?),
            ChangePart::Log(command) => StoredPart::Log(catalog::encode(command)?),
            ChangePart::Placed { creation, place } => {
                StoredPart::Placed { creation: catalog::encode(creation)?, place: place.clone() }
            }
            ChangePart::Members(command) => StoredPart::Members(command.clone()),
            ChangePart::Counters(command) => StoredPart::Counters(command.clone()),
        })
    });
    let stored = stored.collect::<Result<Vec<_>, MalformedCommand>>()?;
    rkyv::api::high::to_bytes_in::<_, rancor::Error>(&stored, vec![VERSION])
        .map_err(MalformedCommand::Archive)
}

/// Decodes a stored change.
///
/// # Errors
/// Fails if the bytes are not a change that this release supports.
pub(crate) fn decode(bytes: &[u8]) -> Result<Vec<ChangePart>, MalformedCommand> {
    let Some((&VERSION, archive)) = bytes.split_first() else {
        return Err(MalformedCommand::UnknownVersion { found: bytes.first().copied() });
    };
    let stored = rkyv::from_bytes::<Vec<StoredPart>, rancor::Error>(archive)
        .map_err(MalformedCommand::Archive)?;
    let parts = stored.into_iter().map(|part| {
        Ok(match part {
            StoredPart::Begin(catalog) => ChangePart::Begin(Catalog::restore(&catalog)?),
            StoredPart::Log(command) => ChangePart::Log(catalog::decode(&command)?),
            StoredPart::Placed { creation, place } => {
                ChangePart::Placed { creation: catalog::decode(&creation)?, place }
            }
            StoredPart::Members(command) => ChangePart::Members(command),
            StoredPart::Counters(command) => ChangePart::Counters(command),
        })
    });
    parts.collect()
}
