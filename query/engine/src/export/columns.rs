//! Encodes the rows of an export. Text is encoded here, and `DataFusion` writes its lines as the only column of CSV without quotes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use datafusion::arrow::array::{
    Array as _, ArrayRef, AsArray as _, DurationNanosecondArray, FixedSizeBinaryArray, RecordBatch,
    StringViewArray, StringViewBuilder,
};
use datafusion::arrow::compute::cast_with_options;
use datafusion::arrow::datatypes::{
    DataType, Field, IntervalMonthDayNanoType, Schema, SchemaRef, TimeUnit,
};
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::common::config::CsvOptions;
use datafusion::common::format::DEFAULT_CAST_OPTIONS;
use datafusion::datasource::file_format::FileFormat;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use pyralog_sql::Bound;
use pyralog_values::column::Reader;
use pyralog_values::json::{self, Style};
use pyralog_values::{Category, Datum, Environment, Type, foreign, mixed, text, time};

use super::quoting::Quoting;
use crate::failure::{Failure, Status};
use crate::file::{Warnings, computed};

/// The option that also writes the partition columns into the files.
const KEEP: &str = "execution.keep_partition_by_columns";

const SINGLE_NULL: &str = "a null that is the only cell of its row is written as \"\", which COPY … FROM loads as an empty string; \
                           to keep it, add an option such as (NULL 'NULL')";

/// The end of the name of a column that stands for a partition column.
const KEY_SUFFIX: &str = "__pyralog";

/// The key of a null. `DataFusion` would use 0 or an empty string, and refuses to write the name that readers expect.
const NULL_KEY: &str = "__pyralog_null";
/// The representation of the type UUID of Parquet.
const UUID: DataType = DataType::FixedSizeBinary(16);

/// Appends its position to a column whose name is repeated, as after a join. A reader would see only one of them.
#[must_use]
pub fn with_unique_names(schema: &Schema) -> Schema {
    let mut seen = BTreeSet::new();
    let fields = schema.fields().iter().zip(1..).map(|(field, position)| {
        let mut name = field.name().clone();
        let is_of_other =
            |name: &String| name != field.name() && schema.fields().find(name).is_some();
        while is_of_other(&name) || !seen.insert(name.clone()) {
            name = format!("{name}_{position}");
        }
        Field::clone(field).with_name(name)
    });
    Schema::new_with_metadata(fields.collect::<Vec<_>>(), schema.metadata().clone())
}

/// Returns the final name of a directory that has been written for a key.
pub(super) fn partition_directory(name: &str) -> String {
    match name.split_once(&format!("{KEY_SUFFIX}=")).or_else(|| name.split_once('=')) {
        Some((column, NULL_KEY)) => format!("{column}=__HIVE_DEFAULT_PARTITION__"),
        Some((column, value)) => format!("{column}={}", value.replace('=', "%3D")),
        None => name.to_owned(),
    }
}

/// The way in which rows are stored.
pub(crate) enum Encoding {
    Csv(Box<CsvOptions>),
    Json,
    /// Parquet or Arrow, and the representation that the columns must have.
    Columnar(Arc<dyn FileFormat>, Option<SchemaRef>),
}

/// A column of the result, and the expression that computes it.
type Column = (String, Type, Expr);

impl Encoding {
    /// Returns the plan of the columns that `DataFusion` writes, and the names of those by which it partitions. Adjusts the writer's
    /// `options` to them.
    pub(super) fn plan(
        &self,
        rows: Bound,
        partitions: &[String],
        options: &mut HashMap<String, String>,
        (environment, warnings): (Environment, Warnings),
    ) -> Result<(LogicalPlan, Vec<String>), Failure> {
        let unique = with_unique_names(&rows.schema(&environment));
        let columns = unique.fields().iter().zip(rows.columns).zip(rows.plan.schema().columns());
        let mut columns: Vec<Column> = columns
            .map(|((field, it), column)| (field.name().clone(), it.1, column.into()))
            .collect();
        let (mut keys, mut names, mut omitted) = (Vec::new(), Vec::new(), Vec::new());
        for name in partitions {
            let found = columns
                .iter()
                .find(|it| it.0 == *name)
                .or_else(|| columns.iter().find(|it| it.0.eq_ignore_ascii_case(name)));
            let (name, own, value) = found.cloned().ok_or_else(|| {
                Failure::usage(format!("there is no column `{name}`")).with_sqlstate("42703")
            })?;
            let key = format!("{name}{KEY_SUFFIX}");
            let texts = computed(key.clone(), Type::Text.field(""), move |values| {
                let texts = cell_texts(&values[0], &own, &environment);
                Ok(Arc::new(StringViewArray::from_iter_values(
                    texts.iter().map(|it| it.unwrap_or(NULL_KEY)),
                )))
            });
            keys.push(texts.call(vec![value]).alias(&key));
            names.push(key);
            omitted.push(name);
        }
        if options.insert(KEEP.to_owned(), "false".to_owned()).is_none_or(|it| it != "true") {
            columns.retain(|it| !omitted.contains(&it.0));
        }
        if columns.is_empty() {
            return Err(Failure::usage("the files need a column that is not a partition"));
        }
        let mut as_lines = |line, has_header: bool| {
            options.insert("format.has_header".to_owned(), has_header.to_string());
            options.insert("format.quote_style".to_owned(), "never".to_owned());
            vec![line]
        };
        let values = match self {
            Self::Csv(csv) => as_lines(
                csv_lines(columns, CsvOptions::clone(csv), environment, warnings),
                csv.has_header != Some(false),
            ),
            Self::Json => as_lines(json_lines(columns, environment), false),
            Self::Columnar(format, stored) => {
                let is_parquet = format.get_ext() == "parquet";
                columns
                    .into_iter()
                    .map(|it| exported(it, stored.as_deref(), is_parquet, environment))
                    .collect::<Result<_, _>>()?
            }
        };
        Ok((
            LogicalPlanBuilder::from(rows.plan).project(values.into_iter().chain(keys))?.build()?,
            names,
        ))
    }
}

