//! Corrects the columns that `DataFusion` gives a new external table, by comparing them with those that a query on its files has.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Fields, TimeUnit};
use datafusion::catalog::Session;
use datafusion::common::Result;
use datafusion::datasource::listing::ListingTable;
use datafusion::logical_expr::CreateExternalTable;

use super::{file_schema, is_text, list, null_regex};
use crate::file::location::FileLocation;
use crate::file::options::ReadOptions;
use crate::file::{Files, is_json_number};
use crate::mixed::TextClass;

/// The columns of a table.
pub(super) struct Columns {
    /// The columns in the files.
    pub(super) stored: Vec<FieldRef>,
    /// The columns in the names of directories.
    pub(super) partitions: Vec<FieldRef>,
    pub(super) warnings: Vec<String>,
}

impl Columns {
    pub(super) async fn of(
        table: &ListingTable,
        command: &CreateExternalTable,
        state: &dyn Session,
    ) -> Result<Self> {
        let (options, files) = (table.options(), all_files(table, state).await?);
        let partitions = options.table_partition_cols.iter();
        let partitions = partitions.map(|(name, it)| Arc::new(Field::new(name, it.clone(), true)));
        let stored = file_schema(table).fields.to_vec();
        let mut all = Self { stored, partitions: partitions.collect(), warnings: Vec::new() };
        all.warnings.extend(moved_partition(command));
        // A reader may fail for lack of the table's options. The columns then stay as they are.
        if command.schema.fields().is_empty() {
            all.number_partitions(&files);
            // A column that one file requires may be missing from another.
            all.stored.iter_mut().for_each(|it| Arc::make_mut(it).set_nullable(true));
            // Our own reader would take a marker of nulls for text.
            if is_text(table) && null_regex(table).is_none() {
                all.infer(files, options.format.get_ext() == "csv", state).await.ok();
            }
        } else if !files.is_empty() {
            all.find_undeclared_partitions(&files);
            let found = match &*options.format.get_ext() {
                "json" => own_columns(&files, ReadOptions::default(), state).await.ok(),
                "parquet" => parquet_columns(table, state).await.ok(),
                _ => None,
            };
            let found = found.unwrap_or_default();
            all.stored = respelled(&all.stored, &found, &mut all.warnings);
            let unknown = all
                .stored
                .iter()
                .filter(|it| !found.is_empty() && named(&found, it.name()).is_none());
            all.warnings.extend(unknown.map(|it| {
                format!("no file had the column `{}` when its table was created", it.name())
            }));
            let has_numbers = |it: &&FieldRef| {
                named(&found, it.name()).is_some_and(|it| it.data_type().is_numeric())
            };
            let times =
                all.stored.iter().filter(|it| it.data_type().is_temporal()).filter(has_numbers);
            all.warnings.extend(times.map(|it| {
                format!("`{}` has numbers, which count the units of its type since 1970: declare it as BIGINT, and convert it with to_timestamp or to_timestamp_millis", it.name())
            }));
        }
        Ok(all)
    }

    /// Makes the partition columns that have numbers mixed, so that 10 follows 9.
    fn number_partitions(&mut self, files: &[FileLocation]) {
        let is_number = |it: String| is_json_number(&it) || it.parse::<u64>().is_ok();
        for column in &mut self.partitions {
            if files.iter().filter_map(|it| partition_value(it, column.name())).any(is_number) {
                let text = Field::new(column.name(), DataType::Utf8View, true);
                *column = Arc::new(TextClass::Mixed.mark(text));
            }
        }
    }

    fn find_undeclared_partitions(&mut self, files: &[FileLocation]) {
        let names = self.stored.iter().map(|it| it.name());
        let names = names.filter(|name| partition_value(&files[0], name).is_some());
        self.warnings.extend(names.map(|name| {
            format!("`{name}` is read from the files; to read it from the directories `{name}=…`, add PARTITIONED BY ({name})")
        }));
    }

    /// Takes over the exact numbers and the classes of text that our own reader infers.
    async fn infer(
        &mut self,
        files: Vec<FileLocation>,
        is_csv: bool,
        state: &dyn Session,
    ) -> Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        let options = ReadOptions::default();
        let own = own_columns(&files, options.clone(), state).await?;
        for (at, column) in self.stored.iter_mut().enumerate() {
            // The readers name the columns of a file without a header differently.
            let unnamed =
                own.get(at).filter(|_| is_csv && *column.name() == format!("column_{}", at + 1));
            if let Some(own) = named(&own, column.name()).or(unnamed) {
                *column = inferred(column, own);
            }
        }
        let numbers = self.stored.iter().filter(|it| is_csv && it.data_type().is_floating());
        for name in numbers.map(|it| it.name()) {
            if options.spelling(name).is_some_and(|it| it.is_doubtful) {
                self.warnings.push(format!(
                    "`{name}` has cells such as 1.10, which are read as numbers; if they are versions or codes, declare the column as TEXT"
                ));
            }
        }
        Ok(())
    }
}

