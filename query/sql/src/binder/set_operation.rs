//! Binds `UNION`, `INTERSECT` and `EXCEPT`.
//!
//! The last two are a grouping of the rows of both sides. Unlike a join, it treats nulls as equal, and can spill.

use datafusion::arrow::datatypes::DataType;
use datafusion::functions_aggregate::expr_fn::{bool_and, bool_or};
use datafusion::functions_window::row_number::row_number_udwf;
use datafusion::logical_expr::{Expr, lit, not};
use pyralog_values::key::Purpose;
use pyralog_values::{Error, Result, Type};

use super::scope::{Item, Rows};
use super::{Binder, Typed, nodes};
use crate::ast::{SetExpr, SetOperator, SetQuantifier};

impl Binder<'_> {
    pub(super) fn set_operation(&mut self, body: &SetExpr) -> Result<Rows> {
        let SetExpr::SetOperation { left, op, set_quantifier: quantifier, right } = body else {
            return self.body(body, &[]);
        };
        // A chain of one kind of `UNION` is one node.
        let (mut first, mut operands) = (left, vec![right]);
        while let SetExpr::SetOperation { left, op: SetOperator::Union, set_quantifier, right } =
            &**first
            && (*op, quantifier) == (SetOperator::Union, set_quantifier)
        {
            operands.push(right);
            first = left;
        }
        let inputs = operands.into_iter().chain([first]).rev().map(|it| self.body(it, &[]));
        let mut inputs = inputs.collect::<Result<Vec<_>>>()?;
        if matches!(
            quantifier,
            SetQuantifier::ByName | SetQuantifier::AllByName | SetQuantifier::DistinctByName
        ) {
            align_by_name(&mut inputs)?;
        }
        self.combine(
            *op,
            matches!(quantifier, SetQuantifier::All | SetQuantifier::AllByName),
            inputs,
        )
    }

    pub(super) fn combine(
        &mut self,
        operator: SetOperator,
        is_all: bool,
        mut inputs: Vec<Rows>,
    ) -> Result<Rows> {
        let width = inputs[0].items.len();
        if inputs.iter().any(|it| it.items.len() != width) {
            return Err(Error::new(
                "42601",
                format!("each query of {operator} must have the same number of columns"),
            ));
        }
        for position in 0..width {
            let values = inputs.iter_mut().map(|it| it.items[position].value.take()).collect();
            let values = self.common(values, &operator.to_string())?;
            inputs
                .iter_mut()
                .zip(values)
                .for_each(|(rows, value)| rows.items[position].value = value);
        }
        if operator == SetOperator::Union {
            let rows = self.concatenate(inputs)?;
            return if is_all { Ok(rows) } else { self.distinct(rows) };
        }
        let inputs = inputs.into_iter().zip([true, false]).map(|(mut rows, is_left)| {
            if is_all {
                // The nth copy of a row matches the nth copy on the other side.
                rows = self.materialize(rows)?;
                let keys = rows
                    .items
                    .iter()
                    .map(|it| self.key(&it.value, Purpose::Equality).map(|it| it.expr))
                    .collect::<Result<_>>()?;
                let (plan, number) =
                    self.numbered(rows.plan, row_number_udwf(), keys, Vec::new())?;
                rows.plan = plan;
                rows.items.push(Item::new("copy", number));
            }
            rows.items.push(Item::new("is_left", Typed::boolean(lit(is_left))));
            Ok(rows)
        });
        let inputs = inputs.collect::<Result<_>>()?;
        let Rows { plan, mut items } = self.concatenate(inputs)?;
        let side = items.pop().map_or_default(|it| it.value.expr);
        let [all_left, any_left] =
            ["all_left", "any_left"].map(|it| self.new_column(it, DataType::Boolean));
        let calls =
            vec![(bool_and(side.clone()), all_left.clone()), (bool_or(side), any_left.clone())];
        let values = items.iter().map(|it| it.value.clone()).collect();
        items.truncate(width);
        let plan = self.group_by(
            plan,
            values,
            calls,
            items.iter_mut().map(|it| &mut it.value.expr).collect(),
        )?;
        let is_kept = if operator == SetOperator::Intersect {
            Expr::Column(any_left).and(not(all_left.into()))
        } else {
            all_left.into()
        };
        Ok(Rows { plan: nodes::filter(plan, Some(is_kept))?, items })
    }

    /// Returns all rows of queries whose columns have the same types.
    fn concatenate(&mut self, inputs: Vec<Rows>) -> Result<Rows> {
        let mut items = inputs[0].items.clone();
        let columns: Vec<_> =
            items.iter().map(|it| self.new_column(&it.name, it.value.sql_type.arrow())).collect();
        items
            .iter_mut()
            .zip(&columns)
            .for_each(|(item, column)| item.value.expr = column.clone().into());
        let renamed = |rows: Rows| {
            nodes::project(
                rows.plan,
                rows.items
                    .into_iter()
                    .zip(&columns)
                    .map(|(item, it)| item.value.expr.alias(&it.name))
                    .collect(),
            )
        };
        Ok(Rows {
            plan: nodes::union(inputs.into_iter().map(renamed).collect::<Result<_>>()?)?,
            items,
        })
    }
}

/// Gives all queries the same columns, which are matched by their names in any letter case. A missing one is null.
fn align_by_name(inputs: &mut [Rows]) -> Result<()> {
    let mut all = super::Items::default();
    let mut aligned = Vec::new();
    for rows in &mut *inputs {
        let mut values = std::collections::HashMap::new();
        for item in rows.items.drain(..) {
            let free = || all.similar(&item.name).filter(|it| !values.contains_key(&it.0));
            let known =
                free().find(|it| it.1.name == item.name).or_else(|| free().next()).map(|it| it.0);
            if known.is_none() && all.similar(&item.name).any(|it| it.1.name == item.name) {
                return Err(Error::new(
                    "42701",
                    format!("BY NAME cannot match the two columns named `{}`", item.name),
                ));
            }
            values.insert(known.unwrap_or(all.all().len()), item.value.clone());
            all.extend(known.is_none().then_some(item));
        }
        aligned.push(values);
    }
    for (rows, mut values) in inputs.iter_mut().zip(aligned) {
        let item = |(position, item): (usize, &Item)| Item {
            value: values.remove(&position).unwrap_or_else(|| Typed::null(Type::Unknown)),
            ..item.clone()
        };
        rows.items = all.all().iter().enumerate().map(item).collect();
    }
    Ok(())
}
