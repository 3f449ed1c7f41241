//! Determines the schemas of a statement's logs and files before the statement is planned.
//!
//! The schema of a log is the union of the one in the catalog, the one in this process, and that of the records which
//! neither covers. The catalog is only an optimization for a single query: if it is unavailable, or the account may not
//! use it, the query infers what it lacks.

use super::{Names, Session};
use crate::rewrites::simplified;
use async_recursion::async_recursion as boxed;
use datafusion::arrow::datatypes::Schema;
use datafusion::common::{DFSchema, DataFusionError, Result, TableReference};
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::sql::parser::Statement;
use futures_util::{StreamExt as _, stream};
use pyralog_client::Permission;
use pyralog_sql::ast::{BinaryOperator, Expr as SqlExpr};
use pyralog_sql::syntax::{dotted, referenced_tables};
use pyralog_sql::{Binder, Options};
use pyralog_values::Type;
use std::collections::BTreeMap;

use crate::bounds::ScanBounds;
use crate::bridge::within;
use crate::catalog::{Catalog, Change};
use crate::error::{TypeMismatch, cause, external};
use crate::failure::{Failure, explain};
use crate::found::{ResolvedTable, Tables};
use crate::inference::{LogSchema, Progress, infer};
use crate::limits::{
    CATALOG_WAIT, LARGE_LOG_RECORDS, LOGS_OPENING_MAX, SAMPLE_RECORDS, UNSTORED_RECORDS_MAX,
};
use crate::log::{Log, PartitionRange, identity};
use crate::schema::RecordSchema;
use crate::usage::{Extent, Usage};

impl Session {
    /// Widens the schemas of `tables` for a statement and for the views that it reads. `extent`, if given, replaces the
    /// extents that follow from the statements. Returns whether the schemas cover all records.
    #[boxed(?Send)]
    pub(crate) async fn infer_schemas(
        &mut self,
        (statement, options): (&Statement, &Options),
        tables: &mut Tables,
        extent: Option<&Extent>,
    ) -> Result<bool, Failure> {
        if tables.is_empty() {
            return Ok(true);
        }
        let (mut statements, mut is_complete) = (self.reach(statement).queries, true);
        statements.extend(tables.values().filter_map(|table| match table {
            ResolvedTable::View(view) => Some(view.definition.query.clone()),
            _ => None,
        }));
        for statement in statements.iter().chain([statement]) {
            let usage = Usage::of(statement);
            let mut named = BTreeMap::new();
            for name in referenced_tables(statement) {
                let own = extent.cloned().unwrap_or_else(|| usage.extent(&dotted(&name)));
                // A log can have two names.
                let entry = named.entry(TableReference::bare(dotted(&self.host.table_name(&name))));
                entry.and_modify(|it| *it = Extent::All).or_insert(own);
            }
            let reads =
                named.iter().map(async |(reference, extent)| match tables.get(reference)? {
                    ResolvedTable::Log(log, _) if !matches!(extent, Extent::Nothing) => {
                        Box::pin(self.stored_schema(log)).await
                    }
                    _ => None,
                });
            let stored: Vec<_> = stream::iter(reads).buffered(LOGS_OPENING_MAX).collect().await;
            for ((reference, extent), stored) in named.into_iter().zip(stored) {
                let (schema, inferred) = match tables.get_mut(&reference) {
                    Some(ResolvedTable::Log(..)) if matches!(extent, Extent::Nothing) => continue,
                    Some(ResolvedTable::Log(log, schema)) => {
                        (schema, Box::pin(self.log_schema(log, (&extent, options), stored)).await)
                    }
                    Some(ResolvedTable::Files(files, schema)) => {
                        let (streams, records_max) = match extent {
                            Extent::First(rows) => (1, rows.max(LARGE_LOG_RECORDS)),
                            _ => (self.settings.threads, u64::MAX),
                        };
                        let inferred = files.infer_schema(streams, records_max);
                        (schema, inferred.await.map(|it| (it, records_max == u64::MAX)))
                    }
                    _ => continue,
                };
                let (inferred, covers_all) = inferred.map_err(|error| explain(&error))?;
                self.field_names.extend(inferred.fields.names().map(str::to_owned));
                schema.widen(inferred);
                is_complete &= covers_all;
            }
        }
        Ok(is_complete)
    }

