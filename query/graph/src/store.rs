//! The interface to the storage of a graph.

use std::any::Any;
use std::collections::BTreeSet;

use crate::budget::Budget;
use crate::error::{Error, ErrorClass, Result};
use crate::image::Overlay;
use crate::value::{Name, Properties, Value};

/// The content of a node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Node {
    /// The labels, each once.
    pub labels: Vec<Name>,
    /// The properties. Null stands for a value with a number that a float would change, and reading it is an error.
    pub properties: Properties,
}

/// The content of a relationship.
#[derive(Clone, Debug, PartialEq)]
pub struct Edge {
    /// The relationship type.
    pub kind: Name,
    /// The id of the node at which it starts.
    pub source: i64,
    /// The id of the node at which it ends.
    pub target: i64,
    /// The properties, as those of a [`Node`].
    pub properties: Properties,
}

/// A relationship as one of its nodes sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Hop {
    /// The id of the other node.
    pub node: i64,
    /// The id of the relationship.
    pub edge: i64,
}

/// One of the two lists of relationships that a node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The relationships that start at the node.
    Outgoing,
    /// The relationships that end at the node.
    Incoming,
}

/// Nodes or relationships. Each kind has its own ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntityKind {
    /// A node.
    Node,
    /// A relationship.
    Relationship,
}

/// One state of a graph, with the changes of the current statement.
///
/// The default methods describe a read-only graph whose content is all in its [`Overlay`].
#[expect(clippy::missing_errors_doc, reason = "every method fails if the storage does")]
pub trait Store: Any + Send + Sync {
    /// Returns all nodes with their ids.
    fn nodes(&self) -> Box<dyn Iterator<Item = Result<(i64, Node)>> + '_> {
        Box::new(std::iter::empty())
    }

    /// Returns a node, if it exists.
    fn node(&self, _id: i64) -> Result<Option<Node>> {
        Ok(None)
    }

    /// Returns a relationship, if it exists.
    fn edge(&self, _id: i64) -> Result<Option<Edge>> {
        Ok(None)
    }

    /// Returns the relationships on one side of a node that have the type `kind`, or any type. They are sorted by type, by the
    /// other node and by id.
    fn hops(&self, _node: i64, _side: Side, _kind: Option<&str>) -> Result<Vec<Hop>> {
        Ok(Vec::new())
    }

    /// Returns the nodes that have a label, and one of the values in a property. Returns `None` if there is no such index.
    fn seek(&self, _label: &str, _key: &str, _values: &[Value]) -> Result<Option<Vec<i64>>> {
        Ok(None)
    }

    /// Returns a copy of the graph in memory, if the store has one.
    fn overlay(&self) -> Option<&Overlay> {
        None
    }

    /// Signals that the statement reads much of the graph, so that an overlay is worth its cost.
    fn prepare_overlay(&self, _budget: &Budget) -> Result<()> {
        Ok(())
    }

    /// Returns an unused id.
    fn new_id(&mut self, _kind: EntityKind) -> Result<i64> {
        Err(read_only())
    }

    /// Adds, replaces or deletes a node. A deleted node has no relationships.
    fn set_node(&mut self, _id: i64, _node: Option<&Node>) -> Result<()> {
        Err(read_only())
    }

    /// Adds, replaces or deletes a relationship. Its nodes exist.
    fn set_edge(&mut self, _id: i64, _edge: Option<&Edge>) -> Result<()> {
        Err(read_only())
    }
}

impl Node {
    /// Appends the labels that the node lacks.
    pub(crate) fn add_labels(&mut self, labels: impl IntoIterator<Item = Name>) {
        let mut known: BTreeSet<_> = self.labels.iter().cloned().collect();
        self.labels.extend(labels.into_iter().filter(|it| known.insert(Name::clone(it))));
    }
}

fn read_only() -> Error {
    Error::new(ErrorClass::Unsupported, "", "the graph is read-only")
}
