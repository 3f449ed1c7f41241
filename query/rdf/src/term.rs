//! Terms in their stored form, which is also what SQL sees.
//!
//! | term | text | datatype |
//! |---|---|---|
//! | IRI | the IRI | empty |
//! | blank node | `_:` and its label | empty |
//! | literal | the lexical form | `@` and the language, `xsd:` and a name, or an IRI in angle brackets |

use std::borrow::Cow;
use std::rc::Rc;

use hashbrown::DefaultHashBuilder;
use indexmap::IndexSet;

use crate::budget::{Charge, Meter};
use crate::{Error, Result};

/// The subject, predicate, object, datatype of the object, and graph. The name of the default graph is empty.
pub type Quad<'a> = [&'a str; 5];

/// The fields that the wanted quads have, in the order of a [`Quad`].
pub type Pattern<'a> = [Option<&'a str>; 5];

/// The position of the object in a [`Quad`].
pub const OBJECT: usize = 2;
/// The position of the graph in a [`Quad`].
pub const GRAPH: usize = 4;

pub(crate) const XSD: &str = "http://www.w3.org/2001/XMLSchema#";
pub(crate) const RDF: &str = "http://www.w3.org/1999/02/22-rdf-syntax-ns#";
pub(crate) const RDF_TYPE: &str = "http://www.w3.org/1999/02/22-rdf-syntax-ns#type";
pub(crate) const STRING: &str = "xsd:string";

/// Bytes that a term takes in addition to its text: its reference counts, and its share of a collection's spare capacity.
const TERM_OVERHEAD_BYTES: usize = 40;

/// An IRI, a blank node or a literal. Clones share the text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Term {
    /// The text, followed by the datatype.
    content: Rc<str>,
    text_len: usize,
}

/// A set that keeps the order of insertion, and counts its memory.
pub(crate) struct OrderedSet<T> {
    pub(crate) items: IndexSet<T, DefaultHashBuilder>,
    charge: Charge,
}

pub(crate) type RowSet = OrderedSet<Box<[Option<Term>]>>;

impl Term {
    pub(crate) fn new(text: &str, datatype: &str) -> Self {
        let content =
            if datatype.is_empty() { text.into() } else { [text, datatype].concat().into() };
        Self { content, text_len: text.len() }
    }

    /// Returns an IRI or a blank node.
    pub(crate) fn resource(text: &str) -> Self {
        Self::new(text, "")
    }

    pub(crate) fn string(text: &str) -> Self {
        Self::new(text, STRING)
    }

    /// Returns a literal whose datatype is given as an IRI.
    pub(crate) fn typed(text: &str, iri: &str) -> Self {
        let datatype = iri.strip_prefix(XSD).map(|name| ["xsd:", name].concat());
        Self::new(text, &datatype.unwrap_or_else(|| ["<", iri, ">"].concat()))
    }

    pub(crate) fn tagged(text: &str, language: &str) -> Self {
        Self::new(text, &["@", &language.to_ascii_lowercase()].concat())
    }

    pub(crate) fn text(&self) -> &str {
        &self.content[..self.text_len]
    }

    pub(crate) fn datatype(&self) -> &str {
        &self.content[self.text_len..]
    }

    pub(crate) fn language(&self) -> Option<&str> {
        self.datatype().strip_prefix('@')
    }

    pub(crate) fn is_literal(&self) -> bool {
        self.text_len < self.content.len()
    }

    /// Returns whether the term is a string, with or without a language.
    pub(crate) fn is_text(&self) -> bool {
        self.datatype() == STRING || self.language().is_some()
    }

    pub(crate) fn is_blank(&self) -> bool {
        !self.is_literal() && self.content.starts_with("_:")
    }

    pub(crate) fn is_iri(&self) -> bool {
        !self.is_literal() && !self.is_blank()
    }

    /// Returns the memory that the term takes if it shares its text with no other.
    pub(crate) fn bytes(&self) -> usize {
        self.content.len() + TERM_OVERHEAD_BYTES
    }
}

impl<T: Eq + std::hash::Hash> OrderedSet<T> {
    pub(crate) fn new(meter: &Rc<Meter>) -> Self {
        Self { items: IndexSet::default(), charge: meter.charge() }
    }

    /// Adds an item that refers to `bytes` of memory. Returns its position, and whether it is new.
    pub(crate) fn insert(&mut self, item: T, bytes: usize) -> Result<(usize, bool)> {
        self.charge.meter.check()?;
        let (position, is_new) = self.items.insert_full(item);
        if is_new {
            self.charge.add(bytes + size_of::<(T, [u64; 3])>())?;
        }
        Ok((position, is_new))
    }
}

impl OrderedSet<Term> {
    pub(crate) fn add(&mut self, term: &Term) -> Result<bool> {
        Ok(self.insert(term.clone(), term.bytes())?.1)
    }
}

impl OrderedSet<[Term; 3]> {
    pub(crate) fn add(&mut self, triple: &[Term; 3]) -> Result<bool> {
        Ok(self.insert(triple.clone(), triple.iter().map(Term::bytes).sum())?.1)
    }
}

impl RowSet {
    pub(crate) fn add(&mut self, cells: &[Option<Term>]) -> Result<(usize, bool)> {
        if let Some(position) = self.items.get_index_of(cells) {
            return Ok((position, false));
        }
        let texts: usize = cells.iter().flatten().map(Term::bytes).sum();
        self.insert(cells.into(), texts + size_of_val(cells))
    }
}

/// Returns the IRI of a literal's datatype, given its stored form.
pub(crate) fn datatype_iri(datatype: &str) -> Cow<'_, str> {
    match datatype.strip_prefix("xsd:") {
        Some(name) => [XSD, name].concat().into(),
        None if datatype.starts_with('@') => [RDF, "langString"].concat().into(),
        None => datatype.trim_matches(['<', '>']).into(),
    }
}

pub(crate) fn quad_of<'a>([s, p, o]: &'a [Term; 3], graph: &'a str) -> Quad<'a> {
    [s.text(), p.text(), o.text(), o.datatype(), graph]
}

pub(crate) fn triple_of([s, p, o, datatype, _]: Quad<'_>) -> [Term; 3] {
    [Term::resource(s), Term::resource(p), Term::new(o, datatype)]
}

/// Returns whether RDF allows these terms as subject, predicate and object.
pub(crate) fn is_valid_triple([s, p, _]: &[Term; 3]) -> bool {
    !s.is_literal() && p.is_iri()
}

/// Checks that a text is an absolute IRI.
pub(crate) fn absolute_iri(text: &str) -> Result<oxiri::Iri<String>> {
    oxiri::Iri::parse(text.to_owned())
        .map_err(|error| Error::Syntax(format!("{text:?} is not an absolute IRI: {error}")))
}

/// Resolves an IRI against a base. An absolute IRI stays as it is.
pub(crate) fn resolve_iri(
    text: &str,
    base: Option<&oxiri::Iri<String>>,
) -> std::result::Result<Term, oxiri::IriParseError> {
    match (oxiri::Iri::parse(text), base) {
        (Ok(_), _) => Ok(Term::resource(text)),
        (_, Some(base)) => Ok(Term::resource(base.resolve(text)?.as_str())),
        (Err(error), None) => Err(error),
    }
}
