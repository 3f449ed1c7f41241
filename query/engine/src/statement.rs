//! Inspects and rewrites statements before planning, for example to expand `*`.

use std::ops::ControlFlow;

use datafusion::common::TableReference;
use datafusion::sql::parser::{CopyToSource, Statement};
use datafusion::sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, BinaryOperator, CaseWhen, ExcludeSelectItem, Expr, Function, FunctionArg,
    FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident, ObjectName, ObjectNamePart,
    Select, SelectItem, Statement as SqlStatement, Subscript, TableFactor, Value, ValueWithSpan,
    VisitMut, VisitorMut, WildcardAdditionalOptions,
};
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::walk::walk_mut;

pub use crate::syntax::long_integer;
pub use crate::syntax::postgres::{
    CONFLICT_EXPRESSION, CONFLICT_PREDICATE, INSERT_ALIAS, INSERT_OVERRIDING,
};

/// The qualifier of a name that follows the word `KEYSPACE`. Without it, the name of a Redis space means the space's log.
pub const KEYSPACE_SCHEMA: &str = "$keyspace";

/// The table function that the statement `CYPHER graph 'query'` is parsed as.
pub const CYPHER_STATEMENT: &str = "$cypher";

/// The table function that a graph pattern is parsed as. `syntax/graph.rs` describes its arguments.
pub const GRAPH_PATTERN: &str = "$graph";

/// Applies a mutating visitor to the query of a statement.
pub fn visit<V: VisitorMut>(statement: &mut Statement, visitor: &mut V) {
    drop(try_visit(statement, visitor)); // A break only means that the visitor has finished early.
}

/// Like [`visit`], but returns the value with which the visitor breaks.
///
/// # Errors
/// Fails if the visitor breaks.
pub fn try_visit<V: VisitorMut>(
    statement: &mut Statement,
    visitor: &mut V,
) -> Result<(), V::Break> {
    let flow = match statement {
        Statement::Statement(statement) => walk_mut(statement, visitor),
        Statement::Explain(explain) => return try_visit(&mut explain.statement, visitor),
        Statement::CopyTo(copy) => match &mut copy.source {
            CopyToSource::Query(query) => walk_mut(query, visitor),
            CopyToSource::Relation(_) => return Ok(()),
        },
        Statement::CreateExternalTable(_) | Statement::Reset(_) => return Ok(()),
    };
    flow.break_value().map_or(Ok(()), Err)
}

/// Returns a literal that keeps its value if it is printed and parsed again, as in a cursor or a stored definition. A plain
/// literal is printed as if `''` and `\'` were already escaped.
#[must_use]
pub fn string_literal(text: String) -> Value {
    if text.contains("''") || text.contains("\\'") {
        Value::EscapedStringLiteral(text)
    } else {
        Value::SingleQuotedString(text)
    }
}

/// Applies [`string_literal`] to the strings of a syntax tree.
pub fn make_printable(node: &mut impl VisitMut) {
    let _flow = walk_mut(node, &mut PrintableStrings);
}

/// The visitor of [`make_printable`].
pub(crate) struct PrintableStrings;

impl VisitorMut for PrintableStrings {
    type Break = ();

    fn post_visit_value(&mut self, literal: &mut ValueWithSpan) -> ControlFlow<()> {
        // The quotes of a national string are never escaped.
        if let Value::SingleQuotedString(text) | Value::NationalStringLiteral(text) =
            &mut literal.value
        {
            literal.value = string_literal(std::mem::take(text));
        }
        ControlFlow::Continue(())
    }
}

/// Returns the options of each `*` in a select list.
pub(crate) fn wildcard_options(
    select: &mut Select,
) -> impl Iterator<Item = &mut WildcardAdditionalOptions> {
    select.projection.iter_mut().filter_map(|item| match item {
        SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) => Some(options),
        _ => None,
    })
}

/// Returns the columns that a `*` excludes or replaces.
pub(crate) fn wildcard_names(
    options: &mut WildcardAdditionalOptions,
) -> impl Iterator<Item = &mut Ident> {
    let excluded = options.opt_exclude.iter_mut().flat_map(|it| match it {
        ExcludeSelectItem::Single(name) => std::slice::from_mut(name),
        ExcludeSelectItem::Multiple(names) => names,
    });
    let excluded = excluded.flat_map(|it| &mut it.0).filter_map(|it| match it {
        ObjectNamePart::Identifier(name) => Some(name),
        ObjectNamePart::Function(_) => None,
    });
    let excepted = options
        .opt_except
        .iter_mut()
        .flat_map(|it| it.additional_elements.iter_mut().chain([&mut it.first_element]));
    let replaced = options.opt_replace.iter_mut().flat_map(|it| &mut it.items);
    excluded.chain(excepted).chain(replaced.map(|it| &mut it.column_name))
}

