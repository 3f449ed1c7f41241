//! Parses the text of a query.
//!
//! ```text
//! any  = all { "OR" all }
//! all  = item { ["AND"] item }
//! item = ("NOT" | "-") item | "(" any ")" | '"' text '"' | text
//! ```
//!
//! A `text` is a phrase of its words, and may end in `*` or `~N`. People paste parts of log lines, so there are no syntax errors:
//! quotes and parentheses are closed at the end, and an operator without its operands is a word.

use std::iter::Peekable;
use std::vec::IntoIter;

use super::limits::{
    EDITS_MAX, FUZZY_CHARS_MAX, QUERY_BYTES_MAX, QUERY_DEPTH_MAX, QUERY_WORDS_MAX,
};
use super::query::{Node, Term, TermKind};
use super::tokenizer::{Tokenizer, Words};
use crate::error::{Result, SearchError, error};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token<'q> {
    Open,
    Close,
    Minus,
    /// Text without quotes, which may be an operator.
    Bare(&'q str),
    Quoted(&'q str),
}

struct Parser<'q> {
    tokens: Peekable<IntoIter<Token<'q>>>,
    tokenizer: Tokenizer,
    terms: Vec<Term>,
    words: usize,
}

/// Returns the root of a query and its distinct terms.
pub(super) fn parse(text: &str, tokenizer: Tokenizer) -> Result<(Node, Vec<Term>)> {
    if text.len() > QUERY_BYTES_MAX {
        return Err(too_large(&format!("{QUERY_BYTES_MAX} bytes")));
    }
    let tokens = split(text).into_iter().peekable();
    let mut parser = Parser { tokens, tokenizer, terms: Vec::new(), words: 0 };
    Ok((parser.any(0)?.unwrap_or(Node::Any(Vec::new())), parser.terms))
}

/// Returns the query that finds any of the words of a text. The text has no operators.
#[must_use]
pub fn any_word(text: &str) -> String {
    let (mut words, mut word, mut all) = (Words::new(text), String::new(), Vec::new());
    while words.advance(&mut word).is_some() {
        all.push(word.clone()); // It has neither capitals nor punctuation.
    }
    all.join(" OR ")
}

fn too_large(limit: &str) -> SearchError {
    error("54000", format!("a text query can have at most {limit}"))
}

/// Splits a query into tokens. Each `Close` follows its `Open`.
fn split(text: &str) -> Vec<Token<'_>> {
    // In `--verbose` and `-1`, the minus is punctuation.
    let can_be_negated = |first: char| first.is_alphabetic() || matches!(first, '"' | '(');
    let (mut tokens, mut depth, mut rest) = (Vec::new(), 0, text.trim_start());
    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix('(') {
            tokens.push(Token::Open);
            (depth, rest) = (depth + 1, after);
        } else if let Some(after) =
            rest.strip_prefix('-').filter(|it| it.starts_with(can_be_negated))
        {
            tokens.push(Token::Minus);
            rest = after;
        } else if let Some(after) = rest.strip_prefix('"') {
            let (phrase, after) = after.split_once('"').unwrap_or((after, ""));
            tokens.push(Token::Quoted(phrase));
            rest = after;
        } else {
            let (chunk, after) =
                rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()));
            // The parentheses of `main()` are part of the text.
            let unmatched = chunk.matches(')').count().saturating_sub(chunk.matches('(').count());
            let closed = unmatched.min(chunk.len() - chunk.trim_end_matches(')').len()).min(depth);
            tokens.extend(
                Some(&chunk[..chunk.len() - closed]).filter(|it| !it.is_empty()).map(Token::Bare),
            );
            tokens.extend(std::iter::repeat_n(Token::Close, closed));
            (depth, rest) = (depth - closed, after);
        }
        rest = rest.trim_start();
    }
    tokens
}

/// Combines the operands that have words.
fn combine(mut nodes: Vec<Node>, operator: fn(Vec<Node>) -> Node) -> Option<Node> {
    if nodes.len() > 1 { Some(operator(nodes)) } else { nodes.pop() }
}

