//! Configures the optimizer and the executor of `DataFusion`.

use datafusion::execution::SessionStateDefaults;
use std::sync::{Arc, LazyLock};

use datafusion::common::Result;
use datafusion::execution::disk_manager::DiskManager;
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::execution::session_state::SessionStateBuilder;
use datafusion::prelude::{SessionConfig, SessionContext};

use crate::bridge::check_time_limit;
use crate::computed::ComputedValues;
use crate::failure::Failure;
use crate::file::Warnings;
use crate::joins::with_join_estimates;
use crate::settings::Settings;
use crate::spill::Encrypting;
use crate::stores::Stores;
use crate::{repeated, rewrites, rules};

/// The options that are the same in all sessions. Creating them takes longer than copying them.
static CONFIG: LazyLock<SessionConfig> = LazyLock::new(|| {
    pyralog_values::interrupt_with(|| {
        check_time_limit()
            .map_err(|it| pyralog_values::Error::new("57014", Failure::from(it).message()))
    });
    pyralog_documents::interrupt_with(|| check_time_limit().is_err());
    let mut config = SessionConfig::new().with_create_default_catalog_and_schema(false);
    let options = config.options_mut();
    options.explain.physical_plan_only = true;
    // The check also compares field metadata, which logical and physical expressions propagate differently.
    options.execution.skip_physical_aggregate_schema_check = true;
    // These optimizations confuse columns that have the same name, or skip rows that another aggregate needs.
    options.optimizer.enable_join_dynamic_filter_pushdown = false;
    options.optimizer.enable_aggregate_dynamic_filter_pushdown = false;
    // Of two windows that look ahead, only one would get the rows after the limit.
    options.optimizer.enable_window_limits = false;
    // A few rows are not worth distributing among threads.
    options.execution.use_row_number_estimates_to_optimize_partitioning = true;
    // As nanoseconds, the timestamps of Spark and Hive would wrap around after the year 2262.
    options.execution.parquet.coerce_int96 = Some("us".to_owned());
    config
});

/// Returns the context of a new session.
pub(super) fn new(settings: &Settings, warnings: Warnings) -> Result<SessionContext> {
    let mut config =
        CONFIG.clone().with_extension(Arc::new(warnings)).with_target_partitions(settings.threads);
    let files = Arc::new(Encrypting::new()?);
    let runtime = RuntimeEnvBuilder::new()
        .with_disk_manager_builder(DiskManager::builder().with_temp_file_factory(files))
        .with_memory_limit(settings.memory, 1.0)
        // A cached listing of a directory would never show new files.
        .with_object_list_cache_limit(0)
        .with_object_store_registry(Arc::new(Stores::default()))
        .build_arc()?;
    config
        .options_mut()
        .extensions
        .insert(ComputedValues::new(settings, Arc::clone(&runtime.memory_pool)));
    let state = SessionStateBuilder::new()
        .with_analyzer_rules(rewrites::all())
        .with_optimizer_rules(rules::optimizer_rules())
        .with_physical_optimizer_rules(rules::physical_rules())
        .with_query_planner(Arc::new(repeated::RepeatedPlanner::default()))
        .with_file_formats(SessionStateDefaults::default_file_formats())
        .with_config(config)
        .with_runtime_env(runtime);
    Ok(SessionContext::new_with_state(with_join_estimates(state).build()))
}
