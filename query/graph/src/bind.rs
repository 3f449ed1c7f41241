//! Turns a syntax tree into a plan: resolves its names, checks its types and splits it into pipelines.

mod expression;
mod order;
mod pattern;
mod projection;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::error::{Error, ErrorClass, Result};
use crate::limits::PLANNING_STEPS_MAX;
use crate::plan::{Expr, Output, Pipeline, Plan, Slot, Step, Update};
use crate::procedure::Procedure;
use crate::syntax::{self, Clause, ClauseKind, ProcedureCall, Query, Yields};
use crate::typing::Type;
use crate::value::{Name, Properties};

/// Everything outside the graph on which the result of a query depends.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    /// The values of the parameters.
    pub parameters: Properties,
    /// The procedures in addition to the algorithms.
    pub procedures: Vec<Procedure>,
    /// The types of the properties of nodes and relationships by key, as far as they are known.
    pub property_types: BTreeMap<Name, Type>,
    /// The current time, in nanoseconds since the Unix epoch.
    pub time_ns: i64,
    /// The seed of `rand`.
    pub seed: u64,
    /// The steps after which a pipeline fails, for a caller that only wants a quick result. A step takes about 100 ns.
    pub steps_max: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
struct Variable {
    slot: Slot,
    value_type: Type,
}

type Scope = BTreeMap<Name, Variable>;
type Columns = Vec<(Name, Variable)>;

/// The inputs of the expressions that have been bound.
#[derive(Clone, Debug, Default)]
struct Usage {
    reads: BTreeSet<Slot>,
    is_random: bool,
}

/// The names that are available after an aggregation or `DISTINCT`.
#[derive(Default)]
struct Grouping {
    /// The expressions that have been computed for each group.
    computed: Vec<(syntax::Expr, Variable)>,
    /// The variables that have a value for each row, but not for each group.
    ungrouped: Scope,
    /// The variables of the enclosing comprehensions. They hide those of `computed`.
    locals: Vec<Name>,
}

struct Binder<'a> {
    environment: &'a Environment,
    scope: Scope,
    /// The variables of the enclosing query, within a subquery.
    outer: Option<Scope>,
    grouping: Grouping,
    /// The pipeline that receives the next steps.
    open: Pipeline,
    usage: Usage,
    /// The slot with the number of matches that a row stands for, between a `MATCH` and the clause that counts its rows.
    weight: Option<Slot>,
    width: usize,
    planning_steps: usize,
    matched_nodes: usize,
}

impl Plan {
    /// Plans a query.
    ///
    /// # Errors
    /// Fails with the line and column if the query is invalid, or if it is an [`IndexCommand`](crate::IndexCommand).
    pub fn new(query: &Query, environment: &Environment) -> Result<Self> {
        let mut binder = Binder {
            environment,
            scope: Scope::new(),
            outer: None,
            grouping: Grouping::default(),
            open: Pipeline::default(),
            usage: Usage::default(),
            weight: None,
            width: 0,
            planning_steps: 0,
            matched_nodes: 0,
        };
        let columns = binder.query(query).map_err(|error| error.locate(&query.text))?;
        let output =
            Output::Columns(columns.iter().map(|it| (it.1.slot, it.1.value_type)).collect());
        Ok(Self {
            root: Arc::new(Pipeline { output, ..binder.open }),
            columns: columns.into_iter().map(|(name, it)| (name, it.value_type)).collect(),
            width: binder.width,
            time_ns: environment.time_ns,
            seed: environment.seed,
            steps_max: environment.steps_max,
        })
    }
}

