//! Rejects the values of files that `DataFusion` would truncate to the types of their table.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider as _};
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Result, exec_err};
use datafusion::datasource::listing::ListingTable;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_expr_adapter::{
    DefaultPhysicalExprAdapterFactory, PhysicalExprAdapter, PhysicalExprAdapterFactory,
};
use datafusion::physical_plan::execute_stream;
use futures_util::TryStreamExt as _;

use super::{file_schema, reconfigured};
use crate::function::conversion;
use crate::rules::contains;

/// Converts the columns of Parquet files to the types of their table.
#[derive(Debug)]
pub(super) struct WithoutLoss {
    /// Whether the user has chosen the types. Otherwise no number or time may be rounded to them.
    pub(super) is_declared: bool,
}

impl PhysicalExprAdapterFactory for WithoutLoss {
    fn create(&self, table: SchemaRef, file: SchemaRef) -> Result<Arc<dyn PhysicalExprAdapter>> {
        for field in file.fields().iter().filter(|_| !self.is_declared) {
            let (name, from) = (field.name(), field.data_type());
            if let Ok(to) = table.field_with_name(name).map(Field::data_type)
                && from != to
                && (has_places(from) || from.is_temporal())
            {
                return exec_err!(
                    "a file has changed the type of `{name}` from {to} to {from}\ncreate the table again"
                );
            }
        }
        let casts =
            DefaultPhysicalExprAdapterFactory.create(Arc::clone(&table), Arc::clone(&file))?;
        Ok(Arc::new(CheckedCasts { casts, table, file }))
    }
}

/// Checks the columns of one file before they are cast to integers.
#[derive(Debug)]
struct CheckedCasts {
    casts: Arc<dyn PhysicalExprAdapter>,
    table: SchemaRef,
    file: SchemaRef,
}

impl PhysicalExprAdapter for CheckedCasts {
    fn rewrite(&self, expr: Arc<dyn PhysicalExpr>) -> Result<Arc<dyn PhysicalExpr>> {
        let checked = self.casts.rewrite(expr)?.transform_up(|expr| {
            let name = expr.downcast_ref::<Column>().map(Column::name);
            let field = |it: &Schema| it.field_with_name(name?).ok().cloned();
            match (field(&self.file), field(&self.table)) {
                (Some(from), Some(to)) if may_truncate(from.data_type(), to.data_type()) => {
                    let (name, own) = (format!("whole {}", to.name()), from.data_type());
                    let check = conversion(&name, [own.clone(), own.clone()], move |values| {
                        check_whole(values, &to).map(|()| Arc::clone(values))
                    });
                    let call = ScalarFunctionExpr::try_new(
                        check.into(),
                        vec![expr],
                        &self.file,
                        Arc::default(),
                    )?;
                    Ok(Transformed::yes(Arc::new(call) as _))
                }
                _ => Ok(Transformed::no(expr)),
            }
        });
        Ok(checked?.data)
    }
}

/// Reads the integers in some columns of JSON files as doubles, and fails if one has a fraction.
pub(super) async fn check_json(
    table: &ListingTable,
    state: &dyn Session,
    is_read: impl Fn(usize) -> bool,
) -> Result<()> {
    let declared = file_schema(table).fields;
    let has_integers = |at: &usize| contains(declared[*at].data_type(), DataType::is_integer);
    let columns: Vec<_> =
        (0..declared.len()).filter(|at| is_read(*at)).filter(has_integers).collect();
    if columns.is_empty() {
        return Ok(());
    }
    let doubles = Schema::new(declared.iter().map(with_doubles).collect::<Vec<_>>());
    let doubles = ListingTable::try_new(reconfigured(table, table.options().clone(), doubles))?;
    let scan = doubles.scan(state, Some(&columns), &[], None).await?;
    let mut batches = execute_stream(scan, state.task_ctx())?;
    while let Some(batch) = batches.try_next().await? {
        for (values, at) in batch.columns().iter().zip(&columns) {
            check_whole(values, &declared[*at])?;
        }
    }
    Ok(())
}

fn with_doubles(field: &FieldRef) -> FieldRef {
    let data_type = match field.data_type() {
        DataType::List(item) => DataType::List(with_doubles(item)),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(with_doubles).collect()),
        other if other.is_integer() => DataType::Float64,
        other => other.clone(),
    };
    Arc::new(Field::clone(field).with_data_type(data_type))
}

fn has_places(number: &DataType) -> bool {
    number.is_floating() || number.is_decimal()
}

fn may_truncate(from: &DataType, to: &DataType) -> bool {
    from != to && contains(from, has_places) && contains(to, DataType::is_integer)
}

fn check_whole(values: &ArrayRef, to: &Field) -> Result<()> {
    let Some(number) = first_fraction(values, to.data_type()) else { return Ok(()) };
    exec_err!(
        "the column `{}` has the number {number}, which is not an integer\ndeclare it as DOUBLE or DECIMAL",
        to.name()
    )
}

/// Returns the first number that has a fraction, although the type `to` has an integer in its place.
fn first_fraction(values: &ArrayRef, to: &DataType) -> Option<f64> {
    match to {
        DataType::List(item) => {
            first_fraction(values.as_list_opt::<i32>()?.values(), item.data_type())
        }
        DataType::Struct(fields) => fields.iter().find_map(|it| {
            first_fraction(values.as_struct_opt()?.column_by_name(it.name())?, it.data_type())
        }),
        _ if to.is_integer() && has_places(values.data_type()) => {
            let doubles = cast(values, &DataType::Float64).ok()?;
            doubles.as_primitive::<Float64Type>().iter().flatten().find(|it| it.fract() != 0.0)
        }
        _ => None,
    }
}
