//! `JSONPath` (RFC 9535). The library selects locations, and the nodes are copied from the source text.
//!
//! The library cannot be interrupted, so the work of a query is estimated before it runs.

mod ranks;

use std::borrow::Cow;
use std::fmt::Write;

use serde_json::Value;
use serde_json_path::{JsonPath, NormalizedPath, PathElement};

use crate::error::{Result, check_limit, invalid};
use crate::json::{Json, check_result, write_array};
use crate::limits::{PATH_BYTES_MAX, PATH_DEPTH_MAX, PATH_NODES_MAX};
use ranks::FilterText;

pub(crate) struct CompiledPath {
    path: JsonPath,
    filter: Option<FilterText>,
    /// The product of the numbers of selectors in the brackets that can select a node repeatedly.
    repeats: usize,
    /// The number of descendant segments. Each after the first visits a node once per ancestor.
    descents: usize,
    /// The number of queries in filters that can scan the whole document for each candidate.
    rescans: usize,
}

impl CompiledPath {
    pub(crate) fn new(text: &str) -> Result<Self> {
        let syntax = check_path(text, Some('\\'))?;
        let path = JsonPath::parse(text).map_err(|error| invalid("JSONPath", error))?;
        let (mut open, mut repeats) = (Vec::new(), 1_usize);
        for symbol in syntax.chars() {
            match (symbol, open.last_mut()) {
                ('[' | '(', _) => open.push(1),
                (',', Some(selectors)) => *selectors += 1,
                (')', _) => drop(open.pop()),
                (']', _) => repeats = repeats.saturating_mul(open.pop().unwrap_or(1)),
                _ => {}
            }
        }
        let is_scan = |query: &&str| {
            let query = query.split(['=', '<', '>', '&', '|', '@']).next().unwrap_or_default();
            query.contains(['*', '?', ':']) || query.contains("..")
        };
        let rescans = syntax.split('$').skip(2).filter(is_scan).count();
        let filter = syntax.contains('?').then(|| FilterText::new(text, &syntax));
        Ok(Self { path, filter, repeats, descents: syntax.matches("..").count(), rescans })
    }

    pub(crate) fn query(&self, document: &str) -> Result<String> {
        let (root, value, path) = self.parse(document)?;
        let mut out = String::new();
        let nodes = path.query_located(&value);
        write_array(nodes.locations(), &mut out, |at, out| locate(&root, at).write(out))?;
        Ok(out)
    }

    pub(crate) fn first(&self, document: &str) -> Result<Option<String>> {
        let (root, value, path) = self.parse(document)?;
        let nodes = path.query_located(&value);
        nodes.locations().next().map(|at| locate(&root, at).to_text()).transpose()
    }

    pub(crate) fn exists(&self, document: &str) -> Result<bool> {
        let (_, value, path) = self.parse(document)?;
        Ok(!path.query(&value).is_empty())
    }

    pub(crate) fn locations(&self, document: &str) -> Result<String> {
        let ((_, value, path), mut out) = (self.parse(document)?, String::new());
        write_array(path.query_located(&value).locations(), &mut out, |at, out| {
            out.push_str(&Value::from(normalized(at)).to_string());
            check_result(out.len())
        })?;
        Ok(out)
    }

    /// Returns a document, and the value and the path to give to the library.
    fn parse<'a>(&self, document: &'a str) -> Result<(Json<'a>, Value, Cow<'_, JsonPath>)> {
        let root = Json::parse(document)?;
        let (nodes, depth) = root.measure();
        let factors = (0..=self.rescans).map(|_| nodes).chain((1..self.descents).map(|_| depth));
        let work = factors.fold(self.repeats, usize::saturating_mul);
        check_limit("the number of nodes that the path may visit", work, PATH_NODES_MAX)?;
        let mut value = root.to_value();
        let path = match self.filter.as_ref().and_then(|it| it.rank(&mut value)) {
            Some(text) => {
                Cow::Owned(JsonPath::parse(&text).map_err(|error| invalid("JSONPath", error))?)
            }
            None => Cow::Borrowed(&self.path),
        };
        Ok((root, value, path))
    }
}

/// Checks the length and nesting of a path, and returns it with blanks in place of the content of its strings.
pub(crate) fn check_path(text: &str, escape: Option<char>) -> Result<String> {
    check_limit("the path's size in bytes", text.len(), PATH_BYTES_MAX)?;
    let (mut symbols, mut syntax, mut depth) = (text.chars(), String::new(), 0_usize);
    while let Some(symbol) = symbols.next() {
        match symbol {
            '\'' | '"' => {
                while let Some(quoted) = symbols.next().filter(|quoted| *quoted != symbol) {
                    if Some(quoted) == escape {
                        symbols.next();
                    }
                }
            }
            '[' | '(' => depth += 1,
            ']' | ')' => depth = depth.saturating_sub(1),
            _ => {}
        }
        check_limit("the path's nesting depth", depth, PATH_DEPTH_MAX)?;
        syntax.push(symbol);
        syntax += &" ".repeat(text.len() - symbols.as_str().len() - syntax.len());
    }
    Ok(syntax)
}

fn locate<'r, 'a>(root: &'r Json<'a>, location: &NormalizedPath) -> &'r Json<'a> {
    location.iter().fold(root, |node, step| match (node, step) {
        (Json::Array(items), PathElement::Index(at)) => &items[*at],
        (Json::Object(members), PathElement::Name(name)) => &members[*name],
        _ => unreachable!("the location comes from a copy of this tree"),
    })
}

/// Formats a location with the escapes of RFC 9535, section 2.7.
fn normalized(location: &NormalizedPath) -> String {
    let mut out = "$".to_owned();
    for step in location.iter() {
        let written = match step {
            PathElement::Index(at) => write!(out, "[{at}]"),
            PathElement::Name(name) => {
                let quoted = Value::from(*name).to_string();
                let name = quoted[1..quoted.len() - 1].replace("\\\"", "\"").replace('\'', "\\'");
                write!(out, "['{name}']")
            }
        };
        written.expect("writing to a string cannot fail");
    }
    out
}
