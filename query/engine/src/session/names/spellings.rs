//! Reports the names whose letter case has chosen between two columns, or that have missed a column of their subquery.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use datafusion::arrow::datatypes::{DataType, Fields};
use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
use datafusion::common::{Column, Result, plan_err};
use datafusion::logical_expr::{Expr, LogicalPlan, Operator};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, VisitorMut};

use crate::rules::{constraint, each_own_expression, field_name};
use crate::statement::{visit, wildcard_names, wildcard_options};

/// The names of a statement that could have matched in another case.
#[derive(Default)]
pub(in crate::session) struct Spellings {
    /// The names without quotes, in lower case.
    unquoted: BTreeSet<String>,
    /// Those of them that a query with a join uses without a table.
    in_joins: BTreeSet<String>,
    /// The names that are used without a table, in lower case.
    unqualified: BTreeSet<String>,
}

impl Spellings {
    pub(in crate::session) fn of(statement: &mut Statement) -> Self {
        let mut found = Self::default();
        visit(statement, &mut found);
        found
    }

    fn note(&mut self, names: &[ast::Ident]) {
        let unquoted = names.iter().filter(|it| it.quote_style.is_none());
        self.unquoted.extend(unquoted.map(|it| it.value.to_ascii_lowercase()));
    }

    /// Passes the warnings about the statement's plan to `warn`.
    ///
    /// # Errors
    /// Fails if a quoted name has selected an outer column, evidently by mistake.
    pub(in crate::session) fn check(
        &self,
        plan: &LogicalPlan,
        warn: impl Fn(String),
    ) -> Result<()> {
        let checked = plan.apply_with_subqueries(|node| {
            let is_named = |name: &str| match node {
                LogicalPlan::Join(_) => self.in_joins.contains(name),
                _ => self.unquoted.contains(name),
            };
            if let LogicalPlan::TableScan(_)
            | LogicalPlan::SubqueryAlias(_)
            | LogicalPlan::Join(_) = node
            {
                check_case(&is_named, node.schema().fields(), &warn);
            }
            // A subquery without an alias has no node of its own.
            for input in
                node.inputs().into_iter().filter(|it| matches!(it, LogicalPlan::Projection(_)))
            {
                let is_named =
                    |name: &str| self.unquoted.contains(name) && reads_one_spelling(node, name);
                check_case(&is_named, input.schema().fields(), &warn);
            }
            let check = |it: &Expr| {
                self.missed_field(it, node).into_iter().for_each(&warn);
                check_outer_name(it, node).map(|()| TreeNodeRecursion::Continue)
            };
            node.apply_expressions(|it| it.apply(check))
        });
        checked.map(drop)
    }

    /// Returns a warning if a name means an outer column, although its subquery has a nested field with that name in a column.
    fn missed_field(&self, expr: &Expr, node: &LogicalPlan) -> Option<String> {
        let Expr::OuterReferenceColumn(_, Column { name, .. }) = expr else { return None };
        let mut own =
            node.inputs().into_iter().flat_map(|it| it.schema().fields()).map(|it| it.name());
        let own = own.find(|it| field_name(it).is_some_and(|it| it.eq_ignore_ascii_case(name)))?;
        self.unqualified.contains(&name.to_ascii_lowercase()).then(|| {
            format!(
                "`{name}` is a column of the outer query: write \"{own}\" for that of the subquery"
            )
        })
    }
}

