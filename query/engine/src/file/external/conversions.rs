//! Converts the values that `DataFusion` would truncate or replace when it reads Parquet or writes the files of a table.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, StringArray, StructArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::numeric::sub;
use datafusion::arrow::datatypes::{
    DataType, Field, FieldRef, Fields, Float64Type, Schema, SchemaRef, TimeUnit,
};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::common::config::ConfigOptions;
use datafusion::common::parsers::CsvQuoteStyle;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Result, ScalarValue, exec_err};
use datafusion::datasource::file_format::csv::CsvFormat;
use datafusion::datasource::listing::ListingTable;
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfig, FileScanConfigBuilder};
use datafusion::datasource::source::DataSourceExec;
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Signature, Volatility};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_expr_adapter::{
    DefaultPhysicalExprAdapterFactory, PhysicalExprAdapter, PhysicalExprAdapterFactory,
};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::projection::ProjectionExec;

use super::{ExternalTable, file_schema};
use crate::export::parquet_type;
use crate::function::{conversion, scalar_function};
use crate::json;
use crate::mixed::Classes;
use crate::rules::{check_epoch, contains, explicit_cast, in_zone, replace_scalars, session_zone};
use crate::time_text::instant_texts;

type Plan = Arc<dyn ExecutionPlan>;

/// The name of the column that [`as_json_lines`] adds.
pub(super) const LINE: &str = "$line";

/// Converts the columns of Parquet files to the types of their table.
#[derive(Debug)]
pub(super) struct WithoutLoss {
    /// Whether the user has chosen the types. Otherwise no number or time may be rounded to them.
    pub(super) is_declared: bool,
    pub(super) options: Arc<ConfigOptions>,
}

impl PhysicalExprAdapterFactory for WithoutLoss {
    fn create(&self, table: SchemaRef, file: SchemaRef) -> Result<Arc<dyn PhysicalExprAdapter>> {
        for field in file.fields().iter().filter(|_| !self.is_declared) {
            let (name, from) = (field.name(), field.data_type());
            if let Ok(to) = table.field_with_name(name).map(Field::data_type)
                && from != to
                && *from != parquet_type(to)
                && (has_places(from) || from.is_temporal())
            {
                return exec_err!(
                    "a file has changed the type of `{name}` from {to} to {from}\ncreate the table again"
                );
            }
        }
        // The default adapter leaves the type of a column that we convert, because it sees that type in the table.
        let (mut functions, mut fields) = (HashMap::new(), table.fields().to_vec());
        for to in &mut fields {
            if let Ok(from) = file.field_with_name(to.name())
                && let Some(function) = self.conversion(from.data_type(), Arc::clone(to))?
            {
                let to = std::mem::replace(to, Arc::new(from.clone()));
                functions.insert(to.name().clone(), (Arc::new(function), to));
            }
        }
        let casts = DefaultPhysicalExprAdapterFactory.create(Schema::new(fields).into(), file)?;
        Ok(Arc::new(Conversions { casts, functions }))
    }
}

impl WithoutLoss {
    /// Returns the conversion of a column, unless Arrow's cast is right. That may round a number, or read a time in the wrong unit or zone.
    fn conversion(&self, from: &DataType, to: FieldRef) -> Result<Option<ScalarUDF>> {
        let zoned = |own: &DataType| {
            session_zone(&self.options).map_or_else(|| own.clone(), |it| in_zone(own, it))
        };
        let (name, types) =
            (format!("convert {}", to.name()), [from.clone(), to.data_type().clone()]);
        let has_times = contains(to.data_type(), DataType::is_temporal);
        if from == to.data_type()
            || !(has_times || from.is_temporal() || contains(from, has_places))
        {
            return Ok(None);
        }
        let mut steps = Vec::new();
        if has_times && contains(from, |it| it.is_temporal() || it.is_string()) {
            // `CAST` would round to a lower precision, whereas the last step truncates.
            let precise = replace_scalars(to.data_type(), &|it| match it {
                DataType::Timestamp(unit, zone) => {
                    Some(DataType::Timestamp(TimeUnit::Microsecond.max(*unit), zone.clone()))
                }
                _ => None,
            });
            steps.push(explicit_cast(from, &zoned(from), &self.options)?);
            steps.push(explicit_cast(&zoned(from), &zoned(&precise), &self.options)?);
        }
        Ok(Some(conversion(&name, types, move |values| {
            if values.data_type().is_numeric() {
                check_epoch(values, to.data_type())?;
            }
            check_whole(values, &to)?;
            let converted = steps.iter().try_fold(Arc::clone(values), |all, step| step(&all))?;
            ColumnarValue::Array(converted).cast_to(to.data_type(), None)?.into_array(values.len())
        })))
    }
}