impl Parser<'_> {
    /// Parses the tokens up to the next `Close`. Like the methods below, it returns `None` if they have no words.
    fn any(&mut self, depth: usize) -> Result<Option<Node>> {
        let (mut alternatives, mut items, mut is_first) = (Vec::new(), Vec::new(), true);
        while let Some(token) = self.tokens.next_if(|it| *it != Token::Close) {
            let is_infix = !is_first && self.has_operand();
            is_first = is_infix && matches!(token, Token::Bare("OR" | "AND"));
            match token {
                Token::Bare("OR") if is_infix => {
                    alternatives.extend(combine(std::mem::take(&mut items), Node::All));
                }
                Token::Bare("AND") if is_infix => {}
                _ => items.extend(self.item(token, depth)?),
            }
        }
        alternatives.extend(combine(items, Node::All));
        Ok(combine(alternatives, Node::Any))
    }

    fn has_operand(&mut self) -> bool {
        self.tokens.peek().is_some_and(|it| *it != Token::Close)
    }

    fn item(&mut self, token: Token<'_>, depth: usize) -> Result<Option<Node>> {
        if depth > QUERY_DEPTH_MAX {
            return Err(too_large(&format!("{QUERY_DEPTH_MAX} levels of nesting")));
        }
        match token {
            Token::Open => {
                let inner = self.any(depth + 1);
                self.tokens.next();
                inner
            }
            Token::Minus | Token::Bare("NOT")
                if let Some(operand) = self.tokens.next_if(|it| *it != Token::Close) =>
            {
                Ok(self.item(operand, depth + 1)?.map(|it| Node::Not(Box::new(it))))
            }
            Token::Bare(text) => {
                let (text, kind) = fuzzy(text)?.unwrap_or_else(|| prefix(text));
                self.phrase(text, kind)
            }
            Token::Quoted(text) => {
                let (text, kind) = prefix(text);
                self.phrase(text, kind)
            }
            Token::Minus | Token::Close => Ok(None),
        }
    }

    /// Parses the words of a text. `kind` applies to a word at its very end.
    fn phrase(&mut self, text: &str, kind: TermKind) -> Result<Option<Node>> {
        let (mut words, mut word, mut phrase) = (Words::new(text), String::new(), Vec::new());
        while let Some(bytes) = words.advance(&mut word) {
            self.words += 1;
            if self.words > QUERY_WORDS_MAX {
                return Err(too_large(&format!("{QUERY_WORDS_MAX} words")));
            }
            self.tokenizer.stem(&mut word);
            let kind = if bytes.end == text.len() { kind } else { TermKind::Exact };
            if matches!(kind, TermKind::Fuzzy(_)) && word.chars().count() > FUZZY_CHARS_MAX {
                return Err(too_large(&format!("{FUZZY_CHARS_MAX} characters in a fuzzy word")));
            }
            let term = Term { word: word.clone(), kind };
            let known = self.terms.iter().position(|it| *it == term);
            phrase.push(known.unwrap_or(self.terms.len()));
            self.terms.extend(known.is_none().then_some(term));
        }
        Ok((!phrase.is_empty()).then_some(Node::Phrase(phrase)))
    }
}

fn prefix(text: &str) -> (&str, TermKind) {
    text.strip_suffix('*').map_or((text, TermKind::Exact), |it| (it, TermKind::Prefix))
}

/// Splits off a final `~` or `~N`.
fn fuzzy(text: &str) -> Result<Option<(&str, TermKind)>> {
    let parts = text.rsplit_once('~').filter(|(word, edits)| {
        word.ends_with(|it: char| it.is_alphanumeric() || !it.is_ascii())
            && edits.bytes().all(|it| it.is_ascii_digit())
    });
    let Some((word, edits)) = parts else { return Ok(None) };
    match if edits.is_empty() { Ok(1) } else { edits.parse() } {
        Ok(0) => Ok(Some((word, TermKind::Exact))),
        Ok(edits @ ..=EDITS_MAX) => Ok(Some((word, TermKind::Fuzzy(edits)))),
        _ => Err(error(
            "22023",
            format!(
                "a fuzzy word can have at most {EDITS_MAX} edits: put `{text}` in double quotes to search for that text"
            ),
        )),
    }
}
