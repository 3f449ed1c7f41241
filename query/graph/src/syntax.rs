//! The syntax tree of a query. The grammar is that of openCypher 9, with a few additions of Neo4j.

mod clause;
mod expression;
mod lexer;
mod parser;
mod pattern;

use std::sync::Arc;

use crate::error::Result;
use crate::limits::PARSER_STACK_BYTES;
use crate::value::{Name, Value};

/// A query whose syntax is valid.
#[derive(Debug)]
pub struct Query {
    pub(crate) text: Arc<str>,
    /// The operands of `UNION`, or else the only part. An index command has none.
    pub(crate) parts: Vec<Vec<Clause>>,
    /// Whether the parts are joined by `UNION` without `ALL`.
    pub(crate) is_distinct: bool,
    index_command: Option<IndexCommand>,
}

/// A statement that creates or drops an index or a uniqueness constraint. The owner of the store executes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexCommand {
    /// `CREATE INDEX` or `CREATE CONSTRAINT`.
    Create {
        /// The name, if the statement has one.
        name: Option<Name>,
        /// Whether the statement has `IF NOT EXISTS`.
        may_exist: bool,
        /// The label of the indexed nodes.
        label: Name,
        /// The indexed property.
        key: Name,
        /// Whether no two of these nodes may have the same value.
        is_unique: bool,
    },
    /// `DROP INDEX` or `DROP CONSTRAINT`.
    Drop {
        /// The name.
        name: Name,
        /// Whether the statement has `IF EXISTS`.
        may_be_missing: bool,
    },
}

