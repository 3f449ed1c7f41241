//! Parses SQL text into statements.

mod copy;
mod dialect;
mod graph;
mod misread;
mod moment;
mod null_treatment;
mod postgres;
mod tensors;
mod tree;

use std::ops::ControlFlow;

use datafusion::common::{DataFusionError, Result as DfResult};
use datafusion::sql::parser::{DFParser, DFParserBuilder};
use datafusion::sql::sqlparser::ast::helpers::stmt_create_table::CreateTableBuilder;
use datafusion::sql::sqlparser::keywords::{Keyword, RESERVED_FOR_TABLE_ALIAS};
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};
use pyralog_values::{Error, Place, Result};

use self::dialect::SqlDialect;
use crate::ASOF_MARKER;
use crate::ast::{
    Expr, Select, SelectFlavor, SelectItem, SetExpr, Statement as Sql, VisitorMut,
    WildcardAdditionalOptions,
};
use crate::limits::{NESTING_MAX, OPERATORS_MAX, RELATIONS_MAX};

pub use datafusion::sql::parser::Statement;
pub use graph::{CYPHER_STATEMENT, GRAPH_PATTERN};
pub use moment::{MOMENT, split_moment};
pub use postgres::{CONFLICT_EXPRESSION, CONFLICT_PREDICATE, INSERT_ALIAS, INSERT_OVERRIDING};
pub(crate) use tensors::SUBSCRIPT;
pub use tensors::{SAFETENSORS, ZARR_MARK, zarr_store};
pub(crate) use tree::place;
pub use tree::{
    arguments, binary, call, dotted, make_printable, name, referenced_tables, string_literal,
    try_visit, visit,
};

/// The qualifier of a name that follows the word `KEYSPACE`. Without it, the name of a Redis space means the space's log.
pub const KEYSPACE_SCHEMA: &str = "$keyspace";

/// Parses the statements of a text.
///
/// # Errors
/// Fails if the text is not valid SQL, or exceeds a limit.
pub fn parse(sql: &str) -> Result<Vec<Statement>> {
    parse_with(sql, parse_statement)
}

