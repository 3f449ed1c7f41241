//! Gives `IGNORE NULLS` in `lag(abs(x) IGNORE NULLS)` to the outer call. The parser attaches it to the inner one.

use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::sqlparser::ast::{Expr, NullTreatment, VisitorMut};

/// The aggregate functions that accept the clause.
const AGGREGATES: [&str; 4] = ["any_value", "array_agg", "first_value", "last_value"];

/// Has one entry for each enclosing call, with the clause that an argument has passed to it.
#[derive(Default)]
pub(super) struct MoveNullTreatment(Vec<Option<NullTreatment>>);

impl VisitorMut for MoveNullTreatment {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::Function(_) = expr {
            self.0.push(None);
        }
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let Expr::Function(call) = expr else { return Continue(()) };
        call.null_treatment = self.0.pop().flatten().or(call.null_treatment);
        if call.null_treatment.is_some()
            && call.over.is_none()
            && !AGGREGATES.contains(&&*call.name.to_string().to_lowercase())
            && let Some(outer) = self.0.last_mut()
        {
            *outer = call.null_treatment.take();
        }
        Continue(())
    }
}
