//! Corrects and checks the tables whose files `DataFusion` reads, which include all those of `CREATE EXTERNAL TABLE`.
//!
//! It infers numbers from text such as `007`, casts the columns of a later Parquet file with loss, and matches the columns of CSV and
//! Arrow files by position.

use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider, TableProviderFactory};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, exec_err};
use datafusion::datasource::listing::{ListingTable, ListingTableConfig, ListingTableUrl};
use datafusion::datasource::provider::DefaultTableFactory;
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::{CreateExternalTable, LogicalPlan};
use datafusion::physical_expr_adapter::{
    DefaultPhysicalExprAdapterFactory, PhysicalExprAdapter, PhysicalExprAdapterFactory,
};
use datafusion::prelude::SessionContext;
use futures_util::TryStreamExt as _;
use object_store::ObjectMeta;

use super::location::FileLocation;
use super::options::ReadOptions;
use super::{Files, format_extension};

/// Creates external tables, and corrects those that have no declared columns.
#[derive(Debug)]
pub(crate) struct ExternalTables;

#[async_trait]
impl TableProviderFactory for ExternalTables {
    async fn create(
        &self,
        state: &dyn Session,
        command: &CreateExternalTable,
    ) -> Result<Arc<dyn TableProvider>> {
        let created = DefaultTableFactory::new().create(state, command).await?;
        let inferred =
            created.downcast_ref::<ListingTable>().filter(|_| command.schema.fields().is_empty());
        let Some(table) = inferred else { return Ok(created) };
        let mut schema = file_schema(table);
        // Our own reader would take a marker of nulls for text.
        if table.options().format.get_ext() == "csv"
            && !command.options.contains_key("format.null_regex")
        {
            // That reader may also fail for lack of the table's other options.
            let texts = text_columns(table, state).await.unwrap_or_default();
            let corrected = |it: &Arc<Field>| match Field::clone(it) {
                it if it.data_type().is_numeric() && texts.contains(it.name()) => {
                    it.with_data_type(DataType::Utf8)
                }
                it => it,
            };
            schema.fields = schema.fields.iter().map(corrected).collect();
        }
        let config = ListingTableConfig::new_with_multi_paths(table.table_paths().clone())
            .with_listing_options(table.options().clone())
            .with_schema(Arc::new(schema))
            .with_expr_adapter_factory(Arc::new(WithoutLoss));
        Ok(Arc::new(ListingTable::try_new(config)?.with_definition(command.definition.clone())))
    }
}

/// Rejects a Parquet file whose numbers or times would be rounded to the inferred types of its table.
#[derive(Debug)]
struct WithoutLoss;

impl PhysicalExprAdapterFactory for WithoutLoss {
    fn create(&self, table: SchemaRef, file: SchemaRef) -> Result<Arc<dyn PhysicalExprAdapter>> {
        for field in file.fields() {
            let (name, from) = (field.name(), field.data_type());
            if let Ok(to) = table.field_with_name(name).map(Field::data_type)
                && from != to
                && (from.is_floating() || from.is_decimal() || from.is_temporal())
            {
                return exec_err!(
                    "a file has changed the type of `{name}` from {to} to {from}\ncreate the table again"
                );
            }
        }
        DefaultPhysicalExprAdapterFactory.create(table, file)
    }
}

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
            tables.extend(source_as_provider(&scan.source));
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    for table in &tables {
        let Some(table) = table.downcast_ref::<ListingTable>() else { continue };
        let format = table.options().format.get_ext();
        if matches!(&*format, "csv" | "arrow") {
            check_positions(table, &context.state()).await?;
        }
        for url in table.table_paths() {
            if url.get_glob().as_ref().is_some_and(|it| it.as_str() == format!("*.{format}")) {
                let directory = ListingTableUrl::try_new(url.get_url().clone(), None)?;
                for file in list(&directory, "", &context.state()).await? {
                    let name = file.location.as_ref();
                    if !name.ends_with(&format) && format_extension(name) == format {
                        warn(format!(
                            "{name} is not read, because its name does not end with .{format}"
                        ));
                    }
                }
            }
        }
    }
    Ok(())
}

async fn check_positions(table: &ListingTable, state: &dyn Session) -> Result<()> {
    let (expected, options) = (file_schema(table), table.options());
    let is_arrow = options.format.get_ext() == "arrow";
    for url in table.table_paths() {
        let store = state.runtime_env().object_store(url)?;
        for file in list(url, &options.file_extension, state).await? {
            let location = FileLocation::listed(&store, &file);
            let footer = if is_arrow { location.arrow_schema().await? } else { None };
            let own = match footer {
                Some(schema) => Ok(Arc::new(schema)),
                None => options.format.infer_schema(state, &store, &[file]).await,
            };
            // The scan reports a file that cannot be read.
            let Ok(own) = own else { continue };
            let mut fields = own.fields().iter().enumerate();
            if fields.any(|(at, it)| expected.index_of(it.name()).is_ok_and(|it| it != at))
                || is_arrow && own.fields().len() < expected.fields().len()
            {
                return exec_err!(
                    "{location} does not have the columns of its table in the same order\n\
                     read each file by its path, and combine them with UNION ALL BY NAME"
                );
            }
        }
    }
    Ok(())
}

/// Returns the columns that are text if the files are queried by their paths.
async fn text_columns(table: &ListingTable, state: &dyn Session) -> Result<Vec<String>> {
    let mut locations = Vec::new();
    for url in table.table_paths() {
        let store = state.runtime_env().object_store(url)?;
        let files = list(url, &table.options().file_extension, state).await?;
        locations.extend(files.iter().map(|it| FileLocation::listed(&store, it)));
    }
    if locations.is_empty() {
        return Ok(Vec::new());
    }
    let files = Files { name: String::new(), locations, options: ReadOptions::default() };
    let schema = files.infer_schema(state.config().target_partitions(), u64::MAX).await?;
    let fields = schema.file_columns(&|_| false).into_iter().map(|it| it.field);
    Ok(fields.filter(|it| it.data_type().is_string()).map(|it| it.name().clone()).collect())
}

/// Returns the files of a URL that have this suffix and are not empty.
async fn list(url: &ListingTableUrl, suffix: &str, state: &dyn Session) -> Result<Vec<ObjectMeta>> {
    let store = state.runtime_env().object_store(url)?;
    let mut files: Vec<_> = url.list_all_files(state, &*store, suffix).await?.try_collect().await?;
    files.retain(|it| it.size > 0);
    Ok(files)
}

/// Returns the columns of a table without those of its partition directories.
fn file_schema(table: &ListingTable) -> Schema {
    let all = table.schema();
    let count = all.fields().len() - table.options().table_partition_cols.len();
    Schema::new_with_metadata(all.fields()[..count].to_vec(), all.metadata().clone())
}
