//! Replicas that this node shall not have any more. The others may still need one of them: to find out what is final, until the
//! replicas that are left have all of that. So it goes when the epoch that counts does not name this node, and until then every
//! start opens it.

use std::collections::BTreeSet;
use std::rc::Rc;

use pyralog_log::ids::{LogId, PartitionId};
use pyralog_replication::epochs::Leadership;
use pyralog_replication::ids::PartitionKey;
use pyralog_runtime::{Class, file, spawn_into};

use super::{Owned, log_folder};
use crate::catalog::LogEntry;
use crate::config::DataConfig;
use crate::shard::{Phase, Shard};

impl Shard {
    /// The partitions of which this node has files and should have none.
    pub(super) async fn left_over(&self, logs: &[LogEntry]) -> BTreeSet<(LogId, PartitionId)> {
        let mut found = BTreeSet::new();
        let (Some(directory), DataConfig::Dir(data)) = (&self.directory, &self.config.data) else {
            return found;
        };
        let is_start = self.phase() == Phase::Booting;
        for entry in logs.iter().filter(|entry| is_start && directory.is_replicated(entry.id)) {
            // Err: there is none.
            let files = file::list_dir(&log_folder(data, entry.id)).await.unwrap_or_default();
            let partitions = files.into_iter().filter_map(|entry| entry.name.parse().ok());
            let partitions = partitions.map(|number: u32| (entry.id, PartitionId::new(number)));
            found.extend(partitions.filter(|(log, number)| !directory.keeps(*log, *number)));
        }
        found
    }

    /// Removes the files of those replicas that no other one needs any more. To be called when members or leaders have changed.
    pub(crate) fn leave_what_moved(self: &Rc<Self>, replicas: impl IntoIterator<Item = Rc<Owned>>) {
        let replicas = replicas.into_iter();
        replicas.filter(|owned| self.has_moved_away(owned)).for_each(|owned| self.leave(owned));
    }

    fn has_moved_away(&self, owned: &Owned) -> bool {
        let Some(directory) = &self.directory else { return false };
        let key = PartitionKey { log: owned.log, partition: owned.partition };
        let is_counted = |leadership: Leadership| {
            leadership.quorums.iter().any(|set| set.replicas.contains(&directory.me))
        };
        !directory.keeps(key.log, key.partition)
            && directory.leadership(key).is_some_and(|leadership| !is_counted(leadership))
    }

    fn leave(self: &Rc<Self>, owned: Rc<Owned>) {
        let shard = Rc::clone(self);
        let removing = async move {
            let (log, number) = (owned.log, owned.partition);
            let _turn = owned.opening.take().await;
            let is_there =
                shard.partitions.get(log, number).is_some_and(|it| Rc::ptr_eq(&it, &owned));
            // Err: it could not be opened. A start tries that again.
            let Ok(partition) = owned.partition() else { return };
            if !is_there || !shard.has_moved_away(&owned) {
                return;
            }
            if let Err(error) = partition.delete().await {
                tracing::warn!(%log, partition = %number, %error, "files of a replica that moved away are left over");
            }
            tracing::info!(%log, partition = %number, "this node has no replica of the partition any more");
            shard.partitions.remove(log, number);
            let entry = shard.catalog.borrow().get(log).cloned();
            if let Some(entry) = entry {
                // It may have got one again meanwhile.
                shard.open_logs(&[entry]).await;
            }
        };
        spawn_into(Class::Background, removing).detach(); // ends with the files gone
    }
}
