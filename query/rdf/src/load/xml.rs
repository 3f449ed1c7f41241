//! Prepares XML for the RDF/XML parser, which lacks some duties of an XML processor.
//!
//! That parser accepts a truncated document, keeps carriage returns, expands entities without a limit, loses text around comments and
//! CDATA sections, and reports no line. This module reads the document first, and passes on one normalized event at a time.
//!
//! The parser also drops or alters the content of `rdf:parseType="Literal"`, so it receives the canonical form as a typed literal.

mod literal;

use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Read};

use hashbrown::HashMap;
use oxiri::Iri;
use oxrdf::Triple;
use oxrdf::vocab::rdf;
use quick_xml::escape::{resolve_xml_entity, unescape_with};
use quick_xml::events::{BytesStart, Event};
use quick_xml::name::{QName, ResolveResult};

use self::literal::{XmlLiteral, XmlName, attribute, escape};
use crate::limits::{TEXT_BYTES_MAX, XML_NESTING_MAX};
use crate::{Error, Result};

const RDF: &str = "http://www.w3.org/1999/02/22-rdf-syntax-ns#";

/// A private-use language tag that replaces `xml:lang=""`, which the parser rejects.
const NO_LANGUAGE: &str = "x-pyralog-untagged";

pub(super) struct Normalizer<R> {
    reader: quick_xml::NsReader<Tracked<R>>,
    /// The rest of the current event.
    output: io::Cursor<Vec<u8>>,
    /// The line and the column at which the current event starts.
    start: (u64, u64),
    follows_text: bool,
    depth: usize,
    has_root: bool,
    /// The base IRIs in scope, each with the depth of its element.
    bases: Vec<(usize, Iri<String>)>,
    literal: Option<XmlLiteral>,
    /// The expanded value of each entity.
    entities: HashMap<String, String>,
    /// The expanded size of the input since the start of the last tag outside an XML literal.
    expanded_bytes: usize,
}

/// An input that knows its line and column, and limits the size of an event.
struct Tracked<R> {
    input: BufReader<R>,
    position: (u64, u64),
    event_bytes: usize,
}

impl<R: Read> Normalizer<R> {
    pub(super) fn new(input: BufReader<R>, base: Option<Iri<String>>) -> Self {
        let mut reader =
            quick_xml::NsReader::from_reader(Tracked { input, position: (1, 1), event_bytes: 0 });
        reader.config_mut().expand_empty_elements = true;
        let (output, follows_text, depth, has_root, entities, expanded_bytes) = Default::default();
        Self {
            reader,
            output,
            start: (1, 1),
            follows_text,
            depth,
            has_root,
            bases: base.map(|it| (0, it)).into_iter().collect(),
            literal: None,
            entities,
            expanded_bytes,
        }
    }

    /// Returns an error at the current event.
    pub(super) fn invalid(&self, reason: impl Display) -> Error {
        super::invalid(self.start.0, self.start.1, reason)
    }

