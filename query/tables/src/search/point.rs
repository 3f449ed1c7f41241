//! Point statements that search a vector index: `SELECT … FROM table [WHERE …] ORDER BY column <=> value LIMIT count`.
//!
//! The search itself takes less time than the engine needs to plan such a query.

use crate::change::parameter_types;
use pyralog_engine::session::Description;
use pyralog_tensor::{Tensor, TensorType};
use pyralog_values::Type;
use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, RecordBatch};
use datafusion::arrow::datatypes::{Float64Type, Int64Type};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, LimitClause, OrderByKind, Query, SelectItem,
};
use pyralog_engine::search::nearest::{Target, distance};
use pyralog_engine::search::settings::PlanSettings;
use pyralog_search::Effort;
use pyralog_tensor::vector::floats;

use super::view::RowCounter;
use super::{EarlySearch, NearestSearch, SearchFiles};
use crate::access::Access;
use crate::catalog::{SearchIndex, Table};
use crate::cell::Bytes;
use crate::connection::{PointRequest, View};
use crate::databases::OpenDatabase;
use crate::derived::rows_of;
use crate::dialect::name;
use crate::expression::{Expression, Inputs, Scope};
use crate::limits::POINT_ROWS_MAX;
use crate::lookup::{Lookup, Projection};
use crate::storage::Isolation;

/// The plan of such a statement.
pub(crate) struct NearestSelect {
    index: SearchIndex,
    query: Expression,
    distance: Expression,
    condition: Option<Expression>,
    limit: Expression,
    projection: Projection,
}

