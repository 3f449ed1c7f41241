//! Plans `FROM t, unnest(t.list)`. `DataFusion` makes it a correlated subquery, which it cannot execute.

use std::ops::ControlFlow;

use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Column, Result, UnnestOptions, plan_err};
use datafusion::logical_expr::{Expr, Join, JoinType, LogicalPlan, LogicalPlanBuilder, lit, when};
use datafusion::sql::sqlparser::ast::{FunctionArg, FunctionArgExpr, TableFactor, VisitorMut};

/// The name of the column that holds the list, and then its elements.
const ELEMENT: &str = "__unnested";

/// The visitor that applies [`lateral_unnest`].
pub(super) struct RemoveLateral;

impl VisitorMut for RemoveLateral {
    type Break = ();

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let Some(unnest) = lateral_unnest(table) {
            *table = unnest;
        }
        ControlFlow::Continue(())
    }
}

/// Removes the keyword from `LATERAL unnest(…)`, in which the parser takes `unnest` for a table function.
pub(super) fn lateral_unnest(table: &TableFactor) -> Option<TableFactor> {
    let TableFactor::Function { name, args, alias, with_ordinality, .. } = table else {
        return None;
    };
    let lists = args.iter().map(|it| match it {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(list)) => Some(list.clone()),
        _ => None,
    });
    name.to_string().eq_ignore_ascii_case("unnest").then_some(TableFactor::UNNEST {
        alias: alias.clone(),
        array_exprs: lists.collect::<Option<_>>()?,
        with_offset: false,
        with_offset_alias: None,
        with_ordinality: *with_ordinality,
    })
}

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    if let LogicalPlan::Unnest(it) = &node
        && it.list_type_columns.windows(2).any(|it| it[0].1.depth != it[1].1.depth)
    {
        return plan_err!(
            "the calls of unnest in one select list must be nested equally deep\nunnest the outer list in FROM"
        );
    }
    let LogicalPlan::Join(join) = &node else { return Ok(node) };
    let Some(list) = unnested_list(&join.right, false) else { return Ok(node) };
    let is_unconditional = join.filter.as_ref().is_none_or(|it| *it == lit(true));
    let is_left = join.join_type == JoinType::Left && is_unconditional;
    if !(is_left || join.join_type == JoinType::Inner) || !join.on.is_empty() {
        return plan_err!("unnest can be joined with a comma, JOIN … ON or LEFT JOIN … ON true");
    }
    let list = list.clone().unalias().transform_up(|expr| match expr {
        Expr::OuterReferenceColumn(_, column) if join.left.schema().has_column(&column) => {
            Ok(Transformed::yes(Expr::Column(column)))
        }
        expr => Ok(Transformed::no(expr)),
    });
    let mut list = list?.data;
    if is_left {
        // Only a null list yields a row with a null element.
        let is_empty = datafusion::functions_nested::expr_fn::array_empty(list.clone());
        list = when(!is_empty, list).end()?;
    }
    let left = || join.left.schema().columns().into_iter().map(Expr::Column);
    let (table, field) = join.right.schema().qualified_field(0);
    let element =
        Expr::from(Column::from_name(ELEMENT)).alias_qualified(table.cloned(), field.name());
    let joined = LogicalPlanBuilder::from(join.left.clone())
        .project(left().chain([list.alias(ELEMENT)]))?
        .unnest_column_with_options(ELEMENT, UnnestOptions::new().with_preserve_nulls(is_left))?
        .project(left().chain([element]))?;
    match join.filter.clone() {
        Some(condition) => joined.filter(condition)?.build(),
        None => joined.build(),
    }
}

/// Returns whether a join only unnests a list of each left row, which keeps the order of these rows.
pub(crate) fn only_unnests(join: &Join) -> bool {
    unnested_list(&join.right, false).is_some()
}

/// Returns the list, if a plan does nothing but unnest one list that depends on the outer query.
fn unnested_list(plan: &LogicalPlan, is_below_unnest: bool) -> Option<&Expr> {
    match plan {
        LogicalPlan::SubqueryAlias(it) => unnested_list(&it.input, is_below_unnest),
        LogicalPlan::Subquery(it) => unnested_list(&it.subquery, is_below_unnest),
        LogicalPlan::Unnest(it) if !is_below_unnest && it.list_type_columns.len() == 1 => {
            unnested_list(&it.input, true).filter(|_| it.list_type_columns[0].1.depth == 1)
        }
        LogicalPlan::Projection(it) => match (&it.expr[..], &*it.input) {
            ([list], LogicalPlan::EmptyRelation(_)) => {
                (is_below_unnest && list.contains_outer()).then_some(list)
            }
            ([renamed], input)
                if matches!(renamed.clone().unalias_nested().data, Expr::Column(_)) =>
            {
                unnested_list(input, is_below_unnest)
            }
            _ => None,
        },
        _ => None,
    }
}
