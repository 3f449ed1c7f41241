//! Parses patterns.

use super::lexer::TokenKind;
use super::parser::Parser;
use super::{Direction, EdgePattern, Element, Expr, Pattern, Shortest};
use crate::error::{Error, Result};

impl Parser<'_> {
    /// Returns whether a token begins a node with a relationship, instead of an expression in parentheses.
    pub(super) fn is_pattern(&self, index: usize) -> bool {
        let content = self.token(index + 1 + usize::from(self.is_name(index + 1)));
        let is_node = self.is_at(index, "(")
            && (matches!(content.text, ")" | ":" | "{")
                || matches!(content.kind, TokenKind::Parameter(_)));
        let mut next = self.token(index).partner + 1;
        next += usize::from(self.is_at(next, "<"));
        if !is_node || !self.is_at(next, "-") {
            return false;
        }
        next = if self.is_at(next + 1, "[") { self.token(next + 1).partner + 1 } else { next + 1 };
        self.is_at(next, "- (") || self.is_at(next, "- > (")
    }

    pub(super) fn pattern(&mut self) -> Result<Pattern> {
        let variable = self.is_at(self.next + 1, "=").then(|| self.name()).transpose()?;
        self.next += usize::from(variable.is_some());
        let functions = [("shortestPath (", Shortest::One), ("allShortestPaths (", Shortest::All)];
        let shortest = functions.into_iter().find(|it| self.accept(it.0)).map(|it| it.1);
        let (mut nodes, mut edges) = (vec![self.node()?], Vec::new());
        while self.sees("- -") || self.sees("- [") || self.sees("< -") {
            edges.push(self.edge()?);
            nodes.push(self.node()?);
        }
        if shortest.is_some() {
            self.expect(")")?;
        }
        Ok(Pattern { variable, shortest, nodes, edges })
    }

    fn node(&mut self) -> Result<Element> {
        let (at, (), variable) = (self.position(), self.expect("(")?, self.optional_name()?);
        let labels = self.after(":", |it| it.separated(":", |it| it.separated("|", Self::name)))?;
        let properties = self.properties()?;
        self.expect(")")?;
        Ok(Element { variable, labels: labels.unwrap_or_default(), properties, at })
    }

    fn edge(&mut self) -> Result<EdgePattern> {
        let at = self.position();
        let mut element = Element { variable: None, labels: Vec::new(), properties: None, at };
        let (is_incoming, (), mut length) = (self.accept("<"), self.expect("-")?, None);
        if self.accept("[") {
            element.variable = self.optional_name()?;
            if self.sees(":") {
                element.labels.push(self.separated("|", |it| {
                    it.accept(":");
                    it.name()
                })?);
            }
            length = self.after("*", Self::length)?;
            if self.sees("..") || self.sees("-") {
                let message =
                    "the length of a relationship has the form *, *2, *1..3, *..3 or *2..";
                return Err(
                    Error::syntax("InvalidRelationshipPattern", message).at(self.position().0)
                );
            }
            element.properties = self.properties()?;
            self.expect("]")?;
        }
        self.expect("-")?;
        let direction = match (is_incoming, self.accept(">")) {
            (false, true) => Direction::Outgoing,
            (true, false) => Direction::Incoming,
            _ => Direction::Either,
        };
        Ok(EdgePattern { element, direction, length })
    }

    fn length(&mut self) -> Result<(usize, usize)> {
        let bound = |parser: &mut Self| {
            if parser.peek().kind != TokenKind::Number {
                return Ok(None);
            }
            let bound = parser.peek().text.parse().map_err(|_| parser.expected("a length"))?;
            parser.next += 1;
            Ok::<_, Error>(Some(bound))
        };
        let min = bound(self)?;
        let max = if self.accept("..") { bound(self)? } else { min };
        Ok((min.unwrap_or(1), max.unwrap_or(usize::MAX)))
    }

    fn properties(&mut self) -> Result<Option<Expr>> {
        let follows = self.sees("{") || matches!(self.peek().kind, TokenKind::Parameter(_));
        follows.then(|| self.nested(Self::atom)).transpose()
    }
}
