//! A query whose names are resolved and whose patterns are ordered.
//!
//! A row is an array of values, in which each variable has a *slot*. A plan is a tree of *pipelines*. Within a pipeline, each
//! row passes through all steps before the next one starts. A pipeline ends where all rows are needed at once: before an
//! update, an aggregation or a sort.

use std::sync::Arc;

use datafusion::arrow::datatypes::{Field, Schema, SchemaRef};

use crate::procedure::Procedure;
use crate::run::functions::Function;
use crate::syntax::{Assignment, Direction, Iteration, Operator, Shortest, SortKey, Subquery};
use crate::typing::Type;
use crate::value::{Name, Value};

/// The position of a variable in a row.
pub(crate) type Slot = usize;

/// A query that is ready to run.
#[derive(Debug)]
pub struct Plan {
    pub(crate) root: Arc<Pipeline>,
    pub(crate) columns: Vec<(Name, Type)>,
    /// The number of slots.
    pub(crate) width: usize,
    pub(crate) time_ns: i64,
    pub(crate) seed: u64,
    pub(crate) steps_max: Option<usize>,
}

#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    /// The pipelines whose rows are the input, one after the other. Without any, the input is one empty row.
    pub(crate) inputs: Vec<Arc<Pipeline>>,
    /// The slots that receive the values of an input row.
    pub(crate) input_slots: Vec<Slot>,
    /// Each update is applied to all rows before the next one, and the last before any step.
    pub(crate) updates: Vec<Update>,
    pub(crate) steps: Vec<Step>,
    pub(crate) output: Output,
}

#[derive(Debug)]
pub(crate) enum Output {
    Rows(Vec<Slot>),
    /// Rows in the order of keys. Only the first `fetch` are needed.
    Sorted {
        slots: Vec<Slot>,
        keys: Vec<SortKey<Expr>>,
        fetch: Option<usize>,
    },
    /// For each group, the values of `keys` and then those of the aggregates.
    Groups {
        keys: Vec<Slot>,
        aggregates: Vec<Aggregate>,
    },
    /// The result of the query.
    Columns(Vec<(Slot, Type)>),
}

#[derive(Debug)]
pub(crate) struct Aggregate {
    pub(crate) function: AggregateFunction,
    pub(crate) is_distinct: bool,
    /// For a percentile, a list of the value and the fraction.
    pub(crate) argument: Expr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AggregateFunction {
    /// The sum of the number of rows that each row stands for. It implements `count` without `DISTINCT`.
    Tally,
    Count,
    Sum,
    Average,
    Min,
    Max,
    Collect,
    SampleDeviation,
    PopulationDeviation,
    ContinuousPercentile,
    DiscretePercentile,
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// `unmatched` has the slots that `OPTIONAL MATCH` sets to null.
    Match {
        moves: Vec<Move>,
        unmatched: Option<Vec<Slot>>,
    },
    Unwind(Slot, Expr),
    /// `yields` maps result columns to slots.
    Call {
        procedure: Procedure,
        arguments: Vec<Expr>,
        yields: Vec<(usize, Slot)>,
    },
    Assign(Vec<(Slot, Expr)>),
    Filter(Expr),
    /// `SKIP` and `LIMIT`. The slot only identifies their counters.
    Slice {
        id: Slot,
        skip: Expr,
        limit: Expr,
    },
}

/// A part of the search for the matches of patterns.
#[derive(Clone, Debug)]
pub(crate) enum Move {
    Scan(Scan),
    Expand(Expand),
    Assign(Slot, Expr),
    Filter(Vec<Expr>),
    /// Counts the matches of a chain of single relationships into a slot, instead of listing them.
    Count(Vec<Expand>, Slot),
}

/// Binds a node. It may find too many, because the conditions that it uses are checked again afterwards.
#[derive(Clone, Debug)]
pub(crate) struct Scan {
    pub(crate) slot: Slot,
    pub(crate) labels: Vec<Name>,
    /// The ways to avoid visiting all nodes, best first.
    pub(crate) seeks: Vec<Seek>,
}

#[derive(Clone, Debug)]
pub(crate) struct Seek {
    pub(crate) key: SeekKey,
    /// The list of the wanted values.
    pub(crate) values: Expr,
}

/// The keys are in the order of their selectivity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SeekKey {
    Id,
    /// The node is an end of a relationship.
    Relationship,
    Property(Name),
}

