//! Binds the subqueries of expressions.

use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison, SetQuantifier};
use datafusion::logical_expr::{Expr, LogicalPlan, Operator, lit};
use pyralog_values::{Datum, Error, Result, Type};

use super::choice::branches_of;
use super::comparison::comparison_operator;
use super::scope::{Clause, Item, Rows};
use super::{Binder, Invocation, Typed, nodes};
use crate::ast;

impl Binder<'_> {
    fn subquery_rows(&mut self, query: &ast::Query) -> Result<Rows> {
        if self.level().clause == Clause::Row {
            return Err(Clause::Row.forbids("0A000", "subqueries"));
        }
        let rows = self.without_recursion("a subquery", |binder| binder.rows(query, &[]))?;
        self.materialize(rows)
    }

    pub(super) fn exists(&mut self, query: &ast::Query) -> Result<Expr> {
        let plan = self.subquery_rows(query)?.plan;
        has_row(plan)
    }

    pub(super) fn scalar_subquery(&mut self, query: &ast::Query) -> Result<Typed> {
        let Rows { plan, items } = self.subquery_rows(query)?;
        Ok(Typed::new(Expr::ScalarSubquery(nodes::subquery(plan)), only(items)?.sql_type))
    }

    /// Binds a subquery that returns at most one row, as a record.
    pub(super) fn row_subquery(&mut self, query: &ast::Query) -> Result<Typed> {
        let Rows { plan, items } = self.subquery_rows(query)?;
        let row = self.record(
            items
                .into_iter()
                .enumerate()
                .map(|(position, it)| (format!("f{position}"), it.value))
                .collect(),
            true,
        )?;
        self.value_of(plan, row)
    }

    /// Binds `ARRAY(query)`, whose elements have the order of the rows.
    pub(super) fn array_subquery(&mut self, query: &ast::Query) -> Result<Typed> {
        if self.level().clause == Clause::Row {
            return Err(Clause::Row.forbids("0A000", "subqueries"));
        }
        let (rows, order) =
            self.without_recursion("a subquery", |binder| binder.sorted_rows(query, &[]))?;
        let invocation = Invocation { order, ..Invocation::default() };
        self.nested(Clause::Output, |binder| {
            let array =
                binder.invoke("array_agg", vec![only(rows.items)?], &[], Some(&invocation))?;
            let empty = Typed::constant(&Datum::List(Vec::new()), array.sql_type.clone())?;
            let array = branches_of(vec![array.expr.clone().is_null()], vec![empty, array]);
            let calls = std::mem::take(&mut binder.level().aggregates.all)
                .into_iter()
                .map(|(call, it)| call.alias(it.name));
            binder.value_of(nodes::aggregate(rows.plan, Vec::new(), calls.collect())?, array)
        })
    }

    fn value_of(&mut self, plan: LogicalPlan, value: Typed) -> Result<Typed> {
        let Rows { plan, items } =
            self.materialize(Rows { plan, items: vec![Item::new("value", value)] })?;
        Ok(Typed::new(Expr::ScalarSubquery(nodes::subquery(plan)), only(items)?.sql_type))
    }

    /// Binds `left operator ANY (query)`. Unless it `minds_null`, the result may be false instead of null.
    pub(super) fn any_row(
        &mut self,
        left: &ast::Expr,
        symbol: &str,
        query: &ast::Query,
        minds_null: bool,
    ) -> Result<Expr> {
        let (mut left, Rows { plan, items }) = (self.operand(left)?, self.subquery_rows(query)?);
        let mut right: Vec<_> = items.into_iter().map(|it| it.value).collect();
        if left.len() != right.len()
            && !matches!(&left[..], [Typed { sql_type: Type::Record(_), .. }])
        {
            return Err(Error::new(
                "42601",
                format!(
                    "the subquery must return {} columns, but returns {}",
                    left.len(),
                    right.len()
                ),
            ));
        }
        let operator = comparison_operator(symbol);
        if let (Some(operator), 1, 1) = (operator, left.len(), right.len()) {
            let mut keys =
                self.comparable(vec![left.swap_remove(0), right.swap_remove(0)], operator)?;
            let subquery = nodes::subquery(nodes::project(
                plan,
                vec![keys.swap_remove(1).alias(self.unique_name("key"))],
            )?);
            let expr = Box::new(keys.swap_remove(0));
            return Ok(match operator {
                Operator::Eq => Expr::InSubquery(InSubquery::new(expr, subquery, false)),
                op => Expr::SetComparison(SetComparison {
                    expr,
                    subquery,
                    op,
                    quantifier: SetQuantifier::Any,
                }),
            });
        }
        for value in &mut left {
            value.expr = self.outer(self.levels.len() - 1, std::mem::take(&mut value.expr))?;
        }
        let test = match operator {
            Some(operator) => self.compare_rows(left, operator, right)?,
            None => self.operator(symbol, [left, right].concat())?.expr,
        };
        let is_found = has_row(nodes::filter(plan.clone(), Some(test.clone()))?)?;
        if !minds_null {
            return Ok(is_found);
        }
        let is_unknown = has_row(nodes::filter(plan, Some(test.is_null()))?)?;
        Ok(is_found.or(is_unknown.and(Typed::null(Type::Boolean).expr)))
    }
}

fn has_row(mut plan: LogicalPlan) -> Result<Expr> {
    if plan.schema().fields().is_empty() {
        plan = nodes::project(plan, vec![lit(true)])?;
    }
    Ok(Expr::Exists(Exists::new(nodes::subquery(plan), false)))
}

fn only(items: Vec<Item>) -> Result<Typed> {
    let only = <[Item; 1]>::try_from(items)
        .map_err(|_| Error::new("42601", "the subquery must return one column"));
    only.map(|[it]| it.value)
}
