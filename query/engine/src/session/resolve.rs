//! Resolves the table names of a statement to logs, files and materialized views.

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use datafusion::common::{Result, ScalarValue, TableReference};
use datafusion::sql::parser::Statement;
use futures_util::{StreamExt as _, stream};
use pyralog_client::{ClientError, Permission, Scope};
use pyralog_sql::ast::{ObjectName, SelectItem};
use pyralog_sql::syntax::{dotted, referenced_tables, zarr_store};
use pyralog_sql::{Binder, Relation};
use pyralog_values::Type;
use pyralog_wire::name::POSITIONS_LOG;

use super::listings::{INFORMATION, expanded};
use super::{Names, Session, parse_query, reference, statement_of};
use crate::error::external;
use crate::failure::{Failure, explain, refused};
use crate::file::{Files, is_file, zarr};
use crate::found::{ResolvedTable, Tables};
use crate::limits::LOGS_OPENING_MAX;
use crate::log::{Log, identity};
use crate::moment::{self, Moment};
use crate::rewrites::constant;
use crate::schema::RecordSchema;
use crate::views::beneath;

/// All that a statement reads.
#[derive(Default)]
pub(crate) struct Reach {
    /// The names that are not views.
    pub(crate) tables: Vec<ObjectName>,
    /// The queries of the views, and the query that the statement executes.
    pub(crate) queries: Vec<Statement>,
}

pub(crate) fn no_files() -> Failure {
    Failure::usage("this server does not read files: use `pyralog sql` to query them")
}

impl Session {
    /// Follows the names of a statement through the views of the session and of its host.
    pub(crate) fn reach(&self, statement: &Statement) -> Reach {
        if let Statement::Explain(explain) = statement {
            return self.reach(&explain.statement);
        }
        let query = self
            .prepared
            .executed(statement)
            .map(|it| it.1.clone())
            .or_else(|| expanded(statement));
        let mut reach =
            Reach { queries: query.iter().map(statement_of).collect(), ..Reach::default() };
        let (mut open, mut seen) =
            (referenced_tables(reach.queries.first().unwrap_or(statement)), BTreeSet::new());
        open.reverse();
        while let Some(name) = open.pop() {
            if !seen.insert(name.to_string()) {
                continue;
            }
            let (table, own) = (self.host.table_name(&name), self.views.relation(&name));
            reach.tables.extend(own.is_none().then(|| table.clone()));
            if let Some(Relation::View { query, .. }) =
                own.or_else(|| self.host.relation(&reference(&table)))
            {
                let query = statement_of(&query);
                open.extend(referenced_tables(&query));
                reach.queries.push(query);
            }
        }
        reach
    }

    /// Returns the names that can only be logs, files or stored views.
    fn outside_names(&self, statement: &Statement) -> Vec<ObjectName> {
        let (mut names, mut seen) = (self.reach(statement).tables, BTreeSet::new());
        names.retain(|name| {
            let key = reference(name);
            !self.has_table(&key) && key.schema() != Some(INFORMATION) && seen.insert(dotted(name))
        });
        names
    }

    /// Resolves all tables that a statement refers to.
    #[boxed(?Send)]
    pub(crate) async fn find_tables(&mut self, statement: &Statement) -> Result<Tables, Failure> {
        let (names, mut tables) = (self.outside_names(statement), Tables::new());
        let is_log = |name: &ObjectName| moment::split(&dotted(name)).1.is_some() || !is_file(name);
        let opening = names.iter().filter(|it| is_log(it)).map(async |name| {
            let name = dotted(name);
            let (log, moment) = moment::split(&name);
            Box::pin(
                self.find_log(log, moment.or(self.shared_moments.get(log).map(String::as_str))),
            )
            .await
        });
        let mut logs =
            stream::iter(opening).buffered(LOGS_OPENING_MAX).collect::<Vec<_>>().await.into_iter();
        for written in &names {
            let name = dotted(written);
            let found = if is_log(written) {
                logs.next().expect("each log has a result")?
            } else {
                Some(self.find_file(&name).await?)
            };
            if let Some(found) = found {
                tables.entry(TableReference::bare(name)).or_insert(found);
            } else if let Some((view, logs)) = self.find_view(&name).await? {
                // If the statement also reads one of these logs directly, it shares the view's snapshot.
                tables.extend(logs);
                tables.insert(TableReference::bare(name), ResolvedTable::View(view));
            } else if let Some(archive) = Box::pin(self.find_archive(&name)).await? {
                tables.insert(TableReference::bare(name), ResolvedTable::Binary(archive));
            }
        }
        self.align_snapshots(&mut tables).await?;
        Ok(tables)
    }

    /// Makes statements that run one after another read their logs in one snapshot, by adding `AS OF` clauses. A log that they read
    /// through a view keeps that snapshot until the next call. `is_table` accepts the names that stand for something else.
    ///
    /// # Errors
    /// Fails if a log cannot be opened.
    #[boxed(?Send)]
    pub async fn share_snapshot(
        &mut self,
        statements: &mut [&mut Statement],
        is_table: &dyn Fn(&str) -> bool,
    ) -> Result<(), Failure> {
        self.shared_moments.clear();
        let mut logs = Tables::new();
        for written in statements.iter().flat_map(|it| self.outside_names(it)) {
            let name = dotted(&written);
            if !is_table(reference(&written).table())
                && !is_file(&written)
                && moment::split(&name).1.is_none()
            {
                logs.extend(
                    self.find_log(&name, None).await?.map(|log| (TableReference::bare(name), log)),
                );
            }
        }
        self.align_snapshots(&mut logs).await?;
        let views = statements.iter().flat_map(|it| self.reach(it).queries);
        let in_views: BTreeSet<_> =
            views.flat_map(|it| referenced_tables(&it)).map(|it| dotted(&beneath(&it))).collect();
        for (name, found) in logs {
            let ResolvedTable::Log(log, _) = found else { continue };
            let ends: Vec<_> = log.snapshot.iter().map(|it| it.end.to_string()).collect();
            let (name, moment) = (name.table().to_owned(), format!("({})", ends.join(", ")));
            if in_views.contains(&name) {
                self.shared_moments.insert(name, moment);
            } else {
                for statement in &mut *statements {
                    moment::set(statement, std::slice::from_ref(&name), &moment);
                }
            }
        }
        Ok(())
    }

