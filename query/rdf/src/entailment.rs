//! RDFS entailment, computed while a pattern is matched. Nothing is stored, so nothing can become stale.
//!
//! The rules are rdfs2, 3, 5, 7, 9 and 11 of RDF 1.1 Semantics. Each combines one triple with a statement of the schema. So every
//! entailed triple descends from one stored triple, and a match has two steps: scan the stored triples that could be such a source, and
//! derive their consequences. In addition, each class and property is its own subclass or subproperty (rdfs6 and 10).

use std::cell::RefCell;
use std::rc::Rc;

use hashbrown::HashMap;

use crate::budget::until;
use crate::dataset::{Dataset, TriplePattern};
use crate::term::{OrderedSet, RDF, RDF_TYPE, RowSet, Term, is_valid_triple, triple_of};
use crate::{Error, Result};

const RDFS: &str = "http://www.w3.org/2000/01/rdf-schema#";

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Relation {
    SubClass,
    SubProperty,
    Domain,
    Range,
}

/// The direction in which a statement of the schema is followed.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Towards {
    Object,
    Subject,
}

type Step = (Term, Relation, Towards);

/// The parts of each graph's schema that a request has read.
#[derive(Default)]
pub(crate) struct Schemas(RefCell<HashMap<Term, Rc<Schema>>>);

struct Schema {
    rdf_type: Term,
    /// The predicates that state each [`Relation`]: the one of RDFS, followed by its subproperties.
    predicates: [Vec<Term>; 4],
    related: RefCell<HashMap<Step, Rc<[Term]>>>,
}

struct Reasoner<'a> {
    dataset: &'a Dataset<'a>,
    graph: &'a Term,
    schema: &'a Schema,
}

/// The patterns of the stored triples from which the matches descend.
type Sources = RowSet;

impl Schemas {
    /// Visits each stored or entailed triple of a graph that matches a pattern once.
    pub(crate) fn entailed(
        &self,
        dataset: &Dataset<'_>,
        (pattern, graph): (TriplePattern<'_>, &Term),
        visit: &mut dyn FnMut(&[Term; 3]) -> Result<()>,
    ) -> Result<()> {
        let known = self.0.borrow().get(graph).cloned();
        let schema = known.map_or_else(|| Schema::read(dataset, graph).map(Rc::new), Ok)?;
        self.0.borrow_mut().insert(graph.clone(), Rc::clone(&schema));
        Reasoner { dataset, graph, schema: &schema }.entailed(pattern, visit)
    }
}

impl Schema {
    fn read(dataset: &Dataset<'_>, graph: &Term) -> Result<Self> {
        dataset.meter.allocate(size_of::<Self>() + 1024)?;
        let names = ["subClassOf", "subPropertyOf", "domain", "range"];
        let predicates = names.map(|name| vec![Term::resource(&[RDFS, name].concat())]);
        let rdf_type = Term::resource(RDF_TYPE);
        let mut schema = Self { rdf_type, predicates, related: RefCell::default() };
        // A subproperty of `subPropertyOf` can state further subproperties.
        loop {
            let reasoner = Reasoner { dataset, graph, schema: &schema };
            let [a, b, c, d] =
                schema.predicates.each_ref().map(|it| reasoner.subproperties(&it[0]));
            let (predicates, types) = ([a?, b?, c?, d?], reasoner.subproperties(&schema.rdf_type)?);
            let all = predicates.iter().chain([&types]);
            if let Some(it) = all.flat_map(|it| &it[1..]).find(|it| schema.is_derived(it)) {
                let feature =
                    format!("entailment with <{}> as a subproperty in RDFS itself", it.text());
                return Err(Error::Unsupported(feature));
            }
            let [before, after] = [&schema.predicates, &predicates].map(|it| it[1].len());
            (schema.predicates, schema.related) = (predicates, RefCell::default());
            if before == after {
                return Ok(schema);
            }
        }
    }

    /// Returns the transitive relation that a predicate names.
    fn hierarchy(&self, predicate: &Term) -> Option<Relation> {
        let mut all = [Relation::SubClass, Relation::SubProperty].into_iter();
        all.find(|it| self.predicates[*it as usize][0] == *predicate)
    }

