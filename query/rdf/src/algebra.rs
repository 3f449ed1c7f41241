//! The parsed form of a request, with the analysis of its variables and the state that its operators keep while they run.
//!
//! A variable is a slot in a row. Each subquery has rows of its own, so its other variables cannot collide with those outside.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use hashbrown::HashMap;

use crate::evaluation::function::Function;
use crate::evaluation::table::Table;
use crate::term::{OrderedSet, STRING, Term};
use crate::value::number::Operator;

pub(crate) type Slot = usize;
pub(crate) type Slots = BTreeSet<Slot>;

/// The slot of the active graph. The default graph is the empty term. Within `GRAPH ?g`, it is unbound until a pattern chooses a graph.
pub(crate) const GRAPH_SLOT: Slot = 0;

#[derive(Clone)]
pub(crate) enum Operand {
    Constant(Term),
    Variable(Slot),
}

pub(crate) enum Expression {
    Operand(Operand),
    /// Operations from left to right. A chain is flat, so that its length does not add to the depth of a recursion.
    Arithmetic(Box<Expression>, Vec<(Operator, Expression)>),
    Call(Function, Vec<Expression>),
    Exists(Box<Group>),
}

/// The use of variables by a pattern or an expression.
#[derive(Clone, Default)]
pub(crate) struct Footprint {
    /// The variables that every solution binds.
    pub(crate) certain: Slots,
    /// The variables that a solution can bind. The standard calls them in-scope.
    pub(crate) possible: Slots,
    pub(crate) mentioned: Slots,
    /// Whether two evaluations can differ, as with `RAND()`.
    pub(crate) is_volatile: bool,
    /// Whether a solution proves that the active graph has a triple.
    pub(crate) has_triple: bool,
    pub(crate) has_exists: bool,
}

/// The content of a pair of braces.
pub(crate) struct Group {
    pub(crate) elements: Vec<Element>,
    pub(crate) footprint: Footprint,
    /// The variables whose values from outside would change the solutions, instead of only selecting some of them.
    pub(crate) hidden: Slots,
    /// The positions of the elements in the order of their execution.
    pub(crate) order: OnceCell<Vec<usize>>,
}

pub(crate) struct Element {
    pub(crate) kind: Kind,
    pub(crate) footprint: Footprint,
    /// The solutions by active graph, if they have been materialized.
    pub(crate) solutions: RefCell<HashMap<Option<Term>, Materialized>>,
}

pub(crate) struct Materialized {
    /// The values that an enclosing `EXISTS` has substituted for the mentioned variables.
    pub(crate) substituted: Vec<Option<Term>>,
    pub(crate) table: Rc<Table>,
}

pub(crate) enum Kind {
    Triple(Box<Scan>, [Operand; 3]),
    Path(Box<PathPattern>),
    /// A nested group is a union with one branch.
    Union(Vec<Group>),
    Graph(Operand, Box<Group>),
    Values(Vec<Slot>, Box<Table>),
    /// A subquery, and the outer slots of its projection.
    Select(Vec<Slot>, Box<Select>),
    /// The right side and the conditions of a left join.
    Optional(Box<Element>, Vec<Expression>),
    Minus(Box<Element>),
    Bind(Slot, Expression),
    Filter(Expression),
}

/// The reader of the triples that have some constant terms.
#[derive(Default)]
pub(crate) struct Scan {
    pub(crate) constants: [Option<Term>; 3],
    /// The number of lookups so far.
    pub(crate) lookups: Cell<usize>,
    /// The number of matching entries, and the limit at which the count has stopped.
    pub(crate) sample: Cell<(usize, usize)>,
    /// All matching quads, once reading them has become cheaper than further lookups.
    pub(crate) table: OnceCell<Table>,
}

pub(crate) enum Path {
    Link(Box<Scan>),
    /// A link with any predicate except these.
    Negated(Box<Scan>, Vec<Term>),
    Inverse(Box<Path>),
    Sequence(Vec<Path>),
    Alternative(Vec<Path>),
    Repeat {
        path: Box<Path>,
        is_optional: bool,
        is_unbounded: bool,
    },
}

/// A path with `*`, `+` or `?` between a subject and an object.
pub(crate) struct PathPattern {
    pub(crate) path: Path,
    pub(crate) ends: [Operand; 2],
    /// The most recent search: its graph and start, whether it ran backwards, and the nodes that it has reached.
    pub(crate) recent: RefCell<Option<(SearchKey, Rc<OrderedSet<Term>>)>>,
}

pub(crate) type SearchKey = ([Term; 2], bool);

pub(crate) struct Select {
    /// The number of slots of a row.
    pub(crate) width: usize,
    pub(crate) pattern: Group,
    pub(crate) grouping: Option<Grouping>,
    /// The steps after the grouping: `HAVING`, `VALUES` and the expressions of the projection.
    pub(crate) tail: Group,
    pub(crate) order: Vec<SortKey>,
    pub(crate) projection: Vec<Slot>,
    pub(crate) is_distinct: bool,
    pub(crate) offset: usize,
    pub(crate) limit: Option<usize>,
}

