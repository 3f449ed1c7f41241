//! The formats of RDF data, content negotiation, and the escaping that the writers share.

use std::io::Write;

use crate::term::{STRING, datatype_iri};
use crate::{Error, Result};

/// The media types of the formats. The first of a format is its standard one.
pub(crate) const MEDIA_TYPES: [(&str, Format); 8] = [
    ("text/turtle", Format::Turtle),
    ("application/n-triples", Format::NTriples),
    ("application/rdf+xml", Format::RdfXml),
    ("application/n-quads", Format::NQuads),
    ("application/trig", Format::TriG),
    ("application/x-turtle", Format::Turtle),
    ("application/xml", Format::RdfXml),
    ("text/plain", Format::NTriples),
];

/// A format of RDF data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Turtle.
    Turtle,
    /// `TriG`, which is Turtle with named graphs.
    TriG,
    /// N-Triples.
    NTriples,
    /// N-Quads.
    NQuads,
    /// RDF/XML.
    RdfXml,
}

impl Format {
    /// Returns the format that has this name or file extension.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Some(match &*name.to_ascii_lowercase() {
            "turtle" | "ttl" => Self::Turtle,
            "trig" => Self::TriG,
            "ntriples" | "nt" => Self::NTriples,
            "nquads" | "nq" => Self::NQuads,
            "rdfxml" | "rdf" | "owl" => Self::RdfXml,
            _ => return None,
        })
    }

    /// Returns the format that has this media type.
    #[must_use]
    pub fn of_media_type(media_type: &str) -> Option<Self> {
        MEDIA_TYPES.iter().find(|it| it.0 == media_type).map(|it| it.1)
    }

    /// Returns whether the format can represent named graphs.
    #[must_use]
    pub fn has_graphs(self) -> bool {
        matches!(self, Self::TriG | Self::NQuads)
    }
}

/// Returns the offer that matches the first possible of the accepted media ranges.
pub(crate) fn negotiate<F: Copy>(
    accepted: &[String],
    offers: &[(&'static str, F)],
) -> Result<(&'static str, F)> {
    let found = accepted.iter().find_map(|range| {
        let start = if range == "*/*" { Some("") } else { range.strip_suffix('*') };
        offers.iter().find(|it| start.map_or(it.0 == range, |start| it.0.starts_with(start)))
    });
    found.copied().ok_or_else(|| Error::NotAcceptable(offers.iter().map(|it| it.0).collect()))
}

/// Writes a term, given its text and datatype, in the syntax of N-Triples.
pub(crate) fn write_term(out: &mut impl Write, text: &str, datatype: &str) -> Result<()> {
    if datatype.is_empty() {
        let (open, close) = if text.starts_with("_:") { ("", "") } else { ("<", ">") };
        return write_all(out, &[open, text, close]);
    }
    write_quoted(out, text)?;
    match datatype {
        STRING => Ok(()),
        _ if datatype.starts_with('@') => write_all(out, &[datatype]),
        _ => write_all(out, &["^^<", &datatype_iri(datatype), ">"]),
    }
}

/// Writes a string in double quotes, with escapes that JSON and N-Triples have in common.
pub(crate) fn write_quoted(out: &mut impl Write, mut text: &str) -> Result<()> {
    out.write_all(b"\"")?;
    while let Some(at) = text.bytes().position(|it| it < b' ' || it == b'"' || it == b'\\') {
        out.write_all(&text.as_bytes()[..at])?;
        match text.as_bytes()[at] {
            b'\n' => out.write_all(b"\\n")?,
            b'\r' => out.write_all(b"\\r")?,
            b'\t' => out.write_all(b"\\t")?,
            byte @ (b'"' | b'\\') => out.write_all(&[b'\\', byte])?,
            byte => write!(out, "\\u{byte:04X}")?,
        }
        text = &text[at + 1..];
    }
    write_all(out, &[text, "\""])
}

/// Writes the content of an XML element, or an attribute value that has no white space.
pub(crate) fn write_xml(out: &mut impl Write, mut text: &str) -> Result<()> {
    let is_special = |it| matches!(it, '\0'..='\u{8}' | '\u{b}'..='\u{1f}' | '<' | '>' | '&' | '"' | '\u{fffe}' | '\u{ffff}');
    while let Some((at, special)) = text.match_indices(is_special).next() {
        let escaped = match special {
            "<" => "&lt;",
            ">" => "&gt;",
            "&" => "&amp;",
            "\"" => "&quot;",
            // A parser would turn a literal carriage return into a line feed.
            "\r" => "&#13;",
            _ => {
                return Err(Error::Data(format!(
                    "XML cannot represent the character {special:?}: use another format"
                )));
            }
        };
        write_all(out, &[&text[..at], escaped])?;
        text = &text[at + 1..];
    }
    write_all(out, &[text])
}

/// Writes the attribute that gives the language or the datatype of a literal, unless it is a plain string.
pub(crate) fn write_xml_datatype(
    out: &mut impl Write,
    attribute: &str,
    datatype: &str,
) -> Result<()> {
    match datatype.strip_prefix('@') {
        Some(language) => write_all(out, &[" xml:lang=\"", language, "\""]),
        None if datatype == STRING => Ok(()),
        None => write_xml_attribute(out, attribute, &datatype_iri(datatype)),
    }
}

pub(crate) fn write_xml_attribute(out: &mut impl Write, name: &str, value: &str) -> Result<()> {
    write_all(out, &[" ", name, "=\""])?;
    write_xml(out, value)?;
    write_all(out, &["\""])
}

pub(crate) fn write_all(out: &mut impl Write, parts: &[&str]) -> Result<()> {
    Ok(parts.iter().try_for_each(|it| out.write_all(it.as_bytes()))?)
}
