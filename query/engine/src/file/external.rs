//! The tables of `CREATE EXTERNAL TABLE`.
//!
//! `DataFusion` reads and writes their files, because its options and its `INSERT` are released. This module corrects the columns that it
//! infers, so that a table has the values of a query on its files.

mod listings;
mod losses;

use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider, TableProviderFactory};
use datafusion::common::{Constraints, Result};
use datafusion::datasource::listing::{
    ListingOptions, ListingTable, ListingTableConfig, ListingTableUrl,
};
use datafusion::datasource::provider::DefaultTableFactory;
use datafusion::logical_expr::dml::InsertOp;
use datafusion::logical_expr::{CreateExternalTable, Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;
use futures_util::TryStreamExt as _;
use object_store::ObjectMeta;

use super::location::FileLocation;
use super::options::ReadOptions;
use super::{Files, is_json_number};
use crate::mixed::TextClass;
pub(crate) use listings::check_files;
use losses::{WithoutLoss, check_json};

/// Creates external tables.
#[derive(Debug)]
pub(crate) struct ExternalTables;

#[derive(Debug)]
struct ExternalTable {
    files: ListingTable,
    /// The columns of `files`, with the classes of the partition columns.
    schema: SchemaRef,
}

/// Returns the `DataFusion` table that reads the files of a table, if there is one.
pub(crate) fn listing_table(table: &dyn TableProvider) -> Option<&ListingTable> {
    table.downcast_ref::<ExternalTable>().map(|it| &it.files).or(table.downcast_ref())
}

#[async_trait]
impl TableProviderFactory for ExternalTables {
    async fn create(
        &self,
        state: &dyn Session,
        command: &CreateExternalTable,
    ) -> Result<Arc<dyn TableProvider>> {
        let created = create_uncorrected(state, command).await?;
        let Some(table) = created.downcast_ref::<ListingTable>() else { return Ok(created) };
        let is_declared = !command.schema.fields().is_empty();
        let (mut schema, mut options) = (file_schema(table), table.options().clone());
        let mut numbered = Vec::new();
        match (is_declared, &*options.format.get_ext()) {
            (true, "json" | "parquet") => {
                let found = first_columns(table, state).await.unwrap_or_default();
                let respelled = schema.fields.iter().map(|it| spelled_as(it, &schema, &found));
                schema.fields = respelled.collect();
            }
            // Our own reader would take a marker of nulls for text.
            (false, "csv") if !command.options.contains_key("format.null_regex") => {
                // That reader may also fail for lack of the table's other options.
                let found = own_columns(table, state).await.unwrap_or_default();
                schema.fields = schema.fields.iter().map(|it| keep_text(it, &found)).collect();
            }
            _ => {}
        }
        if !is_declared && !options.table_partition_cols.is_empty() {
            let files = all_files(table, state).await?;
            for (name, data_type) in &mut options.table_partition_cols {
                if files.iter().any(|it| has_numbered_directory(it, name)) {
                    *data_type = DataType::Utf8View;
                    numbered.push(name.clone());
                }
            }
        }
        let config = reconfigured(table, options, schema)
            .with_expr_adapter_factory(Arc::new(WithoutLoss { is_declared }));
        let files = ListingTable::try_new(config)?
            .with_definition(command.definition.clone())
            .with_constraints(command.constraints.clone())
            .with_column_defaults(command.column_defaults.clone());
        let mut schema = Arc::unwrap_or_clone(files.schema());
        let mark = |it: &FieldRef| match Field::clone(it) {
            it if numbered.contains(it.name()) => TextClass::Mixed.mark(it),
            it => it,
        };
        schema.fields = schema.fields.iter().map(mark).collect();
        Ok(Arc::new(ExternalTable { files, schema: Arc::new(schema) }))
    }
}

#[async_trait]
impl TableProvider for ExternalTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn constraints(&self) -> Option<&Constraints> {
        self.files.constraints()
    }

    fn get_table_definition(&self) -> Option<&str> {
        self.files.get_table_definition()
    }

    fn get_column_default(&self, column: &str) -> Option<&Expr> {
        self.files.get_column_default(column)
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        self.files.supports_filters_pushdown(filters)
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let options = self.files.options();
        if options.format.get_ext() == "json" {
            check_json(&self.files, state, |at| projection.is_none_or(|it| it.contains(&at)))
                .await?;
        }
        // For a plain `month = 1`, only the directory `month=1` would be listed, and not `month=01`.
        let has_spellings = |name: &str| {
            let mut columns = options.table_partition_cols.iter();
            columns.any(|(own, it)| own == name && (it.is_primitive() || *it == DataType::Boolean))
        };
        let filters = filters.iter().map(|filter| match filter.clone() {
            it if filter.column_refs().iter().any(|it| has_spellings(&it.name)) => it.is_true(),
            it => it,
        });
        self.files.scan(state, projection, &filters.collect::<Vec<_>>(), limit).await
    }

    async fn insert_into(
        &self,
        state: &dyn Session,
        rows: Arc<dyn ExecutionPlan>,
        operation: InsertOp,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        self.files.insert_into(state, rows, operation).await
    }
}

