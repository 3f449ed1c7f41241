//! Binds `WITH` queries and views. Each is bound once, and every reference gives its columns new names.

use std::sync::Arc;

use datafusion::catalog::cte_worktable::CteWorkTable;
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder, RecursiveQuery, SubqueryAlias};
use pyralog_values::cast::Context;
use pyralog_values::key::{self, Purpose};
use pyralog_values::{Error, Result};

use super::scope::{Clause, Level, Rows};
use super::{Binder, nodes};
use crate::ast::{self, SetExpr, SetOperator, SetQuantifier};
use crate::functions::from_datafusion;
use crate::limits::VIEW_DEPTH_MAX;
use crate::syntax::name;

/// The alias of a `WITH` query that must be evaluated once, however often it is read.
pub const VOLATILE_QUERY: &str = "$volatile";

/// A `WITH` query.
pub(super) struct Definition {
    name: String,
    /// The rows, with one column for each item. They are missing within the first term of a recursive query.
    rows: Option<Rows>,
    /// The state of the recursive term, while it is being bound.
    recursion: Option<Recursion>,
}

#[derive(Clone, Copy, PartialEq)]
enum Recursion {
    Unused,
    Used,
    /// A reference is not allowed in the current part, which has this name.
    Forbidden(&'static str),
}

impl Binder<'_> {
    pub(super) fn define(&mut self, with: &ast::With) -> Result<()> {
        let first = self.definitions.len();
        for query in &with.cte_tables {
            let name = name(&query.alias.name);
            if self.definitions[first..].iter().any(|it| it.name == name) {
                return Err(Error::new(
                    "42712",
                    format!("the WITH query `{name}` is defined twice"),
                ));
            }
            let volatile_calls = self.volatile_calls;
            let mut rows = if with.recursive {
                self.recursive(&name, query)?
            } else {
                self.definition(&query.query, &query.alias)?
            };
            if self.volatile_calls > volatile_calls {
                rows.plan = SubqueryAlias::try_new(Arc::new(rows.plan), VOLATILE_QUERY)
                    .map(LogicalPlan::SubqueryAlias)
                    .map_err(from_datafusion)?;
            }
            self.definitions.push(Definition { name, rows: Some(rows), recursion: None });
        }
        Ok(())
    }

    fn definition(&mut self, query: &ast::Query, alias: &ast::TableAlias) -> Result<Rows> {
        let mut rows = self.rows(query, &[])?;
        self.rename(&mut rows.items, alias)?;
        self.materialize(rows)
    }

    fn recursive(&mut self, name: &str, definition: &ast::Cte) -> Result<Rows> {
        let (position, query) = (self.definitions.len(), &*definition.query);
        self.definitions.push(Definition { name: name.to_owned(), rows: None, recursion: None });
        let is_plain =
            query.order_by.is_none() && query.limit_clause.is_none() && query.fetch.is_none();
        let rows = match &*query.body {
            SetExpr::SetOperation {
                left,
                op: SetOperator::Union,
                set_quantifier:
                    quantifier @ (SetQuantifier::All | SetQuantifier::Distinct | SetQuantifier::None),
                right,
            } if is_plain => query.with.iter().try_for_each(|it| self.define(it)).and_then(|()| {
                self.union_of(
                    position,
                    [left, right],
                    *quantifier == SetQuantifier::All,
                    &definition.alias,
                )
            }),
            _ => self.definition(query, &definition.alias),
        };
        self.definitions.truncate(position);
        rows
    }

    /// Binds a `UNION` whose second term can read the definition at `position`.
    fn union_of(
        &mut self,
        position: usize,
        [first, second]: [&SetExpr; 2],
        is_all: bool,
        alias: &ast::TableAlias,
    ) -> Result<Rows> {
        let mut written = self.body(first, &[])?;
        self.rename(&mut written.items, alias)?;
        let mut start = written.clone();
        for item in &mut start.items {
            // The scale and the length can differ in each iteration.
            let value = self.known(item.value.take())?;
            let general = value.sql_type.general();
            item.value = self.unify(value, &general)?;
        }
        let start = self.materialize_term(start)?;
        let label = self.unique_name(&self.definitions[position].name.clone());
        let fields =
            start.plan.schema().columns().into_iter().map(|it| Arc::clone(&self.fields[&it]));
        let table = CteWorkTable::new(
            &label,
            Arc::new(datafusion::arrow::datatypes::Schema::new(fields.collect::<Vec<_>>())),
        );
        let scan = LogicalPlanBuilder::scan(
            nodes::qualifier(&label),
            provider_as_source(Arc::new(table)),
            None,
        );
        self.definitions[position].rows = Some(Rows {
            plan: scan.and_then(LogicalPlanBuilder::build).map_err(from_datafusion)?,
            items: start.items.clone(),
        });
        self.definitions[position].recursion = Some(Recursion::Unused);
        let mut step = self.body(second, &[])?;
        if self.definitions[position].recursion == Some(Recursion::Unused)
            || step.items.len() != start.items.len()
        {
            let rows = self.combine(SetOperator::Union, is_all, vec![written, step])?;
            return self.materialize(rows);
        }
        for (item, first) in step.items.iter_mut().zip(&start.items) {
            let (own, wanted) = (item.value.sql_type.clone(), &first.value.sql_type);
            if !is_all {
                key::key_type(wanted, Purpose::Equality)?;
            }
            let context = if *wanted == pyralog_values::Type::Mixed {
                Context::Assignment
            } else {
                Context::Implicit
            };
            item.value = self.convert(item.value.take(), &wanted.clone().into(), context).map_err(|error| match error.code {
                "42804" => Error::new("42804", format!("the column `{}` of a recursive query has the type {wanted:#} in the first term, but {own:#} in the second", first.name))
                    .hint("cast the value of the first term"),
                _ => error,
            })?;
        }
        let query = RecursiveQuery::try_new(
            label,
            Arc::new(start.plan),
            Arc::new(self.materialize_term(step)?.plan),
            !is_all,
        );
        Ok(Rows {
            plan: LogicalPlan::RecursiveQuery(query.map_err(from_datafusion)?),
            items: start.items,
        })
    }

