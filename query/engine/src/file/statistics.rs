//! Removes the facts about Parquet files that can be false. Row groups are still pruned by their own statistics.
//!
//! - The extremes of floats ignore NaN, so a column of 1.0 and NaN would be read as the constant 1.0.
//! - The extremes of a file's strings ignore the row groups that have none because a value is long.
//! - Sorted files would be concatenated regardless of their nulls, and read backwards despite a limit.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Schema};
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
pub(crate) struct RemoveUnreliableFacts;

impl PhysicalOptimizerRule for RemoveUnreliableFacts {
    fn optimize(&self, plan: Plan, _: &ConfigOptions) -> Result<Plan> {
        let rewritten = plan.transform_up(|node| {
            let scan = node.downcast_ref::<DataSourceExec>();
            let Some((config, _)) =
                scan.and_then(|it| it.downcast_to_file_source::<ParquetSource>())
            else {
                return Ok(Transformed::no(node));
            };
            let mut statistics = config.statistics();
            remove_extremes(&mut statistics);
            let groups = config.file_groups.iter().map(|group| {
                let mut files = group.clone().into_inner();
                for statistics in files.iter_mut().filter_map(|it| it.statistics.as_mut()) {
                    remove_extremes(Arc::make_mut(statistics));
                }
                files.into()
            });
            let builder = FileScanConfigBuilder::from(config.clone()).with_statistics(statistics);
            let config =
                builder.with_file_groups(groups.collect()).with_output_ordering(Vec::new()).build();
            Ok(Transformed::yes(DataSourceExec::from_data_source(config) as Plan))
        });
        Ok(rewritten?.data)
    }

    fn name(&self) -> &'static str {
        "remove_unreliable_facts"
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
    let is_reliable = |it: DataType| it.is_integer() || it.is_decimal() || it.is_temporal();
    for column in &mut statistics.column_statistics {
        if column
            .min_value
            .get_value()
            .or(column.max_value.get_value())
            .is_some_and(|it| !is_reliable(it.data_type()))
        {
            (column.min_value, column.max_value) = (Precision::Absent, Precision::Absent);
        }
    }
}
