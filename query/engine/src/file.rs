//! Text files as tables: JSON, delimited text and plain lines, on a local disk or in an object store.
//!
//! Each row of a file becomes a record with a JSON value, so files and logs share schema inference and scans.

mod cells;
mod columnar;
mod computed;
mod dialect;
mod external;
pub(crate) mod intervals;
mod layout;
pub(crate) mod location;
mod notation;
mod options;
mod reference;
mod rows;
mod safetensors;
mod spelling;
mod splitter;
mod statistics;
mod text;
mod totals;
mod values;
pub(crate) mod zarr;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::common::{Result, plan_err};
use datafusion::datasource::TableProvider;
use datafusion::execution::SessionState;
use datafusion::execution::runtime_env::RuntimeEnv;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};

use crate::bounds::ScanBounds;
use crate::bridge::blocking;
use crate::inference::{Progress, infer};
use crate::limits::TEXT_ROW_BYTES;
use crate::records::{Batch, ScanTask};
use crate::schema::{RecordSchema, Source, TableColumn};
use crate::table::RecordSource;
pub use cells::{is_json_number, starts_like_code};
pub(crate) use computed::{computed, map_texts};
pub(crate) use external::{check_files, is_arrow};
use location::{FileLocation, is_pattern};
pub use options::Warnings;
use options::{Needs, ReadOptions};
use pyralog_sql::ast::ObjectName;
use pyralog_sql::syntax::{SAFETENSORS, dotted, zarr_store};
pub use reference::{FileReference, ReferencedFiles, check_file_root};
pub use splitter::{CellSplitter, CsvRules};
pub(crate) use statistics::RemoveUnreliableFacts;
pub use statistics::without_float_statistics;
use text::TextFile;
pub use text::{decoded, decompressed};

/// The files that form one table.
#[derive(Clone, Debug)]
pub(crate) struct Files {
    name: String,
    locations: Vec<FileLocation>,
    options: ReadOptions,
}

/// The extensions of the formats that `DataFusion` reads.
const BINARY: [&str; 7] = ["parquet", "parq", "pq", "arrow", "feather", "ipc", "arrows"];

/// The extensions of text files.
const TEXT: [&str; 9] = ["csv", "tsv", "tab", "txt", "json", "ndjson", "jsonl", "gz", "zst"];

/// Returns the last extension of a file name in lower case.
pub(crate) fn extension(name: &str) -> String {
    let extension = Path::new(name).extension().unwrap_or_default();
    extension.to_string_lossy().to_ascii_lowercase()
}

/// Returns the extension that names the format of a file, which precedes `.gz` or `.zst`.
#[must_use]
pub fn format_extension(name: &str) -> String {
    match extension(name) {
        last if last == "gz" || last == "zst" => extension(&name[..name.len() - last.len() - 1]),
        last => last,
    }
}

/// Returns whether a table name refers to files. Log names can contain dots, but no slashes.
pub(crate) fn is_file(table: &ObjectName) -> bool {
    let name = &*dotted(table);
    // `access.log` is a likely name for a log too, so it means a file only in single quotes.
    let is_quoted =
        || table.0.iter().filter_map(|it| it.as_ident()).any(|it| it.quote_style == Some('\''));
    let is_text = TEXT.contains(&&*extension(name)) || name.contains(".log") && is_quoted();
    name.contains('/')
        || (extension(name) == SAFETENSORS || zarr_store(name).is_some()) && is_quoted()
        || BINARY.contains(&&*extension(name))
        || is_text && (name.contains('*') || Path::new(name).exists())
}

/// Returns whether the name of a file ends with a format of tables.
fn is_table(file: &FileLocation) -> bool {
    let extension = format_extension(&file.to_string());
    extension != "txt" && (TEXT.contains(&&*extension) || BINARY.contains(&&*extension))
}

/// Fails if a file that the table `name` would omit is likely to have rows.
async fn check_omitted(name: &str, omitted: &[FileLocation]) -> Result<()> {
    for file in omitted {
        let path = file.to_string();
        let file_name = path.rsplit('/').next().unwrap_or_default();
        // Numbered files, such as `part-0` and `app.json.1`, are data too.
        let is_data = is_table(file)
            || matches!(&*format_extension(file_name), "avro" | "orc")
            || file_name.contains(char::is_numeric);
        if is_data && !file_name.starts_with(['_', '.']) && file.size().await? != Some(0) {
            return plan_err!(
                "{name} has files of several formats, such as {path}\nselect the files with a pattern, such as *.parquet or *.json*"
            );
        }
    }
    Ok(())
}