/// Returns the texts from which a query infers the same values: times are in ISO 8601, booleans are words, and nested values are JSON.
pub(crate) fn cell_texts(
    values: &ArrayRef,
    own: &Type,
    environment: &Environment,
) -> StringViewArray {
    if matches!(own, Type::Text | Type::Varchar(_) | Type::TimestampText) {
        return values.as_string_view().clone();
    }
    let (reader, category) = (Reader::new(own, values), own.category());
    let (mut texts, mut text) = (StringViewBuilder::with_capacity(values.len()), String::new());
    for value in (0..values.len()).map(|row| reader.get(row)) {
        text.clear();
        match category {
            _ if value.is_null() => {}
            Category::DateTime => time::write_iso(own, &value, environment, true, &mut text),
            Category::Array | Category::Boolean | Category::Composite => {
                json::write(own, &value, environment, Style::Export, &mut text);
            }
            _ if matches!(value, Datum::Float(it) if it.is_finite()) => {
                json::write(own, &value, environment, Style::Export, &mut text);
            }
            _ => text::write(own, &value, environment, &mut text),
        }
        texts.append_option(value.non_null().map(|_| &text));
    }
    texts.finish()
}

/// Encodes each row as a JSON object without its null fields. `record` has the names and the types of the columns.
pub(crate) fn json_objects(
    columns: &[ArrayRef],
    record: &pyralog_values::Members,
    environment: &Environment,
) -> StringViewArray {
    let readers: Vec<_> =
        record.iter().zip(columns).map(|(it, values)| Reader::new(&it.1, values)).collect();
    let (record, mut objects, mut text) =
        (Type::Record(record.clone()), StringViewBuilder::new(), String::new());
    for row in 0..columns[0].len() {
        text.clear();
        json::write(
            &record,
            &readers.iter().map(|it| it.get(row)).collect::<Datum<'_>>(),
            environment,
            Style::Export,
            &mut text,
        );
        objects.append_value(&text);
    }
    objects.finish()
}

fn json_lines(columns: Vec<Column>, environment: Environment) -> Expr {
    let record = columns.iter().map(|it| (it.0.clone(), it.1.clone())).collect();
    let lines = computed("json_line".to_owned(), Type::Text.field(""), move |it| {
        Ok(Arc::new(json_objects(it, &record, &environment)))
    });
    lines.call(columns.into_iter().map(|it| it.2).collect()).alias("line")
}

/// Returns the lines of a CSV file, in a column whose name is the header.
fn csv_lines(
    columns: Vec<Column>,
    options: CsvOptions,
    environment: Environment,
    warnings: Warnings,
) -> Expr {
    let (quoting, delimiter) = (Quoting::of(&options), char::from(options.delimiter));
    let header = columns
        .iter()
        .map(|it| quoting.cell(&it.0))
        .collect::<Vec<_>>()
        .join(&delimiter.to_string());
    let (types, values): (Vec<_>, _) = columns.into_iter().map(|it| (it.1, it.2)).unzip();
    let lines = computed("csv_line".to_owned(), Type::Text.field(""), move |values| {
        let cells = values
            .iter()
            .zip(&types)
            .map(|(values, own)| formatted(values, own, &options, environment));
        let cells = cells.collect::<Result<Vec<_>, _>>()?;
        if options.null_value.is_none() && matches!(&cells[..], [only] if only.null_count() > 0) {
            warnings.change(|all| all.extend([SINGLE_NULL.to_owned()]));
        }
        let (mut lines, mut line) = (StringViewBuilder::new(), String::new());
        for row in 0..values[0].len() {
            line.clear();
            for column in &cells {
                quoting.push(column.is_valid(row).then(|| column.value(row)), &mut line);
                line.push(delimiter);
            }
            line.pop();
            lines.append_value(&line);
        }
        Ok(Arc::new(lines.finish()))
    });
    lines.call(values).alias(header)
}

