//! Parses SPARQL 1.1 by recursive descent with one token of lookahead, so the parser never backtracks.

mod expression;
pub(crate) mod lexer;
mod pattern;
pub(crate) mod query;
pub(crate) mod update;

use std::fmt::Display;
use std::rc::Rc;

use hashbrown::HashMap;
use oxiri::Iri;

use crate::algebra::{Aggregate, Element, GraphSelection, Kind, Operand, Slot};
use crate::budget::{Meter, with_stack};
use crate::limits::{NESTING_MAX, PATTERNS_MAX, REQUEST_BYTES_MAX, VARIABLES_MAX};
use crate::term::{RDF, Term, absolute_iri, resolve_iri};
use crate::{Error, Result};
use lexer::Token;

/// Bytes of the syntax tree for each token, apart from the text of terms.
const TOKEN_BYTES: usize = 64;

/// Bytes for each variable that a pattern mentions: its entries in three sets, and in those of the enclosing group.
const MENTION_BYTES: usize = 96;

/// A query or an update, with the parameters of the SPARQL protocol.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The text.
    pub text: String,
    /// The IRI against which relative ones are resolved, unless the text has its own.
    pub base: Option<String>,
    /// The graphs whose union is the default graph. If this list or the next has a graph, they replace `FROM`.
    pub default_graphs: Vec<String>,
    /// The named graphs.
    pub named_graphs: Vec<String>,
}

struct Parser<'a> {
    request: &'a Request,
    meter: &'a Rc<Meter>,
    token: Token<'a>,
    /// The position of `token` in the text.
    span: std::ops::Range<usize>,
    base: Option<Iri<String>>,
    prefixes: HashMap<&'a str, Term>,
    depth: usize,
    patterns: usize,
    scope: Scope<'a>,
    /// The number of the current basic graph pattern, which is the scope of blank node labels.
    block: u64,
    /// The block and the slot of each label in a pattern.
    labels: HashMap<&'a str, (u64, Slot)>,
}

/// The variables of a query or subquery.
struct Scope<'a> {
    slots: HashMap<&'a str, Slot>,
    /// The name of each slot. Those that the request does not name are empty.
    names: Vec<&'a str>,
    aggregates: Vec<Aggregate>,
    allows_aggregates: bool,
}

impl Request {
    /// Returns a request without parameters.
    #[must_use]
    pub fn new(text: String) -> Self {
        Self { text, ..Self::default() }
    }

    /// Returns the graphs that the parameters select, if any.
    fn graphs(&self) -> Result<Option<GraphSelection>> {
        let checked = |names: &[String]| {
            names.iter().map(|it| absolute_iri(it).map(Iri::into_inner)).collect::<Result<_>>()
        };
        let (default, named) = (checked(&self.default_graphs)?, checked(&self.named_graphs)?);
        let is_given = !self.default_graphs.is_empty() || !self.named_graphs.is_empty();
        Ok(is_given.then_some(GraphSelection { default, named: Some(named) }))
    }
}

impl Default for Scope<'_> {
    fn default() -> Self {
        // The first slot is that of the active graph.
        let (slots, names) = (HashMap::new(), vec![""]);
        Self { slots, names, aggregates: Vec::new(), allows_aggregates: false }
    }
}

impl<'a> Parser<'a> {
    fn new(request: &'a Request, meter: &'a Rc<Meter>) -> Result<Self> {
        if request.text.len() > REQUEST_BYTES_MAX {
            let mebibytes = REQUEST_BYTES_MAX >> 20;
            return Err(Error::Limit(format!("a SPARQL request can have {mebibytes} MiB")));
        }
        let mut parser = Self {
            request,
            meter,
            token: Token::End,
            span: 0..0,
            base: request.base.as_deref().map(absolute_iri).transpose()?,
            prefixes: HashMap::new(),
            depth: 0,
            patterns: 0,
            scope: Scope::default(),
            block: 0,
            labels: HashMap::new(),
        };
        parser.advance().map(|_| parser)
    }

