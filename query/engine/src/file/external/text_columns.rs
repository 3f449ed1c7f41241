//! Infers the columns of a table of CSV or JSON files. As in earlier releases, CSV has dates and timestamps, and the fields of each JSON
//! record count in the order of their names.

use std::sync::Arc;

use datafusion::arrow::array::AsArray as _;
use datafusion::arrow::datatypes::FieldRef;
use datafusion::catalog::Session;
use datafusion::common::runtime::SpawnedTask;
use datafusion::common::{Result, plan_err};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::text_scan::{FieldReader, read_options};
use super::time_forms::TimeForms;
use crate::error::external;
use crate::file::layout::Layout;
use crate::file::location::FileLocation;
use crate::file::spelling::Spelling;
use crate::file::{FileScanTask, Files};
use crate::json::{Kind, Layouts};
use crate::limits::COLUMNS_MAX;
use crate::records::ScanTask as _;
use crate::schema::RecordSchema;

/// Returns the columns of the files, and adds the doubts about them to `warnings`.
pub(super) async fn infer(
    files: &[FileLocation],
    layout: &Layout,
    state: &dyn Session,
    warnings: &mut Vec<String>,
) -> Result<Vec<FieldRef>> {
    let options = read_options(layout, state);
    let of_file = |file: FileLocation| {
        let file = Files { name: String::new(), locations: vec![file], options: options.clone() };
        let is_json = layout.csv.is_none();
        async move {
            if is_json {
                SpawnedTask::spawn(sorted_schema(file)).await.map_err(external)?
            } else {
                file.infer_schema(1, u64::MAX).await
            }
        }
    };
    let mut schemas =
        stream::iter(files.to_vec()).map(of_file).buffered(state.config().target_partitions());
    let mut all = RecordSchema::default();
    while let Some(schema) = schemas.try_next().await? {
        all.widen(schema);
    }
    if all.has_other_values && !layout.is_declared {
        return plan_err!(
            "the files have more than {COLUMNS_MAX} columns\ndeclare those that you need"
        );
    }
    let mut kinds = all.fields.types(&|_| false).named;
    for (name, kind) in &mut kinds {
        warnings.extend(options.spelling(name).and_then(|it| resolve_doubt(name, kind, it)));
    }
    let mut columns: Vec<_> = kinds.iter().map(|(name, kind)| kind.field(name)).collect();
    if layout.csv.is_none() {
        return Ok(columns);
    }
    let layout = Layout { columns: columns.clone().into(), ..layout.clone() };
    let times = columns.iter_mut().zip(&kinds).filter(|it| it.1.1 == Kind::Time);
    find_times(times.map(|it| it.0).collect(), files, &layout, state).await?;
    Ok(columns)
}

/// Returns the warning for a column of CSV. One with formatted numbers becomes text, because comparisons would skip them in a mixed column.
fn resolve_doubt(name: &str, kind: &mut Kind, spelling: Spelling) -> Option<String> {
    let warning = match kind {
        Kind::Mixed if spelling.has_unconverted => {
            *kind = Kind::Text;
            "is text, because it has formatted numbers; query the path of the files to convert them"
                .to_owned()
        }
        Kind::Float if let Some(warning) = spelling.version_warning() => {
            *kind = Kind::Numeric;
            warning
        }
        _ => spelling.warning?,
    };
    Some(format!("column `{name}` {warning}"))
}

/// Infers the schema of JSON files, as if each record had its fields sorted by name.
async fn sorted_schema(files: Files) -> Result<RecordSchema> {
    let (mut all, mut sorted) = <(RecordSchema, RecordSchema)>::default();
    let (mut layouts, mut size) = (Layouts::default(), 0);
    let mut batches =
        FileScanTask { files: files.locations, options: files.options, bytes: None }.start();
    while let Some(batch) = batches.try_next().await? {
        batch.each(|record| {
            all.observe(record, &mut layouts);
            if std::mem::replace(&mut size, all.fields.size()) != size {
                let mut one = RecordSchema::default();
                one.observe(record, &mut Layouts::default());
                one.fields.sort();
                sorted.widen(one);
            }
            true
        });
    }
    sorted.widen(all);
    Ok(sorted)
}

/// Changes the type of each column whose cells are all dates or timestamps.
async fn find_times(
    columns: Vec<&mut FieldRef>,
    files: &[FileLocation],
    layout: &Layout,
    state: &dyn Session,
) -> Result<()> {
    let fields = columns.iter().map(|it| (it.name().as_str(), Kind::Text)).collect();
    let mut batches =
        FieldReader::new(layout, fields, state).read(files.to_vec(), state.task_ctx())?;
    let mut all = vec![TimeForms::default(); columns.len()];
    while all.iter().any(|it| !it.has_other_text)
        && let Some(batch) = batches.try_next().await?
    {
        for (forms, cells) in all.iter_mut().zip(batch.columns()) {
            cells.as_string_view().iter().flatten().for_each(|it| forms.add(it));
        }
    }
    for (column, forms) in columns.into_iter().zip(all) {
        if let Some(sql_type) = forms.sql_type() {
            *column = Arc::new(sql_type.field(column.name()));
        }
    }
    Ok(())
}
