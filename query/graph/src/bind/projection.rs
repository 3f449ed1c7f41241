//! Binds `WITH` and `RETURN`, with their aggregates, order and limits.

use std::collections::BTreeSet;

use super::expression::check;
use super::{Binder, Columns, Grouping, Scope, Variable, check_arity, slots};
use crate::error::{Error, Result};
use crate::plan::{Aggregate, AggregateFunction, Expr, Output, Slot, Step};
use crate::run::row_count;
use crate::syntax::{self, COUNT_ROWS, Form, Item, Operator, Position, Projection, SortKey};
use crate::typing::Type;
use crate::value::{Name, Value};

impl Binder<'_> {
    pub(super) fn with(&mut self, projection: &Projection) -> Result<()> {
        self.project(projection)?;
        projection.items.iter().find(|it| !it.is_named).map_or(Ok(()), |item| {
            let message = "an expression in WITH needs a name; add AS";
            Err(Error::syntax("NoExpressionAlias", message).at(item.expr.at.0))
        })
    }

    pub(super) fn result(&mut self, projection: &Projection) -> Result<Columns> {
        if projection.has_star && projection.items.is_empty() && self.scope.is_empty() {
            return Err(Error::syntax("NoVariablesInScope", "RETURN * needs a variable"));
        }
        self.project(projection)
    }

    fn project(&mut self, projection: &Projection) -> Result<Columns> {
        let items = self.items(projection)?;
        let is_grouped = items.iter().any(|it| has_aggregate(&it.expr));
        let variables = if is_grouped {
            self.aggregate(&items)?
        } else {
            self.assign(items.iter().map(|it| &it.expr))?
        };
        let names = items.iter().map(|it| Name::clone(&it.name));
        let columns: Columns = names.zip(variables.iter().copied()).collect();
        if projection.is_distinct && !is_grouped && !columns.is_empty() {
            self.distinct(slots(&columns))?;
        }
        self.spend(self.outer.as_ref().map_or(0, Scope::len))?;
        let mut projected = self.outer.clone().unwrap_or_default();
        projected.extend(columns.iter().cloned());
        // `ORDER BY` and `WHERE` also see the earlier variables, or else the expressions that have been returned.
        let mut grouping = Grouping::default();
        if is_grouped || projection.is_distinct {
            let earlier = std::mem::replace(&mut self.scope, projected.clone());
            let is_hidden = |it: &syntax::Expr| matches!(&it.form, Form::Variable(name) if projected.contains_key(name));
            let computed = items.into_iter().map(|it| it.expr).zip(variables);
            grouping.computed = computed.filter(|it| !is_hidden(&it.0)).collect();
            let parts: usize = projection.order.iter().map(|it| 1 + it.expr.operands.len()).sum();
            self.spend(parts * grouping.computed.len())?;
            if projection.order.iter().any(|it| is_ambiguous(&it.expr, &grouping.computed)) {
                grouping.computed.retain(|it| is_simple(&it.0) || has_aggregate(&it.0));
                grouping.ungrouped = earlier;
            }
        } else {
            self.scope.extend(columns.iter().cloned());
        }
        let outer = std::mem::replace(&mut self.grouping, grouping);
        self.order_and_filter(projection, &columns)?;
        (self.scope, self.grouping) = (projected, outer);
        Ok(columns)
    }

    /// Returns the items of a projection, with one for each variable in place of `*`.
    fn items(&mut self, projection: &Projection) -> Result<Vec<Item>> {
        let variables = self.scope.keys().take_while(|_| projection.has_star).map(|name| Item {
            expr: syntax::Expr::leaf(Form::Variable(Name::clone(name)), Position(0)),
            name: Name::clone(name),
            is_named: true,
        });
        let items: Vec<_> = variables.chain(projection.items.iter().cloned()).collect();
        let mut names = BTreeSet::new();
        if let Some(Item { name, expr, .. }) = items.iter().find(|it| !names.insert(&it.name)) {
            let message = format!("two columns have the name `{name}`");
            return Err(Error::syntax("ColumnNameConflict", message).at(expr.at.0));
        }
        self.spend(items.len()).map(|()| items)
    }

    /// Computes expressions, and returns the variables that hold them.
    fn assign<'e>(
        &mut self,
        exprs: impl Iterator<Item = &'e syntax::Expr>,
    ) -> Result<Vec<Variable>> {
        let (mut variables, mut assignments) = (Vec::new(), Vec::new());
        for expr in exprs {
            variables.push(match self.expression(expr)? {
                (Expr::Slot(slot), value_type) => Variable { slot, value_type },
                (expr, value_type) => {
                    let variable = self.variable(value_type);
                    assignments.push((variable.slot, expr));
                    variable
                }
            });
        }
        self.open.steps.extend((!assignments.is_empty()).then_some(Step::Assign(assignments)));
        Ok(variables)
    }

    /// Groups by the items without aggregates, and returns the variable of each item.
    fn aggregate(&mut self, items: &[Item]) -> Result<Vec<Variable>> {
        let (exprs, weight) = (items.iter().map(|it| &it.expr), self.weight.take());
        let keys = exprs.clone().filter(|it| !has_aggregate(it));
        let key_variables = self.assign(keys.clone())?;
        let key_slots: Vec<_> = key_variables.iter().map(|it| it.slot).collect();
        let (mut grouping, mut scope, mut outputs) =
            (Grouping::default(), Scope::new(), key_slots.clone());
        for (key, variable) in keys.zip(key_variables.iter().copied()) {
            match &key.form {
                Form::Variable(name) => scope.extend([(Name::clone(name), variable)]),
                _ if is_simple(key) => grouping.computed.push((key.clone(), variable)),
                _ => {}
            }
        }
        let mut aggregates = Vec::new();
        for call in exprs.clone().flat_map(aggregate_calls) {
            let (aggregate, value_type) =
                self.aggregate_call(call, weight).map_err(|it| it.at(call.at.0))?;
            let variable = self.variable(value_type);
            aggregates.push(aggregate);
            outputs.push(variable.slot);
            grouping.computed.push((call.clone(), variable));
        }
        self.barrier(Output::Groups { keys: key_slots, aggregates }, outputs)?;
        let (earlier, outer) = (
            std::mem::replace(&mut self.scope, scope),
            std::mem::replace(&mut self.grouping, grouping),
        );
        self.grouping.ungrouped = earlier;
        let mut results = self.assign(exprs.clone().filter(|it| has_aggregate(it)))?.into_iter();
        self.scope = std::mem::replace(&mut self.grouping, outer).ungrouped;
        let mut key_variables = key_variables.into_iter();
        let next = |it| if has_aggregate(it) { results.next() } else { key_variables.next() };
        Ok(exprs.filter_map(next).collect())
    }

    fn aggregate_call(
        &mut self,
        call: &syntax::Expr,
        weight: Option<Slot>,
    ) -> Result<(Aggregate, Type)> {
        use AggregateFunction as Function;
        let Form::Call { name, is_distinct } = &call.form else { unreachable!("it is a call") };
        let function = aggregate_function(name).expect("it is a call of an aggregate function");
        let arity = match function {
            Function::Tally => 0,
            Function::ContinuousPercentile | Function::DiscretePercentile => 2,
            _ => 1,
        };
        check_arity(name, call.operands.len(), arity..=arity)?;
        if call.operands.iter().any(has_aggregate) {
            return Err(Error::syntax("NestedAggregation", "an aggregate cannot contain another"));
        }
        let (mut arguments, usage) = self.tracked(|binder| {
            call.operands.iter().map(|it| binder.expression(it)).collect::<Result<Vec<_>>>()
        })?;
        if usage.is_random {
            return Err(Error::syntax(
                "NonConstantExpression",
                "an aggregate cannot contain rand()",
            ));
        }
        let input = arguments.first().map_or(Type::NULL, |it| it.1);
        let value_type = aggregate_type(function, input)?;
        let number = |it: i64| Expr::Literal(it.into());
        let (function, argument) = match (function, weight) {
            (_, Some(weight)) => (Function::Tally, Expr::Slot(weight)),
            (Function::Tally, _) => (function, number(1)),
            (Function::Count, _) if !is_distinct => {
                let is_null = Expr::Operator(Operator::IsNull, vec![arguments.remove(0).0]);
                (
                    Function::Tally,
                    Expr::Operator(Operator::Case, vec![is_null, number(0), number(1)]),
                )
            }
            _ if arity == 1 => (function, arguments.remove(0).0),
            _ => (
                function,
                Expr::Operator(Operator::List, arguments.into_iter().map(|it| it.0).collect()),
            ),
        };
        Ok((Aggregate { function, is_distinct: *is_distinct, argument }, value_type))
    }

    fn order_and_filter(&mut self, projection: &Projection, columns: &Columns) -> Result<()> {
        let (condition, usage) = self.tracked(|binder| {
            projection.condition.as_ref().map(|it| binder.condition(it)).transpose()
        })?;
        let (skip, limit) =
            (self.bound(projection.skip.as_ref())?, self.bound(projection.limit.as_ref())?);
        if !projection.order.is_empty() {
            let keys = projection.order.iter().map(|SortKey { expr, is_descending }| {
                Ok(SortKey { expr: self.expression(expr)?.0, is_descending: *is_descending })
            });
            let keys = keys.collect::<Result<_>>()?;
            let known = |bound: &Expr| match bound {
                Expr::Literal(value) => row_count(value).ok(), // The step reports an invalid number.
                _ => None,
            };
            let skipped = skip.as_ref().map_or(Some(0), known);
            let fetch =
                skipped.zip(limit.as_ref().and_then(known)).and_then(|it| it.0.checked_add(it.1));
            let slots: Vec<_> = slots(columns).into_iter().chain(usage.reads).collect();
            self.barrier(Output::Sorted { slots: slots.clone(), keys, fetch }, slots)?;
        }
        if skip.is_some() || limit.is_some() {
            let id = self.variable(Type::NULL).slot;
            let [skip, limit] = [(skip, 0), (limit, i64::MAX)]
                .map(|(bound, default)| bound.unwrap_or(Expr::Literal(Value::Integer(default))));
            self.open.steps.push(Step::Slice { id, skip, limit });
        }
        self.open.steps.extend(condition.map(Step::Filter));
        Ok(())
    }

    /// Binds the number after `SKIP` or `LIMIT`.
    fn bound(&mut self, expr: Option<&syntax::Expr>) -> Result<Option<Expr>> {
        let Some(expr) = expr else { return Ok(None) };
        let (bound, usage) = self.tracked(|it| it.typed(expr, Type::INTEGER))?;
        if !usage.reads.is_empty() {
            let message = "SKIP and LIMIT cannot depend on variables";
            return Err(Error::syntax("NonConstantExpression", message).at(expr.at.0));
        }
        if let Form::Literal(value) = &expr.form {
            row_count(value).map_err(|error| error.at(expr.at.0))?;
        }
        Ok(Some(bound))
    }
}

