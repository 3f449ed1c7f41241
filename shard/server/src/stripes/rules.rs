//! The changes that clients may make to a log with stripes.

use pyralog_log::durability::Durability;
use pyralog_wire::message::LogProperty;
use pyralog_wire::name::NameError;
use pyralog_wire::{ErrorCode, ErrorReply, Integrity, LogConfig, LogStorage, ReplicationMode};

use crate::catalog::stripes::{has_stripes, owner_of};
use crate::catalog::{Catalog, Command};
use crate::service::RequestTarget;
use crate::shard::CoreContext;

/// Checks a client's command.
///
/// # Errors
/// Fails if the command adds stripes to a log or removes them, or combines them with a feature that cannot work.
pub(crate) fn check(catalog: &Catalog, command: &Command) -> Result<(), ErrorReply> {
    let wants = |properties: &[LogProperty]| ReplicationMode::of_log(properties).has_stripes();
    let wanted = if let Command::WithProperties(_, it) = command { Some(wants(it)) } else { None };
    let feature = match command.without_properties() {
        Command::Create { config, .. } if wanted == Some(true) => conflict(config),
        Command::CreateEncrypted { .. } if wanted == Some(true) => Some("encryption at rest"),
        Command::Alter { id, .. } if wanted.is_some_and(|it| it != has_stripes(catalog, *id)) => {
            let text = "a log cannot switch to or from the replication modes copysets and coordinator: \
                        create another log and copy the records";
            return Err(ErrorReply::new(ErrorCode::InvalidConfig, text));
        }
        Command::Alter { id, config } if has_stripes(catalog, *id) => conflict(config),
        Command::AddPartitions { id, .. } if has_stripes(catalog, *id) => Some("more partitions"),
        _ => None,
    };
    feature.map_or(Ok(()), |feature| {
        let text = format!(
            "a log with the replication mode copysets or coordinator cannot have {feature}"
        );
        Err(ErrorReply::new(ErrorCode::InvalidConfig, text))
    })
}

/// Fails if the target of a client's truncation is a stripe. Only the owner of a stripe knows which batches it needs.
pub(crate) fn protect(shard: &CoreContext, target: &RequestTarget<'_>) -> Result<(), ErrorReply> {
    match target {
        RequestTarget::Partition(log, _) if owner_of(&shard.catalog.borrow(), *log).is_some() => {
            Err(NameError::Internal.into())
        }
        _ => Ok(()),
    }
}

/// Returns a feature that needs the records in the partition itself, or that could keep a reference and lose its batch.
fn conflict(config: &LogConfig) -> Option<&'static str> {
    let features = [
        (config.storage == LogStorage::Memory, "its records in memory"),
        (config.durability != Durability::Synced, "a durability other than synced"),
        (config.compaction.is_on, "compaction"),
        (config.key_index, "a key index"),
        (config.integrity != Integrity::None, "proofs"),
        (config.is_tiered, "tiering"),
        (config.retention.bytes > 0, "retention by size"),
    ];
    features.into_iter().find_map(|(is_used, feature)| is_used.then_some(feature))
}
