//! Runs the steps of a pipeline. Each step calls the next one for each of its rows, and all share one array of values.

mod count;
mod evaluate;
pub(crate) mod functions;
mod matching;
mod operators;
mod paths;
mod seek;
pub(crate) mod update;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::HashMap;
use regex::Regex;

use crate::budget::Budget;
use crate::error::{Error, Result};
use crate::id_map::IdMap;
use crate::plan::{Expr, Slot, Step};
use crate::procedure::Procedure;
use crate::reader::GraphReader;
use crate::store::Store;
use crate::temporal::Clocks;
use crate::typing::Type;
use crate::value::{Name, Value};

/// The reason why no further rows follow.
pub(crate) enum Stop {
    /// The receiver has all the rows that it needs.
    Done,
    Failed(Error),
}

pub(crate) type Flow = Result<(), Stop>;

/// The receiver of rows. It may change the slots that later steps bind.
pub(crate) type Emit<'a> = &'a mut dyn FnMut(&mut [Value]) -> Flow;

/// A graph, and what a statement has done to it.
pub(crate) struct GraphState {
    pub(crate) store: Box<dyn Store>,
    /// The types of the deleted relationships, which stay readable.
    deleted_kinds: HashMap<i64, Name>,
    /// The number of times that a node or relationship has been created, changed or deleted.
    pub(crate) changes: u64,
}

/// The state of one run of a pipeline.
pub(crate) struct Scratch {
    pub(crate) budget: Budget,
    clocks: Clocks,
    random: RefCell<fastrand::Rng>,
    store_reads: Cell<usize>,
    last_regex: RefCell<Option<(Name, Regex)>>,
    /// For each `SKIP` and `LIMIT`, the rows that it still skips and still passes on.
    slices: RefCell<BTreeMap<Slot, (usize, usize)>>,
    /// For each scan that has run before, the table that [`seek`] has built for it.
    seek_tables: RefCell<BTreeMap<Slot, Option<Arc<seek::SeekTable>>>>,
    /// The results of [`count`], by a slot of the chain and by node.
    counts: RefCell<Vec<IdMap>>,
}

/// Everything that a step needs apart from its row.
pub(crate) struct Context<'a> {
    pub(crate) reader: GraphReader<'a>,
    state: &'a GraphState,
    scratch: &'a Scratch,
    /// Whether the graph can change before the pipeline ends, so that nothing about it may be remembered.
    is_updating: bool,
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Returns whether a flow has ended early without an error.
pub(crate) fn is_done(flow: Flow) -> Result<bool> {
    match flow {
        Ok(()) => Ok(false),
        Err(Stop::Done) => Ok(true),
        Err(Stop::Failed(error)) => Err(error),
    }
}

impl GraphState {
    pub(crate) fn new(store: Box<dyn Store>) -> Self {
        Self { store, deleted_kinds: HashMap::new(), changes: 0 }
    }
}

impl Scratch {
    pub(crate) fn new(budget: Budget, time_ns: i64, seed: u64) -> Self {
        let (store_reads, last_regex, slices, seek_tables, counts) = Default::default();
        let (clocks, random) = (Clocks::at(time_ns), fastrand::Rng::with_seed(seed).into());
        Self { budget, clocks, random, store_reads, last_regex, slices, seek_tables, counts }
    }
}

impl<'a> Context<'a> {
    pub(crate) fn new(state: &'a GraphState, scratch: &'a Scratch) -> Self {
        let reader = GraphReader::new(&*state.store, &scratch.budget, &scratch.store_reads);
        Self { reader, state, scratch, is_updating: false }
    }