/// Returns whether a statement has the name of a table in double quotes.
pub(crate) fn quotes_table(statement: &Statement, name: &str) -> bool {
    struct Search<'a>(&'a str);
    impl VisitorMut for Search<'_> {
        type Break = ();

        fn pre_visit_relation(&mut self, table: &mut ObjectName) -> ControlFlow<()> {
            match table.0[0].as_ident() {
                Some(it) if it.quote_style == Some('"') && it.value == self.0 => {
                    ControlFlow::Break(())
                }
                _ => ControlFlow::Continue(()),
            }
        }
    }
    try_visit(&mut statement.clone(), &mut Search(name)).is_err()
}

/// Rewrites `a[name]` to `a['name']` wherever the name is unquoted, because result columns are named in the first form.
/// Returns whether there was one.
pub(crate) fn quote_subscript(statement: &mut Statement, name: &str) -> bool {
    struct Quote<'a>(&'a str, bool);
    impl VisitorMut for Quote<'_> {
        type Break = ();

        fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
            let Expr::CompoundFieldAccess { access_chain, .. } = expr else {
                return ControlFlow::Continue(());
            };
            for access in access_chain {
                if let AccessExpr::Subscript(Subscript::Index { index }) = access
                    && matches!(index, Expr::Identifier(ident) if ident.value == self.0 && ident.quote_style.is_none())
                {
                    *index = Expr::value(Value::SingleQuotedString(self.0.to_owned()));
                    self.1 = true;
                }
            }
            ControlFlow::Continue(())
        }
    }
    let mut quote = Quote(name, false);
    visit(statement, &mut quote);
    quote.1
}

/// Excludes the column `value` from every plain `*` over a single table, if `is_redundant` returns that the table's
/// other columns hold the same data.
pub(crate) fn exclude_value_column(statement: &mut Statement, is_redundant: impl Fn(&str) -> bool) {
    struct ExcludeValue<F>(F);
    impl<F: Fn(&str) -> bool> VisitorMut for ExcludeValue<F> {
        type Break = ();

        fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
            if !only_table(select).is_some_and(|table| (self.0)(&table)) {
                return ControlFlow::Continue(());
            }
            for item in &mut select.projection {
                if let SelectItem::Wildcard(options) = item
                    && is_plain(options)
                {
                    let value = ObjectName::from(Ident::new("value"));
                    options.opt_exclude = Some(ExcludeSelectItem::Single(value));
                }
            }
            ControlFlow::Continue(())
        }
    }
    visit(statement, &mut ExcludeValue(is_redundant));
}

/// Returns whether a `*` has no modifiers such as `EXCLUDE`.
fn is_plain(options: &WildcardAdditionalOptions) -> bool {
    *options
        == WildcardAdditionalOptions {
            wildcard_token: options.wildcard_token.clone(),
            ..WildcardAdditionalOptions::default()
        }
}

/// Returns the name of the table that a `SELECT` reads, if it reads exactly one.
fn only_table(select: &Select) -> Option<String> {
    let [from] = select.from.as_slice() else { return None };
    match &from.relation {
        TableFactor::Table { name, args: None, .. } if from.joins.is_empty() => Some(dotted(name)),
        _ => None,
    }
}

/// Returns a name in the log server's form: unquoted, with its parts joined by dots.
#[must_use]
pub fn dotted(name: &ObjectName) -> String {
    let parts = name.0.iter().filter_map(|part| part.as_ident());
    parts.map(|ident| ident.value.as_str()).collect::<Vec<_>>().join(".")
}

/// Returns the names of the tables that a statement creates or drops. These tables need not exist.
pub(crate) fn made(statement: &Statement) -> Vec<String> {
    match statement {
        Statement::Statement(it) if let SqlStatement::Drop { names, .. } = &**it => {
            names.iter().map(dotted).collect()
        }
        other => Vec::from_iter(created_table(other)),
    }
}

/// Returns the name of the table that a statement creates.
#[must_use]
pub fn created_table(statement: &Statement) -> Option<String> {
    match statement {
        Statement::CreateExternalTable(table) => Some(dotted(&table.name)),
        Statement::Statement(it) if let SqlStatement::CreateTable(table) = &**it => {
            Some(dotted(&table.name))
        }
        _ => None,
    }
}

