//! Creates and deletes the internal logs that hold stripes, and gives them the settings of their owners.

use pyralog_catalog::stripes::{OWNER_PROPERTY, has_stripes, log_of_stripes, owner_of};
use pyralog_catalog::{self as catalog, LogEntry};
use pyralog_log::ids::{LogId, Timestamp};
use pyralog_replication::members::Command;
use pyralog_runtime::time;
use pyralog_wire::limits::SEGMENT_AGE_MS_MIN;
use pyralog_wire::message::LogProperty;
use pyralog_wire::{ErrorReply, LogConfig, Retention, name};

use super::Controller;
use super::logs::Replication;
use crate::change::ChangePart;

impl Controller {
    /// Returns the next change that a log of stripes needs, if any.
    pub(super) fn next_stripes_change(&self) -> Option<Vec<ChangePart>> {
        let catalog = self.core.catalog.borrow();
        catalog.iter().find_map(|entry| match owner_of(&catalog, entry.id) {
            Some(owner) if catalog.get(owner).is_none() => Some(vec![
                ChangePart::Log(catalog::Command::Delete { id: entry.id }),
                ChangePart::Members(Command::RemovePlacement { log: entry.id }.encode()),
            ]),
            None if has_stripes(&catalog, entry.id) => {
                let stripes = log_of_stripes(&catalog, entry.id);
                let part = stripes.map_or_else(
                    || self.creation(entry),
                    |it| self.new_quorums(entry, it).or_else(|| new_config(entry, it)),
                );
                part.map(|part| vec![part])
            }
            _ => None,
        })
    }

    /// Returns the creation of one stripe per node for each partition of `owner`, as far as the limits allow.
    fn creation(&self, owner: &LogEntry) -> Option<ChangePart> {
        let members = self.directory().members();
        let nodes = u32::try_from(members.by_slot().len()).ok()?;
        let per_partition = nodes.min(members.limits().partitions / owner.config.partitions);
        let partitions = per_partition * owner.config.partitions;
        let config = config_of(owner, partitions);
        let property =
            LogProperty { name: OWNER_PROPERTY.into(), value: owner.id.get().to_string() };
        let creation = catalog::Command::create(
            name::of_stripes(owner.id),
            config,
            Timestamp::new(time::unix_us()),
            None,
        )
        .with_properties(&[property]);
        self.core.catalog.borrow().check(&creation).ok()?;
        self.core.catalog.borrow().check_size(&creation).ok()?;
        let quorums = members.placement_of(owner.id).map(Replication::of)?;
        let place = self.choose_placement(None, partitions, quorums).ok()?.encode();
        Some(ChangePart::Placed { creation, place })
    }

    /// Returns a new placement for `stripes` if their owner has another replica count or write quorum, as it may have after
    /// a restore or a recovery.
    fn new_quorums(&self, owner: &LogEntry, stripes: &LogEntry) -> Option<ChangePart> {
        let members = self.directory().members();
        let quorums = |log| members.placement_of(log).map(Replication::of);
        let wanted = quorums(owner.id).filter(|it| Some(*it) != quorums(stripes.id))?;
        Some(ChangePart::Members(self.set_stripes(owner.id, wanted).ok()??.encode()))
    }

    /// Returns the command that gives the stripes of `owner` this replica count and write quorum, if it has stripes.
    pub(super) fn set_stripes(
        &self,
        owner: LogId,
        quorums: Replication,
    ) -> Result<Option<Command>, ErrorReply> {
        let catalog = self.core.catalog.borrow();
        let Some(stripes) = log_of_stripes(&catalog, owner) else { return Ok(None) };
        let place = self.choose_placement(Some(stripes.id), stripes.config.partitions, quorums)?;
        Ok(Some(Command::SetPlacement { log: stripes.id, place }))
    }
}

/// Returns the change of `stripes` that follows a change of their owner's settings, if one is due.
fn new_config(owner: &LogEntry, stripes: &LogEntry) -> Option<ChangePart> {
    let config = config_of(owner, stripes.config.partitions);
    (config != stripes.config)
        .then_some(ChangePart::Log(catalog::Command::Alter { id: stripes.id, config }))
}

/// Returns the settings of stripes. They have no retention of their own, but close their segments as early as the owner,
/// because only closed segments are deleted.
fn config_of(owner: &LogEntry, partitions: u32) -> LogConfig {
    let ages = [owner.config.segment_age_ms, owner.config.retention.age_ms];
    let age = ages.into_iter().filter(|ms| *ms > 0).min();
    let segment_age_ms = age.map_or(0, |ms| ms.max(SEGMENT_AGE_MS_MIN));
    LogConfig { partitions, segment_age_ms, retention: Retention::default(), ..owner.config }
}
