//! Binds a query: its body, its order and its limit.

use std::sync::Arc;

use datafusion::arrow::compute::SortOptions;
use datafusion::common::DFSchema;
use datafusion::functions_window::{rank::rank_udwf, row_number::row_number_udwf};
use datafusion::logical_expr::{self as plan, Expr, LogicalPlan, Operator};
use pyralog_values::cast::Context;
use pyralog_values::{Datum, Declared, Error, Result, Type};

use super::call::sort_options;
use super::scope::{Clause, Item, Items, Range, Rows, Scope};
use super::{Binder, Typed, nodes, recurse};
use crate::ast::{self, LimitClause, OrderByKind, SetExpr};
use crate::functions::from_datafusion;
use crate::syntax::place;

/// Values by which rows are sorted.
pub(super) type Order = Vec<(Typed, SortOptions)>;

impl Binder<'_> {
    /// Binds a query. The cells of `VALUES` are assigned to `targets`, instead of getting a common type.
    pub(super) fn rows(
        &mut self,
        query: &ast::Query,
        targets: &[Option<Declared>],
    ) -> Result<Rows> {
        Ok(self.sorted_rows(query, targets)?.0)
    }

    /// Works like [`Self::rows`], and also returns the sort keys.
    pub(super) fn sorted_rows(
        &mut self,
        query: &ast::Query,
        targets: &[Option<Declared>],
    ) -> Result<(Rows, Order)> {
        let others = [
            (query.for_clause.is_some(), "FOR"),
            (query.settings.is_some(), "SETTINGS"),
            (query.format_clause.is_some(), "FORMAT"),
            (!query.pipe_operators.is_empty(), "the pipe operator"),
            (query.order_by.as_ref().is_some_and(|it| it.interpolate.is_some()), "INTERPOLATE"),
        ];
        reject(&others)?;
        let keys = match query.order_by.as_ref().map(|it| &it.kind) {
            Some(OrderByKind::Expressions(keys))
                if keys.iter().all(|it| it.with_fill.is_none()) =>
            {
                &keys[..]
            }
            Some(_) => return Err(Error::unsupported("this form of ORDER BY")),
            None => &[],
        };
        let visible = self.definitions.len();
        let result = recurse(|| {
            query.with.iter().try_for_each(|it| self.define(it))?;
            let (rows, order) = match &*query.body {
                SetExpr::Select(select) => {
                    self.nested(Clause::Plain("FROM"), |binder| binder.select(select, keys))?
                }
                SetExpr::Query(inner) if keys.is_empty() => self.sorted_rows(inner, targets)?,
                body => {
                    let rows = self.body(body, targets)?;
                    self.order_of_result(rows, keys)?
                }
            };
            self.sort_and_limit(rows, order, query)
        });
        self.definitions.truncate(visible);
        result
    }

    pub(super) fn body(&mut self, body: &SetExpr, targets: &[Option<Declared>]) -> Result<Rows> {
        match body {
            SetExpr::Select(select) => {
                Ok(self.nested(Clause::Plain("FROM"), |binder| binder.select(select, &[]))?.0)
            }
            SetExpr::Query(query) => self.rows(query, targets),
            SetExpr::Values(values) => {
                self.nested(Clause::Plain("VALUES"), |binder| binder.values(values, targets))
            }
            SetExpr::SetOperation { .. } => recurse(|| self.set_operation(body)),
            _ => Err(Error::unsupported("a statement that changes rows in this place")),
        }
    }

    /// Binds the `ORDER BY` of a query that is not a `SELECT`, and so can use only the columns of its result.
    fn order_of_result(&mut self, rows: Rows, keys: &[ast::OrderByExpr]) -> Result<(Rows, Order)> {
        if keys.is_empty() {
            return Ok((rows, Vec::new()));
        }
        let rows = self.materialize(rows)?;
        let items: Items = rows.items.iter().cloned().collect();
        let order = self.nested(Clause::Plain("ORDER BY"), |binder| {
            binder.level().scopes.push(Scope::of(Range::new("", items.clone())));
            keys.iter()
                .map(|it| {
                    Ok((
                        binder.output_or_expression(&it.expr, &items, "ORDER BY")?,
                        sort_options(it),
                    ))
                })
                .collect()
        })?;
        Ok((rows, order))
    }

    /// Binds a key that can also be the name or the position of a column of the result.
    pub(super) fn output_or_expression(
        &mut self,
        key: &ast::Expr,
        outputs: &Items,
        clause: &str,
    ) -> Result<Typed> {
        let value = match unparenthesized(key) {
            ast::Expr::Value(literal)
                if !matches!(
                    literal.value,
                    ast::Value::Placeholder(_) | ast::Value::Boolean(_)
                ) =>
            {
                let position = literal.to_string().parse::<usize>().map_err(|_| {
                    Error::new("42601", format!("{clause} has a constant that is not a position"))
                });
                let item = position?.checked_sub(1).and_then(|it| outputs.all().get(it));
                item.ok_or_else(|| {
                    Error::new(
                        "42P10",
                        format!("the position {literal} of {clause} is not in the select list"),
                    )
                    .at(place(literal.span))
                })?
                .value
                .clone()
            }
            ast::Expr::Identifier(name) => {
                // A name is not ambiguous if it is that of one value, which is selected twice.
                let mut distinct: Vec<_> =
                    outputs.similar(&name.value).map(|it| it.1.clone()).collect();
                distinct.dedup_by(|a, b| a.name == b.name && a.value == b.value);
                match Items::from_iter(distinct).find(name)? {
                    Some(item) => item.value.clone(),
                    None => self.expression(key)?,
                }
            }
            _ => self.expression(key)?,
        };
        self.known(value)
    }

    fn sort_and_limit(
        &mut self,
        mut rows: Rows,
        mut order: Order,
        query: &ast::Query,
    ) -> Result<(Rows, Order)> {
        let (offset, limit) = match &query.limit_clause {
            None => (None, None),
            Some(LimitClause::LimitOffset { limit, offset, limit_by }) if limit_by.is_empty() => {
                (offset.as_ref().map(|it| &it.value), limit.as_ref())
            }
            Some(LimitClause::OffsetCommaLimit { offset, limit }) => (Some(offset), Some(limit)),
            Some(_) => return Err(Error::unsupported("LIMIT BY")),
        };
        let one = ast::Expr::value(ast::Value::Number("1".to_owned(), false));
        let (limit, has_ties) = match &query.fetch {
            Some(fetch) if fetch.percent || limit.is_some() => {
                return Err(Error::unsupported("this form of FETCH"));
            }
            Some(fetch) if fetch.with_ties && order.is_empty() => {
                return Err(Error::new("42601", "WITH TIES needs ORDER BY"));
            }
            Some(fetch) => (Some(fetch.quantity.as_ref().unwrap_or(&one)), fetch.with_ties),
            None => (limit, false),
        };
        let (mut offset, mut limit) =
            (self.row_count(offset, "OFFSET", "2201X")?, self.row_count(limit, "LIMIT", "2201W")?);
        let mut keys = Vec::new();
        // A subquery becomes a join, which would lose the order of the rows if it followed the limit.
        let is_joined = limit.is_some() && rows.items.iter().any(|it| needs_query(&it.value.expr));
        if query.order_by.is_some() || has_ties || is_joined {
            // A volatile value must be computed once for the result and the order.
            let mut outputs = Vec::new();
            let written: Vec<_> = rows.items.iter().map(|it| it.value.clone()).collect();
            for item in rows.items.iter_mut().filter(|it| !it.value.is_input()) {
                item.value = self.output(&mut outputs, &item.name, item.value.take());
            }
            order.retain(|it| !it.0.is_input());
            for (value, _) in &mut order {
                *value = match written.iter().position(|it| it == value) {
                    Some(position) => rows.items[position].value.clone(),
                    None => self.output(&mut outputs, "order", value.take()),
                };
            }
            rows.plan = nodes::project(rows.plan, outputs)?;
            keys = self.sort_keys(&order)?;
        }
        if has_ties || offset.iter().chain(&limit).any(|it| !it.is_input()) {
            rows.plan =
                self.limit_by_rank(rows.plan, &keys, (offset.clone(), limit.take()), has_ties)?;
            offset.take_if(|_| !has_ties);
        }
        if !keys.is_empty() {
            rows.plan = LogicalPlan::Sort(plan::Sort {
                expr: keys,
                input: Arc::new(rows.plan),
                fetch: None,
            });
        }
        if offset.is_some() || limit.is_some() {
            let [skip, fetch] = [offset, limit].map(|it| it.map(|it| Box::new(it.expr)));
            rows.plan = LogicalPlan::Limit(plan::Limit { skip, fetch, input: Arc::new(rows.plan) });
        }
        Ok((rows, order))
    }

    /// Binds the number of `LIMIT` or `OFFSET`. Null is like no clause.
    fn row_count(
        &mut self,
        expr: Option<&ast::Expr>,
        clause: &'static str,
        code: &'static str,
    ) -> Result<Option<Typed>> {
        let Some(expr) = expr else { return Ok(None) };
        let count = self.nested(Clause::Plain(clause), |binder| binder.expression(expr))?;
        let count = self.convert(count, &Type::BigInt.into(), Context::Assignment)?.folded();
        match count.literal() {
            Some(Datum::Null) => Ok(None),
            Some(Datum::Int(..0)) => {
                Err(Error::new(code, format!("{clause} must not be negative")))
            }
            None if count.expr.is_volatile() => {
                Err(Error::unsupported(format!("a volatile {clause}")))
            }
            _ => Ok(Some(count)),
        }
    }

    /// Keeps the rows whose number or rank is within an offset and a limit.
    fn limit_by_rank(
        &mut self,
        plan: LogicalPlan,
        keys: &[plan::SortExpr],
        (offset, limit): (Option<Typed>, Option<Typed>),
        has_ties: bool,
    ) -> Result<LogicalPlan> {
        let (plan, rank) = self.numbered(
            plan,
            if has_ties { rank_udwf() } else { row_number_udwf() },
            Vec::new(),
            keys.to_vec(),
        )?;
        let offset =
            self.call("coalesce", offset.into_iter().chain([Typed::big_integer(0)]).collect())?;
        let rank = self.call("-", vec![rank, offset])?.expr;
        let mut tests = Vec::from_iter(limit.map(|it| rank.clone().lt_eq(it.expr).is_not_false()));
        tests.extend((!has_ties).then(|| rank.gt(plan::lit(0_i64))));
        nodes::filter(plan, Some(nodes::chain(Operator::And, tests)))
    }

    fn values(&mut self, values: &ast::Values, targets: &[Option<Declared>]) -> Result<Rows> {
        let width = values.rows.first().map_or(0, |it| it.len());
        if width == 0 || values.rows.iter().any(|it| it.len() != width) {
            return Err(Error::new(
                "42601",
                "the rows of VALUES must have the same number of values",
            ));
        }
        let mut cells = vec![Vec::with_capacity(width); values.rows.len()];
        let mut items = Vec::new();
        for position in 0..width {
            let column = values
                .rows
                .iter()
                .map(|row| self.expression(&row[position]))
                .collect::<Result<Vec<_>>>()?;
            let column = match targets.get(position) {
                Some(Some(to)) => column
                    .into_iter()
                    .map(|it| self.convert(it, to, Context::Assignment))
                    .collect::<Result<_>>()?,
                _ => self.common(column, "VALUES")?,
            };
            let (name, sql_type) = (format!("column{}", position + 1), column[0].sql_type.clone());
            items.push(Item::new(
                &name,
                Typed::new(self.new_column(&name, sql_type.arrow()).into(), sql_type),
            ));
            cells.iter_mut().zip(column).for_each(|(row, it)| row.push(it.expr));
        }
        let columns: Vec<_> = items.iter().filter_map(|it| it.value.expr.try_as_col()).collect();
        // The node evaluates its cells while it is planned, without subqueries or an outer row.
        let plan = if cells.len() > 1 && !cells.iter().flatten().any(needs_query) {
            let fields = columns.iter().map(|it| (None, Arc::clone(&self.fields[*it])));
            let schema =
                DFSchema::new_with_metadata(fields.collect(), std::collections::HashMap::new())
                    .map_err(from_datafusion)?;
            LogicalPlan::Values(plan::Values { schema: Arc::new(schema), values: cells })
        } else {
            // The inputs of a union run at the same time, but the rows keep their order.
            let position =
                (cells.len() > 1).then(|| self.new_column("position", Type::BigInt.arrow()));
            let row = |(cells, number): (Vec<Expr>, i64)| {
                let values = cells.into_iter().zip(&columns).map(|(cell, it)| cell.alias(&it.name));
                let number = position.iter().map(|it| plan::lit(number).alias(&it.name));
                nodes::project(nodes::one_row(), values.chain(number).collect())
            };
            let rows = nodes::union(cells.into_iter().zip(0..).map(row).collect::<Result<_>>()?)?;
            match position {
                Some(it) => {
                    let expr = vec![Expr::Column(it).sort(true, false)];
                    LogicalPlan::Sort(plan::Sort { expr, input: Arc::new(rows), fetch: None })
                }
                None => rows,
            }
        };
        Ok(Rows { plan, items })
    }
}

/// Returns whether an expression has a subquery, or refers to an enclosing query.
fn needs_query(expr: &Expr) -> bool {
    use datafusion::common::tree_node::TreeNode as _;
    let is_found = |it: &Expr| {
        Ok(matches!(
            it,
            Expr::OuterReferenceColumn(..)
                | Expr::ScalarSubquery(_)
                | Expr::Exists(_)
                | Expr::InSubquery(_)
                | Expr::SetComparison(_)
        ))
    };
    expr.exists(is_found).unwrap_or(true)
}

pub(super) fn unparenthesized(mut expr: &ast::Expr) -> &ast::Expr {
    while let ast::Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

/// Fails for the first clause that is present. The parser accepts those of many dialects.
pub(super) fn reject(clauses: &[(bool, &str)]) -> Result<()> {
    clauses.iter().find(|it| it.0).map_or(Ok(()), |it| Err(Error::unsupported(it.1)))
}
