//! Binds a `SELECT`. Its expressions are bound first, and the calls that they have collected then become the nodes of the plan.

use std::collections::HashMap;

use datafusion::common::{Column, NullHandling, UnnestOptions};
use datafusion::functions_window::row_number::row_number_udwf;
use datafusion::logical_expr::builder::unnest_with_options;
use datafusion::logical_expr::{Expr, LogicalPlan, lit};
use pyralog_values::key::Purpose;
use pyralog_values::{Error, Result};

use super::call::sort_options;
use super::names::idents;
use super::query::{Order, reject};
use super::scope::{Clause, Item, Items, Role, Rows};
use super::{Binder, Typed, nodes};
use crate::ast::{self, Distinct, ExcludeSelectItem, SelectItem, SelectItemQualifiedWildcardKind};
use crate::functions::from_datafusion;
use crate::syntax::{name, place};

impl Binder<'_> {
    /// Binds a `SELECT` in the current level, with the `ORDER BY` of its query. The rows are not sorted yet.
    pub(super) fn select(
        &mut self,
        select: &ast::Select,
        keys: &[ast::OrderByExpr],
    ) -> Result<(Rows, Order)> {
        reject(&[
            (select.top.is_some(), "TOP"),
            (select.into.is_some(), "INTO in this place"),
            (
                select.exclude.is_some()
                    || select.select_modifiers.is_some()
                    || select.value_table_mode.is_some(),
                "this form of SELECT",
            ),
            (!select.lateral_views.is_empty(), "LATERAL VIEW"),
            (select.prewhere.is_some(), "PREWHERE"),
            (!select.connect_by.is_empty(), "CONNECT BY"),
            (
                !select.cluster_by.is_empty()
                    || !select.distribute_by.is_empty()
                    || !select.sort_by.is_empty(),
                "CLUSTER, DISTRIBUTE or SORT BY",
            ),
        ])?;
        let plan = self.from(&select.from)?;
        let condition = select
            .selection
            .as_ref()
            .map(|it| self.within(Clause::Plain("WHERE"), |binder| binder.predicate(it)));
        let plan = nodes::filter(plan, condition.transpose()?)?;

        self.define_windows(&select.named_window)?;
        self.level().clause = Clause::Output;
        let mut items = Vec::new();
        for item in &select.projection {
            items.extend(self.select_item(item)?);
        }
        let outputs: Items = items.iter().cloned().collect();
        self.level().aliases = outputs.clone();
        let mut having = select
            .having
            .as_ref()
            .map(|it| self.within(Clause::Grouped("HAVING"), |binder| binder.predicate(it)))
            .transpose()?;
        let mut qualify = select.qualify.as_ref().map(|it| self.predicate(it)).transpose()?;
        let order = keys.iter().map(|it| {
            Ok((self.output_or_expression(&it.expr, &outputs, "ORDER BY")?, sort_options(it)))
        });
        let mut order = order.collect::<Result<Order>>()?;
        let on = if let Some(Distinct::On(keys)) = &select.distinct { &keys[..] } else { &[] };
        let mut on = on
            .iter()
            .map(|it| self.output_or_expression(it, &outputs, "DISTINCT ON"))
            .collect::<Result<Vec<_>>>()?;
        let groups = self.groups(&select.group_by, &outputs)?;

        let (mut windows, mut sets) = (
            std::mem::take(&mut self.level().windows.all),
            std::mem::take(&mut self.level().sets.all),
        );
        let is_grouped = groups.is_some()
            || having.is_some()
            || !self.level().aggregates.all.is_empty()
            || !self.level().groupings.is_empty();
        let mut plan = plan;
        if is_grouped {
            let groups = groups.unwrap_or_default();
            plan = add_sets(plan, groups.take_sets(&mut sets), NullHandling::Drop)?;
            let values = items
                .iter_mut()
                .map(|it| &mut it.value)
                .chain(order.iter_mut().map(|it| &mut it.0))
                .chain(&mut on);
            let calls = windows.iter_mut().chain(&mut sets).map(|it| &mut it.0);
            let users = values
                .map(|it| &mut it.expr)
                .chain(&mut having)
                .chain(&mut qualify)
                .chain(calls)
                .collect();
            plan = self.group(plan, groups, users)?;
        }
        let plan = Self::add_windows(nodes::filter(plan, having)?, windows)?;
        let rows = Rows {
            plan: add_sets(nodes::filter(plan, qualify)?, sets, NullHandling::Drop)?,
            items,
        };
        match &select.distinct {
            Some(Distinct::Distinct) => self.distinct_with_order(rows, &order),
            Some(Distinct::On(_)) => self.distinct_on(rows, &on, order),
            _ => Ok((rows, order)),
        }
    }

    fn select_item(&mut self, item: &SelectItem) -> Result<Vec<Item>> {
        let (items, options) = match item {
            SelectItem::UnnamedExpr(expr @ ast::Expr::Identifier(_))
                if let Ok(item) = self.item(expr) =>
            {
                return Ok(vec![item.selected()]);
            }
            SelectItem::UnnamedExpr(expr @ ast::Expr::Identifier(it)) => {
                return Ok(vec![Item::new(&name(it), self.expression(expr)?)]);
            }
            SelectItem::UnnamedExpr(expr) => return Ok(vec![self.item(expr)?.selected()]),
            SelectItem::ExprWithAlias { expr: expr @ ast::Expr::Identifier(_), alias } => {
                return Ok(vec![Item::new(&name(alias), self.expression(expr)?)]);
            }
            SelectItem::ExprWithAlias { expr, alias } => {
                return Ok(vec![Item::new(&name(alias), self.item(expr)?.value)]);
            }
            SelectItem::ExprWithAliases { .. } => {
                return Err(Error::unsupported("a list of aliases for one value"));
            }
            SelectItem::Wildcard(options) => {
                let scope = self
                    .level()
                    .scopes
                    .last()
                    .filter(|it| !it.ranges.is_empty())
                    .ok_or_else(|| Error::new("42601", "SELECT * needs FROM"))?;
                let is_plain = scope.ranges.len() == 1
                    && options.opt_exclude.is_none()
                    && options.opt_except.is_none()
                    && options.opt_replace.is_none();
                (
                    scope
                        .items
                        .visible()
                        .filter(|it| !is_plain || it.role != Role::Redundant)
                        .map(Item::selected)
                        .collect(),
                    options,
                )
            }
            SelectItem::QualifiedWildcard(
                SelectItemQualifiedWildcardKind::ObjectName(range),
                options,
            ) => (self.range_items(&idents(range))?, options),
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::Expr(expr), options) => {
                let record = self.item(expr)?;
                (self.fields_of(&record)?, options)
            }
        };
        self.modify_wildcard(items, options)
    }

    /// Applies `EXCLUDE`, `EXCEPT` and `REPLACE`.
    fn modify_wildcard(
        &mut self,
        mut items: Vec<Item>,
        options: &ast::WildcardAdditionalOptions,
    ) -> Result<Vec<Item>> {
        reject(&[
            (options.opt_ilike.is_some(), "* ILIKE"),
            (options.opt_rename.is_some(), "* RENAME"),
            (options.opt_alias.is_some(), "an alias of *"),
        ])?;
        let excluded = options.opt_exclude.iter().flat_map(|it| match it {
            ExcludeSelectItem::Single(name) => std::slice::from_ref(name),
            ExcludeSelectItem::Multiple(names) => names,
        });
        let excepted = options
            .opt_except
            .iter()
            .flat_map(|it| it.additional_elements.iter().chain([&it.first_element]));
        let position = |items: &[Item], wanted: &ast::Ident| {
            let missing = || {
                Error::new("42703", format!("there is no column `{}`", wanted.value))
                    .at(place(wanted.span))
            };
            items.iter().cloned().collect::<Items>().position(wanted)?.ok_or_else(missing)
        };
        for wanted in excluded.filter_map(|it| idents(it).pop()).chain(excepted.cloned()) {
            // Each table of a join may have the column.
            let is_named = |it: &Item| it.name == name(&wanted);
            if items.iter().any(is_named) {
                items.retain(|it| !is_named(it));
            } else {
                items.remove(position(&items, &wanted)?);
            }
        }
        for replacement in options.opt_replace.iter().flat_map(|it| &it.items) {
            let position = position(&items, &replacement.column_name)?;
            items[position].value = self.expression(&replacement.expr)?;
        }
        Ok(items)
    }

    fn distinct_with_order(&mut self, rows: Rows, order: &Order) -> Result<(Rows, Order)> {
        let positions: HashMap<_, _> = rows
            .items
            .iter()
            .enumerate()
            .map(|(position, it)| (&it.value.expr, position))
            .collect();
        let position = |it: &(Typed, _)| {
            let position = positions.get(&it.0.expr).ok_or_else(|| {
                Error::new(
                    "42P10",
                    "with DISTINCT, the keys of ORDER BY must be in the select list",
                )
            });
            position.map(|position| (*position, it.1))
        };
        let order =
            order.iter().filter(|it| !it.0.is_input()).map(position).collect::<Result<Vec<_>>>()?;
        let rows = self.distinct(rows)?;
        let order = order
            .into_iter()
            .map(|(position, options)| (rows.items[position].value.clone(), options))
            .collect();
        Ok((rows, order))
    }

    /// Keeps the first row for each combination of some values.
    fn distinct_on(&mut self, rows: Rows, on: &[Typed], order: Order) -> Result<(Rows, Order)> {
        let leading = order.iter().take_while(|it| on.contains(&it.0)).count();
        if leading < order.len()
            && !on.iter().all(|key| order[..leading].iter().any(|it| it.0 == *key))
        {
            return Err(Error::new(
                "42P10",
                "the keys of DISTINCT ON must be the first keys of ORDER BY",
            ));
        }
        let partition = on
            .iter()
            .map(|it| self.key(it, Purpose::Equality).map(|it| it.expr))
            .collect::<Result<_>>()?;
        let keys = self.sort_keys(&order[leading..])?;
        let (plan, number) = self.numbered(rows.plan, row_number_udwf(), partition, keys)?;
        Ok((Rows { plan: nodes::filter(plan, Some(number.expr.eq(lit(1_i64))))?, ..rows }, order))
    }
}

/// Adds a row for each element of some arrays. These advance together, except that one which uses the elements of another follows it.
pub(super) fn add_sets(
    mut plan: LogicalPlan,
    mut sets: Vec<(Expr, Column)>,
    null_handling: NullHandling,
) -> Result<LogicalPlan> {
    while !sets.is_empty() {
        let pending: Vec<_> = sets.iter().map(|it| it.1.clone()).collect();
        let is_ready = |it: &mut (Expr, Column)| {
            it.0.column_refs().into_iter().all(|it| !pending.contains(it))
        };
        let (arrays, columns): (Vec<_>, Vec<_>) =
            sets.extract_if(.., is_ready).map(|(array, it)| (array.alias(&it.name), it)).unzip();
        let options = UnnestOptions { null_handling, recursions: Vec::new() };
        plan = unnest_with_options(nodes::extend(plan, arrays)?, columns, options)
            .map_err(from_datafusion)?;
    }
    Ok(plan)
}