pub(crate) struct SortKey {
    pub(crate) expression: Expression,
    pub(crate) is_descending: bool,
}

pub(crate) struct Grouping {
    pub(crate) keys: Vec<Slot>,
    pub(crate) aggregates: Vec<Aggregate>,
    /// The variables that `COUNT(DISTINCT *)` compares. Blank nodes and the inner nodes of paths are not among them.
    pub(crate) named: Vec<Slot>,
}

pub(crate) struct Aggregate {
    pub(crate) function: SetFunction,
    /// `None` stands for `*`.
    pub(crate) argument: Option<Expression>,
    pub(crate) is_distinct: bool,
    pub(crate) result: Slot,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum SetFunction {
    Count,
    Sum,
    Average,
    Min,
    Max,
    Sample,
    /// `GROUP_CONCAT`, with its separator.
    Concat(String),
}

/// A triple and its graph. A blank node in it stands for a new one in each solution.
pub(crate) struct Template {
    pub(crate) triple: [Operand; 3],
    pub(crate) graph: Operand,
}

/// The graphs that `FROM` or `USING` selects.
#[derive(Clone, Default)]
pub(crate) struct GraphSelection {
    pub(crate) default: BTreeSet<String>,
    /// `None` selects all named graphs.
    pub(crate) named: Option<BTreeSet<String>>,
}

impl Operand {
    pub(crate) fn slot(&self) -> Option<Slot> {
        if let Self::Variable(slot) = self { Some(*slot) } else { None }
    }

    pub(crate) fn constant(&self) -> Option<&Term> {
        if let Self::Constant(term) = self { Some(term) } else { None }
    }

    pub(crate) fn value<'a>(&'a self, cells: &'a [Option<Term>]) -> Option<&'a Term> {
        self.constant().or_else(|| cells[self.slot()?].as_ref())
    }
}

impl Expression {
    pub(crate) fn variable(slot: Slot) -> Self {
        Self::Operand(Operand::Variable(slot))
    }

    pub(crate) fn constant(term: Term) -> Self {
        Self::Operand(Operand::Constant(term))
    }

    /// Calls `visit` for this expression and all its parts, except those within `EXISTS`.
    pub(crate) fn walk(&self, visit: &mut impl FnMut(&Self)) {
        visit(self);
        match self {
            Self::Arithmetic(first, rest) => {
                first.walk(visit);
                for (_, operand) in rest {
                    operand.walk(visit);
                }
            }
            Self::Call(_, arguments) => arguments.iter().for_each(|it| it.walk(visit)),
            Self::Operand(_) | Self::Exists(_) => {}
        }
    }

    /// Returns a variable and terms, if the expression can be true only where the variable is one of these terms.
    fn candidates(&self) -> Option<(Slot, Vec<Term>)> {
        let Self::Call(function, arguments) = self else { return None };
        if *function == Function::Or {
            let all: Vec<_> = arguments.iter().map(Self::candidates).collect::<Option<_>>()?;
            let slot = all.first().map(|it| it.0).filter(|slot| all.iter().all(|it| it.0 == *slot));
            return Some((slot?, all.into_iter().flat_map(|it| it.1).collect()));
        }
        let (Function::Equal | Function::SameTerm | Function::In) = function else { return None };
        let [Self::Operand(Operand::Variable(slot)), others @ ..] = &arguments[..] else {
            return None;
        };
        // Other literals equal terms that differ from them, as 1 equals 1.0.
        let terms = others.iter().map(|other| match other {
            Self::Operand(Operand::Constant(it)) if it.is_iri() || it.datatype() == STRING => {
                Some(it.clone())
            }
            _ => None,
        });
        Some((*slot, terms.collect::<Option<_>>()?))
    }
}

impl Footprint {
    /// Returns the footprint of a pattern that always binds these variables.
    fn binding(slots: impl IntoIterator<Item = Slot>) -> Self {
        let certain: Slots = slots.into_iter().collect();
        Self { possible: certain.clone(), mentioned: certain.clone(), certain, ..Self::default() }
    }

    fn mention(&mut self, other: &Self) {
        self.mentioned.extend(&other.mentioned);
        self.is_volatile |= other.is_volatile;
    }

    fn allow(&mut self, other: &Self) {
        self.mention(other);
        self.possible.extend(&other.possible);
    }

    fn join(&mut self, other: &Self) {
        self.allow(other);
        self.certain.extend(&other.certain);
        self.has_triple |= other.has_triple;
    }

    fn read(&mut self, expression: &Expression) {
        expression.walk(&mut |part| match part {
            Expression::Operand(operand) => self.mentioned.extend(operand.slot()),
            Expression::Call(function, _) => self.is_volatile |= function.is_volatile(),
            Expression::Exists(group) => {
                self.mention(&group.footprint);
                self.has_exists = true;
            }
            Expression::Arithmetic(..) => {}
        });
    }

