//! Presents a [`Store`] to the evaluator.

use std::hash::{Hash, Hasher};
use std::rc::Rc;

use spareval::{InternalQuad, QueryableDataset};

use crate::budget::{Charge, Meter};
use crate::limits::{TERM_BYTES, TERM_USE_BYTES};
use crate::term::{self, GRAPH};
use crate::{Error, Result, Store};

#[derive(Clone)]
pub(crate) struct Dataset {
    pub(crate) store: Rc<dyn Store>,
    pub(crate) meter: Rc<Meter>,
}

/// A term in its stored form.
#[derive(Clone)]
pub(crate) struct Term {
    content: Rc<Content>,
    _charge: Charge,
}

struct Content {
    text: String,
    datatype: String,
    _charge: Charge,
}

impl Term {
    fn parts(&self) -> (&str, &str) {
        (&self.content.text, &self.content.datatype)
    }
}

impl PartialEq for Term {
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for Term {}

impl Hash for Term {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.parts().hash(state);
    }
}

impl Dataset {
    fn term(&self, text: String, datatype: String) -> Term {
        let charge = self.meter.charge(TERM_BYTES + text.len() + datatype.len());
        let content = Rc::new(Content { text, datatype, _charge: charge });
        Term { content, _charge: self.meter.charge(TERM_USE_BYTES) }
    }
}

impl QueryableDataset<'static> for Dataset {
    type InternalTerm = Term;
    type Error = Error;

    fn internal_quads_for_pattern(
        &self,
        subject: Option<&Term>,
        predicate: Option<&Term>,
        object: Option<&Term>,
        graph: Option<Option<&Term>>,
    ) -> impl Iterator<Item = Result<InternalQuad<Term>>> + use<> {
        let [s, p, o, g] =
            [subject, predicate, object, graph.flatten()].map(|it| it.map(Term::parts));
        let has_literal = [s, p, g].iter().flatten().any(|(_, datatype)| !datatype.is_empty());
        let graph_text = graph.map(|_| g.map_or("", |it| it.0));
        let pattern =
            [s.map(|it| it.0), p.map(|it| it.0), o.map(|it| it.0), o.map(|it| it.1), graph_text];
        let quads = (!has_literal).then(|| self.store.quads(pattern)).into_iter().flatten();
        // An unbound graph stands for the named graphs.
        let (this, is_any_named) = (self.clone(), graph.is_none());
        let [subject, predicate, object] =
            [subject, predicate, object].map(Option::<&Term>::cloned);
        quads
            .filter(move |quad| {
                !(is_any_named && quad.as_ref().is_ok_and(|it| it[GRAPH].is_empty()))
            })
            .map(move |quad| {
                let [s, p, o, datatype, g] = quad?;
                let resource = |text| this.term(text, String::new());
                Ok(InternalQuad {
                    subject: subject.clone().unwrap_or_else(|| resource(s)),
                    predicate: predicate.clone().unwrap_or_else(|| resource(p)),
                    object: object.clone().unwrap_or_else(|| this.term(o, datatype)),
                    graph_name: (!g.is_empty()).then(|| resource(g)),
                })
            })
    }

    fn internalize_term(&self, term: oxrdf::Term) -> Result<Term> {
        let (text, datatype) = term::encode(term);
        Ok(self.term(text, datatype))
    }

    fn externalize_term(&self, term: Term) -> Result<oxrdf::Term> {
        Ok(term::decode(&term.content.text, &term.content.datatype))
    }
}
