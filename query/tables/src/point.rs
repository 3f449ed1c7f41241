//! Point statements: those that reach a few rows of one table through an index. They run without the engine's optimizer,
//! from plans that are cached by the shape of the statement.

use pyralog_engine::session::Description;
use pyralog_sql::Parameter;
use pyralog_values::{Environment, Type};
use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, LimitClause, LockClause, LockType, Query, SetExpr, Statement as Sql,
    Value,
};
use pyralog_engine::bridge::SharedCell;
use pyralog_sql::walk::visit_expressions_mut;

use crate::catalog::Table;
use crate::change::{Change, Clauses, parameter_types, plain_table};
use crate::dialect::{literal, parse_query, table_name};
use crate::expression::{Planner, Scope};
use crate::limits::{PLAN_SQL_BYTES_MAX, PLANS_MAX};
use crate::lookup::{Lookup, Projection};
use crate::search::point::{NearestSelect, distance_operands, sort_key};

/// A statement on one table whose varying literals have been replaced with further parameters.
#[derive(Debug)]
pub struct Shape {
    pub(crate) sql: Sql,
    text: String,
    pub(crate) table: String,
    /// The values of the further parameters.
    pub(crate) literals: Vec<Parameter>,
}

/// The plan of a point statement.
#[expect(clippy::large_enum_variant, reason = "a statement has one plan")]
pub(crate) enum PointPlan {
    Select(PointSelect),
    Nearest(NearestSelect),
    Change(Change),
}

pub(crate) struct PointSelect {
    pub(crate) lookup: Lookup,
    pub(crate) projection: Projection,
    pub(crate) limit: usize,
    /// The mode of `FOR UPDATE` or `FOR SHARE`.
    pub(crate) lock: Option<LockType>,
}

/// The plans of a database, by the text of their shapes.
#[derive(Default)]
pub(crate) struct PlanCache(SharedCell<HashMap<String, Vec<CachedPlan>>>);

#[derive(Clone)]
struct CachedPlan {
    table: Arc<Table>,
    parameters: Vec<Type>,
    environment: Environment,
    /// `None` if the statement is not a point statement.
    plan: Option<Arc<PointPlan>>,
}

/// Replaces literals with parameters.
struct Lifter {
    /// The number of the statement's own parameters.
    first: usize,
    literals: Vec<Parameter>,
}

fn is_string(expr: &Expr) -> bool {
    literal(expr).is_some_and(|it| it.sql_type == Type::Unknown)
}

impl Lifter {
    /// Lifts a literal that is assigned to a column or compared with one. It keeps its type.
    fn value(&mut self, expr: &mut Expr) {
        match literal(expr) {
            Some(value) => {
                self.literals.push(value);
                *expr = Expr::value(Value::Placeholder(format!(
                    "${}",
                    self.first + self.literals.len()
                )));
            }
            None => self.operand(expr),
        }
    }

    /// Lifts the integers of arithmetic and comparisons.
    fn operand(&mut self, expr: &mut Expr) {
        use BinaryOperator::{And, Eq, Gt, GtEq, Lt, LtEq, Minus, Multiply, NotEq, Plus};
        match expr {
            Expr::Nested(inner) => self.operand(inner),
            Expr::BinaryOp {
                left,
                op: And | Eq | NotEq | Lt | LtEq | Gt | GtEq | Plus | Minus | Multiply,
                right,
            } => {
                self.operand(left);
                self.operand(right);
            }
            _ if literal(expr).is_some_and(|it| it.sql_type.is_integer()) => self.value(expr),
            _ => {}
        }
    }

    /// Lifts the text of each vector from which a distance is measured.
    fn vectors(&mut self, query: &mut Query) {
        let _flow: ControlFlow<()> = visit_expressions_mut(query, |expr| {
            match distance_operands(expr).map(|it| it.1) {
                Some(Expr::Cast { expr: text, .. }) => self.text(text),
                Some(text) => self.text(text),
                None => {}
            }
            ControlFlow::Continue(())
        });
    }

    fn text(&mut self, expr: &mut Expr) {
        if is_string(expr) {
            self.value(expr);
        }
    }

    fn condition(&mut self, expr: &mut Expr) {
        match expr {
            Expr::Nested(inner) => self.condition(inner),
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                self.condition(left);
                self.condition(right);
            }
            Expr::BinaryOp { left, op: BinaryOperator::Eq, right }
                if matches!(**left, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
                    && is_string(right) =>
            {
                self.value(right);
            }
            _ => self.operand(expr),
        }
    }
}

impl Shape {
    /// Returns the shape of a statement that has this many parameters, or `None` if it cannot be a point statement.
    #[must_use]
    pub fn of(mut sql: Sql, parameters: usize) -> Option<Self> {
        let table = match &sql {
            Sql::Query(query) => plain_table(query.body.as_select()?.from.first()?)?.0,
            other => Clauses::of(other)?.table,
        };
        let (table, mut lifter) =
            (table_name(table).ok()?, Lifter { first: parameters, literals: Vec::new() });
        match &mut sql {
            Sql::Query(query) => {
                let is_search = sort_key(query).is_some();
                let SetExpr::Select(select) = &mut *query.body else { return None };
                match &mut select.selection {
                    Some(condition) => lifter.condition(condition),
                    None if is_search => {}
                    None => return None,
                }
                if is_search {
                    lifter.vectors(query);
                }
            }
            Sql::Delete(delete) => lifter.condition(delete.selection.as_mut()?),
            Sql::Update(update) => {
                lifter.condition(update.selection.as_mut()?);
                update.assignments.iter_mut().for_each(|it| lifter.value(&mut it.value));
            }
            Sql::Insert(insert) => match insert.source.as_mut().map(|query| &mut *query.body) {
                Some(SetExpr::Values(values)) => values
                    .rows
                    .iter_mut()
                    .flat_map(|row| row.iter_mut())
                    .for_each(|it| lifter.value(it)),
                Some(_) => return None,
                None => {}
            },
            _ => return None,
        }
        Some(Self { text: sql.to_string(), sql, table, literals: lifter.literals })
    }

