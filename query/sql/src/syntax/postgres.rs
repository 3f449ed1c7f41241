//! Rewrites the tokens of the `PostgreSQL` syntax that the parser's generic dialect lacks.
//!
//! The parts of an `INSERT` that the syntax tree cannot hold become quoted names that start with `$`, as no column's does.

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Word};

use super::keyword;

/// The start of the entry in the column list of an `INSERT` that holds the alias of the table.
pub const INSERT_ALIAS: &str = "$as ";
/// The entry in the column list of an `INSERT` that stands for `OVERRIDING SYSTEM VALUE`.
pub const INSERT_OVERRIDING: &str = "$overriding";
/// The start of a column in a conflict target that holds the SQL of an expression.
pub const CONFLICT_EXPRESSION: &str = "$expression ";
/// The start of a column in a conflict target that holds the SQL of the target's `WHERE` clause.
pub const CONFLICT_PREDICATE: &str = "$where ";

/// Rewrites tokens that have no whitespace among them.
pub(super) fn rewrite(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    expand_table_queries(&mut tokens);
    let (mut at, mut is_definition) = (1, false);
    while at < tokens.len() {
        match (keyword(&tokens[at - 1]), keyword(&tokens[at])) {
            (Keyword::INSERT, Keyword::INTO) => drop(insert_target(&mut tokens, at + 1)),
            (Keyword::ON, Keyword::CONFLICT) => drop(conflict_target(&mut tokens, at + 1)),
            (
                Keyword::CREATE | Keyword::TEMP | Keyword::TEMPORARY | Keyword::ALTER,
                Keyword::TABLE,
            ) => is_definition = true,
            (before, Keyword::KEY | Keyword::INDEX) if is_definition => {
                let is_first = before == Keyword::ADD
                    || matches!(tokens[at - 1].token, Token::LParen | Token::Comma);
                if let Token::Word(word) = &mut tokens[at].token
                    && is_first
                {
                    word.keyword = Keyword::NoKeyword;
                }
            }
            // Dropping an index never blocks other statements.
            (Keyword::DROP, Keyword::INDEX) if is_word(tokens.get(at + 1), "concurrently") => {
                if matches!(tokens.get(at + 2).map(|it| &it.token), Some(Token::Word(_))) {
                    tokens.remove(at + 1);
                }
            }
            // The planner decides how often a `WITH` query is evaluated, with the same result.
            (Keyword::AS, Keyword::MATERIALIZED | Keyword::NOT) => {
                let end = at + 1 + usize::from(keyword(&tokens[at]) == Keyword::NOT);
                if is_word(tokens.get(end - 1), "materialized")
                    && tokens.get(end).is_some_and(|it| it.token == Token::LParen)
                    && is_query(tokens.get(end + 1))
                {
                    tokens.drain(at..end);
                }
            }
            // The grammar reads a string in this place as an interval, without a cast.
            (Keyword::INTERVAL, Keyword::PRECEDING | Keyword::FOLLOWING) => {
                if let [.., text, cast, _] = &tokens[..at]
                    && matches!(text.token, Token::SingleQuotedString(_))
                    && cast.token == Token::DoubleColon
                {
                    tokens.drain(at - 2..at);
                    at -= 2;
                }
            }
            // The grammar needs the options of a sequence in the opposite order.
            (Keyword::START, Keyword::WITH) if is_definition => {
                if is_word(tokens.get(at + 2), "increment") && is_word(tokens.get(at + 3), "by") {
                    let end = at
                        + 5
                        + usize::from(
                            tokens.get(at + 4).is_some_and(|it| it.token == Token::Minus),
                        );
                    tokens.get_mut(at - 1..end).into_iter().for_each(|it| it.rotate_left(3));
                }
            }
            // `SUBSTRING(text SIMILAR pattern ESCAPE escape)` has an older form with the same meaning.
            (Keyword::SIMILAR, next)
                if next != Keyword::TO && is_word(tokens.get(at + 1), "escape") =>
            {
                tokens[at - 1].token = Token::make_keyword("FROM");
                tokens[at + 1].token = Token::make_keyword("FOR");
            }
            // No table inherits from another.
            (Keyword::FROM | Keyword::JOIN | Keyword::UPDATE, Keyword::ONLY)
                if tokens.get(at + 1).is_some_and(super::is_name) =>
            {
                drop(tokens.remove(at));
            }
            (Keyword::USING, _) if matches!(tokens[at].token, Token::Lt | Token::Gt) => {
                let direction = if tokens.remove(at).token == Token::Lt { "ASC" } else { "DESC" };
                tokens[at - 1].token = Token::make_keyword(direction);
            }
            _ => key_operator(&mut tokens, at),
        }
        at += 1;
    }
    tokens
}

