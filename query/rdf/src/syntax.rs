//! Parses requests. The parser and the evaluator recurse without a limit, so a scan of the text checks its size first.

use oxrdf::NamedNode;
use spargebra::algebra::QueryDataset;
use spargebra::{GraphUpdateOperation, Query, SparqlParser, Update};

use crate::limits::{NESTING_MAX, TOKENS_MAX};
use crate::{Error, Result};

/// A SPARQL query or update.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The text.
    pub text: String,
    /// The IRI against which relative ones are resolved, unless the text has `BASE`.
    pub base: Option<String>,
    /// The graphs whose union is the default graph, as the protocol's `default-graph-uri` and `using-graph-uri` name them.
    pub default_graphs: Vec<String>,
    /// The named graphs, likewise.
    pub named_graphs: Vec<String>,
}

impl Request {
    /// Creates a request whose text alone determines its graphs.
    #[must_use]
    pub fn new(text: String) -> Self {
        Self { text, ..Self::default() }
    }

    pub(crate) fn query(&self) -> Result<Query> {
        let mut query = self.parser()?.parse_query(&self.text).map_err(invalid)?;
        let (Query::Select { dataset, .. }
        | Query::Construct { dataset, .. }
        | Query::Describe { dataset, .. }
        | Query::Ask { dataset, .. }) = &mut query;
        *dataset = self.dataset()?.or(dataset.take());
        Ok(query)
    }

    pub(crate) fn update(&self) -> Result<Update> {
        let mut update = self.parser()?.parse_update(&self.text).map_err(invalid)?;
        for operation in &mut update.operations {
            if let (GraphUpdateOperation::DeleteInsert { using, .. }, Some(dataset)) =
                (operation, self.dataset()?)
                && using.replace(dataset).is_some()
            {
                return Err(invalid(
                    "an update with USING or WITH cannot also name graphs in parameters",
                ));
            }
        }
        Ok(update)
    }

    fn parser(&self) -> Result<SparqlParser> {
        check_size(&self.text)?;
        self.base.iter().try_fold(SparqlParser::new(), SparqlParser::with_base_iri).map_err(invalid)
    }

    fn dataset(&self) -> Result<Option<QueryDataset>> {
        let nodes = |iris: &[String]| iris.iter().map(|it| iri(it)).collect::<Result<Vec<_>>>();
        let (default, named) = (nodes(&self.default_graphs)?, nodes(&self.named_graphs)?);
        Ok((default.len() + named.len() > 0)
            .then_some(QueryDataset { default, named: Some(named) }))
    }
}

pub(crate) fn iri(text: &str) -> Result<NamedNode> {
    NamedNode::new(text)
        .map_err(|error| Error::Syntax(format!("{text:?} is not an absolute IRI: {error}")))
}

fn invalid(error: impl std::fmt::Display) -> Error {
    Error::Syntax(format!("invalid SPARQL: {error}"))
}

/// Checks the number and the nesting of tokens.
fn check_size(text: &str) -> Result<()> {
    let (mut rest, mut open, mut tokens, mut previous) =
        (text.as_bytes(), Vec::new(), 0, &b"{"[..]);
    // The depth of the current block of data, and whether the next block is one.
    let (mut data_depth, mut precedes_data) = (None, false);
    // Whether the parser may see other strings and comments than this scan. All further text then counts.
    let mut is_uncertain = false;
    while let Some(&first) = rest.first() {
        let is_operator = open.last() == Some(&b'(')
            && data_depth.is_none()
            && !b"(,=<>!&|^+-*/".contains(&previous[0]);
        let length = match first {
            b'<' if let Some(length) = iri_length(rest) => {
                is_uncertain |= is_operator;
                if is_uncertain { 1 } else { length }
            }
            b'"' | b'\'' if !is_uncertain => string_length(rest),
            b'#' if !is_uncertain => rest.iter().take_while(|it| !b"\r\n".contains(it)).count(),
            _ => word_length(rest).max(1),
        };
        let token;
        (token, rest) = rest.split_at(length.min(rest.len()));
        match first {
            _ if first.is_ascii_whitespace() || first == b'#' => continue,
            b'{' | b'(' | b'[' => open.push(first),
            b'}' | b')' | b']' if !is_uncertain => drop(open.pop()),
            _ => {
                precedes_data |=
                    [&b"values"[..], b"data"].iter().any(|it| it.eq_ignore_ascii_case(token));
            }
        }
        if first == b'{' && std::mem::take(&mut precedes_data) && !is_uncertain {
            data_depth = data_depth.or(Some(open.len()));
        }
        data_depth = data_depth.filter(|depth| *depth <= open.len());
        (tokens, previous) = (tokens + usize::from(data_depth.is_none()), token);
        if tokens > TOKENS_MAX {
            let text = format!(
                "a SPARQL request can have {TOKENS_MAX} tokens, apart from VALUES and DATA"
            );
            return Err(Error::Limit(text));
        }
        if open.len() > NESTING_MAX && !is_uncertain {
            return Err(Error::Limit(format!("a SPARQL request can nest {NESTING_MAX} brackets")));
        }
    }
    Ok(())
}

/// Returns the length of the keyword, name, variable or number at the start of a text.
fn word_length(text: &[u8]) -> usize {
    let mut length = 0;
    loop {
        length += match text.get(length) {
            Some(b'\\') => 2,
            Some(b'?' | b'$' | b'@') if length == 0 => 1,
            Some(byte)
                if byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"_:%".contains(byte) =>
            {
                1
            }
            _ => return length,
        };
    }
}

fn iri_length(text: &[u8]) -> Option<usize> {
    let end = 1 + text[1..].iter().position(|it| *it <= b' ' || b"<>\"{}|^`".contains(it))?;
    (text[end] == b'>').then_some(end + 1)
}

fn string_length(text: &[u8]) -> usize {
    let quote = if text.starts_with(&[text[0]; 3]) { &text[..3] } else { &text[..1] };
    let mut length = quote.len();
    while length < text.len() && !text[length..].starts_with(quote) {
        length += if text[length] == b'\\' { 2 } else { 1 };
    }
    length + quote.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_strings_comments_and_iris_do_not_count() {
        let many = "(".repeat(2 * TOKENS_MAX);
        let rows = "(<a:a> <a:b>) ".repeat(TOKENS_MAX);
        for text in [
            format!("ASK {{ ?s <a:{many}> '''{many}\\'''' }} # {many}"),
            format!("ASK {{ VALUES (?a ?b) {{ {rows} }} }}"),
        ] {
            check_size(&text).unwrap();
        }
    }

    #[test]
    fn no_syntax_hides_a_long_expression() {
        let sum = "+1".repeat(TOKENS_MAX);
        for expression in [
            "1@@",
            "1<1@@>1",
            "1<'>'@@",
            "?data || EXISTS { FILTER(1@@) }",
            "a:\\#@@",
            "1<1#>'''\n@@",
        ] {
            let text =
                format!("ASK {{ VALUES ?a {{ 1 }} FILTER({}) }}", expression.replace("@@", &sum));
            assert!(matches!(check_size(&text), Err(Error::Limit(_))), "{expression}");
        }
    }
}
