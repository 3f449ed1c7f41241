//! Checks the files of a table before a statement reads them, because `DataFusion` matches the columns of CSV and Arrow files by position.

use std::sync::Arc;

use datafusion::arrow::datatypes::FieldRef;
use datafusion::catalog::Session;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, exec_err};
use datafusion::datasource::listing::{ListingTable, ListingTableUrl};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::LogicalPlan;
use datafusion::prelude::SessionContext;
use futures_util::TryStreamExt as _;
use object_store::ObjectMeta;

use super::{ExternalTable, compression_of, file_schema, list, listing_table};
use crate::file::columnar::with_plain_encoding;
use crate::file::format_extension;
use crate::file::location::FileLocation;

/// Checks the current files of the tables in a plan, and warns of those that a table omits although they have its format.
///
/// # Errors
/// Fails if a column would be read from the position of another.
pub(crate) async fn check_files(
    plan: &LogicalPlan,
    context: &SessionContext,
    warn: impl Fn(String),
) -> Result<()> {
    let mut tables = Vec::new();
    plan.apply_with_subqueries(|node| {
        let source = match node {
            LogicalPlan::TableScan(scan) => Some(&scan.source),
            LogicalPlan::Dml(change) => Some(&change.target),
            _ => None,
        };
        tables.extend(source.and_then(|it| source_as_provider(it).ok()));
        Ok(TreeNodeRecursion::Continue)
    })?;
    for table in &tables {
        let external = table.downcast_ref::<ExternalTable>();
        external.into_iter().flat_map(|it| &it.warnings).cloned().for_each(&warn);
        let Some(table) = listing_table(&**table) else { continue };
        let format = table.options().format.get_ext();
        if matches!(&*format, "csv" | "arrow") {
            check_positions(table, &context.state()).await?;
        }
        for url in table.table_paths() {
            check_omitted(table, url, &context.state(), &warn).await?;
        }
    }
    Ok(())
}

/// Reports the files that a table omits, although its location seems to include them.
async fn check_omitted(
    table: &ListingTable,
    url: &ListingTableUrl,
    state: &dyn Session,
    warn: &impl Fn(String),
) -> Result<()> {
    let (store, format) =
        (state.runtime_env().object_store(url)?, table.options().format.get_ext());
    let name = |file: &ObjectMeta| FileLocation::listed(&store, file);
    // `jsonl` and `ndjson` are also JSON.
    let has_format = |it: &&ObjectMeta| format_extension(it.location.as_ref()).contains(&format);
    if let Some((column, _)) = table.options().table_partition_cols.first() {
        let outside = store.list_with_delimiter(Some(url.prefix())).await?.objects;
        if let Some(file) = outside.iter().find(has_format).map(name) {
            warn(format!("{file} is not read, because it is not in a directory `{column}=…`"));
        }
    }
    let Some(pattern) = url.get_glob().as_ref().map(ToString::to_string) else { return Ok(()) };
    if pattern == format!("*.{format}") {
        let directory = ListingTableUrl::try_new(url.get_url().clone(), None)?;
        for file in list(&directory, "", state).await?.iter().filter(has_format) {
            if !file.location.as_ref().ends_with(&pattern[1..]) {
                warn(format!(
                    "{} is not read, because its name does not end with .{format}",
                    name(file)
                ));
            }
        }
    } else if pattern.contains('/') {
        let is_flat = state.config_options().execution.listing_table_ignore_subdirectory;
        let all: Vec<_> = store.list(Some(url.prefix())).try_collect().await?;
        let is_omitted = |it: &&ObjectMeta| {
            url.contains(&it.location, false) && !url.contains(&it.location, is_flat)
        };
        if let Some(file) = all.iter().find(is_omitted).map(name) {
            return exec_err!(
                "an external table cannot read {file}, because its pattern spans directories\nquery the pattern as a path in single quotes"
            );
        }
    }
    Ok(())
}

async fn check_positions(table: &ListingTable, state: &dyn Session) -> Result<()> {
    let (expected, options) = (file_schema(table), table.options());
    let mut first = None;
    let is_arrow = options.format.get_ext() == "arrow";
    for url in table.table_paths() {
        let store = state.runtime_env().object_store(url)?;
        for file in list(url, &options.file_extension, state).await? {
            let location = FileLocation::listed(&store, &file);
            if let Some(codec) = compression_of(file.location.as_ref())
                && options.format.compression_type().is_some_and(|it| !it.is_compressed())
            {
                return exec_err!(
                    "{location} is compressed, but its table is not\nadd OPTIONS ('format.compression' '{codec}')"
                );
            }
            let footer = if is_arrow { location.arrow_schema().await? } else { None };
            let own = match footer {
                Some(schema) => Ok(Arc::new(schema)),
                None => options.format.infer_schema(state, &store, &[file]).await,
            };
            // The scan reports a file that cannot be read.
            let Ok(own) = own else { continue };
            let mut fields = own.fields().iter().enumerate();
            // A table may declare other names than its files have.
            let known = [&expected, &**first.get_or_insert_with(|| Arc::clone(&own))];
            let is_moved =
                |at, name| known.iter().any(|it| it.index_of(name).is_ok_and(|it| it != at));
            if fields.any(|(at, it)| is_moved(at, it.name()))
                || is_arrow && own.fields().len() < expected.fields().len()
            {
                return exec_err!(
                    "{location} does not have the columns of its table in the same order\n\
                     read each file by its path, and combine them with UNION ALL BY NAME"
                );
            }
            let mut pairs = own.fields().iter().zip(known[1].fields()).filter(|_| is_arrow);
            if let Some((field, _)) = pairs.find(|(own, other)| differ_in_encoding(own, other)) {
                return exec_err!(
                    "{location} encodes `{}` differently from another file\n\
                     read each file by its path, and combine them with UNION ALL BY NAME",
                    field.name()
                );
            }
        }
    }
    Ok(())
}

/// Returns whether two types hold the same values, but would need a cast. The reader of Arrow files does not cast.
fn differ_in_encoding(own: &FieldRef, other: &FieldRef) -> bool {
    let [plain, other_plain] = [own, other].map(with_plain_encoding);
    own.data_type() != other.data_type()
        && plain.data_type().equals_datatype(other_plain.data_type())
}
