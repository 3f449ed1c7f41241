//! Rewrites the syntax for graphs, which the parser lacks, to calls of table functions. Databases give the calls their meaning.
//!
//! | written | parsed |
//! |---|---|
//! | `CYPHER g 'query' USING a => 1` | `SELECT * FROM "$cypher"(g, 'query', a => 1)` |
//! | `GRAPH_TABLE (g MATCH pattern WHERE c COLUMNS (list))` | `(SELECT list FROM "$graph"(g, elements) WHERE c)` |
//! | `JOIN GRAPH [g] pattern` | `JOIN "$graph"(g or NULL, elements)` |
//! | `JOIN GRAPH g alias` | `JOIN "$graph"(g) alias` |
//!
//! Each node or edge of a pattern becomes the tuple `(kind, variable or NULL, 'label|label', condition, key, value, …)`. The kind of
//! a node is `'()'`, and that of an edge is `'->'`, `'<-'` or `'-'`. Expressions stay in the statement, with their placeholders.

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Whitespace};

use super::{is_name, keyword};
use pyralog_values::Result;

use super::invalid;
use crate::limits::RELATIONS_MAX;

/// The table function that the statement `CYPHER graph 'query'` is parsed as.
pub const CYPHER_STATEMENT: &str = "$cypher";

/// The table function that a graph pattern is parsed as.
pub const GRAPH_PATTERN: &str = "$graph";

type Tokens = Vec<TokenWithSpan>;

/// The tokens of a pattern that have not been read yet, and the arguments for those before them.
struct PatternReader<'a> {
    rest: &'a [TokenWithSpan],
    arguments: Tokens,
    /// The number of further nodes and edges that the statement may have.
    room: &'a mut usize,
}

/// Rewrites tokens without whitespace. `written` has all tokens of the text.
pub(super) fn rewrite(tokens: Tokens, written: &[TokenWithSpan]) -> Result<Tokens> {
    if !tokens.iter().any(|it| ["cypher", "graph", "graph_table"].iter().any(|word| is(it, word))) {
        return Ok(tokens);
    }
    let (mut all, mut has_pattern) = (Tokens::new(), false);
    for statement in tokens.split(|it| it.token == Token::SemiColon) {
        let (mut statement, mut at, mut room) = (cypher_statement(statement), 0, RELATIONS_MAX);
        while at < statement.len() {
            if let Some((length, replacement)) = graph_clause(&statement[at..], &mut room)? {
                statement.splice(at..at + length, replacement);
            }
            at += 1;
        }
        has_pattern |= room < RELATIONS_MAX;
        all.extend(statement.into_iter().chain(wrap([Token::SemiColon])));
    }
    all.pop();
    // The pattern would silently end before the arrow.
    let is_arrow = |pair: &[TokenWithSpan]| match (&pair[0].token, &pair[1].token) {
        (
            Token::RParen | Token::Lt,
            Token::Whitespace(Whitespace::SingleLineComment { comment, .. }),
        ) => comment.starts_with(['>', '(']),
        _ => false,
    };
    if has_pattern && written.windows(2).any(is_arrow) {
        return Err(invalid("`--` begins a comment in SQL").hint("write an edge as -[]-> or ->"));
    }
    Ok(all)
}

fn cypher_statement(statement: &[TokenWithSpan]) -> Tokens {
    let [first, graph, query, rest @ ..] = statement else { return statement.to_vec() };
    if !is(first, "cypher") {
        return statement.to_vec();
    }
    let start = [word("SELECT"), Token::Mul, word("FROM"), quoted(CYPHER_STATEMENT), Token::LParen];
    let mut tokens: Tokens =
        wrap(start).chain([graph.clone()]).chain(wrap([Token::Comma])).collect();
    tokens.push(query.clone());
    match rest {
        [using, arguments @ ..] if is(using, "using") => {
            tokens.extend(wrap([Token::Comma]).chain(arguments.iter().cloned()));
        }
        _ => tokens.extend_from_slice(rest),
    }
    tokens.extend(wrap([Token::RParen]));
    tokens
}