    /// Returns whether rules other than that of subproperties derive triples with this predicate.
    fn is_derived(&self, predicate: &Term) -> bool {
        *predicate == self.rdf_type || self.hierarchy(predicate).is_some()
    }
}

impl Reasoner<'_> {
    fn entailed(
        &self,
        pattern: TriplePattern<'_>,
        visit: &mut dyn FnMut(&[Term; 3]) -> Result<()>,
    ) -> Result<()> {
        let predicates = pattern[1].map(|it| self.subproperties(it)).transpose()?;
        let is_derived =
            predicates.as_ref().is_none_or(|all| all.iter().any(|it| self.schema.is_derived(it)));
        if !is_derived && predicates.as_ref().is_some_and(|it| it.len() == 1) {
            return self.scan(pattern, visit);
        }
        let mut seen = OrderedSet::<[Term; 3]>::new(self.dataset.meter);
        if is_derived {
            self.reflexive(pattern, &mut |it| if seen.add(it)? { visit(it) } else { Ok(()) })?;
        }
        let mut derive = |source: &[Term; 3]| {
            for triple in &self.consequences(source)?.items {
                let matches = pattern.iter().zip(triple).all(|(x, it)| x.is_none_or(|x| x == it));
                if matches && is_valid_triple(triple) && seen.add(triple)? {
                    visit(triple)?;
                }
            }
            Ok(())
        };
        let mut sources = Sources::new(self.dataset.meter);
        if let Some(subject) = pattern[0].filter(|_| is_derived) {
            sources.add(&[Some(subject.clone()), None, None])?;
            // The consequences for an object do not depend on the subject, so one triple for each predicate suffices.
            let mut incoming = OrderedSet::<Term>::new(self.dataset.meter);
            self.scan([None, None, Some(subject)], &mut |it| {
                if incoming.add(&it[1])? { derive(it) } else { Ok(()) }
            })?;
            if self.has_range(&self.schema.rdf_type)? {
                self.add_sources(&self.schema.rdf_type, Some(subject), &mut sources)?;
            }
        } else if let Some(predicates) = &predicates {
            for predicate in predicates {
                sources.add(&[
                    pattern[0].cloned(),
                    Some(predicate.clone()),
                    pattern[2].cloned(),
                ])?;
                self.add_sources(predicate, pattern[2], &mut sources)?;
            }
        } else {
            sources.add(&[None, None, pattern[2].cloned()])?;
            let [classes, properties, ..] = &self.schema.predicates;
            for predicate in [&self.schema.rdf_type, &classes[0], &properties[0]] {
                self.add_sources(predicate, pattern[2], &mut sources)?;
            }
        }
        if sources.items.contains(&[None, None, None][..]) {
            return self.scan([None; 3], &mut derive);
        }
        let mut patterns = sources.items.iter().map(|it| [0, 1, 2].map(|at| it[at].as_ref()));
        patterns.try_for_each(|source| self.scan(source, &mut derive))
    }

    /// Visits the matching triples that relate a class or a property to itself. Its use in a stored triple shows that a term is one.
    fn reflexive(
        &self,
        [s, p, o]: TriplePattern<'_>,
        visit: &mut dyn FnMut(&[Term; 3]) -> Result<()>,
    ) -> Result<()> {
        let [classes, properties, domains, ranges] = &self.schema.predicates;
        let (term, types) = (s.or(o), self.subproperties(&self.schema.rdf_type)?);
        let kinds = [[RDFS, "Class"], [RDF, "Property"]].map(|it| Term::resource(&it.concat()));
        // The position at which a domain or range has a class or a property.
        for (hierarchy, kind, position) in [(classes, &kinds[0], 2), (properties, &kinds[1], 0)] {
            if p.is_some_and(|it| *it != hierarchy[0]) || s.zip(o).is_some_and(|(s, o)| s != o) {
                continue;
            }
            let mut uses: Vec<_> =
                types.iter().map(|it| ([None, Some(it), Some(kind)], 0)).collect();
            uses.extend(
                hierarchy.iter().flat_map(|it| [0, 2].map(|at| ([None, Some(it), None], at))),
            );
            uses.extend(domains.iter().chain(ranges).map(|it| ([None, Some(it), None], position)));
            if hierarchy == classes {
                uses.extend(types.iter().map(|it| ([None, Some(it), None], 2)));
            } else {
                uses.push(([None; 3], 1));
            }
            for (mut pattern, at) in uses {
                pattern[at] = term;
                until(|stop| {
                    self.scan(pattern, &mut |it| {
                        if !it[at].is_literal() {
                            visit(&[it[at].clone(), hierarchy[0].clone(), it[at].clone()])?;
                        }
                        if term.is_some() { stop() } else { Ok(()) }
                    })
                })?;
            }
        }
        Ok(())
    }

