//! Reads RDF data.

use std::io::{self, BufRead as _, BufReader, Read};

use oxrdfio::{RdfFormat, RdfParseError, RdfParser};

use crate::limits::ENTITY_BYTES_MAX;
use crate::syntax::iri;
use crate::term::encode_quad;
use crate::{Error, MutableStore, Result};

/// The formats, each with its name and the extensions of its files.
const FORMATS: [(RdfFormat, &[&str]); 5] = [
    (RdfFormat::Turtle, &["turtle", "ttl"]),
    (RdfFormat::TriG, &["trig"]),
    (RdfFormat::NTriples, &["ntriples", "nt"]),
    (RdfFormat::NQuads, &["nquads", "nq"]),
    (RdfFormat::RdfXml, &["rdfxml", "rdf", "owl"]),
];

/// The description of some RDF data.
#[derive(Clone, Debug, Default)]
pub struct LoadOptions {
    /// A name for which [`is_format`] holds.
    pub format: String,
    /// The graph of the triples that name none.
    pub graph: Option<String>,
    /// The IRI against which relative ones are resolved.
    pub base: Option<String>,
}

/// Bounds the expansion of XML entities, which the parser does not.
#[derive(Default)]
struct EntityCheck {
    /// The number of bytes of [`Self::START`] that have matched.
    matched: usize,
    /// The quotes in the current declaration, and an upper bound of its expanded size.
    current: (usize, usize),
    largest: usize,
}

/// An input whose entities are checked, if it can have any.
struct Checked<R>(R, Option<EntityCheck>);

impl EntityCheck {
    const START: &[u8] = b"<!ENTITY";

    /// Returns whether the entities are still within the limit after a further byte.
    fn push(&mut self, byte: u8) -> bool {
        let (quotes, size) = &mut self.current;
        match Self::START.get(self.matched) {
            _ if byte == b'<' => (self.matched, self.current) = (1, (0, 0)),
            Some(expected) => self.matched = if byte == *expected { self.matched + 1 } else { 0 },
            None if byte == b'>' && *quotes >= 2 => self.largest = self.largest.max(*size),
            None if byte == b'"' => *quotes += 1,
            None => *size += if byte == b'&' { self.largest } else { 1 },
        }
        self.current.1 <= ENTITY_BYTES_MAX
    }
}

impl<R: Read> Read for Checked<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(out)?;
        if self.1.as_mut().is_some_and(|check| !out[..count].iter().all(|it| check.push(*it))) {
            return Err(io::Error::other(Error::Limit(format!(
                "an XML entity can have {ENTITY_BYTES_MAX} bytes"
            ))));
        }
        Ok(count)
    }
}

fn format(name: &str) -> Option<RdfFormat> {
    FORMATS
        .iter()
        .find(|(_, names)| names.iter().any(|it| it.eq_ignore_ascii_case(name)))
        .map(|it| it.0)
}

/// Returns whether a word is the name or a file extension of an RDF format.
#[must_use]
pub fn is_format(name: &str) -> bool {
    format(name).is_some()
}

/// Adds data to a store, and returns the number of new quads. Its blank nodes are distinct from those of the store.
///
/// # Errors
/// Fails if the data is invalid. The caller must then discard the changes.
pub fn load(input: impl Read, options: &LoadOptions, store: &mut impl MutableStore) -> Result<u64> {
    let unknown =
        || Error::Syntax("RDF data needs FORMAT turtle, trig, ntriples, nquads or rdfxml".into());
    let format = format(&options.format).ok_or_else(unknown)?;
    let mut parser = RdfParser::from_format(format).rename_blank_nodes();
    if let Some(graph) = &options.graph {
        parser = parser.with_default_graph(iri(graph)?);
    }
    if let Some(base) = &options.base {
        parser = parser
            .with_base_iri(iri(base)?.as_str())
            .map_err(|it| Error::Syntax(it.to_string()))?;
    }
    let (mut input, mut count) = (BufReader::new(input), 0);
    match input.fill_buf()? {
        [0xEF, 0xBB, 0xBF, ..] => input.consume(3),
        [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] => {
            return Err(Error::Data("the data is UTF-16: save it as UTF-8".into()));
        }
        [0x1F, 0x8B, ..] => {
            return Err(Error::Data("the data is compressed with gzip: decompress it".into()));
        }
        _ => {}
    }
    let entities = (format == RdfFormat::RdfXml).then(EntityCheck::default);
    for quad in parser.for_reader(Checked(input, entities)) {
        let quad = quad.map_err(|error| match error {
            RdfParseError::Io(error) => error.downcast().unwrap_or_else(Error::from),
            RdfParseError::Syntax(error) => {
                Error::Data(format!("invalid {}: {error}", format.name()))
            }
        })?;
        count += u64::from(store.set(&encode_quad(quad), true)?);
    }
    Ok(count)
}
