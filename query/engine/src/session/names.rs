//! Resolves column names without quotes in any letter case. The planner accepts only the exact spelling.
//!
//! A name that it does not find is respelled throughout the statement. That is enough unless the tables of the statement spell the name
//! in several ways. Then each occurrence is marked, and looked up in the tables of its own query.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{self, Continue};
use std::sync::Arc;

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{
    Column, DFSchema, DataFusionError, Result, SchemaError, TableReference, schema_err,
};
use datafusion::execution::{FunctionRegistry as _, SessionState};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, AccessExpr, BinaryOperator, Value, VisitorMut};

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
    let mut names = BTreeSet::new();
    let first = plan_respelled(state, statement.clone(), is_on_tables, &mut names).await;
    let mut written = Spellings::default();
    visit(&mut statement, &mut written);
    if let Ok(plan) = &first {
        names = written.with_variants_in(plan)?;
    }
    if names.is_empty() {
        return first;
    }
    visit(&mut statement, &mut MarkNames(&names));
    let mut state = state.clone();
    state.register_expr_planner(Arc::new(written))?;
    let marked = Box::pin(plan_respelled(&state, statement, is_on_tables, &mut names)).await;
    marked.or_else(|error| first.map_err(|_| error))
}

/// Plans a statement, and respells each name that the planner does not find. Adds those that have a match to `misspelled`, in lower case.
async fn plan_respelled(
    state: &SessionState,
    mut statement: Statement,
    is_on_tables: bool,
    misspelled: &mut BTreeSet<String>,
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
        // A quoted name is case-sensitive, and stays as it is.
        let mut respell = |statement: &mut Statement, written: &str, names: &BTreeSet<String>| {
            let alike = Vec::from_iter(names.iter().filter(|it| it.eq_ignore_ascii_case(written)));
            misspelled.extend(alike.first().map(|it| it.to_ascii_lowercase()));
            if let [name] = alike[..]
                && tried.insert((written.to_owned(), name.clone()))
            {
                rename(statement, written, name);
            }
        };
        let (before, own): (_, BTreeSet<_>) =
            (statement.clone(), valid_fields.iter().map(|it| it.name.clone()).collect());
        respell(&mut statement, &field.name, &own);
        // The qualifier may itself be a column, with the name as one of its nested fields.
        if let Some(parent) = field.relation.as_ref().filter(|_| statement == before) {
            respell(&mut statement, parent.table(), &own);
        }
        if statement == before {
            quote_subscript(&mut statement, &field.name);
        }
        // The error does not list the columns of enclosing queries.
        if statement == before {
            let mut others = all_columns(state, &mut statement).await;
            others.retain(|it| *it != field.name && !own.contains(it));
            respell(&mut statement, &field.name, &others);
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

/// Returns the names of the columns of a statement's tables, and its aliases of columns.
async fn all_columns(state: &SessionState, statement: &mut Statement) -> BTreeSet<String> {
    let mut aliases = Aliases::default();
    visit(statement, &mut aliases);
    for table in state.resolve_table_references(statement).unwrap_or_default() {
        if let Ok(schema) = state.schema_for_ref(table.clone())
            && let Ok(Some(table)) = schema.table(table.table()).await
        {
            aliases.0.extend(table.schema().fields().iter().map(|it| it.name().clone()));
        }
    }
    aliases.0
}

#[derive(Default)]
struct Aliases(BTreeSet<String>);

impl VisitorMut for Aliases {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut ast::Select) -> ControlFlow<()> {
        for item in &select.projection {
            if let ast::SelectItem::ExprWithAlias { alias, .. } = item {
                self.0.insert(alias.value.clone());
            }
        }
        Continue(())
    }
}

/// The spellings of the column names in a statement that lack a table, by the name in lower case. A name with a table has an entry too.
#[derive(Debug, Default)]
struct Spellings(BTreeMap<String, BTreeSet<String>>);

impl Spellings {
    /// Returns the names, in lower case, that the columns of a plan spell in several ways.
    fn with_variants_in(&self, plan: &LogicalPlan) -> Result<BTreeSet<String>> {
        let mut found = BTreeMap::<&String, BTreeSet<String>>::new();
        plan.apply_with_subqueries(|node| {
            if let LogicalPlan::TableScan(_) | LogicalPlan::Projection(_) = node {
                for own in node.schema().fields().iter().map(|it| it.name()) {
                    if let Some(name) = self.0.keys().find(|it| it.eq_ignore_ascii_case(own)) {
                        found.entry(name).or_default().insert(own.clone());
                    }
                }
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        Ok(found.into_iter().filter(|it| it.1.len() > 1).map(|it| it.0.clone()).collect())
    }
}

impl VisitorMut for Spellings {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        if let Some((table, name)) = column_name(expr) {
            let spellings = self.0.entry(name.value.to_ascii_lowercase()).or_default();
            spellings.extend(table.is_none().then(|| name.value.clone()));
        }
        Continue(())
    }
}

impl ExprPlanner for Spellings {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        if !matches!(&expr.op, BinaryOperator::Custom(name) if name == ANY_CASE) {
            return Ok(PlannerResult::Original(expr));
        }
        let written = expr.right.as_literal().and_then(|it| it.try_as_str()?).unwrap_or_default();
        let (table, name) =
            written.rsplit_once('.').map_or((None, written), |it| (Some(it.0), it.1));
        let is_own = match &expr.left {
            Expr::Column(_) => true,
            // A statement such as `EXISTS (SELECT … WHERE ID = id)` tells the columns apart by their case.
            Expr::OuterReferenceColumn(..) => {
                self.0.get(&name.to_ascii_lowercase()).is_none_or(|it| it.len() < 2)
            }
            _ => false,
        };
        let found = is_own.then(|| find_column(schema, table, name)).flatten();
        Ok(PlannerResult::Planned(found.map_or(expr.left, Expr::Column)))
    }
}

/// Returns the column that has exactly this name, or else the only spelling of it.
fn find_column(schema: &DFSchema, table: Option<&str>, name: &str) -> Option<Column> {
    let mut alike = schema.columns();
    alike.retain(|it| {
        let own = it.relation.as_ref().map(TableReference::table);
        it.name.eq_ignore_ascii_case(name) && (table.is_none() || table == own)
    });
    if alike.iter().any(|it| it.name == name) {
        alike.retain(|it| it.name == name);
    }
    let first = alike.first().filter(|first| alike.iter().all(|it| it.name == first.name))?;
    // The planner prefers an alias to the column of a table, and otherwise reports the ambiguity.
    Some(if alike.len() == 1 { first.clone() } else { Column::from_name(&first.name) })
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

/// Marks the unquoted occurrences of these names, which are in lower case.
struct MarkNames<'a>(&'a BTreeSet<String>);

impl VisitorMut for MarkNames<'_> {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        if let Some((table, name)) = column_name(expr)
            && name.quote_style.is_none()
            && self.0.contains(&name.value.to_ascii_lowercase())
        {
            let written =
                table.map_or(name.value.clone(), |it| format!("{}.{}", it.value, name.value));
            let written = ast::Expr::value(Value::SingleQuotedString(written));
            *expr = binary(expr.clone(), BinaryOperator::Custom(ANY_CASE.to_owned()), written);
        } else if let ast::Expr::CompoundFieldAccess { root, access_chain } = expr {
            // The planner joins these parts to one name.
            if let Some(AccessExpr::Dot(_)) = access_chain.first() {
                unmark(root);
            }
            for step in access_chain {
                if let AccessExpr::Dot(part) = step {
                    unmark(part);
                }
            }
        }
        Continue(())
    }
}

fn unmark(expr: &mut ast::Expr) {
    if let ast::Expr::BinaryOp { left, op: BinaryOperator::Custom(mark), .. } = expr
        && mark == ANY_CASE
    {
        *expr = (**left).clone();
    }
}
