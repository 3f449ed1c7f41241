//! Exports the catalog for a backup, from the copy on core 0.

use pyralog_cluster::restored::{self, ReplicaCount};
use pyralog_wire::message::{
    CatalogExport, CatalogSection, ChangeAccount, ExportCatalog, ExportedCounter, ExportedLog,
    LogDescription,
};
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use crate::catalog::LogEntry;
use crate::sequencers::counters::config_of;
use crate::shard::CoreContext;

/// The number of entries per page. This many entries fit in one response even in the worst case: accounts of maximum
/// size, or logs with 1,024 unavailable partitions each.
const PAGE_ENTRIES: u32 = 16;

/// Returns the page of a catalog section that starts after the given name.
pub(super) async fn page(
    core: &CoreContext,
    export: &ExportCatalog,
) -> Result<Response, ErrorReply> {
    let pending = match core.config.data.path() {
        Some(data) => restored::pending(data).await,
        None => Ok(Vec::new()),
    };
    let pending = pending.map_err(|problem| ErrorReply::new(ErrorCode::StorageFailed, problem))?;
    let (cluster, catalog, after) = (core.controller(), core.catalog.borrow(), &export.after);
    let is_isolated = cluster.as_ref().is_some_and(|cluster| !cluster.has_live_quorum());
    let (mut page, entries) =
        (CatalogExport { is_isolated, ..Default::default() }, PAGE_ENTRIES as usize);
    let last = match export.section {
        CatalogSection::Logs => {
            let (logs, _) = catalog.page("", after, PAGE_ENTRIES);
            page.logs = logs.into_iter().map(|entry| log(core, entry, &pending)).collect();
            page.logs.get(entries - 1).map(|it| &*it.description.name)
        }
        CatalogSection::RepartitionedLogs => {
            let (logs, _) = catalog.page("", after, PAGE_ENTRIES);
            let last = logs.get(entries - 1).copied();
            let grown = logs.into_iter().filter(|entry| catalog.is_repartitioned(entry.id));
            page.logs = grown.map(|entry| log(core, entry, &pending)).collect();
            last.map(|it| &*it.name)
        }
        CatalogSection::Accounts => {
            page.accounts = catalog.accounts().export(after).take(entries).collect();
            page.accounts.get(entries - 1).map(ChangeAccount::name)
        }
        CatalogSection::Counters => {
            let counters = cluster.map_or_default(|it| it.counters_after(after, entries));
            let exported = counters.into_iter().map(|(name, reserved)| ExportedCounter {
                name,
                config: config_of(reserved.mode),
                value: reserved.value,
            });
            page.counters = exported.collect();
            page.counters.get(entries - 1).map(|it| &*it.name)
        }
    };
    page.next = last.unwrap_or_default().to_owned();
    Ok(Response::ExportCatalog(page))
}

fn log(core: &CoreContext, entry: &LogEntry, pending: &[ReplicaCount]) -> ExportedLog {
    let LogEntry { id, name, config, created } = entry.clone();
    let present = core.directory().map_or((1, 1), |it| it.replication(id));
    let wanted = pending.iter().find(|it| it.log == id && it.applied == present.0);
    let (replicas, quorum) = wanted.map_or(present, |it| (it.replicas, it.quorum));
    ExportedLog {
        description: LogDescription { id, name, created, config, partitions: Vec::new() },
        space: core.catalog.borrow().space(id).copied(),
        replicas,
        quorum,
        unavailable: core.controller().map_or_default(|it| it.without_live_replica(entry)),
    }
}
