//! Resolves column names without quotes in any letter case. The planner accepts only the exact spelling.
//!
//! A name that it does not find is respelled throughout the statement. That is enough unless the tables of the statement spell the name
//! in several ways. Then each occurrence is marked, and looked up in the tables of its own query.

use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Continue};
use std::sync::Arc;

use datafusion::common::{
    Column, DFSchema, DataFusionError, Result, SchemaError, TableReference, schema_err,
};
use datafusion::execution::{FunctionRegistry as _, SessionState};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    self, AccessExpr, BinaryOperator, SelectItem, TableFactor, Value, VisitorMut,
};

use crate::limits::NAMES_MAX;
use crate::rules;
use crate::statement::{binary, quote_subscript, rename, visit};

/// The operator that marks a name. Its right operand is the name as it was written, after its table if it has one.
const ANY_CASE: &str = "$any_case";

/// Plans a statement in which an unquoted column name without an exact match is resolved case-insensitively.
pub(super) async fn resolve_names(
    state: &SessionState,
    mut statement: Statement,
    is_on_tables: bool,
) -> Result<LogicalPlan> {
    let names = Names::of(state, &mut statement).await;
    let (mut marked, mut marks) =
        (statement.clone(), MarkNames { names: &names, is_needed: false });
    visit(&mut marked, &mut marks);
    if !marks.is_needed {
        return plan_respelled(state, marked, &names, is_on_tables).await;
    }
    let mut with_marks = state.clone();
    with_marks.register_expr_planner(Arc::new(AnyCase))?;
    match Box::pin(plan_respelled(&with_marks, marked, &names, is_on_tables)).await {
        // Some clauses accept only a plain name.
        Err(error) => Box::pin(plan_respelled(state, statement, &names, is_on_tables))
            .await
            .map_err(|_| error),
        plan => plan,
    }
}

/// Plans a statement, and respells each name that the planner does not find.
async fn plan_respelled(
    state: &SessionState,
    mut statement: Statement,
    names: &Names,
    is_on_tables: bool,
) -> Result<LogicalPlan> {
    let (mut nested, mut tried) = (Vec::new(), BTreeSet::new());
    let plan = |mut statement, nested: &[Column]| {
        rules::mark_outer_columns(&mut statement, nested);
        visit(&mut statement, &mut rules::CheckReplacedNames);
        state.statement_to_plan(statement)
    };
    for _ in 0..NAMES_MAX {
        let error = match plan(statement.clone(), &nested).await {
            Ok(plan) => return rules::correct_set_operations(plan),
            Err(error) => error,
        };
        let DataFusionError::SchemaError(missing, _) = error.find_root() else {
            return Err(error);
        };
        let SchemaError::FieldNotFound { field, valid_fields } = &**missing else {
            return Err(error);
        };
        let outer = rules::unmarked_column(field);
        let field = outer.as_ref().unwrap_or(field);
        let before = statement.clone();
        for (written, name) in names.respellings(field, valid_fields) {
            if statement == before && tried.insert((written.to_owned(), name.to_owned())) {
                // A quoted name is case-sensitive, and stays as it is.
                rename(&mut statement, written, name);
            }
        }
        if statement == before {
            quote_subscript(&mut statement, &field.name);
        }
        match outer {
            _ if statement != before => {}
            None => return Err(error),
            // The outer log lacks the column, so the name can only be a nested field in the subquery.
            Some(column) if !is_on_tables => nested.push(column),
            Some(column) => {
                let (field, valid_fields) = (Box::new(column), valid_fields.clone());
                return schema_err!(SchemaError::FieldNotFound { field, valid_fields });
            }
        }
    }
    rules::correct_set_operations(plan(statement, &nested).await?)
}

/// The names that a statement can refer to in any of its queries, including its aliases.
#[derive(Default)]
struct Names {
    columns: BTreeSet<String>,
    tables: BTreeSet<String>,
}

impl Names {
    async fn of(state: &SessionState, statement: &mut Statement) -> Self {
        let mut names = Self::default();
        visit(statement, &mut names);
        for table in state.resolve_table_references(statement).unwrap_or_default() {
            if let Ok(schema) = state.schema_for_ref(table.clone())
                && let Ok(Some(table)) = schema.table(table.table()).await
            {
                names.columns.extend(table.schema().fields().iter().map(|it| it.name().clone()));
            }
        }
        names
    }

    /// Returns the replacements to try for a column that is not among the `valid` ones of its query, each as the old and the new name.
    fn respellings<'a>(
        &'a self,
        missing: &'a Column,
        valid: &'a [Column],
    ) -> Vec<(&'a str, &'a str)> {
        let own: BTreeSet<_> = valid.iter().map(|it| &it.name).collect();
        let only = |written: &'a str, names| match alike(written, names)[..] {
            [name] => Some((written, name)),
            _ => None,
        };
        let mut all = Vec::new();
        // The qualifier may itself be a column, with the name as one of its nested fields.
        if let Some(parent) = missing.relation.as_ref().map(TableReference::table)
            && !self.tables.contains(parent)
        {
            all.extend(only(parent, own.clone()));
            all.extend(only(parent, self.tables.iter().collect()));
        }
        all.extend(only(&missing.name, own.clone()));
        // The error does not list the columns of enclosing queries.
        let others = self.columns.iter().filter(|it| !own.contains(it));
        all.extend(alike(&missing.name, others).into_iter().map(|it| (&*missing.name, it)));
        all
    }
}

/// Returns the names that equal `written` in any case.
fn alike<'a>(written: &str, names: impl IntoIterator<Item = &'a String>) -> Vec<&'a str> {
    names.into_iter().map(String::as_str).filter(|it| it.eq_ignore_ascii_case(written)).collect()
}

