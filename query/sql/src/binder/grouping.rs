//! Binds `GROUP BY` and `DISTINCT`.
//!
//! Rows are grouped by the [keys](pyralog_values::key) of their values. Where a key is not the value itself, a group shows the least
//! representation among its equal values, so the result does not depend on the order of the rows.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use datafusion::common::Column;
use datafusion::functions_aggregate::expr_fn::{count, grouping, min};
use datafusion::logical_expr::{Distinct, Expr, GroupingSet, LogicalPlan, lit};
use pyralog_values::key::{self, Purpose};
use pyralog_values::{Error, Result};

use super::choice::branches_of;
use super::scope::{Items, Rows};
use super::{Binder, Typed, nodes};
use crate::ast::{self, GroupByExpr, GroupByWithModifier};
use crate::limits::GROUPING_SETS_MAX;

/// The clause `GROUP BY`.
#[derive(Default)]
pub(super) struct Groups {
    /// The distinct values.
    values: Vec<Typed>,
    /// The positions of the values of each grouping set, if the clause has more than a plain list.
    sets: Option<Vec<Vec<usize>>>,
}

impl Binder<'_> {
    pub(super) fn groups(
        &mut self,
        clause: &GroupByExpr,
        outputs: &Items,
    ) -> Result<Option<Groups>> {
        let mut groups = Groups::default();
        let keys = match clause {
            GroupByExpr::Expressions(keys, _) if keys.is_empty() => return Ok(None),
            GroupByExpr::Expressions(keys, modifiers) => match &modifiers[..] {
                [] => keys.clone(),
                [GroupByWithModifier::GroupingSets(sets)] => {
                    keys.iter().chain([sets]).cloned().collect()
                }
                _ => {
                    return Err(
                        Error::unsupported("GROUP BY … WITH").hint("write ROLLUP (…) or CUBE (…)")
                    );
                }
            },
            GroupByExpr::All(_) => {
                for item in outputs.all().iter().filter(|it| !it.value.is_input()) {
                    if self.is_of_input(&item.value.expr) {
                        groups.position(item.value.clone());
                    }
                }
                return Ok(Some(groups));
            }
        };
        let mut sets = vec![Vec::new()];
        for key in &keys {
            let choices = self.grouping_sets(key, outputs, &mut groups)?;
            check_sets(sets.len() * choices.len())?;
            if let [only] = &choices[..] {
                for set in &mut sets {
                    set.extend(only);
                }
            } else {
                sets = sets
                    .iter()
                    .flat_map(|set| choices.iter().map(|it| [&set[..], it].concat()))
                    .collect();
            }
        }
        groups.sets = (sets.len() > 1).then_some(sets);
        Ok(Some(groups))
    }

    /// Returns the grouping sets that one element of `GROUP BY` stands for.
    fn grouping_sets(
        &mut self,
        element: &ast::Expr,
        outputs: &Items,
        groups: &mut Groups,
    ) -> Result<Vec<Vec<usize>>> {
        let mut lists = |binder: &mut Self, lists: &[Vec<ast::Expr>]| {
            let positions = |list: &Vec<ast::Expr>| {
                list.iter().map(|it| Ok(groups.position(binder.group_key(it, outputs)?))).collect()
            };
            lists.iter().map(positions).collect::<Result<Vec<Vec<usize>>>>()
        };
        // The parser takes a nested `ROLLUP` or `CUBE` for a call.
        let nested = match element {
            ast::Expr::Function(call) => crate::syntax::arguments(call).map(|all| {
                let list = |it: &ast::Expr| {
                    if let ast::Expr::Tuple(all) = it { all.clone() } else { vec![it.clone()] }
                };
                (
                    crate::syntax::dotted(&call.name).to_lowercase(),
                    all.into_iter().map(list).collect::<Vec<_>>(),
                )
            }),
            ast::Expr::Rollup(all) => Some(("rollup".to_owned(), all.clone())),
            ast::Expr::Cube(all) => Some(("cube".to_owned(), all.clone())),
            _ => None,
        };
        match (element, nested) {
            (_, Some((kind, all))) if kind == "rollup" => {
                let all = lists(self, &all)?;
                Ok((0..=all.len()).rev().map(|length| all[..length].concat()).collect())
            }
            (_, Some((kind, all))) if kind == "cube" => {
                check_sets(1 << all.len().min(16))?;
                let all = lists(self, &all)?;
                let subset = |mask: usize| {
                    all.iter()
                        .enumerate()
                        .filter(|it| mask >> it.0 & 1 == 1)
                        .flat_map(|it| it.1.clone())
                        .collect()
                };
                Ok((0..1 << all.len()).rev().map(subset).collect())
            }
            (ast::Expr::GroupingSets(all), _) => {
                let mut sets = Vec::new();
                for set in all {
                    let element = if let [only] = &set[..] {
                        only.clone()
                    } else {
                        ast::Expr::Tuple(set.clone())
                    };
                    sets.extend(self.grouping_sets(&element, outputs, groups)?);
                    check_sets(sets.len())?;
                }
                Ok(sets)
            }
            (ast::Expr::Tuple(all), _) => lists(self, std::slice::from_ref(all)),
            _ => lists(self, &[vec![element.clone()]]),
        }
    }

    /// Unlike in `ORDER BY`, a column of the input takes precedence over an alias.
    fn group_key(&mut self, key: &ast::Expr, outputs: &Items) -> Result<Typed> {
        let is_input = matches!(super::query::unparenthesized(key), ast::Expr::Identifier(name) if !matches!(self.level().find(name), Ok(None)));
        let value = if is_input {
            self.expression(key)?
        } else {
            self.output_or_expression(key, outputs, "GROUP BY")?
        };
        if !self.is_of_input(&value.expr) {
            return Err(Error::new(
                "42803",
                "aggregate and window functions are not allowed in GROUP BY",
            ));
        }
        self.known(value)
    }

    /// Returns whether an expression uses no aggregate or window function, not even through a set.
    fn is_of_input(&mut self, expr: &Expr) -> bool {
        let level = self.level();
        let used = through_sets(expr.column_refs().into_iter().cloned().collect(), &level.sets.all);
        let calls =
            [&level.aggregates, &level.windows].into_iter().flat_map(|it| &it.all).map(|it| &it.1);
        !calls.chain(level.groupings.iter().map(|it| &it.1)).any(|it| used.contains(it))
    }

    /// Groups the rows of a plan, and makes `users` refer to the groups instead.
    pub(super) fn group(
        &mut self,
        input: LogicalPlan,
        mut groups: Groups,
        mut users: Vec<&mut Expr>,
    ) -> Result<LogicalPlan> {
        let own: HashSet<Column> = input.schema().columns().into_iter().collect();
        self.add_dependents(&mut groups, &users)?;
        let calls = std::mem::take(&mut self.level().aggregates.all)
            .into_iter()
            .map(|(call, it)| call.alias(it.name));
        let mut calls: Vec<_> = calls.collect();
        let (mut computed, mut keys, mut replacements) = (Vec::new(), Vec::new(), HashMap::new());
        let level = self.levels.len() - 1;
        for value in &groups.values {
            let key = self.key(value, Purpose::Equality)?;
            let is_own_key = key.expr == value.expr;
            let key = if matches!(key.expr, Expr::Column(_)) {
                key
            } else {
                self.output(&mut computed, "key", key)
            };
            let mut shown = key.clone();
            if !is_own_key {
                shown = self.output(
                    &mut calls,
                    "group",
                    Typed::new(min(value.expr.clone()), value.sql_type.clone()),
                );
            }
            if !is_own_key && groups.sets.is_some() {
                shown = branches_of(
                    vec![key.expr.clone().is_not_null()],
                    vec![shown, Typed::null(value.sql_type.clone())],
                );
            }
            if value.expr.any_column_refs() {
                let start = self.outer_references.len();
                replacements.insert(
                    self.outer(level, value.expr.clone())?,
                    self.outer(level, shown.expr.clone())?,
                );
                self.outer_references.truncate(start);
            }
            // A constant is null in the grouping sets that lack it, but only where it is a whole column of the result.
            if !value.is_input() {
                replacements.insert(value.expr.clone(), shown.expr);
            } else if groups.sets.is_some() {
                users
                    .iter_mut()
                    .filter(|it| ***it == value.expr)
                    .for_each(|it| **it = shown.expr.clone());
            }
            keys.push(key.expr);
        }
        for (arguments, column) in std::mem::take(&mut self.level().groupings) {
            let key = |it: &Expr| {
                groups.values.iter().position(|value| value.expr == *it).map(|it| keys[it].clone())
            };
            let arguments = arguments.iter().map(key).collect::<Option<Vec<_>>>();
            let arguments = arguments.ok_or_else(|| {
                Error::new("42803", "the arguments of GROUPING must be keys of GROUP BY")
            })?;
            let mut call = grouping(lit(0));
            if let Expr::AggregateFunction(it) = &mut call {
                it.params.args = arguments;
            }
            match groups.sets {
                Some(_) => calls.push(call.alias(column.name)),
                None => drop(replacements.insert(column.into(), lit(0))),
            }
        }
        for user in users {
            let mut ungrouped = None;
            *user = nodes::substitute(std::mem::take(user), &mut |it| {
                let replacement = replacements.get(it).cloned();
                if let (None, Expr::Column(column) | Expr::OuterReferenceColumn(_, column)) =
                    (&replacement, it)
                    && own.contains(column)
                {
                    ungrouped = Some(column.clone());
                }
                replacement
            })?;
            ungrouped.map_or(Ok(()), |it| Err(self.ungrouped(&it)))?;
        }
        if calls.is_empty() && (keys.is_empty() || groups.sets.is_some()) {
            calls.push(count(lit(true)).alias(self.unique_name("count")));
        }
        aggregate(input, computed, (keys, groups.sets), calls)
    }

    /// Adds the columns that a query uses although it groups only by the primary key of their table.
    fn add_dependents(&mut self, groups: &mut Groups, users: &[&mut Expr]) -> Result<()> {
        let is_grouped = |key: &Expr| {
            let position = groups.values.iter().position(|it| it.expr == *key);
            position.is_some_and(|key| groups.sets.iter().flatten().all(|it| it.contains(&key)))
        };
        let ranges = self
            .level()
            .ranges()
            .filter(|it| !it.primary_key.is_empty() && it.primary_key.iter().all(is_grouped));
        let determined: Vec<_> =
            ranges.flat_map(|it| it.items.all()).map(|it| it.value.clone()).collect();
        if determined.is_empty() {
            return Ok(());
        }
        let used = users.iter().map(|it| nodes::used_columns(it)).collect::<Result<Vec<_>>>()?;
        for mut value in determined {
            if value
                .expr
                .column_refs()
                .into_iter()
                .any(|column| used.iter().any(|it| it.contains(column)))
                && !groups.values.contains(&value)
            {
                // The value is the same in all rows of a group, so its representation serves as its key.
                if matches!(key::key_type(&value.sql_type, Purpose::Equality), Err(_) | Ok(Some(_)))
                    && value.sql_type.arrow().is_string()
                {
                    value.sql_type = pyralog_values::Type::Text;
                }
                let position = groups.position(value);
                groups.sets.iter_mut().flatten().for_each(|it| it.push(position));
            }
        }
        Ok(())
    }

    fn ungrouped(&mut self, column: &Column) -> Error {
        let item = self
            .level()
            .ranges()
            .flat_map(|it| it.items.all())
            .find(|it| it.value.expr.column_refs().contains(column));
        let name = item.map_or("", |it| &it.name);
        Error::new(
            "42803",
            format!(
                "the column `{name}` must appear in GROUP BY or be used in an aggregate function"
            ),
        )
    }

    /// Removes duplicate rows.
    pub(super) fn distinct(&mut self, rows: Rows) -> Result<Rows> {
        let Rows { plan, mut items } = self.materialize(rows)?;
        let keys = items
            .iter()
            .map(|it| key::key_type(&it.value.sql_type, Purpose::Equality))
            .collect::<Result<Vec<_>>>()?;
        if !keys.is_empty() && keys.iter().all(Option::is_none) {
            return Ok(Rows { plan: LogicalPlan::Distinct(Distinct::All(Arc::new(plan))), items });
        }
        let values = items.iter().map(|it| it.value.clone()).collect();
        let plan = self.group_by(
            plan,
            values,
            Vec::new(),
            items.iter_mut().map(|it| &mut it.value.expr).collect(),
        )?;
        Ok(Rows { plan, items })
    }

    /// Groups rows by distinct columns, outside any `SELECT`.
    pub(super) fn group_by(
        &mut self,
        plan: LogicalPlan,
        mut values: Vec<Typed>,
        calls: Vec<(Expr, Column)>,
        users: Vec<&mut Expr>,
    ) -> Result<LogicalPlan> {
        if values.is_empty() {
            // Without a key, an empty input would have a group.
            values.push(Typed::boolean(lit(true)));
        }
        self.nested(super::Clause::Output, |binder| {
            binder.level().aggregates.all = calls;
            binder.group(plan, Groups { values, sets: None }, users)
        })
    }
}

