//! Splits a query into tokens, and pairs its brackets.

use crate::error::{Error, Result};
use crate::limits::{QUERY_BYTES_MAX, TOKENS_MAX};
use crate::value::Name;

/// The arrows of patterns are not symbols, because `a<-1` is a comparison.
const LONG_SYMBOLS: [&str; 6] = ["..", "<>", "<=", ">=", "=~", "+="];
const SHORT_SYMBOLS: &str = "()[]{},.:;|=<>+-*/%^";

#[derive(Clone, Debug, PartialEq)]
pub(super) enum TokenKind {
    /// A keyword or a name.
    Word,
    /// A name in backticks.
    QuotedName(Name),
    /// A digit and all that could belong to its number. The parser checks it.
    Number,
    String(Name),
    Parameter(Name),
    Symbol,
    End,
}

#[derive(Clone, Debug)]
pub(super) struct Token<'a> {
    pub(super) kind: TokenKind,
    pub(super) text: &'a str,
    /// The position in the query, in bytes.
    pub(super) start: usize,
    /// The index of the closing bracket if the token is an opening one, and otherwise its own index.
    pub(super) partner: usize,
}

/// Returns the tokens of a query. The last is [`TokenKind::End`].
pub(super) fn tokenize(query: &str) -> Result<Vec<Token<'_>>> {
    if query.len() > QUERY_BYTES_MAX {
        return Err(Error::limit("the query", QUERY_BYTES_MAX >> 20, "MiB"));
    }
    let (mut tokens, mut open, mut rest) = (Vec::<Token<'_>>::new(), Vec::new(), query);
    loop {
        skip_blanks(&mut rest).map_err(|error| error.at(query.len() - rest.len()))?;
        let (start, index) = (query.len() - rest.len(), tokens.len());
        let kind = take_token(&mut rest).map_err(|error| error.at(start))?;
        let (text, is_last) = (&query[start..query.len() - rest.len()], kind == TokenKind::End);
        match text {
            "(" | "[" | "{" => open.push(index),
            ")" | "]" | "}" if let Some(opening) = open.pop() => tokens[opening].partner = index,
            _ => {}
        }
        tokens.push(Token { kind, text, start, partner: index });
        if is_last {
            return Ok(tokens);
        }
        if index == TOKENS_MAX {
            return Err(Error::limit("the query", TOKENS_MAX, "tokens"));
        }
    }
}

fn skip_blanks(rest: &mut &str) -> Result<()> {
    loop {
        *rest = rest.trim_start();
        if rest.starts_with("//") {
            take_while(rest, |it| it != '\n' && it != '\r');
        } else if let Some(comment) = rest.strip_prefix("/*") {
            *rest = comment.split_once("*/").ok_or_else(|| unterminated("comment"))?.1;
        } else {
            return Ok(());
        }
    }
}

fn take_token(rest: &mut &str) -> Result<TokenKind> {
    let Some(first) = rest.chars().next() else { return Ok(TokenKind::End) };
    if starts_with_digit(rest.strip_prefix('.').unwrap_or(rest)) {
        skip_number(rest);
        return Ok(TokenKind::Number);
    }
    if let Some(after) = LONG_SYMBOLS.iter().find_map(|it| rest.strip_prefix(it)) {
        *rest = after;
        return Ok(TokenKind::Symbol);
    }
    *rest = &rest[first.len_utf8()..];
    Ok(match first {
        '\'' | '"' => TokenKind::String(take_string(rest, first)?),
        '`' => TokenKind::QuotedName(take_quoted_name(rest)?),
        '$' if let Some(quoted) = rest.strip_prefix('`') => {
            *rest = quoted;
            TokenKind::Parameter(take_quoted_name(rest)?)
        }
        '$' if rest.starts_with(is_word_part) => {
            TokenKind::Parameter(take_while(rest, is_word_part).into())
        }
        _ if SHORT_SYMBOLS.contains(first) => TokenKind::Symbol,
        _ if is_word_part(first) => {
            take_while(rest, is_word_part);
            TokenKind::Word
        }
        _ => {
            let detail =
                if first.is_ascii() { "UnexpectedSyntax" } else { "InvalidUnicodeCharacter" };
            return Err(Error::syntax(detail, format_args!("unexpected character {first:?}")));
        }
    })
}

fn is_word_part(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

fn starts_with_digit(text: &str) -> bool {
    text.starts_with(|it: char| it.is_ascii_digit())
}

fn take_while<'a>(rest: &mut &'a str, is_part: impl Fn(char) -> bool) -> &'a str {
    let taken;
    (taken, *rest) = rest.split_at(rest.find(|it| !is_part(it)).unwrap_or(rest.len()));
    taken
}

fn skip_number(rest: &mut &str) {
    let mut last = take_while(rest, is_word_part);
    if let Some(fraction) = rest.strip_prefix('.').filter(|it| starts_with_digit(it)) {
        *rest = fraction;
        last = take_while(rest, is_word_part);
    }
    if last.ends_with(['e', 'E'])
        && !last.starts_with("0x")
        && let Some(exponent) = rest.strip_prefix(['+', '-']).filter(|it| starts_with_digit(it))
    {
        *rest = exponent;
        take_while(rest, is_word_part);
    }
}

/// Reads a name after its opening backtick. Two backticks stand for one.
fn take_quoted_name(rest: &mut &str) -> Result<Name> {
    let mut name = String::new();
    loop {
        let (part, after) = rest.split_once('`').ok_or_else(|| unterminated("name"))?;
        name.push_str(part);
        *rest = after.strip_prefix('`').unwrap_or(after);
        if rest.len() == after.len() {
            return Ok(name.into());
        }
        name.push('`');
    }
}

/// Reads a string after its opening quote.
fn take_string(rest: &mut &str, quote: char) -> Result<Name> {
    let mut text = String::new();
    loop {
        text.push_str(take_while(rest, |it| it != quote && it != '\\'));
        let mut characters = rest.chars();
        if characters.next() == Some(quote) {
            *rest = characters.as_str();
            return Ok(text.into());
        }
        let escape = characters.next().ok_or_else(|| unterminated("string"))?;
        *rest = characters.as_str();
        text.push(match escape {
            '\\' | '\'' | '"' => escape,
            'b' | 'B' => '\u{8}',
            'f' | 'F' => '\u{c}',
            'n' | 'N' => '\n',
            'r' | 'R' => '\r',
            't' | 'T' => '\t',
            'u' | 'U' => take_code_point(rest, if escape == 'u' { 4 } else { 8 })
                .ok_or_else(|| Error::syntax("InvalidUnicodeLiteral", "invalid Unicode escape"))?,
            _ => {
                let message = format!("a string has the unknown escape \\{escape}");
                return Err(Error::syntax("UnexpectedSyntax", message));
            }
        });
    }
}

/// Reads the digits of a Unicode escape, and the second escape of a surrogate pair.
fn take_code_point(rest: &mut &str, digits: usize) -> Option<char> {
    let take = |rest: &mut &str, digits| {
        let (number, after) = rest.split_at_checked(digits).filter(|it| !it.0.starts_with('+'))?;
        *rest = after;
        u32::from_str_radix(number, 16).ok()
    };
    let first = take(rest, digits)?;
    char::from_u32(first).or_else(|| {
        *rest = rest.strip_prefix("\\u")?;
        let units = [first.try_into().ok()?, take(rest, 4)?.try_into().ok()?];
        char::decode_utf16(units).next()?.ok()
    })
}

fn unterminated(kind: &str) -> Error {
    Error::syntax("UnexpectedSyntax", format_args!("unterminated {kind}"))
}
