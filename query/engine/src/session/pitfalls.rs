//! Warns of the expressions that have another meaning here than in `PostgreSQL` and `DuckDB`, because earlier releases gave them that one.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use chrono::{DateTime, NaiveTime};
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue, not_impl_err, plan_err};
use datafusion::datasource::{MemTable, source_as_provider};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, Distinct, Expr, ExprSchemable as _, LogicalPlan, Operator, SortExpr,
};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, BinaryOperator, Value, VisitorMut};
use serde_json::value::RawValue;

use crate::mixed::parse_timestamp;
use crate::origin::{self, comes_from, is_computed_from};
use crate::padded;
use crate::rules::{
    IMPLICIT, is_integral_quotient, looks_up_quotients, makes_numbers_text, misread_columns,
    searches_quotients,
};
use crate::statement::visit;
use crate::table_order::skips_unordered_rows;
use crate::time_text::{to_rfc_3339, with_offset};
use crate::walk::visit_expressions;

const CARET: &str = "`^` is the exclusive or in a query on logs and files: write power(a, b) for a power, or a XOR b";
const DIVISION: &str = "`/` drops the remainder, because this sum, extract, round or sign is an integer: cast it to DOUBLE for a fraction, or to BIGINT";
const TWO_DIVISIONS: &str = "one `/` of this sum drops its remainder, and the other keeps it because a rank or a length is unsigned: cast the dividends to DOUBLE or to BIGINT";
const QUOTIENTS: &str = "a quotient or an average of decimals is rounded differently from one of doubles, so equal values may not match: round both, or compute them in the same way";
const FIRST_MATCH: &str = "array_remove and array_replace change only the first match: append _all to the name, or _n and give a count";
const OFFSET: &str = "a TIMESTAMP or DATE literal with an offset is converted to the session's time zone: write TIMESTAMPTZ, or omit the offset";
const NOT_JSON: &str = "`->` gives JSON text, in which a string has quotes, so it never equals this literal: write ->>";
const TIME_OF_DAY: &str = "a string that shares a result with a date is read as a date, and loses its time of day: cast the string to DATE, or the date to TIMESTAMP";
const SPACESHIP: &str = "`<=>` without a vector is IS NOT DISTINCT FROM";
const SPACESHIP_HINT: &str = "for the cosine distance, write embedding::vector <=> '[1,0]'";
const UNORDERED: &str = "the ORDER BY of a joined subquery does not order an aggregate: write it in the call, as in array_agg(x ORDER BY y)";
const PAGES: &str = "OFFSET skips rows that have no fixed order, so pages can overlap or miss rows: add an ORDER BY";
const NUMBERS_AS_TEXT: &str = "a UNION, CASE or ifnull has both text and numbers, so the numbers become text, and 9 sorts after 100: cast one to the type of the other";
const POSITIONS: &str = "UNION matches the columns of `*` by position, but its inputs have them in different orders: write UNION BY NAME";

/// The operators of a statement that its plan no longer shows.
#[derive(Default)]
pub(super) struct Pitfalls<'a> {
    parameters: &'a [ScalarValue],
    has_caret: bool,
    /// A clause that the plan would ignore.
    ignored_clause: Option<&'static str>,
    /// The most operands of one set operation that select `*`.
    wildcards: usize,
    has_spaceship: bool,
    /// Whether an operand of `<=>` has the text of a vector.
    has_vector_text: bool,
    /// The session's time zone, if casts convert a time with an offset to it.
    zone: Option<String>,
    /// The warnings that do not depend on the plan.
    warnings: BTreeSet<&'static str>,
}

fn ignored_clause(statement: &Statement) -> Option<&'static str> {
    use ast::ColumnOption::{PrimaryKey, Unique};
    let Statement::Statement(statement) = statement else { return None };
    let ast::Statement::CreateTable(table) = &**statement else { return None };
    let mut options = table.columns.iter().flat_map(|it| &it.options);
    let has_key = options.any(|it| matches!(it.option, PrimaryKey(_) | Unique(_)));
    (has_key || !table.constraints.is_empty()).then_some("PRIMARY KEY, UNIQUE or FOREIGN KEY")
}

