//! Infers the columns of a table of CSV or JSON files. As in earlier releases, CSV has dates and timestamps, and the fields of each JSON
//! file are sorted by name.

use std::sync::Arc;

use chrono::Utc;
use datafusion::arrow::array::AsArray as _;
use datafusion::arrow::compute::kernels::cast_utils::string_to_datetime;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use datafusion::catalog::Session;
use datafusion::common::{Result, plan_err};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::text_scan::{FieldReader, read_options};
use super::text_values::DATE_BYTES;
use crate::file::Files;
use crate::file::layout::Layout;
use crate::file::location::FileLocation;
use crate::json::Kind;
use crate::limits::COLUMNS_MAX;
use crate::schema::RecordSchema;
use crate::time_text::starts_with_date;

/// The forms of the cells of a column.
#[derive(Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "a column can have any of the forms")]
struct TimeForms {
    has_dates: bool,
    has_local_times: bool,
    has_offsets: bool,
    has_nanoseconds: bool,
    has_other_text: bool,
}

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
        async move { file.infer_schema(1, u64::MAX).await }
    };
    let mut schemas =
        stream::iter(files.to_vec()).map(of_file).buffered(state.config().target_partitions());
    let mut all = RecordSchema::default();
    while let Some(mut schema) = schemas.try_next().await? {
        if layout.csv.is_none() {
            schema.fields.sort();
        }
        all.widen(schema);
    }
    if all.has_other_values && !layout.is_declared {
        return plan_err!(
            "the files have more than {COLUMNS_MAX} columns\ndeclare those that you need"
        );
    }
    let kinds = all.fields.types(&|_| false).named;
    let mut columns: Vec<_> = kinds.iter().map(|(name, kind)| kind.field(name)).collect();
    if layout.csv.is_none() {
        return Ok(columns);
    }
    for (name, _) in kinds.iter().filter(|it| it.1 == Kind::Float) {
        if options.spelling(name).is_some_and(|it| it.is_doubtful) {
            warnings.push(format!(
                "`{name}` has cells such as 1.10, which are read as numbers; if they are versions or codes, declare the column as TEXT"
            ));
        }
    }
    let layout = Layout { columns: columns.clone().into(), ..layout.clone() };
    let times = columns.iter_mut().zip(&kinds).filter(|it| it.1.1 == Kind::Time);
    find_times(times.map(|it| it.0).collect(), files, &layout, state).await?;
    Ok(columns)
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
        if let Some(data_type) = forms.data_type() {
            *column = Arc::new(Field::new(column.name(), data_type, true));
        }
    }
    Ok(())
}

impl TimeForms {
    fn add(&mut self, cell: &str) {
        let is_valid = starts_with_date(cell.as_bytes()) && string_to_datetime(&Utc, cell).is_ok();
        match cell.as_bytes().get(DATE_BYTES..).filter(|_| is_valid) {
            Some([]) => self.has_dates = true,
            Some([_, _, _, b':', _, _, b':', _, _, rest @ ..]) => {
                let fraction =
                    rest.iter().take_while(|it| **it == b'.' || it.is_ascii_digit()).count();
                self.has_nanoseconds |= fraction > ".000000".len();
                self.has_offsets |= fraction < rest.len();
                self.has_local_times |= fraction == rest.len();
            }
            _ => self.has_other_text = true,
        }
    }

    fn data_type(&self) -> Option<DataType> {
        let unit = if self.has_nanoseconds { TimeUnit::Nanosecond } else { TimeUnit::Microsecond };
        match self {
            Self { has_other_text: true, .. } => None,
            Self { has_offsets: true, .. } => {
                Some(DataType::Timestamp(unit, Some("+00:00".into())))
            }
            Self { has_local_times: true, .. } => Some(DataType::Timestamp(unit, None)),
            Self { has_dates, .. } => has_dates.then_some(DataType::Date32),
        }
    }
}
