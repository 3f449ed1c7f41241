//! Converts the columns of Parquet files whose values a cast by `DataFusion` would truncate or misread.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::datatypes::{Field, FieldRef, Schema, SchemaRef};
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Result, ScalarValue, exec_err};
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfig, FileScanConfigBuilder};
use datafusion::datasource::source::DataSourceExec;
use datafusion::logical_expr::ScalarUDF;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_expr_adapter::{
    DefaultPhysicalExprAdapterFactory, PhysicalExprAdapter, PhysicalExprAdapterFactory,
};
use datafusion::physical_plan::ExecutionPlan;
use pyralog_values::{Modifier, Type, foreign};

use super::columns::declared;
use super::values::Converter;
use crate::failure::Failure;
use crate::file::columnar::stored_type;
use crate::file::computed;

type Plan = Arc<dyn ExecutionPlan>;

/// Converts the columns of Parquet files to the types of their table.
#[derive(Debug)]
pub(super) struct WithoutLoss(pub(super) Converter);

impl PhysicalExprAdapterFactory for WithoutLoss {
    fn create(&self, table: SchemaRef, file: SchemaRef) -> Result<Arc<dyn PhysicalExprAdapter>> {
        // The default adapter leaves the type of a column that we convert, because it sees that type in the table.
        let (mut functions, mut fields) = (HashMap::new(), table.fields().to_vec());
        for to in &mut fields {
            if let Ok(from) = file.field_with_name(to.name())
                && let Some(function) = self.conversion(from, to)?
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
    /// Returns the conversion of a column, unless Arrow's cast is right.
    fn conversion(&self, from: &Field, field: &Field) -> Result<Option<ScalarUDF>> {
        let (converter, own, to, name) =
            (self.0, stored_type(from), declared(field), field.name().clone());
        let is_plain = own.is_integer() && to.sql_type.is_integer()
            || own == Type::Text && to.sql_type == Type::Text;
        if is_plain
            || own == to.sql_type
                && to.modifier == Modifier::None
                && from.data_type() == field.data_type()
        {
            return Ok(None);
        } else if !converter.is_declared {
            // An inferred column has the representation of its files.
            let is_rounded = own.is_number() && !own.is_integer() || from.data_type().is_temporal();
            if is_rounded && own != to.sql_type {
                return exec_err!(
                    "a file has changed the type of `{name}` from {:#} to {own:#}\ncreate the table again",
                    to.sql_type
                );
            }
            return Ok(None);
        }
        Ok(Some(computed(format!("convert {name}"), field.clone(), move |values| {
            let result =
                foreign::import(&values[0], &own).and_then(|it| converter.convert(&it, &own, &to));
            result.map_err(|it| Failure::from(it).within(&format!("column `{name}`")))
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