    /// Returns a schema that holds all records of a log.
    pub(crate) async fn complete_schema(&mut self, log: &Log) -> Result<RecordSchema> {
        let stored = self.stored_schema(log).await;
        Ok(self.log_schema(log, (&Extent::All, &Options::default()), stored).await?.0)
    }

    /// Returns a schema that holds the records of `extent`, and whether it holds the log's whole snapshot.
    async fn log_schema(
        &self,
        log: &Log,
        (extent, options): (&Extent, &Options),
        stored: Option<LogSchema>,
    ) -> Result<(RecordSchema, bool)> {
        let mut schema = stored.clone().unwrap_or_default();
        schema.merge(self.cache.schema(&log.identity));
        if !log.has_stable_offsets {
            schema.covered.clear();
        }
        let (all, needs_all) = (log.ranges(), matches!(extent, Extent::All));
        let is_small = total(&schema.uncovered(&all)) <= LARGE_LOG_RECORDS;
        let mut is_complete = needs_all || is_small;
        if is_complete {
            match self.extend_schema(log, &mut schema, &all).await {
                // The failure may be corruption outside the range that the statement reads.
                Err(_) if !needs_all => is_complete = false,
                extended => extended?,
            }
        }
        if !is_complete {
            self.extend_schema_partly(log, &mut schema, (extent, options)).await?;
        }
        if !log.has_stable_offsets {
            schema.covered.clear();
        }
        if log.registry.missed_schema().is_some() {
            // Another statement may be able to decode the values that this one could not.
            return Ok((schema.records, is_complete));
        }
        self.cache.change_schema(&log.identity, |cached| cached.merge(schema.clone()));
        let is_outdated = |stored: &LogSchema| {
            stored.records != schema.records
                || schema.covered_len() > stored.covered_len().saturating_add(UNSTORED_RECORDS_MAX)
        };
        if stored.as_ref().is_some_and(is_outdated) {
            let merge = |stored: &mut LogSchema| stored.merge(schema.clone());
            within(CATALOG_WAIT, self.change_stored_schema(log, merge)).await;
        }
        Ok((schema.records, is_complete))
    }

    /// Makes `schema` cover `ranges`.
    async fn extend_schema(
        &self,
        log: &Log,
        schema: &mut LogSchema,
        ranges: &[PartitionRange],
    ) -> Result<()> {
        let uncovered = schema.uncovered(ranges);
        let progress = Progress::new(self.progress.clone(), &log.name, total(&uncovered));
        let tasks = log.tasks_for(uncovered, self.settings.threads);
        schema.records.widen(infer(tasks, u64::MAX, progress).await?);
        for (partition, offsets) in ranges.iter().map(PartitionRange::numbers) {
            schema.cover(partition, offsets);
        }
        Ok(())
    }

    /// Makes `schema` hold the records of `extent`, without reading the rest of a large log.
    async fn extend_schema_partly(
        &self,
        log: &Log,
        schema: &mut LogSchema,
        (extent, options): (&Extent, &Options),
    ) -> Result<()> {
        match extent {
            Extent::First(rows) => {
                let tasks = log.tasks_for(log.ranges(), 1);
                schema.records.widen(infer(tasks, *rows, Progress::default()).await?);
            }
            Extent::Where(alias, condition) => {
                let bounds = self.bounds_of(alias, condition, options);
                let ranges = log.ranges_within(&bounds).await.map_err(external)?;
                self.extend_schema(log, schema, &ranges).await?;
            }
            Extent::Nothing | Extent::Newest | Extent::All => {}
        }
        // The extent may be empty, so the newest records supply the usual fields. They are not essential.
        let all = log.ranges();
        let share = SAMPLE_RECORDS.div_ceil(all.len().max(1) as u64);
        let newest = all.iter().map(PartitionRange::numbers).map(|(partition, offsets)| {
            let start = offsets.end.saturating_sub(share).max(offsets.start);
            PartitionRange::new(partition, start..offsets.end)
        });
        self.extend_schema(log, schema, &newest.collect::<Vec<_>>()).await.ok();
        Ok(())
    }

