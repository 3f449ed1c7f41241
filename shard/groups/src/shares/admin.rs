//! Changes to a share group's start offsets and settings.

use std::cell::RefCell;

use super::settings::{self, DEFAULTS, Settings};
use super::{OffsetsLogGuard, Queue, Shares, is_name, queue_record};
use crate::limits::SHARE_NAME_BYTES_MAX;
use crate::membership::Groups;
use crate::{CoordinatorError, PartitionKey, Rejection};

impl Shares {
    /// Sets the start offsets of a share group, and deletes those that are `None`.
    ///
    /// # Errors
    /// Fails if the group has members or the offsets log cannot be written.
    pub async fn reset(
        &self,
        group: &str,
        starts: Vec<(PartitionKey, Option<u64>)>,
        members: &RefCell<Groups>,
    ) -> Result<(), Rejection> {
        // Take the lock before checking for members. A member that joins after the check then cannot load the queues
        // until the reset is done.
        let _turn = self.lock_for_group(group).await?;
        if members.borrow().has_members(group) {
            let text = format!("{group} has members: stop them first");
            return Err((CoordinatorError::GroupNotEmpty, text));
        }
        self.groups.borrow_mut().remove(group);
        for (partition, start) in starts {
            self.stage_record(queue_record(group, partition, start.map(Queue::new).as_ref()));
        }
        self.write().await.map_err(unavailable)
    }

    /// Changes a group's settings, which take effect immediately, even for current members. A setting without a value
    /// is reset to its default. With `validate_only`, nothing changes.
    ///
    /// # Errors
    /// Fails if a setting is invalid or the offsets log is unavailable.
    pub async fn change_settings(
        &self,
        group: &str,
        changes: impl IntoIterator<Item = (String, Option<String>)>,
        validate_only: bool,
    ) -> Result<(), Rejection> {
        let _turn = self.lock_for_group(group).await?;
        let set = self.host.share_settings(group).await;
        let mut set = set.map_err(|error| ((&error).into(), error.message))?;
        for (name, value) in changes {
            if !DEFAULTS.iter().any(|(known, ..)| *known == name) {
                let text = format!("{name:.100} is not supported: remove this setting");
                return Err((CoordinatorError::InvalidConfig, text));
            }
            match value {
                Some(value) => set.insert(name, value.trim().to_owned()),
                None => set.remove(&name),
            };
        }
        let parsed = Settings::of(&set).map_err(|text| (CoordinatorError::InvalidConfig, text))?;
        if !validate_only {
            self.stage_record(settings::record(group, &set));
            self.write().await.map_err(unavailable)?;
            self.groups.borrow_mut().entry(group.to_owned()).and_modify(|it| it.settings = parsed);
        }
        Ok(())
    }

    async fn lock_for_group(&self, group: &str) -> Result<OffsetsLogGuard<'_>, Rejection> {
        if !is_name(group) {
            let text = format!("the group id must have 1 to {SHARE_NAME_BYTES_MAX} bytes");
            return Err((CoordinatorError::InvalidGroupId, text));
        }
        self.lock_and_flush().await.map_err(unavailable)
    }
}

fn unavailable(error: CoordinatorError) -> Rejection {
    (error, "the offsets log cannot be written now: try again".to_owned())
}