impl Binder<'_> {
    fn query(&mut self, query: &Query) -> Result<Columns> {
        let [first, others @ ..] = &query.parts[..] else {
            return Err(Error::unsupported("a statement for indexes in this place"));
        };
        let mut columns = self.part(first)?;
        if others.is_empty() {
            return Ok(columns);
        }
        let mut inputs = vec![self.close(Output::Rows(slots(&columns)))];
        for part in others {
            self.scope.clear();
            let other: Scope = self.part(part)?.into_iter().collect();
            if other.len() != columns.len() || columns.iter().any(|it| !other.contains_key(&it.0)) {
                let message = "the parts of a UNION must return the same column names";
                return Err(Error::syntax("DifferentColumnsInUnion", message).at(part[0].at.0));
            }
            inputs.push(
                self.close(Output::Rows(columns.iter().map(|it| other[&it.0].slot).collect())),
            );
            for (name, column) in &mut columns {
                // Two columns of the first part can share a slot.
                *column = self.variable(column.value_type | other[name].value_type);
            }
        }
        self.open = Pipeline { inputs, input_slots: slots(&columns), ..Pipeline::default() };
        if query.is_distinct && !columns.is_empty() {
            self.distinct(slots(&columns))?;
        }
        Ok(columns)
    }

    /// Binds a query without `UNION`, and returns its result columns.
    fn part(&mut self, clauses: &[Clause]) -> Result<Columns> {
        match clauses {
            [Clause { kind: ClauseKind::Call(call), at }] => {
                self.standalone_call(call).map_err(|error| error.at(at.0))
            }
            [.., last]
                if !last.is_update()
                    && !matches!(last.kind, ClauseKind::Return(_) | ClauseKind::Call(_)) =>
            {
                let message = "a query must end with RETURN or with a change";
                Err(Error::syntax("InvalidClauseComposition", message).at(last.at.0))
            }
            _ => self.clauses(clauses),
        }
    }

    fn clauses(&mut self, clauses: &[Clause]) -> Result<Columns> {
        let mut columns = Columns::new();
        for (index, clause) in clauses.iter().enumerate() {
            let bound = match &clause.kind {
                ClauseKind::Match(matching) => self.matching(matching, clauses.get(index + 1)),
                ClauseKind::Unwind(list, name) => self.unwind(list, name),
                ClauseKind::Call(call) => self.call_in_query(call),
                ClauseKind::With(projection) => self.with(projection),
                ClauseKind::Return(projection) => self.result(projection).map(|it| columns = it),
                _ => self.update(&clause.kind),
            };
            bound.map_err(|error| error.at(clause.at.0))?;
        }
        Ok(columns)
    }

    fn unwind(&mut self, list: &syntax::Expr, name: &Name) -> Result<()> {
        let (list, found) = self.expression(list)?;
        // A value that is not a list is its own only element.
        let slot =
            self.declare(name, if found.is(Type::LIST) { found.element() } else { Type::ANY })?;
        self.open.steps.push(Step::Unwind(slot, list));
        Ok(())
    }

    fn procedure(&self, name: &str) -> Result<Procedure> {
        let mut all = self.environment.procedures.iter().cloned().chain(Procedure::algorithms());
        all.find(|it| it.name.eq_ignore_ascii_case(name)).ok_or_else(|| {
            let message = format!("there is no procedure `{name}`");
            Error::new(ErrorClass::Procedure, "ProcedureNotFound", message)
        })
    }

    /// Binds a call that is the whole query. It may omit its arguments and its result columns.
    fn standalone_call(&mut self, call: &ProcedureCall) -> Result<Columns> {
        let (procedure, mut call) = (self.procedure(&call.name)?, call.clone());
        let required = procedure.inputs.iter().take(procedure.required);
        let parameters = required.map(|it| syntax::Form::Parameter(Name::clone(&it.0)));
        let parameters = parameters.map(|it| syntax::Expr::leaf(it, syntax::Position(0)));
        call.arguments.get_or_insert_with(|| parameters.collect());
        let yields = match call.yields {
            Yields::Listed(listed) => listed,
            _ => procedure.outputs.iter().map(|it| (it.0.clone(), it.0.clone())).collect(),
        };
        let names: Vec<_> = yields.iter().map(|it| Name::clone(&it.1)).collect();
        self.call_in_query(&ProcedureCall { yields: Yields::Listed(yields), ..call })?;
        Ok(names.into_iter().map(|name| (Name::clone(&name), self.scope[&name])).collect())
    }

    fn call_in_query(&mut self, call: &ProcedureCall) -> Result<()> {
        let (procedure, name) = (self.procedure(&call.name)?, &call.name);
        if call.arguments.is_none() && procedure.required > 0 {
            let message = format!("`{name}` needs its arguments in parentheses");
            return Err(Error::syntax("InvalidArgumentPassingMode", message));
        }
        let arguments = call.arguments.as_deref().unwrap_or_default();
        check_arity(name, arguments.len(), procedure.required..=procedure.inputs.len())?;
        let arguments = arguments.iter().zip(procedure.accepted_types());
        let arguments = arguments.map(|(it, expected)| self.typed(it, expected));
        let (arguments, mut yields) = (arguments.collect::<Result<_>>()?, Vec::new());
        let listed = match &call.yields {
            Yields::Listed(listed) => &listed[..],
            Yields::Nothing => &[],
            Yields::All => {
                return Err(Error::syntax("UnexpectedSyntax", "YIELD * cannot be part of a query"));
            }
        };
        for (column, variable) in listed {
            let index =
                procedure.outputs.iter().position(|it| it.0 == *column).ok_or_else(|| {
                    Error::syntax("UndefinedVariable", format!("`{name}` has no column `{column}`"))
                })?;
            yields.push((index, self.declare(variable, procedure.outputs[index].1)?));
        }
        self.open.steps.push(Step::Call { procedure, arguments, yields });
        let condition = call.condition.as_ref().map(|it| self.condition(it)).transpose()?;
        self.open.steps.extend(condition.map(Step::Filter));
        Ok(())
    }

    /// Returns a variable that has no name yet.
    fn variable(&mut self, value_type: Type) -> Variable {
        self.width += 1;
        Variable { slot: self.width - 1, value_type }
    }

    fn declare(&mut self, name: &Name, value_type: Type) -> Result<Slot> {
        let variable = self.variable(value_type);
        match self.scope.insert(Name::clone(name), variable) {
            Some(_) => Err(already_bound(name)),
            None => Ok(variable.slot),
        }
    }

    /// Binds something, and also returns what it uses apart from its own variables.
    fn tracked<T>(&mut self, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<(T, Usage)> {
        let (outer, first_own) = (std::mem::take(&mut self.usage), self.width);
        let bound = bind(self)?;
        let mut usage = std::mem::replace(&mut self.usage, outer);
        usage.reads.retain(|slot| *slot < first_own);
        self.usage.reads.extend(&usage.reads);
        self.usage.is_random |= usage.is_random;
        Ok((bound, usage))
    }

    fn spend(&mut self, steps: usize) -> Result<()> {
        self.planning_steps = self.planning_steps.saturating_add(steps);
        if self.planning_steps > PLANNING_STEPS_MAX {
            return Err(Error::limit("the query", PLANNING_STEPS_MAX, "steps of planning"));
        }
        Ok(())
    }

    fn close(&mut self, output: Output) -> Arc<Pipeline> {
        Arc::new(Pipeline { output, ..std::mem::take(&mut self.open) })
    }

    /// Ends the open pipeline, and starts one that receives its output in `input_slots`.
    fn barrier(&mut self, output: Output, input_slots: Vec<Slot>) -> Result<()> {
        if self.outer.is_some() {
            return Err(Error::unsupported("an aggregation, DISTINCT or ORDER BY in a subquery"));
        }
        let inputs = vec![self.close(output)];
        self.open = Pipeline { inputs, input_slots, ..Pipeline::default() };
        self.spend(self.open.input_slots.len())
    }

    fn distinct(&mut self, keys: Vec<Slot>) -> Result<()> {
        self.barrier(Output::Groups { keys: keys.clone(), aggregates: Vec::new() }, keys)
    }

    /// Binds an update, in a pipeline that has no steps before it.
    fn update(&mut self, clause: &ClauseKind) -> Result<()> {
        if self.outer.is_some() {
            let message = "a subquery cannot change the graph";
            return Err(Error::syntax("InvalidClauseComposition", message));
        }
        if !self.open.steps.is_empty() {
            let slots: Vec<_> = self.scope.values().map(|it| it.slot).collect();
            self.barrier(Output::Rows(slots.clone()), slots)?;
        }
        let update = match clause {
            ClauseKind::Create(patterns) => self.create(patterns)?,
            ClauseKind::Merge { pattern, on_create, on_match } => {
                self.merge(pattern, on_create, on_match)?
            }
            ClauseKind::Set(assignments) => Update::Set(self.assignments(assignments)?),
            ClauseKind::Delete { targets, is_detach } => {
                let targets = targets.iter().map(|it| self.deleted(it));
                let targets = targets.collect::<Result<Vec<Expr>>>()?;
                Update::Delete { targets, is_detach: *is_detach }
            }
            _ => unreachable!("the other clauses only read"),
        };
        self.open.updates.push(update);
        Ok(())
    }
}

fn slots(columns: &Columns) -> Vec<Slot> {
    columns.iter().map(|it| it.1.slot).collect()
}

fn already_bound(name: &str) -> Error {
    Error::syntax("VariableAlreadyBound", format_args!("the variable `{name}` is already defined"))
}

fn check_arity(name: &str, found: usize, allowed: std::ops::RangeInclusive<usize>) -> Result<()> {
    if allowed.contains(&found) {
        return Ok(());
    }
    let bound = if found < *allowed.start() { "few" } else { "many" };
    Err(Error::syntax(
        "InvalidNumberOfArguments",
        format_args!("`{name}` has too {bound} arguments"),
    ))
}
