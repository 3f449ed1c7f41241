//! The table `iceberg.NAME`: the data files of an Iceberg table, and the records of its log that have not been exported yet.

use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::array::{ArrayRef, AsArray as _, RecordBatch};
use datafusion::arrow::datatypes::{FieldRef, Schema, SchemaRef};
use datafusion::catalog::{Session as Catalog, TableProvider};
use datafusion::common::stats::{Precision, Statistics};
use datafusion::common::{DataFusionError, Result};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfigBuilder, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, TableType};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::union::UnionExec;
use futures_util::StreamExt as _;
use pyralog_client::{Permission, Scope};
use pyralog_iceberg::{Evolution, Field, Mode, layout};
use pyralog_values::{Type, column, mixed};

use super::columns::{Origin, arrow_fields, conform};
use super::{IcebergTable, LogExport};
use crate::bounds::ScanBounds;
use crate::failure::Failure;
use crate::file::map_texts;
use crate::log::{Log, PartitionRange};
use crate::operators::HookExec;
use crate::scan::Scan;
use crate::schema::TableColumn;
use crate::session::Session;

/// The start of the name by which a query reads an Iceberg table.
const PREFIX: &str = "iceberg.";

#[derive(Debug)]
struct Archive {
    store: ObjectStoreUrl,
    files: Vec<PartitionedFile>,
    rows: u64,
    tail: Tail,
}

/// The records after the exported ones, as rows of the table.
#[derive(Clone, Debug)]
struct Tail {
    log: Log,
    ranges: Vec<PartitionRange>,
    sources: Vec<TableColumn>,
    columns: Vec<Field>,
    schema: SchemaRef,
}

impl Session {
    /// Returns the table with a name such as `iceberg.orders`, if it exists and the account may read its log.
    pub(crate) async fn find_archive(
        &mut self,
        name: &str,
    ) -> Result<Option<Arc<dyn TableProvider>>, Failure> {
        let Some(name) = name.strip_prefix(PREFIX) else { return Ok(None) };
        let (definition, rights) =
            (self.iceberg_definitions().await?.remove(name), self.rights().await?);
        let definition = definition.filter(|it| {
            it.database.is_none() && rights.allow(Permission::Read, Scope::Log, &it.source)
        });
        let Some(definition) = definition else { return Ok(None) };
        let mut table = IcebergTable::open(self, &definition).await?;
        while let Err(failure) = table.load().await {
            if !super::is_commit_conflict(&failure) {
                return Err(failure);
            }
        }
        let Some(mut export) = LogExport::open(self, &definition.source).await? else {
            return Ok(None);
        };
        table.check_source(export.id())?;
        self.align_logs(vec![&mut export.0]).await?;
        let (mut metadata, mut ranges) = (table.metadata().clone(), Vec::new());
        let (fields, sources) = LogExport::columns(&export.infer_schema(self).await?, &metadata);
        // New records would also replace rows of the other modes.
        if metadata.design().mode == Mode::Append {
            ranges = export.ranges_after(&metadata.position().unwrap_or_default());
            metadata.evolve(&fields, Evolution::KeepColumns);
        }
        ranges.retain(|it| it.len() > 0);
        let (mut store, mut files) = (ObjectStoreUrl::local_filesystem(), Vec::new());
        for file in table.files() {
            let (url, mut found) = (
                table.data.location.join(layout::name_of(&file.path))?.url()?,
                PartitionedFile::new("", file.bytes),
            );
            (store, found.object_meta.location) = (url.object_store(), url.prefix().clone());
            files.push(found);
        }
        let columns = metadata.schema().fields.clone();
        let schema = schema_of(&columns, &sources);
        let tail = Tail { log: export.0, ranges, sources, columns, schema };
        Ok(Some(Arc::new(Archive {
            store,
            files,
            rows: table.files().map(|it| it.rows).sum(),
            tail,
        })))
    }
}

/// Returns the schema of these columns. A type with field ids would differ from the same type elsewhere in a statement.
fn schema_of(columns: &[Field], sources: &[TableColumn]) -> SchemaRef {
    let typed = |(column, field): (&Field, &FieldRef)| {
        let source = sources.iter().find(|it| it.field.name() == column.source());
        let source = source.map_or(Type::Unknown, |it| Type::of_field(&it.field));
        logged_type(&Type::of_field(field), &source).field(field.name())
    };
    Arc::new(Schema::new(columns.iter().zip(&arrow_fields(columns)).map(typed).collect::<Vec<_>>()))
}