/// Returns a warning if the columns are not declared in the table's order, which ends with those of `PARTITIONED BY`.
fn moved_partition(command: &CreateExternalTable) -> Option<String> {
    let (declared, partitions) = (command.schema.fields(), &command.table_partition_cols);
    let last = &declared[declared.len().checked_sub(partitions.len())?..];
    last.iter().map(|it| it.name()).ne(partitions).then(|| {
        format!(
            "the columns of SELECT * and INSERT end with `{}`; declare the partition columns last, in that order",
            partitions.join("`, `")
        )
    })
}

fn named<'a>(fields: &'a [FieldRef], name: &str) -> Option<&'a FieldRef> {
    fields.iter().find(|it| it.name() == name)
}

fn with_type(field: &Field, data_type: DataType) -> FieldRef {
    Arc::new(field.clone().with_data_type(data_type))
}

/// Corrects an inferred field. Dates stay dates, as in earlier releases.
fn inferred(field: &FieldRef, own: &FieldRef) -> FieldRef {
    match (field.data_type(), own.data_type()) {
        // Later rows may have more places.
        (DataType::Timestamp(TimeUnit::Second | TimeUnit::Millisecond, zone), _) => {
            with_type(field, DataType::Timestamp(TimeUnit::Microsecond, zone.clone()))
        }
        (DataType::List(item), DataType::List(own)) => {
            with_type(field, DataType::List(inferred(item, own)))
        }
        (DataType::Struct(fields), DataType::Struct(own)) => {
            let correct = |it: &FieldRef| {
                named(own, it.name()).map_or(Arc::clone(it), |own| inferred(it, own))
            };
            with_type(field, DataType::Struct(fields.iter().map(correct).collect()))
        }
        (theirs, ours) if theirs.is_string() && ours.is_string() => {
            Arc::new(Field::clone(field).with_metadata(own.metadata().clone()))
        }
        (theirs, ours)
            if (theirs.is_numeric() || theirs.is_null())
                && (ours.is_numeric() || ours.is_string()) =>
        {
            Arc::new(Field::clone(own).with_name(field.name()))
        }
        _ => Arc::clone(field),
    }
}

/// Gives declared fields the letter case that they have in the files, in which they would otherwise be missing.
fn respelled(
    declared: &[FieldRef],
    found: &[FieldRef],
    warnings: &mut Vec<String>,
) -> Vec<FieldRef> {
    let respell = |field: &FieldRef| {
        let is_alike = |it: &&FieldRef| {
            it.name() == field.name()
                || it.name().eq_ignore_ascii_case(field.name())
                    && named(declared, it.name()).is_none()
        };
        match found.iter().filter(is_alike).collect::<Vec<_>>()[..] {
            [] => Arc::clone(field),
            [own] => {
                let data_type = respelled_type(field.data_type(), own.data_type(), warnings);
                with_type(&Field::clone(field).with_name(own.name()), data_type)
            }
            [a, b, ..] => {
                let [a, b] = [a.name(), b.name()];
                warnings.push(format!(
                    "the files have both `{a}` and `{b}`: declare both, in double quotes"
                ));
                Arc::clone(field)
            }
        }
    };
    declared.iter().map(respell).collect()
}

fn respelled_type(declared: &DataType, found: &DataType, warnings: &mut Vec<String>) -> DataType {
    match (declared, found) {
        (DataType::Struct(fields), DataType::Struct(own)) => {
            DataType::Struct(Fields::from(respelled(fields, own, warnings)))
        }
        (DataType::List(item), DataType::List(own)) => DataType::List(with_type(
            item,
            respelled_type(item.data_type(), own.data_type(), warnings),
        )),
        _ => declared.clone(),
    }
}

/// Returns the value in a directory such as `month=01` above a file.
fn partition_value(file: &FileLocation, column: &str) -> Option<String> {
    let path = file.to_string();
    path.split('/').find_map(|it| it.strip_prefix(column)?.strip_prefix('=')).map(str::to_owned)
}

/// Returns the columns of a table's Parquet files. Of those with one name, it has the first.
async fn parquet_columns(table: &ListingTable, state: &dyn Session) -> Result<Vec<FieldRef>> {
    let (options, mut columns) = (table.options(), Vec::<FieldRef>::new());
    for url in table.table_paths() {
        let store = state.runtime_env().object_store(url)?;
        for file in list(url, &options.file_extension, state).await? {
            for field in options.format.infer_schema(state, &store, &[file]).await?.fields() {
                columns.extend(named(&columns, field.name()).is_none().then(|| Arc::clone(field)));
            }
        }
    }
    Ok(columns)
}

/// Returns the columns that a query on the paths of text files has.
async fn own_columns(
    files: &[FileLocation],
    options: ReadOptions,
    state: &dyn Session,
) -> Result<Vec<FieldRef>> {
    let files = Files { name: String::new(), locations: files.to_vec(), options };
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