    /// Returns the next event as XML, or `None` at the end.
    fn next_event(&mut self) -> Result<Option<String>> {
        let (mut buffer, input) = (Vec::new(), self.reader.get_mut());
        (self.start, input.event_bytes) = (input.position, 0);
        let event = self.reader.read_event_into(&mut buffer).map_err(|error| match error {
            _ if self.reader.get_ref().event_bytes > TEXT_BYTES_MAX => too_large(),
            quick_xml::Error::Io(error) => Error::External(error.into()),
            other => self.invalid(other),
        })?;
        // The reader has consumed the `<` of a tag together with the text before it.
        self.start.1 -= u64::from(
            std::mem::replace(&mut self.follows_text, matches!(event, Event::Text(_)))
                && self.start.1 > 1,
        );
        let text = str::from_utf8(&event).map_err(|_| self.invalid("the data is not UTF-8"))?;
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        if matches!(event, Event::Start(_) | Event::End(_)) && self.literal.is_none() {
            (self.has_root, self.expanded_bytes) = (true, 0);
        }
        let in_literal = self.literal.is_some();
        let xml = match event {
            Event::Start(_) if self.depth == XML_NESTING_MAX => {
                return Err(Error::Limit(format!("RDF/XML can nest {XML_NESTING_MAX} elements")));
            }
            Event::Start(tag) => {
                self.depth += 1;
                self.start_tag(&text.replace(['\n', '\t'], " "), tag.name().as_ref().len())?
            }
            Event::End(_) => self.end_tag(&text),
            Event::Empty(_) => unreachable!("the reader expands empty elements"),
            // ASCII is a subset of UTF-8, which is the default.
            Event::Decl(_) if text.to_ascii_lowercase().contains("us-ascii") => String::new(),
            Event::Decl(_) => ["<?", &text, "?>"].concat(),
            Event::DocType(_) => self.declare_entities(&text)?,
            Event::Text(_) if in_literal => escape(&escape(&self.expand(&text)?)),
            Event::CData(_) if in_literal => escape(&escape(&text)),
            Event::Comment(_) if in_literal => escape(&["<!--", &text, "-->"].concat()),
            Event::PI(_) if in_literal => {
                let (target, data) = text.split_once([' ', '\t', '\n']).unwrap_or((&text, ""));
                let data = data.trim_ascii_start();
                escape(&["<?", target, if data.is_empty() { "" } else { " " }, data, "?>"].concat())
            }
            Event::Text(_) => text,
            Event::CData(_) => escape(&text),
            Event::Comment(_) | Event::PI(_) => String::new(),
            Event::Eof if self.depth == 0 && self.has_root => return Ok(None),
            Event::Eof => return Err(self.invalid("the document is incomplete")),
        };
        self.count(&xml).map(|()| Some(xml))
    }

    /// Returns the XML for a start tag, given the text between its angle brackets.
    fn start_tag(&mut self, text: &str, name_len: usize) -> Result<String> {
        let is_special = ["parseType", "xml:lang", "xml:base"].iter().any(|it| text.contains(it));
        if !is_special && self.literal.is_none() {
            return Ok(["<", text, ">"].concat());
        }
        let (tag, mut attributes) = (BytesStart::from_content(text, name_len), Vec::new());
        for found in tag.attributes() {
            let found = found.map_err(|it| self.invalid(it))?;
            let value = self.expand(&String::from_utf8_lossy(&found.value))?;
            let key = self.resolve_name(found.key, |it, key| it.resolve_attribute(key).0)?;
            attributes.push((key, value));
        }
        let name = self.resolve_name(tag.name(), |it, key| it.resolve_element(key).0)?;
        match &mut self.literal {
            Some(literal) => Ok(escape(&literal.open(&name, attributes))),
            None => self.rewrite_tag(&name, &attributes),
        }
    }

    /// Returns a start tag without the attribute values that the parser mishandles.
    fn rewrite_tag(&mut self, name: &XmlName, attributes: &[(XmlName, String)]) -> Result<String> {
        let mut tag = ["<", &name.qualified].concat();
        for (key, value) in attributes {
            tag += &match key.qualified.as_str() {
                "xml:lang" if value.is_empty() => attribute("xml:lang", NO_LANGUAGE),
                "xml:base" => {
                    let outer = self.bases.last().map(|it| &it.1);
                    let base = outer
                        .map_or_else(|| Iri::parse(value.clone()), |it| it.resolve(value))
                        .map_err(|it| self.invalid(format!("xml:base is invalid: {it}")))?;
                    let written = attribute("xml:base", &base);
                    self.bases.push((self.depth, base));
                    written
                }
                _ if key.expanded() == (RDF, "parseType")
                    && !matches!(value.as_str(), "Resource" | "Collection") =>
                {
                    self.literal = Some(XmlLiteral::default());
                    attribute(&[key.prefix(), ":datatype"].concat(), rdf::XML_LITERAL.as_str())
                }
                other => attribute(other, value),
            };
        }
        let is_allowed = |it: &XmlName| {
            it.qualified.starts_with("xml") || matches!(it.expanded(), (RDF, "ID" | "parseType"))
        };
        if self.literal.is_some() && !attributes.iter().all(|it| is_allowed(&it.0)) {
            return Err(self.invalid("an XML literal allows only rdf:ID beside rdf:parseType"));
        }
        Ok(tag + ">")
    }

    fn end_tag(&mut self, name: &str) -> String {
        self.bases.pop_if(|it| it.0 == self.depth);
        self.depth = self.depth.saturating_sub(1);
        let tag = ["</", name, ">"].concat();
        if self.literal.as_mut().is_some_and(XmlLiteral::close) {
            return escape(&tag);
        }
        self.literal = None;
        tag
    }

