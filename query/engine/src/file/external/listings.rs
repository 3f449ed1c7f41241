//! Checks the files of a table before a statement reads them. `DataFusion` omits some silently, and matches the columns of Arrow
//! files by position.

use std::collections::BTreeMap;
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
use glob::MatchOptions;

use super::hidden::without_hidden_files;
use super::{ExternalTable, file_schema, list, listing_table};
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
        if let LogicalPlan::TableScan(scan) = node {
            tables.extend(source_as_provider(&scan.source).ok());
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    let mut state = None;
    for table in &tables {
        let Some(files) = listing_table(&**table) else { continue };
        let external = table.downcast_ref::<ExternalTable>();
        if external.is_none() && files.options().format.get_ext() != "arrow" {
            continue;
        }
        let state = state.get_or_insert_with(|| context.state());
        let state = &*without_hidden_files(&*state, files.table_paths())?;
        external.into_iter().flat_map(|it| &it.warnings).cloned().for_each(&warn);
        if external.is_some() {
            for url in files.table_paths() {
                check_omitted(files, url, state, &warn).await?;
            }
        }
        if files.options().format.get_ext() == "arrow" {
            check_positions(files, state).await?;
        }
    }
    Ok(())
}

/// Reports where the files of a table are not those that its location seems to include.
async fn check_omitted(
    table: &ListingTable,
    url: &ListingTableUrl,
    state: &dyn Session,
    warn: &impl Fn(String),
) -> Result<()> {
    let (store, options) = (state.runtime_env().object_store(url)?, table.options());
    let (format, is_flat) = (
        options.format.get_ext(),
        state.config_options().execution.listing_table_ignore_subdirectory,
    );
    // `DataFusion` gives a directory such a pattern.
    let pattern =
        url.get_glob().as_ref().filter(|it| !it.as_str().starts_with(&format!("*.{format}")));
    let exactly = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
    let (mut files, mut reasons) = (store.list(Some(url.prefix())), BTreeMap::new());
    let (mut has_files, mut has_format, mut other) = (false, false, None);
    while url.is_collection()
        && let Some(file) = files.try_next().await?
    {
        let name = FileLocation::listed(&store, &file).to_string();
        let path = file.location.as_ref()[url.prefix().as_ref().len()..].trim_start_matches('/');
        // `jsonl` and `ndjson` are also JSON.
        let is_of_format = format_extension(&name).contains(&format);
        let is_wanted = pattern.map_or(is_of_format, |it| it.matches_with(path, exactly));
        let is_outside = !options.table_partition_cols.is_empty() && !path.contains('/');
        if url.contains(&file.location, is_flat) && !is_outside {
            (has_files, has_format) = (true, has_format || is_of_format);
            other = other.or((!is_wanted && pattern.is_none()).then_some(name));
        } else if is_wanted && pattern.is_some_and(|it| it.as_str().contains('/')) {
            return exec_err!(
                "an external table cannot read {name}, because its pattern spans directories\nquery the pattern as a path in single quotes"
            );
        } else if is_wanted
            || pattern.is_none() && matches!(&*format_extension(&name), "" | "pq" | "parq")
        {
            let reason = match path.rsplit('/').skip(1).all(|it| it.contains('=')) {
                _ if is_outside => "it is not in the directory of a partition".to_owned(),
                true if is_of_format && pattern.is_none() => {
                    return exec_err!(
                        "the table would omit {name}, because it ends differently from .{format}\nselect the files with a pattern, or query the directory as a path in single quotes"
                    );
                }
                true => format!(
                    "its name does not match {}",
                    url.get_glob().as_ref().map_or("", |it| it.as_str())
                ),
                false => "it is in a subdirectory".to_owned(),
            };
            reasons.entry((reason, format_extension(&name))).or_insert(name);
        }
    }
    for ((reason, _), name) in reasons {
        warn(format!("{name} is not read, because {reason}"));
    }
    if let Some(name) = other.filter(|_| has_format) {
        warn(format!("{name} is also read, although its name does not end with .{format}"));
    }
    if !has_files && list(url, &options.file_extension, state).await?.is_empty() {
        warn(format!("the table at /{} has no files", url.prefix()));
    }
    Ok(())
}

/// Fails if the Arrow files of a table differ in their columns.
async fn check_positions(table: &ListingTable, state: &dyn Session) -> Result<()> {
    let (expected, options, mut first) = (file_schema(table), table.options(), None);
    for url in table.table_paths() {
        let store = state.runtime_env().object_store(url)?;
        for file in list(url, &options.file_extension, state).await? {
            let location = FileLocation::listed(&store, &file);
            let own = match location.arrow_schema().await? {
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
                || own.fields().len() < expected.fields().len()
            {
                return exec_err!(
                    "{location} does not have the columns of its table in the same order\n\
                     read each file by its path, and combine them with UNION ALL BY NAME"
                );
            }
            let mut pairs = own.fields().iter().zip(known[1].fields());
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
