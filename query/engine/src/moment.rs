//! Time travel: `log AS OF moment` reads an earlier state of a log, materialized view or declared table.
//!
//! The parser does not support this clause, so it is folded into the table name: `access AS OF 100` becomes one quoted
//! identifier. Each such name is a separate table, so one statement can read several states of the same log.

use std::ops::{ControlFlow, Range};

use datafusion::arrow::array::{Array as _, AsArray as _, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, TimeUnit, TimestampMicrosecondType};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Ident, ObjectNamePart, TableAlias, TableFactor, VisitorMut};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Word};

use crate::failure::{Failure, Status};
use crate::mixed::parse_timestamp;
use crate::statement::{dotted, visit};

const AS_OF: &str = " AS OF ";

/// A point in the history of a log.
#[derive(Debug, PartialEq, Eq)]
pub enum Moment {
    /// The end offset of each partition.
    Offsets(Vec<u64>),
    /// A time in microseconds since the Unix epoch. Records created later are excluded.
    Time(i64),
}

/// Splits a table name into the log's name and the text of its `AS OF` expression.
#[must_use]
pub fn split(name: &str) -> (&str, Option<&str>) {
    name.split_once(AS_OF).map_or((name, None), |(log, moment)| (log, Some(moment)))
}

/// Folds each `log AS OF moment` into one identifier token.
pub(crate) fn join(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    let mut at = 1;
    while at < tokens.len() {
        if let Some(length) = moment_length(&tokens[at..])
            && let Token::Word(log) = &tokens[at - 1].token
        {
            let moment = tokens[at + 2..at + length].iter().map(|token| token.token.to_string());
            let value = format!("{}{AS_OF}{}", log.value, moment.collect::<Vec<_>>().join(" "));
            let word = Word { value, quote_style: Some('"'), keyword: Keyword::NoKeyword };
            tokens[at - 1].token = Token::Word(word);
            tokens.drain(at..at + length);
        }
        at += 1;
    }
    tokens
}

/// Returns the number of tokens of the `AS OF` clause at the start of `tokens`, if there is one.
fn moment_length(tokens: &[TokenWithSpan]) -> Option<usize> {
    let is = |token: &TokenWithSpan, text: &str| match &token.token {
        Token::Word(word) => word.quote_style.is_none() && word.value.eq_ignore_ascii_case(text),
        _ => false,
    };
    let [first, second, moment @ ..] = tokens else { return None };
    if !is(first, "AS") || !is(second, "OF") {
        return None;
    }
    match moment {
        [word, text, ..]
            if is(word, "TIMESTAMP") && matches!(text.token, Token::SingleQuotedString(_)) =>
        {
            Some(4)
        }
        [token, ..] if matches!(token.token, Token::SingleQuotedString(_) | Token::Number(..)) => {
            Some(3)
        }
        [token, ..] if token.token == Token::LParen => {
            let mut depth = 0;
            let end = moment.iter().position(|token| {
                depth += i32::from(token.token == Token::LParen);
                depth -= i32::from(token.token == Token::RParen);
                depth == 0
            });
            end.map(|end| end + 3)
        }
        _ => None,
    }
}

/// Gives a table with `AS OF` the log's name as its alias, so that references such as `access.path` work.
pub(crate) struct NameAfterLog;

impl VisitorMut for NameAfterLog {
    type Break = ();

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, alias: alias @ None, .. } = table
            && let Some(ObjectNamePart::Identifier(last)) = name.0.last()
            && let (log, Some(_)) = split(&last.value)
        {
            let name = Ident::with_quote('"', log);
            *alias = Some(TableAlias { explicit: true, name, columns: Vec::new(), at: None });
        }
        ControlFlow::Continue(())
    }
}

/// Applies `AS OF moment` to these tables of a query, except where they have their own `AS OF` clause.
pub(crate) fn set(query: &mut Statement, tables: &[String], moment: &str) {
    struct Set<'a>(&'a [String], &'a str);
    impl VisitorMut for Set<'_> {
        type Break = ();

        fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
            if let TableFactor::Table { name, args: None, .. } = table
                && self.0.contains(&dotted(name))
                && let Some(ObjectNamePart::Identifier(last)) = name.0.last_mut()
                && let (log, None) = split(&last.value)
            {
                *last = Ident::with_quote('"', format!("{log}{AS_OF}{}", self.1));
            }
            ControlFlow::Continue(())
        }
    }
    visit(query, &mut Set(tables, moment));
    visit(query, &mut NameAfterLog);
}

