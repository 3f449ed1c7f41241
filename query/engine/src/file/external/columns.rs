//! Determines the columns of a new external table, and compares the declared ones with those of its files.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::catalog::Session;
use datafusion::common::{Result, plan_err};
use datafusion::datasource::listing::ListingTable;
use datafusion::logical_expr::CreateExternalTable;
use object_store::{ObjectMeta, ObjectStore};
use pyralog_values::time::is_timestamp;
use pyralog_values::{Declared, Type};

use super::text_columns::infer;
use super::{file_schema, list};
use crate::file::columnar::{schema_of, stored_type};
use crate::file::is_json_number;
use crate::file::layout::Layout;
use crate::file::location::FileLocation;

/// The keys of the field metadata that hold the modifier of a declared type, and the SQL text of a default.
pub(super) const MODIFIER: &str = "pyralog.modifier";
pub(super) const DEFAULT: &str = "pyralog.default";

/// Returns the type of a column of a table.
pub(super) fn declared(column: &Field) -> Declared {
    let modifier = column.metadata().get(MODIFIER).and_then(|it| serde_json::from_str(it).ok());
    Declared { sql_type: Type::of_field(column), modifier: modifier.unwrap_or_default() }
}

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
        layout: Option<&Layout>,
        state: &dyn Session,
    ) -> Result<Self> {
        let (options, (store, objects)) = (table.options(), all_objects(table, state).await?);
        let files: Vec<_> = objects.iter().map(|it| FileLocation::listed(&store, it)).collect();
        let partitions = options.table_partition_cols.iter();
        let partitions = partitions.map(|(name, _)| {
            named(command.schema.fields(), name)
                .cloned()
                .unwrap_or_else(|| Arc::new(Type::Text.field(name)))
        });
        let stored = file_schema(table).fields.to_vec();
        let mut all = Self { stored, partitions: partitions.collect(), warnings: Vec::new() };
        all.warnings.extend(moved_partition(command));
        if command.schema.fields().is_empty() {
            all.classify_partitions(&files);
            if let Some(layout) = layout {
                all.stored = infer(&files, layout, state, &mut all.warnings).await?;
                if all.stored.is_empty() {
                    return plan_err!(
                        "there are no files with columns at {}\ndeclare the columns, or select the files with a pattern such as 'events/*.jsonl'",
                        table.table_paths()[0].prefix()
                    );
                }
            } else if !objects.is_empty() {
                all.stored =
                    schema_of(&*options.format, &store, &objects, state).await?.fields.to_vec();
            }
            // Polars also writes the partition columns into the files.
            all.stored.retain(|it| named(&all.partitions, it.name()).is_none());
            // A column that one file requires may be missing from another.
            all.stored.iter_mut().for_each(|it| Arc::make_mut(it).set_nullable(true));
        } else if !files.is_empty() {
            all.find_undeclared_partitions(&files);
            // The scan reports a file that cannot be read.
            let found = match (&*options.format.get_ext(), layout) {
                ("json", Some(layout)) => infer(&files, layout, state, &mut Vec::new()).await.ok(),
                ("parquet", _) => parquet_columns(table, state).await.ok(),
                ("arrow", _) => {
                    // The reader of Arrow files does not cast, and matches the columns by position.
                    let own = options.format.infer_schema(state, &store, &objects[..1]).await;
                    for (column, own) in
                        all.stored.iter_mut().zip(own.iter().flat_map(|it| it.fields()))
                    {
                        if Type::of_field(column) == stored_type(own) {
                            Arc::make_mut(column).set_data_type(own.data_type().clone());
                        }
                    }
                    None
                }
                _ => None,
            };
            let found = found.unwrap_or_default();
            all.stored = respelled(&all.stored, &found, true)?;
            unmatched(&all.stored, &found, "", &mut all.warnings);
        }
        Ok(all)
    }

    /// Gives types to the partition columns that have numbers or times, so that 10 follows 9, and a day equals its midnight.
    fn classify_partitions(&mut self, files: &[FileLocation]) {
        for column in &mut self.partitions {
            let values: Vec<_> =
                files.iter().filter_map(|it| partition_value(it, column.name())).collect();
            if values.iter().any(|it| is_json_number(it) || it.parse::<u64>().is_ok()) {
                *column = Arc::new(Type::Mixed.field(column.name()));
            } else if values.iter().any(|it| is_timestamp(it.as_bytes())) {
                *column = Arc::new(Type::TimestampText.field(column.name()));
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

/// Gives declared fields the letter case that they have in the files, in which they would otherwise be missing.
fn respelled(declared: &[FieldRef], found: &[FieldRef], is_column: bool) -> Result<Vec<FieldRef>> {
    let respell = |field: &FieldRef| {
        let is_alike = |it: &&FieldRef| match named(found, field.name()) {
            Some(exact) => it.name() == exact.name(),
            None => {
                it.name().eq_ignore_ascii_case(field.name()) && named(declared, it.name()).is_none()
            }
        };
        match found.iter().filter(is_alike).collect::<Vec<_>>()[..] {
            [] => Ok(Arc::clone(field)),
            [own] => {
                let mut respelled = Field::clone(field).with_name(own.name());
                respelled.set_data_type(respelled_type(field.data_type(), own.data_type())?);
                if respelled.data_type() != field.data_type() {
                    let own = renamed(&Type::of_field(field), respelled.data_type());
                    // Nested fields have no metadata.
                    respelled = if is_column { own.tag(respelled) } else { respelled };
                }
                Ok(Arc::new(respelled))
            }
            [a, b, ..] => {
                let [a, b] = [a.name(), b.name()];
                plan_err!("the files have both `{a}` and `{b}`\ndeclare both, in double quotes")
            }
        }
    };
    declared.iter().map(respell).collect()
}

fn respelled_type(declared: &DataType, found: &DataType) -> Result<DataType> {
    Ok(match (declared, found) {
        (DataType::Struct(fields), DataType::Struct(own)) => {
            DataType::Struct(respelled(fields, own, false)?.into())
        }
        (DataType::List(item), DataType::List(own)) => {
            DataType::List(with_type(item, respelled_type(item.data_type(), own.data_type())?))
        }
        _ => declared.clone(),
    })
}

/// Gives the records in a type the names of their Arrow fields.
fn renamed(own: &Type, names: &DataType) -> Type {
    match (own, names) {
        (Type::Array(element), DataType::List(item)) => renamed(element, item.data_type()).array(),
        (Type::Record(parts), DataType::Struct(fields)) => Type::Record(
            parts
                .iter()
                .zip(fields)
                .map(|(it, to)| (to.name().clone(), renamed(&it.1, to.data_type())))
                .collect(),
        ),
        _ => own.clone(),
    }
}

/// Returns the type of the innermost items of a list, or any other type itself.
fn element(own: &DataType) -> &DataType {
    if let DataType::List(item) = own { element(item.data_type()) } else { own }
}

fn with_element(own: &DataType, new: DataType) -> DataType {
    if let DataType::List(item) = own {
        DataType::List(with_type(item, with_element(item.data_type(), new)))
    } else {
        new
    }
}

/// Warns of the declared columns and fields that the files lack, or also have in another letter case. `parent` is their path.
fn unmatched(declared: &[FieldRef], found: &[FieldRef], parent: &str, warnings: &mut Vec<String>) {
    for field in declared.iter().filter(|_| !found.is_empty()) {
        let is_alike = |it: &&FieldRef| {
            named(declared, it.name()).is_none() && it.name().eq_ignore_ascii_case(field.name())
        };
        warnings.extend(found.iter().filter(is_alike).map(|it| {
            format!("the files also have `{parent}{}`, which is another column: declare it in double quotes", it.name())
        }));
        let path = format!("{parent}{}", field.name());
        match (
            element(field.data_type()),
            named(found, field.name()).map(|it| element(it.data_type())),
        ) {
            (_, None) => {
                warnings
                    .push(format!("no file had the column `{path}` when its table was created"));
            }
            (DataType::Struct(fields), Some(DataType::Struct(own))) => {
                unmatched(fields, own, &format!("{path}."), warnings);
            }
            _ => {}
        }
    }
}

/// Returns the value in a directory such as `month=01` above a file.
fn partition_value(file: &FileLocation, column: &str) -> Option<String> {
    let path = file.to_string();
    path.split('/').find_map(|it| it.strip_prefix(column)?.strip_prefix('=')).map(str::to_owned)
}

/// Returns the columns of a table's Parquet files. Of those with one name, it has the first, with the fields of all structs.
async fn parquet_columns(table: &ListingTable, state: &dyn Session) -> Result<Vec<FieldRef>> {
    let ((store, objects), mut columns) =
        (all_objects(table, state).await?, Vec::<FieldRef>::new());
    for file in objects.chunks(1) {
        add_fields(
            &mut columns,
            table.options().format.infer_schema(state, &store, file).await?.fields(),
        );
    }
    Ok(columns)
}

fn add_fields(all: &mut Vec<FieldRef>, fields: &[FieldRef]) {
    for field in fields {
        let Some(known) = all.iter_mut().find(|it| it.name() == field.name()) else {
            all.push(Arc::clone(field));
            continue;
        };
        if let (DataType::Struct(parts), DataType::Struct(more)) =
            (element(known.data_type()), element(field.data_type()))
        {
            let mut parts = parts.to_vec();
            add_fields(&mut parts, more);
            *known =
                with_type(known, with_element(known.data_type(), DataType::Struct(parts.into())));
        }
    }
}

/// Returns the files of a table, which are all in one store.
async fn all_objects(
    table: &ListingTable,
    state: &dyn Session,
) -> Result<(Arc<dyn ObjectStore>, Vec<ObjectMeta>)> {
    let mut objects = Vec::new();
    for url in table.table_paths() {
        objects.extend(list(url, &table.options().file_extension, state).await?);
    }
    Ok((state.runtime_env().object_store(&table.table_paths()[0])?, objects))
}