impl VisitorMut for Spellings {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut ast::Select) -> ControlFlow<()> {
        for name in wildcard_options(select).flat_map(wildcard_names) {
            self.note(std::slice::from_ref(name));
        }
        if select.from.len() > 1 || select.from.iter().any(|it| !it.joins.is_empty()) {
            self.in_joins.extend(unqualified_names(select));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        match expr {
            ast::Expr::Identifier(name) => {
                self.unqualified.insert(name.value.to_ascii_lowercase());
                self.note(std::slice::from_ref(name));
            }
            ast::Expr::CompoundIdentifier(names) => self.note(names),
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

/// Returns the names in a query that have neither quotes nor a table, and that are not in `USING`, in lower case.
fn unqualified_names(select: &mut ast::Select) -> BTreeSet<String> {
    let excluded =
        wildcard_options(select).flat_map(wildcard_names).filter(|it| it.quote_style.is_none());
    let mut names: BTreeSet<_> = excluded.map(|it| it.value.to_ascii_lowercase()).collect();
    each_own_expression(select, |expr| {
        if let ast::Expr::Identifier(name @ ast::Ident { quote_style: None, .. }) = expr {
            names.insert(name.value.to_ascii_lowercase());
        }
    });
    for join in select.from.iter_mut().flat_map(|it| &mut it.joins) {
        if let Some(ast::JoinConstraint::Using(shared)) = constraint(&mut join.join_operator) {
            names.retain(|name| shared.iter().all(|it| !it.to_string().eq_ignore_ascii_case(name)));
        }
    }
    names
}

/// Returns whether a node other than a sort reads exactly one column with this name in any case.
fn reads_one_spelling(node: &LogicalPlan, name: &str) -> bool {
    let values = node.expressions();
    let columns = values.iter().flat_map(Expr::column_refs).map(|it| &it.name);
    let spellings: BTreeSet<_> = columns.filter(|it| it.eq_ignore_ascii_case(name)).collect();
    spellings.len() == 1 && !matches!(node, LogicalPlan::Sort(_))
}

/// Warns if a name matches several columns or nested fields, of which it selects only one. `is_named` gets names in lower case.
fn check_case(is_named: &impl Fn(&str) -> bool, fields: &Fields, warn: &impl Fn(String)) {
    let mut spellings = BTreeMap::new();
    for field in fields {
        let (name, key) = (field.name(), field.name().to_ascii_lowercase());
        if key.split('.').all(is_named) && name.contains('.') && has_path(fields, name) {
            warn(format!(
                "the nested field `{name}` and the column \"{name}\" are different: write coalesce({name}, \"{name}\") for both"
            ));
        }
        if !is_named(&key) {
            continue;
        }
        if let Some(other) = spellings.insert(key, name).filter(|it| *it != name) {
            warn(format!(
                "`{other}` and `{name}` are different columns: put one in double quotes, or write coalesce(\"{other}\", \"{name}\")"
            ));
        }
        if let DataType::Struct(nested) = field.data_type() {
            check_case(is_named, nested, warn);
        }
    }
}

/// Returns whether names with dots lead to a nested field.
fn has_path(fields: &Fields, path: &str) -> bool {
    let Some((first, rest)) = path.split_once('.') else { return fields.find(path).is_some() };
    matches!(fields.find(first).map(|it| it.1.data_type()), Some(DataType::Struct(nested)) if has_path(nested, rest))
}

/// Rejects an outer column that is compared with itself or is all that a subquery selects, if that subquery has a column whose
/// name differs only in case. A quoted name selects it, but that is not what `"id" IN (SELECT "id" FROM t)` means.
fn check_outer_name(expr: &Expr, node: &LogicalPlan) -> Result<()> {
    let value = match (expr, node) {
        (Expr::BinaryExpr(it), _) if it.op == Operator::Eq && it.left == it.right => &*it.left,
        (_, LogicalPlan::Projection(it)) if it.expr.len() == 1 => &it.expr[0],
        _ => return Ok(()),
    };
    let Expr::OuterReferenceColumn(_, Column { name, .. }) = value else { return Ok(()) };
    let mut own = node.inputs().into_iter().flat_map(|it| it.schema().fields()).map(|it| it.name());
    match own.find(|it| *it != name && it.eq_ignore_ascii_case(name)) {
        Some(own) => plan_err!(
            "`{name}` is a column of the outer query\nwrite \"{own}\" for that of the subquery"
        ),
        None => Ok(()),
    }
}
