//! Binds `FROM` and its joins.

use datafusion::common::NullHandling;
use datafusion::logical_expr::{Expr, JoinType, LogicalPlan, Operator, lit};
use pyralog_values::{Error, Result};

use super::from::{Input, Source};
use super::names::idents;
use super::scope::{Clause, Item, Role, Scope};
use super::select::add_sets;
use super::{Binder, nodes};
use crate::ast::{self, Ident, JoinConstraint, JoinOperator};

impl Binder<'_> {
    /// Binds `FROM`, and makes its names those of the current level.
    pub(super) fn from(&mut self, from: &[ast::TableWithJoins]) -> Result<LogicalPlan> {
        let Some((first, others)) = from.split_first() else { return Ok(nodes::one_row()) };
        let mut source = self.joined(first)?;
        for other in others {
            source = self.join(source, JoinType::Inner, &JoinConstraint::None, |binder| {
                binder.joined(other)
            })?;
        }
        self.level().scopes = vec![source.scope];
        source.input.into_plan()
    }

    pub(super) fn joined(&mut self, tables: &ast::TableWithJoins) -> Result<Source> {
        let mut source = self.source(&tables.relation)?;
        for join in &tables.joins {
            let (kind, constraint) = match &join.join_operator {
                JoinOperator::Join(it) | JoinOperator::Inner(it) | JoinOperator::CrossJoin(it) => {
                    (JoinType::Inner, it)
                }
                JoinOperator::Left(it) | JoinOperator::LeftOuter(it) => (JoinType::Left, it),
                JoinOperator::Right(it) | JoinOperator::RightOuter(it) => (JoinType::Right, it),
                JoinOperator::FullOuter(it) => (JoinType::Full, it),
                JoinOperator::Semi(it) | JoinOperator::LeftSemi(it) => (JoinType::LeftSemi, it),
                JoinOperator::Anti(it) | JoinOperator::LeftAnti(it) => (JoinType::LeftAnti, it),
                _ => return Err(Error::unsupported("this kind of join")),
            };
            source = self.join(source, kind, constraint, |binder| match kind {
                JoinType::Left | JoinType::Full => binder
                    .without_recursion("an outer join", |binder| binder.source(&join.relation)),
                _ => binder.source(&join.relation),
            })?;
        }
        Ok(source)
    }

    fn join(
        &mut self,
        left: Source,
        kind: JoinType,
        constraint: &JoinConstraint,
        bind_right: impl FnOnce(&mut Self) -> Result<Source>,
    ) -> Result<Source> {
        let (plan, level, start) =
            (left.input.into_plan()?, self.levels.len() - 1, self.outer_references.len());
        self.level().scopes.push(left.scope);
        let right = bind_right(self);
        let mut scope = self.level().scopes.pop().unwrap_or_default();
        let right = right?;
        let mut lateral = self.outer_references[start..]
            .iter()
            .filter(|it| it.0 == level)
            .map(|it| plan.schema().has_column(&it.1));
        let (is_lateral, is_only_left) = (lateral.clone().any(|it| it), lateral.all(|it| it));
        if is_lateral && !matches!(kind, JoinType::Inner | JoinType::Left) {
            return Err(Error::new(
                "42P10",
                "the right side of this kind of join cannot refer to the left side",
            ));
        }
        let kept = matches!(kind, JoinType::LeftSemi | JoinType::LeftAnti).then(|| scope.clone());
        let condition = match constraint {
            JoinConstraint::Using(names) => self.using(
                &mut scope,
                right.scope,
                kind,
                &names
                    .iter()
                    .filter_map(|it| idents(it).pop())
                    .map(|it| [it.clone(), it])
                    .collect::<Vec<_>>(),
            )?,
            JoinConstraint::Natural => {
                let names = shared_names(&scope, &right.scope);
                self.using(&mut scope, right.scope, kind, &names)?
            }
            JoinConstraint::None => scope.add(right.scope).map(|()| None)?,
            JoinConstraint::On(condition) => {
                scope.add(right.scope)?;
                let others = std::mem::replace(&mut self.level().scopes, vec![scope]);
                let condition = self.within(Clause::Plain("the condition of a join"), |binder| {
                    binder.predicate(condition)
                });
                scope = std::mem::replace(&mut self.level().scopes, others).swap_remove(0);
                Some(condition?).filter(|it| *it != lit(true))
            }
        };
        let plan = match right.input {
            Input::Function { values, sets }
                if is_lateral
                    && is_only_left
                    && (kind == JoinType::Inner || condition.is_none()) =>
            {
                let sets = sets
                    .into_iter()
                    .map(|(array, it)| Ok((self.local(level, start, array)?, it)))
                    .collect::<Result<_>>()?;
                let values = values
                    .into_iter()
                    .map(|it| self.local(level, start, it))
                    .collect::<Result<_>>()?;
                let nulls = if kind == JoinType::Left {
                    NullHandling::PreserveAndExpandEmpty
                } else {
                    NullHandling::Drop
                };
                nodes::filter(nodes::extend(add_sets(plan, sets, nulls)?, values)?, condition)?
            }
            input => {
                let right = input.into_plan()?;
                let right =
                    if is_lateral { LogicalPlan::Subquery(nodes::subquery(right)) } else { right };
                nodes::join(
                    [plan, right],
                    kind,
                    condition.or((kind != JoinType::Inner).then(|| lit(true))),
                )?
            }
        };
        Ok(Source { input: Input::Plan(plan), scope: kept.unwrap_or(scope) })
    }

    /// Merges the columns with some names, which then come first, and returns the condition that they are equal.
    fn using(
        &mut self,
        left: &mut Scope,
        right: Scope,
        kind: JoinType,
        names: &[[Ident; 2]],
    ) -> Result<Option<Expr>> {
        let (mut merged, mut tests, mut used) = (Vec::new(), Vec::new(), Vec::new());
        for [name, other_name] in names {
            let [a, b] = [(&*left, name, "left"), (&right, other_name, "right")].map(
                |(scope, name, side)| {
                    let missing = || {
                        Error::new(
                            "42703",
                            format!("the {side} side of the join has no column `{}`", name.value),
                        )
                    };
                    scope.items.position(name)?.ok_or_else(missing)
                },
            );
            let (a, b) = (a?, b?);
            if used.contains(&a) {
                return Err(Error::new("42701", format!("USING names `{}` twice", name.value)));
            }
            used.extend([a, left.items.all().len() + b]);
            let (item, other) = (left.items.all()[a].clone(), right.items.all()[b].value.clone());
            tests.push(self.compare(item.value.clone(), Operator::Eq, other.clone())?);
            let mut both = self.common(vec![item.value.clone(), other.clone()], "USING")?;
            let is_exact = item.value.sql_type.general() == both[0].sql_type.general();
            let value = match kind {
                JoinType::Full => self.call("coalesce", both)?,
                JoinType::Right => both.swap_remove(1),
                _ if is_exact => item.value.clone(),
                _ => both.swap_remove(0),
            };
            merged.push(Item { value, ..item });
        }
        left.add(right)?;
        let others = left
            .items
            .all()
            .iter()
            .enumerate()
            .filter(|it| !used.contains(&it.0))
            .map(|it| it.1.clone());
        left.items = merged.into_iter().chain(others).collect();
        Ok((!tests.is_empty()).then(|| nodes::chain(Operator::And, tests)))
    }
}

/// Returns the names that a `NATURAL JOIN` compares. The columns that every log has are not among them if both sides have them.
fn shared_names(left: &Scope, right: &Scope) -> Vec<[Ident; 2]> {
    let has_built_in = |it: &Scope| {
        it.items
            .all()
            .iter()
            .filter(|it| matches!(it.role, Role::BuiltIn | Role::Redundant))
            .count()
            > 4
    };
    let skips_built_in = has_built_in(left) && has_built_in(right);
    let shared = left
        .items
        .visible()
        .filter(|it| !skips_built_in || it.role == Role::Ordinary)
        .filter_map(|own| {
            let mut similar =
                right.items.similar(&own.name).map(|it| it.1).filter(|it| it.role != Role::Hidden);
            let other =
                similar.find(|it| it.name == own.name || it.is_foreign || own.is_foreign)?;
            Some([own, other].map(|it| Ident::with_quote('"', &it.name)))
        });
    shared.collect()
}
