//! The stored form of terms, which is also what SQL sees.
//!
//! | term | text | datatype |
//! |---|---|---|
//! | IRI | the IRI | empty |
//! | blank node | `_:` and its label | empty |
//! | literal | the lexical form | `@` and the language, `xsd:` and a name, or an IRI in angle brackets |

use oxrdf::{BlankNode, GraphName, Literal, NamedNode, Term};

/// The subject, predicate, object, datatype of the object, and graph. The default graph is empty.
pub type Quad = [String; 5];

/// The fields that the wanted quads have, in the order of a [`Quad`].
pub type Pattern<'a> = [Option<&'a str>; 5];

/// The position of the object in a [`Quad`].
pub const OBJECT: usize = 2;
/// The position of the object's datatype in a [`Quad`].
pub const DATATYPE: usize = 3;
/// The position of the graph in a [`Quad`].
pub const GRAPH: usize = 4;

const XSD: &str = "http://www.w3.org/2001/XMLSchema#";

/// Returns the text and the datatype of a term.
pub(crate) fn encode(term: Term) -> (String, String) {
    match term {
        Term::NamedNode(node) => (node.into_string(), String::new()),
        Term::BlankNode(node) => (node.to_string(), String::new()),
        Term::Literal(literal) => {
            let datatype = match (literal.language(), literal.datatype().as_str().strip_prefix(XSD))
            {
                (Some(language), _) => format!("@{language}"),
                (_, Some(name)) => format!("xsd:{name}"),
                _ => literal.datatype().to_string(),
            };
            (literal.destruct().0, datatype)
        }
    }
}

/// The inverse of [`encode`].
pub(crate) fn decode(text: &str, datatype: &str) -> Term {
    let typed = |iri| Literal::new_typed_literal(text, NamedNode::new_unchecked(iri)).into();
    if let Some(name) = datatype.strip_prefix("xsd:") {
        typed([XSD, name].concat())
    } else if let Some(language) = datatype.strip_prefix('@') {
        Literal::new_language_tagged_literal_unchecked(text, language).into()
    } else if !datatype.is_empty() {
        typed(datatype.trim_matches(['<', '>']).to_owned())
    } else if let Some(label) = text.strip_prefix("_:") {
        BlankNode::new_unchecked(label).into()
    } else {
        NamedNode::new_unchecked(text).into()
    }
}

pub(crate) fn encode_quad(quad: oxrdf::Quad) -> Quad {
    let graph = match quad.graph_name {
        GraphName::NamedNode(node) => node.into_string(),
        GraphName::BlankNode(node) => node.to_string(),
        GraphName::DefaultGraph => String::new(),
    };
    let (object, datatype) = encode(quad.object);
    [encode(quad.subject.into()).0, quad.predicate.into_string(), object, datatype, graph]
}
