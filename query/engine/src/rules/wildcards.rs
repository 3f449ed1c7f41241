//! Checks the names in `* REPLACE (…)`. The planner ignores one that no column has exactly.

use std::ops::ControlFlow;

use datafusion::common::{Column, DFSchema, Result, SchemaError, schema_err};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Select, Value, VisitorMut};

use crate::statement::{binary, wildcard_options};

/// The operator between a replacement and the name of its column.
const REPLACES: &str = "$replaces";

/// Marks each replacement as a visitor, and checks it as a planner.
#[derive(Debug)]
pub(crate) struct CheckReplacedNames;

impl VisitorMut for CheckReplacedNames {
    type Break = ();

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let replacements = wildcard_options(select).flat_map(|it| &mut it.opt_replace);
        for item in replacements.flat_map(|it| &mut it.items) {
            let name = Expr::value(Value::SingleQuotedString(item.column_name.value.clone()));
            let value = Expr::Nested(Box::new(item.expr.clone()));
            item.expr = binary(value, BinaryOperator::Custom(REPLACES.to_owned()), name);
        }
        ControlFlow::Continue(())
    }
}

impl ExprPlanner for CheckReplacedNames {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        let is_marked = matches!(&expr.op, BinaryOperator::Custom(name) if name == REPLACES);
        match expr.right.as_literal().filter(|_| is_marked).and_then(|it| it.try_as_str()?) {
            None => Ok(PlannerResult::Original(expr)),
            Some(name) if schema.has_column_with_unqualified_name(name) => {
                Ok(PlannerResult::Planned(expr.left))
            }
            Some(name) => {
                let field = Box::new(Column::from_name(name));
                schema_err!(SchemaError::FieldNotFound { field, valid_fields: schema.columns() })
            }
        }
    }
}