    fn budget(&self) -> &'a Budget {
        &self.scratch.budget
    }

    /// Prepares steps for their first row.
    pub(crate) fn start(&self, steps: &[Step], row: &mut [Value]) -> Result<()> {
        for step in steps {
            if let Step::Slice { id, skip, limit } = step {
                let (skip, limit) = (self.evaluate(skip, row)?, self.evaluate(limit, row)?);
                self.scratch
                    .slices
                    .borrow_mut()
                    .insert(*id, (row_count(&skip)?, row_count(&limit)?));
            }
        }
        Ok(())
    }

    /// Passes one row through steps.
    pub(crate) fn run(&self, steps: &[Step], row: &mut [Value], emit: Emit<'_>) -> Flow {
        self.budget().check()?;
        let [step, rest @ ..] = steps else { return emit(row) };
        let mut next = |row: &mut [Value]| self.run(rest, row, emit);
        match step {
            Step::Match { moves, unmatched } => {
                let mut has_match = false;
                self.find_matches(moves, row, &mut |row| {
                    has_match = true;
                    next(row)
                })?;
                let Some(slots) = unmatched.as_ref().filter(|_| !has_match) else { return Ok(()) };
                for slot in slots {
                    row[*slot] = Value::Null;
                }
                next(row)
            }
            Step::Unwind(slot, list) => self.unwind(*slot, list, row, &mut next),
            Step::Call { procedure, arguments, yields } => {
                let results = self.call_procedure(procedure, arguments, row)?;
                let _memory =
                    self.budget().lease(results.iter().flatten().map(Value::bytes).sum())?;
                results.iter().try_for_each(|result| {
                    for (column, slot) in yields {
                        row[*slot] = result[*column].clone();
                    }
                    next(row)
                })
            }
            Step::Assign(assignments) => {
                let mut memory = self.budget().lease(0)?;
                for (slot, expr) in assignments {
                    row[*slot] = self.evaluate(expr, row)?;
                    memory.grow(row[*slot].bytes())?;
                }
                next(row)
            }
            Step::Filter(condition) if self.holds(condition, row)? => next(row),
            Step::Filter(_) => Ok(()),
            Step::Slice { id, .. } => self.slice(*id, row, &mut next),
        }
    }

    fn unwind(&self, slot: Slot, list: &Expr, row: &mut [Value], next: Emit<'_>) -> Flow {
        let mut bind = |row: &mut [Value], item| {
            row[slot] = item;
            next(row)
        };
        // A range is not built, so that it can exceed the size of a list.
        if let Expr::Call(function, arguments) = list
            && function.name == "range"
        {
            let arguments = self.evaluate_all(arguments, row)?;
            if arguments.iter().any(Value::is_null) {
                return Ok(());
            }
            return functions::range(&arguments)?.try_for_each(|item| bind(row, item.into()));
        }
        let list = self.evaluate(list, row)?;
        let _memory = self.budget().lease(list.bytes())?;
        match list {
            Value::Null => Ok(()),
            Value::List(items) => items.iter().try_for_each(|item| bind(row, item.clone())),
            item => bind(row, item),
        }
    }

    fn call_procedure(
        &self,
        procedure: &Procedure,
        arguments: &[Expr],
        row: &mut [Value],
    ) -> Result<Vec<Vec<Value>>> {
        let mut arguments = self.evaluate_all(arguments, row)?;
        arguments.resize(procedure.inputs.len(), Value::Null);
        let types = procedure.inputs.iter().map(|it| it.1).zip(procedure.accepted_types());
        for (argument, (declared, accepted)) in arguments.iter_mut().zip(types) {
            if !argument.kind().may_be(accepted) {
                return Err(argument.mismatch(declared));
            } else if declared == Type::FLOAT {
                *argument = argument.as_float().into();
            }
        }
        let results = (procedure.body)(&self.reader, &arguments)?;
        // A procedure without result columns passes its input row on.
        Ok(if procedure.outputs.is_empty() { vec![Vec::new()] } else { results })
    }

    fn slice(&self, id: Slot, row: &mut [Value], next: Emit<'_>) -> Flow {
        let (skip, limit) = self.scratch.slices.borrow()[&id];
        if limit == 0 {
            return Err(Stop::Done);
        }
        let rest = if skip > 0 { (skip - 1, limit) } else { (0, limit - 1) };
        self.scratch.slices.borrow_mut().insert(id, rest);
        if skip == 0 {
            next(row)?;
        }
        if rest.1 == 0 { Err(Stop::Done) } else { Ok(()) }
    }
}

/// Returns the number after `SKIP` or `LIMIT`.
pub(crate) fn row_count(value: &Value) -> Result<usize> {
    let message = "SKIP and LIMIT take an integer that is not negative";
    let Value::Integer(count) = value else {
        return Err(Error::syntax("InvalidArgumentType", message));
    };
    (*count).try_into().map_err(|_| Error::syntax("NegativeIntegerArgument", message))
}