/// Adapts expressions to the columns of one file.
#[derive(Debug)]
struct Conversions {
    casts: Arc<dyn PhysicalExprAdapter>,
    /// The conversions that replace casts, with their results, by the name of the column.
    functions: HashMap<String, (Arc<ScalarUDF>, FieldRef)>,
}

impl PhysicalExprAdapter for Conversions {
    fn rewrite(&self, expr: Arc<dyn PhysicalExpr>) -> Result<Arc<dyn PhysicalExpr>> {
        let converted = expr.transform_up(|expr| {
            let found = expr.downcast_ref::<Column>().and_then(|it| self.functions.get(it.name()));
            let Some((function, result)) = found.cloned() else { return Ok(Transformed::no(expr)) };
            let name = function.name().to_owned();
            let call = ScalarFunctionExpr::new(&name, function, vec![expr], result, Arc::default());
            Ok(Transformed::yes(Arc::new(call) as _))
        });
        self.casts.rewrite(converted?.data)
    }
}

/// Keeps `min` and `max` from using the statistics of a scan if they lack a file, whose column has another type.
pub(super) fn without_partial_bounds(scan: Plan) -> Plan {
    let source = scan.downcast_ref::<DataSourceExec>().map(DataSourceExec::data_source);
    let Some(config) = source.and_then(|it| it.downcast_ref::<FileScanConfig>()) else {
        return scan;
    };
    let files = config.file_groups.iter().flat_map(FileGroup::iter);
    let mut statistics = config.statistics();
    for file in files.filter_map(|it| it.statistics.as_ref()) {
        for (own, all) in file.column_statistics.iter().zip(&mut statistics.column_statistics) {
            if own.max_value.get_value().is_some_and(ScalarValue::is_null) {
                *all = all.clone().to_inexact();
            }
        }
    }
    let config = FileScanConfigBuilder::from(config.clone()).with_statistics(statistics);
    DataSourceExec::from_data_source(config.build())
}

/// Makes an `INSERT` fail for a null in a `NOT NULL` column, or in a partition, which `DataFusion` would write like 0 or an empty string.
pub(super) fn reject_nulls(table: &ExternalTable, rows: Plan) -> Result<Plan> {
    convert_columns(rows, |field| {
        let (name, own) = (field.name(), field.data_type());
        let error = if table.files.options().table_partition_cols.iter().any(|it| it.0 == *name) {
            format!(
                "INSERT cannot write null to the partition column `{name}`\nuse a value that stands for null, or write all rows to another directory with COPY"
            )
        } else {
            table.schema.field_with_name(name).ok().filter(|it| !it.is_nullable())?;
            format!("the column `{name}` cannot be null")
        };
        Some(conversion(&format!("writable {name}"), [own.clone(), own.clone()], move |values| {
            if values.logical_null_count() > 0 {
                return exec_err!("{error}");
            }
            Ok(Arc::clone(values))
        }))
    })
}

/// Converts the times of an `INSERT` that the files store with another type.
pub(super) fn store_times(table: &ListingTable, rows: Plan) -> Result<Plan> {
    let stored = file_schema(table);
    convert_columns(rows, |field| {
        let (from, to) =
            (field.data_type(), stored.field_with_name(field.name()).ok()?.data_type());
        let (types, to) = ([from.clone(), to.clone()], to.clone());
        (contains(from, DataType::is_temporal) && *from != to).then(|| {
            conversion("stored_time", types, move |it| {
                if to.is_string() { instant_texts(it) } else { Ok(cast(it, &to)?) }
            })
        })
    })
}