/// Adds the columns from which the sets among some columns are computed. A set follows those that it uses.
fn through_sets(mut used: HashSet<Column>, sets: &[(Expr, Column)]) -> HashSet<Column> {
    for (array, column) in sets.iter().rev() {
        if used.contains(column) {
            used.extend(array.column_refs().into_iter().cloned());
        }
    }
    used
}

impl Groups {
    /// Removes and returns the sets that the keys use, which precede the grouping.
    pub(super) fn take_sets(&self, sets: &mut Vec<(Expr, Column)>) -> Vec<(Expr, Column)> {
        let used = through_sets(
            self.values.iter().flat_map(|it| it.expr.column_refs()).cloned().collect(),
            sets,
        );
        sets.extract_if(.., |it| used.contains(&it.1)).collect()
    }

    fn position(&mut self, value: Typed) -> usize {
        self.values.iter().position(|it| it.expr == value.expr).unwrap_or_else(|| {
            self.values.push(value);
            self.values.len() - 1
        })
    }
}

/// Returns the node that groups by `keys`, above one that computes those which are not columns of the input.
fn aggregate(
    mut input: LogicalPlan,
    computed: Vec<Expr>,
    (mut keys, sets): (Vec<Expr>, Option<Vec<Vec<usize>>>),
    calls: Vec<Expr>,
) -> Result<LogicalPlan> {
    if !computed.is_empty() {
        let mut used = BTreeSet::new();
        for expr in keys.iter().chain(&calls) {
            used.extend(
                nodes::used_columns(expr)?.into_iter().filter(|it| input.schema().has_column(it)),
            );
        }
        input =
            nodes::project(input, used.into_iter().map(Expr::Column).chain(computed).collect())?;
    }
    let Some(sets) = sets else { return nodes::aggregate(input, keys, calls) };
    if keys.is_empty() {
        return nodes::union(vec![nodes::aggregate(input, keys, calls)?; sets.len()]);
    }
    let set = |positions: Vec<usize>| {
        BTreeSet::from_iter(positions).into_iter().map(|it| keys[it].clone()).collect()
    };
    keys = vec![Expr::GroupingSet(GroupingSet::GroupingSets(sets.into_iter().map(set).collect()))];
    nodes::aggregate(input, keys, calls)
}

fn check_sets(count: usize) -> Result<()> {
    if count > GROUPING_SETS_MAX {
        return Err(Error::new(
            "54001",
            format!("GROUP BY has more than {GROUPING_SETS_MAX} grouping sets"),
        ));
    }
    Ok(())
}
