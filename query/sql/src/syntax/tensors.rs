//! Rewrites the tokens of the syntax for vectors and tensors that the parser lacks. Each of these forms would otherwise be an error.
//!
//! | written | parsed as |
//! |---|---|
//! | `a <-> b`, `a <#> b`, `a <+> b` | a custom operator |
//! | `TENSOR<f32>[3, ?]` | `tensor(f32, axes, 3, any)` |
//! | `TENSOR '[1]'` | `CAST('[1]' AS tensor)` |
//! | `t[1:, ..., i]` | `t["$subscript"('x:,...,x', 1, i)]` |
//! | `read_safetensors('a.safetensors')` | `'a.safetensors'` |
//! | `read_zarr('a')` | `'a#zarr'` |

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};
use pyralog_tensor::Element;

use super::keyword;
use super::postgres::is_word;
use pyralog_values::Result;

use super::invalid;

/// The extension of Safetensors files.
pub const SAFETENSORS: &str = "safetensors";

/// The suffix with which `read_zarr` marks a table name as a store, whatever its extension.
pub const ZARR_MARK: &str = "#zarr";

/// The function that holds the pattern and the integers of a subscript.
pub(crate) const SUBSCRIPT: &str = "$subscript";

/// The words after which a bracket starts an array, and not a subscript.
const BEFORE_EXPRESSION: &str = "ALL AND ANY ARRAY AS BETWEEN BOTH BY CASE DEFAULT DISTINCT ELSE FOR FROM HAVING ILIKE IN LEADING LIKE \
     LIMIT NOT OFFSET ON OR OVERLAPS PLACING QUALIFY RETURN RETURNING SELECT SOME SYMMETRIC THEN TO TRAILING USING VALUES WHEN WHERE XOR";

