//! Keeps the meaning of the definitions that a release without the binder has stored.
//!
//! In its dialect, `^` was the exclusive or, a sum of integers was a `bigint`, their average and a literal with a fraction were
//! doubles, `FLOAT` had 32 bits, aliases kept their letter case, and other columns were named after their expressions.

use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use pyralog_sql::ast::{
    CastKind, DataType, DuplicateTreatment, ExactNumberInfo, Expr, FunctionArguments, Ident, Query,
    Select, SelectItem, TableFactor, Value, VisitorMut,
};
use pyralog_sql::functions::Functions;
use pyralog_sql::syntax::{arguments, call, dotted};
use pyralog_sql::walk::{visit_expressions, visit_expressions_mut, walk_mut};
use pyralog_values::Type;

/// The start of a definition that needs no migration.
pub(crate) const MARK: &str = "/* dialect 2 */ ";

/// Declares the functions that convert the result of an aggregate if their second argument, one of its values, is an integer.
pub(crate) fn declare(all: &mut Functions) {
    for (name, to) in [("$stored_sum", Type::BigInt), ("$stored_avg", Type::Double)] {
        all.rewrite(&format!("{name}(any, any) numeric"), move |binder, mut values| {
            let is_converted = values[1].sql_type.is_integer()
                || values[1].sql_type == Type::Mixed && to == Type::Double;
            if is_converted {
                binder.cast(values.swap_remove(0), &to)
            } else {
                Ok(values.swap_remove(0))
            }
        });
    }
}

/// Replaces `^` before the text is parsed, because it binds more tightly now.
pub(super) fn operators(sql: &str) -> String {
    match Tokenizer::new(&GenericDialect, sql).with_unescape(false).tokenize() {
        Ok(tokens) if tokens.contains(&Token::Caret) => tokens
            .iter()
            .map(|it| if *it == Token::Caret { " # ".to_owned() } else { it.to_string() })
            .collect(),
        _ => sql.to_owned(),
    }
}

/// Rewrites a query. Returns its unquoted aliases that have capitals.
pub(super) fn migrate(query: &mut Query) -> Vec<String> {
    let mut migration = Migration::default();
    let _flow = walk_mut(query, &mut migration);
    // The binder folds these aliases, so a quoted name would miss them.
    let _flow: ControlFlow<()> = visit_expressions_mut(query, |expr| {
        let names = match expr {
            Expr::Identifier(name) => std::slice::from_mut(name),
            Expr::CompoundIdentifier(names) => names,
            _ => &mut [],
        };
        names
            .iter_mut()
            .filter(|it| migration.aliases.contains(&it.value))
            .for_each(|it| it.quote_style = None);
        Continue(())
    });
    migration.aliases
}

#[derive(Default)]
struct Migration {
    aliases: Vec<String>,
}

impl Migration {
    fn note(&mut self, alias: &Ident) {
        if alias.quote_style.is_none() && alias.value.contains(char::is_uppercase) {
            self.aliases.push(alias.value.clone());
        }
    }
}

impl VisitorMut for Migration {
    type Break = ();

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Derived { alias: Some(alias), .. } = table {
            alias.columns.iter().for_each(|it| self.note(&it.name));
        }
        Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let table = match select.from.first().map(|it| &it.relation) {
            Some(
                TableFactor::Table { alias: Some(alias), .. }
                | TableFactor::Derived { alias: Some(alias), .. },
            ) => format!("{}.", alias.name.value),
            Some(TableFactor::Table { name, .. }) => format!("{}.", dotted(name)),
            _ => String::new(),
        };
        for item in &mut select.projection {
            match item {
                SelectItem::ExprWithAlias { alias, .. } => self.note(alias),
                SelectItem::UnnamedExpr(Expr::Identifier(_)) => {}
                SelectItem::UnnamedExpr(Expr::CompoundIdentifier(names))
                    if names.len() == 2 && table == format!("{}.", names[0].value) => {}
                SelectItem::UnnamedExpr(expr) => {
                    *item = SelectItem::ExprWithAlias {
                        alias: Ident::with_quote('"', name_of(expr, &table)),
                        expr: expr.clone(),
                    };
                }
                _ => {}
            }
        }
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            Expr::Value(it) if matches!(&it.value, Value::Number(digits, _) if digits.contains(['.', 'e', 'E'])) =>
            {
                let (kind, data_type) = (CastKind::Cast, DataType::DoublePrecision);
                *expr = Expr::Cast {
                    kind,
                    expr: Box::new(expr.clone()),
                    data_type,
                    array: false,
                    format: None,
                };
            }
            Expr::Cast {
                data_type: data_type @ DataType::Float(ExactNumberInfo::None), ..
            } => *data_type = DataType::Real,
            // A literal kept its digits where it met a decimal.
            Expr::Cast {
                expr: value,
                data_type: DataType::Decimal(_) | DataType::Numeric(_) | DataType::Text,
                ..
            } => restore_literal(value),
            Expr::BinaryOp { left, right, .. } if has_decimal(left) || has_decimal(right) => {
                restore_literal(left);
                restore_literal(right);
            }
            Expr::Function(function)
                if let name @ ("sum" | "avg") = &*dotted(&function.name).to_lowercase() =>
            {
                let mut witness = function.clone();
                witness.name = Ident::new("min").into();
                *expr =
                    call(&format!("$stored_{name}"), vec![expr.clone(), Expr::Function(witness)]);
            }
            _ => {}
        }
        Continue(())
    }
}

