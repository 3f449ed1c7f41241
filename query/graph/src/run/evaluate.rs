//! Evaluates expressions on a row.

use std::sync::Arc;

use super::matching::TrailEdge;
use super::{Context, Stop, is_done};
use crate::error::{Error, Result};
use crate::plan::{Expr, Slot, Step};
use crate::syntax::{Iteration, Operator, Subquery};
use crate::temporal::{self, Argument};
use crate::typing::Type;
use crate::value::{Nested, Value};

impl Context<'_> {
    /// Returns the value of an expression. It changes only the slots of its own variables.
    pub(crate) fn evaluate(&self, expr: &Expr, row: &mut [Value]) -> Result<Value> {
        match expr {
            Expr::Literal(value) => Ok(value.clone()),
            Expr::Slot(slot) => Ok(row[*slot].clone()),
            Expr::Operator(operator, operands) => self.operator(operator, operands, row),
            Expr::Call(function, arguments) => {
                function.call(self, &self.evaluate_all(arguments, row)?)
            }
            Expr::TemporalCall(name, arguments) => {
                let values = self.evaluate_all(arguments, row)?;
                let arguments = values.iter().map(temporal_argument).collect::<Result<Vec<_>>>()?;
                Ok(temporal::call(name, &arguments, self.scratch.clocks)?.into())
            }
            Expr::Iteration(kind, slot, operands) => self.iterate(*kind, *slot, operands, row),
            Expr::Reduce { accumulator, variable, operands } => {
                let Some(items) = self.list(&operands[0], row)? else { return Ok(Value::Null) };
                let _memory = self.budget().lease(Value::List(Arc::clone(&items)).bytes())?;
                row[*accumulator] = self.evaluate(&operands[1], row)?;
                for item in items.iter() {
                    self.budget().check()?;
                    row[*variable] = item.clone();
                    row[*accumulator] = self.evaluate(&operands[2], row)?;
                }
                Ok(std::mem::take(&mut row[*accumulator]))
            }
            Expr::Path(chain) => self.path(chain, row, &[]),
            Expr::Subquery(kind, steps, result) => self.subquery(*kind, steps, result, row),
        }
    }

    pub(super) fn evaluate_all(&self, exprs: &[Expr], row: &mut [Value]) -> Result<Vec<Value>> {
        let mut memory = self.budget().lease(0)?;
        let values = exprs.iter().map(|expr| {
            let value = self.evaluate(expr, row)?;
            memory.grow(value.bytes()).map(|()| value)
        });
        values.collect()
    }

    /// Evaluates a condition. `None` stands for null.
    fn truth(&self, condition: &Expr, row: &mut [Value]) -> Result<Option<bool>> {
        match self.evaluate(condition, row)? {
            Value::Null => Ok(None),
            Value::Boolean(value) => Ok(Some(value)),
            other => Err(other.mismatch(Type::BOOLEAN)),
        }
    }

    pub(super) fn holds(&self, condition: &Expr, row: &mut [Value]) -> Result<bool> {
        Ok(self.truth(condition, row)? == Some(true))
    }

    pub(super) fn all_hold(&self, conditions: &[Expr], row: &mut [Value]) -> Result<bool> {
        for condition in conditions {
            if !self.holds(condition, row)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Evaluates a list. `None` stands for null.
    pub(super) fn list(
        &self,
        list: &Expr,
        row: &mut [Value],
    ) -> Result<Option<Arc<Nested<Vec<Value>>>>> {
        match self.evaluate(list, row)? {
            Value::Null => Ok(None),
            Value::List(items) => Ok(Some(items)),
            other => Err(other.mismatch(Type::LIST)),
        }
    }

    /// Evaluates the operators that do not always need all their operands, and passes the others on.
    fn operator(&self, operator: &Operator, operands: &[Expr], row: &mut [Value]) -> Result<Value> {
        self.budget().check()?;
        match (operator, operands) {
            (Operator::And | Operator::Or | Operator::Xor, _) => {
                self.connect(operator, operands, row)
            }
            (Operator::Not, [operand]) => Ok(self.truth(operand, row)?.map(|it| !it).into()),
            (Operator::Compare(chain), [first, others @ ..]) => {
                let (mut left, mut result) = (self.evaluate(first, row)?, Some(true));
                for (comparison, right) in chain.iter().zip(others) {
                    let (_memory, right) =
                        (self.budget().lease(left.bytes())?, self.evaluate(right, row)?);
                    match comparison.apply(&left, &right) {
                        Some(false) => return Ok(false.into()),
                        outcome => (left, result) = (right, result.and(outcome)),
                    }
                }
                Ok(result.into())
            }
            (Operator::Case, [branches @ .., default]) => {
                for [condition, result] in branches.as_chunks().0 {
                    if self.holds(condition, row)? {
                        return self.evaluate(result, row);
                    }
                }
                self.evaluate(default, row)
            }
            (Operator::SimpleCase, [subject, branches @ .., default]) => {
                let subject = self.evaluate(subject, row)?;
                let _memory = self.budget().lease(subject.bytes())?;
                for [candidate, result] in branches.as_chunks().0 {
                    if subject.equals(&self.evaluate(candidate, row)?) == Some(true) {
                        return self.evaluate(result, row);
                    }
                }
                self.evaluate(default, row)
            }
            (Operator::Coalesce, _) => {
                let mut values = operands.iter().map(|it| self.evaluate(it, row));
                values.find(|it| !matches!(it, Ok(Value::Null))).unwrap_or(Ok(Value::Null))
            }
            (Operator::List, _) => Value::list(self.evaluate_all(operands, row)?),
            (Operator::Map(keys), _) => {
                Value::map(keys.iter().cloned().zip(self.evaluate_all(operands, row)?))
            }
            (_, [Expr::Slot(slot)]) => self.unary(operator, &row[*slot]),
            (_, [operand]) => self.unary(operator, &self.evaluate(operand, row)?),
            (_, [left, right]) => {
                let left = self.evaluate(left, row)?;
                let _memory = self.budget().lease(left.bytes())?;
                self.binary(operator, &left, &self.evaluate(right, row)?)
            }
            _ => super::operators::slice(&self.evaluate_all(operands, row)?),
        }
    }

    /// Evaluates `AND`, `OR` or `XOR`.
    fn connect(&self, operator: &Operator, operands: &[Expr], row: &mut [Value]) -> Result<Value> {
        let mut result = Some(*operator == Operator::And);
        for operand in operands {
            result = match (operator, self.truth(operand, row)?) {
                (Operator::And, Some(false)) => return Ok(false.into()),
                (Operator::Or, Some(true)) => return Ok(true.into()),
                (Operator::Xor, Some(value)) => result.map(|it| it != value),
                (_, value) => value.and(result),
            };
        }
        Ok(result.into())
    }

    fn iterate(
        &self,
        kind: Iteration,
        slot: Slot,
        operands: &[Expr],
        row: &mut [Value],
    ) -> Result<Value> {
        let Some(items) = self.list(&operands[0], row)? else { return Ok(Value::Null) };
        let mut memory = self.budget().lease(Value::List(Arc::clone(&items)).bytes())?;
        let (mut results, mut matches, mut has_null) =
            (Nested::<Vec<Value>>::default(), 0_usize, false);
        for item in items.iter() {
            self.budget().check()?;
            row[slot] = item.clone();
            match (kind, self.truth(&operands[1], row)?) {
                (Iteration::Collect, Some(true)) => {
                    let result = self.evaluate(&operands[2], row)?;
                    memory.grow(result.bytes())?;
                    results.push(result)?;
                }
                (Iteration::Any, Some(true)) => return Ok(true.into()),
                (Iteration::All, Some(false)) | (Iteration::None, Some(true)) => {
                    return Ok(false.into());
                }
                (_, Some(is_match)) => matches += usize::from(is_match),
                (_, None) => has_null = true,
            }
        }
        Ok(match kind {
            Iteration::Collect => Value::List(Arc::new(results)),
            Iteration::Single if matches > 1 => false.into(),
            _ if has_null => Value::Null,
            Iteration::Single => (matches == 1).into(),
            _ => (kind != Iteration::Any).into(),
        })
    }

    fn subquery(
        &self,
        kind: Subquery,
        steps: &[Step],
        result: &Expr,
        row: &mut [Value],
    ) -> Result<Value> {
        let (mut results, mut count) = (Nested::<Vec<Value>>::default(), 0_i64);
        let mut memory = self.budget().lease(0)?;
        self.start(steps, row)?;
        is_done(self.run(steps, row, &mut |row| {
            count += 1;
            match kind {
                Subquery::Exists => Err(Stop::Done),
                Subquery::Count => Ok(()),
                Subquery::Collect => {
                    let result = self.evaluate(result, row)?;
                    memory.grow(result.bytes())?;
                    Ok(results.push(result)?)
                }
            }
        }))?;
        Ok(match kind {
            Subquery::Exists => (count > 0).into(),
            Subquery::Count => count.into(),
            Subquery::Collect => Value::List(Arc::new(results)),
        })
    }

    /// Builds a path. The ends of the relationships in `known` need not be read.
    pub(super) fn path(&self, chain: &[Slot], row: &[Value], known: &[TrailEdge]) -> Result<Value> {
        let mut ids = Vec::with_capacity(chain.len());
        for slot in chain {
            match &row[*slot] {
                // A list of relationships has already added its last node.
                Value::Node(_) if ids.len() % 2 == 1 => {}
                Value::Node(id) | Value::Relationship(id) => ids.push(*id),
                Value::List(edges) => {
                    for edge in edges.iter() {
                        let Value::Relationship(id) = edge else {
                            return Err(edge.mismatch(Type::RELATIONSHIP));
                        };
                        let (one, other) = match known.iter().find(|it| it.hop.edge == *id) {
                            Some(edge) => (edge.from, edge.hop.node),
                            None => self.reader.edge(*id).map(|it| (it.source, it.target))?,
                        };
                        ids.extend([*id, if ids.last() == Some(&one) { other } else { one }]);
                    }
                }
                other => return Err(other.mismatch(Type::ENTITY)),
            }
        }
        Ok(Value::Path(ids.into()))
    }
}

fn temporal_argument(value: &Value) -> Result<Argument<'_>> {
    Ok(match value {
        Value::Null => Argument::Null,
        Value::Integer(number) => Argument::Integer(*number),
        Value::Float(number) => Argument::Float(*number),
        Value::String(text) => Argument::String(text),
        Value::Temporal(value) => Argument::Temporal(*value.0),
        Value::Map(entries) => {
            let entries = entries.iter().map(|(key, it)| Ok((&**key, temporal_argument(it)?)));
            Argument::Map(entries.collect::<Result<_>>()?)
        }
        _ => {
            return Err(Error::wrong_type(format_args!(
                "{} is not part of a date or time",
                value.kind()
            )));
        }
    })
}
