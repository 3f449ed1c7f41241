//! Parses the statements for schema categories, migrations and rewrites.

use datafusion::sql::parser::{DFParser, Statement as EngineStatement};
use datafusion::sql::sqlparser::ast::{Expr, Statement as Sql};
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::Token;
use pyralog_engine::session::parse_statement;
use pyralog_sql::syntax::make_printable;

use super::{Equation, path_text};
use crate::ddl::migrate::{Parts, Step};
use crate::dialect::name;
use crate::limits::{COUNTEREXAMPLES_DEFAULT, COUNTEREXAMPLES_MAX};
use crate::statement::words;

type Parsed<T> = Result<T, ParserError>;

/// A statement for schema categories, migrations or rewrites.
#[derive(Clone, Debug)]
pub struct SchemaCommand(pub(crate) Request);

#[derive(Clone, Debug)]
pub(crate) enum Request {
    Create(Declaration),
    Drop {
        category: String,
        may_be_missing: bool,
    },
    Migrate(MigrationRequest),
    Verify {
        category: String,
        limit: usize,
    },
    /// `EXPLAIN MIGRATION` without steps, which lists the applied migrations of a category.
    History(String),
    /// `SHOW SCHEMA`, optionally of another database.
    Show(Option<String>),
    Rewrite(Box<EngineStatement>),
}

/// The content of `CREATE SCHEMA CATEGORY`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Declaration {
    pub(crate) name: String,
    pub(crate) objects: Vec<String>,
    pub(crate) arrows: Vec<ArrowDeclaration>,
    pub(crate) equations: Vec<Equation>,
    pub(crate) is_enforced: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct ArrowDeclaration {
    pub(crate) name: String,
    pub(crate) source: String,
    pub(crate) value: Expr,
    /// The table, and its column unless that is the primary key.
    pub(crate) target: Option<(String, Option<String>)>,
    pub(crate) is_partial: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct MigrationRequest {
    pub(crate) category: String,
    pub(crate) version: Option<String>,
    /// The steps, or `None` to roll back the last migration.
    pub(crate) steps: Option<Vec<Step>>,
    pub(crate) allows_loss: bool,
    pub(crate) is_dry_run: bool,
}

/// Parses a statement, if one of this kind follows.
pub(crate) fn parse(
    engine: &mut DFParser<'_>,
) -> datafusion::common::Result<Option<SchemaCommand>> {
    if !words(&mut engine.parser, "EXPLAIN REWRITE") {
        return Ok(request(&mut engine.parser)?.map(SchemaCommand));
    }
    let query = parse_statement(engine)?;
    if !matches!(&query, EngineStatement::Statement(sql) if matches!(**sql, Sql::Query(_))) {
        return Err(ParserError::ParserError("EXPLAIN REWRITE needs a query".into()).into());
    }
    Ok(Some(SchemaCommand(Request::Rewrite(Box::new(query)))))
}

fn request(parser: &mut Parser<'_>) -> Parsed<Option<Request>> {
    Ok(Some(if words(parser, "CREATE SCHEMA CATEGORY") {
        Request::Create(declaration(parser)?)
    } else if words(parser, "DROP SCHEMA CATEGORY") {
        let may_be_missing = words(parser, "IF EXISTS");
        Request::Drop { category: identifier(parser)?, may_be_missing }
    } else if words(parser, "VERIFY SCHEMA") {
        let category = identifier(parser)?;
        let limit = words(parser, "LIMIT").then(|| parser.parse_literal_uint()).transpose()?;
        match limit.map_or(Ok(COUNTEREXAMPLES_DEFAULT), usize::try_from) {
            Ok(limit @ 1..=COUNTEREXAMPLES_MAX) => Request::Verify { category, limit },
            _ => {
                return Err(ParserError::ParserError(format!(
                    "LIMIT must be 1 to {COUNTEREXAMPLES_MAX}"
                )));
            }
        }
    } else if words(parser, "MIGRATE SCHEMA") {
        Request::Migrate(migration(identifier(parser)?, parser)?)
    } else if words(parser, "EXPLAIN MIGRATION") {
        let category = identifier(parser)?;
        if matches!(parser.peek_token_ref().token, Token::SemiColon | Token::EOF) {
            Request::History(category)
        } else {
            Request::Migrate(MigrationRequest { is_dry_run: true, ..migration(category, parser)? })
        }
    } else if words(parser, "SHOW SCHEMA") {
        Request::Show(words(parser, "FROM").then(|| identifier(parser)).transpose()?)
    } else {
        return Ok(None);
    }))
}

fn identifier(parser: &mut Parser<'_>) -> Parsed<String> {
    parser.parse_identifier().map(|it| name(&it))
}

fn expect(parser: &mut Parser<'_>, expected: &str) -> Parsed<()> {
    if words(parser, expected) { Ok(()) } else { parser.expected(expected, parser.peek_token()) }
}

fn parenthesized<'a, T>(
    parser: &mut Parser<'a>,
    content: impl FnOnce(&mut Parser<'a>) -> Parsed<T>,
) -> Parsed<T> {
    parser.expect_token(&Token::LParen)?;
    let content = content(parser)?;
    parser.expect_token(&Token::RParen).map(|_| content)
}

fn declaration(parser: &mut Parser<'_>) -> Parsed<Declaration> {
    let mut all = Declaration { name: identifier(parser)?, ..Declaration::default() };
    expect(parser, "AS")?;
    let item = |parser: &mut Parser<'_>| {
        if words(parser, "OBJECT") {
            all.objects.push(identifier(parser)?);
        } else if words(parser, "ARROW") {
            all.arrows.push(arrow(parser)?);
        } else if words(parser, "EQUATION") {
            all.equations.push(equation(parser)?);
        } else {
            return parser.expected("OBJECT, ARROW or EQUATION", parser.peek_token());
        }
        Ok(())
    };
    parenthesized(parser, |parser| parser.parse_comma_separated(item))?;
    Ok(Declaration { is_enforced: !words(parser, "NOT ENFORCED"), ..all })
}