pub(super) fn aggregate_function(name: &str) -> Option<AggregateFunction> {
    Some(match name {
        COUNT_ROWS => AggregateFunction::Tally,
        "count" => AggregateFunction::Count,
        "sum" => AggregateFunction::Sum,
        "avg" => AggregateFunction::Average,
        "min" => AggregateFunction::Min,
        "max" => AggregateFunction::Max,
        "collect" => AggregateFunction::Collect,
        "stdev" => AggregateFunction::SampleDeviation,
        "stdevp" => AggregateFunction::PopulationDeviation,
        "percentilecont" => AggregateFunction::ContinuousPercentile,
        "percentiledisc" => AggregateFunction::DiscretePercentile,
        _ => return None,
    })
}

fn aggregate_type(function: AggregateFunction, input: Type) -> Result<Type> {
    use AggregateFunction as Function;
    let has_durations = input.overlaps(Type::TEMPORAL);
    let (expected, result) = match function {
        Function::Tally | Function::Count => (Type::ANY, Type::INTEGER),
        Function::Min | Function::Max => (Type::ANY, input),
        Function::Collect => (Type::ANY, input.list()),
        // The sum of no values is the integer 0.
        Function::Sum if input == Type::FLOAT => (Type::FLOAT, Type::FLOAT),
        Function::Sum => (Type::NUMBER | Type::TEMPORAL, input | Type::INTEGER),
        Function::Average if has_durations => (Type::TEMPORAL, Type::FLOAT | Type::TEMPORAL),
        Function::DiscretePercentile => (Type::NUMBER, input),
        _ => (Type::NUMBER, Type::FLOAT),
    };
    check(input, expected).map(|()| result)
}