/// Follows the relationships of a bound node.
#[derive(Clone, Debug)]
pub(crate) struct Expand {
    pub(crate) from: Slot,
    pub(crate) edge: Slot,
    pub(crate) to: Slot,
    pub(crate) is_target_bound: bool,
    pub(crate) direction: Direction,
    pub(crate) kinds: Vec<Name>,
    /// The labels of the next node. With `repeat` or a bound target, they are checked elsewhere.
    pub(crate) labels: Vec<Name>,
    /// The conditions for each relationship. Without `repeat`, they read only `edge` and `to`.
    pub(crate) conditions: Vec<Expr>,
    /// Whether a condition reads `edge`.
    pub(crate) tests_edge: bool,
    pub(crate) repeat: Option<Repeat>,
}

/// The part of an [`Expand`] for a pattern of variable length.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Repeat {
    pub(crate) min: usize,
    pub(crate) max: usize,
    /// The slot of the list of relationships, if anything reads it.
    pub(crate) list: Option<Slot>,
    /// Whether the search runs from the right end of the pattern to its left end.
    pub(crate) is_reversed: bool,
    pub(crate) shortest: Option<Shortest>,
}

#[derive(Debug)]
pub(crate) enum Update {
    Create(Vec<Creation>),
    Merge(Merge),
    Set(Vec<Assignment<Expr>>),
    Delete { targets: Vec<Expr>, is_detach: bool },
}

#[derive(Debug)]
pub(crate) struct Merge {
    pub(crate) moves: Vec<Move>,
    pub(crate) creations: Vec<Creation>,
    pub(crate) on_create: Vec<Assignment<Expr>>,
    pub(crate) on_match: Vec<Assignment<Expr>>,
}

#[derive(Debug)]
pub(crate) enum Creation {
    Node {
        slot: Slot,
        labels: Vec<Name>,
        properties: Expr,
    },
    /// `ends` has the source and the target.
    Edge {
        slot: Slot,
        kind: Name,
        ends: [Slot; 2],
        properties: Expr,
    },
    Path(Slot, Expr),
}

/// An expression. Its operands are as in [`Form`](crate::syntax::Form).
#[derive(Clone, Debug)]
pub(crate) enum Expr {
    Literal(Value),
    Slot(Slot),
    Operator(Operator, Vec<Expr>),
    Call(&'static Function, Vec<Expr>),
    TemporalCall(Name, Vec<Expr>),
    Iteration(Iteration, Slot, Vec<Expr>),
    Reduce {
        accumulator: Slot,
        variable: Slot,
        operands: Vec<Expr>,
    },
    /// The path through the nodes and relationships, or lists of relationships, in these slots.
    Path(Vec<Slot>),
    Subquery(Subquery, Vec<Step>, Box<Expr>),
}

impl Plan {
    /// Returns the names and types of the result columns.
    #[must_use]
    pub fn columns(&self) -> &[(Name, Type)] {
        &self.columns
    }

    /// Returns the result columns, with the types of [`Type::data_type`].
    #[must_use]
    pub fn schema(&self) -> SchemaRef {
        let fields =
            self.columns.iter().map(|(name, it)| Field::new(&**name, it.data_type(), true));
        Arc::new(Schema::new(fields.collect::<Vec<_>>()))
    }
}

impl Default for Output {
    fn default() -> Self {
        Self::Rows(Vec::new())
    }
}

impl Expr {
    /// Returns whether the value can depend on a slot.
    pub(crate) fn may_read(&self, slot: Slot) -> bool {
        match self {
            Self::Literal(_) => false,
            Self::Slot(own) => *own == slot,
            Self::Operator(_, operands)
            | Self::Call(_, operands)
            | Self::TemporalCall(_, operands)
            | Self::Iteration(_, _, operands)
            | Self::Reduce { operands, .. } => operands.iter().any(|it| it.may_read(slot)),
            Self::Path(_) | Self::Subquery(..) => true,
        }
    }
}
