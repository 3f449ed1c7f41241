//! XML and `XPath` 1.0. The parser expands only predefined entities and character references.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::catch_unwind;

use sxd_document::dom::{ChildOfElement, ChildOfRoot, Element};
use sxd_document::{Package, QName, parser};
use sxd_xpath::nodeset::Node;
use sxd_xpath::{Context, Factory, Value, XPath};

use crate::error::{DocumentError, Result, check_limit, invalid};
use crate::json::{check_depth, check_result};
use crate::limits::{DOCUMENT_BYTES_MAX, XML_ATTRIBUTES_MAX};
use crate::path::check_path;
use crate::xpath_work::{Meter, MeteredPath};

const XML_NAMESPACE: &str = "http://www.w3.org/XML/1998/namespace";

pub(crate) struct CompiledXPath {
    path: XPath,
    prefixes: BTreeSet<String>,
    /// Whether the path has a test that selects text nodes.
    selects_text: bool,
}

impl CompiledXPath {
    pub(crate) fn new(text: &str) -> Result<Self> {
        check_path(text, None)?;
        let build = |text: &str| {
            let path = Factory::new().build(text).map_err(|error| invalid("XPath", error))?;
            path.ok_or_else(|| invalid("XPath", "the expression is empty"))
        };
        build(text)?;
        let compact: String = text.split_whitespace().collect();
        let selects_text = compact.contains("text()") || compact.contains("node()");
        let MeteredPath { text, prefixes } = MeteredPath::new(text);
        Ok(Self { path: build(&text)?, prefixes, selects_text })
    }

    /// Evaluates the path on the first argument, with the namespaces of the optional second argument.
    pub(crate) fn evaluate<T>(
        &self,
        arguments: &[&str],
        convert: fn(&Value) -> Result<T>,
    ) -> Result<T> {
        if self.selects_text && has_text_beside_cdata(arguments[0]) {
            let reason = "text() and node() cannot separate a CDATA section from the text beside it; \
                          select the element with xpath_string";
            return Err(invalid("XPath", reason));
        }
        let (package, mut context) = (parse(arguments[0])?, Context::new());
        context.set_namespace("xml", XML_NAMESPACE);
        let namespaces: BTreeMap<String, String> =
            serde_json::from_str(arguments.get(1).unwrap_or(&"{}"))
                .map_err(|error| invalid("namespaces", error))?;
        for prefix in self.prefixes.iter().filter(|prefix| *prefix != "xml") {
            let undefined =
                || invalid("XPath", format!("the namespace prefix `{prefix}` is not defined"));
            context.set_namespace(prefix, namespaces.get(prefix).ok_or_else(undefined)?);
        }
        let meter = Meter::default();
        meter.install(&mut context);
        let value = self.path.evaluate(&context, package.as_document().root());
        meter.check()?;
        convert(&value.map_err(|error| invalid("XPath", error))?)
    }
}

/// Checks that `text` is a well-formed XML document within the limits.
///
/// # Errors
/// Fails if the text is malformed, too large or too deeply nested, or if it uses a custom entity.
pub fn check_xml(text: &str) -> std::result::Result<(), DocumentError> {
    parse(text).map(drop)
}

/// Returns each selected node as XML in document order, or a scalar result as the only item.
pub(crate) fn to_list(value: &Value) -> Result<Vec<String>> {
    let Value::Nodeset(nodes) = value else { return Ok(vec![escape(&value.string())]) };
    let mut bytes = 0;
    let serialize = |node| {
        let mut out = String::new();
        write_node(node, &BTreeMap::new(), &mut out)?;
        bytes += out.len();
        check_result(bytes).map(|()| out)
    };
    nodes.document_order().into_iter().map(serialize).collect()
}

fn parse(text: &str) -> Result<Package> {
    check_limit("the document's size in bytes", text.len(), DOCUMENT_BYTES_MAX)?;
    check_tags(text)?;
    let parsed =
        catch_unwind(|| parser::parse(text)).map_err(|_| invalid("XML", "malformed document"))?;
    let package = parsed.map_err(|error| invalid("XML", error))?;
    let roots = package.as_document().root().children();
    let mut level: Vec<_> = roots.into_iter().filter_map(ChildOfRoot::element).collect();
    while !level.is_empty() {
        level.iter().copied().for_each(merge_texts);
        let children = level.iter().flat_map(Element::children);
        level = children.filter_map(ChildOfElement::element).collect();
    }
    Ok(package)
}