/// A position in the text of a query, in bytes. All positions are equal, so that trees are compared by their meaning.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position(pub(crate) usize);

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Clause {
    pub(crate) kind: ClauseKind,
    pub(crate) at: Position,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ClauseKind {
    Match(Match),
    Unwind(Expr, Name),
    Call(ProcedureCall),
    With(Projection),
    Return(Projection),
    Create(Vec<Pattern>),
    Merge {
        pattern: Pattern,
        on_create: Vec<Assignment<Expr>>,
        on_match: Vec<Assignment<Expr>>,
    },
    /// `SET` or `REMOVE`.
    Set(Vec<Assignment<Expr>>),
    Delete {
        targets: Vec<Expr>,
        is_detach: bool,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Match {
    pub(crate) patterns: Vec<Pattern>,
    pub(crate) condition: Option<Expr>,
    pub(crate) is_optional: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ProcedureCall {
    pub(crate) name: Name,
    /// `None` if the call has no parentheses, and takes its arguments from parameters.
    pub(crate) arguments: Option<Vec<Expr>>,
    pub(crate) yields: Yields,
    pub(crate) condition: Option<Expr>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Yields {
    Nothing,
    All,
    /// Result columns of the procedure, each with its variable.
    Listed(Vec<(Name, Name)>),
}

/// The content of `WITH` or `RETURN`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Projection {
    pub(crate) is_distinct: bool,
    pub(crate) has_star: bool,
    pub(crate) items: Vec<Item>,
    pub(crate) order: Vec<SortKey<Expr>>,
    pub(crate) skip: Option<Expr>,
    pub(crate) limit: Option<Expr>,
    pub(crate) condition: Option<Expr>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Item {
    pub(crate) expr: Expr,
    /// The alias, the variable, or else the text of the expression.
    pub(crate) name: Name,
    /// Whether the name is an alias or a variable.
    pub(crate) is_named: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SortKey<E> {
    pub(crate) expr: E,
    pub(crate) is_descending: bool,
}

/// An item of `SET` or `REMOVE`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Assignment<E> {
    pub(crate) target: E,
    pub(crate) change: Change,
    /// Null for a change of labels.
    pub(crate) value: E,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Change {
    Property(Name),
    ReplaceProperties,
    AddProperties,
    AddLabels(Vec<Name>),
    RemoveLabels(Vec<Name>),
}

/// A chain of nodes. Each relationship joins the node with the same index and the next one.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Pattern {
    pub(crate) variable: Option<Name>,
    pub(crate) shortest: Option<Shortest>,
    pub(crate) nodes: Vec<Element>,
    pub(crate) edges: Vec<EdgePattern>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortest {
    One,
    All,
}

/// The text between the parentheses of a node or the brackets of a relationship.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Element {
    pub(crate) variable: Option<Name>,
    /// Groups of alternative labels, which must all match. A relationship has at most one group.
    pub(crate) labels: Vec<Vec<Name>>,
    /// A map or a parameter.
    pub(crate) properties: Option<Expr>,
    pub(crate) at: Position,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EdgePattern {
    pub(crate) element: Element,
    pub(crate) direction: Direction,
    /// The least and the greatest number of relationships, if the pattern has a `*`.
    pub(crate) length: Option<(usize, usize)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Outgoing,
    Incoming,
    Either,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Expr {
    pub(crate) form: Form,
    pub(crate) operands: Vec<Expr>,
    pub(crate) at: Position,
    /// The number of levels below this one, including those within subqueries.
    height: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Form {
    Literal(Value),
    Parameter(Name),
    Variable(Name),
    Operator(Operator),
    /// A call. The name is in lower case, and is [`COUNT_ROWS`] for `count(*)`.
    Call {
        name: Name,
        is_distinct: bool,
    },
    /// A loop with its variable. The operands are the list, the condition and the result for an element.
    Iteration(Iteration, Name),
    /// `reduce`. The operands are the list, the first value and the next value.
    Reduce {
        accumulator: Name,
        variable: Name,
    },
    /// A pattern as a condition.
    Pattern(Box<Pattern>),
    /// A subquery. The only operand is evaluated for each of its rows.
    Subquery(Subquery, Vec<Clause>),
}

/// The name of the function in `count(*)`.
pub(crate) const COUNT_ROWS: &str = "count(*)";

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Operator {
    And,
    Or,
    Xor,
    Not,
    /// A chain such as `a < b <= c`, with one comparison between each two operands.
    Compare(Vec<Comparison>),
    Arithmetic(Arithmetic),
    Negate,
    Identity,
    IsNull,
    IsNotNull,
    In,
    StartsWith,
    EndsWith,
    Contains,
    MatchesRegex,
    Property(Name),
    Subscript,
    Slice,
    HasLabel(Name),
    /// The condition that a variable of a pattern is a node. Only the planner produces it.
    IsNode,
    List,
    Map(Vec<Name>),
    /// The operands are pairs of a condition and a result, and then the default.
    Case,
    /// The operands are a value, pairs of a candidate and a result, and then the default.
    SimpleCase,
    Coalesce,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Iteration {
    /// A list comprehension.
    Collect,
    All,
    Any,
    None,
    Single,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subquery {
    /// A pattern comprehension.
    Collect,
    Count,
    Exists,
}

impl Query {
    /// Parses one query.
    ///
    /// # Errors
    /// Fails with the line and column if the text is invalid or exceeds a limit.
    pub fn parse(text: &str) -> Result<Self> {
        let parse = || parser::Parser::new(text)?.query();
        let query = stacker::maybe_grow(PARSER_STACK_BYTES, PARSER_STACK_BYTES, parse);
        query.map_err(|error| error.locate(text))
    }

    /// Returns whether the query can change the graph or its indexes.
    #[must_use]
    pub fn is_write(&self) -> bool {
        self.index_command.is_some() || self.parts.iter().flatten().any(Clause::is_update)
    }

    /// Returns whether the query returns rows.
    #[must_use]
    pub fn has_result(&self) -> bool {
        matches!(
            self.parts.first().map(Vec::as_slice),
            Some(
                [.., Clause { kind: ClauseKind::Return(_), .. }]
                    | [Clause { kind: ClauseKind::Call(_), .. }]
            )
        )
    }

    /// Returns the statement if it is one for indexes.
    #[must_use]
    pub fn index_command(&self) -> Option<&IndexCommand> {
        self.index_command.as_ref()
    }
}

impl PartialEq for Position {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Clause {
    pub(crate) fn is_update(&self) -> bool {
        use ClauseKind::{Create, Delete, Merge, Set};
        matches!(self.kind, Create(_) | Merge { .. } | Set(_) | Delete { .. })
    }
}

impl Direction {
    pub(crate) fn reversed(self) -> Self {
        match self {
            Self::Outgoing => Self::Incoming,
            Self::Incoming => Self::Outgoing,
            Self::Either => Self::Either,
        }
    }
}

impl Expr {
    pub(crate) fn leaf(form: Form, at: Position) -> Self {
        Self { form, operands: Vec::new(), at, height: 0 }
    }

    /// Returns whether the expression can depend on a variable. Every subquery can.
    pub(crate) fn may_use(&self, variable: &Name) -> bool {
        match &self.form {
            Form::Variable(name) => name == variable,
            Form::Pattern(_) | Form::Subquery(..) => true,
            _ => self.operands.iter().any(|it| it.may_use(variable)),
        }
    }
}
