//! The variables with which a session chooses how queries find their rows. They have the names that pgvector and `PostgreSQL` use.

use std::sync::Arc;

use datafusion::prelude::{SessionConfig, SessionContext};
use datafusion::sql::sqlparser::ast::Expr;
use pyralog_search::integer;
use pyralog_search::limits::{EF_SEARCH, EF_SEARCH_DEFAULT};

use crate::failure::Failure;

const EF_SEARCH_NAME: &str = "hnsw.ef_search";
const ENABLED_NAME: &str = "enable_indexscan";
const REUSE_NAME: &str = "enable_memoize";

/// The values of the variables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlanSettings {
    /// The candidates that a search in a vector index keeps.
    pub ef_search: usize,
    /// Whether queries use search indexes. Without them, every vector search is exact.
    pub uses_indexes: bool,
    /// Whether a repeated query on a log reuses its partial aggregates.
    pub reuses_aggregates: bool,
}

impl Default for PlanSettings {
    fn default() -> Self {
        Self { ef_search: EF_SEARCH_DEFAULT, uses_indexes: true, reuses_aggregates: true }
    }
}

impl PlanSettings {
    /// The names of the variables, and their defaults.
    pub const VARIABLES: [(&str, &str); 3] =
        [(EF_SEARCH_NAME, "64"), (ENABLED_NAME, "on"), (REUSE_NAME, "on")];

    /// Returns the values of a session.
    #[must_use]
    pub fn of(config: &SessionConfig) -> Self {
        config.get_extension::<Self>().map_or_default(|it| *it)
    }

    /// Makes these the values of a session.
    pub fn apply_to(self, context: &SessionContext) {
        context.state_ref().write().config_mut().set_extension(Arc::new(self));
    }

    /// Returns the default of a variable, if it is one of [`Self::VARIABLES`].
    #[must_use]
    pub fn default_of(name: &str) -> Option<&'static str> {
        Self::VARIABLES.iter().find(|it| it.0 == name).map(|it| it.1)
    }

    /// Returns the values after a change of one of [`Self::VARIABLES`].
    ///
    /// # Errors
    /// Fails if the value is invalid.
    pub fn with(self, name: &str, value: &str) -> Result<Self, Failure> {
        let switched = |is_on| {
            if name == REUSE_NAME {
                Self { reuses_aggregates: is_on, ..self }
            } else {
                Self { uses_indexes: is_on, ..self }
            }
        };
        Ok(match (name, &*value.to_lowercase()) {
            (EF_SEARCH_NAME, "default") => Self { ef_search: EF_SEARCH_DEFAULT, ..self },
            (EF_SEARCH_NAME, _) => Self { ef_search: integer(name, value, &EF_SEARCH)?, ..self },
            (_, "default" | "on" | "true" | "yes" | "1") => switched(true),
            (_, "off" | "false" | "no" | "0") => switched(false),
            _ => {
                return Err(
                    Failure::usage(format!("{name} must be on or off")).with_sqlstate("22023")
                );
            }
        })
    }

    /// Returns the names and the values of the variables.
    pub(crate) fn values(self) -> [(&'static str, String); 3] {
        let switch = |is_on| if is_on { "on" } else { "off" }.to_owned();
        [
            (EF_SEARCH_NAME, self.ef_search.to_string()),
            (ENABLED_NAME, switch(self.uses_indexes)),
            (REUSE_NAME, switch(self.reuses_aggregates)),
        ]
    }
}

/// Returns a name or a literal without its quotes.
pub(crate) fn plain_text(expr: &Expr) -> String {
    match expr {
        Expr::Identifier(name) => name.value.clone(),
        Expr::Value(it) if let Some(text) = it.value.clone().into_string() => text,
        other => other.to_string(),
    }
}
