//! Reads RDF data.

mod xml;

use std::io::{BufRead as _, BufReader, Read};

use oxrdf::{GraphName, Triple};
use oxrdfxml::{RdfXmlParseError, RdfXmlParser};
use oxttl::{NQuadsParser, NTriplesParser, TriGParser, TurtleParseError, TurtleParser};

use crate::budget::Meter;
use crate::dataset::QuadVisitor;
use crate::term::{Term, absolute_iri, quad_of};
use crate::{Environment, Error, Format, Quad, Result};

/// The description of some RDF data.
#[derive(Clone, Debug)]
pub struct LoadOptions {
    /// The format.
    pub format: Format,
    /// The graph of the triples that name none. `None` and the empty name stand for the default graph.
    pub graph: Option<String>,
    /// The IRI against which relative ones are resolved.
    pub base: Option<String>,
}

/// Passes the quads of some data to `add`. Its blank nodes are distinct from those of any store.
///
/// # Errors
/// Fails if the data is invalid. The caller must then discard the quads.
pub fn load(
    input: impl Read,
    options: &LoadOptions,
    add: &mut dyn FnMut(Quad<'_>) -> Result<()>,
    environment: Environment,
) -> Result<()> {
    load_with(input, options, add, &Meter::new(environment))
}

pub(crate) fn load_with(
    input: impl Read,
    options: &LoadOptions,
    add: QuadVisitor<'_>,
    meter: &Meter,
) -> Result<()> {
    let default = options.graph.as_deref().unwrap_or_default();
    let mut iris =
        [options.base.as_deref(), Some(default).filter(|it| !it.is_empty())].into_iter().flatten();
    iris.try_for_each(|it| absolute_iri(it).map(drop))?;
    let serial = meter.next_serial();
    let encode = |term: oxrdf::Term| match term {
        oxrdf::Term::NamedNode(it) => Term::resource(it.as_str()),
        oxrdf::Term::BlankNode(it) => meter.blank_node(serial, it.as_str()),
        oxrdf::Term::Literal(it) => match it.language() {
            Some(language) => Term::tagged(it.value(), language),
            None => Term::typed(it.value(), it.datatype().as_str()),
        },
    };
    parse(plain_utf8(input)?, options, &mut |quad| {
        let graph = match quad.graph_name {
            GraphName::NamedNode(it) => Some(encode(it.into())),
            GraphName::BlankNode(it) => Some(encode(it.into())),
            GraphName::DefaultGraph => None,
        };
        let triple = [quad.subject.into(), quad.predicate.into(), quad.object].map(encode);
        add(quad_of(&triple, graph.as_ref().map_or(default, Term::text)))?;
        meter.check()
    })
}

/// Skips a byte order mark, and explains the most common inputs that are not UTF-8.
fn plain_utf8<R: Read>(input: R) -> Result<BufReader<R>> {
    let mut input = BufReader::new(input);
    match input.fill_buf()? {
        [0xEF, 0xBB, 0xBF, ..] => input.consume(3),
        [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] => {
            return Err(Error::Data("the data is UTF-16: save it as UTF-8".into()));
        }
        [0x1F, 0x8B, ..] => {
            return Err(Error::Data("the data is compressed with gzip: decompress it".into()));
        }
        [0x28, 0xB5, 0x2F, 0xFD, ..] => {
            return Err(Error::Data("the data is compressed with zstd: decompress it".into()));
        }
        _ => {}
    }
    Ok(input)
}

fn parse(
    input: BufReader<impl Read>,
    options: &LoadOptions,
    add: &mut dyn FnMut(oxrdf::Quad) -> Result<()>,
) -> Result<()> {
    macro_rules! with_base {
        ($parser:ty) => {
            match &options.base {
                Some(base) => {
                    <$parser>::new().with_base_iri(base).expect("the caller has checked it")
                }
                None => <$parser>::new(),
            }
        };
    }
    let in_default = |triple: Triple| triple.in_graph(GraphName::DefaultGraph);
    let mut quads: Box<dyn Iterator<Item = _>> = match options.format {
        Format::Turtle => {
            Box::new(with_base!(TurtleParser).for_reader(input).map(|it| it.map(in_default)))
        }
        Format::TriG => Box::new(with_base!(TriGParser).for_reader(input)),
        Format::NTriples => {
            Box::new(NTriplesParser::new().for_reader(input).map(|it| it.map(in_default)))
        }
        Format::NQuads => Box::new(NQuadsParser::new().for_reader(input)),
        Format::RdfXml => {
            let base = options.base.clone().map(oxiri::Iri::parse_unchecked);
            let mut input = xml::Normalizer::new(input, base);
            let error =
                with_base!(RdfXmlParser).for_reader(&mut input).find_map(|triple| match triple {
                    Ok(triple) => add(in_default(xml::restore_language(triple))).err().map(Ok),
                    Err(RdfXmlParseError::Io(error)) => Some(Ok(error.into())),
                    Err(RdfXmlParseError::Syntax(error)) => Some(Err(error)),
                });
            return error
                .map_or(Ok(()), |it| Err(it.unwrap_or_else(|reason| input.invalid(reason))));
        }
    };
    quads.try_for_each(|quad| match quad {
        Ok(quad) => add(quad),
        Err(TurtleParseError::Io(error)) => Err(error.into()),
        Err(TurtleParseError::Syntax(error)) => {
            let start = error.location().start;
            Err(invalid(start.line + 1, start.column + 1, error.message()))
        }
    })
}

fn invalid(line: u64, column: u64, reason: impl std::fmt::Display) -> Error {
    Error::Data(format!("invalid RDF at line {line}, column {column}: {reason}"))
}
