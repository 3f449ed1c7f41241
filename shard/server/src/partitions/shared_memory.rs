//! Keeps the partitions of a memory-only server within the server's [memory budget](pyralog_log::memory_budget).

use std::rc::Rc;

use pyralog_log::memory_budget::MemoryBudget;
use pyralog_log::partition::MemoryOverflow;
use pyralog_log::partition_file::Partition;
use pyralog_runtime::{process, spawn, time};
use pyralog_wire::name;

use super::Partitions;
use crate::catalog::LogEntry;
use crate::config::DataConfig;
use crate::limits::MEMORY_SHARE_CHECK;
use crate::shard::{CoreContext, Phase};

impl Partitions {
    /// Makes a partition take its memory from the server's budget, if the server has one.
    pub(super) fn share_memory(&self, entry: &LogEntry, partition: &Partition) {
        let Some(budget) = &self.core.memory_budget else { return };
        let is_internal = name::is_internal(&entry.name);
        let overflow = if entry.config.compaction.is_on {
            MemoryOverflow::Compact
        } else if is_internal {
            MemoryOverflow::Refuse
        } else {
            MemoryOverflow::Evict
        };
        let is_of_space = self.core.catalog.borrow().space(entry.id).is_some();
        partition.share_memory(budget, overflow, is_internal || is_of_space);
    }

    /// Starts the task that makes idle partitions give up memory while others grow. A partition checks its own share at
    /// each append.
    pub(super) fn start_fitting_memory(self: &Rc<Self>) {
        let Some(budget) = self.core.memory_budget.clone() else { return };
        let partitions = Rc::clone(self);
        let fitting = async move {
            let mut growth_bytes = 0;
            let mut is_over = false;
            while partitions.core.phase() < Phase::Quiesced {
                next_check(&budget).await;
                let has_grown = budget.growth_bytes() - growth_bytes > budget.bytes_max() / 256;
                let was_over =
                    std::mem::replace(&mut is_over, budget.used_bytes() > budget.bytes_max());
                if !(has_grown || is_over || was_over) {
                    continue;
                }
                growth_bytes = budget.growth_bytes();
                for partition in partitions.all().iter().filter_map(|it| it.partition().ok()) {
                    partition.fit_memory_share();
                }
                partitions.core.notify_capacity_released();
            }
        };
        // Both tasks end when the core is quiesced.
        spawn(fitting).detach();
        if self.core.index == 0 {
            spawn(release_freed_memory(Rc::clone(&self.core))).detach();
        }
    }
}

/// Returns memory to the kernel after holders have shrunk, because a holder on another core cannot reuse it.
async fn release_freed_memory(core: Rc<CoreContext>) {
    let (Some(budget), &DataConfig::MemoryOnly { max_memory }) =
        (&core.memory_budget, &core.config.data)
    else {
        return;
    };
    let (mut growth_bytes, mut checked) = (0, time::now());
    while core.phase() < Phase::Quiesced {
        next_check(budget).await;
        // Compaction and closed connections free memory without any growth.
        let is_due = time::now().since(checked) > 100 * MEMORY_SHARE_CHECK;
        if is_due || budget.growth_bytes() - growth_bytes > max_memory / 256 {
            (growth_bytes, checked) = (budget.growth_bytes(), time::now());
            process::trim_heap_above(max_memory).await;
        }
    }
}

/// Resolves when memory must be checked again. That is rarely while half of it is free, so that an idle server sleeps.
async fn next_check(budget: &MemoryBudget) {
    let is_tight = budget.used_bytes() > budget.bytes_max() / 2;
    time::sleep(if is_tight { MEMORY_SHARE_CHECK } else { 10 * MEMORY_SHARE_CHECK }).await;
}