    /// Moves to the next token, and returns the one that was current.
    fn advance(&mut self) -> Result<Token<'a>> {
        self.meter.check()?;
        self.meter.allocate(TOKEN_BYTES)?;
        let text = self.request.text.as_str();
        let rest = lexer::skip_space(&text[self.span.end..]);
        self.span.start = text.len() - rest.len();
        let (token, len) = lexer::token(rest).map_err(|reason| self.error(reason))?;
        self.span.end = self.span.start + len;
        Ok(std::mem::replace(&mut self.token, token))
    }

    fn error(&self, reason: impl Display) -> Error {
        self.error_at(self.span.start, reason)
    }

    fn error_at(&self, position: usize, reason: impl Display) -> Error {
        let before = &self.request.text[..position];
        let line = before.split('\n').count();
        let column = before.chars().rev().take_while(|it| *it != '\n').count() + 1;
        Error::Syntax(format!("invalid SPARQL at line {line}, column {column}: {reason}"))
    }

    fn expected<T>(&self, wanted: impl Display) -> Result<T> {
        let found: String = self.request.text[self.span.clone()].chars().take(40).collect();
        Err(self.error(match self.token {
            Token::End => format!("expected {wanted}, found the end"),
            _ => format!("expected {wanted}, found `{found}`"),
        }))
    }

    /// Returns whether the current token is this keyword or symbol.
    fn is(&self, word: &str) -> bool {
        matches!(self.token, Token::Word(it) if it.eq_ignore_ascii_case(word))
    }

    /// Consumes a keyword or symbol if it is the current token.
    fn eat(&mut self, word: &str) -> Result<bool> {
        if self.is(word) { self.advance().map(|_| true) } else { Ok(false) }
    }

    fn expect(&mut self, word: &str) -> Result<()> {
        if self.eat(word)? { Ok(()) } else { self.expected(format_args!("`{word}`")) }
    }

    fn expect_end(&self) -> Result<()> {
        if self.token == Token::End { Ok(()) } else { self.expected("the end of the request") }
    }

    /// Parses something between brackets. Every recursion of the grammar passes through this method.
    fn enclosed<T>(
        &mut self,
        [open, close]: [&str; 2],
        parse: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        self.expect(open)?;
        if self.depth == NESTING_MAX {
            return Err(Error::Limit(format!("a SPARQL request can nest {NESTING_MAX} brackets")));
        }
        self.depth += 1;
        let content = with_stack(|| parse(self))?;
        self.depth -= 1;
        self.expect(close).map(|()| content)
    }

    /// Parses one or more items with a separator between them.
    fn separated<T>(
        &mut self,
        separator: &str,
        mut item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat(separator)? {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn prologue(&mut self) -> Result<()> {
        loop {
            if self.eat("BASE")? {
                self.base = Some(absolute_iri(self.full_iri()?.text())?);
            } else if self.eat("PREFIX")? {
                let prefix = match &self.token {
                    Token::Prefixed(prefix, local) if local.is_empty() => *prefix,
                    _ => return self.expected("a prefix and a colon"),
                };
                self.advance()?;
                let namespace = self.full_iri()?;
                self.prefixes.insert(prefix, namespace);
            } else {
                return Ok(());
            }
        }
    }

    /// Parses the clauses `FROM` or `USING`. Returns `None` if there are none.
    fn graph_selection(&mut self, keyword: &str) -> Result<Option<GraphSelection>> {
        let (is_given, mut graphs) = (self.is(keyword), GraphSelection::default());
        let named = graphs.named.insert([].into());
        while self.eat(keyword)? {
            let list = if self.eat("NAMED")? { &mut *named } else { &mut graphs.default };
            list.insert(self.iri()?.text().to_owned());
        }
        Ok(is_given.then_some(graphs))
    }

    fn is_iri(&self) -> bool {
        matches!(self.token, Token::Iri(_) | Token::Prefixed(..))
    }

    fn full_iri(&mut self) -> Result<Term> {
        if matches!(self.token, Token::Iri(_)) { self.iri() } else { self.expected("`<IRI>`") }
    }

    fn iri(&mut self) -> Result<Term> {
        let iri = match &self.token {
            Token::Iri(text) => resolve_iri(text, self.base.as_ref()),
            Token::Prefixed(prefix, local) => {
                let undefined =
                    || self.error(format_args!("the prefix `{prefix}:` is not defined"));
                let namespace = self.prefixes.get(prefix).ok_or_else(undefined)?;
                resolve_iri(&[namespace.text(), local].concat(), None)
            }
            _ => return self.expected("an IRI"),
        };
        let iri = iri.map_err(|error| self.error(format_args!("invalid IRI: {error}")))?;
        self.meter.allocate(iri.bytes())?;
        self.advance().map(|_| iri)
    }

    /// Parses an IRI or a literal, if one follows.
    fn constant(&mut self) -> Result<Option<Term>> {
        let mut term = match &self.token {
            Token::Iri(_) | Token::Prefixed(..) => return self.iri().map(Some),
            Token::Number(text, datatype) => Term::new(text, datatype),
            Token::String(text) => Term::string(text),
            _ if self.is("true") => Term::new("true", "xsd:boolean"),
            _ if self.is("false") => Term::new("false", "xsd:boolean"),
            _ => return Ok(None),
        };
        if let Token::String(text) = self.advance()? {
            if let Token::Language(language) = self.token {
                term = Term::tagged(&text, language);
                self.advance()?;
            } else if self.eat("^^")? {
                let datatype = self.iri()?;
                if datatype.text().strip_prefix(RDF) == Some("langString") {
                    return Err(
                        self.error("a string of this datatype needs a language tag instead")
                    );
                }
                term = Term::typed(&text, datatype.text());
            }
        }
        self.meter.allocate(term.bytes()).map(|()| Some(term))
    }

    fn is_variable(&self) -> bool {
        matches!(self.token, Token::Variable(_))
    }

    fn variable(&mut self) -> Result<Slot> {
        let Token::Variable(name) = self.token else { return self.expected("a variable") };
        self.advance()?;
        self.slot_of(name)
    }

    fn variable_or_iri(&mut self) -> Result<Operand> {
        if self.is_variable() {
            self.variable().map(Operand::Variable)
        } else {
            self.iri().map(Operand::Constant)
        }
    }

    fn slot_of(&mut self, name: &'a str) -> Result<Slot> {
        if let Some(slot) = self.scope.slots.get(name) {
            return Ok(*slot);
        }
        let slot = self.unnamed_slot()?;
        self.scope.names[slot] = name;
        self.scope.slots.insert(name, slot);
        Ok(slot)
    }

    fn unnamed_slot(&mut self) -> Result<Slot> {
        if self.scope.names.len() > VARIABLES_MAX {
            return Err(Error::Limit(format!("a SPARQL query can have {VARIABLES_MAX} variables")));
        }
        self.scope.names.push("");
        Ok(self.scope.names.len() - 1)
    }

    fn already_bound(&self, position: usize, slot: Slot) -> Error {
        self.error_at(position, format_args!("?{} is already in scope", self.scope.names[slot]))
    }

    fn element(&mut self, kind: Kind) -> Result<Element> {
        self.patterns += 1;
        if self.patterns > PATTERNS_MAX {
            return Err(Error::Limit(format!(
                "a SPARQL request can have {PATTERNS_MAX} patterns: use VALUES instead of a long UNION"
            )));
        }
        let element = Element::new(kind);
        let mentions = element.footprint.mentioned.len();
        self.meter.allocate(size_of::<Element>() + mentions * MENTION_BYTES).map(|()| element)
    }
}