    /// Returns a name with the namespace that `resolve` finds for it.
    fn resolve_name(
        &mut self,
        name: QName<'_>,
        resolve: for<'a> fn(&'a quick_xml::NsReader<Tracked<R>>, QName<'_>) -> ResolveResult<'a>,
    ) -> Result<XmlName> {
        let qualified = String::from_utf8_lossy(name.as_ref()).into_owned();
        let namespace = match resolve(&self.reader, name) {
            ResolveResult::Bound(it) => String::from_utf8_lossy(it.as_ref()).into_owned(),
            ResolveResult::Unbound => String::new(),
            ResolveResult::Unknown(_) => {
                return Err(self.invalid(format!("the prefix of {qualified} is not declared")));
            }
        };
        Ok(XmlName { qualified, namespace: self.expand(&namespace)? })
    }

    /// Records the entities of a document type, which it splits as the RDF/XML parser does, and returns it with double quotes.
    fn declare_entities(&mut self, doctype: &str) -> Result<String> {
        let mut xml = String::from("<!DOCTYPE rdf:RDF [");
        for declaration in doctype.split('<').filter_map(|it| it.strip_prefix("!ENTITY")) {
            let declaration = declaration.trim_start().trim_start_matches('%').trim_start();
            let (name, rest) =
                declaration.split_once(|it: char| it.is_ascii_whitespace()).unwrap_or_default();
            let quoted = |quote: char| rest.trim_start().strip_prefix(quote)?.split_once(quote);
            let Some((value, _)) = quoted('"').or_else(|| quoted('\'')) else {
                return Err(self.invalid("an entity must be a quoted text without markup"));
            };
            let expanded = self.expand(value)?;
            self.entities.insert(name.to_owned(), expanded);
            let value = value.replace('"', "&quot;").replace('>', "&gt;");
            xml.extend(["<!ENTITY ", name, " \"", &value, "\">"]);
        }
        Ok(xml + "]>")
    }

    /// Replaces the references to characters and entities, within the limit.
    fn expand(&mut self, xml: &str) -> Result<String> {
        self.count(xml)?;
        let entity =
            |name: &str| resolve_xml_entity(name).or_else(|| Some(self.entities.get(name)?));
        unescape_with(xml, entity).map(Into::into).map_err(|it| self.invalid(it))
    }

    /// Counts the expanded size of some XML towards the limit.
    fn count(&mut self, xml: &str) -> Result<()> {
        let names = xml.split('&').skip(1).filter_map(|it| Some(it.split_once(';')?.0));
        let values = names.filter_map(|it| self.entities.get(it));
        self.expanded_bytes += xml.len() + values.map(String::len).sum::<usize>();
        if self.expanded_bytes > TEXT_BYTES_MAX { Err(too_large()) } else { Ok(()) }
    }
}

impl<R: Read> Read for Normalizer<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.output.fill_buf()?.is_empty() {
            let Some(xml) = self.next_event().map_err(io::Error::other)? else { break };
            self.output = io::Cursor::new(xml.into_bytes());
        }
        self.output.read(out)
    }
}

impl<R: Read> Read for Tracked<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(out)?;
        self.consume(count);
        Ok(count)
    }
}

impl<R: Read> BufRead for Tracked<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.event_bytes > TEXT_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.input.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        for byte in &self.input.buffer()[..count] {
            let (line, column) = self.position;
            let starts_character = !(0x80..0xC0).contains(byte);
            self.position = if *byte == b'\n' {
                (line + 1, 1)
            } else {
                (line, column + u64::from(starts_character))
            };
        }
        self.event_bytes += count;
        self.input.consume(count);
    }
}

/// Removes the language tag that stands for `xml:lang=""` from a parsed triple.
pub(super) fn restore_language(mut triple: Triple) -> Triple {
    if let oxrdf::Term::Literal(literal) = &mut triple.object
        && literal.language() == Some(NO_LANGUAGE)
    {
        *literal = literal.value().into();
    }
    triple
}

fn too_large() -> Error {
    Error::Limit(format!("a tag, text or entity in RDF/XML can have {} MiB", TEXT_BYTES_MAX >> 20))
}