fn restore_literal(expr: &mut Expr) {
    if let Expr::Cast { expr: literal, data_type: DataType::DoublePrecision, .. } = expr
        && matches!(**literal, Expr::Value(_))
    {
        *expr = Expr::clone(literal);
    }
}

fn has_decimal(expr: &Expr) -> bool {
    let find = |it: &Expr| match it {
        Expr::Cast { data_type: DataType::Decimal(_) | DataType::Numeric(_), .. } => {
            ControlFlow::Break(())
        }
        _ => Continue(()),
    };
    visit_expressions(expr, find).is_break()
}

/// Returns the name that the column of an expression had. `table` is the qualifier of the columns, with its dot.
fn name_of(expr: &Expr, table: &str) -> String {
    match expr {
        Expr::Identifier(name) => format!("{table}{}", name.value),
        Expr::CompoundIdentifier(names) => {
            let mut parts = names
                .iter()
                .map(|it| &it.value)
                .skip(usize::from(table == format!("{}.", names[0].value)));
            let column = format!("{table}{}", parts.next().map_or("", String::as_str));
            parts.fold(column, |name, field| format!("{name}[{field}]"))
        }
        Expr::Cast { expr, .. } | Expr::Nested(expr) => name_of(expr, table),
        Expr::BinaryOp { left, op, right } => {
            format!("{} {op} {}", name_of(left, table), name_of(right, table))
        }
        Expr::Value(it) if let Value::SingleQuotedString(text) = &it.value => {
            format!("Utf8(\"{text}\")")
        }
        Expr::Value(it) if let Value::Number(digits, _) = &it.value => {
            match digits.parse::<f64>() {
                Ok(number) if digits.contains('.') => format!("Float64({number})"),
                _ => format!("Int64({digits})"),
            }
        }
        Expr::Function(function)
            if let FunctionArguments::List(list) = &function.args
                && function.over.is_none() =>
        {
            let distinct = if list.duplicate_treatment == Some(DuplicateTreatment::Distinct) {
                "DISTINCT "
            } else {
                ""
            };
            let names = arguments(function)
                .map(|all| all.iter().map(|it| name_of(it, table)).collect::<Vec<_>>().join(","));
            let filter = function
                .filter
                .as_ref()
                .map_or_default(|it| format!(" FILTER (WHERE {})", name_of(it, table)));
            format!(
                "{}({distinct}{}){filter}",
                dotted(&function.name).to_lowercase(),
                names.as_deref().unwrap_or("*")
            )
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::MARK;
    use crate::materialized::definitions::Definition;

    #[test]
    fn only_a_definition_without_the_mark_is_migrated() {
        let query = "SELECT a ^ 1 + 2 AS Bits, count(*), sum(n) / 2.5 AS x, avg(n::FLOAT) FROM t WHERE s <> '^'";
        let sql = format!("CREATE MATERIALIZED VIEW v AS {query}");
        let expected = "SELECT a # 1 + 2 AS Bits, count(*) AS \"count(*)\", $stored_sum(sum(n), min(n)) / CAST(2.5 AS DOUBLE PRECISION) AS x, \
            $stored_avg(avg(n::REAL), min(n::REAL)) AS \"avg(t.n)\" FROM t WHERE s <> '^'";
        assert_eq!(Definition::of(&sql).unwrap().text, expected);
        assert_eq!(Definition::of(&format!("{MARK}{sql}")).unwrap().text, query);
    }
}