/// Checks the nesting and the attributes before the parser runs, whose time is quadratic in both. It reports any other error.
fn check_tags(mut text: &str) -> Result<()> {
    let mut depth = 0_usize;
    while let Some((_, tag)) = text.split_once('<') {
        let others = [("!--", "-->"), ("![CDATA[", "]]>"), ("?", "?>"), ("!", ">"), ("/", ">")];
        if let Some((start, end)) = others.iter().find(|it| tag.starts_with(it.0)) {
            depth = depth.saturating_sub(usize::from(*start == "/"));
            text = tag[start.len()..].split_once(end).map_or("", |it| it.1);
            continue;
        }
        check_depth(depth + 1)?;
        text = tag;
        for attributes in 0.. {
            check_limit("the number of attributes of an element", attributes, XML_ATTRIBUTES_MAX)?;
            let Some(at) = text.find(['>', '"', '\'']) else { return Ok(()) };
            let (before, symbol, after) = (&text[..at], &text[at..=at], &text[at + 1..]);
            if symbol == ">" {
                (depth, text) = (depth + usize::from(!before.ends_with('/')), after);
                break;
            }
            text = after.split_once(symbol).map_or("", |it| it.1);
        }
    }
    Ok(())
}

/// Returns whether a CDATA section has text beside it. `PostgreSQL` makes two nodes of these, but the parser merges them.
fn has_text_beside_cdata(text: &str) -> bool {
    let mut rest = text;
    while let Some((before, section)) = rest.split_once("<![CDATA[")
        && let Some((_, after)) = section.split_once("]]>")
    {
        if !(before.is_empty() || before.ends_with('>')) || !after.starts_with('<') {
            return true;
        }
        rest = after;
    }
    false
}

/// Joins the adjacent text nodes of an element. The parser makes a node of each reference, such as `&amp;`.
fn merge_texts(element: Element<'_>) {
    let (children, is_text) = (element.children(), |it: &ChildOfElement<'_>| it.text().is_some());
    let runs: Vec<_> = children.chunk_by(|a, b| is_text(a) && is_text(b)).collect();
    if runs.len() == children.len() {
        return;
    }
    element.clear_children();
    for run in runs {
        if let Some(first) = run[0].text() {
            first
                .set_text(&run.iter().filter_map(|it| Some(it.text()?.text())).collect::<String>());
        }
        element.append_child(run[0]);
    }
}

/// Serializes a node. `inherited` maps the prefixes that the output has declared to their namespaces.
fn write_node<'d>(
    node: Node<'d>,
    inherited: &BTreeMap<&'d str, &'d str>,
    out: &mut String,
) -> Result<()> {
    match node {
        Node::Root(_) => {
            node.children().into_iter().try_for_each(|it| write_node(it, inherited, out))?;
        }
        Node::Element(element) => {
            let (mut scope, mut declarations) = (inherited.clone(), String::new());
            let mut qualify = |name: QName<'d>, prefix: Option<&'d str>| {
                let (prefix, uri) = (prefix.unwrap_or(""), name.namespace_uri().unwrap_or(""));
                let colon = if prefix.is_empty() { "" } else { ":" };
                if prefix != "xml" && scope.insert(prefix, uri).unwrap_or("") != uri {
                    declarations.extend([" xmlns", colon, prefix, "=", &quote(uri)]);
                }
                [prefix, colon, name.local_part()].concat()
            };
            let (tag, mut attributes) =
                (qualify(element.name(), element.preferred_prefix()), String::new());
            for attribute in element.attributes() {
                let name = match attribute.preferred_prefix() {
                    None => attribute.name().local_part().to_owned(),
                    prefix => qualify(attribute.name(), prefix),
                };
                attributes.extend([" ", &name, "=", &quote(attribute.value())]);
            }
            let children = node.children();
            out.extend([
                "<",
                &tag,
                &declarations,
                &attributes,
                if children.is_empty() { "/>" } else { ">" },
            ]);
            if !children.is_empty() {
                children.into_iter().try_for_each(|child| write_node(child, &scope, out))?;
                out.extend(["</", &tag, ">"]);
            }
        }
        Node::Comment(comment) => out.extend(["<!--", comment.text(), "-->"]),
        Node::ProcessingInstruction(it) => {
            out.extend(["<?", it.target(), " ", it.value().unwrap_or(""), "?>"]);
        }
        _ => out.push_str(&escape(&node.string_value())),
    }
    check_result(out.len())
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn quote(text: &str) -> String {
    format!("\"{}\"", escape(text).replace('"', "&quot;"))
}
