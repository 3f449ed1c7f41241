//! Finds the fields that a statement uses as text, among those that are only sometimes an object or a list.
//!
//! The other fields keep their structure, so that the meaning of an expression does not depend on the use of another field.

use datafusion::common::{DataFusionError, TableReference};
use datafusion::sql::parser::Statement;

use super::Session;
use crate::error::{StructureConflict, cause};
use crate::found::Tables;
use crate::json::Selector;
use crate::limits::VARYING_PARTS_TRIED_MAX;
use crate::usage::Usage;

/// A table, and the path to a part of its records.
pub(super) type Part = (TableReference, Vec<Selector>);

impl Session {
    /// Returns the parts to make text for another attempt at a statement that has failed with `error`, or `None` if the error is final.
    pub(super) async fn parts_used_as_text(
        &self,
        statement: &Statement,
        tables: &Tables,
        error: &DataFusionError,
    ) -> Option<Vec<Part>> {
        let mut all = Vec::new();
        for (name, found) in tables {
            if let Some(table) = found.records(&[], &self.time_zone()) {
                all.extend(table.varying_parts().map(|path| (name.clone(), path.clone())));
            }
        }
        if all.is_empty() {
            return None;
        }
        let Some(valid) = self.sufficient_parts(statement, tables, &all).await else {
            // An error about the text is the more useful one, unless it would hide that the structure is needed too.
            return cause::<StructureConflict>(error).is_none().then_some(all);
        };
        // Restore the structure of as many parts as possible, by bisection.
        let (mut text, mut groups) = (valid.clone(), vec![&valid[..]]);
        while let Some(group) = groups.pop() {
            let fewer: Vec<_> = text.iter().filter(|it| !group.contains(it)).cloned().collect();
            if self.is_valid_with(statement, tables, &fewer).await {
                text = fewer;
            } else if group.len() > 1 {
                let (first, second) = group.split_at(group.len() / 2);
                groups.extend([second, first]);
            }
        }
        // An error of the physical planner does not show which parts have caused it.
        Some(if text.is_empty() { all } else { text })
    }

    /// Returns a set of parts with which a statement can be planned. This is `all`, unless a part needs its structure although the
    /// syntax does not show it, as for `tags = ['a']` or behind an alias.
    async fn sufficient_parts(
        &self,
        statement: &Statement,
        tables: &Tables,
        all: &[Part],
    ) -> Option<Vec<Part>> {
        let usage = Usage::of(statement);
        let named = all.iter().filter(|it| usage.is_named(&it.1) && !usage.is_structured(&it.1));
        let mut sets = vec![all.to_vec()];
        for part in named.take(VARYING_PARTS_TRIED_MAX).filter(|_| all.len() > 1) {
            sets.extend([
                vec![part.clone()],
                all.iter().filter(|it| *it != part).cloned().collect(),
            ]);
        }
        for text in sets {
            if self.is_valid_with(statement, tables, &text).await {
                return Some(text);
            }
        }
        None
    }

    /// Returns whether a statement can be planned if these parts are text. This has no effect on the session.
    async fn is_valid_with(&self, statement: &Statement, tables: &Tables, text: &[Part]) -> bool {
        let (state, warnings) = (self.context.state(), self.warnings.read(Clone::clone));
        let planned = self.plan_on((statement.clone(), state.clone()), (tables, text), false);
        let is_valid = Box::pin(planned).await.is_ok_and(|it| self.analyze(&state, &it.0).is_ok());
        self.warnings.change(|all| *all = warnings);
        self.deregister(tables).is_ok() && is_valid
    }
}
