//! The graphs that a request reads: those of a [`Store`], as `FROM` and `FROM NAMED` select them.

use std::cell::OnceCell;
use std::rc::Rc;

use crate::algebra::GraphSelection;
use crate::budget::{Meter, until};
use crate::entailment::Schemas;
use crate::term::{GRAPH, OrderedSet, Term, quad_of};
use crate::{Pattern, Quad, Result, Store};

/// The subject, predicate and object that the wanted triples have.
pub(crate) type TriplePattern<'a> = [Option<&'a Term>; 3];

pub(crate) type QuadVisitor<'a> = &'a mut dyn FnMut(Quad<'_>) -> Result<()>;

pub(crate) struct Dataset<'a> {
    pub(crate) store: &'a dyn Store,
    pub(crate) meter: &'a Rc<Meter>,
    selection: &'a GraphSelection,
    named_graphs: OnceCell<OrderedSet<Term>>,
    /// The first name that has been looked up, and whether that graph exists.
    first_name: OnceCell<(Term, bool)>,
    schemas: Option<Schemas>,
}

impl<'a> Dataset<'a> {
    pub(crate) fn new(
        store: &'a dyn Store,
        selection: &'a GraphSelection,
        meter: &'a Rc<Meter>,
    ) -> Self {
        let schemas = store.has_rdfs_entailment().then(Schemas::default);
        Self {
            store,
            meter,
            selection,
            named_graphs: OnceCell::new(),
            first_name: OnceCell::new(),
            schemas,
        }
    }

    /// Visits the matching triples of a graph, or of all named graphs. Each is visited once for each graph.
    pub(crate) fn triples(
        &self,
        triple: TriplePattern<'_>,
        graph: Option<&Term>,
        visit: QuadVisitor<'_>,
    ) -> Result<()> {
        let Some(schemas) = &self.schemas else { return self.stored(triple, graph, visit) };
        let Some(graph) = graph else {
            let mut graphs = self.named_graphs()?.items.iter();
            return graphs.try_for_each(|graph| self.triples(triple, Some(graph), visit));
        };
        schemas.entailed(self, (triple, graph), &mut |it| visit(quad_of(it, graph.text())))
    }

    /// Visits triples like [`Self::triples`], without entailment.
    pub(crate) fn stored(
        &self,
        triple: TriplePattern<'_>,
        graph: Option<&Term>,
        visit: QuadVisitor<'_>,
    ) -> Result<()> {
        if [triple[0], triple[1], graph].into_iter().flatten().any(Term::is_literal) {
            return Ok(());
        }
        let (mut pattern, defaults) = (pattern_of(triple), &self.selection.default);
        if !graph.is_some_and(|it| it.text().is_empty()) {
            pattern[GRAPH] = graph.map(Term::text);
            return scan(self.store, self.meter, pattern, &mut |quad| {
                if self.is_selected(quad[GRAPH]) { visit(quad) } else { Ok(()) }
            });
        }
        if defaults.len() == 1 {
            pattern[GRAPH] = defaults.first().map(String::as_str);
            return scan(self.store, self.meter, pattern, visit);
        }
        // The default graph is a set, so a triple counts only in the first of the merged graphs that has it.
        scan(self.store, self.meter, pattern, &mut |quad| {
            let mut same = quad.map(Some);
            same[GRAPH] = None;
            let is_skipped = !defaults.contains(quad[GRAPH])
                || until(|stop| {
                    scan(self.store, self.meter, same, &mut |other| {
                        let is_earlier =
                            other[GRAPH] < quad[GRAPH] && defaults.contains(other[GRAPH]);
                        if is_earlier { stop() } else { Ok(()) }
                    })
                })?;
            if is_skipped { Ok(()) } else { visit(quad) }
        })
    }

    /// Returns whether the lookups within a pattern need no hash table.
    pub(crate) fn is_in_memory(&self, triple: TriplePattern<'_>) -> bool {
        self.schemas.is_none() && self.store.is_in_memory(pattern_of(triple))
    }

    fn is_selected(&self, named_graph: &str) -> bool {
        let named = self.selection.named.as_ref();
        !named_graph.is_empty() && named.is_none_or(|it| it.contains(named_graph))
    }

    /// Returns whether a named graph exists. Most queries check one name, and its search ends at the first triple.
    pub(crate) fn has_named_graph(&self, name: &Term) -> Result<bool> {
        match self.first_name.get() {
            Some((first, exists)) if first == name => Ok(*exists),
            None if self.selection.named.is_none() => {
                let exists = until(|stop| self.stored([None; 3], Some(name), &mut |_| stop()))?;
                Ok(self.first_name.get_or_init(|| (name.clone(), exists)).1)
            }
            _ => Ok(self.named_graphs()?.items.contains(name)),
        }
    }

    /// Returns the names of the named graphs. Without `FROM NAMED`, the first call reads the whole store.
    pub(crate) fn named_graphs(&self) -> Result<&OrderedSet<Term>> {
        if let Some(names) = self.named_graphs.get() {
            return Ok(names);
        }
        let mut names = OrderedSet::<Term>::new(self.meter);
        let mut add = |name: &str| names.add(&Term::resource(name)).map(drop);
        match &self.selection.named {
            Some(selected) => selected.iter().try_for_each(|name| add(name))?,
            None => self.stored([None; 3], None, &mut |quad| add(quad[GRAPH]))?,
        }
        Ok(self.named_graphs.get_or_init(|| names))
    }
}

pub(crate) fn pattern_of([s, p, o]: TriplePattern<'_>) -> Pattern<'_> {
    [s.map(Term::text), p.map(Term::text), o.map(Term::text), o.map(Term::datatype), None]
}

/// Visits exactly the quads that match a pattern.
pub(crate) fn scan(
    store: &dyn Store,
    meter: &Meter,
    pattern: Pattern<'_>,
    visit: QuadVisitor<'_>,
) -> Result<()> {
    store.scan(pattern, &mut |quad| {
        meter.check()?;
        let matches = pattern.iter().zip(quad).all(|(wanted, it)| wanted.is_none_or(|x| x == it));
        if matches { visit(quad) } else { Ok(()) }
    })
}

/// Returns whether a graph exists. The default graph always does, and a named graph while it has triples.
pub(crate) fn has_graph(store: &dyn Store, meter: &Meter, name: &str) -> Result<bool> {
    let pattern = [None, None, None, None, Some(name)];
    Ok(name.is_empty() || until(|stop| scan(store, meter, pattern, &mut |_| stop()))?)
}
