//! Collects the disk faults, corruption reports and truncations of a history.

use super::{DATA_DAMAGED, Evidence, Window};
use crate::history::{Event, FinalRead, Kind, ReadRefused, Target, Truncated};

impl Evidence<'_> {
    /// Records the disk faults, corruption reports and truncations of each partition.
    pub(super) fn collect_faults(&mut self) {
        for (event, Event { kind, .. }) in self.numbered() {
            let since = match kind {
                Kind::ReadRefused(ReadRefused { begun, .. })
                | Kind::FinalRead(FinalRead { begun, .. }) => begun.0,
                _ => event,
            };
            let Some(life) = self.life_of(Window { since, until: event }) else { continue };
            match kind {
                Kind::Corrupted { target: Target::Partition(place), fault } => {
                    self.partition(life, *place).add_corruption(event, fault);
                }
                Kind::ReplicaCorrupted { place } => {
                    self.partition(life, *place).add_replica_corruption(event);
                }
                Kind::Corrupted { target: Target::Catalog, fault } => {
                    // The corruption may destroy the catalog's last entries. If one of them deleted a log, that log
                    // reappears without its records.
                    let logs = &self.logs;
                    let of_deleted = self
                        .partitions
                        .iter_mut()
                        .filter(|((of, place), _)| *of == life && logs.is_deleted(place.log));
                    of_deleted.for_each(|(_, partition)| partition.add_corruption(event, fault));
                }
                Kind::CallFailed { target: Target::Partition(place), .. } => {
                    self.partition(life, *place).failed.push(event);
                }
                Kind::TruncateRequested { place, before, .. } => {
                    // The request may arrive after a disk replacement, when another log may have the same id.
                    for life in life..self.lifetimes.len() {
                        self.partition(life, *place).truncations.push((event, *before));
                    }
                }
                Kind::Truncated(Truncated { begun, place, low, .. }) => {
                    let window = Window { since: begun.0, until: event };
                    if let Some(life) = self.life_of(window) {
                        self.partition(life, *place).truncated.push((event, *low));
                    }
                }
                Kind::CorruptionReported { place, range } => {
                    self.partition(life, *place).reports.push((event, range.clone()));
                }
                Kind::ReadRefused(ReadRefused { place, refusal, .. })
                    if refusal.code == DATA_DAMAGED =>
                {
                    let range = refusal.a..refusal.b;
                    self.partition(life, *place).reports.push((event, range));
                }
                Kind::FinalRead(FinalRead { place, damaged, .. }) => {
                    let partition = self.partition(life, *place);
                    partition.reports.extend(damaged.iter().map(|range| (event, range.clone())));
                }
                _ => {}
            }
        }
    }
}
