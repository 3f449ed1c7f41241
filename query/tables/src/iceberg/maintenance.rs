//! Keeps all Iceberg tables under `query.iceberg_roots` up to date. Several query servers may do so at once.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;
use pyralog_engine::bridge::{SharedCell, bounded};
use pyralog_engine::cache::QueryCache;
use pyralog_engine::failure::Failure;
use pyralog_engine::iceberg::{IcebergDefinition, IcebergTable, is_commit_conflict};
use pyralog_engine::session::Session;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use super::IcebergCatalog;
use crate::databases::Databases;
use crate::error::{Result, fail};
use crate::limits::{
    ICEBERG_CATALOG_PAUSE, ICEBERG_CLEANUP_PAUSE, ICEBERG_DURATION_MAX, ICEBERG_EXPORTS_MAX,
    ICEBERG_INTERVAL_MIN,
};

/// The state that the exports of one query server share.
struct Maintainer<'a> {
    databases: &'a Arc<Databases>,
    cache: &'a QueryCache,
    warn: &'a dyn Fn(&str, &Failure),
    /// The definitions at the last read of the catalog, with the errors that any server has stored.
    stored: SharedCell<BTreeMap<String, IcebergDefinition>>,
    permits: Semaphore,
}

impl Databases {
    /// Maintains the Iceberg tables until the future is dropped. `warn` receives the name of a table and each new failure.
    /// `is_assigned` selects the tables of this server by name, and may change its result at any time.
    pub async fn maintain_iceberg_tables(
        self: &Arc<Self>,
        cache: &QueryCache,
        warn: &dyn Fn(&str, &Failure),
        is_assigned: &dyn Fn(&str) -> bool,
    ) {
        if self.settings.iceberg.roots.is_empty() {
            return pending().await;
        }
        let (stored, permits) = (SharedCell::default(), Semaphore::new(ICEBERG_EXPORTS_MAX));
        let maintainer = Maintainer { databases: self, cache, warn, stored, permits };
        let mut exports = FuturesUnordered::new();
        let mut running = BTreeMap::<String, (IcebergDefinition, AbortHandle)>::new();
        let mut next_read = Instant::now();
        loop {
            let drive = async {
                while exports.next().await.is_some() {}
                pending().await
            };
            let listed = tokio::select! {
                listed = async { sleep_until(next_read).await; maintainer.definitions().await } => listed,
                never = drive => never,
            };
            next_read = Instant::now() + ICEBERG_CATALOG_PAUSE;
            // Queries report that the log server is unavailable.
            let Ok(mut definitions) = listed else { continue };
            definitions.retain(|name, _| is_assigned(name));
            maintainer.stored.change(|stored| stored.clone_from(&definitions));
            for definition in definitions.values_mut() {
                definition.error = None;
            }
            for (_, (_, export)) in
                running.extract_if(.., |name, it| definitions.get(name) != Some(&it.0))
            {
                export.abort();
            }
            for (name, definition) in definitions {
                running.entry(name.clone()).or_insert_with(|| {
                    let (export, handle) =
                        abortable(Box::pin(maintainer.export(name, definition.clone())));
                    exports.push(export);
                    (definition, handle)
                });
            }
        }
    }
}

impl Maintainer<'_> {
    async fn session(&self) -> Result<Session> {
        let (client, _) = Arc::clone(&self.databases.account).client().await?;
        Session::with_client(client, self.databases.settings.clone(), self.cache)
    }

    /// Returns the tables under this server's roots. Other servers may have other roots.
    async fn definitions(&self) -> Result<BTreeMap<String, IcebergDefinition>> {
        let mut session = self.session().await?;
        let mut all = session.iceberg_definitions().await?;
        all.retain(|_, it| session.check_iceberg_root(&it.location).is_ok());
        Ok(all)
    }

    /// Updates one table in each commit interval.
    async fn export(&self, name: String, definition: IcebergDefinition) {
        let interval = definition.commit_interval.clamp(ICEBERG_INTERVAL_MIN, ICEBERG_DURATION_MAX);
        let (mut table, mut next_cleanup, mut backoff, mut last_error) =
            (None, Instant::now(), interval, None);
        loop {
            let started = Instant::now();
            let update = Box::pin(self.update(&definition, &mut table, &mut next_cleanup));
            // This turns a panic into a failure of the one table.
            let failure =
                bounded(None, pending(), update).await.err().filter(|it| !is_commit_conflict(it));
            let error = failure.as_ref().map(|it| it.message().to_owned());
            if let Some(failure) = failure.as_ref().filter(|_| error != last_error) {
                (self.warn)(&name, failure);
            }
            last_error.clone_from(&error);
            self.report(&name, error).await.ok(); // The next round tries again.
            if failure.is_some() {
                sleep(backoff.min(ICEBERG_CLEANUP_PAUSE)).await;
                backoff = backoff.saturating_mul(2);
            } else {
                sleep_until(started + interval).await;
                backoff = interval;
            }
        }
    }

    /// Updates a table, and cleans it up if that is due. `table` keeps its manifests and its connections between the calls.
    async fn update(
        &self,
        definition: &IcebergDefinition,
        table: &mut Option<IcebergTable>,
        next_cleanup: &mut Instant,
    ) -> Result<()> {
        let _permit = self.permits.acquire().await;
        let session = &mut self.session().await?;
        self.check_source(session, definition).await?;
        let table = match table {
            Some(table) => table,
            None => table.insert(IcebergTable::open(session, definition).await?),
        };
        IcebergCatalog { databases: self.databases, session }.update(definition, table).await?;
        if Instant::now() >= *next_cleanup {
            table.clean().await?;
            *next_cleanup =
                Instant::now() + definition.snapshot_retention.min(ICEBERG_CLEANUP_PAUSE);
        }
        Ok(())
    }

    /// Fails unless the operator allows the export. The catalog entry and the first metadata file do not prove that their author
    /// may read the source, because an account with `manage:query` and access to a root can write both.
    async fn check_source(
        &self,
        session: &mut Session,
        definition: &IcebergDefinition,
    ) -> Result<()> {
        let source = definition.source_name();
        let matches =
            |it: &String| it.strip_suffix('*').map_or(*it == source, |it| source.starts_with(it));
        if self.databases.settings.iceberg.sources.iter().any(matches)
            || session.rights().await?.account.is_empty()
        {
            return Ok(());
        }
        Err(fail("42501", format!("`{source}` is not listed in the setting query.iceberg_sources")))
    }

    async fn report(&self, name: &str, error: Option<String>) -> Result<()> {
        let stored = self.stored.read(|all| all.get(name).filter(|it| it.error != error).cloned());
        let Some(stored) = stored else { return Ok(()) };
        let session = &mut self.session().await?;
        IcebergCatalog { databases: self.databases, session }.report(name, &stored, error).await
    }
}
