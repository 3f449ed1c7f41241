//! `log AS OF moment`: a log as it was, or a view or table of logs.
//!
//! The parser has no place for the moment, so it becomes part of the name: `access AS OF 100` is one quoted word. That is the name of
//! a table of its own, so a statement can read a log at several moments.

use std::ops::{ControlFlow, Range};

use datafusion::arrow::array::{Array as _, AsArray as _, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, TimeUnit, TimestampMicrosecondType};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Ident, ObjectNamePart, TableAlias, TableFactor, VisitorMut};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Word};

use crate::failure::{Failure, Status};
use crate::statement::{dotted, visit};

const AS_OF: &str = " AS OF ";

/// A moment in the life of a log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    /// When its partitions ended at these offsets.
    Offsets(Vec<u64>),
    /// When it had no records that were created later, in microseconds since 1970.
    Time(i64),
}

/// The name of a log and the text of the moment.
pub(crate) fn split(name: &str) -> (&str, Option<&str>) {
    name.split_once(AS_OF).map_or((name, None), |(log, moment)| (log, Some(moment)))
}

/// Makes one word of each `log AS OF moment`.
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

/// How many tokens an `AS OF` and its moment are, if they come next.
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

/// Lets columns be named after the log, as in `access.path`, whatever the moment.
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

/// Lets a query read these tables as they were at a moment, unless it names another one.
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
    /// The offsets that a text names, if it does.
    pub(crate) fn offsets(text: &str) -> Option<Self> {
        let numbers = text.trim_matches(['(', ')', ' ']).split(',');
        let offsets = numbers.map(|number| number.trim().parse()).collect::<Result<_, _>>();
        offsets.ok().map(Self::Offsets)
    }

    /// The time that the only value of an answer is.
    pub(crate) fn time(text: &str, answer: &[RecordBatch]) -> Result<Self, Failure> {
        let kind = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
        let value = answer.iter().find(|rows| rows.num_rows() == 1).map(|rows| rows.column(0));
        let time = value.and_then(|value| cast(value, &kind).ok()).filter(|time| time.is_valid(0));
        let time = time.ok_or_else(|| {
            Failure::usage(format!("AS OF {text} is no moment")).hint(
                "AS OF '2026-01-01T12:00:00Z' is a time, AS OF 100 an offset; a log with several partitions has one offset for each: AS OF (100, 80)",
            )
        })?;
        Ok(Self::Time(time.as_primitive::<TimestampMicrosecondType>().value(0)))
    }
}

/// Cuts the snapshot of a partition where it ended once.
///
/// # Errors
/// If it had no such end, or if all that it had then is gone.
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
        let message = format!("what {place} had then is gone");
        let oldest = format!("its oldest record now has offset {}", offsets.start);
        return Err(Failure::new(Status::Failure, message).hint(oldest));
    }
    offsets.end = end;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::parse;

    #[test]
    fn a_log_and_its_moment_are_one_name() {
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
    fn what_is_gone_is_not_an_empty_log() {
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