/// Returns whether a subquery has an `ORDER BY` that no limit depends on.
fn is_only_sorted(query: &ast::Query) -> bool {
    query.order_by.is_some() && query.limit_clause.is_none() && query.fetch.is_none()
}

/// Returns whether an expression is an aggregate whose result shows the order of its rows, and that does not sort them.
fn is_unordered(expr: &ast::Expr) -> bool {
    let ast::Expr::Function(call) = expr else { return false };
    let ast::FunctionArguments::List(list) = &call.args else { return false };
    let name = call.name.to_string().to_lowercase();
    matches!(&*name, "array_agg" | "string_agg" | "json_agg" | "jsonb_agg")
        && list.clauses.is_empty()
        && call.over.is_none()
}

impl VisitorMut for Pitfalls<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut ast::Query) -> ControlFlow<()> {
        let mut operands = vec![&*query.body];
        let mut wildcards = 0;
        while let Some(operand) = operands.pop() {
            match operand {
                ast::SetExpr::SetOperation { left, right, .. } => {
                    operands.extend([&**left, &**right]);
                }
                ast::SetExpr::Query(it) => operands.push(&it.body),
                ast::SetExpr::Select(it) => {
                    wildcards += usize::from(
                        it.projection.iter().any(|it| matches!(it, ast::SelectItem::Wildcard(_))),
                    );
                }
                _ => {}
            }
        }
        self.wildcards = self.wildcards.max(wildcards);
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut ast::Select) -> ControlFlow<()> {
        let is_sorted = |it: &ast::TableWithJoins| matches!(&it.relation, ast::TableFactor::Derived { subquery, .. } if is_only_sorted(subquery));
        let find = |it: &ast::Expr| {
            if is_unordered(it) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let has_join = select.from.len() > 1 || select.from.iter().any(|it| !it.joins.is_empty());
        if has_join
            && select.from.iter().any(is_sorted)
            && visit_expressions(&select.projection, find).is_break()
        {
            self.warnings.insert(UNORDERED);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        match expr {
            ast::Expr::BinaryOp { op: BinaryOperator::BitwiseXor, .. } => self.has_caret = true,
            ast::Expr::BinaryOp { op: BinaryOperator::Spaceship, .. } => {
                let find = |it: &ast::Expr| {
                    let vector =
                        self.text(it).and_then(|it| serde_json::from_str::<Vec<f64>>(it).ok());
                    vector.map_or(ControlFlow::Continue(()), ControlFlow::Break)
                };
                self.has_vector_text |= visit_expressions(&*expr, find).is_break();
                self.has_spaceship = true;
            }
            ast::Expr::TypedString(it) if let Value::SingleQuotedString(text) = &it.value.value => {
                self.check_offset(text, &it.data_type);
            }
            ast::Expr::Cast { expr, data_type, .. }
                if let ast::Expr::Value(literal) = &**expr
                    && let Value::SingleQuotedString(text) = &literal.value =>
            {
                self.check_offset(text, data_type);
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

impl<'a> Pitfalls<'a> {
    pub(super) fn of(
        statement: &mut Statement,
        parameters: &'a [ScalarValue],
        zone: Option<String>,
    ) -> Self {
        let mut found = Self { parameters, zone, ..Self::default() };
        visit(statement, &mut found);
        found.ignored_clause = ignored_clause(statement);
        found
    }

    /// Warns if a cast to a local time gives another time of day than its text has.
    fn check_offset(&mut self, text: &str, to: &ast::DataType) {
        use ast::DataType::{Date, Timestamp};
        use ast::TimezoneInfo::{None, WithoutTimeZone};
        if matches!(to, Date | Timestamp(_, None | WithoutTimeZone))
            && let Some(Ok(zone)) = self.zone.as_deref().map(str::parse::<Tz>)
            && let Some(time) = to_rfc_3339(text).filter(|_| text.contains(':'))
            && let Ok(written) = DateTime::parse_from_str(&time, "%Y-%m-%dT%H:%M:%S%.f%#z")
            && written.naive_local() != with_offset(written.to_utc(), zone).naive_local()
        {
            self.warnings.insert(OFFSET);
        }
    }

    /// Returns the text of a literal or a parameter.
    fn text<'b>(&'b self, expr: &'b ast::Expr) -> Option<&'b str> {
        let ast::Expr::Value(literal) = expr else { return None };
        match &literal.value {
            Value::SingleQuotedString(text) => Some(text),
            Value::Placeholder(name) => {
                let index = name.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)?;
                self.parameters.get(index)?.try_as_str()?
            }
            _ => None,
        }
    }

    /// Passes the warnings about the statement's plan to `warn`.
    ///
    /// # Errors
    /// Fails if rows are sorted by the equality of embeddings in ascending order. Only a search for the nearest rows has that form.
    /// Also fails if a temporary table has a key.
    pub(super) fn check(&self, plan: &LogicalPlan, warn: impl Fn(String)) -> Result<()> {
        if let Some(clause) = self.ignored_clause {
            return not_impl_err!(
                "a temporary table cannot enforce {clause}\nomit the constraint, or create the table in a database"
            );
        }
        self.warnings.iter().for_each(|it| warn((*it).to_owned()));
        if let LogicalPlan::Dml(change) = plan
            && source_as_provider(&change.target).is_ok_and(|it| it.is::<MemTable>())
        {
            for name in misread_columns(change) {
                warn(format!(
                    "`{name}` holds values of any type, so text such as '12' counts as a number in it, also in JSON files"
                ));
            }
        }
        let check = |expr: &Expr, node: &LogicalPlan| {
            if let Some(warning) = self.warning(expr, node) {
                warn(warning.to_owned());
            } else if self.has_spaceship
                && matches!(node, LogicalPlan::Projection(_))
                && self.compares_embeddings(expr, node)
            {
                warn(format!("{SPACESHIP}: {SPACESHIP_HINT}"));
            }
            let keys = match expr {
                Expr::WindowFunction(it) => &it.params.order_by,
                Expr::AggregateFunction(it) => &it.params.order_by,
                _ => &[][..],
            };
            self.check_keys(keys, node, &warn)
        };
        let checked = plan.apply_with_subqueries(|node| {
            if looks_up_quotients(node) {
                warn(QUOTIENTS.to_owned());
            }
            if self.wildcards > 1 && swaps_columns(node) {
                warn(POSITIONS.to_owned());
            }
            if makes_numbers_text(node) {
                warn(NUMBERS_AS_TEXT.to_owned());
            }
            if skips_unordered_rows(node) {
                warn(PAGES.to_owned());
            }
            let keys = match node {
                LogicalPlan::Sort(it) => &it.expr[..],
                LogicalPlan::Distinct(Distinct::On(it)) => it.sort_expr.as_deref().unwrap_or(&[]),
                _ => &[],
            };
            self.check_keys(keys, node, &warn)?;
            node.apply_expressions(|it| it.apply(|it| check(it, node)))
        });
        checked.map(drop)
    }

    fn warning(&self, expr: &Expr, node: &LogicalPlan) -> Option<&'static str> {
        match expr {
            Expr::BinaryExpr(it) if it.op == Operator::BitwiseXor => {
                self.has_caret.then_some(CARET)
            }
            Expr::BinaryExpr(it) if it.op == Operator::Divide => {
                let is_numeric = |it: &Expr| is_computed_from(it, node, is_numeric_call);
                ((is_numeric(&it.left) || is_numeric(&it.right))
                    && expr.get_type(&merge_schema(&node.inputs())).ok()?.is_integer())
                .then_some(DIVISION)
            }
            Expr::BinaryExpr(it) if matches!(it.op, Operator::Plus | Operator::Minus) => {
                let differ = |a, b| divide_differently(a, b, node);
                (differ(&it.left, &it.right) || differ(&it.right, &it.left))
                    .then_some(TWO_DIVISIONS)
            }
            Expr::BinaryExpr(it)
                if matches!(it.op, Operator::Eq | Operator::NotEq)
                    && let Some(text) = it.right.as_literal().and_then(|it| it.try_as_str()?)
                    && origin::call(&it.left.clone().unalias()).0 == "json_extract"
                    && serde_json::from_str::<&RawValue>(text).is_err() =>
            {
                Some(NOT_JSON)
            }
            Expr::ScalarFunction(it) => {
                matches!(it.name(), "array_remove" | "array_replace").then_some(FIRST_MATCH)
            }
            Expr::Cast(it)
                if it.field.name() == IMPLICIT && *it.field.data_type() == DataType::Date32 =>
            {
                let time =
                    parse_timestamp(it.expr.as_literal()?.try_as_str()??, "+00:00".parse().ok()?)?;
                (time.time() != NaiveTime::MIN).then_some(TIME_OF_DAY)
            }
            _ => searches_quotients(expr, node).then_some(QUOTIENTS),
        }
    }

    fn check_keys(
        &self,
        keys: &[SortExpr],
        node: &LogicalPlan,
        warn: impl Fn(String),
    ) -> Result<TreeNodeRecursion> {
        let test = |it: &Expr, node: &LogicalPlan| self.compares_embeddings(it, node);
        for key in keys.iter().filter(|it| self.has_spaceship && comes_from(&it.expr, node, &test))
        {
            if key.asc {
                return plan_err!("{SPACESHIP}, and cannot sort by distance\n{SPACESHIP_HINT}");
            }
            warn(format!("{SPACESHIP}: {SPACESHIP_HINT}"));
        }
        Ok(TreeNodeRecursion::Continue)
    }

    fn compares_embeddings(&self, expr: &Expr, node: &LogicalPlan) -> bool {
        use DataType::{FixedSizeList, LargeList, List};
        let is_numbers = |it: &Expr| match it.get_type(&merge_schema(&node.inputs())) {
            Ok(List(item) | LargeList(item) | FixedSizeList(item, _)) => {
                item.data_type().is_numeric()
                    || *item.data_type() == padded::padded_type(padded::NUMBER)
            }
            _ => false,
        };
        match expr {
            Expr::Cast(it) => self.compares_embeddings(&it.expr, node),
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::IsNotDistinctFrom, right }) => {
                self.has_vector_text || is_numbers(left) || is_numbers(right)
            }
            _ => false,
        }
    }
}

/// Returns whether the inputs of a union have a column name at different positions.
fn swaps_columns(node: &LogicalPlan) -> bool {
    let LogicalPlan::Union(union) = node else { return false };
    let first = union.inputs[0].schema().fields();
    let mut others = union.inputs[1..].iter().flat_map(|it| it.schema().fields().iter().zip(first));
    others.any(|(own, above)| own.name() != above.name() && first.find(own.name()).is_some())
}

/// Returns whether of two quotients of integers, only the second has a fraction. `PostgreSQL` and `DuckDB` treat both alike.
fn divide_differently(first: &Expr, second: &Expr, node: &LogicalPlan) -> bool {
    matches!(first, Expr::BinaryExpr(it) if it.op == Operator::Divide) && {
        let schema = merge_schema(&node.inputs());
        is_integral_quotient(second, &schema)
            && first.get_type(&schema).is_ok_and(|it| it.is_integer())
    }
}

/// Returns whether a call gives a `numeric` or a double in `PostgreSQL`, even for integers.
fn is_numeric_call(expr: &Expr) -> bool {
    matches!(origin::call(expr).0, "date_part" | "factorial" | "round" | "sign" | "sum")
}
