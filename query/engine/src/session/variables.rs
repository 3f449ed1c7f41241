//! `SET`, `RESET` and `SHOW`: the time zone, the variables of searches, and the options of `DataFusion`.

use datafusion::common::config::ConfigField as _;
use datafusion::sql::parser::{ResetStatement, Statement};
use pyralog_sql::ast::{self, Set};
use pyralog_sql::syntax::dotted;
use pyralog_values::time::Zone;

use super::{Session, sql_of};
use crate::failure::Failure;
use crate::search::settings::{PlanSettings, plain_text};

const TIME_ZONE: &str = "timezone";

pub(super) fn unknown(name: &str) -> Failure {
    Failure::usage(format!("there is no variable `{name}`"))
        .with_sqlstate("42704")
        .hint("SHOW ALL lists the variables")
}

impl Session {
    /// Returns the time zone in which the session shows times, and reads times that have no offset.
    #[must_use]
    pub fn time_zone(&self) -> String {
        self.environment.zone.to_string()
    }

    /// Sets the time zone, by its IANA name or as an offset.
    ///
    /// # Errors
    /// Fails if the time zone is unknown.
    pub fn set_time_zone(&mut self, zone: &str) -> Result<(), Failure> {
        let is_default = ["default", "local"].contains(&&*zone.to_lowercase());
        let parsed = if is_default { Some(Zone::default()) } else { zone.parse().ok() };
        self.environment.zone = parsed.ok_or_else(|| {
            let failure =
                Failure::usage(format!("unknown time zone `{zone}`")).with_sqlstate("22023");
            failure.hint("use a name such as 'Europe/Berlin', or an offset such as '+02:00'")
        })?;
        // External tables read their local times in this zone.
        self.context.state_ref().write().config_mut().options_mut().execution.time_zone =
            Some(self.time_zone());
        Ok(())
    }

    /// Executes a `SET` or `RESET` statement. Returns `false` for any other statement.
    pub(super) fn set_variable(&mut self, statement: &Statement) -> Result<bool, Failure> {
        let (name, value) = match (statement, sql_of(statement)) {
            (_, Some(ast::Statement::Set(Set::SetTimeZone { value, .. }))) => {
                (TIME_ZONE.to_owned(), plain_text(value))
            }
            (_, Some(ast::Statement::Set(Set::SingleAssignment { variable, values, .. })))
                if let [value] = &values[..] =>
            {
                (dotted(variable).to_lowercase(), plain_text(value))
            }
            (Statement::Reset(ResetStatement::Variable(name)), _) => {
                (dotted(name).to_lowercase(), "default".to_owned())
            }
            _ => return Ok(false),
        };
        let state = self.context.state_ref();
        if name == TIME_ZONE {
            self.set_time_zone(&value)?;
        } else if PlanSettings::default_of(&name).is_some() {
            let old = PlanSettings::of(state.read().config());
            old.with(&name, &value)?.apply_to(&self.context);
        } else if self.variables().iter().all(|it| it.0 != name) {
            return Err(unknown(&name));
        } else if value.eq_ignore_ascii_case("default") {
            state.write().config_mut().options_mut().reset(&name)?;
        } else {
            state.write().config_mut().options_mut().set(&name, &value)?;
        }
        Ok(true)
    }

    /// Returns the names and the values of all variables.
    pub(super) fn variables(&self) -> Vec<(String, Option<String>)> {
        let state = self.context.state();
        let own = PlanSettings::of(state.config())
            .values()
            .into_iter()
            .chain([(TIME_ZONE, self.time_zone())]);
        // The binder reads none of these, so they would have no effect.
        let ignored =
            ["datafusion.sql_parser.", "datafusion.catalog.", "datafusion.execution.time_zone"];
        let options = state
            .config_options()
            .entries()
            .into_iter()
            .filter(|it| !ignored.iter().any(|start| it.key.starts_with(start)));
        own.map(|(name, value)| (name.to_owned(), Some(value)))
            .chain(options.map(|it| (it.key, it.value)))
            .collect()
    }
}
