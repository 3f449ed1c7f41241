//! Reads a graph from its adjacency index where that is current, and from its store otherwise.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use crate::budget::Budget;
use crate::error::{Error, ErrorClass, Result};
use crate::image::{Changes, Image, Overlay};
use crate::limits::STORE_READS_MAX;
use crate::store::{Edge, Hop, Node, Side, Store};
use crate::syntax::Direction;
use crate::typing::Type;
use crate::value::{Name, Properties, Value};

/// A view of a graph that does not change while the view exists.
pub struct GraphReader<'a> {
    pub(crate) store: &'a dyn Store,
    pub(crate) budget: &'a Budget,
    /// The number of entries that have come from the store.
    store_reads: &'a Cell<usize>,
    /// The node that has last come from the store. A query usually reads several properties of a node in a row.
    last_node: RefCell<Option<(i64, Rc<Node>)>>,
}

impl<'a> GraphReader<'a> {
    pub(crate) fn new(store: &'a dyn Store, budget: &'a Budget, reads: &'a Cell<usize>) -> Self {
        Self { store, budget, store_reads: reads, last_node: RefCell::default() }
    }

    /// Returns the image, unless `id` is in the set of changes that `select` returns.
    #[inline]
    fn image(&self, id: i64, select: fn(&Changes) -> &BTreeSet<i64>) -> Option<&'a Image> {
        let overlay = self.store.overlay()?;
        (!select(&overlay.changes).contains(&id)).then_some(&overlay.image)
    }

    fn count_reads(&self, count: usize) -> Result<()> {
        self.budget.spend(count)?;
        let before = self.store_reads.replace(self.store_reads.get() + count);
        if (before..before + count).contains(&STORE_READS_MAX) {
            self.store.prepare_overlay(self.budget)?;
        }
        Ok(())
    }

    /// Visits the ids of the nodes that have a label, or of all nodes.
    pub(crate) fn scan<E: From<Error>>(
        &self,
        label: Option<&Name>,
        visit: &mut dyn FnMut(i64) -> Result<(), E>,
    ) -> Result<(), E> {
        let is_wanted = |node: &Node| label.is_none_or(|it| node.labels.contains(it));
        let Some(overlay) = self.store.overlay() else {
            for entry in self.store.nodes() {
                self.budget.check()?;
                self.count_reads(1)?;
                let (id, node) = entry?;
                if is_wanted(&node) {
                    self.last_node.replace(Some((id, Rc::new(node))));
                    visit(id)?;
                }
            }
            return Ok(());
        };
        let changed = &overlay.changes.nodes;
        for id in overlay.image.node_ids(label).filter(|id| !changed.contains(id)) {
            self.budget.check()?;
            visit(id)?;
        }
        for &id in changed {
            self.budget.check()?;
            if self.find_node(id)?.is_some_and(|it| is_wanted(&it)) {
                visit(id)?;
            }
        }
        Ok(())
    }

    pub(crate) fn find_node(&self, id: i64) -> Result<Option<Rc<Node>>> {
        if let Some(image) = self.image(id, |it| &it.nodes) {
            return Ok(image.node(id)?.map(Rc::new));
        }
        if let Some((_, node)) = self.last_node.borrow().as_ref().filter(|it| it.0 == id) {
            return Ok(Some(Rc::clone(node)));
        }
        self.count_reads(1)?;
        let node = self.store.node(id)?.map(Rc::new);
        self.last_node.replace(node.clone().map(|it| (id, it)));
        Ok(node)
    }

    pub(crate) fn find_edge(&self, id: i64) -> Result<Option<Edge>> {
        match self.image(id, |it| &it.edges) {
            Some(image) => image.edge(id),
            None => self.count_reads(1).and_then(|()| self.store.edge(id)),
        }
    }

    pub(crate) fn node(&self, id: i64) -> Result<Rc<Node>> {
        self.find_node(id)?.ok_or_else(|| deleted("node", id))
    }

    pub(crate) fn edge(&self, id: i64) -> Result<Edge> {
        self.find_edge(id)?.ok_or_else(|| deleted("relationship", id))
    }

    pub(crate) fn has_label(&self, id: i64, label: &Name) -> Result<bool> {
        Ok(match self.image(id, |it| &it.nodes) {
            Some(image) => image.labels(id).is_some_and(|it| it.contains(label)),
            None => self.find_node(id)?.is_some_and(|it| it.labels.contains(label)),
        })
    }

    pub(crate) fn node_property(&self, id: i64, key: &str) -> Result<Value> {
        let found = self.image(id, |it| &it.nodes).and_then(|it| it.node_property(id, key));
        found.unwrap_or_else(|| Ok(self.node(id)?.properties.get(key).cloned().into()))
    }

    pub(crate) fn edge_property(&self, id: i64, key: &str) -> Result<Value> {
        let found = self.image(id, |it| &it.edges).and_then(|it| it.edge_property(id, key));
        found.unwrap_or_else(|| Ok(self.edge(id)?.properties.remove(key).into()))
    }

    /// Returns the properties of a node or relationship, or the entries of a map.
    pub(crate) fn properties(&self, value: &Value) -> Result<Properties> {
        match value {
            Value::Node(id) => all_readable(self.node(*id)?.properties.clone()),
            Value::Relationship(id) => all_readable(self.edge(*id)?.properties),
            Value::Map(entries) => Ok(Properties::clone(entries)),
            other => Err(other.mismatch(Type::RECORD)),
        }
    }

    pub(crate) fn has_labels(&self, id: i64, labels: &[Name]) -> Result<bool> {
        labels.iter().try_fold(true, |has_all, label| Ok(has_all && self.has_label(id, label)?))
    }

    /// Returns the relationships of a node that have one of the distinct `kinds`, or any type if there are none, and whose other
    /// node has all `labels`. A relationship from the node to itself occurs once.
    pub(crate) fn hops(
        &self,
        node: i64,
        direction: Direction,
        kinds: &[Name],
        labels: &[Name],
    ) -> Result<Cow<'a, [Hop]>> {
        let side = match direction {
            Direction::Outgoing | Direction::Either => Side::Outgoing,
            Direction::Incoming => Side::Incoming,
        };
        let mut hops = self.side(node, side, kinds.first(), labels)?;
        for kind in kinds.iter().skip(1) {
            hops.to_mut().extend_from_slice(&self.side(node, side, Some(kind), labels)?);
        }
        if direction == Direction::Either {
            let incoming = self.hops(node, Direction::Incoming, kinds, labels)?;
            hops.to_mut().extend(incoming.iter().filter(|it| it.node != node));
        }
        Ok(hops)
    }

    fn side(
        &self,
        node: i64,
        side: Side,
        kind: Option<&Name>,
        labels: &[Name],
    ) -> Result<Cow<'a, [Hop]>> {
        let kind = kind.map(|it| &**it);
        let overlay = self.store.overlay().filter(|it| !it.changes.adjacent.contains(&node));
        let hops: Cow<'a, [Hop]> = if let Some(overlay) = overlay {
            overlay.image.hops(node, side, kind).into()
        } else {
            let hops = self.store.hops(node, side, kind)?;
            self.count_reads(1 + hops.len()).map(|()| hops.into())?
        };
        let are_labelled = |Overlay { image, changes }: &Overlay| {
            image.always_reaches(side, kind, labels)
                && (changes.nodes.is_empty()
                    || !hops.iter().any(|it| changes.nodes.contains(&it.node)))
        };
        if labels.is_empty() || overlay.is_some_and(are_labelled) {
            return Ok(hops);
        }
        self.budget.spend(hops.len())?;
        let keep = |hop: &Hop| self.has_labels(hop.node, labels).map(|it| it.then_some(*hop));
        hops.iter().map(keep).filter_map(Result::transpose).collect()
    }
}

/// Fails if a stored property stands for a number that a float would change.
pub(crate) fn readable(key: &str, value: Value) -> Result<Value> {
    if value.is_null() {
        return Err(Error::out_of_range(format_args!(
            "the property `{key}` has a number with more digits than a float: \
             read it with GRAPH_TABLE or JOIN GRAPH, or leave it out of the graph's PROPERTIES"
        )));
    }
    Ok(value)
}

pub(crate) fn all_readable(properties: Properties) -> Result<Properties> {
    if let Some((key, value)) = properties.iter().find(|it| it.1.is_null()) {
        readable(key, value.clone())?;
    }
    Ok(properties)
}

fn deleted(kind: &str, id: i64) -> Error {
    let message = format!("the {kind} with the id {id} has been deleted");
    Error::new(ErrorClass::EntityNotFound, "DeletedEntityAccess", message)
}