/// Rewrites tokens that have no whitespace among them.
pub(super) fn rewrite(mut tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>> {
    // From the end, so that a subscript is rewritten after those within it.
    for at in (0..tokens.len()).rev() {
        match &tokens[at].token {
            Token::Lt => distance_operator(&mut tokens, at),
            Token::LBracket if ends_operand(&tokens[..at]) => drop(subscript(&mut tokens, at)),
            Token::Word(_) => {
                tensor_type(&mut tokens, at);
                typed_literal(&mut tokens, at);
                file_function(&mut tokens, at)?;
            }
            _ => {}
        }
    }
    Ok(tokens)
}

fn token(tokens: &[TokenWithSpan], at: usize) -> &Token {
    tokens.get(at).map_or(&Token::EOF, |it| &it.token)
}

fn word(text: &str) -> TokenWithSpan {
    TokenWithSpan::wrap(Token::make_word(text, None))
}

fn distance_operator(tokens: &mut Vec<TokenWithSpan>, at: usize) {
    let (name, len) = match (token(tokens, at + 1), token(tokens, at + 2)) {
        (Token::Arrow, _) => ("<->", 1),
        (Token::HashArrow, _) => ("<#>", 1),
        (Token::Plus, Token::Gt) => ("<+>", 2),
        _ => return,
    };
    tokens[at].token = Token::CustomBinaryOperator(name.to_owned());
    tokens.drain(at + 1..=at + len);
}

fn tensor_type(tokens: &mut [TokenWithSpan], at: usize) {
    let is_element = |it: &str| Element::named(it).is_some() || it.eq_ignore_ascii_case("any");
    if !is_word(tokens.get(at), "tensor")
        || [token(tokens, at + 1), token(tokens, at + 3)] != [&Token::Lt, &Token::Gt]
        || !is_element(&token(tokens, at + 2).to_string())
    {
        return;
    }
    let mut end = at + 3;
    if *token(tokens, end + 1) == Token::LBracket
        && let Some(len) = tokens[end..].iter().position(|it| it.token == Token::RBracket)
    {
        (tokens[end].token, tokens[end + 1]) = (Token::Comma, word("axes"));
        for length in tokens[end..end + len].iter_mut().filter(|it| it.to_string() == "?") {
            *length = word("any");
        }
        end += len;
    }
    (tokens[at + 1].token, tokens[end].token) = (Token::LParen, Token::RParen);
}

fn typed_literal(tokens: &mut Vec<TokenWithSpan>, at: usize) {
    if !["tensor", "vector", "halfvec"].iter().any(|it| is_word(tokens.get(at), it)) {
        return;
    }
    let mut end = at + 1;
    if *token(tokens, end) == Token::LParen {
        end += tokens[end..].iter().position(|it| it.token == Token::RParen).map_or(0, |it| it + 1);
    }
    // A tensor with a stated element type can have no axes. Any other string is an alias.
    let is_cast = at > 0 && *token(tokens, at - 1) == Token::DoubleColon;
    let may_be_number = !is_cast && end > at + 1 && is_word(tokens.get(at), "tensor");
    if matches!(token(tokens, end), Token::SingleQuotedString(text) if may_be_number || text.trim_start().starts_with('['))
    {
        let text = std::mem::replace(&mut tokens[end], TokenWithSpan::wrap(Token::RParen));
        tokens.splice(at..at, [word("CAST"), TokenWithSpan::wrap(Token::LParen), text, word("AS")]);
    }
}

fn file_function(tokens: &mut Vec<TokenWithSpan>, at: usize) -> Result<()> {
    let is_zarr = is_word(tokens.get(at), "read_zarr");
    if !(is_zarr || is_word(tokens.get(at), "read_safetensors"))
        || *token(tokens, at + 1) != Token::LParen
    {
        return Ok(());
    }
    let name = match (token(tokens, at + 2), token(tokens, at + 3)) {
        (Token::SingleQuotedString(name), Token::RParen) if is_zarr && !name.is_empty() => {
            if zarr_store(name) == Some(name) {
                name.clone()
            } else {
                format!("{name}{ZARR_MARK}")
            }
        }
        _ if is_zarr => {
            return Err(invalid("read_zarr takes one string: the path or URL of a store"));
        }
        (Token::SingleQuotedString(name), Token::RParen) if has_extension(name, SAFETENSORS) => {
            name.clone()
        }
        _ => {
            return Err(invalid("read_safetensors takes one string that ends in .safetensors"));
        }
    };
    tokens[at + 2].token = Token::SingleQuotedString(name);
    tokens.swap(at, at + 2);
    tokens.drain(at + 1..at + 4);
    Ok(())
}

/// Returns whether the last token ends an operand.
fn ends_operand(tokens: &[TokenWithSpan]) -> bool {
    match tokens.last().map(|it| &it.token) {
        Some(Token::Word(_)) => !BEFORE_EXPRESSION.split(' ').any(|it| is_word(tokens.last(), it)),
        Some(Token::RParen) => {
            let mut depth = 0;
            let open = tokens.iter().rposition(|it| {
                depth +=
                    i32::from(it.token == Token::RParen) - i32::from(it.token == Token::LParen);
                depth == 0
            });
            !matches!(&tokens[..open.unwrap_or(0)], [.., a, b] if [keyword(a), keyword(b)] == [Keyword::DISTINCT, Keyword::ON])
        }
        last => matches!(last, Some(Token::RBracket | Token::SingleQuotedString(_))),
    }
}

/// Rewrites the subscript that starts at `open`, unless it is an index or a slice that lists also have.
fn subscript(tokens: &mut Vec<TokenWithSpan>, open: usize) -> Option<()> {
    let (mut pattern, mut arguments, mut depth, mut at) = (String::new(), Vec::new(), 0, open + 1);
    loop {
        let (current, is_start) = (tokens.get(at)?, !pattern.ends_with('x'));
        let is_alone = matches!(token(tokens, at + 1), Token::Comma | Token::RBracket);
        match &current.token {
            Token::RBracket if depth == 0 => break,
            Token::Comma | Token::Colon if depth == 0 => pattern += &current.to_string(),
            // A word after `::` is the type of a cast.
            Token::DoubleColon
                if depth == 0 && (is_start || !matches!(token(tokens, at + 1), Token::Word(_))) =>
            {
                pattern += "::";
            }
            Token::Period if is_start => pattern.push('.'),
            _ if is_start && is_alone && is_word(Some(current), "newaxis") => pattern.push('+'),
            other => {
                depth +=
                    i32::from(matches!(other, Token::LParen | Token::LBracket | Token::LBrace));
                depth -=
                    i32::from(matches!(other, Token::RParen | Token::RBracket | Token::RBrace));
                if is_start {
                    pattern.push('x');
                    arguments.push(TokenWithSpan::wrap(Token::Comma));
                }
                arguments.push(current.clone());
            }
        }
        at += 1;
    }
    if ["", "x", "+", "x:x", "x:x:", "x:x:x"].contains(&&*pattern) {
        return None;
    }
    let call =
        [Token::make_word(SUBSCRIPT, Some('"')), Token::LParen, Token::SingleQuotedString(pattern)];
    let call = call.map(TokenWithSpan::wrap).into_iter().chain(arguments);
    tokens.splice(open + 1..at, call.chain([TokenWithSpan::wrap(Token::RParen)]));
    Some(())
}

/// Returns the path or URL of the Zarr store that a table name refers to, if it refers to one.
#[must_use]
pub fn zarr_store(name: &str) -> Option<&str> {
    name.strip_suffix(ZARR_MARK).or_else(|| has_extension(name, "zarr").then_some(name))
}

fn has_extension(path: &str, wanted: &str) -> bool {
    std::path::Path::new(path).extension().is_some_and(|it| it.eq_ignore_ascii_case(wanted))
}
