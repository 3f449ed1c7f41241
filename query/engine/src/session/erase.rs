//! `DELETE FROM log WHERE …`: erases records from a log, and removes this host's files that were derived from them.
//!
//! A query selects the offsets, and the log server erases them. Every host stops using its derived files at once, because their
//! version includes the newest erasure of the log. Other hosts remove theirs when they next clean or rebuild them.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::ops::Range;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::array::{AsArray as _, RecordBatch};
use datafusion::arrow::datatypes::{Int64Type, SchemaRef};
use datafusion::common::TableReference;
use pyralog_client::{Offset, PartitionId, Permission};
use pyralog_sql::ast::{Delete, FromTable, ObjectName, Query, SetExpr, TableFactor};
use pyralog_sql::syntax::dotted;

use super::{Session, Sink, parse_query, reference};
use crate::catalog::Catalog;
use crate::derived::hash;
use crate::failure::{Failure, Status};
use crate::found::ResolvedTable;
use crate::limits::ERASED_RECORDS_MAX;
use crate::log::{Log, identity};
use crate::materialized::prefix;
use crate::{copies, materialized, moment, search};

/// The name of the directory that records, for each log, the erasures whose derived files have been removed.
const FOLDER: &str = "erased";

/// A sink for the partitions and offsets of the selected records.
#[derive(Default)]
struct SelectedRecords(Vec<(u32, u64)>);

impl Sink for SelectedRecords {
    fn begin(&mut self, _: &SchemaRef) -> Result<(), Failure> {
        Ok(())
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        if self.0.len() + rows.num_rows() > ERASED_RECORDS_MAX {
            let text = format!(
                "the condition matches more than {ERASED_RECORDS_MAX} records, so none was erased"
            );
            return Err(Failure::usage(text)
                .with_sqlstate("54000")
                .hint("erase them in parts, for example by ranges of `_offset`"));
        }
        let [partitions, offsets] =
            [0, 1].map(|it| rows.column(it).as_primitive::<Int64Type>().values());
        for (partition, offset) in partitions.iter().zip(offsets) {
            self.0.push((
                (*partition).try_into().expect("the scan reports a partition"),
                offset.cast_unsigned(),
            ));
        }
        Ok(())
    }
}

impl SelectedRecords {
    fn into_ranges(mut self) -> BTreeMap<PartitionId, Vec<Range<Offset>>> {
        self.0.sort_unstable();
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for run in self.0.chunk_by(|left, right| (left.0, left.1 + 1) == *right) {
            let (partition, start) = run[0];
            let offsets = Offset::new(start)..Offset::new(start + run.len() as u64);
            all.entry(partition.into()).or_default().push(offsets);
        }
        all
    }
}

/// Returns the table of a `DELETE`, if it has only one.
#[must_use]
pub fn deleted_table(delete: &Delete) -> Option<&ObjectName> {
    let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) = &delete.from;
    match &from[..] {
        [only] if let TableFactor::Table { name, .. } = &only.relation => Some(name),
        _ => None,
    }
}

/// Returns the query for the records that a `DELETE` erases from a log.
///
/// # Errors
/// Fails if the statement lacks a condition, or has any further clause.
pub fn erasure_query(delete: &Delete) -> Result<Query, Failure> {
    let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) = &delete.from;
    let Some(condition) = &delete.selection else {
        let failure = Failure::usage("DELETE on a log needs a WHERE clause").with_sqlstate("0A000");
        return Err(failure.hint("`pyralog log truncate` removes all records"));
    };
    let is_plain = |name: &ObjectName| {
        let alias = match &from[0].relation {
            TableFactor::Table { alias: Some(it), .. } if it.columns.is_empty() => format!(" {it}"),
            _ => String::new(),
        };
        delete.to_string() == format!("DELETE FROM {name}{alias} WHERE {condition}")
    };
    if !deleted_table(delete).is_some_and(is_plain) {
        let failure = Failure::usage("this form of DELETE is not supported on a log");
        return Err(failure
            .with_sqlstate("0A000")
            .hint("DELETE FROM log WHERE …, with subqueries for other tables"));
    }
    let mut query = parse_query("SELECT CAST(_partition AS BIGINT), CAST(_offset AS BIGINT)")?;
    if let SetExpr::Select(select) = &mut *query.body {
        select.from.clone_from(from);
        select.selection = Some(condition.clone());
    }
    Ok(query)
}