/// Replaces the first columns of an `INSERT`, which have these fields, with their JSON object. Their mixed parts are JSON text.
pub(super) fn as_json_lines(fields: &Fields, rows: Plan) -> Result<Plan> {
    let (schema, names) = (rows.schema(), fields.clone());
    let classes: Classes = fields.iter().map(|it| Classes::of(it).within(it.name())).collect();
    let classes = classes.mixed_as_json();
    let signature = Signature::variadic_any(Volatility::Immutable);
    let encode = scalar_function("json_line", signature, Some(DataType::Utf8), move |values| {
        let members = names.iter().map(|it| it.name().as_str()).zip(values.iter().cloned());
        let objects: ArrayRef = Arc::new(StructArray::try_from(members.collect::<Vec<_>>())?);
        Ok(Arc::new(json::encode(&objects, &classes)?))
    });
    let mut columns = schema.fields().iter().enumerate().map(|(at, it)| {
        (Arc::new(Column::new(it.name(), at)) as Arc<dyn PhysicalExpr>, it.name().clone())
    });
    let members = columns.by_ref().take(fields.len()).map(|it| it.0).collect();
    let line = (call(encode, members, &schema)?, LINE.to_owned());
    Ok(Arc::new(ProjectionExec::try_new([line].into_iter().chain(columns), rows)?))
}

/// Doubles the escape character in the text that an `INSERT` writes to CSV. The writer does not, but the reader expects it.
pub(super) fn escape_texts(table: &ListingTable, rows: Plan) -> Result<Plan> {
    let options = table.options().format.downcast_ref::<CsvFormat>().map(CsvFormat::options);
    let escape = options.and_then(|it| {
        it.escape.filter(|escape| *escape != it.quote && it.quote_style != CsvQuoteStyle::Never)
    });
    let Some(escape) = escape.map(char::from) else { return Ok(rows) };
    let stored = file_schema(table);
    convert_columns(rows, |field| {
        let own = stored
            .field_with_name(field.name())
            .ok()
            .map(|_| field.data_type())
            .filter(|it| it.is_string())?;
        Some(conversion(&format!("escape {escape}"), [own.clone(), own.clone()], move |values| {
            let (texts, twice) = (cast(values, &DataType::Utf8)?, format!("{escape}{escape}"));
            let texts = texts.as_string::<i32>().iter().map(|it| Some(it?.replace(escape, &twice)));
            Ok(cast(&texts.collect::<StringArray>(), values.data_type())?)
        }))
    })
}

/// Applies to each column of a plan the function that `convert` returns for it, if any.
fn convert_columns(plan: Plan, convert: impl Fn(&Field) -> Option<ScalarUDF>) -> Result<Plan> {
    let schema = plan.schema();
    let columns = schema.fields().iter().enumerate().map(|(at, field)| {
        let column: Arc<dyn PhysicalExpr> = Arc::new(Column::new(field.name(), at));
        let value = match convert(field) {
            Some(function) => call(function, vec![column], &schema)?,
            None => column,
        };
        Ok((value, field.name().clone()))
    });
    Ok(Arc::new(ProjectionExec::try_new(columns.collect::<Result<Vec<_>>>()?, plan)?))
}

fn call(
    function: ScalarUDF,
    arguments: Vec<Arc<dyn PhysicalExpr>>,
    schema: &Schema,
) -> Result<Arc<dyn PhysicalExpr>> {
    Ok(Arc::new(ScalarFunctionExpr::try_new(function.into(), arguments, schema, Arc::default())?))
}

fn has_places(number: &DataType) -> bool {
    number.is_floating() || number.is_decimal()
}

fn check_whole(values: &ArrayRef, to: &Field) -> Result<()> {
    let Some(number) = first_fraction(values, to.data_type()) else { return Ok(()) };
    exec_err!(
        "the column `{}` has the number {number}, which is not an integer\ndeclare it as DOUBLE or DECIMAL",
        to.name()
    )
}

/// Returns the first number that has a fraction, although the type `to` has an integer in its place.
fn first_fraction(values: &ArrayRef, to: &DataType) -> Option<String> {
    match to {
        DataType::List(item) => {
            first_fraction(values.as_list_opt::<i32>()?.values(), item.data_type())
        }
        DataType::Struct(fields) => fields.iter().find_map(|it| {
            first_fraction(values.as_struct_opt()?.column_by_name(it.name())?, it.data_type())
        }),
        _ if to.is_integer() && has_places(values.data_type()) => {
            // A decimal that is whole need not stay so as a double.
            let whole = cast(&cast(values, to).ok()?, values.data_type()).ok()?;
            let fractions = cast(&sub(values, &whole).ok()?, &DataType::Float64).ok()?;
            let row = fractions
                .as_primitive::<Float64Type>()
                .iter()
                .position(|it| it.is_some_and(|it| it != 0.0))?;
            let text = array_value_to_string(values, row).ok()?;
            Some(if text.contains('e') { text } else { text.trim_end_matches('0').to_owned() })
        }
        _ => None,
    }
}