impl VisitorMut for Names {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut ast::Select) -> ControlFlow<()> {
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { alias, .. } = item {
                self.columns.insert(alias.value.clone());
            }
        }
        Continue(())
    }

    fn pre_visit_query(&mut self, query: &mut ast::Query) -> ControlFlow<()> {
        let columns =
            query.with.iter().flat_map(|it| &it.cte_tables).flat_map(|it| &it.alias.columns);
        self.columns.extend(columns.map(|it| it.name.value.clone()));
        Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        use TableFactor::{Derived, Function, NestedJoin, Table, UNNEST};
        match table {
            Table { alias: Some(alias), .. }
            | Derived { alias: Some(alias), .. }
            | Function { alias: Some(alias), .. }
            | NestedJoin { alias: Some(alias), .. }
            | UNNEST { alias: Some(alias), .. } => {
                self.tables.insert(alias.name.value.clone());
                self.columns.extend(alias.columns.iter().map(|it| it.name.value.clone()));
            }
            Table { name, .. } => {
                self.tables.extend(name.0.last().and_then(|it| Some(it.as_ident()?.value.clone())));
            }
            _ => {}
        }
        Continue(())
    }
}

/// Plans the marked names.
#[derive(Debug)]
struct AnyCase;

impl ExprPlanner for AnyCase {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        if !matches!(&expr.op, BinaryOperator::Custom(name) if name == ANY_CASE) {
            return Ok(PlannerResult::Original(expr));
        }
        let written = expr.right.as_literal().and_then(|it| it.try_as_str()?).unwrap_or_default();
        let is_column = matches!(expr.left, Expr::Column(_) | Expr::OuterReferenceColumn(..));
        let found = find_column(schema, written).filter(|_| is_column);
        Ok(PlannerResult::Planned(found.map_or(expr.left, Expr::Column)))
    }
}

/// Returns the column that has exactly this name, or else the only spelling of it among the tables, or else among the aliases.
fn find_column(schema: &DFSchema, written: &str) -> Option<Column> {
    let (table, name) = written.rsplit_once('.').map_or((None, written), |it| (Some(it.0), it.1));
    let mut alike = schema.columns();
    alike.retain(|it| {
        let is_in =
            |table| it.relation.as_ref().is_some_and(|it| it.table().eq_ignore_ascii_case(table));
        it.name.eq_ignore_ascii_case(name) && table.is_none_or(is_in)
    });
    if alike.iter().any(|it| it.name == name) {
        alike.retain(|it| it.name == name);
    } else if alike.iter().any(|it| it.relation.is_some()) {
        alike.retain(|it| it.relation.is_some());
    }
    match &alike[..] {
        [only] => Some(only.clone()),
        // The planner prefers an alias to the column of a table, and otherwise reports the ambiguity.
        [first, rest @ ..] if table.is_none() && rest.iter().all(|it| it.name == first.name) => {
            Some(Column::from_name(&first.name))
        }
        _ => None,
    }
}

/// Returns the table and the name of a column, or a column and its nested field.
fn column_name(expr: &ast::Expr) -> Option<(Option<&ast::Ident>, &ast::Ident)> {
    match expr {
        ast::Expr::Identifier(name) => Some((None, name)),
        ast::Expr::CompoundIdentifier(parts) if let [table, name] = &parts[..] => {
            Some((Some(table), name))
        }
        _ => None,
    }
}

/// Marks the unquoted names that have several spellings. Also respells the table in `t.*`.
struct MarkNames<'a> {
    names: &'a Names,
    is_needed: bool,
}

impl VisitorMut for MarkNames<'_> {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut ast::Select) -> ControlFlow<()> {
        use ast::SelectItemQualifiedWildcardKind::ObjectName;
        for item in &mut select.projection {
            if let SelectItem::QualifiedWildcard(ObjectName(name), _) = item
                && let [ast::ObjectNamePart::Identifier(table)] = &mut name.0[..]
                && let ([spelling], None) =
                    (&alike(&table.value, &self.names.tables)[..], table.quote_style)
            {
                (*spelling).clone_into(&mut table.value);
            }
        }
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        if let Some((table, name)) = column_name(expr)
            && name.quote_style.is_none()
            && alike(&name.value, &self.names.columns).len() > 1
        {
            self.is_needed = true;
            let written =
                table.map_or(name.value.clone(), |it| format!("{}.{}", it.value, name.value));
            let written = ast::Expr::value(Value::SingleQuotedString(written));
            *expr = binary(expr.clone(), BinaryOperator::Custom(ANY_CASE.to_owned()), written);
        } else if let ast::Expr::CompoundFieldAccess { root, access_chain } = expr {
            // The planner joins these parts to one name.
            if let Some(AccessExpr::Dot(_)) = access_chain.first() {
                **root = unmarked(root).clone();
            }
            for step in access_chain {
                if let AccessExpr::Dot(part) = step {
                    *part = unmarked(part).clone();
                }
            }
        } else if let ast::Expr::BinaryOp { left, right, .. } = expr
            && let (ast::Expr::Identifier(a), ast::Expr::Identifier(b)) =
                (unmarked(left), unmarked(right))
            && (a.value != b.value && a.value.eq_ignore_ascii_case(&b.value))
        {
            // `ID = id` tells two columns apart by their case.
            (**left, **right) = (unmarked(left).clone(), unmarked(right).clone());
        }
        Continue(())
    }
}

fn unmarked(expr: &ast::Expr) -> &ast::Expr {
    match expr {
        ast::Expr::BinaryOp { left, op: BinaryOperator::Custom(mark), .. } if mark == ANY_CASE => {
            left
        }
        other => other,
    }
}
