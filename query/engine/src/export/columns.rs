//! Converts columns where the writers of `DataFusion` would reject them or change their values.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, StringViewArray};
use datafusion::arrow::datatypes::{DataType, Field, IntervalUnit, Schema, TimeUnit};
use datafusion::common::{Result, exec_err};
use datafusion::datasource::file_format::csv::CsvFormatFactory;
use datafusion::datasource::file_format::format_as_file_type;
use datafusion::functions::core::expr_fn::{coalesce, named_struct};
use datafusion::functions::encoding::expr_fn::encode;
use datafusion::functions::regex::expr_fn::regexp_replace;
use datafusion::logical_expr::dml::CopyTo;
use datafusion::logical_expr::{
    Expr, LogicalPlanBuilder, Operator, Signature, Volatility, binary_expr, cast, lit,
};

use super::quoting::Quoting;
use crate::function::{conversion, scalar_function};
use crate::interval::intervals_as_durations;
use crate::mixed::Classes;
use crate::padded::{self, Form};
use crate::rules::{replace_scalars, result_classes};
use crate::time_text::has_transitions;
use crate::{json, to_char};

/// The option that also writes the partition columns into the files.
pub(super) const KEEP: &str = "execution.keep_partition_by_columns";

/// The end of the name of a column that stands for a partition column.
const KEY_SUFFIX: &str = "__pyralog";

/// The key of a null. `DataFusion` would use 0 or an empty string, and refuses to write the name that readers expect.
const NULL_KEY: &str = "__pyralog_null";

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

/// Gives the columns of a `COPY` [unique names](with_unique_names).
pub(super) fn rename_repeated(copy: &mut CopyTo) -> Result<()> {
    let schema = Arc::clone(copy.input.schema());
    let unique = with_unique_names(schema.as_arrow());
    if unique == *schema.as_arrow() {
        return Ok(());
    }
    let columns = schema.iter().zip(unique.fields());
    project(copy, columns.map(|(column, field)| Expr::from(column).alias(field.name())).collect())
}

/// Makes a `COPY` partition by texts that are never null. [`partition_directory`] gives the directories their names.
pub(super) fn partition_by_keys(copy: &mut CopyTo, keeps_by_default: bool) -> Result<()> {
    if copy.partition_by.is_empty() {
        return Ok(());
    }
    let option = copy.options.insert(KEEP.to_owned(), "false".to_owned());
    let keeps = option.map_or(keeps_by_default, |it| it == "true");
    let (schema, names) = (Arc::clone(copy.input.schema()), std::mem::take(&mut copy.partition_by));
    let kept = schema.iter().filter(|it| keeps || !names.contains(it.1.name()));
    let mut columns: Vec<_> = kept.map(Expr::from).collect();
    for name in &names {
        let column = schema.qualified_field_with_unqualified_name(name)?;
        let mut text = cast(Form::Text.expr(column.into(), column.1)?, DataType::Utf8);
        if column.1.data_type().is_floating() {
            text = regexp_replace(text, lit(r"\.0$"), lit(""), None);
        }
        let key = format!("{name}{KEY_SUFFIX}");
        columns.push(coalesce(vec![text, lit(NULL_KEY)]).alias(&key));
        copy.partition_by.push(key);
    }
    project(copy, columns)
}

/// Returns the final name of a directory of an `INSERT`, or of one that has been written for [`partition_by_keys`].
pub(super) fn partition_directory(name: &str) -> String {
    match name.split_once(&format!("{KEY_SUFFIX}=")).or_else(|| name.split_once('=')) {
        Some((column, NULL_KEY)) => format!("{column}=__HIVE_DEFAULT_PARTITION__"),
        Some((column, value)) => format!("{column}={}", value.replace('=', "%3D")),
        None => name.to_owned(),
    }
}

/// Converts structs, lists and maps to JSON text, because the cells of a CSV file cannot be nested.
pub(super) fn nested_as_json(copy: &mut CopyTo) -> Result<()> {
    let columns = copy.input.schema().iter().zip(result_classes(&copy.input));
    let columns = columns.map(|((table, field), classes)| {
        let column = Expr::from((table, field));
        let text = match padded::value_type(field.data_type()) {
            // The writer would ignore daylight saving time after 2099.
            DataType::Timestamp(_, Some(zone)) if has_transitions(zone) => {
                match copy.options.get("format.timestamp_tz_format") {
                    Some(format) => to_char::function().call(vec![column, lit(format)]),
                    None => cast(column, DataType::Utf8),
                }
            }
            own if own.is_nested() => to_json(column, classes),
            _ => return column,
        };
        text.alias_qualified(table.cloned(), field.name())
    });
    project(copy, columns.collect())?;
    Form::Text.plan(&mut copy.input)
}

