//! Inspects, changes and builds syntax trees.

use std::ops::ControlFlow;

use datafusion::sql::parser::{CopyToSource, Statement};
use datafusion::sql::sqlparser::tokenizer::Span;
use pyralog_values::Place;

use crate::ast::{
    self, BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList,
    FunctionArguments, Ident, ObjectName, Query, TableFactor, Value, ValueWithSpan, VisitMut,
    Visitor, VisitorMut,
};
use crate::walk::{walk, walk_mut};

/// Returns the name that an identifier stands for. Without quotes, that is its lower case.
#[must_use]
pub fn name(ident: &Ident) -> String {
    if ident.quote_style.is_some() { ident.value.clone() } else { ident.value.to_lowercase() }
}

pub(crate) fn place(span: Span) -> Option<Place> {
    let number = |number: u64| u32::try_from(number).ok().filter(|it| *it > 0);
    let (line, column) = (number(span.start.line)?, number(span.start.column)?);
    let end = if span.end.line == span.start.line { number(span.end.column)? } else { u32::MAX };
    Some(Place { line, column, length: end.saturating_sub(column).max(1) })
}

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
pub(super) struct PrintableStrings;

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

/// Returns a name in the log server's form: unquoted, with its parts joined by dots.
#[must_use]
pub fn dotted(name: &ObjectName) -> String {
    let parts = name.0.iter().filter_map(|part| part.as_ident());
    parts.map(|ident| ident.value.as_str()).collect::<Vec<_>>().join(".")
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

/// Returns an operation without parentheses.
#[must_use]
pub fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }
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

/// Returns the tables that a statement names, without its `WITH` queries and table functions.
#[must_use]
pub fn referenced_tables(statement: &Statement) -> Vec<ObjectName> {
    let mut tables = Tables::default();
    let _flow = match statement {
        Statement::Statement(statement) => walk(statement, &mut tables),
        Statement::Explain(explain) => return referenced_tables(&explain.statement),
        Statement::CopyTo(copy) => match &copy.source {
            CopyToSource::Query(query) => walk(query, &mut tables),
            CopyToSource::Relation(name) => return vec![name.clone()],
        },
        Statement::CreateExternalTable(_) | Statement::Reset(_) => return Vec::new(),
    };
    tables.found
}

#[derive(Default)]
struct Tables {
    found: Vec<ObjectName>,
    /// The `WITH` queries of each enclosing query, and the number of those that are visible.
    scopes: Vec<(Vec<String>, usize)>,
    is_function: bool,
}

impl Visitor for Tables {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        let names: Vec<_> = query
            .with
            .iter()
            .flat_map(|it| &it.cte_tables)
            .map(|it| name(&it.alias.name))
            .collect();
        let is_recursive = query.with.as_ref().is_some_and(|it| it.recursive);
        self.scopes.push((names, usize::from(is_recursive)));
        ControlFlow::Continue(())
    }

    /// The `WITH` queries are the first ones within a query, and each becomes visible after it.
    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        self.scopes.pop();
        self.scopes.last_mut().into_iter().for_each(|it| it.1 += 1);
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &TableFactor) -> ControlFlow<()> {
        self.is_function = matches!(table, TableFactor::Table { args: Some(_), .. });
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, table: &ObjectName) -> ControlFlow<()> {
        let mut defined =
            self.scopes.iter().flat_map(|(names, visible)| names.iter().take(*visible));
        let is_defined = matches!(&table.0[..], [ast::ObjectNamePart::Identifier(only)] if defined.any(|it| *it == name(only)));
        if !std::mem::take(&mut self.is_function) && !is_defined && !self.found.contains(table) {
            self.found.push(table.clone());
        }
        ControlFlow::Continue(())
    }
}