/// Parses the statements of a text with a grammar that extends [`parse_statement`].
///
/// # Errors
/// Fails like [`parse`].
pub fn parse_with<T>(
    sql: &str,
    grammar: impl Fn(&mut DFParser<'_>) -> DfResult<T>,
) -> Result<Vec<T>> {
    let tokens = Tokenizer::new(&SqlDialect, sql).tokenize_with_location();
    let tokens = tokens.map_err(|error| syntax_error(&error.into()))?;
    check_depth(&tokens)?;
    let all = || {
        let rewritten = graph::rewrite(misread::correct(moment::join(tokens.clone()))?, &tokens)?;
        let rewritten =
            resolve_model_words(name_external(&expand_rdf_views(name_refresh(rewritten))));
        let rewritten = copy::rewrite(&tensors::rewrite(rewritten)?)?;
        let mut parser = DFParserBuilder::new(mark_asof_joins(postgres::rewrite(rewritten))?)
            .with_dialect(&SqlDialect)
            .with_recursion_limit(NESTING_MAX)
            .build()
            .map_err(grammar_error)?;
        let mut statements = Vec::new();
        loop {
            let mut is_separated = statements.is_empty();
            while parser.parser.consume_token(&Token::SemiColon) {
                is_separated = true;
            }
            match parser.parser.peek_token() {
                next if next.token == Token::EOF => return Ok(statements),
                _ if is_separated => statements.push(grammar(&mut parser).map_err(grammar_error)?),
                next => {
                    return parser
                        .parser
                        .expected("end of statement", next)
                        .map_err(|error| syntax_error(&error));
                }
            }
        }
    };
    all().map_err(|failure| match hyphenated_table(&tokens) {
        Some(name) => failure.hint(format!("put the name in double quotes: \"{name}\"")),
        None => failure,
    })
}

/// Parses one statement.
///
/// # Errors
/// Fails if the statement is not valid SQL.
pub fn parse_statement(parser: &mut DFParser<'_>) -> DfResult<Statement> {
    let mut statement = parser.parse_statement()?;
    if let Statement::Statement(sql) = &mut statement {
        select_into_as_create(sql);
    }
    visit(&mut statement, &mut moment::NameAfterLog);
    visit(&mut statement, &mut SelectAll);
    visit(&mut statement, &mut null_treatment::MoveNullTreatment::default());
    visit(&mut statement, &mut tree::PrintableStrings);
    match &mut statement {
        Statement::CreateExternalTable(table) => {
            make_printable(&mut table.columns);
            unquote(&mut table.table_partition_cols);
        }
        Statement::CopyTo(copy) => unquote(&mut copy.partitioned_by),
        _ => {}
    }

    Ok(statement)
}

/// Removes the quotes that the parser leaves in the names of `PARTITIONED BY`.
fn unquote(names: &mut [String]) {
    for name in names {
        if let Some(inner) = name.strip_prefix('"').and_then(|it| it.strip_suffix('"')) {
            *name = inner.replace("\"\"", "\"");
        }
    }
}

/// Rewrites `SELECT … INTO name` to `CREATE TABLE name AS SELECT …`.
fn select_into_as_create(statement: &mut Sql) {
    let Sql::Query(query) = statement else { return };
    let mut first = &mut *query.body;
    while let SetExpr::SetOperation { left, .. } = first {
        first = left;
    }
    if let SetExpr::Select(select) = first
        && let Some(into) = select.into.take()
    {
        let table = CreateTableBuilder::new(into.name).temporary(into.temporary);
        *statement = Sql::CreateTable(table.query(Some(query.clone())).build());
    }
}

/// Rewrites `CREATE RDF VIEW name ON store AS 'query'` to a temporary view over `SPARQL(store, 'query')`, and `DROP RDF VIEW` to
/// `DROP VIEW`.
fn expand_rdf_views(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let is_start = |it: &[TokenWithSpan]| {
        matches!(keyword(&it[0]), Keyword::CREATE | Keyword::REPLACE | Keyword::DROP)
            && keyword(&it[2]) == Keyword::VIEW
            && it[1].to_string().eq_ignore_ascii_case("rdf")
    };
    while let Some(start) = tokens.windows(3).position(is_start) {
        if keyword(&tokens[start]) == Keyword::DROP {
            tokens.remove(start + 1);
        } else {
            tokens[start + 1] = TokenWithSpan::wrap(Token::make_keyword("TEMP"));
        }
        let ends_name =
            |it: &TokenWithSpan| keyword(it) == Keyword::ON || it.token == Token::SemiColon;
        let on = tokens[start..].iter().position(ends_name).map_or(tokens.len(), |it| start + it);
        if let [first, store, word, query, ..] = &tokens[on..]
            && [keyword(first), keyword(word)] == [Keyword::ON, Keyword::AS]
        {
            let word = Token::make_keyword;
            let call = [
                word("AS"),
                word("SELECT"),
                Token::Mul,
                word("FROM"),
                word("SPARQL"),
                Token::LParen,
            ];
            let rest = [store.token.clone(), Token::Comma, query.token.clone(), Token::RParen];
            tokens.splice(on..on + 4, call.into_iter().chain(rest).map(TokenWithSpan::wrap));
        }
    }
    tokens
}

/// Removes the word from `JOIN DOCUMENT name alias` and `JOIN RDF name alias`, because the catalog knows the model of each name. In
/// `JOIN KEYSPACE name alias`, the word becomes [`KEYSPACE_SCHEMA`]. Without an alias, the word is the name of a table.
fn resolve_model_words(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let is_model = |it: &[TokenWithSpan]| {
        matches!(keyword(&it[0]), Keyword::FROM | Keyword::JOIN)
            && matches!(&it[1].token, Token::Word(word) if word.quote_style.is_none() && ["document", "keyspace", "rdf"].iter().any(|it| word.value.eq_ignore_ascii_case(it)))
            && is_name(&it[2])
            && is_alias(&it[3])
    };
    while let Some(at) = tokens.windows(4).position(is_model) {
        if tokens.remove(at + 1).to_string().eq_ignore_ascii_case("keyspace") {
            let schema = [Token::make_word(KEYSPACE_SCHEMA, Some('"')), Token::Period];
            tokens.splice(at + 1..=at, schema.map(TokenWithSpan::wrap));
        }
    }
    tokens
}

fn is_name(token: &TokenWithSpan) -> bool {
    matches!(&token.token, Token::Word(it) if !RESERVED_FOR_TABLE_ALIAS.contains(&it.keyword) && it.keyword != Keyword::AS)
}

/// Returns whether a token after the name of a table begins its alias.
fn is_alias(token: &TokenWithSpan) -> bool {
    is_name(token) && !matches!(keyword(token), Keyword::ASOF | Keyword::OFFSET)
        || keyword(token) == Keyword::AS
}

fn keyword(token: &TokenWithSpan) -> Keyword {
    if let Token::Word(word) = &token.token { word.keyword } else { Keyword::NoKeyword }
}

/// Rejects statements whose syntax trees could overflow the stack. The parser limits nesting, but it builds a chain of
/// operators without recursion, and every later step recurses over that chain.
fn check_depth(tokens: &[TokenWithSpan]) -> Result<()> {
    // The operators since the last comma, in total and before each open parenthesis.
    let (mut operators, mut outer, mut relations) = (0, Vec::new(), 0);
    for token in tokens {
        match (&token.token, keyword(token)) {
            (Token::SemiColon, _) => (operators, relations) = (0, 0),
            (_, Keyword::UNION | Keyword::INTERSECT | Keyword::EXCEPT | Keyword::JOIN) => {
                relations += 1;
            }
            (Token::LParen, _) => outer.push(operators),
            (Token::RParen, _) => operators = outer.pop().unwrap_or(0),
            (Token::Comma, _) | (_, Keyword::WHEN) => {
                operators = outer.last().copied().unwrap_or(0);
            }
            (Token::Word(_), Keyword::NoKeyword)
            | (Token::Whitespace(_) | Token::Number(..) | Token::SingleQuotedString(_), _) => {}
            _ => operators += 1,
        }
        if operators > OPERATORS_MAX {
            let text = format!("an expression has more than {OPERATORS_MAX} operators");
            return Err(Error::new("54001", text).hint("use IN (…) instead of a long chain of OR"));
        }
        if relations > RELATIONS_MAX {
            let text =
                format!("a statement has more than {RELATIONS_MAX} joins and set operations");
            return Err(
                Error::new("54001", text).hint("use VALUES instead of a long chain of UNION")
            );
        }
    }
    Ok(())
}

/// Returns the first unquoted table name that contains a hyphen.
fn hyphenated_table(tokens: &[TokenWithSpan]) -> Option<String> {
    let words = tokens.split(|it| matches!(it.token, Token::Whitespace(_) | Token::SemiColon));
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let names_table = |word: &[TokenWithSpan]| {
        use Keyword::{ANALYZE, COPY, DESCRIBE, FROM, INTO, JOIN};
        matches!(word, [it] if matches!(keyword(it), FROM | JOIN | INTO | DESCRIBE | COPY | ANALYZE))
    };
    let pair = words
        .windows(2)
        .find(|pair| names_table(pair[0]) && pair[1].iter().any(|it| it.token == Token::Minus))?;
    let name = pair[1].iter().take_while(|it| !matches!(it.token, Token::RParen | Token::Comma));
    Some(name.map(|it| it.token.to_string()).collect())
}

/// Turns `ASOF [LEFT] JOIN t ON condition` into an ordinary join whose condition starts with a marker, because the
/// parser does not know this syntax.
fn mark_asof_joins(mut tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>> {
    let is_asof = |pair: &[TokenWithSpan]| {
        keyword(&pair[0]) == Keyword::ASOF
            && matches!(keyword(&pair[1]), Keyword::JOIN | Keyword::LEFT | Keyword::INNER)
    };
    while let Some(at) = tokens.windows(2).position(is_asof) {
        let mut depth = 0;
        let constraint = tokens[at..].iter().position(|token| {
            depth +=
                i32::from(token.token == Token::LParen) - i32::from(token.token == Token::RParen);
            depth == 0 && matches!(keyword(token), Keyword::ON | Keyword::USING)
        });
        let on = constraint.map(|len| at + len).filter(|on| keyword(&tokens[*on]) == Keyword::ON);
        let on = on.ok_or_else(|| invalid("an ASOF JOIN needs an ON condition"))?;
        let marker = [
            Token::make_keyword("ON"),
            Token::make_word(ASOF_MARKER, Some('"')),
            Token::LParen,
            Token::RParen,
        ];
        let marker = marker.into_iter().chain([Token::make_keyword("AND")]);
        tokens.splice(on..=on, marker.map(TokenWithSpan::wrap));
        tokens.remove(at);
    }
    Ok(tokens)
}

/// Makes `FROM t` alone select all columns, not none.
struct SelectAll;

impl VisitorMut for SelectAll {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        if select.flavor == SelectFlavor::FromFirstNoSelect {
            select.projection = vec![SelectItem::Wildcard(WildcardAdditionalOptions::default())];
        }
        select.flavor = SelectFlavor::Standard;
        ControlFlow::Continue(())
    }
}

/// Rewrites `REFRESH MATERIALIZED VIEW` to `ANALYZE TABLE`, which the parser supports. Both precompute data for later
/// queries.
fn name_refresh(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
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

/// Rewrites `CREATE TABLE t FROM LOG l (…)` to `CREATE EXTERNAL TABLE t (…) STORED AS LOG LOCATION 'l'`, which the
/// parser supports.
fn name_external(tokens: &[TokenWithSpan]) -> Vec<TokenWithSpan> {
    let statements = tokens.split_inclusive(|token| token.token == Token::SemiColon);
    statements.flat_map(|all| external(all).unwrap_or_else(|| all.to_vec())).collect()
}

fn external(tokens: &[TokenWithSpan]) -> Option<Vec<TokenWithSpan>> {
    let is = |at: usize, expected: &str| match tokens.get(at).map(|token| &token.token) {
        Some(Token::Word(word)) => {
            word.quote_style.is_none() && word.value.eq_ignore_ascii_case(expected)
        }
        _ => false,
    };
    let open = tokens.iter().position(|token| token.token == Token::LParen)?;
    let table = (1..=3).find(|at| is(0, "CREATE") && is(*at, "TABLE"))?;
    let from = (table..open).find(|at| is(*at, "FROM") && is(at + 1, "LOG"))?;
    let log = tokens[from + 2..open].iter().map(|token| match &token.token {
        Token::Word(word) => word.value.clone(),
        token => token.to_string(),
    });
    let location = TokenWithSpan::wrap(Token::SingleQuotedString(log.collect()));
    let end = tokens.iter().position(|token| token.token == Token::SemiColon);
    let end = end.unwrap_or(tokens.len());
    let words = ["EXTERNAL", "STORED", "AS", "LOG", "LOCATION"];
    let [external, stored @ ..] = words.map(|word| TokenWithSpan::wrap(Token::make_keyword(word)));
    let (name, columns) = (&tokens[table..from], &tokens[open..end]);
    Some(
        [&tokens[..table], &[external], name, columns, &stored, &[location], &tokens[end..]]
            .concat(),
    )
}

/// Parses the expression of a function that is declared in SQL.
pub(crate) fn parse_expression(sql: &str) -> Result<Expr> {
    let parser = Parser::new(&SqlDialect).try_with_sql(sql);
    parser.and_then(|mut it| it.parse_expr()).map_err(|error| syntax_error(&error))
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new("42601", message)
}

fn grammar_error(error: DataFusionError) -> Error {
    match error.find_root() {
        DataFusionError::SQL(error, _) => syntax_error(error),
        DataFusionError::External(_) => crate::functions::from_datafusion(error),
        other => invalid(other.message()),
    }
}

/// Converts an error of the parser, whose location is part of its text.
fn syntax_error(error: &ParserError) -> Error {
    let (ParserError::TokenizerError(text) | ParserError::ParserError(text)) = error else {
        return Error::new("54001", "the statement is nested too deeply");
    };
    let Some((message, place)) = text.rsplit_once(" at Line: ") else { return invalid(text) };
    let place = place.split_once(", Column: ").and_then(|(line, column)| {
        let length = message.rsplit_once("found: ").map_or(1, |it| it.1.chars().count());
        Some(Place {
            line: line.parse().ok()?,
            column: column.parse().ok()?,
            length: length.try_into().ok()?,
        })
    });
    invalid(message).at(place.filter(|it| it.line > 0 && it.column > 0))
}
