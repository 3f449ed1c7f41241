//! Corrects `EXCEPT ALL`, `INTERSECT ALL` and the `UNION` of a recursive query.
//!
//! These rewrites are not analyzer rules, because they recognize the output of the SQL planner. The analyzer also runs on
//! optimized plans, in which the same nodes can have another meaning.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, JoinType, NullEquality, Result};
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::{
    Distinct, Expr, ExprFunctionExt as _, Join, LogicalPlan, LogicalPlanBuilder, Projection,
    RecursiveQuery,
};
use datafusion::sql::sqlparser::ast::{
    self, LimitClause, Offset, OffsetRows, Query, SetExpr, SetOperator, Value, VisitorMut,
};

use super::overflow::lossless_with_hint;

/// Adds `OFFSET 0` to the recursive term of a recursive query. The planner then puts its implicit casts in a separate
/// projection, where they cannot be confused with explicit ones. The optimizer removes the offset.
pub(crate) struct SeparateImplicitCasts;

impl VisitorMut for SeparateImplicitCasts {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let recursive = query.with.iter_mut().filter(|with| with.recursive);
        for table in recursive.flat_map(|with| &mut with.cte_tables) {
            let SetExpr::SetOperation { op: SetOperator::Union, right, .. } =
                &mut *table.query.body
            else {
                continue;
            };
            let value = ast::Expr::value(Value::Number("0".to_owned(), false));
            let offset = Some(Offset { value, rows: OffsetRows::None });
            **right = SetExpr::Query(Box::new(Query {
                with: None,
                body: right.clone(),
                order_by: None,
                limit_clause: Some(LimitClause::LimitOffset {
                    limit: None,
                    offset,
                    limit_by: Vec::new(),
                }),
                fetch: None,
                locks: Vec::new(),
                for_clause: None,
                settings: None,
                format_clause: None,
                pipe_operators: Vec::new(),
            }));
        }
        ControlFlow::Continue(())
    }
}

/// Corrects the plan of a statement that [`SeparateImplicitCasts`] has visited.
pub(crate) fn correct_set_operations(plan: LogicalPlan) -> Result<LogicalPlan> {
    let corrected = plan.transform_up_with_subqueries(|node| match node {
        LogicalPlan::Join(join) if counts_duplicates(&join) => {
            number_duplicates(join).map(Transformed::yes)
        }
        LogicalPlan::RecursiveQuery(query) => check_casts(query).map(Transformed::yes),
        node => Ok(Transformed::no(node)),
    });
    Ok(corrected?.data)
}

/// Returns whether a join is an uncorrelated `EXCEPT ALL` or `INTERSECT ALL` whose left input can have duplicates.
/// Decorrelation would number the rows before it applies the correlated condition.
fn counts_duplicates(join: &Join) -> bool {
    matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
        && join.null_equality == NullEquality::NullEqualsNull
        && !matches!(*join.left, LogicalPlan::Distinct(Distinct::All(_)))
        && !super::subquery::is_correlated(&join.left)
}

/// Numbers the duplicates of each row on both sides and joins on that number too, so that a row matches at most one row.
fn number_duplicates(mut join: Join) -> Result<LogicalPlan> {
    let number = |input: &mut Arc<LogicalPlan>, name: &str| -> Result<Expr> {
        let columns = input.schema().columns().into_iter().map(Expr::Column).collect();
        let number = row_number().partition_by(columns).build()?.alias(name);
        *input = Arc::new(LogicalPlanBuilder::from(Arc::clone(input)).window([number])?.build()?);
        Ok(Column::from_name(name).into())
    };
    let columns = join.schema.columns().into_iter().map(Expr::Column).collect();
    join.on.push((number(&mut join.left, "__left_row")?, number(&mut join.right, "__right_row")?));
    let join = LogicalPlan::Join(join).recompute_schema()?;
    Projection::try_new(columns, Arc::new(join)).map(LogicalPlan::Projection)
}

/// Makes the implicit casts of a recursive term fail if they change a number, which could keep the query from ending.
fn check_casts(mut query: RecursiveQuery) -> Result<LogicalPlan> {
    if let LogicalPlan::Projection(casts) = &*query.recursive_term {
        let lossless = lossless_with_hint(
            "the first SELECT of a recursive query determines the column types; cast its value to a wider type",
        );
        let mut columns = casts.expr.clone();
        for column in &mut columns {
            if let Expr::Alias(alias) = column
                && let Expr::Cast(cast) = &*alias.expr
                && cast.field.data_type().is_numeric()
            {
                let arguments = vec![(*alias.expr).clone(), (*cast.expr).clone()];
                *alias.expr = lossless.call(arguments);
            }
        }
        let checked = Projection::try_new(columns, Arc::clone(&casts.input))?;
        query.recursive_term = Arc::new(LogicalPlan::Projection(checked));
    }
    LogicalPlan::RecursiveQuery(query).recompute_schema()
}