pub(super) fn is_aggregate(expr: &syntax::Expr) -> bool {
    matches!(&expr.form, Form::Call { name, .. } if aggregate_function(name).is_some())
}

/// Returns the operands that are evaluated once for each value of an expression. Only they may contain aggregates.
fn direct_operands(expr: &syntax::Expr) -> &[syntax::Expr] {
    match expr.form {
        Form::Iteration(..) => &expr.operands[..1],
        Form::Reduce { .. } => &expr.operands[..2],
        Form::Subquery(..) => &[],
        _ => &expr.operands,
    }
}

fn has_aggregate(expr: &syntax::Expr) -> bool {
    is_aggregate(expr) || direct_operands(expr).iter().any(has_aggregate)
}

pub(super) fn aggregate_calls(expr: &syntax::Expr) -> Vec<&syntax::Expr> {
    if is_aggregate(expr) {
        return vec![expr];
    }
    direct_operands(expr).iter().flat_map(aggregate_calls).collect()
}

/// Returns whether an expression is a variable or a property of one. Only such a grouping key may stand next to an aggregate.
fn is_simple(expr: &syntax::Expr) -> bool {
    match &expr.form {
        Form::Operator(Operator::Property(_)) => is_simple(&expr.operands[0]),
        form => matches!(form, Form::Variable(_)),
    }
}

/// Returns whether a sort key combines an aggregate with a grouping key that is not simple.
fn is_ambiguous(key: &syntax::Expr, computed: &[(syntax::Expr, Variable)]) -> bool {
    let is_computed = |expr: &syntax::Expr| computed.iter().any(|it| it.0 == *expr);
    let is_complex_key =
        |it: &syntax::Expr| is_computed(it) && !is_simple(it) && !has_aggregate(it);
    has_aggregate(key) && !is_computed(key) && key.operands.iter().any(is_complex_key)
}
