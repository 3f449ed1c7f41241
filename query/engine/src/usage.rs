//! Finds out from the syntax of a statement how it uses its tables. Column types depend on this, so it precedes planning.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, DataType, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr,
    LimitClause, ObjectName, Query, Select, SelectItem, SetExpr, Subscript, TableFactor, Value,
    VisitorMut,
};

use crate::json::Selector;
use crate::schema::SYSTEM;
use crate::statement::{dotted, visit};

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
    /// The names, in lower case, that the statement uses as a struct or as a list.
    structured: BTreeSet<String>,
    /// The names, in lower case, of all columns and fields that the statement selects.
    named: BTreeSet<String>,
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

    /// Returns whether the statement uses the name of a part of the records as a struct or a list.
    pub(crate) fn is_structured(&self, part: &[Selector]) -> bool {
        self.structured.contains(&name_of(part))
    }

    /// Returns whether an expression of the statement has the name of a part of the records.
    pub(crate) fn is_named(&self, part: &[Selector]) -> bool {
        self.named.contains(&name_of(part))
    }

    pub(crate) fn extent(&self, table: &str) -> Extent {
        match self.extents.get(table).filter(|_| self.references.get(table) == Some(&1)) {
            Some(_) if !self.reads_inferred_column => Extent::Nothing,
            extent => extent.cloned().unwrap_or(Extent::All),
        }
    }

    fn mark_structured(&mut self, expr: &Expr) {
        self.structured.extend(path(expr).iter().map(|name| name.to_lowercase()));
    }
}

/// Returns the name, in lower case, of the last field in a path.
fn name_of(part: &[Selector]) -> String {
    let name = part.iter().rev().find_map(|step| match step {
        Selector::Field(name) => Some(name.to_lowercase()),
        Selector::Item => None,
    });
    name.unwrap_or_default()
}

/// Returns the names of the column and the fields that an expression selects.
fn path(expr: &Expr) -> Vec<&str> {
    match expr {
        Expr::Identifier(name) => vec![&name.value],
        Expr::CompoundIdentifier(names) => names.iter().map(|name| &*name.value).collect(),
        Expr::Nested(inner) => path(inner),
        Expr::Value(literal) => match &literal.value {
            Value::SingleQuotedString(name) => vec![name],
            _ => Vec::new(),
        },
        Expr::CompoundFieldAccess { root, access_chain } => {
            let steps = access_chain.iter().flat_map(|access| match access {
                AccessExpr::Dot(step) => path(step),
                AccessExpr::Subscript(Subscript::Index { index }) if !path(index).is_empty() => {
                    path(index)
                }
                AccessExpr::Subscript(_) => vec![""],
            });
            path(root).into_iter().chain(steps).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns whether a function takes a list or a struct as its first argument.
fn takes_structure(function: &str) -> bool {
    let is_family = function.starts_with("array_") || function.starts_with("list_");
    is_family && function != "array_agg"
        || matches!(function, "unnest" | "cardinality" | "flatten" | "empty" | "get_field")
}

/// Returns the number of rows that a query reads, if it returns the first rows of its table unchanged.
fn row_limit(query: &Query, select: &Select) -> Option<u64> {
    let is_column = |item: &SelectItem| match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
            !path(expr).is_empty()
        }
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
            let alias = alias.as_ref().map_or_else(|| dotted(name), |it| it.name.value.clone());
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

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::UNNEST { array_exprs, .. } = table {
            for list in array_exprs {
                self.mark_structured(list);
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if !matches!(expr, Expr::Value(_) | Expr::Nested(_)) {
            self.named.extend(path(expr).last().map(|name| name.to_lowercase()));
        }
        match &*expr {
            Expr::Identifier(name) => {
                self.reads_inferred_column |= !SYSTEM[..3].contains(&&*name.value);
            }
            Expr::CompoundIdentifier(_) | Expr::CompoundFieldAccess { .. } => {
                self.reads_inferred_column = true;
                let parents = path(expr).into_iter().rev().skip(1);
                self.structured.extend(parents.map(str::to_lowercase));
            }
            Expr::AnyOp { right: list, .. }
            | Expr::AllOp { right: list, .. }
            | Expr::Cast {
                expr: list, data_type: DataType::Array(_) | DataType::Struct(..), ..
            } => {
                self.mark_structured(list);
            }
            Expr::Function(call) => {
                // Without such a function, the planner takes `current_user`, `session_user` and `current_catalog` for columns.
                self.reads_inferred_column |= call.args == FunctionArguments::None
                    && ["user", "catalog"].iter().any(|it| dotted(&call.name).ends_with(it));
                if let FunctionArguments::List(list) = &call.args
                    && let [FunctionArg::Unnamed(FunctionArgExpr::Expr(first)), ..] = &list.args[..]
                    && takes_structure(&dotted(&call.name).to_lowercase())
                {
                    self.mark_structured(first);
                }
            }
            _ => {}
        }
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

    #[test]
    fn a_name_is_structured_if_something_is_selected_from_it() {
        let usage =
            usage("SELECT A.b.c, d[1], e['f'], array_length(g.h) FROM t, unnest(i) WHERE j = 1");
        assert_eq!(Vec::from_iter(usage.structured), ["a", "b", "d", "e", "g", "h", "i"]);
    }
}