/// Creates `DataFusion`'s table. If it can, it infers the fields of JSON from all records instead of the first ones.
async fn create_uncorrected(
    state: &dyn Session,
    command: &CreateExternalTable,
) -> Result<Arc<dyn TableProvider>> {
    let factory = DefaultTableFactory::new();
    if command.file_type.ends_with("JSON") {
        let mut all = command.clone();
        all.options.entry("format.schema_infer_max_rec".into()).or_insert(usize::MAX.to_string());
        if let Ok(table) = factory.create(state, &all).await {
            return Ok(table);
        }
    }
    factory.create(state, command).await
}

fn reconfigured(
    table: &ListingTable,
    options: ListingOptions,
    schema: Schema,
) -> ListingTableConfig {
    ListingTableConfig::new_with_multi_paths(table.table_paths().clone())
        .with_listing_options(options)
        .with_schema(Arc::new(schema))
}

/// Gives a declared column the letter case that it has in the files, in which it would otherwise be missing.
fn spelled_as(field: &FieldRef, declared: &Schema, found: &[FieldRef]) -> FieldRef {
    let mut alike =
        found.iter().map(|it| it.name()).filter(|it| it.eq_ignore_ascii_case(field.name()));
    match (alike.next(), alike.next()) {
        (Some(name), None) if declared.index_of(name).is_err() => {
            Arc::new(Field::clone(field).with_name(name))
        }
        _ => Arc::clone(field),
    }
}

/// Makes a numeric column text if our own reader does, as it does for `007`.
fn keep_text(field: &FieldRef, own: &[FieldRef]) -> FieldRef {
    let is_text = own.iter().any(|it| it.name() == field.name() && it.data_type().is_string());
    if is_text && field.data_type().is_numeric() {
        return Arc::new(Field::clone(field).with_data_type(DataType::Utf8));
    }
    Arc::clone(field)
}

/// Returns whether a file is below a directory such as `month=01`.
fn has_numbered_directory(file: &FileLocation, column: &str) -> bool {
    let path = file.to_string();
    let mut values = path.split('/').filter_map(|it| it.strip_prefix(column)?.strip_prefix('='));
    values.any(|it| is_json_number(it) || it.parse::<u64>().is_ok())
}

/// Returns the columns of a table's first file.
async fn first_columns(table: &ListingTable, state: &dyn Session) -> Result<Vec<FieldRef>> {
    let (url, options) = (&table.table_paths()[0], table.options());
    let mut files = list(url, &options.file_extension, state).await?;
    files.truncate(1);
    let store = state.runtime_env().object_store(url)?;
    Ok(options.format.infer_schema(state, &store, &files).await?.fields().to_vec())
}

/// Returns the columns that a query on the paths of a table's text files has.
async fn own_columns(table: &ListingTable, state: &dyn Session) -> Result<Vec<FieldRef>> {
    let locations = all_files(table, state).await?;
    if locations.is_empty() {
        return Ok(Vec::new());
    }
    let files = Files { name: String::new(), locations, options: ReadOptions::default() };
    let schema = files.infer_schema(state.config().target_partitions(), u64::MAX).await?;
    Ok(schema.file_columns(&|_| false).into_iter().map(|it| it.field).collect())
}

async fn all_files(table: &ListingTable, state: &dyn Session) -> Result<Vec<FileLocation>> {
    let mut locations = Vec::new();
    for url in table.table_paths() {
        let store = state.runtime_env().object_store(url)?;
        let files = list(url, &table.options().file_extension, state).await?;
        locations.extend(files.iter().map(|it| FileLocation::listed(&store, it)));
    }
    Ok(locations)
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