    /// Returns the bounds that the conjuncts of a condition put on partitions, offsets and times.
    fn bounds_of(&self, alias: &str, condition: &SqlExpr, options: &Options) -> ScanBounds {
        let (mut bounds, mut conjuncts) = (ScanBounds::default(), vec![condition]);
        while let Some(conjunct) = conjuncts.pop() {
            match conjunct {
                SqlExpr::Nested(inner) => conjuncts.push(inner),
                SqlExpr::BinaryOp { left, op: BinaryOperator::And, right } => {
                    conjuncts.extend([&**left, &**right]);
                }
                // A conjunct that needs another column cannot be planned here, and sets no bound.
                _ => match self.bind_filter(alias, conjunct, options) {
                    Some(Expr::Literal(value, _)) if value != true.into() => bounds.offsets = 0..0,
                    Some(filter) => {
                        for part in split_conjunction(&filter) {
                            bounds.narrow(part);
                        }
                    }
                    None => {}
                },
            }
        }
        bounds
    }

    /// Returns the simplified form of a condition on the system columns.
    fn bind_filter(&self, alias: &str, condition: &SqlExpr, options: &Options) -> Option<Expr> {
        let fields: Vec<_> = RecordSchema::default()
            .log_columns()
            .into_iter()
            .take(3)
            .map(|column| column.field)
            .collect();
        let columns: Vec<_> =
            fields.iter().map(|it| (it.name().clone(), Type::of_field(it))).collect();
        let names = Names::new(self);
        let mut binder = Binder::new(&names, options.clone());
        binder.add_row(alias, &columns);
        let schema =
            DFSchema::try_from_qualified_schema(TableReference::bare(alias), &Schema::new(fields))
                .ok()?;
        simplified(binder.condition(condition).ok()?.expr, &schema).ok()
    }

    /// Forgets which offsets the schemas of these logs cover, because a record did not fit.
    pub(super) async fn forget_coverage(&self, tables: &Tables, error: &DataFusionError) {
        let mismatch = cause::<TypeMismatch>(error);
        for table in tables.values() {
            if let ResolvedTable::Log(log, _) = table
                && mismatch.is_some_and(|it| it.table == log.name)
            {
                let forget = |schema: &mut LogSchema| schema.covered.clear();
                self.cache.change_schema(&log.identity, forget);
                within(CATALOG_WAIT, self.change_stored_schema(log, forget)).await;
            }
        }
    }

    /// Returns the log's schema in the catalog, or `None` if the catalog cannot be used for it.
    async fn stored_schema(&self, log: &Log) -> Option<LogSchema> {
        log.is_in_catalog().then_some(())?;
        let read = async {
            let (client, _) = self.catalog_client(Permission::Read).await.ok()??;
            Catalog::read_schema(&client, &log.identity).await.ok()
        };
        within(CATALOG_WAIT, read).await?
    }

    /// Changes the log's schema in the catalog if possible, and removes the schemas of deleted logs.
    async fn change_stored_schema(&self, log: &Log, change: impl Fn(&mut LogSchema)) -> Option<()> {
        let allowed = self.catalog_client(Permission::Write).await.ok()?;
        let (client, rights) = allowed.filter(|_| log.is_in_catalog())?;
        // Only an unrestricted account sees all logs.
        let logs = if rights.are_unlimited() { client.list_logs("").await.ok() } else { None };
        let cluster = client.server().cluster;
        let is_deleted = |stored: &&str| {
            logs.as_ref()
                .is_some_and(|all| all.iter().all(|it| identity(cluster, it.id) != *stored))
        };
        let changed = Catalog::change(&client, |catalog| {
            let mut schema = catalog.schema(&log.identity);
            change(&mut schema);
            let deleted = catalog.logs().filter(is_deleted);
            let removals = deleted.map(|log| Change::Schema(log.to_owned(), None));
            removals.chain([Change::Schema(log.identity.clone(), Some(schema))]).collect()
        });
        changed.await.ok()
    }
}

fn total(ranges: &[PartitionRange]) -> u64 {
    ranges.iter().map(PartitionRange::len).sum()
}