    async fn find_file(&mut self, name: &str) -> Result<ResolvedTable> {
        if !self.settings.files {
            return Err(external(no_files()));
        }
        if let Some(store) = zarr_store(name) {
            return Box::pin(zarr::table(store, self))
                .await
                .map(ResolvedTable::Binary)
                .map_err(external);
        }
        let files = Files::find(name, &self.context.runtime_env(), self.warnings.clone()).await?;
        if let Some(table) = files.binary_table(&self.context.state()).await? {
            return Ok(ResolvedTable::Binary(table));
        }
        Ok(ResolvedTable::Files(files, RecordSchema::default()))
    }

    /// Opens a log for reading, at its current state or at the state given by an `AS OF` expression.
    pub(crate) async fn find_log(
        &self,
        name: &str,
        moment: Option<&str>,
    ) -> Result<Option<ResolvedTable>, Failure> {
        let Some(log) = self.open_log(name, Permission::Read).await? else { return Ok(None) };
        let log = log.with_derived_files(&self.settings, &self.cache).await;
        let mut log = log.map_err(|error| explain(&external(error)))?;
        if let Some(text) = moment {
            // `now()` is the start of the transaction, which must not count as the past.
            log = log.at(self.environment().now_us.unwrap_or(i64::MAX), self.moment(text)).await?;
        }
        Ok(Some(ResolvedTable::Log(log, RecordSchema::default())))
    }

    /// Moves the ends of the logs' snapshots to offsets that split no transaction.
    async fn align_snapshots(&mut self, tables: &mut Tables) -> Result<(), Failure> {
        let current = tables.iter_mut().filter(|(name, _)| moment::split(name.table()).1.is_none());
        let logs = current.filter_map(|(_, table)| match table {
            ResolvedTable::Log(log, _) => Some(log),
            _ => None,
        });
        let logs: Vec<&mut Log> = logs.collect();
        if logs.iter().all(|log| log.snapshot.is_empty()) {
            return Ok(());
        }
        self.align_logs(logs).await
    }

    /// Aligns the snapshots of at least one log, like [`Self::align_snapshots`].
    pub(crate) async fn align_logs(&mut self, logs: Vec<&mut Log>) -> Result<(), Failure> {
        let names: BTreeSet<_> = logs.iter().map(|log| log.name.as_str()).collect();
        let client = &logs[0].client;
        // Without the coordinator's log there has been no transaction, and the request would create that log. A single
        // partition usually needs no coordinator.
        if logs.iter().map(|log| log.snapshot.len()).sum::<usize>() > 1
            && self.rights().await?.show(Scope::Log, POSITIONS_LOG)
            && let Err(ClientError::UnknownLog { .. }) = client.metadata(POSITIONS_LOG).await
        {
            return Ok(());
        }
        let (cluster, found) =
            (client.server().cluster, client.snapshot_offsets(&Vec::from_iter(names)).await);
        let snapshots = found.map_err(|error| {
            refused(error).hint("AS OF (now()) reads a log without waiting for open transactions")
        })?;
        for log in logs {
            let ends = snapshots.iter().filter(|it| identity(cluster, it.log) == log.identity);
            for (index, (_, end)) in ends.flat_map(|it| it.ends.iter().enumerate()) {
                log.snapshot.resize(log.snapshot.len().max(index + 1), 0..0);
                log.snapshot[index].end = end.get().max(log.snapshot[index].start);
            }
        }
        Ok(())
    }

    /// Evaluates the expression of an `AS OF` clause.
    ///
    /// # Errors
    /// Fails if it is neither a time nor a list of offsets.
    #[expect(clippy::unused_async, reason = "a log reads the clock before it awaits the moment")]
    pub async fn moment(&self, text: &str) -> Result<Moment, Failure> {
        if let Some(offsets) = Moment::offsets(text) {
            return Ok(offsets);
        }
        let invalid = || {
            Failure::usage(format!("AS OF {text} is not a valid time or offset"))
                .hint("use a time (AS OF '2026-01-01T12:00:00Z'), an offset (AS OF 100), or one offset per partition (AS OF (100, 80))")
        };
        let (query, names) = (parse_query(&format!("SELECT {text}"))?, Names::new(self));
        let Some([SelectItem::UnnamedExpr(value)]) =
            query.body.as_select().map(|it| &it.projection[..])
        else {
            return Err(invalid());
        };
        let mut binder = Binder::new(&names, self.options());
        let value = binder.expression(value).map_err(|error| Failure::from(error).at(None))?;
        // A computed offset would be read as seconds.
        let time = Some(value)
            .filter(|it| !it.sql_type.is_number())
            .and_then(|it| binder.cast(it, &Type::TimestampTz).ok());
        match time.map(|it| constant(it.expr)).transpose()? {
            Some(ScalarValue::TimestampMicrosecond(Some(time), _)) => Ok(Moment::Time(time)),
            _ => Err(invalid()),
        }
    }
}