    /// Returns whether the statement is a sorted query. It is then a vector search, or else no point statement.
    #[must_use]
    pub fn is_search(&self) -> bool {
        matches!(&self.sql, Sql::Query(query) if query.order_by.is_some())
    }

    /// Returns whether the statement changes rows.
    #[must_use]
    pub fn is_change(&self) -> bool {
        !matches!(self.sql, Sql::Query(_))
    }
}

impl PointPlan {
    /// Plans a statement. Returns `None` if it needs the engine, which also reports any error in it.
    fn new(
        sql: &Sql,
        table: &Arc<Table>,
        planner: &Planner,
        parameters: &[Parameter],
    ) -> Option<Self> {
        if let Sql::Query(query) = sql {
            return Self::select(query, table, planner, parameters);
        }
        let change = Change::plan(sql, table, planner, parameters).ok()?;
        (change.lookup.is_some() || change.query.is_none()).then_some(Self::Change(change))
    }

    /// Describes a statement that has this many parameters of its own.
    pub(crate) fn describe(&self, count: usize) -> Description {
        match self {
            Self::Select(PointSelect { lookup, projection, .. }) => {
                let parameters =
                    parameter_types(lookup.expressions().chain(&projection.expressions), count);
                Description { parameters, schema: Arc::clone(&projection.schema) }
            }
            Self::Nearest(select) => select.describe(count),
            Self::Change(change) => change.describe(count),
        }
    }

    fn select(
        query: &Query,
        table: &Table,
        planner: &Planner,
        parameters: &[Parameter],
    ) -> Option<Self> {
        let select = query.body.as_select()?;
        let [from] = &select.from[..] else { return None };
        let limit = match &query.limit_clause {
            None => None,
            Some(LimitClause::LimitOffset { limit: Some(limit), offset: None, limit_by })
                if limit_by.is_empty() =>
            {
                Some(limit)
            }
            Some(_) => return None,
        };
        // Any other clause makes the query differ from one that has only these.
        let mut plain = parse_query("SELECT 1").ok()?;
        let SetExpr::Select(only) = &mut *plain.body else { return None };
        (only.projection, only.from, only.selection) =
            (select.projection.clone(), select.from.clone(), select.selection.clone());
        (plain.limit_clause, plain.locks, plain.order_by) =
            (query.limit_clause.clone(), query.locks.clone(), query.order_by.clone());
        let scope = Scope { planner, tables: &[(&plain_table(from)?.1, table)], parameters };
        if *plain != *query {
            return None;
        }
        let lock = match query.locks[..] {
            [] => None,
            [LockClause { lock_type, of: None, nonblock: None }] => Some(lock_type),
            _ => return None,
        };
        let projection = || Projection::plan(scope, &select.projection).ok();
        if query.order_by.is_some() {
            let is_possible = lock.is_none() && !table.search_indexes.is_empty();
            return NearestSelect::plan(scope, query, is_possible.then(projection)??)
                .map(Self::Nearest);
        }
        let limit = limit.map_or(Some(usize::MAX), |it| it.to_string().parse().ok())?;
        let lookup = Lookup::plan(scope, select.selection.as_ref()?)?;
        Some(Self::Select(PointSelect { lookup, projection: projection()?, limit, lock }))
    }
}

impl PlanCache {
    /// Returns the plan of a shape for parameters of these types, or `None` if it is not a point statement.
    pub(crate) fn plan(
        &self,
        shape: &Shape,
        table: &Arc<Table>,
        planner: &Planner,
        parameters: Vec<Type>,
    ) -> Option<Arc<PointPlan>> {
        let fits = |it: &&CachedPlan| {
            Arc::ptr_eq(&it.table, table)
                && it.parameters == parameters
                && it.environment == planner.environment
        };
        if let Some(plan) =
            self.0.read(|all| Some(all.get(&shape.text)?.iter().find(fits)?.plan.clone()))
        {
            return plan;
        }
        let open: Vec<_> =
            parameters.iter().map(|it| Parameter { sql_type: it.clone(), value: None }).collect();
        let plan = PointPlan::new(&shape.sql, table, planner, &open).map(Arc::new);
        let cached = CachedPlan {
            table: Arc::clone(table),
            parameters,
            environment: planner.environment,
            plan: plan.clone(),
        };
        self.0.change(|all| {
            if all.len() >= PLANS_MAX {
                all.clear();
            }
            if shape.text.len() <= PLAN_SQL_BYTES_MAX {
                let variants = all.entry(shape.text.clone()).or_default();
                variants.truncate(15);
                variants.insert(0, cached);
            }
        });
        plan
    }
}
