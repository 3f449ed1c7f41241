//! Runs the statements that write files.

use std::collections::HashMap;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::array::{AsArray as _, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Schema, SchemaRef, UInt64Type};
use datafusion::datasource::file_format::csv::CsvFormat;
use datafusion::datasource::file_format::format_as_file_type;
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::logical_expr::LogicalPlanBuilder;
use datafusion::sql::parser::{CopyToSource, CopyToStatement, Statement};
use pyralog_sql::syntax::SAFETENSORS;
use pyralog_sql::{Bound, ast};
use pyralog_values::{Declared, Type, mixed};

use super::columns::ambiguous_string;
use super::format::ExportFormat;
use super::zarr::StoreSink;
use super::{Encoding, Export, Target, option_map};
use crate::bridge::run_blocking;
use crate::failure::Failure;
use crate::file::Warnings;
use crate::found::Tables;
use crate::insert::write_count;
use crate::session::{Session, Sink, parse};
use crate::tensors::Budget;

/// The destination and the format of rows.
pub(crate) struct TableFiles {
    pub(crate) directory: ListingTableUrl,
    /// The name of the files of an external table, in which `*` stands for a unique part.
    pub(crate) name: String,
    pub(crate) encoding: Encoding,
    /// The options of `DataFusion`'s writer.
    pub(crate) options: HashMap<String, String>,
    pub(crate) partitions: Vec<String>,
}

/// Receives the number of rows that `DataFusion` has written.
struct Count(u64);

impl Sink for Count {
    fn begin(&mut self, _: &SchemaRef) -> Result<(), Failure> {
        Ok(())
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        self.0 += cast(rows.column(0), &DataType::UInt64)?
            .as_primitive::<UInt64Type>()
            .iter()
            .flatten()
            .sum::<u64>();
        Ok(())
    }
}

/// Returns the query whose result a statement writes.
pub(crate) fn copied_query(copy: &CopyToStatement) -> Result<ast::Query, Failure> {
    let name = match &copy.source {
        CopyToSource::Query(query) => return Ok(ast::Query::clone(query)),
        CopyToSource::Relation(name) => name,
    };
    if let Some(Statement::Statement(statement)) = parse("SELECT * FROM t")?.into_iter().next()
        && let ast::Statement::Query(mut query) = *statement
        && let ast::SetExpr::Select(select) = &mut *query.body
        && let ast::TableFactor::Table { name: table, .. } = &mut select.from[0].relation
    {
        table.clone_from(name);
        return Ok(*query);
    }
    unreachable!("the text is a query on a table")
}

impl Session {
    /// Runs `COPY … TO`. If the format cannot keep the types of some mixed values, they all become text.
    pub(crate) async fn copy_to(
        &mut self,
        copy: &CopyToStatement,
        sink: &mut dyn Sink,
    ) -> Result<(), Failure> {
        let query = copied_query(copy)?;
        let written = match self.copy_rows(copy, &query, &[]).await {
            Err(failure) if failure.message() == ambiguous_string().message() => {
                let (rows, _) = self.bind_query(&query, &[]).await?;
                let texts: Vec<_> =
                    rows.columns.iter().map(|it| Some(mixed::as_text(&it.1).into())).collect();
                self.copy_rows(copy, &query, &texts).await
            }
            done => done,
        };
        write_count(sink, written?)
    }