/// Rewrites the query `TABLE name` to `SELECT * FROM name`.
fn expand_table_queries(tokens: &mut Vec<TokenWithSpan>) {
    use Keyword::{ALL, AS, EXCEPT, INTERSECT, UNION};
    for at in (0..tokens.len()).rev() {
        let starts_query = |it: &TokenWithSpan| {
            matches!(it.token, Token::SemiColon | Token::LParen | Token::RParen)
                || matches!(keyword(it), AS | UNION | INTERSECT | EXCEPT | ALL)
        };
        if keyword(&tokens[at]) == Keyword::TABLE
            && tokens[..at].last().is_none_or(starts_query)
            && tokens.get(at + 1).is_some_and(super::is_name)
        {
            tokens.splice(
                at..=at,
                [Token::make_keyword("SELECT"), Token::Mul, Token::make_keyword("FROM")]
                    .map(TokenWithSpan::wrap),
            );
        }
    }
}

/// Turns a `?` after an operand into one of the operators `?`, `?|` and `?&`.
fn key_operator(tokens: &mut Vec<TokenWithSpan>, at: usize) {
    if !matches!(&tokens[at].token, Token::Placeholder(name) if name == "?") {
        return;
    }
    let is_after_operand = matches!(
        tokens[at - 1].token,
        Token::Word(_)
            | Token::RParen
            | Token::SingleQuotedString(_)
            | Token::Number(..)
            | Token::Placeholder(_)
    );
    tokens[at].token = match tokens.get(at + 1).map(|it| &it.token) {
        Some(Token::Pipe) => Token::QuestionPipe,
        Some(Token::Ampersand) => Token::QuestionAnd,
        Some(
            Token::Word(_) | Token::LParen | Token::SingleQuotedString(_) | Token::Placeholder(_),
        ) if is_after_operand => Token::Question,
        _ => return,
    };
    if tokens[at].token != Token::Question {
        tokens.remove(at + 1);
    }
}

/// Makes a `BETWEEN` accept its bounds in either order.
pub(super) fn symmetric(between: Expr) -> Expr {
    let mut swapped = between.clone();
    let Expr::Between { low, high, negated, .. } = &mut swapped else { return between };
    std::mem::swap(low, high);
    let op = if *negated { BinaryOperator::And } else { BinaryOperator::Or };
    Expr::Nested(Box::new(Expr::BinaryOp { left: Box::new(between), op, right: Box::new(swapped) }))
}

pub(super) fn is_word(token: Option<&TokenWithSpan>, word: &str) -> bool {
    matches!(token.map(|it| &it.token), Some(Token::Word(it)) if it.quote_style.is_none() && it.value.eq_ignore_ascii_case(word))
}

fn is_query(start: Option<&TokenWithSpan>) -> bool {
    ["select", "with", "values", "insert", "update", "delete"].iter().any(|it| is_word(start, it))
}

fn marker(prefix: &str, text: &str) -> TokenWithSpan {
    TokenWithSpan::wrap(Token::make_word(&[prefix, text].concat(), Some('"')))
}

