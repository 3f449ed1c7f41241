//! Binds `CASE`.

use datafusion::logical_expr::{BinaryExpr, Case, Expr, Operator};
use pyralog_values::{Error, Result, Type};

use super::{Binder, Typed};
use crate::ast::{self, Expr as Sql};

impl Binder<'_> {
    pub(super) fn choice(
        &mut self,
        operand: Option<&Sql>,
        branches: &[ast::CaseWhen],
        otherwise: Option<&Sql>,
    ) -> Result<Typed> {
        let operand =
            operand.map(|it| self.expression(it).and_then(|it| self.known(it))).transpose()?;
        let (mut conditions, mut results) = (Vec::new(), Vec::new());
        for branch in branches {
            conditions.push(match &operand {
                Some(value) => {
                    let (value, other) =
                        (self.repeated(value)?, self.expression(&branch.condition)?);
                    self.compare(value, Operator::Eq, other)?
                }
                None => self.condition(&branch.condition)?.expr,
            });
            results.push(self.expression(&branch.result)?);
        }
        // `PostgreSQL` gives the last result precedence.
        results.insert(
            0,
            otherwise.map_or_else(|| Ok(Typed::null(Type::Unknown)), |it| self.expression(it))?,
        );
        let mut results = self.common(results, "CASE")?;
        results.rotate_left(1);
        let mut choice = branches_of(conditions, results);
        if let (Expr::Case(case), true) =
            (&mut choice.expr, operand.is_some_and(|it| it.expr.is_volatile()))
        {
            evaluate_once(case)?;
        }
        Ok(choice)
    }

    /// Returns `CASE WHEN condition THEN then ELSE otherwise END`.
    ///
    /// # Errors
    /// Fails if the results have no common type.
    pub fn case(&mut self, condition: Typed, then: Typed, otherwise: Typed) -> Result<Typed> {
        Ok(branches_of(vec![condition.expr], self.common(vec![then, otherwise], "CASE")?))
    }
}

/// Returns a `CASE`. The results have one type, and the last is that of `ELSE`.
pub(super) fn branches_of(conditions: Vec<Expr>, mut results: Vec<Typed>) -> Typed {
    let Typed { expr, sql_type } = results.pop().expect("there is a last result");
    if conditions.is_empty() {
        return Typed::new(expr, sql_type);
    }
    let otherwise = (!expr.as_literal().is_some_and(datafusion::common::ScalarValue::is_null))
        .then(|| Box::new(expr));
    let branches = conditions
        .into_iter()
        .zip(results)
        .map(|(condition, it)| (Box::new(condition), Box::new(it.expr)));
    Typed::new(Expr::Case(Case::new(None, branches.collect(), otherwise)), sql_type)
}

/// Moves the value that all conditions compare out of them, because a call such as `random()` must be made only once.
fn evaluate_once(case: &mut Case) -> Result<()> {
    for (condition, _) in &mut case.when_then_expr {
        match std::mem::take(&mut **condition) {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right })
                if *case.expr.get_or_insert_with(|| left.clone()) == left =>
            {
                *condition = right;
            }
            _ => {
                return Err(Error::unsupported(
                    "a CASE that compares a volatile value with several types",
                )
                .hint("cast the values after WHEN to one type"));
            }
        }
    }
    Ok(())
}