impl Session {
    /// Erases the records of a log that match the condition, and returns their number. Also completes the earlier erasures of
    /// the log, so a failed statement can be repeated although its records no longer match.
    ///
    /// # Errors
    /// Fails without an effect if the statement is invalid, the account lacks a permission, or the log does not allow erasure.
    /// After any other error, some of the records may have been erased.
    #[boxed(?Send)]
    pub async fn erase(&mut self, delete: &Delete) -> Result<u64, Failure> {
        let written = deleted_table(delete).cloned().unwrap_or(ObjectName(Vec::new()));
        let name = dotted(&self.host.table_name(&written));
        let is_hidden =
            self.views.relation(&written).is_some() || self.has_table(&reference(&written));
        let log = if is_hidden { None } else { self.open_log(&name, Permission::Manage).await? };
        let Some(log) = log else {
            if !is_hidden {
                self.require(Permission::Manage, &name).await?;
            }
            let text = format!(
                "`{written}` is neither a log nor a temporary table, so its rows cannot be changed"
            );
            return Err(Failure::usage(text).with_sqlstate("0A000"));
        };
        let query = erasure_query(delete)?;
        let catalog = self.catalog_for_erasure(&log).await?;
        let id = log.client.metadata(&log.name).await?.id;
        let (bound, tables) = self.bind_query(&query, &[]).await?;
        let is_same = |it: &Log| it.identity == identity(log.client.server().cluster, id);
        if !matches!(tables.get(&TableReference::bare(name)), Some(ResolvedTable::Log(it, _)) if is_same(it))
        {
            return Err(Failure::usage(format!(
                "`{written}` does not stand for the log `{}`",
                log.name
            )));
        }
        let mut selected = SelectedRecords::default();
        self.execute(&bound, &tables, &mut selected).await?;
        let count = selected.0.len() as u64;
        log.client.erase(&log.name, id, &selected.into_ranges()).await?;
        self.remove_derived_files(&log, &catalog).await?;
        Ok(count)
    }

    /// Reads the catalog, and fails if the log has an Iceberg table, whose files and snapshots would keep the records.
    async fn catalog_for_erasure(&self, log: &Log) -> Result<Catalog, Failure> {
        let Some((client, _)) = self.catalog_client(Permission::Read).await? else {
            let text =
                "DELETE on a log needs read:log:_views, to find its views and Iceberg tables";
            return Err(Failure::usage(text).with_sqlstate("42501"));
        };
        let catalog = Catalog::read(&client).await?;
        let mut copies = catalog.iceberg_tables().into_iter();
        if let Some((name, _)) =
            copies.find(|(_, it)| it.source_name().eq_ignore_ascii_case(&log.name))
        {
            let text = format!(
                "records of {} cannot be erased, because the Iceberg table `{name}` copies them",
                log.name
            );
            return Err(Failure::usage(text)
                .with_sqlstate("0A000")
                .hint("drop the Iceberg table and delete its files first"));
        }
        Ok(catalog)
    }

    /// Removes the copies, indexes and view states of a log, unless that was done after its newest erasure.
    async fn remove_derived_files(&mut self, log: &Log, catalog: &Catalog) -> Result<(), Failure> {
        let ends = log.client.erasure_ends(&log.name).await?;
        if ends.iter().all(|end| *end == Offset::ZERO) {
            return Ok(());
        }
        self.cache.note_erasures(&log.identity, &ends);
        let is_log = |name: &String| moment::split(name).0.eq_ignore_ascii_case(&log.name);
        let views = catalog.definitions().into_values().filter(|it| it.tables().iter().any(is_log));
        let mut folders: Vec<_> = views
            .map(|it| {
                format!(
                    "{}/{}{}",
                    materialized::FOLDER,
                    prefix(&log.client),
                    it.name.to_lowercase()
                )
            })
            .collect();
        folders.push(format!("{}/{}", copies::FOLDER, log.identity));
        for root in self.cache.roots(self.settings.cache.as_deref()) {
            let (record, version) =
                (root.path.join(FOLDER).join(&log.identity), hash(&ends).to_string());
            if fs::read_to_string(&record).is_ok_and(|it| it == version) {
                continue;
            }
            let indexes = search::log_index::folders_of(&root.path, &log.identity);
            for folder in folders.iter().map(|it| root.path.join(it)).chain(indexes) {
                if let Some(error) =
                    fs::remove_dir_all(&folder).err().filter(|it| it.kind() != ErrorKind::NotFound)
                {
                    let text = format!(
                        "the records are erased from the log, but {} cannot be removed: {error}",
                        folder.display()
                    );
                    return Err(Failure::new(Status::Failure, text));
                }
            }
            // Without the record, the next statement only removes the new files too.
            fs::create_dir_all(root.path.join(FOLDER))
                .and_then(|()| fs::write(record, version))
                .ok();
        }
        self.clean_shared_cache(Some(&log.name)).await?;
        self.cache.shared(&self.settings).map_or(Ok(()), |it| it.require_available())
    }
}
