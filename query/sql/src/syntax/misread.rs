//! Corrects or rejects the tokens that the parser would take for something else, mostly for an alias.

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Word};

use super::keyword;
use pyralog_values::Result;

use super::invalid;

/// The functions of `DuckDB` that read files. The planner would look for a log with such a name.
const FILE_READERS: &str =
    "read_csv read_csv_auto read_json read_json_auto read_ndjson read_parquet";

/// Corrects tokens that have no whitespace among them.
///
/// # Errors
/// Fails if the tokens have a meaning elsewhere that is not supported.
pub(super) fn correct(mut tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>> {
    let mut at = 0;
    while at < tokens.len() {
        check(&tokens[at..])?;
        if let Token::Number(digits, _) | Token::HexStringLiteral(digits) = &mut tokens[at].token {
            digits.retain(|it| it != '_');
        }
        // A name can contain `@`, so it takes the first character of `@>`.
        if let [first, second, ..] = &mut tokens[at..]
            && let Token::Word(Word { value: name, quote_style: None, .. }) = &mut first.token
            && (second.token == Token::Gt && first.span.end == second.span.start)
            && name.len() > 1
            && name.ends_with('@')
        {
            name.pop();
            second.token = Token::AtArrow;
        }
        if matches!(&tokens[at].token, Token::Word(Word { value, quote_style: None, .. }) if value == "@")
        {
            tokens[at].token = Token::AtSign;
        }
        at += 1;
    }
    Ok(tokens)
}

fn check(tokens: &[TokenWithSpan]) -> Result<()> {
    let [first, second, rest @ ..] = tokens else { return Ok(()) };
    let Token::Word(Word { value: word, quote_style: None, .. }) = &second.token else {
        return Ok(());
    };
    let is_number = matches!(first.token, Token::Number(..));
    if is_number && word.starts_with('_') && first.span.end == second.span.start {
        let failure = invalid(format!("the number {first} is followed by an underscore"));
        Err(failure.hint("put a name that starts with a digit in double quotes"))
    } else if word.eq_ignore_ascii_case("positional")
        && rest.first().is_some_and(|it| keyword(it) == Keyword::JOIN)
        && !matches!(keyword(first), Keyword::AS | Keyword::FROM | Keyword::JOIN)
    {
        Err(invalid("POSITIONAL JOIN is not supported").hint("join on row_number() OVER ()"))
    } else if FILE_READERS.split(' ').any(|it| word.eq_ignore_ascii_case(it))
        && rest.first().is_some_and(|it| it.token == Token::LParen)
        && matches!(keyword(first), Keyword::FROM | Keyword::JOIN)
    {
        let failure = invalid(format!("there is no function `{word}`"));
        Err(failure.hint("write the path in single quotes as the table, as in FROM 'events.csv'"))
    } else {
        Ok(())
    }
}