/// Returns the length and the replacement of the clause for a graph with which the tokens begin, if they do.
fn graph_clause(tokens: &[TokenWithSpan], room: &mut usize) -> Result<Option<(usize, Tokens)>> {
    let (before, rest) = match tokens {
        [first, open, graph, matching, ..]
            if is(first, "graph_table") && open.token == Token::LParen && is(matching, "match") =>
        {
            return graph_table(graph, tokens, room).map(Some);
        }
        [before, model, rest @ ..]
            if matches!(keyword(before), Keyword::FROM | Keyword::JOIN) && is(model, "graph") =>
        {
            (before, rest)
        }
        _ => return Ok(None),
    };
    let (graph, pattern) = match rest {
        [open, ..] if open.token == Token::LParen => (TokenWithSpan::wrap(word("NULL")), rest),
        [graph, pattern @ ..] if is_name(graph) && is_pattern(pattern) => (graph.clone(), pattern),
        [graph, alias, ..] if is_name(graph) && super::is_alias(alias) => {
            return Ok(Some((
                3,
                [before.clone()].into_iter().chain(call(graph, Tokens::new())).collect(),
            )));
        }
        _ => return Ok(None),
    };
    let mut reader = PatternReader { rest: pattern, arguments: Tokens::new(), room };
    reader.path()?;
    let replacement = [before.clone()].into_iter().chain(call(&graph, reader.arguments));
    Ok(Some((tokens.len() - reader.rest.len(), replacement.collect())))
}

fn graph_table(
    graph: &TokenWithSpan,
    tokens: &[TokenWithSpan],
    room: &mut usize,
) -> Result<(usize, Tokens)> {
    let mut reader = PatternReader { rest: &tokens[4..], arguments: Tokens::new(), room };
    reader.path()?;
    while reader.accept(&Token::Comma) {
        reader.path()?;
    }
    let condition = reader.take_until(|it| is(it, "columns"));
    if condition.first().is_some_and(|it| !is(it, "where")) {
        return Err(invalid("expected WHERE or COLUMNS after the pattern of GRAPH_TABLE"));
    }
    reader.rest = reader.rest.get(1..).unwrap_or_default();
    reader.expect(&Token::LParen)?;
    let columns = reader.take_until(|_| false);
    reader.expect(&Token::RParen).and_then(|()| reader.expect(&Token::RParen))?;
    let select = wrap([Token::LParen, word("SELECT")]).chain(columns.iter().cloned());
    let from =
        wrap([word("FROM")]).chain(call(graph, reader.arguments)).chain(condition.iter().cloned());
    Ok((
        tokens.len() - reader.rest.len(),
        select.chain(from).chain(wrap([Token::RParen])).collect(),
    ))
}

/// Returns whether tokens begin with a pattern, instead of the column names of a table that is called `graph`.
fn is_pattern(tokens: &[TokenWithSpan]) -> bool {
    let mut rest = tokens.iter().map(|it| &it.token);
    let is_open = rest.next() == Some(&Token::LParen);
    is_open
        && match rest.find(|it| !matches!(it, Token::Word(_))) {
            Some(Token::RParen) => {
                matches!(rest.next(), Some(Token::Minus | Token::Arrow | Token::Lt))
            }
            other => matches!(other, Some(Token::Colon | Token::LBrace)),
        }
}

impl<'a> PatternReader<'a> {
    fn path(&mut self) -> Result<()> {
        loop {
            self.expect(&Token::LParen)?;
            let node = self.element()?;
            self.expect(&Token::RParen)?;
            self.push("()", node)?;
            let is_incoming = self.accept(&Token::Lt);
            let mut is_outgoing = !is_incoming && self.accept(&Token::Arrow);
            if !is_outgoing && !self.accept(&Token::Minus) {
                return if is_incoming { self.expect(&Token::Minus) } else { Ok(()) };
            }
            let edge = if !is_outgoing && self.accept(&Token::LBracket) {
                let edge = self.element()?;
                self.expect(&Token::RBracket)?;
                is_outgoing = self.accept(&Token::Arrow);
                if !is_outgoing {
                    self.expect(&Token::Minus)?;
                }
                edge
            } else {
                PatternReader { rest: &[], arguments: Tokens::new(), room: self.room }.element()?
            };
            let kind = match (is_incoming, is_outgoing) {
                (false, true) => "->",
                (true, false) => "<-",
                _ => "-",
            };
            self.push(kind, edge)?;
        }
    }

