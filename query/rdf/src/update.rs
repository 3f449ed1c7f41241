//! Executes updates, and the changes of the Graph Store Protocol. A named graph exists exactly while it has triples.

use std::rc::Rc;

use crate::algebra::Template;
use crate::budget::{Meter, with_stack};
use crate::dataset::{Dataset, has_graph, scan};
use crate::evaluation::Evaluator;
use crate::load::load_with;
use crate::syntax::update::{Modify, Operation, Target, TransferMode, parse};
use crate::term::{GRAPH, Term, quad_of};
use crate::{Environment, Error, LoadOptions, MutableStore, Quad, Request, Result};

/// A change of the Graph Store Protocol. The name of the default graph is empty.
#[derive(Clone, Debug)]
pub enum GraphChange {
    /// Adds data to the graph that the options name, or to the graphs that the data names.
    Add(LoadOptions, Vec<u8>),
    /// Replaces the graph that the options name.
    Replace(LoadOptions, Vec<u8>),
    /// Removes a graph.
    Remove(String),
}

/// An update in progress.
struct Updater<'a> {
    store: &'a mut dyn MutableStore,
    meter: &'a Rc<Meter>,
    /// The number of added and removed quads.
    count: u64,
}

/// Executes the operations of an update, and returns the number of added and removed quads.
///
/// # Errors
/// Fails if an operation does. The caller must then discard the changes.
pub fn update(
    request: &Request,
    store: &mut dyn MutableStore,
    environment: Environment,
) -> Result<u64> {
    with_stack(|| {
        let mut updater = Updater { store, meter: &Meter::new(environment), count: 0 };
        parse(request, updater.meter)?.into_iter().try_for_each(|it| updater.execute(it))?;
        Ok(updater.count)
    })
}

/// Applies a change, and returns whether its graph existed before.
///
/// # Errors
/// Fails if the data is invalid, or if the graph to remove does not exist. The caller must then discard the changes.
pub fn change_graph(
    change: &GraphChange,
    store: &mut dyn MutableStore,
    environment: Environment,
) -> Result<bool> {
    let mut updater = Updater { store, meter: &Meter::new(environment), count: 0 };
    let (name, data) = match change {
        GraphChange::Add(options, data) | GraphChange::Replace(options, data) => {
            (options.graph.as_deref().unwrap_or_default(), Some((options, data)))
        }
        GraphChange::Remove(name) => (name.as_str(), None),
    };
    let existed = updater.has_graph(name)?;
    if existed && !matches!(change, GraphChange::Add(..)) {
        updater.clear(&Target::Graph(Term::resource(name)))?;
    }
    match data {
        Some((options, data)) => {
            let mut add = |quad: Quad<'_>| updater.store.insert(quad).map(drop);
            load_with(&data[..], options, &mut add, updater.meter).map(|()| existed)
        }
        None if existed => Ok(true),
        None => Err(Error::MissingGraph(name.to_owned())),
    }
}

impl Updater<'_> {
    fn execute(&mut self, operation: Operation) -> Result<()> {
        match operation {
            Operation::InsertData(data) => instantiate(&data, &[], self.meter, |it, graph| {
                self.insert(quad_of(&it, graph.text()))
            }),
            Operation::DeleteData(data) => instantiate(&data, &[], self.meter, |it, graph| {
                self.remove(quad_of(&it, graph.text()))
            }),
            Operation::Modify(modify) => self.modify(&modify),
            Operation::Clear(target) => self.clear(&target),
            Operation::Create { graph, is_silent }
                if !is_silent && self.has_graph(graph.text())? =>
            {
                Err(Error::Data(format!("the graph <{}> already exists", graph.text())))
            }
            Operation::Create { .. } | Operation::Load { is_silent: true } => Ok(()),
            Operation::Load { .. } => Err(Error::Unsupported("LOAD".into())),
            Operation::Transfer { source, destination, .. } if source == destination => Ok(()),
            Operation::Transfer { source, is_silent, .. } if !self.has_graph(source.text())? => {
                if is_silent {
                    Ok(())
                } else {
                    Err(Error::MissingGraph(source.text().to_owned()))
                }
            }
            Operation::Transfer { mode, source, destination, .. } => {
                if mode != TransferMode::Add {
                    self.clear(&Target::Graph(destination.clone()))?;
                }
                let pattern = [None, None, None, None, Some(source.text())];
                scan(&*self.store.snapshot(), self.meter, pattern, &mut |quad| {
                    if mode == TransferMode::Move {
                        self.remove(quad)?;
                    }
                    let mut moved: crate::Quad<'_> = quad;
                    moved[GRAPH] = destination.text();
                    self.insert(moved)
                })
            }
        }
    }

    /// Applies all deletions, and then the insertions. These wait in memory only if the operation also deletes.
    fn modify(&mut self, modify: &Modify) -> Result<()> {
        let (snapshot, meter) = (self.store.snapshot(), self.meter);
        let evaluator =
            Evaluator::new(Dataset::new(&*snapshot, &modify.graphs, meter), modify.base.as_ref());
        let (mut waiting, charge) = (Vec::new(), meter.charge());
        evaluator.select(&modify.select, &mut |cells| {
            instantiate(&modify.delete, cells, meter, |it, graph| {
                self.remove(quad_of(&it, graph.text()))
            })?;
            instantiate(&modify.insert, cells, meter, |triple, graph| {
                if modify.delete.is_empty() {
                    return self.insert(quad_of(&triple, graph.text()));
                }
                charge.add(
                    triple.iter().chain([graph]).map(|it| it.bytes() + size_of::<Term>()).sum(),
                )?;
                waiting.push((triple, graph.clone()));
                Ok(())
            })
        })?;
        waiting.iter().try_for_each(|(triple, graph)| self.insert(quad_of(triple, graph.text())))
    }

    fn clear(&mut self, target: &Target) -> Result<()> {
        let graph = if let Target::Graph(name) = target { Some(name.text()) } else { None };
        scan(&*self.store.snapshot(), self.meter, [None, None, None, None, graph], &mut |quad| {
            if *target == Target::Named && quad[GRAPH].is_empty() {
                Ok(())
            } else {
                self.remove(quad)
            }
        })
    }

    fn has_graph(&self, name: &str) -> Result<bool> {
        has_graph(&*self.store.snapshot(), self.meter, name)
    }

    fn insert(&mut self, quad: crate::Quad<'_>) -> Result<()> {
        self.count += u64::from(self.store.insert(quad)?);
        self.meter.check()
    }

    fn remove(&mut self, quad: crate::Quad<'_>) -> Result<()> {
        self.count += u64::from(self.store.remove(quad)?);
        self.meter.check()
    }
}

/// Visits the valid triples that templates have for a solution, each with its graph.
fn instantiate(
    templates: &[Template],
    cells: &[Option<Term>],
    meter: &Meter,
    mut visit: impl FnMut([Term; 3], &Term) -> Result<()>,
) -> Result<()> {
    let serial = meter.next_serial();
    templates.iter().try_for_each(|template| {
        let triple = template.instantiate(cells, |label| meter.blank_node(serial, label));
        let graph = template.graph.value(cells).filter(|it| !it.is_literal());
        triple.zip(graph).map_or(Ok(()), |(triple, graph)| visit(triple, graph))
    })
}