/// Rewrites `REFRESH MATERIALIZED VIEW` to `ANALYZE TABLE`, which the parser supports. Both precompute data for later
/// queries.
pub(crate) fn name_refresh(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let is = |token: &TokenWithSpan, word: &str| matches!(&token.token, Token::Word(found) if found.quote_style.is_none() && found.value.eq_ignore_ascii_case(word));
    for at in 0..tokens.len().saturating_sub(2) {
        let is_first = at == 0 || tokens[at - 1].token == Token::SemiColon;
        let words = tokens[at..].iter().zip(["REFRESH", "MATERIALIZED", "VIEW"]);
        if is_first
            && words.clone().count() == 3
            && words.clone().all(|(token, word)| is(token, word))
        {
            tokens[at].token = Token::make_keyword("ANALYZE");
            tokens[at + 1].token = Token::make_keyword("TABLE");
            tokens.remove(at + 2);
        }
    }
    tokens
}

/// Returns the name of the log or materialized view in an `ANALYZE` statement.
pub(crate) fn analyzed(statement: &Statement) -> Option<String> {
    let Statement::Statement(statement) = statement else { return None };
    let SqlStatement::Analyze(analyze) = &**statement else { return None };
    analyze.table_name.as_ref().map(dotted)
}

/// Returns whether a statement lists tables or their columns.
#[must_use]
pub fn lists_tables(statement: &Statement, references: &[TableReference]) -> bool {
    let Statement::Statement(statement) = statement else { return false };
    let listed = |reference: &TableReference| {
        reference.schema() == Some("information_schema")
            && matches!(reference.table(), "tables" | "columns")
    };
    match &**statement {
        SqlStatement::ShowTables { .. } => true,
        SqlStatement::Query(_) => references.iter().any(listed),
        _ => false,
    }
}

/// Returns the arguments of a call, if all are plain expressions.
#[must_use]
pub fn arguments(call: &Function) -> Option<Vec<&Expr>> {
    let FunctionArguments::List(list) = &call.args else { return None };
    let arguments = list.args.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    });
    arguments.collect()
}

/// Returns those arguments of a call that are plain expressions.
pub fn arguments_mut(call: &mut Function) -> impl Iterator<Item = &mut Expr> {
    let list = if let FunctionArguments::List(list) = &mut call.args {
        &mut list.args[..]
    } else {
        &mut []
    };
    list.iter_mut().filter_map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    })
}

/// Returns an operation without parentheses.
#[must_use]
pub fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }
}

/// Returns a `CASE` with one condition.
#[must_use]
pub fn case_when(condition: Expr, result: Expr, otherwise: Option<Expr>) -> Expr {
    Expr::Case {
        case_token: AttachedToken::empty(),
        end_token: AttachedToken::empty(),
        operand: None,
        conditions: vec![CaseWhen { condition, result }],
        else_result: otherwise.map(Box::new),
    }
}

/// Returns a call of a function.
#[must_use]
pub fn call(name: &str, arguments: Vec<Expr>) -> Expr {
    let args = arguments.into_iter().map(|expr| FunctionArg::Unnamed(expr.into())).collect();
    let args = FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() };
    Expr::Function(Function {
        name: Ident::new(name).into(),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(args),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use datafusion::sql::parser::DFParser;

    use super::*;

    fn parsed(sql: &str) -> Statement {
        DFParser::parse_sql(sql).unwrap().remove(0).unwrap()
    }

    #[test]
    fn a_wildcard_excludes_value_only_if_it_is_redundant() {
        for (sql, expected) in [
            ("SELECT * FROM json", "SELECT * EXCLUDE value FROM json"),
            ("SELECT * FROM a.json AS t", "SELECT * EXCLUDE value FROM a.json AS t"),
            ("SELECT * FROM text", "SELECT * FROM text"),
            ("SELECT * EXCLUDE a FROM json", "SELECT * EXCLUDE a FROM json"),
            ("SELECT *, value FROM json", "SELECT * EXCLUDE value, value FROM json"),
            ("SELECT * FROM json, text", "SELECT * FROM json, text"),
            (
                "SELECT 1 FROM (SELECT * FROM json)",
                "SELECT 1 FROM (SELECT * EXCLUDE value FROM json)",
            ),
        ] {
            let mut statement = parsed(sql);
            exclude_value_column(&mut statement, |table| table.ends_with("json"));
            assert_eq!(statement.to_string(), expected);
        }
    }
}