/// Prepares a CSV file for `COPY … FROM`. That would take the digits of a binary value without `\x` for its bytes, and the `""` of a
/// row with a single null for an empty string.
pub(super) fn for_loading(copy: &mut CopyTo) -> Result<()> {
    if let [only] = &copy.input.schema().fields()[..]
        && !copy.options.keys().any(|it| it.ends_with("null_value"))
    {
        let own = only.data_type().clone();
        let check = conversion("no_single_null", [own.clone(), own], |values| {
            if values.logical_null_count() > 0 {
                return exec_err!(
                    "a null that is the only cell of its row would be loaded as an empty string\nadd an option such as (NULL 'NULL')"
                );
            }
            Ok(Arc::clone(values))
        });
        let value =
            check.call(vec![copy.input.schema().qualified_field(0).into()]).alias(only.name());
        project(copy, vec![value])?;
    }
    let columns = copy.input.schema().iter().map(|column @ (table, field)| {
        if !matches!(
            field.data_type(),
            DataType::Binary | DataType::BinaryView | DataType::LargeBinary
        ) {
            return column.into();
        }
        let digits = encode(cast(column.into(), DataType::Binary), lit("hex"));
        binary_expr(lit("\\x"), Operator::StringConcat, digits)
            .alias_qualified(table.cloned(), field.name())
    });
    project(copy, columns.collect())
}

/// Quotes the text of a CSV file, because `DataFusion` would write an empty string, or one that equals the null marker, like a null.
pub(super) fn quote_texts(copy: &mut CopyTo) -> Result<()> {
    let Some(quoting) = Quoting::of(&copy.options) else { return Ok(()) };
    let (name, types) = (format!("quote {quoting:?}"), [DataType::Utf8View, DataType::Utf8View]);
    let header = quoting.clone();
    let convert = conversion(&name, types, move |texts| {
        let cells = texts.as_string_view().iter().map(|it| it.map(|it| quoting.cell(it)));
        Ok(Arc::new(cells.collect::<StringViewArray>()))
    });
    let columns = copy.input.schema().iter().map(|column @ (_, field)| {
        let value = match field.data_type() {
            _ if copy.partition_by.contains(field.name()) => return column.into(),
            own if own.is_string()
                || matches!(own, DataType::Dictionary(_, it) if it.is_string()) =>
            {
                convert.call(vec![cast(column.into(), DataType::Utf8View)])
            }
            _ => column.into(),
        };
        value.alias(header.cell(field.name()))
    });
    let columns = columns.collect();
    copy.options.insert("format.quote_style".to_owned(), "never".to_owned());
    project(copy, columns)
}

/// Encodes the rows of a JSON file, because `DataFusion` would write mixed and padded numbers as other values, and NaN as null. The
/// lines are then written as the only column of a CSV file without quotes.
pub(super) fn rows_as_json(copy: &mut CopyTo) -> Result<()> {
    let (mut columns, mut fields, mut all) = (Vec::new(), Vec::new(), Vec::new());
    for (column, classes) in copy.input.schema().iter().zip(result_classes(&copy.input)) {
        let name = column.1.name();
        if copy.partition_by.contains(name) {
            columns.push(Expr::from(column));
        } else {
            // A struct would drop the metadata of a `char(n)`.
            let value = match padded::char_length(column.1) {
                Some(_) => Form::Text.expr(column.into(), column.1)?,
                None => column.into(),
            };
            fields.extend([lit(name), value]);
            all.push(classes.within(name));
        }
    }
    if fields.is_empty() {
        return Ok(());
    }
    columns.push(to_json(named_struct(fields), all.into_iter().collect()).alias("__line"));
    copy.file_type = format_as_file_type(Arc::new(CsvFormatFactory::new()));
    let options = [("format.has_header", "false"), ("format.quote_style", "never")];
    copy.options.extend(options.map(|(name, value)| (name.to_owned(), value.to_owned())));
    project(copy, columns)
}

/// Replaces the times that Parquet has no type for. Other programs would read them as integers.
pub(crate) fn parquet_type(own: &DataType) -> DataType {
    use TimeUnit::{Millisecond, Second};
    replace_scalars(own, &|it| match it {
        DataType::Timestamp(Second, zone) => Some(DataType::Timestamp(Millisecond, zone.clone())),
        DataType::Time32(Second) => Some(DataType::Time32(Millisecond)),
        DataType::Date64 => Some(DataType::Date32),
        _ => None,
    })
}

/// Converts the columns of a Parquet file.
pub(super) fn for_parquet(copy: &mut CopyTo) -> Result<()> {
    let types =
        [DataType::Interval(IntervalUnit::MonthDayNano), DataType::Duration(TimeUnit::Nanosecond)];
    let convert = conversion("duration", types.clone(), intervals_as_durations);
    let columns = copy.input.schema().iter().map(|column @ (table, field)| {
        let value = match (field.data_type(), parquet_type(field.data_type())) {
            (own, _) if *own == types[0] => convert.call(vec![column.into()]),
            (own, stored) if *own != stored => cast(column.into(), stored),
            _ => return column.into(),
        };
        value.alias_qualified(table.cloned(), field.name())
    });
    project(copy, columns.collect())?;
    Form::Arrow.plan(&mut copy.input)
}

fn project(copy: &mut CopyTo, columns: Vec<Expr>) -> Result<()> {
    let input = LogicalPlanBuilder::from(Arc::clone(&copy.input));
    copy.input = Arc::new(input.project(columns)?.build()?);
    Ok(())
}

fn to_json(value: Expr, classes: Classes) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    scalar_function("to_json", signature, Some(DataType::Utf8), move |values| {
        Ok(Arc::new(json::encode(&values[0], &classes)?))
    })
    .call(vec![value])
}
