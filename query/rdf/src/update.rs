//! Executes updates. A graph exists exactly while it has triples.

use std::collections::HashMap;
use std::rc::Rc;

use oxrdf::{BlankNode, GraphName, NamedOrBlankNode, Quad, Term};
use spareval::{DeleteInsertIter, DeleteInsertQuad, QueryEvaluator};
use spargebra::algebra::GraphTarget;
use spargebra::{GraphUpdateOperation as Operation, term};

use crate::budget::Meter;
use crate::correct::correct;
use crate::dataset::Dataset;
use crate::limits::TERM_BYTES;
use crate::term::{GRAPH, encode_quad};
use crate::{Budget, Error, MutableStore, Request, Result};

/// An update in progress.
struct Updater<'a, S> {
    store: &'a mut S,
    meter: &'a Rc<Meter>,
    /// The number of added and removed quads.
    count: u64,
}

/// Executes the operations of an update, and returns the number of added and removed quads.
///
/// # Errors
/// Fails if an operation does. The caller must then discard the changes.
pub fn update(request: &Request, store: &mut impl MutableStore, budget: &Budget) -> Result<u64> {
    budget.run(|meter| {
        let (update, mut updater) = (request.update()?, Updater { store, meter, count: 0 });
        for operation in update.operations {
            match operation {
                Operation::InsertData { data } => {
                    let mut labels = HashMap::new();
                    let mut quads = data.into_iter().map(|it| with_new_blanks(it, &mut labels));
                    quads.try_for_each(|quad| updater.set(&encode_quad(quad), true))?;
                }
                Operation::DeleteData { data } => data.into_iter().try_for_each(|it| {
                    let quad = Quad::new(it.subject, it.predicate, it.object, graph(it.graph_name));
                    updater.set(&encode_quad(quad), false)
                })?,
                Operation::DeleteInsert { delete, insert, using, mut pattern } => {
                    let (evaluator, base, deletes) =
                        (QueryEvaluator::new(), update.base_iri.clone(), !delete.is_empty());
                    let dataset =
                        Dataset { store: updater.store.snapshot(), meter: Rc::clone(meter) };
                    correct(&mut pattern, using.as_ref(), &*dataset.store)?;
                    let prepared =
                        evaluator.prepare_delete_insert(delete, insert, base, using, &pattern);
                    updater.apply(prepared.execute(dataset)?, deletes)?;
                }
                Operation::Clear { graph, .. } | Operation::Drop { graph, .. } => {
                    updater.clear(&graph)?;
                }
                Operation::Create { silent: false, graph } => {
                    if updater.quads(Some(graph.as_str())).next().transpose()?.is_some() {
                        return Err(Error::Data(format!("the graph {graph} already exists")));
                    }
                }
                Operation::Load { silent: false, .. } => {
                    return Err(Error::Unsupported("LOAD".into()));
                }
                Operation::Create { .. } | Operation::Load { .. } => {}
            }
        }
        Ok(updater.count)
    })
}

impl<S: MutableStore> Updater<'_, S> {
    fn set(&mut self, quad: &crate::Quad, is_present: bool) -> Result<()> {
        self.meter.charge(0);
        self.count += u64::from(self.store.set(quad, is_present)?);
        Ok(())
    }

    /// Returns the quads of one graph, or of all.
    fn quads(&self, graph: Option<&str>) -> Box<dyn Iterator<Item = Result<crate::Quad>>> {
        self.store.snapshot().quads([None, None, None, None, graph])
    }

    /// Applies all deletions, and then the insertions. These wait in memory if the operation `deletes`.
    fn apply(&mut self, changes: DeleteInsertIter<'_>, deletes: bool) -> Result<()> {
        let mut waiting = Vec::new();
        for change in changes {
            match change? {
                DeleteInsertQuad::Delete(quad) => self.set(&encode_quad(quad), false)?,
                DeleteInsertQuad::Insert(quad) if deletes => {
                    let quad = encode_quad(quad);
                    let bytes = quad.iter().map(|it| TERM_BYTES + it.len()).sum();
                    waiting.push((quad, self.meter.charge(bytes)));
                }
                DeleteInsertQuad::Insert(quad) => self.set(&encode_quad(quad), true)?,
            }
        }
        waiting.iter().try_for_each(|(quad, _)| self.set(quad, true))
    }

    fn clear(&mut self, target: &GraphTarget) -> Result<()> {
        let graph = match target {
            GraphTarget::NamedNode(node) => Some(node.as_str()),
            GraphTarget::DefaultGraph => Some(""),
            GraphTarget::NamedGraphs | GraphTarget::AllGraphs => None,
        };
        self.quads(graph).try_for_each(|quad| match quad? {
            quad if *target == GraphTarget::NamedGraphs && quad[GRAPH].is_empty() => Ok(()),
            quad => self.set(&quad, false),
        })
    }
}

fn graph(name: term::GraphName) -> GraphName {
    match name {
        term::GraphName::NamedNode(node) => node.into(),
        term::GraphName::DefaultGraph => GraphName::DefaultGraph,
    }
}

/// Replaces the blank nodes of a quad with nodes that the store does not have yet.
fn with_new_blanks(quad: term::Quad, labels: &mut HashMap<BlankNode, BlankNode>) -> Quad {
    let mut renamed = |node| labels.entry(node).or_default().clone();
    let subject = match quad.subject {
        NamedOrBlankNode::BlankNode(node) => renamed(node).into(),
        named @ NamedOrBlankNode::NamedNode(_) => named,
    };
    let object = match quad.object {
        Term::BlankNode(node) => renamed(node).into(),
        other => other,
    };
    Quad::new(subject, quad.predicate, object, graph(quad.graph_name))
}