/// Returns the position of the first token from `start` that is outside parentheses and satisfies a condition.
fn find(
    tokens: &[TokenWithSpan],
    start: usize,
    matches: impl Fn(&TokenWithSpan) -> bool,
) -> Option<usize> {
    let mut depth = 0;
    (start..tokens.len()).find(|at| {
        let is_found = depth == 0 && matches(&tokens[*at]);
        depth += i32::from(tokens[*at].token == Token::LParen)
            - i32::from(tokens[*at].token == Token::RParen);
        is_found
    })
}

/// Moves the alias and the `OVERRIDING` clause after the table name at `start` into the column list.
fn insert_target(tokens: &mut Vec<TokenWithSpan>, start: usize) -> Option<()> {
    let (mut at, mut markers) = (start + 1, Vec::new());
    while tokens.get(at)?.token == Token::Period {
        at += 2;
    }
    if let [word, TokenWithSpan { token: Token::Word(alias), .. }, next, ..] = &tokens[at..]
        && keyword(word) == Keyword::AS
    {
        let name = if alias.quote_style.is_some() {
            alias.value.clone()
        } else {
            alias.value.to_lowercase()
        };
        markers.extend((keyword(next) != Keyword::DEFAULT).then(|| marker(INSERT_ALIAS, &name)));
        tokens.drain(at..at + 2);
    }
    let has_list = tokens[at].token == Token::LParen && !is_query(tokens.get(at + 1));
    let end = if has_list { find(tokens, at + 1, |it| it.token == Token::RParen)? + 1 } else { at };
    if ["overriding", "system", "value"]
        .iter()
        .zip(end..)
        .all(|(word, at)| is_word(tokens.get(at), word))
    {
        tokens.drain(end..end + 3);
        markers.push(marker(INSERT_OVERRIDING, ""));
    }
    let mut list: Vec<_> =
        markers.into_iter().flat_map(|it| [TokenWithSpan::wrap(Token::Comma), it]).collect();
    if !has_list {
        list.first_mut()?.token = Token::LParen;
        list.push(TokenWithSpan::wrap(Token::RParen));
    }
    let at = end - usize::from(has_list);
    tokens.splice(at..at, list);
    Some(())
}

/// Turns the expressions and the predicate of the conflict target at `open` into columns.
fn conflict_target(tokens: &mut Vec<TokenWithSpan>, open: usize) -> Option<()> {
    tokens.get(open).filter(|it| it.token == Token::LParen)?;
    let close = find(tokens, open + 1, |it| it.token == Token::RParen)?;
    let action = find(tokens, close + 1, |it| keyword(it) == Keyword::DO)?;
    let (mut columns, mut start) = (Vec::new(), open + 1);
    while start < close {
        let end = find(tokens, start, |it| matches!(it.token, Token::Comma | Token::RParen))?;
        columns.push(match &tokens[start..end] {
            [column] => column.clone(),
            expression => marker(CONFLICT_EXPRESSION, &text(expression)),
        });
        start = end + 1;
    }
    let has_predicate = keyword(&tokens[close + 1]) == Keyword::WHERE;
    columns.extend(
        has_predicate.then(|| marker(CONFLICT_PREDICATE, &text(&tokens[close + 2..action]))),
    );
    let list = columns.into_iter().flat_map(|it| [TokenWithSpan::wrap(Token::Comma), it]).skip(1);
    let end = if has_predicate { action } else { close + 1 };
    tokens.splice(open + 1..end, list.chain([TokenWithSpan::wrap(Token::RParen)]));
    Some(())
}

fn text(tokens: &[TokenWithSpan]) -> String {
    let words = tokens.iter().map(|it| match &it.token {
        Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => {
            format!("'{}'", text.replace('\'', "''"))
        }
        Token::Word(Word { value, quote_style: Some(_), .. }) => {
            format!("\"{}\"", value.replace('"', "\"\""))
        }
        other => other.to_string(),
    });
    words.collect::<Vec<_>>().join(" ")
}
