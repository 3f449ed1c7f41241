//! The time zone of a session.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{Field, Fields, Schema};
use datafusion::common::Result;
use datafusion::datasource::{MemTable, TableProvider as _};
use datafusion::execution::{FunctionRegistry as _, SessionState};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr as SqlExpr, Set, Statement as SqlStatement, VisitorMut,
};

use super::{Session, Sink};
use crate::failure::{Failure, explain};
use crate::rules::in_zone;
use crate::statement::try_visit;

/// UTC, in another spelling than the zone of `_time`. It is for statements that must distinguish instants from local times.
pub(super) const IMPLIED_ZONE: &str = "+00:00";

impl Session {
    /// Returns the time zone in which the session shows times, and reads times that have no offset.
    #[must_use]
    pub fn time_zone(&self) -> String {
        self.explicit_time_zone().unwrap_or_else(|| "UTC".to_owned())
    }

    /// Sets the time zone, by its IANA name or as an offset.
    ///
    /// # Errors
    /// Fails if the time zone is unknown.
    pub fn set_time_zone(&mut self, zone: &str) -> Result<(), Failure> {
        let is_utc = ["utc", "default", "local"].contains(&&*zone.to_lowercase());
        let zone = if is_utc { "UTC" } else { zone };
        zone.parse::<Tz>().map_err(|_| {
            Failure::usage(format!("unknown time zone `{zone}`"))
                .hint("use a name such as 'Europe/Berlin', or an offset such as '+02:00'")
        })?;
        apply(&mut self.context.state_ref().write(), zone).map_err(|error| explain(&error))
    }

    /// Returns the time zone, if one has been set.
    pub(super) fn explicit_time_zone(&self) -> Option<String> {
        self.context.state_ref().read().config_options().execution.time_zone.clone()
    }

    /// Returns the state in which the rows for a sink are planned.
    pub(super) fn state_for(&self, sink: &dyn Sink) -> Result<SessionState> {
        let mut state = self.context.state();
        if sink.is_storage() && self.explicit_time_zone().is_none() {
            apply(&mut state, "UTC")?;
        }
        Ok(state)
    }

    /// Converts the temporary tables of an `INSERT`, `UPDATE` or `DELETE` to the session's zone. Unlike a query, these statements
    /// evaluate their expressions on the stored columns.
    pub(super) async fn convert_changed_tables(&self, statement: &Statement) -> Result<()> {
        use SqlStatement::{Delete, Insert, Update};
        let is_change = matches!(statement, Statement::Statement(it) if matches!(**it, Insert(_) | Update(_) | Delete(_)));
        let Some(zone) = self.explicit_time_zone().filter(|_| is_change) else { return Ok(()) };
        for reference in self.context.state().resolve_table_references(statement)? {
            if let Ok(table) = self.context.table_provider(reference.clone()).await
                && let Some(table) = table.downcast_ref::<MemTable>()
                && let Some(converted) = table_in_zone(table, &zone).await?
            {
                self.context.deregister_table(reference.clone())?;
                self.context.register_table(reference, Arc::new(converted))?;
            }
        }
        Ok(())
    }
}

/// Returns a table with the same rows whose instants have this zone, or `None` if they already have it.
async fn table_in_zone(table: &MemTable, zone: &str) -> Result<Option<MemTable>> {
    let own = table.schema();
    let fields = own.fields().iter();
    let fields = fields.map(|it| Field::clone(it).with_data_type(in_zone(it.data_type(), zone)));
    let schema = Schema::new_with_metadata(fields.collect::<Fields>(), own.metadata().clone());
    if schema == *own {
        return Ok(None);
    }
    let (schema, mut batches) = (Arc::new(schema), Vec::new());
    for partition in &table.batches {
        for rows in &*partition.read().await {
            let columns = rows.columns().iter().zip(schema.fields());
            let columns = columns.map(|(column, field)| cast(column, field.data_type()));
            let columns = columns.collect::<Result<_, _>>()?;
            batches.push(RecordBatch::try_new(Arc::clone(&schema), columns)?);
        }
    }
    let names = own.fields().iter().map(|it| it.name());
    let defaults = names.filter_map(|it| Some((it.clone(), table.get_column_default(it)?.clone())));
    let converted = MemTable::try_new(schema, vec![batches])?
        .with_constraints(table.constraints().cloned().unwrap_or_default());
    Ok(Some(converted.with_column_defaults(defaults.collect())))
}

/// Sets the time zone of a state and of its functions.
pub(super) fn apply(state: &mut SessionState, zone: &str) -> Result<()> {
    state.config_mut().options_mut().execution.time_zone = Some(zone.to_owned());
    // Functions such as `now` copy the time zone when they are created.
    let functions = state.scalar_functions().values();
    let updated: Vec<_> =
        functions.filter_map(|it| it.inner().with_updated_config(state.config_options())).collect();
    updated.into_iter().try_for_each(|it| state.register_udf(Arc::new(it)).map(drop))
}

/// Returns `state` with [`IMPLIED_ZONE`] if it has no time zone or UTC, and the statement has `AT TIME ZONE`. Otherwise `date_trunc`
/// of a string prints no offset, nor do `now()` and `TIMESTAMPTZ` without a zone, and `AT TIME ZONE` would take them for local times.
pub(super) fn implied_for(
    state: &SessionState,
    statement: &mut Statement,
) -> Result<Option<SessionState>> {
    // A later statement may convert the columns of a table.
    let is_table = match &*statement {
        Statement::Statement(it) => matches!(**it, SqlStatement::CreateTable(_)),
        other => matches!(other, Statement::CreateExternalTable(_)),
    };
    if state.config_options().execution.time_zone.as_deref().is_some_and(|it| it != "UTC")
        || !(is_table || has_conversion(statement))
    {
        return Ok(None);
    }
    let mut state = state.clone();
    apply(&mut state, IMPLIED_ZONE)?;
    Ok(Some(state))
}

/// Returns whether a statement has `AT TIME ZONE`, or the function `timezone`.
pub(super) fn has_conversion(statement: &mut Statement) -> bool {
    struct Search;
    impl VisitorMut for Search {
        type Break = ();

        fn pre_visit_expr(&mut self, expr: &mut SqlExpr) -> ControlFlow<()> {
            if matches!(expr, SqlExpr::AtTimeZone { .. })
                || matches!(expr, SqlExpr::Function(it) if it.name.to_string().eq_ignore_ascii_case("timezone"))
            {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        }
    }
    try_visit(statement, &mut Search).is_err()
}

/// Returns the time zone that a statement sets.
pub(super) fn setting(statement: &Statement) -> Option<String> {
    let Statement::Statement(statement) = statement else { return None };
    let value = match &**statement {
        SqlStatement::Set(Set::SetTimeZone { value, .. }) => value,
        SqlStatement::Set(Set::SingleAssignment { variable, values, .. })
            if variable.to_string().eq_ignore_ascii_case("timezone") =>
        {
            values.first()?
        }
        _ => return None,
    };
    let text = if let SqlExpr::Value(it) = value { it.value.clone().into_string() } else { None };
    Some(text.unwrap_or_else(|| value.to_string()))
}