impl Files {
    /// Finds the files that a path, URL, directory or pattern refers to, sorted by name.
    ///
    /// # Errors
    /// Fails if there is no such file, or if the directory cannot be listed or has files that are not tables.
    pub(crate) async fn find(name: &str, runtime: &RuntimeEnv, warnings: Warnings) -> Result<Self> {
        let mut locations = location::find(name, runtime, &warnings).await?;
        // A directory of tables can also contain other files, such as a README.
        if !is_pattern(name) && locations.iter().any(is_table) {
            let has_binary =
                locations.iter().any(|it| BINARY.contains(&&*extension(&it.to_string())));
            let may_be_parquet =
                |it: &FileLocation| has_binary && extension(&it.to_string()).is_empty();
            let others = locations.extract_if(.., |it| !is_table(it) && !may_be_parquet(it));
            let others: Vec<_> = others.collect();
            check_omitted(name, &others).await?;
        }
        let first = locations.first().map_or_default(ToString::to_string);
        if extension(&first) == "parquet" && !is_pattern(name) {
            location::refuse_delta_table(name, runtime).await?;
        }
        let directory = first.rsplit('/').nth(1).filter(|it| !name.contains(it));
        if let Some((column, _)) = directory.and_then(|it| it.split_once('=')) {
            let warning = format!(
                "{name}: directory names such as `{column}=…` are not columns; CREATE EXTERNAL TABLE reads them"
            );
            warnings.change(|all| all.extend([warning]));
        }
        Ok(Self {
            name: name.to_owned(),
            locations,
            options: ReadOptions { warnings, ..ReadOptions::default() },
        })
    }

    /// Returns the table if the files are in a binary format.
    ///
    /// # Errors
    /// Fails if the schema of the files cannot be read.
    pub(crate) async fn binary_table(
        &self,
        state: &SessionState,
    ) -> Result<Option<Arc<dyn TableProvider>>> {
        if extension(&self.name) == SAFETENSORS {
            let pool = Arc::clone(&state.runtime_env().memory_pool);
            return safetensors::table(&self.name, &self.locations, pool).await.map(Some);
        }
        columnar::table(&self.name, &self.locations, state).await
    }

    /// Infers the schema with up to `streams` tasks, each of which reads at most `records_max` records.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub(crate) async fn infer_schema(
        &self,
        streams: usize,
        records_max: u64,
    ) -> Result<RecordSchema> {
        // The limit counts records, so it requires that no row is skipped.
        let needs = if records_max == u64::MAX { Needs::Types } else { Needs::TypesOfRows };
        let (files, bounds) = (self.reading(needs), ScanBounds::default());
        let tasks = files.tasks(&bounds, streams).await?;
        let mut schema = infer(tasks, records_max, Progress::default()).await?;
        // The findings only grow, and the columns have few of them.
        while self.options.layout.is_none() && self.options.revise_formats(&schema) {
            let tasks = files.tasks(&bounds, streams).await?;
            schema = infer(tasks, records_max, Progress::default()).await?;
        }
        // A table decides this after it has combined the schemas of its files.
        if self.options.layout.is_none() {
            schema.fields.keep_places(|name| self.options.version_warning(name).is_some());
        }
        // A header without rows yields no record.
        if schema == RecordSchema::default() {
            let (location, options) = (self.locations[0].clone(), self.options.clone());
            for name in
                blocking(move || TextFile::open(&location, &options).map(|it| it.header_names()))
                    .await?
            {
                schema.fields.add_null_field(&name);
            }
        }
        Ok(schema)
    }

    fn reading(&self, needs: Needs) -> Self {
        Self { options: ReadOptions { needs, ..self.options.clone() }, ..self.clone() }
    }
}

#[async_trait]
impl RecordSource for Files {
    fn name(&self) -> &str {
        &self.name
    }

    fn projected(&self, columns: &[TableColumn]) -> Option<Arc<dyn RecordSource>> {
        let names = columns.iter().map(|column| match &column.source {
            Source::Field(path, _) => path.first().cloned(),
            _ => None,
        });
        Some(Arc::new(self.reading(Needs::Columns(Arc::new(names.collect::<Option<_>>()?)))))
    }

    async fn tasks(&self, _: &ScanBounds, streams: usize) -> Result<Vec<Arc<dyn ScanTask>>> {
        let share = self.locations.len().div_ceil(streams.max(1)).max(1);
        let mut tasks = Vec::<Arc<dyn ScanTask>>::new();
        for files in self.locations.chunks(share) {
            let (files, options) = (files.to_vec(), self.options.clone());
            let measured = files.clone();
            let bytes =
                blocking(move || Ok(measured.iter().map(FileLocation::local_size).sum())).await?;
            tasks.push(Arc::new(FileScanTask { files, options, bytes }));
        }
        Ok(tasks)
    }
}

/// A scan that reads its files in order.
#[derive(Debug)]
struct FileScanTask {
    files: Vec<FileLocation>,
    options: ReadOptions,
    /// The size of all files, if it is known.
    bytes: Option<u64>,
}

impl fmt::Display for FileScanTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.files.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
    }
}

impl ScanTask for FileScanTask {
    fn estimated_rows(&self) -> Option<u64> {
        Some(self.bytes?.div_ceil(TEXT_ROW_BYTES))
    }

    fn start(&self) -> BoxStream<'static, Result<Batch>> {
        let options = self.options.clone();
        let open = move |location| {
            let options = options.clone();
            blocking(move || TextFile::open(&location, &options))
        };
        let batches = |file| {
            stream::try_unfold(file, |mut file: TextFile| {
                blocking(move || Ok(file.next()?.map(|lines| (Batch::Lines(lines), file))))
            })
        };
        stream::iter(self.files.clone()).then(open).map_ok(batches).try_flatten().err_into().boxed()
    }
}