/// Returns the operands of a distance operator.
pub(crate) fn distance_operands(expr: &mut Expr) -> Option<(&mut Expr, &mut Expr)> {
    match expr {
        Expr::Nested(inner) => distance_operands(inner),
        Expr::BinaryOp { left, op, right } => match op {
            BinaryOperator::Spaceship => Some((left, right)),
            BinaryOperator::Custom(name) if name == "<->" || name == "<#>" => Some((left, right)),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the only sort key of a query, if it is an ascending distance.
pub(crate) fn sort_key(query: &Query) -> Option<Expr> {
    let OrderByKind::Expressions(keys) = &query.order_by.as_ref()?.kind else { return None };
    let [key] = &keys[..] else { return None };
    let mut named =
        query.body.as_select()?.projection.iter().filter_map(|item| match (item, &key.expr) {
            (SelectItem::ExprWithAlias { expr, alias }, Expr::Identifier(it))
                if name(alias) == name(it) =>
            {
                Some(expr)
            }
            _ => None,
        });
    let mut expr = named.next().unwrap_or(&key.expr).clone();
    let is_plain = key.options.asc != Some(false)
        && key.options.nulls_first != Some(true)
        && key.with_fill.is_none();
    (is_plain && named.next().is_none() && distance_operands(&mut expr).is_some()).then_some(expr)
}

impl NearestSelect {
    /// Plans a query that has no other clauses. Returns `None` if it needs the engine.
    pub(crate) fn plan(scope: Scope<'_>, query: &Query, projection: Projection) -> Option<Self> {
        let Some(LimitClause::LimitOffset { limit: Some(limit), .. }) = &query.limit_clause else {
            return None;
        };
        let constant = |expr: &Expr, to: Type| {
            let planned = scope.cast(expr, &to).ok()?;
            (planned.slots().next().is_none() && !planned.is_volatile()).then_some(planned)
        };
        let mut key = sort_key(query)?;
        let planned = scope.plan(&key).ok()?;
        let ((column, value), (metric, _)) =
            (distance_operands(&mut key)?, distance(planned.logical.as_ref()?)?);
        let condition = match &query.body.as_select()?.selection {
            // The engine decides whether another index is more selective.
            Some(it) if Lookup::plan(scope, it).is_some() => return None,
            Some(it) => Some(scope.condition(it).ok().filter(|it| !it.is_volatile())?),
            None => None,
        };
        Some(Self {
            index: scope.tables[0].1.vector_index(scope.slot(column)?, metric)?.clone(),
            query: constant(value, Type::Tensor(TensorType::VECTOR))?,
            distance: planned,
            condition,
            limit: constant(limit, Type::BigInt)?,
            projection,
        })
    }

    pub(crate) fn describe(&self, count: usize) -> Description {
        let expressions = self
            .condition
            .iter()
            .chain([&self.distance, &self.limit])
            .chain(&self.projection.expressions);
        Description {
            parameters: parameter_types(expressions, count),
            schema: Arc::clone(&self.projection.schema),
        }
    }

    fn search(&self, settings: PlanSettings, inputs: Inputs<'_>) -> Option<NearestSearch> {
        let one = [Bytes::empty()];
        let [query, limit] = [&self.query, &self.limit].map(|it| it.evaluate(inputs.on(&one)).ok());
        let query = query.filter(|_| settings.uses_indexes)?;
        let query = floats(&Tensor::decode(query.as_binary_opt::<i64>()?.iter().next()??).ok()?);
        let wanted =
            usize::try_from(limit?.as_primitive_opt::<Int64Type>()?.iter().next()??).ok()?;
        Some(NearestSearch {
            target: Target::Vector(query),
            wanted,
            effort: Effort { ef_search: settings.ef_search, keeps_ties: false },
            candidates_max: POINT_ROWS_MAX,
        })
    }

    /// Does the part of [`Self::run`] that needs no snapshot.
    pub(crate) fn search_early(
        &self,
        database: &OpenDatabase,
        table: &Table,
        settings: PlanSettings,
        inputs: Inputs<'_>,
    ) -> Option<EarlySearch> {
        database
            .search
            .last_version(table, &self.index)?
            .search_early(&self.search(settings, inputs)?)
    }

    /// Returns the result, or `None` if the statement needs the engine, which also reports any error.
    pub(crate) fn run(
        &self,
        (View { database, transaction }, isolation): (&View, Isolation),
        table: &Arc<Table>,
        request: &PointRequest<'_>,
        inputs: Inputs<'_>,
    ) -> Option<RecordBatch> {
        let search = self.search(request.search, inputs)?;
        let satisfying = |rows: &[Bytes]| -> Option<Vec<Bytes>> {
            let Some(condition) = &self.condition else { return Some(rows.to_vec()) };
            let holds = condition.test(inputs.on(rows)).ok()?;
            Some(
                rows.iter()
                    .zip(&holds)
                    .filter(|it| it.1 == Some(true))
                    .map(|it| it.0.clone())
                    .collect(),
            )
        };
        let count: RowCounter<'_> = &|rows| Some(satisfying(rows)?.len());
        let index = SearchFiles::find(database, transaction, (table, &self.index)).ok()??;
        let keys = index
            .nearest(
                transaction,
                &search,
                self.condition.as_ref().map(|_| count),
                request.early.as_ref(),
            )
            .ok()?
            .filter(|it| it.len() <= 2 * POINT_ROWS_MAX)?;
        let rows =
            rows_of(transaction, keys).map(|it| Some(it.ok()?.1)).collect::<Option<Vec<_>>>()?;
        let rows = satisfying(&rows).filter(|it| !it.is_empty())?;
        let distances = self.distance.evaluate(inputs.on(&rows)).ok()?;
        // At least `wanted` of the rows have a distance.
        let distances = distances.as_primitive_opt::<Float64Type>()?.iter().zip(rows);
        let mut ranked: Vec<_> =
            distances.filter_map(|(distance, row)| Some((distance?, row))).collect();
        ranked.sort_by(|a, b| a.0.total_cmp(&b.0));
        let rows: Vec<_> = ranked.into_iter().take(search.wanted).map(|it| it.1).collect();
        if isolation == Isolation::Serializable {
            Access::all(table).guard(transaction);
        }
        self.projection.evaluate(inputs.on(&rows)).ok()
    }
}
