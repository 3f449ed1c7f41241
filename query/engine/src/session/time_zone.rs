//! The time zone of a session.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::array::timezone::Tz;
use datafusion::common::Result;
use datafusion::execution::{FunctionRegistry as _, SessionState};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr as SqlExpr, Set, Statement as SqlStatement, VisitorMut,
};

use super::Session;
use crate::failure::{Failure, explain};
use crate::statement::try_visit;

/// UTC, in another spelling than the zone of `_time`. It is for statements in a session without a time zone.
pub(super) const IMPLIED_ZONE: &str = "+00:00";

impl Session {
    /// Returns the time zone in which the session shows times, and reads times that have no offset.
    #[must_use]
    pub fn time_zone(&self) -> String {
        let zone = self.context.state_ref().read().config_options().execution.time_zone.clone();
        zone.unwrap_or_else(|| "UTC".to_owned())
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

/// Returns `state` with [`IMPLIED_ZONE`] if it has no time zone and the statement has `AT TIME ZONE`. Without a zone, `now()` and
/// `TIMESTAMPTZ` print no offset, and `AT TIME ZONE` would take them for local times.
pub(super) fn implied_for(
    state: &SessionState,
    statement: &mut Statement,
) -> Result<Option<SessionState>> {
    // A later statement may convert the columns of a table.
    let is_table = matches!(statement, Statement::Statement(it) if matches!(**it, SqlStatement::CreateTable(_)));
    if state.config_options().execution.time_zone.is_some()
        || !(is_table || has_conversion(statement))
    {
        return Ok(None);
    }
    let mut state = state.clone();
    apply(&mut state, IMPLIED_ZONE)?;
    Ok(Some(state))
}

/// Returns whether a statement has `AT TIME ZONE`.
fn has_conversion(statement: &mut Statement) -> bool {
    struct Search;
    impl VisitorMut for Search {
        type Break = ();

        fn pre_visit_expr(&mut self, expr: &mut SqlExpr) -> ControlFlow<()> {
            if matches!(expr, SqlExpr::AtTimeZone { .. }) {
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