    /// Writes the rows of a query with these types, and returns their number.
    #[boxed(?Send)]
    async fn copy_rows(
        &mut self,
        copy: &CopyToStatement,
        query: &ast::Query,
        types: &[Option<Declared>],
    ) -> Result<u64, Failure> {
        let (mut copy, state) = (copy.clone(), self.context().state());
        let (format, location) =
            (ExportFormat::prepare(&mut copy)?, ListingTableUrl::parse(&copy.target)?);
        if location.get_glob().is_some() {
            return Err(Failure::usage("the target of COPY cannot contain *, ? or ["));
        } else if copy.target.starts_with("~/") {
            return Err(Failure::usage("`~` does not stand for the home directory here")
                .hint("write the full path"));
        }
        let is_directory = format.zarr.is_none()
            && (location.is_collection() || location.file_extension().is_none());
        let target = match copy.partitioned_by[..] {
            [] if !is_directory => Target::File,
            [_, ..] if !format.overwrites => Target::Partitions,
            _ => Target::Directory,
        };
        let has_tensors = format.zarr.is_some() || format.extension == SAFETENSORS;
        if has_tensors && target != Target::File {
            return Err(Failure::usage(
                "COPY writes Safetensors to one file and Zarr to one store, without PARTITIONED BY",
            ));
        }
        let (rows, tables) = self.bind_query(query, types).await?;
        let (name, options) = (copy.stored_as.unwrap_or_default(), option_map(&copy.options)?);
        let mut own = options.clone();
        own.retain(|key, _| key.starts_with("format."));
        let writer = state
            .get_file_format_factory(&name)
            .expect("the format is built in")
            .create(&state, &own)?;
        let encoding = match writer.downcast_ref::<CsvFormat>() {
            Some(csv) => Encoding::Csv(Box::new(csv.options().clone())),
            None if name == "JSON" => Encoding::Json,
            None => Encoding::Columnar(writer, None),
        };
        let (export, directory) = Export::new(format, target, &location, &state)?;
        let written = if has_tensors {
            Box::pin(self.write_tensors(&export, &rows, &tables)).await
        } else {
            let files = TableFiles {
                directory,
                name: String::new(),
                encoding,
                options,
                partitions: copy.partitioned_by,
            };
            Box::pin(self.write_files(rows, &tables, files)).await
        };
        Box::pin(export.finish(written.is_ok(), self)).await?;
        written
    }

    /// Adds files to the directory of an external table.
    pub(crate) async fn add_files(
        &mut self,
        rows: Bound,
        tables: &Tables,
        files: TableFiles,
        sink: &mut dyn Sink,
    ) -> Result<(), Failure> {
        let target = Target::Table(files.name.clone());
        let (export, directory) = Export::new(
            ExportFormat::default(),
            target,
            &files.directory,
            &self.context().state(),
        )?;
        let written =
            Box::pin(self.write_files(rows, tables, TableFiles { directory, ..files })).await;
        Box::pin(export.finish(written.is_ok(), self)).await?;
        write_count(sink, written?)
    }

    /// Writes rows to a staging directory, and returns their number.
    async fn write_files(
        &mut self,
        rows: Bound,
        tables: &Tables,
        mut files: TableFiles,
    ) -> Result<u64, Failure> {
        let warnings =
            self.context().state().config().get_extension::<Warnings>().as_deref().cloned();
        // The warnings are about `COPY … FROM`, whereas an external table reads its own nulls.
        let warnings = warnings.filter(|_| files.name.is_empty()).unwrap_or_default();
        let (plan, keys) = files.encoding.plan(
            rows,
            &files.partitions,
            &mut files.options,
            (self.environment(), warnings),
        )?;
        let format = match &files.encoding {
            Encoding::Columnar(format, _) => format.get_ext(),
            _ => "csv".to_owned(),
        };
        let format = format_as_file_type(
            self.context()
                .state()
                .get_file_format_factory(&format)
                .expect("the format is built in"),
        );
        let plan = LogicalPlanBuilder::copy_to(
            plan,
            files.directory.get_url().to_string(),
            format,
            files.options,
            keys,
        )?;
        let (schema, mut count) =
            (Schema::new(vec![Type::Decimal(20, 0).field("count")]), Count(0));
        self.execute_plan(plan.build()?, Arc::new(schema), tables, &mut count).await?;
        Ok(count.0)
    }

    /// Stages a Safetensors file or a Zarr store, and returns the number of tensors.
    async fn write_tensors(
        &mut self,
        export: &Export,
        rows: &Bound,
        tables: &Tables,
    ) -> Result<u64, Failure> {
        let Some(writer) = &export.format.zarr else {
            return export.stage_safetensors(self, rows, tables).await;
        };
        // The target is checked again when the store is published.
        match &export.local {
            Some(local) => run_blocking(|| local.check_store())?,
            None => export.check_vacant(None).await?,
        }
        let mut store = StoreSink::new(export, writer.clone(), Budget::of(self));
        self.execute(rows, tables, &mut store).await?;
        Ok(store.finish()? as u64)
    }
}
