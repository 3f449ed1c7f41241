//! Writes RDF data. The writers keep only the previous subject and graph, so a dump needs no memory.

use std::io::Write;

use crate::budget::Meter;
use crate::dataset::{has_graph, scan};
use crate::format::{
    MEDIA_TYPES, negotiate, write_all, write_term, write_xml, write_xml_attribute,
    write_xml_datatype,
};
use crate::syntax::lexer::{is_name_part, is_name_start};
use crate::term::{GRAPH, RDF, RDF_TYPE};
use crate::{Environment, Error, Format, Quad, Result, Store};

/// The names in the RDF namespace that RDF/XML does not read as the predicates of that name.
const XML_SYNTAX_NAMES: &str = "RDF Description ID about parseType resource nodeID datatype li aboutEach aboutEachPrefix bagID";

pub(crate) struct QuadSerializer<W> {
    out: W,
    format: Format,
    /// The subject and the graph of the statement or element that is still open.
    open: Option<[String; 2]>,
}

/// Returns the media type and the format of a dump of one graph, or of the whole store. `accepted` has media ranges, best first.
///
/// # Errors
/// Fails if no format suits.
pub fn negotiate_dump(accepted: &[String], graph: Option<&str>) -> Result<(&'static str, Format)> {
    let offers = MEDIA_TYPES.into_iter().filter(|it| graph.is_some() || it.1.has_graphs());
    negotiate(accepted, &offers.collect::<Vec<_>>())
}

/// Writes the stored triples of one graph without its name, or all quads. The name of the default graph is empty.
///
/// # Errors
/// Fails if the graph does not exist, if the format cannot represent the data, or if the store or `out` fails.
pub fn dump(
    store: &dyn Store,
    graph: Option<&str>,
    format: Format,
    environment: Environment,
    out: impl Write,
) -> Result<()> {
    let meter = Meter::new(environment);
    if let Some(name) = graph
        && !has_graph(store, &meter, name)?
    {
        return Err(Error::MissingGraph(name.to_owned()));
    }
    let mut serializer = QuadSerializer::new(out, format)?;
    scan(store, &meter, [None, None, None, None, graph], &mut |mut quad| {
        if graph.is_some() {
            quad[GRAPH] = "";
        }
        serializer.write(quad)
    })?;
    serializer.finish()
}

impl<W: Write> QuadSerializer<W> {
    pub(crate) fn new(mut out: W, format: Format) -> Result<Self> {
        if format == Format::RdfXml {
            writeln!(
                out,
                "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<rdf:RDF xmlns:rdf=\"{RDF}\">"
            )?;
        }
        Ok(Self { out, format, open: None })
    }

    pub(crate) fn write(&mut self, quad: Quad<'_>) -> Result<()> {
        let [subject, predicate, object, datatype, graph] = quad;
        if !graph.is_empty() && !self.format.has_graphs() {
            let text =
                "the store has named graphs: choose one graph, or the format TriG or N-Quads";
            return Err(Error::Data(text.into()));
        }
        if let Format::NTriples | Format::NQuads = self.format {
            let terms = [(subject, ""), (predicate, ""), (object, datatype), (graph, "")];
            for (text, datatype) in &terms[..if graph.is_empty() { 3 } else { 4 }] {
                write_term(&mut self.out, text, datatype)?;
                write_all(&mut self.out, &[" "])?;
            }
            return write_all(&mut self.out, &[".\n"]);
        }
        let is_continued = self.open.as_ref().is_some_and(|it| *it == [subject, graph]);
        if !is_continued {
            self.close()?;
            self.open(subject, graph)?;
        }
        if self.format == Format::RdfXml {
            return self.write_property_element(quad);
        }
        let out = &mut self.out;
        write_all(out, &[if is_continued { " ;\n    " } else { " " }])?;
        if predicate == RDF_TYPE {
            write_all(out, &["a"])
        } else {
            write_term(out, predicate, "")
        }?;
        write_all(out, &[" "])?;
        write_term(out, object, datatype)
    }

    pub(crate) fn finish(mut self) -> Result<()> {
        self.close()?;
        write_all(&mut self.out, &[if self.format == Format::RdfXml { "</rdf:RDF>\n" } else { "" }])
    }

    fn open(&mut self, subject: &str, graph: &str) -> Result<()> {
        self.open = Some([subject, graph].map(str::to_owned));
        let out = &mut self.out;
        if self.format == Format::RdfXml {
            write_all(out, &["  <rdf:Description"])?;
            write_node_attribute(out, "rdf:about", subject)?;
            return write_all(out, &[">\n"]);
        }
        if !graph.is_empty() {
            write_term(out, graph, "")?;
            write_all(out, &[" { "])?;
        }
        write_term(out, subject, "")
    }

    fn close(&mut self) -> Result<()> {
        let end = match self.open.take() {
            None => "",
            Some(_) if self.format == Format::RdfXml => "  </rdf:Description>\n",
            Some([_, graph]) if graph.is_empty() => " .\n",
            Some(_) => " }\n",
        };
        write_all(&mut self.out, &[end])
    }

    fn write_property_element(
        &mut self,
        [_, predicate, object, datatype, _]: Quad<'_>,
    ) -> Result<()> {
        let start = predicate.trim_end_matches(|it| is_name_part(it) || it == '.').len();
        let name = predicate[start..].trim_start_matches(|it| !is_name_start(it));
        let (namespace, out) = (&predicate[..predicate.len() - name.len()], &mut self.out);
        let is_reserved = namespace == RDF && XML_SYNTAX_NAMES.split(' ').any(|it| it == name);
        if name.is_empty() || is_reserved || namespace == "http://www.w3.org/2000/xmlns/" {
            let text =
                format!("RDF/XML cannot represent the predicate <{predicate}>: use another format");
            return Err(Error::Data(text));
        }
        write_all(out, &["    <p:", name])?;
        write_xml_attribute(out, "xmlns:p", namespace)?;
        if datatype.is_empty() {
            write_node_attribute(out, "rdf:resource", object)?;
            return write_all(out, &["/>\n"]);
        }
        write_xml_datatype(out, "rdf:datatype", datatype)?;
        write_all(out, &[">"])?;
        write_xml(out, object)?;
        write_all(out, &["</p:", name, ">\n"])
    }
}

/// Writes the attribute for a blank node, or the given one for an IRI.
fn write_node_attribute(out: &mut impl Write, attribute: &str, node: &str) -> Result<()> {
    let (name, value) = node.strip_prefix("_:").map_or((attribute, node), |it| ("rdf:nodeID", it));
    write_xml_attribute(out, name, value)
}
