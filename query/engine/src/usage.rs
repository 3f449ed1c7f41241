//! Finds out from the syntax of a statement how it uses its tables. Column types depend on this, so it precedes planning.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, LimitClause, ObjectName,
    Query, Select, SelectItem, SetExpr, TableFactor, VisitorMut,
};

use crate::schema::SYSTEM;
use pyralog_sql::syntax::{dotted, visit};

/// The records of a table whose types matter to a statement.
#[derive(Clone, Debug)]
pub(crate) enum Extent {
    /// None, because the statement uses only `_partition`, `_offset` and `_time`.
    Nothing,
    /// This many records from the start.
    First(u64),
    /// The records that satisfy a condition, in which the table has the given name.
    Where(String, Box<Expr>),
    /// The newest records, and those that are still to come.
    Newest,
    All,
}

#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// Whether the statement may read a column whose type is inferred.
    reads_inferred_column: bool,
    /// The number of references to each table.
    references: BTreeMap<String, usize>,
    /// The extents of the tables that are the only source of a `SELECT`.
    extents: BTreeMap<String, Extent>,
}

impl Usage {
    pub(crate) fn of(statement: &Statement) -> Self {
        let mut usage = Self::default();
        visit(&mut statement.clone(), &mut usage);
        usage
    }

    pub(crate) fn extent(&self, table: &str) -> Extent {
        match self.extents.get(table).filter(|_| self.references.get(table) == Some(&1)) {
            Some(_) if !self.reads_inferred_column => Extent::Nothing,
            extent => extent.cloned().unwrap_or(Extent::All),
        }
    }
}

/// Returns whether an expression only selects a column or a field.
fn is_path(expr: &Expr) -> bool {
    matches!(
        expr,
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::CompoundFieldAccess { .. }
    )
}

/// Returns the number of rows that a query reads, if it returns the first rows of its table unchanged.
fn row_limit(query: &Query, select: &Select) -> Option<u64> {
    let is_column = |item: &SelectItem| match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => is_path(expr),
        item => matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..)),
    };
    let is_plain = query.order_by.is_none()
        && select.distinct.is_none()
        && select.having.is_none()
        && select.qualify.is_none()
        && matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty())
        && select.projection.iter().all(is_column);
    let Some(LimitClause::LimitOffset { limit: Some(limit), offset, .. }) = &query.limit_clause
    else {
        return None;
    };
    let number = |expr: &Expr| expr.to_string().parse::<u64>().ok();
    let skipped = offset.as_ref().map_or(Some(0), |offset| number(&offset.value))?;
    number(limit)?.checked_add(skipped).filter(|_| is_plain)
}

impl VisitorMut for Usage {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        self.reads_inferred_column |= !query.pipe_operators.is_empty();
        if let SetExpr::Select(select) = &*query.body
            && let [from] = &select.from[..]
            && let TableFactor::Table { name, alias, args: None, .. } = &from.relation
            && from.joins.is_empty()
            && alias.as_ref().is_none_or(|alias| alias.columns.is_empty())
        {
            let alias = alias
                .as_ref()
                .map_or_else(|| dotted(name), |it| pyralog_sql::syntax::name(&it.name));
            let extent = match &select.selection {
                Some(condition) => Extent::Where(alias, Box::new(condition.clone())),
                None => row_limit(query, select).map_or(Extent::All, Extent::First),
            };
            self.extents.insert(dotted(name), extent);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let is_wildcard = |item: &SelectItem| {
            matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..))
        };
        self.reads_inferred_column |=
            select.projection.is_empty() || select.projection.iter().any(is_wildcard);
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, name: &mut ObjectName) -> ControlFlow<()> {
        *self.references.entry(dotted(name)).or_default() += 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        self.reads_inferred_column |= match &*expr {
            Expr::Identifier(name) => !SYSTEM[..3].contains(&&*name.value),
            // A column can have the name of a function without parentheses, such as `user`. An argument can be `t.*`.
            Expr::Function(call) => match &call.args {
                FunctionArguments::List(list) => list.args.iter().any(|it| {
                    matches!(it, FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(_)))
                }),
                _ => !dotted(&call.name).to_lowercase().contains("time"),
            },
            other => is_path(other) || matches!(other, Expr::QualifiedWildcard(..)),
        };
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::parse;

    fn usage(sql: &str) -> Usage {
        Usage::of(&parse(sql).unwrap()[0])
    }

    #[test]
    fn only_a_simple_select_limits_the_records_that_matter() {
        for (sql, expected) in [
            ("SELECT count(*), max(_time) FROM t WHERE _offset > 5", "Nothing"),
            ("SELECT * FROM t LIMIT 3 OFFSET 4", "First(7)"),
            ("SELECT a FROM t x WHERE _offset > 5 LIMIT 1", "Where(\"x\""),
            ("SELECT max(a) FROM t LIMIT 3", "All"),
            ("SELECT a FROM t ORDER BY a LIMIT 3", "All"),
            ("SELECT count(*) FROM t NATURAL JOIN u", "All"),
            ("SELECT a FROM t WHERE _offset > 5 AND a IN (SELECT a FROM t)", "All"),
            ("DESCRIBE t", "All"),
        ] {
            let extent = format!("{:?}", usage(sql).extent("t"));
            assert!(extent.starts_with(expected), "{sql}: {extent}");
        }
    }
}
