//! Removes the extremes of floating-point columns from the statistics of Parquet files, which ignore NaN. With them,
//! `DataFusion` would miss a NaN in `max`, and read a column of 1.0 and NaN as the constant 1.0.

use std::sync::Arc;

use datafusion::arrow::datatypes::Schema;
use datafusion::common::config::ConfigOptions;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Result, Statistics};
use datafusion::datasource::physical_plan::{FileScanConfigBuilder, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::parquet::arrow::ArrowSchemaConverter;
use datafusion::parquet::basic::Type;
use datafusion::parquet::file::properties::{EnabledStatistics, WriterPropertiesBuilder};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;

type Plan = Arc<dyn ExecutionPlan>;

#[derive(Debug)]
pub(crate) struct RemoveFloatExtremes;

impl PhysicalOptimizerRule for RemoveFloatExtremes {
    fn optimize(&self, plan: Plan, _: &ConfigOptions) -> Result<Plan> {
        let rewritten = plan.transform_up(|node| {
            let scan = node.downcast_ref::<DataSourceExec>();
            let Some((config, _)) =
                scan.and_then(|it| it.downcast_to_file_source::<ParquetSource>())
            else {
                return Ok(Transformed::no(node));
            };
            let mut statistics = config.statistics();
            if !config.file_schema().fields().iter().any(|it| it.data_type().is_floating()) {
                return Ok(Transformed::no(node));
            }
            remove_extremes(&mut statistics);
            let groups = config.file_groups.iter().map(|group| {
                let mut files = group.clone().into_inner();
                for statistics in files.iter_mut().filter_map(|it| it.statistics.as_mut()) {
                    remove_extremes(Arc::make_mut(statistics));
                }
                files.into()
            });
            let builder = FileScanConfigBuilder::from(config.clone()).with_statistics(statistics);
            let config = builder.with_file_groups(groups.collect()).build();
            Ok(Transformed::yes(DataSourceExec::from_data_source(config) as Plan))
        });
        Ok(rewritten?.data)
    }

    fn name(&self) -> &'static str {
        "remove_float_extremes"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Omits the statistics of floating-point columns from a new file, so that no reader skips its NaNs.
///
/// # Errors
/// Fails if Parquet cannot store the columns.
pub fn without_float_statistics(
    properties: WriterPropertiesBuilder,
    schema: &Schema,
) -> Result<WriterPropertiesBuilder> {
    let leaves = ArrowSchemaConverter::new().convert(schema)?;
    let floats = leaves
        .columns()
        .iter()
        .filter(|it| matches!(it.physical_type(), Type::FLOAT | Type::DOUBLE));
    Ok(floats.fold(properties, |all, it| {
        all.set_column_statistics_enabled(it.path().clone(), EnabledStatistics::None)
    }))
}

fn remove_extremes(statistics: &mut Statistics) {
    for column in &mut statistics.column_statistics {
        if column.min_value.get_value().is_some_and(|it| it.data_type().is_floating()) {
            (column.min_value, column.max_value) = (Precision::Absent, Precision::Absent);
        }
    }
}