    /// Materializes a term of a recursive query. `DataFusion` needs the same field metadata in both terms, and only a column that
    /// comes directly from a table has any.
    fn materialize_term(&mut self, mut rows: Rows) -> Result<Rows> {
        for item in &mut rows.items {
            let own = item.value.sql_type.clone();
            if !own.field("").metadata().is_empty() {
                item.value = self.call_as("$cast", vec![item.value.take()], own)?;
            }
        }
        self.materialize(rows)
    }

    /// Binds a part of the statement in which the recursive queries around it cannot be read.
    pub(super) fn without_recursion<T>(
        &mut self,
        part: &'static str,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let open = self.definitions.iter_mut().enumerate().filter_map(|(at, it)| {
            Some((at, std::mem::replace(it.recursion.as_mut()?, Recursion::Forbidden(part))))
        });
        let before: Vec<_> = open.collect();
        let result = bind(self);
        for (position, state) in before {
            self.definitions[position].recursion = Some(state);
        }
        result
    }

    /// Returns the rows of the nearest `WITH` query with a name.
    pub(super) fn defined_rows(&mut self, wanted: &ast::Ident) -> Result<Option<Rows>> {
        let Some(definition) = self.definitions.iter_mut().rfind(|it| it.name == name(wanted))
        else {
            return Ok(None);
        };
        let invalid = |place: &str| {
            Err(Error::new(
                "42P19",
                format!("the recursive query `{wanted}` cannot refer to itself {place}"),
            ))
        };
        let rows = match (&definition.rows, definition.recursion) {
            (None, _) => {
                return invalid("except in the second term of a UNION without ORDER BY or LIMIT");
            }
            (_, Some(Recursion::Used)) => return invalid("more than once"),
            (_, Some(Recursion::Forbidden(part))) => return invalid(&format!("in {part}")),
            (Some(rows), _) => rows.clone(),
        };
        definition.recursion = definition.recursion.map(|_| Recursion::Used);
        self.reference(rows).map(Some)
    }

    /// Returns the rows of a view, which sees none of the statement's names.
    pub(super) fn view_rows(&mut self, label: String, query: &ast::Query) -> Result<Rows> {
        if let Some(rows) = self.views.get(&label) {
            return self.reference(rows.clone());
        }
        if self.view_depth >= VIEW_DEPTH_MAX {
            return Err(Error::new(
                "42P17",
                format!(
                    "the view {label} refers to itself, or to more than {VIEW_DEPTH_MAX} levels of views"
                ),
            ));
        }
        self.find_bare_names(query);
        let levels = std::mem::replace(&mut self.levels, vec![Level::new(Clause::Plain("FROM"))]);
        let (definitions, references) =
            (std::mem::take(&mut self.definitions), self.outer_references.len());
        self.view_depth += 1;
        let rows = self.rows(query, &[]).and_then(|it| self.materialize(it));
        self.view_depth -= 1;
        self.outer_references.truncate(references);
        self.levels = levels;
        self.definitions = definitions;
        // A location would be one in the text of the view.
        let rows = rows.map_err(|error| Error { place: None, ..error })?;
        self.views.insert(label, rows.clone());
        self.reference(rows)
    }

    /// Gives new names to the columns of a plan, which correspond to the items.
    pub(super) fn reference(&mut self, mut rows: Rows) -> Result<Rows> {
        self.count_repeated_plan(&rows.plan)?;
        rows.items
            .iter_mut()
            .zip(nodes::columns(&rows.plan))
            .for_each(|(item, column)| item.value.expr = column);
        self.materialize(rows)
    }

    /// The optimizer processes a query once for each reference, so references to references can take exponential time.
    fn count_repeated_plan(&mut self, plan: &LogicalPlan) -> Result<()> {
        use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
        let count = |node: &LogicalPlan| {
            self.repeated_nodes += 1;
            node.apply_expressions(|expr| {
                expr.apply(|it| {
                    self.repeated_nodes += super::literal_weight(it);
                    Ok(TreeNodeRecursion::Continue)
                })
            })
        };
        plan.apply_with_subqueries(count).map_err(from_datafusion)?;
        self.check_repeated()
    }
}