/// Gives the strings in a column the types that they have in the log, so that they compare and sort alike in both.
fn logged_type(stored: &Type, source: &Type) -> Type {
    match (stored, source) {
        (Type::Text, Type::Mixed | Type::TimestampText) => source.clone(),
        (Type::Array(stored), Type::Array(source)) => logged_type(stored, source).array(),
        (Type::Record(stored), Type::Record(source)) => {
            let field = |(name, own): &(String, Type)| {
                let source = source.iter().find(|it| it.0 == *name);
                (name.clone(), logged_type(own, source.map_or(&Type::Unknown, |it| &it.1)))
            };
            Type::Record(stored.iter().map(field).collect())
        }
        _ => stored.clone(),
    }
}

/// Converts the strings of a table to mixed values, where a type has them.
fn read_mixed(values: &ArrayRef, own: &Type) -> ArrayRef {
    let nulls = values.nulls().cloned();
    match own {
        Type::Mixed => map_texts(values, mixed::of_text),
        Type::Array(element) => {
            let lists = values.as_list::<i32>();
            column::list(lists.offsets().clone(), read_mixed(lists.values(), element), nulls)
        }
        Type::Record(fields) => {
            let columns = values.as_struct().columns().iter().zip(fields.iter());
            column::record(
                own.arrow(),
                columns.map(|(it, field)| read_mixed(it, &field.1)).collect(),
                nulls,
                values.len(),
            )
        }
        _ => Arc::clone(values),
    }
}

#[async_trait]
impl TableProvider for Archive {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.tail.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    async fn scan(
        &self,
        session: &dyn Catalog,
        projection: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let mut tail = self.tail.clone();
        if let Some(indexes) = projection {
            tail.columns = indexes.iter().map(|it| self.tail.columns[*it].clone()).collect();
            tail.schema = Arc::new(tail.schema.project(indexes)?);
            tail.sources
                .retain(|source| tail.columns.iter().any(|it| it.source() == source.field.name()));
        }
        let (schema, streams) = (Arc::clone(&tail.schema), session.config().target_partitions());
        let rows = Precision::Inexact(usize::try_from(self.rows).unwrap_or(usize::MAX));
        let files = FileScanConfigBuilder::new(
            self.store.clone(),
            Arc::new(ParquetSource::new(Arc::clone(&schema))),
        )
        .with_file_groups(FileGroup::new(self.files.clone()).split_files(streams))
        .with_statistics(Statistics::new_unknown(&schema).with_num_rows(rows));
        let types: Vec<_> = schema.fields().iter().map(|it| Type::of_field(it)).collect();
        let mut plan: Arc<dyn ExecutionPlan> = Arc::new(StreamingTableExec::try_new(
            schema,
            vec![Arc::new(tail)],
            None,
            [],
            false,
            None,
        )?);
        if !self.files.is_empty() {
            plan = UnionExec::try_new(vec![DataSourceExec::from_data_source(files.build()), plan])?;
        }
        if types.iter().all(|it| mixed::as_text(it) == *it) {
            return Ok(plan);
        }
        Ok(HookExec::above(plan, "ReadMixed", move |input, partition, context| {
            let types = types.clone();
            let batches = input.execute(partition, context)?.map(move |rows| {
                let rows = rows?;
                let columns =
                    rows.columns().iter().zip(&types).map(|(it, own)| read_mixed(it, own));
                Ok(RecordBatch::try_new(rows.schema(), columns.collect())?)
            });
            Ok(batches.boxed())
        }))
    }
}

impl PartitionStream for Tail {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let Self { log, ranges, sources, columns, schema } = self.clone();
        let batches =
            Scan::read(&log.name, sources, ScanBounds::default(), Arc::new(log.task(ranges)));
        let batches = batches.map(move |rows| {
            conform(Origin::Source, &rows?, &columns, &schema).map_err(DataFusionError::from)
        });
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), batches))
    }
}
