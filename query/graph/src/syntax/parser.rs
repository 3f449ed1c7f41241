//! The state of the recursive-descent parser. It never backtracks, so its time is linear in the length of the query.

use super::lexer::{Token, TokenKind, tokenize};
use super::{Expr, Form, Position};
use crate::error::{Error, Result};
use crate::limits::{EXPRESSION_HEIGHT_MAX, NESTING_MAX};
use crate::value::Name;

pub(super) struct Parser<'a> {
    pub(super) text: &'a str,
    tokens: Vec<Token<'a>>,
    /// The index of the next token.
    pub(super) next: usize,
    depth: usize,
    /// The greatest height of an expression in the current subquery.
    height: usize,
    pub(super) clauses: usize,
}

impl<'a> Parser<'a> {
    pub(super) fn new(text: &'a str) -> Result<Self> {
        Ok(Self { text, tokens: tokenize(text)?, next: 0, depth: 0, height: 0, clauses: 0 })
    }

    pub(super) fn token(&self, index: usize) -> &Token<'a> {
        &self.tokens[index.min(self.tokens.len() - 1)]
    }

    pub(super) fn peek(&self) -> &Token<'a> {
        self.token(self.next)
    }

    pub(super) fn position(&self) -> Position {
        Position(self.peek().start)
    }

    /// Returns the text from a position to the end of the last consumed token.
    pub(super) fn text_since(&self, start: Position) -> &'a str {
        let last = self.token(self.next - 1);
        &self.text[start.0..last.start + last.text.len()]
    }

    /// Returns whether these keywords and symbols, which are separated by spaces, begin at a token.
    pub(super) fn is_at(&self, index: usize, expected: &str) -> bool {
        (index..)
            .zip(expected.split(' '))
            .all(|(at, it)| self.token(at).text.eq_ignore_ascii_case(it))
    }

    pub(super) fn is_name(&self, index: usize) -> bool {
        matches!(self.token(index).kind, TokenKind::Word | TokenKind::QuotedName(_))
    }

    pub(super) fn sees(&self, expected: &str) -> bool {
        self.is_at(self.next, expected)
    }

    /// Consumes these keywords and symbols, if they all follow.
    pub(super) fn accept(&mut self, expected: &str) -> bool {
        let follows = self.sees(expected);
        if follows {
            self.next += expected.split(' ').count();
        }
        follows
    }

    pub(super) fn expect(&mut self, expected: &str) -> Result<()> {
        if self.accept(expected) { Ok(()) } else { Err(self.expected(&format!("`{expected}`"))) }
    }

    pub(super) fn expected(&self, expected: &str) -> Error {
        let found = match self.peek().text {
            "" => "the end".to_owned(),
            text => format!("`{}`", text[..text.floor_char_boundary(40)].escape_debug()),
        };
        let message = format!("expected {expected}, but found {found}");
        Error::syntax("UnexpectedSyntax", message).at(self.peek().start)
    }

    /// Returns whether the brackets that open at the next token directly contain a symbol.
    pub(super) fn encloses(&self, symbol: &str) -> bool {
        let indexes =
            std::iter::successors(Some(self.next + 1), |it| Some(self.token(*it).partner + 1));
        indexes.take_while(|it| *it < self.peek().partner).any(|it| self.token(it).text == symbol)
    }

    pub(super) fn name(&mut self) -> Result<Name> {
        let name = match &self.peek().kind {
            TokenKind::Word => self.peek().text.into(),
            TokenKind::QuotedName(name) => Name::clone(name),
            _ => return Err(self.expected("a name")),
        };
        self.next += 1;
        Ok(name)
    }

    pub(super) fn optional_name(&mut self) -> Result<Option<Name>> {
        self.is_name(self.next).then(|| self.name()).transpose()
    }

    /// Parses the name of a function or procedure, and returns it in lower case.
    pub(super) fn dotted_name(&mut self) -> Result<Name> {
        Ok(self.separated(".", Self::name)?.join(".").to_lowercase().into())
    }

    /// Parses an item if a keyword introduces one.
    pub(super) fn after<T>(
        &mut self,
        keyword: &str,
        item: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<Option<T>> {
        self.accept(keyword).then(|| item(self)).transpose()
    }

    /// Parses one or more items.
    pub(super) fn separated<T>(
        &mut self,
        separator: &str,
        mut item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.accept(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Parses any number of items with commas between them, and the closing bracket.
    pub(super) fn until<T>(
        &mut self,
        close: &str,
        item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let items = if self.sees(close) { Vec::new() } else { self.separated(",", item)? };
        self.expect(close).map(|()| items)
    }

    /// Parses something that can contain itself.
    pub(super) fn nested(&mut self, parse: impl FnOnce(&mut Self) -> Result<Expr>) -> Result<Expr> {
        if self.depth == NESTING_MAX {
            return Err(
                Error::limit("the query", NESTING_MAX, "levels of nesting").at(self.peek().start)
            );
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    /// Parses an expression that has other expressions in its clauses or patterns, and counts them as its levels.
    pub(super) fn subquery(
        &mut self,
        parse: impl FnOnce(&mut Self) -> Result<Expr>,
    ) -> Result<Expr> {
        let outer = std::mem::take(&mut self.height);
        let mut expr = self.nested(parse)?;
        expr.height = std::mem::replace(&mut self.height, outer) + 1;
        self.checked(expr)
    }

    pub(super) fn branch(&mut self, form: Form, operands: Vec<Expr>, at: Position) -> Result<Expr> {
        let height = operands.iter().map(|it| it.height + 1).max().unwrap_or(0);
        self.checked(Expr { form, operands, at, height })
    }

    /// Adds an operand to a chain.
    pub(super) fn append(&mut self, mut chain: Expr, operand: Expr) -> Result<Expr> {
        chain.height = chain.height.max(operand.height + 1);
        chain.operands.push(operand);
        self.checked(chain)
    }

    fn checked(&mut self, expr: Expr) -> Result<Expr> {
        if expr.height > EXPRESSION_HEIGHT_MAX {
            let error = Error::limit("an expression", EXPRESSION_HEIGHT_MAX, "levels of operators");
            return Err(error.at(expr.at.0));
        }
        self.height = self.height.max(expr.height);
        Ok(expr)
    }
}
