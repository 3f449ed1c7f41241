//! Resolves the table names of a statement to logs, files and materialized views.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::datatypes::Schema;
use datafusion::common::{DataFusionError, Result, TableReference};
use datafusion::datasource::empty::EmptyTable;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, CreateTable};
use futures_util::{StreamExt as _, stream};
use pyralog_client::{ClientError, Permission, Scope};
use pyralog_wire::name::POSITIONS_LOG;

use super::{CATALOG, SCHEMA, Session, log_name, parse};
use crate::error::external;
use crate::failure::{Failure, explain, refused};
use crate::file::{Files, is_file, zarr};
use crate::found::{ResolvedTable, Tables};
use crate::limits::LOGS_OPENING_MAX;
use crate::log::{Log, identity};
use crate::moment::{self, Moment};
use crate::schema::RecordSchema;
use crate::statement::{dotted, lists_tables, made, quotes_table};
use crate::tensors::zarr_store;

impl Session {
    /// Resolves all tables that a statement refers to.
    pub(crate) async fn find_tables(&mut self, statement: &Statement) -> Result<Tables, Failure> {
        self.check_new_table(statement)?;
        let mut named = self.named(statement)?;
        let references: Vec<_> = named.iter().map(|(reference, _)| reference.clone()).collect();
        let (mut tables, made) = (Tables::new(), made(statement));
        // The context for PostgreSQL clients does not have this schema, and lists its tables itself.
        let has_logs = self.context.catalog(CATALOG).is_some_and(|it| it.schema(SCHEMA).is_some());
        if has_logs && lists_tables(statement, &references) {
            for name in self.tables().await? {
                let is_read = |table: &str| references.iter().any(|it| it.table() == table);
                if is_read("columns") && !is_read(&name) {
                    self.warn("information_schema.columns omits the logs that the statement does not read; use DESCRIBE".to_owned());
                }
                let table = Arc::new(EmptyTable::new(Arc::new(Schema::empty())));
                tables.insert(TableReference::bare(name), ResolvedTable::Binary(table));
            }
        }
        named.retain(|(reference, name)| {
            !made.contains(name)
                && !self.has_table(reference)
                && self.context.table_function(reference.table()).is_err()
                && reference.schema() != Some("information_schema")
        });
        let is_log = |name: &str| moment::split(name).1.is_some() || !is_file(name, statement);
        let opening = named.iter().filter(|it| is_log(&it.1)).map(|(_, name)| {
            let (log, moment) = moment::split(name);
            Box::pin(self.find_log(log, moment))
        });
        let mut logs =
            stream::iter(opening).buffered(LOGS_OPENING_MAX).collect::<Vec<_>>().await.into_iter();
        for (reference, name) in named {
            let found = if is_log(&name) {
                logs.next().expect("each log has a result")?
            } else {
                Some(self.find_file(&name).await.map_err(|error| explain(&error))?)
            };
            if let Some(ResolvedTable::Log(log, _)) = &found {
                self.check_spelling(statement, &name, log);
            }
            if let Some(found) = found {
                if !matches!(tables.get(&reference), Some(ResolvedTable::Log(..))) {
                    tables.insert(reference, found);
                }
            } else if let Some((view, logs)) = self.find_view(&name).await? {
                // If the statement also reads one of these logs directly, it shares the view's snapshot.
                tables.extend(logs);
                tables.insert(reference, ResolvedTable::View(view));
            }
        }
        self.align_snapshots(&mut tables).await?;
        Ok(tables)
    }

    /// Rejects a table that would be filled from the log that it hides.
    fn check_new_table(&self, statement: &Statement) -> Result<(), Failure> {
        if let Statement::Statement(sql) = statement
            && let ast::Statement::CreateTable(CreateTable { name, query: Some(query), .. }) =
                &**sql
            && let query = Statement::Statement(Box::new(ast::Statement::Query(query.clone())))
            && self.named(&query)?.iter().any(|it| it.1 == dotted(name) && !self.has_table(&it.0))
        {
            let failure =
                Failure::usage(format!("the new table `{name}` would hide what its query reads"));
            return Err(failure.hint("give the table another name"));
        }
        Ok(())
    }

    /// Makes statements that run one after another read their logs in one snapshot, by adding `AS OF` clauses. `is_table` accepts the
    /// names that stand for something else.
    ///
    /// # Errors
    /// Fails if a log cannot be opened.
    #[boxed(?Send)]
    pub async fn share_snapshot(
        &mut self,
        statements: &mut [&mut Statement],
        is_table: &dyn Fn(&str) -> bool,
    ) -> Result<(), Failure> {
        let mut logs = Tables::new();
        let expanded =
            statements.iter().map(|it| self.with_views(it)).collect::<Result<Vec<_>, _>>()?;
        for statement in &expanded {
            for (reference, name) in self.named(statement)? {
                let is_other = self.has_table(&reference)
                    || is_table(reference.table())
                    || is_file(&name, statement);
                if !is_other && moment::split(&name).1.is_none() {
                    logs.extend(self.find_log(&name, None).await?.map(|log| (reference, log)));
                }
            }
        }
        if logs.is_empty() {
            return Ok(());
        }
        statements
            .iter_mut()
            .zip(expanded)
            .for_each(|(statement, expanded)| **statement = expanded);
        self.align_snapshots(&mut logs).await?;
        for (reference, found) in logs {
            let ResolvedTable::Log(log, _) = found else { continue };
            let ends: Vec<_> = log.snapshot.iter().map(|it| it.end.to_string()).collect();
            for statement in &mut *statements {
                moment::set(statement, &[log_name(&reference)], &format!("({})", ends.join(", ")));
            }
        }
        Ok(())
    }

    /// Returns and clears the warnings about the files that statements have read.
    pub fn take_warnings(&mut self) -> BTreeSet<String> {
        let mut taken = BTreeSet::new();
        self.warnings.change(|all| taken = std::mem::take(all));
        taken
    }

    /// Warns if a quoted name has opened a log that is spelled differently. Earlier releases accept that.
    pub(crate) fn check_spelling(&self, statement: &Statement, name: &str, log: &Log) {
        if log.name != name && log.name.eq_ignore_ascii_case(name) && quotes_table(statement, name)
        {
            self.warn(format!("this account has no log \"{name}\", so `{}` is used", log.name));
        }
    }

    async fn find_file(&mut self, name: &str) -> Result<ResolvedTable> {
        if !self.settings.files {
            let text = "this server does not read files: use `pyralog sql` to query them";
            return Err(DataFusionError::Plan(text.to_owned()));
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
            log = log.at(self.moment(text)).await?;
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
    pub async fn moment(&self, text: &str) -> Result<Moment, Failure> {
        if let Some(offsets) = Moment::offsets(text) {
            return Ok(offsets);
        }
        let Ok([query]) = <[_; 1]>::try_from(parse(&format!("SELECT {text}"))?) else {
            return Err(Failure::usage(format!("AS OF {text} is not an expression")));
        };
        let plan = Box::pin(self.plan(self.context.state(), query, None)).await?;
        let rows = Box::pin(self.context.execute_logical_plan(plan)).await?.collect().await?;
        Moment::time(text, &rows, &self.time_zone())
    }
}
