//! Evaluates expressions and their operators. An expression that has a type error has no value (SPARQL 1.1, section 17.2).

use std::cmp::Ordering;

use super::function::Function;
use super::{Context, Evaluator, Row};
use crate::Result;
use crate::algebra::Expression;
use crate::budget::until;
use crate::term::Term;
use crate::value::{Typed, Value};

impl Evaluator<'_> {
    pub(super) fn term(&self, expression: &Expression, row: &Row) -> Result<Option<Term>> {
        let term = self.value(expression, row).map(Value::term);
        self.meter.check().map(|()| term)
    }

    pub(super) fn typed(&self, expression: &Expression, row: &Row) -> Result<Option<Typed>> {
        let typed = self.operand(expression, row);
        self.meter.check().map(|()| typed)
    }

    /// Returns whether a row passes a filter.
    pub(super) fn holds(&self, condition: &Expression, row: &Row) -> Result<bool> {
        let truth = self.truth(condition, row);
        self.meter.check().map(|()| truth == Some(true))
    }

    fn operand(&self, expression: &Expression, row: &Row) -> Option<Typed> {
        Some(self.value(expression, row)?.typed(self.meter))
    }

    fn truth(&self, expression: &Expression, row: &Row) -> Option<bool> {
        self.operand(expression, row)?.effective_boolean()
    }

    fn value(&self, expression: &Expression, row: &Row) -> Option<Value> {
        match expression {
            Expression::Operand(operand) => operand.value(&row.cells).cloned().map(Value::Term),
            Expression::Arithmetic(first, rest) => {
                rest.iter().try_fold(self.value(first, row)?, |left, (operator, right)| {
                    self.meter.defer(self.meter.check())?;
                    left.typed(self.meter).apply(*operator, &self.operand(right, row)?, self.meter)
                })
            }
            Expression::Exists(group) => {
                let context = Context { substituted: &row.cells, is_repeated: true };
                let mut start = Row::new(row.cells.clone());
                let found = until(|stop| self.group(group, &mut start, context, &mut |_| stop()));
                self.meter.defer(found).map(Value::Boolean)
            }
            Expression::Call(function, arguments) => {
                self.meter.defer(self.meter.check())?;
                self.call(*function, arguments, row)
            }
        }
    }

    /// Evaluates the operators, and the functions that need not all their arguments.
    fn call(&self, function: Function, arguments: &[Expression], row: &Row) -> Option<Value> {
        let operand = |index: usize| self.operand(&arguments[index], row);
        let is_ordered = |accepts: fn(Ordering) -> bool| {
            Some(operand(0)?.compare(&operand(1)?).order()?.is_some_and(accepts))
        };
        let truths = arguments.iter().map(|it| self.truth(it, row));
        Some(Value::Boolean(match function {
            Function::Or => any(truths)?,
            Function::And => !any(truths.map(|it| Some(!it?)))?,
            Function::Not => !self.truth(&arguments[0], row)?,
            Function::Equal => operand(0)?.equals(&operand(1)?)?,
            Function::NotEqual => !operand(0)?.equals(&operand(1)?)?,
            Function::Less => is_ordered(Ordering::is_lt)?,
            Function::LessOrEqual => is_ordered(Ordering::is_le)?,
            Function::Greater => is_ordered(Ordering::is_gt)?,
            Function::GreaterOrEqual => is_ordered(Ordering::is_ge)?,
            Function::In | Function::NotIn => {
                let left = operand(0);
                let tests = (1..arguments.len()).map(|it| left.as_ref()?.equals(&operand(it)?));
                any(tests)? == (function == Function::In)
            }
            Function::Bound => self.value(&arguments[0], row).is_some(),
            Function::If => {
                return self
                    .value(&arguments[if self.truth(&arguments[0], row)? { 1 } else { 2 }], row);
            }
            Function::Coalesce => return arguments.iter().find_map(|it| self.value(it, row)),
            _ => {
                let (mut terms, charge) =
                    (Vec::with_capacity(arguments.len()), self.meter.charge());
                for argument in arguments {
                    let term = self.value(argument, row)?.term();
                    self.meter.defer(charge.add(term.bytes()))?;
                    terms.push(term);
                }
                return self.apply(function, &terms, row);
            }
        }))
    }
}

/// Returns the disjunction of values, in which a true value outweighs an error.
fn any(values: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(false);
    for value in values {
        match value {
            Some(true) => return value,
            Some(false) => {}
            None => result = None,
        }
    }
    result
}
