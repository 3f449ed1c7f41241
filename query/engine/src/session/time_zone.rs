//! The time zone of a session.

use datafusion::arrow::array::timezone::Tz;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Expr as SqlExpr, Set, Statement as SqlStatement};

use super::Session;
use crate::failure::Failure;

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
        let state = self.context.state_ref();
        state.write().config_mut().options_mut().execution.time_zone = Some(zone.to_owned());
        // Functions such as `now` copy the time zone when they are created.
        let config = self.context.copied_config();
        let functions: Vec<_> = state.read().scalar_functions().values().cloned().collect();
        for function in
            functions.iter().filter_map(|it| it.inner().with_updated_config(config.options()))
        {
            self.context.register_udf(function);
        }
        Ok(())
    }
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
