//! Parses the statements for Iceberg tables.

use std::time::Duration;

use datafusion::sql::sqlparser::ast::ObjectName;
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::Token;
use pyralog_iceberg::limits::NAME_BYTES_MAX;
use pyralog_iceberg::{Design, Period, TIME_COLUMN};

use crate::dialect::name;
use crate::limits::{
    ICEBERG_COMMIT_INTERVAL, ICEBERG_DURATION_MAX, ICEBERG_INTERVAL_MIN, ICEBERG_SNAPSHOT_RETENTION,
};
use crate::statement::{Parsed, words};

/// A statement for Iceberg tables.
#[derive(Clone, Debug)]
pub enum IcebergCommand {
    /// `CREATE ICEBERG TABLE`.
    Create(CreateIcebergTable),
    /// `REFRESH ICEBERG TABLE`.
    Refresh(String),
    /// `DROP ICEBERG TABLE`. The flag is `IF EXISTS`.
    Drop(String, bool),
    /// `SHOW ICEBERG TABLES`.
    Show,
}

/// `CREATE ICEBERG TABLE [IF NOT EXISTS] name FROM source [PARTITION BY …] [LOCATION '…'] [WITH (…)]`.
#[derive(Clone, Debug)]
pub struct CreateIcebergTable {
    pub(crate) may_exist: bool,
    pub(crate) name: String,
    pub(crate) source: ObjectName,
    pub(crate) location: Option<String>,
    pub(crate) commit_interval: Duration,
    pub(crate) snapshot_retention: Duration,
    pub(crate) design: Design,
    pub(crate) is_archive: bool,
    /// Whether an encrypted source may be exported.
    pub(crate) allows_plaintext: bool,
}

pub(crate) fn parse(parser: &mut Parser<'_>) -> Parsed<Option<IcebergCommand>> {
    Ok(Some(if words(parser, "CREATE ICEBERG TABLE") {
        IcebergCommand::Create(create(parser)?)
    } else if words(parser, "REFRESH ICEBERG TABLE") {
        IcebergCommand::Refresh(table_name(parser)?)
    } else if words(parser, "DROP ICEBERG TABLE") {
        let may_be_missing = words(parser, "IF EXISTS");
        IcebergCommand::Drop(table_name(parser)?, may_be_missing)
    } else if words(parser, "SHOW ICEBERG TABLES") {
        IcebergCommand::Show
    } else {
        return Ok(None);
    }))
}

/// Parses a name that is also valid as a directory name and in a URL.
fn table_name(parser: &mut Parser<'_>) -> Parsed<String> {
    let (token, name) = (parser.peek_token(), name(&parser.parse_identifier()?));
    let is_allowed = |it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'_');
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(name);
    }
    parser.expected(
        &format!("a name of up to {NAME_BYTES_MAX} characters from a-z, 0-9 and _"),
        token,
    )
}

fn create(parser: &mut Parser<'_>) -> Parsed<CreateIcebergTable> {
    let (may_exist, name) = (words(parser, "IF NOT EXISTS"), table_name(parser)?);
    if !words(parser, "FROM") {
        return parser.expected("FROM and the name of a log or table", parser.peek_token());
    }
    let mut create = CreateIcebergTable {
        may_exist,
        name,
        source: parser.parse_object_name(false)?,
        design: Design {
            period: words(parser, "PARTITION BY").then(|| period(parser)).transpose()?,
            ..Design::default()
        },
        location: words(parser, "LOCATION").then(|| parser.parse_literal_string()).transpose()?,
        commit_interval: ICEBERG_COMMIT_INTERVAL,
        snapshot_retention: ICEBERG_SNAPSHOT_RETENTION,
        is_archive: true,
        allows_plaintext: false,
    };
    if words(parser, "WITH") {
        parser.expect_token(&Token::LParen)?;
        parser.parse_comma_separated(|parser| option(parser, &mut create))?;
        parser.expect_token(&Token::RParen)?;
    }
    Ok(create)
}

/// Parses `day(_time)` or the like, which may be in parentheses.
fn period(parser: &mut Parser<'_>) -> Parsed<Period> {
    let (token, written) = (parser.peek_token(), parser.parse_expr()?.to_string().to_lowercase());
    let name = written
        .trim_matches(['(', ')'])
        .strip_suffix(TIME_COLUMN)
        .and_then(|it| it.strip_suffix('('));
    match name.and_then(|it| serde_json::from_value(it.trim_end_matches('s').into()).ok()) {
        Some(period) => Ok(period),
        None => parser.expected("hour(_time), day(_time), month(_time) or year(_time)", token),
    }
}

fn option(parser: &mut Parser<'_>, create: &mut CreateIcebergTable) -> Parsed<()> {
    let (option, _) = (name(&parser.parse_identifier()?), parser.expect_token(&Token::Eq)?);
    let value = parser.parse_value()?.to_string().trim_matches('\'').to_lowercase();
    let duration = humantime::parse_duration(&value).ok().filter(|it| *it <= ICEBERG_DURATION_MAX);
    match (&*option, duration) {
        ("commit_interval", Some(time)) if time >= ICEBERG_INTERVAL_MIN => {
            create.commit_interval = time;
        }
        ("snapshot_retention", Some(time)) => create.snapshot_retention = time,
        ("archive", _) if let Ok(flag) = value.parse() => create.is_archive = flag,
        ("mode", _) if let Ok(mode) = serde_json::from_value(value.as_str().into()) => {
            create.design.mode = mode;
        }
        ("plaintext", _) if let Ok(flag) = value.parse() => create.allows_plaintext = flag,
        _ => {
            return Err(ParserError::ParserError(
                "expected commit_interval = '5s' (100 ms to 365 days), snapshot_retention = '1h' (up to 365 days), archive = false, mode = 'append', 'upsert' or 'debezium', or plaintext = true".into(),
            ));
        }
    }
    Ok(())
}
