//! Rewrites the options of `COPY … TO 'file' (FORMAT csv, HEADER)`, as `PostgreSQL` and `DuckDB` write them, to the parser's clauses.

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::keyword;
use pyralog_values::Result;

use super::invalid;

/// The options that keep their value, each with the parser's name for it.
const OPTIONS: [(&str, &str); 6] = [
    ("compression", "compression"),
    ("delimiter", "delimiter"),
    ("header", "has_header"),
    ("null", "null_value"),
    ("overwrite", "overwrite"),
    ("quote", "quote"),
];

/// Rewrites tokens that have no whitespace among them.
///
/// # Errors
/// Fails if an option is unknown, or lacks its value.
pub(super) fn rewrite(tokens: &[TokenWithSpan]) -> Result<Vec<TokenWithSpan>> {
    let mut rewritten = Vec::with_capacity(tokens.len());
    for statement in tokens.split_inclusive(|it| it.token == Token::SemiColon) {
        let end = statement.iter().position(|it| it.token == Token::SemiColon);
        let (body, separator) = statement.split_at(end.unwrap_or(statement.len()));
        match split_options(body) {
            Some((head, options)) => rewritten.extend([head, &clauses(options)?].concat()),
            None => rewritten.extend_from_slice(body),
        }
        rewritten.extend_from_slice(separator);
    }
    Ok(rewritten)
}

/// Returns a `COPY` statement up to its target, and the content of the parentheses that follow.
fn split_options(statement: &[TokenWithSpan]) -> Option<(&[TokenWithSpan], &[TokenWithSpan])> {
    let is_target = |it: &[TokenWithSpan]| {
        keyword(&it[0]) == Keyword::TO && matches!(it[1].token, Token::SingleQuotedString(_))
    };
    let (head, rest) = statement.split_at(statement.windows(2).rposition(is_target)? + 2);
    let is_with = rest.first().is_some_and(|it| keyword(it) == Keyword::WITH);
    let [open, options @ .., close] = &rest[usize::from(is_with)..] else { return None };
    let is_list = open.token == Token::LParen && close.token == Token::RParen;
    (keyword(&head[0]) == Keyword::COPY && is_list).then_some((head, options))
}

fn clauses(options: &[TokenWithSpan]) -> Result<Vec<TokenWithSpan>> {
    let (mut clauses, mut pairs, mut depth) = (Vec::new(), Vec::new(), 0);
    let is_separator = |it: &TokenWithSpan| {
        depth += i32::from(it.token == Token::LParen) - i32::from(it.token == Token::RParen);
        depth == 0 && it.token == Token::Comma
    };
    for option in options.split(is_separator) {
        let name = option.first().map_or_default(|it| it.to_string().to_lowercase());
        let values: Vec<_> = option.iter().skip(1).map(|it| it.token.clone()).collect();
        let word = Token::make_keyword;
        match (&*name, &values[..], OPTIONS.iter().find(|it| it.0 == name)) {
            ("format", [format], _) => {
                let format = word(format.to_string().trim_matches('\''));
                clauses.extend([word("STORED"), word("AS"), format]);
            }
            ("partition_by", [_, ..], _) => {
                clauses.extend([word("PARTITIONED"), word("BY")]);
                clauses.extend(match &values[..] {
                    [column] => vec![Token::LParen, column.clone(), Token::RParen],
                    _ => values,
                });
            }
            ("header" | "overwrite", [] | [_], Some((_, key))) => {
                let value = values.first().map_or_else(|| "true".to_owned(), Token::to_string);
                let value = match &*value.trim_matches('\'').to_lowercase() {
                    "true" | "on" | "1" => "true",
                    "false" | "off" | "0" => "false",
                    _ => {
                        let name = name.to_uppercase();
                        return Err(invalid(format!("the option {name} is true or false")));
                    }
                };
                pairs.push([word(key), word(value)]);
            }
            ("delimiter", [Token::SingleQuotedString(tab)], Some((_, key))) if tab == "\\t" => {
                pairs.push([word(key), Token::SingleQuotedString("\t".to_owned())]);
            }
            (_, [value], Some((_, key))) => pairs.push([word(key), value.clone()]),
            _ => {
                return Err(invalid(format!("COPY cannot use the option `{name}`")).hint(
                    "give a value to FORMAT, HEADER, DELIMITER, NULL, QUOTE, COMPRESSION, OVERWRITE or PARTITION_BY",
                ));
            }
        }
    }
    if !pairs.is_empty() {
        clauses.extend([Token::make_keyword("OPTIONS"), Token::LParen]);
        clauses.extend(pairs.join(&Token::Comma).into_iter().chain([Token::RParen]));
    }
    Ok(clauses.into_iter().map(TokenWithSpan::wrap).collect())
}