/// Parses `name: source (expression) -> {target [(column)] | VALUE} [PARTIAL]`.
fn arrow(parser: &mut Parser<'_>) -> Parsed<ArrowDeclaration> {
    let name = identifier(parser)?;
    parser.expect_token(&Token::Colon)?;
    let (source, value) = (identifier(parser)?, parenthesized(parser, Parser::parse_expr)?);
    parser.expect_token(&Token::Arrow)?;
    let target = if words(parser, "VALUE") {
        None
    } else {
        let (table, has_column) =
            (identifier(parser)?, parser.peek_token_ref().token == Token::LParen);
        Some((table, has_column.then(|| parenthesized(parser, identifier)).transpose()?))
    };
    Ok(ArrowDeclaration { name, source, value, target, is_partial: words(parser, "PARTIAL") })
}

/// Parses `[name:] path = path`.
fn equation(parser: &mut Parser<'_>) -> Parsed<Equation> {
    let path = |parser: &mut Parser<'_>| {
        let mut path = Vec::new();
        let mut continues = !words(parser, "IDENTITY");
        while continues {
            path.push(identifier(parser)?);
            continues = parser.consume_token(&Token::Period);
        }
        Ok::<_, ParserError>(path)
    };
    let is_named = parser.peek_nth_token_ref(1).token == Token::Colon;
    let name =
        is_named.then(|| identifier(parser).inspect(|_| parser.advance_token())).transpose()?;
    let (left, _, right) = (path(parser)?, parser.expect_token(&Token::Eq)?, path(parser)?);
    let name = name.unwrap_or_else(|| format!("{} = {}", path_text(&left), path_text(&right)));
    Ok(Equation { name, paths: [left, right] })
}

/// Parses `{[TO version] USING (steps) | ROLLBACK} [ALLOW LOSSY] [DRY RUN]`.
fn migration(category: String, parser: &mut Parser<'_>) -> Parsed<MigrationRequest> {
    let (mut version, mut steps) = (None, None);
    if !words(parser, "ROLLBACK") {
        version = words(parser, "TO").then(|| identifier(parser)).transpose()?;
        expect(parser, "USING")?;
        steps = Some(parenthesized(parser, |parser| parser.parse_comma_separated(step))?);
    }
    let (allows_loss, is_dry_run) = (words(parser, "ALLOW LOSSY"), words(parser, "DRY RUN"));
    Ok(MigrationRequest { category, version, steps, allows_loss, is_dry_run })
}

fn step(parser: &mut Parser<'_>) -> Parsed<Step> {
    let table = |parser: &mut Parser<'_>| {
        identifier(parser).and_then(|table| parser.expect_token(&Token::Period).map(|_| table))
    };
    let after =
        |parser: &mut Parser<'_>, word| expect(parser, word).and_then(|()| identifier(parser));
    let pair = |parser: &mut Parser<'_>| {
        parenthesized(parser, |it| {
            let (first, _, second) =
                (identifier(it)?, it.expect_token(&Token::Comma)?, identifier(it)?);
            Ok([first, second])
        })
    };
    let separator =
        |parser: &mut Parser<'_>| expect(parser, "BY").and_then(|()| parser.parse_literal_string());
    Ok(if words(parser, "ADD COLUMN") {
        let (table, mut definition) = (table(parser)?, parser.parse_column_def()?);
        make_printable(&mut definition);
        Step::AddColumn {
            table,
            column: name(&definition.name),
            definition: definition.to_string(),
        }
    } else if words(parser, "DROP COLUMN") {
        Step::DropColumn { table: table(parser)?, column: identifier(parser)? }
    } else if words(parser, "DROP TABLE") {
        Step::DropTable { table: identifier(parser)? }
    } else if words(parser, "RENAME COLUMN") {
        Step::RenameColumn {
            table: table(parser)?,
            column: identifier(parser)?,
            to: after(parser, "TO")?,
        }
    } else if words(parser, "RENAME TABLE") {
        Step::RenameTable { table: identifier(parser)?, to: after(parser, "TO")? }
    } else if words(parser, "CAST") {
        let (table, column, ()) = (table(parser)?, identifier(parser)?, expect(parser, "TO")?);
        Step::Cast { table, column, to: parser.parse_data_type()?.to_string() }
    } else if words(parser, "SPLIT") {
        let (table, whole, ()) = (table(parser)?, identifier(parser)?, expect(parser, "INTO")?);
        let (parts, separator) = (pair(parser)?, separator(parser)?);
        Step::Split(Parts { table, whole, names: parts, separator, is_second_required: false })
    } else if words(parser, "MERGE") {
        let (table, parts, whole) = (table(parser)?, pair(parser)?, after(parser, "INTO")?);
        Step::Merge(Parts {
            table,
            whole,
            names: parts,
            separator: separator(parser)?,
            is_second_required: false,
        })
    } else {
        let expected = "ADD COLUMN, DROP COLUMN, DROP TABLE, RENAME COLUMN, RENAME TABLE, CAST, SPLIT or MERGE";
        return parser.expected(expected, parser.peek_token());
    })
}