impl Moment {
    /// Parses an offset or a parenthesized list of offsets.
    pub(crate) fn offsets(text: &str) -> Option<Self> {
        let numbers = text.trim_matches(['(', ')', ' ']).split(',');
        let offsets = numbers.map(|number| number.trim().parse()).collect::<Result<_, _>>();
        offsets.ok().map(Self::Offsets)
    }

    /// Converts the result of evaluating the expression `text`, which must be a single value, to a time. A time without an
    /// offset is in `zone`.
    pub(crate) fn time(text: &str, result: &[RecordBatch], zone: &str) -> Result<Self, Failure> {
        let kind = DataType::Timestamp(TimeUnit::Microsecond, Some(zone.into()));
        let value = result.iter().find(|rows| rows.num_rows() == 1).map(|rows| rows.column(0));
        // A computed offset would be read as microseconds.
        let value = value.filter(|it| !it.data_type().is_numeric());
        let time = value.and_then(|value| cast(value, &kind).ok()).filter(|time| time.is_valid(0));
        let time = time.map(|time| time.as_primitive::<TimestampMicrosecondType>().value(0));
        // Arrow rejects a local time that the zone skips or repeats.
        let local = || parse_timestamp(&array_value_to_string(value?, 0).ok()?, zone.parse().ok()?);
        let time = time.or_else(|| Some(local()?.timestamp_micros())).ok_or_else(|| {
            Failure::usage(format!("AS OF {text} is not a valid time or offset")).hint(
                "use a time (AS OF '2026-01-01T12:00:00Z'), an offset (AS OF 100), or one offset per partition (AS OF (100, 80))",
            )
        })?;
        Ok(Self::Time(time))
    }
}

/// Truncates the snapshot of a partition to the earlier end offset `end`.
///
/// # Errors
/// Fails if `end` is beyond the end of the partition, or if all records before `end` have been deleted.
pub(crate) fn cut(
    (log, partition): (&str, usize),
    offsets: &mut Range<u64>,
    end: u64,
) -> Result<(), Failure> {
    let place = format!("partition {partition} of `{log}`");
    if end > offsets.end {
        return Err(Failure::usage(format!("{place} ends at offset {}", offsets.end)));
    }
    if 0 < offsets.start && end <= offsets.start && end < offsets.end {
        return Err(deleted((log, partition), offsets.start));
    }
    offsets.end = end;
    Ok(())
}

/// Returns the failure for a moment before `start`, the first offset that a partition still has.
pub(crate) fn deleted((log, partition): (&str, usize), start: u64) -> Failure {
    let message = format!(
        "the records that partition {partition} of `{log}` had at that point have been deleted"
    );
    Failure::new(Status::Failure, message).hint(format!("its oldest record now has offset {start}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::parse;

    #[test]
    fn as_of_is_folded_into_the_table_name() {
        for (sql, expected) in [
            ("SELECT 1 FROM a AS OF 5", r#"SELECT 1 FROM "a AS OF 5" AS "a""#),
            ("SELECT 1 FROM b.a as of (1, 2) x", r#"SELECT 1 FROM b."a AS OF ( 1 , 2 )" x"#),
            (
                "SELECT 1 FROM a AS OF (now() - INTERVAL '1 day') WHERE b",
                r#"SELECT 1 FROM "a AS OF ( now ( ) - INTERVAL '1 day' )" AS "a" WHERE b"#,
            ),
            ("SELECT 1 FROM a AS of WHERE b", "SELECT 1 FROM a AS of WHERE b"),
        ] {
            assert_eq!(parse(sql).unwrap()[0].to_string(), expected);
        }
        assert_eq!(Moment::offsets("( 1 , 2 )"), Some(Moment::Offsets(vec![1, 2])));
        assert_eq!(Moment::offsets("'2026-01-01'"), None);
    }

    #[test]
    fn as_of_fails_if_all_its_records_are_deleted() {
        let cut_at =
            |mut offsets: Range<u64>, end| cut(("a", 0), &mut offsets, end).map(|()| offsets);
        assert_eq!(cut_at(0..9, 0), Ok(0..0));
        assert_eq!(cut_at(5..9, 6), Ok(5..6));
        assert_eq!(cut_at(9..9, 9), Ok(9..9));
        assert!(cut_at(0..9, 10).is_err());
        for gone in [4, 5] {
            assert!(cut_at(5..9, gone).is_err());
        }
    }
}