/// Returns the cells of a column, in the pattern that an option may give for its type.
fn formatted(
    values: &ArrayRef,
    own: &Type,
    options: &CsvOptions,
    environment: Environment,
) -> Result<StringViewArray, Failure> {
    let pattern = match values.data_type() {
        DataType::Date32 => options.date_format.as_deref(),
        DataType::Time64(_) => options.time_format.as_deref(),
        DataType::Timestamp(_, None) => options.timestamp_format.as_deref(),
        DataType::Timestamp(..) => options.timestamp_tz_format.as_deref(),
        _ => None,
    };
    if pattern.is_none() {
        return Ok(cell_texts(values, own, &environment));
    }
    let format = FormatOptions::new().with_date_format(pattern).with_time_format(pattern);
    let (format, values) = (
        format.with_timestamp_format(pattern).with_timestamp_tz_format(pattern),
        export(values, own, environment)?,
    );
    let formatter = ArrayFormatter::try_new(&values, &format)?;
    let texts = (0..values.len())
        .map(|row| values.is_valid(row).then(|| formatter.value(row).try_to_string()).transpose());
    Ok(texts.collect::<Result<_, _>>()?)
}

fn export(values: &ArrayRef, own: &Type, environment: Environment) -> Result<ArrayRef, Failure> {
    let rows = RecordBatch::try_new(
        Arc::new(environment.schema(vec![own.field("")])),
        vec![Arc::clone(values)],
    )?;
    Ok(Arc::clone(foreign::export(&rows)?.column(0)))
}

/// Gives a column the representation that other programs expect, or the one that it has in `stored`.
fn exported(
    (name, own, value): Column,
    stored: Option<&Schema>,
    is_parquet: bool,
    environment: Environment,
) -> Result<Expr, Failure> {
    let mut field = foreign::export_field(&own.field(&name), &environment)?;
    if let Some((_, stored)) = stored.and_then(|it| it.fields().find(&name)) {
        field.set_data_type(stored.data_type().clone());
    } else if is_parquet && own == Type::Interval {
        field.set_data_type(DataType::Duration(TimeUnit::Nanosecond));
    } else if is_parquet && own == Type::Uuid {
        field.set_data_type(UUID);
    }
    let is_uuid = own == Type::Uuid && *field.data_type() == UUID;
    if is_uuid {
        field.set_metadata([("ARROW:extension:name".to_owned(), "arrow.uuid".to_owned())].into());
    }
    let (to, has_mixed) = (field.data_type().clone(), mixed::as_text(&own) != own);
    if has_mixed {
        field = own.tag(field);
    }
    let convert = computed(format!("export {name}"), field, move |values| {
        let values = if matches!(to, DataType::Duration(_)) {
            intervals_as_durations(&values[0])?
        } else if is_uuid {
            let bytes = |it: &str| {
                u128::from_str_radix(&it.replace('-', ""), 16)
                    .expect("a UUID has its canonical text")
                    .to_be_bytes()
            };
            let uuids = values[0].as_string_view().iter().map(|it| it.map(bytes));
            Arc::new(FixedSizeBinaryArray::try_from_sparse_iter_with_size(uuids, 16)?)
        } else {
            let exported = export(&values[0], &own, environment)?;
            if has_mixed && *foreign::import(&exported, &own)? != *values[0] {
                return Err(ambiguous_string());
            }
            exported
        };
        Ok(cast_with_options(&values, &to, &DEFAULT_CAST_OPTIONS)?)
    });
    Ok(convert.call(vec![value]).alias(name))
}

/// Returns the failure for a string such as `"12"`, which a file of mixed values cannot distinguish from the number.
pub(super) fn ambiguous_string() -> Failure {
    Failure::new(Status::Failure, "a string in a mixed column would be read back as another type")
        .with_sqlstate("22000")
        .hint("declare the column as TEXT or JSON")
}

/// Converts intervals for Parquet, whose own type for them would lose microseconds.
///
/// # Errors
/// Fails if one has months, or is too long for nanoseconds.
pub fn intervals_as_durations(intervals: &ArrayRef) -> Result<ArrayRef, Failure> {
    let lengths = intervals.as_primitive::<IntervalMonthDayNanoType>().iter().map(|it| {
        let length =
            it.map(|it| i64::try_from(time::interval_length(it)).ok().filter(|_| it.months == 0));
        let failure = || {
            Failure::new(
                Status::Failure,
                "Parquet cannot store an interval with months, or of more than 292 years",
            )
        };
        length
            .map(|it| it.ok_or_else(|| failure().with_sqlstate("22015").hint("cast it to text")))
            .transpose()
    });
    Ok(Arc::new(lengths.collect::<Result<DurationNanosecondArray, _>>()?))
}
