//! Folds `log AS OF moment` into the name of the table, because the parser lacks the clause.
//!
//! Each such name is a separate table, so one statement can read several states of the same log.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Word};

use crate::ast::{Ident, ObjectNamePart, TableAlias, TableFactor, VisitorMut};

/// The text between the name of a table and its moment.
pub const MOMENT: &str = " AS OF ";

/// Splits a table name into the log's name and the text of its `AS OF` expression.
#[must_use]
pub fn split_moment(name: &str) -> (&str, Option<&str>) {
    name.split_once(MOMENT).map_or((name, None), |(log, moment)| (log, Some(moment)))
}

/// Folds each `log AS OF moment` into one identifier token.
pub(super) fn join(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    let mut at = 1;
    while at < tokens.len() {
        if let Some(length) = moment_length(&tokens[at..])
            && let Token::Word(log) = &tokens[at - 1].token
        {
            let moment = tokens[at + 2..at + length].iter().map(|token| token.token.to_string());
            let value = format!("{}{MOMENT}{}", log.value, moment.collect::<Vec<_>>().join(" "));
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
pub(super) struct NameAfterLog;

impl VisitorMut for NameAfterLog {
    type Break = ();

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, alias: alias @ None, .. } = table
            && let Some(ObjectNamePart::Identifier(last)) = name.0.last()
            && let (log, Some(_)) = split_moment(&last.value)
        {
            let name = Ident::new(log);
            *alias = Some(TableAlias { explicit: true, name, columns: Vec::new(), at: None });
        }
        ControlFlow::Continue(())
    }
}