    /// Adds the sources of the triples with this predicate and object that rules other than that of subproperties derive.
    fn add_sources(
        &self,
        predicate: &Term,
        object: Option<&Term>,
        sources: &mut Sources,
    ) -> Result<()> {
        let mut add = |pattern: TriplePattern<'_>| {
            sources.add(&pattern.map(Option::<&Term>::cloned)).map(drop)
        };
        match (self.schema.hierarchy(predicate), object) {
            (Some(relation), Some(object)) => {
                let members = self.closure(object, relation, Towards::Subject)?;
                for predicate in &self.schema.predicates[relation as usize] {
                    members.iter().try_for_each(|it| add([None, Some(predicate), Some(it)]))?;
                }
            }
            _ if *predicate != self.schema.rdf_type => {}
            (_, None) => add([None; 3])?,
            (_, Some(class)) => {
                let types = self.subproperties(predicate)?;
                for class in &self.closure(class, Relation::SubClass, Towards::Subject)? {
                    types.iter().try_for_each(|it| add([None, Some(it), Some(class)]))?;
                    let domains = self.related(class, Relation::Domain, Towards::Subject)?;
                    let ranges = self.related(class, Relation::Range, Towards::Subject)?;
                    for property in domains.iter().chain(&*ranges) {
                        // A domain or range of `rdf:type` applies to derived types, which can have any source.
                        for it in &self.subproperties(property)? {
                            add([None, Some(it).filter(|it| *it != predicate), None])?;
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns a triple and all that follow from it.
    fn consequences(&self, source: &[Term; 3]) -> Result<OrderedSet<[Term; 3]>> {
        let (mut all, mut next) = (OrderedSet::<[Term; 3]>::new(self.dataset.meter), 0);
        all.add(source)?;
        let rdf_type = &self.schema.rdf_type;
        while let Some([s, p, o]) = &all.items.get_index(next).cloned() {
            next += 1;
            let mut add = |triple: [&Term; 3]| all.add(&triple.map(Term::clone)).map(drop);
            let above = |term, relation| self.related(term, relation, Towards::Object);
            above(p, Relation::SubProperty)?.iter().try_for_each(|it| add([s, it, o]))?;
            above(p, Relation::Domain)?.iter().try_for_each(|it| add([s, rdf_type, it]))?;
            let hierarchy = self.schema.hierarchy(p);
            if let Some(relation) = hierarchy.or((p == rdf_type).then_some(Relation::SubClass)) {
                above(o, relation)?.iter().try_for_each(|it| add([s, p, it]))?;
            }
            if !o.is_literal() {
                above(p, Relation::Range)?.iter().try_for_each(|it| add([o, rdf_type, it]))?;
            }
        }
        Ok(all)
    }

    fn has_range(&self, property: &Term) -> Result<bool> {
        let all = self.closure(property, Relation::SubProperty, Towards::Object)?;
        all.iter().try_fold(false, |found, it| {
            Ok(found || !self.related(it, Relation::Range, Towards::Object)?.is_empty())
        })
    }

    fn subproperties(&self, property: &Term) -> Result<Vec<Term>> {
        self.closure(property, Relation::SubProperty, Towards::Subject)
    }

    /// Returns a term, followed by the others that any number of statements lead to.
    fn closure(&self, start: &Term, relation: Relation, towards: Towards) -> Result<Vec<Term>> {
        let (mut all, mut next) = (OrderedSet::<Term>::new(self.dataset.meter), 0);
        all.add(start)?;
        while let Some(term) = all.items.get_index(next) {
            next += 1;
            self.related(term, relation, towards)?
                .iter()
                .try_for_each(|it| all.add(it).map(drop))?;
        }
        Ok(all.items.into_iter().collect())
    }

    /// Returns the terms that one statement leads to.
    fn related(&self, term: &Term, relation: Relation, towards: Towards) -> Result<Rc<[Term]>> {
        let key = (term.clone(), relation, towards);
        if let Some(known) = self.schema.related.borrow().get(&key) {
            return Ok(Rc::clone(known));
        }
        let (from, to) = if towards == Towards::Object { (0, 2) } else { (2, 0) };
        let (mut found, meter) = (Vec::new(), self.dataset.meter);
        meter.allocate(term.bytes() + size_of_val(&key))?;
        for predicate in &self.schema.predicates[relation as usize] {
            let mut pattern = [None, Some(predicate), None];
            pattern[from] = Some(term);
            self.scan(pattern, &mut |it| {
                meter.allocate(it[to].bytes()).map(|()| found.push(it[to].clone()))
            })?;
        }
        Ok(Rc::clone(self.schema.related.borrow_mut().entry(key).or_insert(found.into())))
    }

    fn scan(
        &self,
        pattern: TriplePattern<'_>,
        visit: &mut dyn FnMut(&[Term; 3]) -> Result<()>,
    ) -> Result<()> {
        self.dataset.stored(pattern, Some(self.graph), &mut |quad| visit(&triple_of(quad)))
    }
}