    /// Reads the text within a node or an edge, and returns the members of its tuple after the kind.
    fn element(&mut self) -> Result<Tokens> {
        let is_variable = |it: &TokenWithSpan| {
            matches!(it.token, Token::Word(_)) && !is(it, "is") && !is(it, "where")
        };
        let variable =
            self.accept_if(is_variable).cloned().unwrap_or(TokenWithSpan::wrap(word("NULL")));
        let mut labels = Vec::new();
        let mut has_label = self.accept_if(|it| it.token == Token::Colon || is(it, "is")).is_some();
        while has_label {
            let Some(Token::Word(label)) = self.accept_if(|_| true).map(|it| &it.token) else {
                return Err(invalid("expected a label in the graph pattern"));
            };
            labels.push(label.value.as_str());
            has_label = self.accept(&Token::Pipe);
        }
        let mut properties = Tokens::new();
        let mut has_property = self.accept(&Token::LBrace) && !self.accept(&Token::RBrace);
        while has_property {
            let key = self.accept_if(|_| true).cloned();
            self.expect(&Token::Colon)?;
            let value = self.take_until(|it| it.token == Token::Comma).iter().cloned();
            properties
                .extend(wrap([Token::Comma]).chain(key).chain(wrap([Token::Comma])).chain(value));
            has_property = self.accept(&Token::Comma);
            if !has_property {
                self.expect(&Token::RBrace)?;
            }
        }
        let condition = match self.accept_if(|it| is(it, "where")) {
            Some(_) => self.take_until(|_| false).to_vec(),
            None => wrap([word("TRUE")]).collect(),
        };
        let labels =
            wrap([Token::Comma, Token::SingleQuotedString(labels.join("|")), Token::Comma]);
        Ok([variable].into_iter().chain(labels).chain(condition).chain(properties).collect())
    }

    fn push(&mut self, kind: &str, members: Tokens) -> Result<()> {
        *self.room = self.room.checked_sub(1).ok_or_else(|| {
            invalid(format!(
                "a statement has more than {RELATIONS_MAX} nodes and edges in its patterns"
            ))
        })?;
        let start =
            [Token::Comma, Token::LParen, Token::SingleQuotedString(kind.to_owned()), Token::Comma];
        self.arguments.extend(wrap(start).chain(members).chain(wrap([Token::RParen])));
        Ok(())
    }

    fn accept_if(
        &mut self,
        is_wanted: impl Fn(&TokenWithSpan) -> bool,
    ) -> Option<&'a TokenWithSpan> {
        self.rest.first().filter(|it| is_wanted(it))?;
        self.rest.split_off_first()
    }

    fn accept(&mut self, token: &Token) -> bool {
        self.accept_if(|it| it.token == *token).is_some()
    }

    fn expect(&mut self, token: &Token) -> Result<()> {
        match self.rest.first().map(|it| &it.token) {
            _ if self.accept(token) => Ok(()),
            Some(Token::Mul | Token::Plus | Token::LBrace) => {
                let failure = invalid("a graph pattern in SQL cannot have a variable length");
                Err(pyralog_values::Error { code: "0A000", ..failure }
                    .hint("use the table function CYPHER"))
            }
            found => {
                let found = found.map_or("the end".to_owned(), |it| format!("`{it}`"));
                Err(invalid(format!("expected `{token}` in the graph pattern, but found {found}")))
            }
        }
    }

    /// Reads up to the bracket that closes the current one, or up to an earlier token outside other brackets.
    fn take_until(&mut self, is_end: impl Fn(&TokenWithSpan) -> bool) -> &'a [TokenWithSpan] {
        let mut depth = 0;
        let end = self.rest.iter().position(|it| {
            depth += i64::from(matches!(it.token, Token::LParen | Token::LBracket | Token::LBrace));
            depth -= i64::from(matches!(it.token, Token::RParen | Token::RBracket | Token::RBrace));
            depth < 0 || depth == 0 && is_end(it)
        });
        let taken;
        (taken, self.rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        taken
    }
}

fn call(graph: &TokenWithSpan, arguments: Tokens) -> impl Iterator<Item = TokenWithSpan> + use<> {
    let start = wrap([quoted(GRAPH_PATTERN), Token::LParen]).chain([graph.clone()]);
    start.chain(arguments).chain(wrap([Token::RParen]))
}

fn is(token: &TokenWithSpan, text: &str) -> bool {
    matches!(&token.token, Token::Word(it) if it.quote_style.is_none() && it.value.eq_ignore_ascii_case(text))
}

fn word(text: &str) -> Token {
    Token::make_keyword(text)
}

fn quoted(name: &str) -> Token {
    Token::make_word(name, Some('"'))
}

fn wrap<const LEN: usize>(tokens: [Token; LEN]) -> impl Iterator<Item = TokenWithSpan> {
    tokens.into_iter().map(TokenWithSpan::wrap)
}
