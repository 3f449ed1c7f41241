//! Configures `DataFusion` with our options, rules and functions.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::execution::SessionStateBuilder;
use datafusion::execution::disk_manager::DiskManager;
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::prelude::{SessionConfig, SessionContext};

use super::{CATALOG, SCHEMA};
use crate::computed::ComputedValues;
use crate::file::{ExternalTables, Warnings};
use crate::joins::with_join_estimates;
use crate::json::functions::JsonPlanner;
use crate::rules;
use crate::settings::Settings;
use crate::spill::Encrypting;
use crate::stores::Stores;

/// Returns the context of a new session.
pub(super) fn new(settings: &Settings, warnings: Warnings) -> Result<SessionContext> {
    let mut config = SessionConfig::new()
        .with_information_schema(true)
        .with_extension(Arc::new(warnings))
        .with_target_partitions(settings.threads)
        .with_default_catalog_and_schema(CATALOG, SCHEMA);
    let options = config.options_mut();
    options.sql_parser.enable_ident_normalization = false;
    options.sql_parser.collect_spans = true;
    options.explain.physical_plan_only = true;
    // The check also compares field metadata, which logical and physical expressions propagate differently.
    options.execution.skip_physical_aggregate_schema_check = true;
    // These optimizations confuse columns that have the same name, or skip rows that another aggregate needs.
    options.optimizer.enable_join_dynamic_filter_pushdown = false;
    options.optimizer.enable_aggregate_dynamic_filter_pushdown = false;
    // Of two windows that look ahead, only one would get the rows after the limit.
    options.optimizer.enable_window_limits = false;
    // Tools wrap a sorted query in `SELECT * FROM (…) LIMIT n`, and expect its first rows.
    options.sql_parser.enable_subquery_sort_elimination = false;
    // As nanoseconds, the timestamps of Spark and Hive would wrap around after the year 2262.
    options.execution.parquet.coerce_int96 = Some("us".to_owned());
    let files = Arc::new(Encrypting::new()?);
    let runtime = RuntimeEnvBuilder::new()
        .with_disk_manager_builder(DiskManager::builder().with_temp_file_factory(files))
        .with_memory_limit(settings.memory, 1.0)
        // A cached listing of a directory would never show new files.
        .with_object_list_cache_limit(0)
        .with_object_store_registry(Arc::new(Stores::default()))
        .build_arc()?;
    options.extensions.insert(ComputedValues::new(settings, Arc::clone(&runtime.memory_pool)));
    let mut state = SessionStateBuilder::new()
        .with_analyzer_rules(rules::all())
        .with_optimizer_rules(rules::optimizer_rules())
        .with_physical_optimizer_rules(rules::physical_rules())
        .with_query_planner(Arc::new(crate::repeated::RepeatedPlanner::default()))
        .with_relation_planners(vec![
            Arc::new(rules::NameTableFunctions),
            Arc::new(rules::UnifyUnions),
        ])
        .with_config(config)
        .with_runtime_env(runtime)
        .with_default_features();
    for format in ["ARROW", "CSV", "JSON", "NDJSON", "PARQUET"] {
        state = state.with_table_factory(format.to_owned(), Arc::new(ExternalTables));
    }
    let planners = state.expr_planners().get_or_insert_default();
    planners.splice(..0, [Arc::new(rules::TimeLimitedOperators) as _, Arc::new(JsonPlanner) as _]);
    planners.push(Arc::new(rules::CorrectAggregates));
    planners.insert(0, Arc::new(rules::CheckReplacedNames));
    let functions = rules::scalar_functions().map(Arc::new);
    state.scalar_functions().get_or_insert_default().extend(functions);
    let aggregates = rules::statistics().chain(rules::sum_placeholders());
    state.aggregate_functions().get_or_insert_default().extend(aggregates);
    Ok(SessionContext::new_with_state(with_join_estimates(state).build()))
}
