//! The tables of `CREATE EXTERNAL TABLE`.
//!
//! `DataFusion` lists their files, because its options are released. It also reads Parquet and Arrow.
//! CSV and JSON go through the reader that a query on a path uses.

mod columns;
mod conversions;
mod hidden;
mod inserts;
mod listings;
mod text_columns;
mod text_scan;
mod time_forms;
mod values;

use std::collections::HashSet;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider, TableProviderFactory};
use datafusion::common::parsers::CompressionTypeVariant;
use datafusion::common::tree_node::TreeNode as _;
use datafusion::common::{DFSchema, Result, plan_err};
use datafusion::datasource::file_format::csv::CsvFormat;
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::datasource::listing::{
    ListingOptions, ListingTable, ListingTableConfig, ListingTableUrl,
};
use datafusion::datasource::listing_table_factory::ListingTableFactory;
use datafusion::logical_expr::{CreateExternalTable, Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;
use futures_util::TryStreamExt as _;
use object_store::ObjectMeta;

use self::columns::{DEFAULT, MODIFIER};
use self::conversions::{WithoutLoss, without_partial_bounds};
use self::values::Converter;
use super::layout::Layout;
use super::location::refuse_delta_table;
use crate::export::option_map;
use crate::failure::Failure;
use crate::stores::is_url;
use columns::Columns;
use datafusion::common::TableReference;
use datafusion::sql::parser;
use hidden::without_hidden_files;
use pyralog_sql::ast::ColumnOption;
use pyralog_sql::syntax::{dotted, name};
use pyralog_values::{Environment, Modifier};

pub(crate) use listings::check_files;

#[derive(Debug)]
struct ExternalTable {
    files: ListingTable,
    /// The columns of `files`, with the types of the partition columns.
    schema: SchemaRef,
    /// How to read the files, if they are text.
    layout: Option<Layout>,
    is_declared: bool,
    /// The doubts about the columns, which every query reports.
    warnings: Vec<String>,
}

/// Returns the `DataFusion` table that reads the files of a table, if there is one.
fn listing_table(table: &dyn TableProvider) -> Option<&ListingTable> {
    table.downcast_ref::<ExternalTable>().map(|it| &it.files).or(table.downcast_ref())
}

/// Returns whether a table reads Arrow files.
pub(crate) fn is_arrow(table: &dyn TableProvider) -> bool {
    listing_table(table).is_some_and(|it| it.options().format.get_ext() == "arrow")
}

impl crate::session::Session {
    /// Returns the table that a statement defines.
    pub(crate) async fn create_external(
        &self,
        statement: &parser::CreateExternalTable,
    ) -> Result<Arc<dyn TableProvider>, Failure> {
        let unsupported = |clause: &dyn std::fmt::Display| {
            Failure::usage(format!("an external table cannot enforce {clause}"))
                .with_sqlstate("0A000")
        };
        if let Some(constraint) = statement.constraints.first() {
            return Err(unsupported(constraint));
        } else if !statement.order_exprs.is_empty() {
            return Err(unsupported(&"WITH ORDER"));
        } else if statement.unbounded {
            return Err(
                Failure::usage("an external table cannot be UNBOUNDED").with_sqlstate("0A000")
            );
        }
        let (mut fields, mut names) = (Vec::new(), HashSet::new());
        for column in &statement.columns {
            let declared = pyralog_sql::declared_type(&column.data_type)?;
            let mut field = declared.sql_type.field(&name(&column.name));
            if !names.insert(field.name().clone()) {
                return Err(Failure::usage(format!(
                    "the column `{}` is specified more than once",
                    field.name()
                ))
                .with_sqlstate("42701"));
            } else if declared.modifier != Modifier::None {
                field
                    .metadata_mut()
                    .insert(MODIFIER.to_owned(), serde_json::json!(declared.modifier).to_string());
            }
            for option in &column.options {
                match &option.option {
                    ColumnOption::NotNull => field.set_nullable(false),
                    ColumnOption::Default(value) => {
                        field.metadata_mut().insert(DEFAULT.to_owned(), value.to_string());
                    }
                    ColumnOption::Null | ColumnOption::Comment(_) => {}
                    other => return Err(unsupported(other)),
                }
            }
            fields.push(field);
        }
        // The parser has dropped the quotes of these names.
        let folded = |it: &String| {
            if !names.contains(it) && names.contains(&it.to_lowercase()) {
                it.to_lowercase()
            } else {
                it.clone()
            }
        };
        let (table, schema) = (
            TableReference::bare(dotted(&statement.name)),
            Arc::new(Schema::new(fields).try_into()?),
        );
        let command =
            CreateExternalTable::builder(table, "", statement.file_type.to_uppercase(), schema)
                .with_locations(statement.locations.clone())
                .with_partition_cols(statement.table_partition_cols.iter().map(folded).collect())
                .with_options(option_map(&statement.options)?);
        Ok(Box::pin(ExternalTable::create(&self.context().state(), &command.build())).await?)
    }
}

impl ExternalTable {
    async fn create(
        state: &dyn Session,
        command: &CreateExternalTable,
    ) -> Result<Arc<dyn TableProvider>> {
        let (declared, command) = (command.schema.fields(), &with_inferred_columns(command));
        for location in &command.locations {
            refuse_delta_table(location, state.runtime_env()).await?;
        }
        let locations: Vec<_> = command.locations.iter().flat_map(ListingTableUrl::parse).collect();
        let state = &*without_hidden_files(state, &locations)?;
        let created = create_uncorrected(state, command).await?;
        let Some(table) = created.downcast_ref::<ListingTable>() else { return Ok(created) };
        let layout = text_layout(table, command, state)?;
        let Columns { stored, mut partitions, warnings } =
            Columns::of(table, command, layout.as_ref(), state).await?;
        let layout = layout.map(|it| Layout { columns: stored.clone().into(), ..it });
        for column in partitions.iter_mut().filter(|_| command.schema.fields().is_empty()) {
            declared.find(column.name()).into_iter().for_each(|it| column.clone_from(it.1));
        }
        let types = partitions.iter().map(|it| (it.name().clone(), it.data_type().clone()));
        let options = table.options().clone().with_table_partition_cols(types.collect());
        let schema = Arc::new(Schema::new([&stored[..], &partitions].concat()));
        let is_declared = !command.schema.fields().is_empty();
        let config = ListingTableConfig::new_with_multi_paths(table.table_paths().clone())
            .with_listing_options(options)
            .with_schema(Arc::new(Schema::new(stored)));
        let files = ListingTable::try_new(config)?;
        Ok(Arc::new(Self { files, schema, layout, is_declared, warnings }))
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
        // For a plain `month = 1`, only the directory `month=1` would be listed, and not `month=01`. Programs also differ in the
        // characters that they escape.
        let is_plain = |it: u8| it.is_ascii_alphanumeric() || b"._-".contains(&it);
        let may_be_escaped = |it: &Expr| {
            let text = it.as_literal().and_then(|it| it.try_as_str()?);
            Ok(text.is_some_and(|it| !it.bytes().all(is_plain)))
        };
        let has_spellings = |filter: &Expr| {
            self.files.options().table_partition_cols.iter().any(|(name, own)| {
                filter.column_refs().iter().any(|it| it.name == *name)
                    && (own.is_primitive()
                        || *own == DataType::Boolean
                        || filter.exists(may_be_escaped).unwrap_or(true))
            })
        };
        let filters =
            filters.iter().cloned().map(|it| if has_spellings(&it) { it.is_true() } else { it });
        let filters: Vec<_> = filters.collect();
        let mut state = without_hidden_files(state, self.files.table_paths())?;
        if let Some(layout) = &self.layout {
            return self.scan_text(layout, &*state, projection, &filters).await;
        }
        // Statistics can replace the values of a file, and do not tell a local time from an instant.
        let is_time = |it: &FieldRef| matches!(it.data_type(), DataType::Timestamp(..));
        if self.is_declared && self.schema.fields().iter().any(is_time) {
            state.to_mut().config_mut().options_mut().execution.collect_statistics = false;
        }
        let scan = self.converting(&*state)?.scan(&*state, projection, &filters, limit).await?;
        Ok(without_partial_bounds(scan))
    }
}

impl ExternalTable {
    /// Returns a table that converts the columns of each file with the settings of a query.
    fn converting(&self, state: &dyn Session) -> Result<ListingTable> {
        let files = &self.files;
        let config = ListingTableConfig::new_with_multi_paths(files.table_paths().clone())
            .with_listing_options(files.options().clone())
            .with_schema(Arc::new(file_schema(files)))
            .with_expr_adapter_factory(Arc::new(WithoutLoss(self.converter(state))));
        ListingTable::try_new(config)
    }

    fn converter(&self, state: &dyn Session) -> Converter {
        let zone =
            state.config_options().execution.time_zone.as_deref().and_then(|it| it.parse().ok());
        Converter {
            is_declared: self.is_declared,
            environment: Environment { zone: zone.unwrap_or_default(), now_us: None },
        }
    }
}

/// Makes a table that declares only its partition columns, as in `PARTITIONED BY (year INT)`, infer the others.
fn with_inferred_columns(command: &CreateExternalTable) -> CreateExternalTable {
    let mut command = command.clone();
    if command.schema.fields().iter().all(|it| command.table_partition_cols.contains(it.name())) {
        command.schema = Arc::new(DFSchema::empty());
    }
    command
}

/// Creates `DataFusion`'s table. If that does not infer the columns, as for text or for Parquet files with different encodings, it has a [`placeholder`].
async fn create_uncorrected(
    state: &dyn Session,
    command: &CreateExternalTable,
) -> Result<Arc<dyn TableProvider>> {
    let (factory, mut command) = (ListingTableFactory::new(), command.clone());
    if command.file_type == "NDJSON" {
        "JSON".clone_into(&mut command.file_type);
    }
    if command.locations.iter().any(|it| is_url(it) && it.contains(['*', '?'])) {
        return plan_err!(
            "the URL of an external table cannot have wildcards\nuse a directory, or query the pattern as a path in single quotes"
        );
    }
    if let Some(tab) = command.options.get_mut("format.delimiter").filter(|it| *it == "\\t") {
        *tab = "\t".into();
    }
    let is_text = matches!(&*command.file_type, "CSV" | "JSON");
    if let Some(codec) =
        command.locations.first().and_then(|it| compression_of(it)).filter(|_| is_text)
    {
        command.options.entry("format.compression".into()).or_insert(codec.into());
    }
    if !is_text || !command.schema.fields().is_empty() {
        match factory.create(state, &command).await {
            Err(error)
                if command.file_type == "PARQUET"
                    && error.to_string().contains("Fail to merge schema") => {}
            created => return created,
        }
    }
    command.schema = Arc::new(placeholder().try_into()?);
    let partitions = std::mem::take(&mut command.table_partition_cols);
    let created = factory.create(state, &command).await?;
    match created.downcast_ref() {
        Some(table) => Ok(Arc::new(with_found_partitions(table, partitions, state).await?)),
        None => Ok(created),
    }
}

fn placeholder() -> Schema {
    Schema::new(vec![Field::new("", DataType::Null, true)])
}

/// Gives a table without declared columns the partitions and the patterns that `DataFusion` would have inferred.
async fn with_found_partitions(
    table: &ListingTable,
    mut names: Vec<String>,
    state: &dyn Session,
) -> Result<ListingTable> {
    let (options, mut urls) = (table.options().clone(), table.table_paths().clone());
    if names.is_empty() && state.config_options().execution.listing_table_factory_infer_partitions {
        names = options.infer_partitions(state, &urls[0]).await?;
    }

    let options = options
        .with_table_partition_cols(names.into_iter().map(|it| (it, DataType::Utf8View)).collect());
    for url in &mut urls {
        options.validate_partitions(state, url).await?;
        if url.is_folder() && url.get_glob().is_none() {
            *url = url.clone().with_glob(&default_pattern(&options)?)?;
        }
    }
    let config = ListingTableConfig::new_with_multi_paths(urls).with_listing_options(options);
    ListingTable::try_new(config.with_schema(table.schema()))
}

/// Returns the pattern for the names of files in the format of a table, such as `*.csv.gz`.
fn default_pattern(options: &ListingOptions) -> Result<String> {
    let compression =
        options.format.compression_type().unwrap_or(FileCompressionType::UNCOMPRESSED);
    Ok(format!("*.{}", options.format.get_ext_with_compression(&compression)?))
}

/// Returns the compression that the extension of a file names.
fn compression_of(name: &str) -> Option<&'static str> {
    match &*super::extension(name) {
        "gz" => Some("gzip"),
        "zst" => Some("zstd"),
        _ => None,
    }
}

/// Returns how to read the files of a table, if they are text. It has no columns yet.
fn text_layout(
    table: &ListingTable,
    command: &CreateExternalTable,
    state: &dyn Session,
) -> Result<Option<Layout>> {
    let format = &table.options().format;
    let mut csv = format.downcast_ref::<CsvFormat>().map(|it| it.options().clone());
    if let Some(csv) = csv.as_mut().filter(|_| !state.config_options().catalog.has_header) {
        csv.has_header.get_or_insert(false);
    }
    let layout = Layout {
        compression: format
            .compression_type()
            .map_or(CompressionTypeVariant::UNCOMPRESSED, Into::into),
        csv,
        states_delimiter: command.options.contains_key("format.delimiter"),
        columns: Fields::empty(),
        partitions: table.options().table_partition_cols.iter().map(|it| it.0.clone()).collect(),
        is_declared: !command.schema.fields().is_empty(),
    };
    layout.check()?;
    Ok(matches!(&*format.get_ext(), "csv" | "json").then_some(layout))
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