    fn of(kind: &Kind) -> Self {
        let mut footprint = Self::default();
        match kind {
            Kind::Triple(_, operands) => {
                footprint = Self::binding(operands.iter().filter_map(Operand::slot));
                footprint.has_triple = true;
            }
            Kind::Path(pattern) => {
                footprint = Self::binding(pattern.ends.iter().filter_map(Operand::slot));
                footprint.has_triple = !pattern.path.can_be_empty();
            }
            Kind::Union(groups) => {
                footprint = groups[0].footprint.clone();
                for other in groups[1..].iter().map(|it| &it.footprint) {
                    footprint.allow(other);
                    footprint.certain.retain(|it| other.certain.contains(it));
                    footprint.has_triple &= other.has_triple;
                }
            }
            Kind::Graph(name, group) => {
                footprint = Self::binding(name.slot());
                footprint.join(&group.footprint);
                footprint.has_triple = false;
            }
            Kind::Values(slots, table) => {
                footprint = Self::binding(slots.iter().copied());
                footprint.certain = table.full_columns().map(|it| slots[it]).collect();
            }
            Kind::Select(slots, select) => {
                footprint = Self::binding(slots.iter().copied());
                let is_key = |it| select.grouping.as_ref().is_none_or(|by| by.keys.contains(it));
                let pairs = slots.iter().zip(&select.projection);
                let certain = &select.pattern.footprint.certain;
                let pairs = pairs.filter(|(_, inner)| certain.contains(inner) && is_key(inner));
                footprint.certain = pairs.map(|(outer, _)| *outer).collect();
            }
            Kind::Optional(right, conditions) => {
                footprint.allow(&right.footprint);
                for condition in conditions {
                    footprint.read(condition);
                }
            }
            Kind::Minus(right) => footprint.mention(&right.footprint),
            Kind::Bind(slot, expression) => {
                footprint.read(expression);
                footprint.possible.insert(*slot);
            }
            Kind::Filter(expression) => footprint.read(expression),
        }
        footprint
    }
}

impl Group {
    /// Analyzes the elements of a group, among which the filters come last.
    pub(crate) fn new(elements: Vec<Element>) -> Self {
        let (mut footprint, mut hidden) = (Footprint::default(), Slots::new());
        for element in &elements {
            if !element.is_join() {
                hidden.extend(element.footprint.mentioned.difference(&footprint.certain));
            }
            footprint.join(&element.footprint);
            footprint.mentioned.extend(&element.footprint.possible);
        }
        Self { elements, footprint, hidden, order: OnceCell::new() }
    }

    /// Returns steps that run in the given order, and see all variables.
    pub(crate) fn sequence(elements: Vec<Element>) -> Self {
        let order = (0..elements.len()).collect::<Vec<_>>().into();
        Self { hidden: Slots::new(), order, ..Self::new(elements) }
    }

    /// Returns the variables that filters restrict to some terms. A join with these terms can use an index.
    pub(crate) fn restrictions(&self) -> Vec<(Slot, Vec<Term>)> {
        let restrictions = self.elements.iter().filter_map(|element| match &element.kind {
            Kind::Filter(condition) => condition.candidates(),
            _ => None,
        });
        // A join at the start would repeat a later `BIND`, which must draw its random value once.
        restrictions
            .filter(|it| !self.hidden.contains(&it.0) && !self.footprint.is_volatile)
            .collect()
    }
}

impl Element {
    pub(crate) fn new(kind: Kind) -> Self {
        Self { footprint: Footprint::of(&kind), kind, solutions: RefCell::default() }
    }

    /// Returns whether the element is joined with those before it. Consecutive joins can run in any order.
    pub(crate) fn is_join(&self) -> bool {
        !matches!(self.kind, Kind::Optional(..) | Kind::Minus(_) | Kind::Bind(..) | Kind::Filter(_))
    }
}

impl Kind {
    pub(crate) fn triple(operands: [Operand; 3]) -> Self {
        let constants = operands.each_ref().map(|it| it.constant().cloned());
        Self::Triple(Box::new(Scan { constants, ..Scan::default() }), operands)
    }
}

impl Path {
    /// Returns whether the path connects each node with itself.
    pub(crate) fn can_be_empty(&self) -> bool {
        match self {
            Self::Link(_) | Self::Negated(..) => false,
            Self::Inverse(path) => path.can_be_empty(),
            Self::Sequence(paths) => paths.iter().all(Self::can_be_empty),
            Self::Alternative(paths) => paths.iter().any(Self::can_be_empty),
            Self::Repeat { path, is_optional, .. } => *is_optional || path.can_be_empty(),
        }
    }
}

impl Template {
    /// Returns the triple for a solution, unless it has an unbound variable or is not valid.
    pub(crate) fn instantiate(
        &self,
        cells: &[Option<Term>],
        blank_node: impl Fn(&str) -> Term,
    ) -> Option<[Term; 3]> {
        let [s, p, o] = self.triple.each_ref().map(|operand| match operand {
            Operand::Constant(term) if term.is_blank() => Some(blank_node(term.text())),
            other => other.value(cells).cloned(),
        });
        Some([s?, p?, o?]).filter(crate::term::is_valid_triple)
    }
}

impl GraphSelection {
    /// Returns the selection of a request without `FROM`, given the name of its default graph.
    pub(crate) fn with_default(name: &str) -> Self {
        Self { default: [name.to_owned()].into(), named: None }
    }
}
