//! Applies the clauses that change a graph. Each is applied to all rows before the next one.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::{Context, GraphState, Scratch, is_done};
use crate::budget::Lease;
use crate::error::{Error, ErrorClass, Result};
use crate::plan::{Creation, Expr, Merge, Update};
use crate::store::{Edge, EntityKind, Node};
use crate::syntax::{Assignment, Change, Direction};
use crate::typing::Type;
use crate::value::{Name, Properties, Value};

/// The types that a property can have, also as the elements of a list.
const STORABLE: Type = Type::NUMBER.or(Type::BOOLEAN).or(Type::STRING).or(Type::TEMPORAL);

/// The memory that the id of a deleted node or the type of a deleted relationship takes.
const DELETION_BYTES: usize = 64;

/// The memory that an entry in the set of changed nodes and relationships takes.
const CHANGED_BYTES: usize = 32;

/// The writer of a sequence of updates.
pub(crate) struct Updater<'a> {
    state: &'a mut GraphState,
    scratch: &'a Scratch,
    /// The nodes whose deletion waits, because a later row or clause may delete their relationships.
    deleted_nodes: BTreeSet<i64>,
    memory: Lease<'a>,
}

/// The treatment of null in the properties of a new node or relationship.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Nulls {
    Omit,
    /// `MERGE` would never find what it has created.
    Reject,
}

/// An assignment that has been evaluated for one row.
struct Write<'c> {
    target: Value,
    change: &'c Change,
    value: Value,
}

impl<'a> Updater<'a> {
    pub(crate) fn new(state: &'a mut GraphState, scratch: &'a Scratch) -> Result<Self> {
        Ok(Self {
            state,
            scratch,
            deleted_nodes: BTreeSet::new(),
            memory: scratch.budget.lease(0)?,
        })
    }

    /// Applies updates to rows. `MERGE` can add rows.
    pub(crate) fn apply(mut self, updates: &[Update], rows: &mut Vec<Vec<Value>>) -> Result<()> {
        for update in updates {
            if !matches!(update, Update::Delete { .. }) {
                self.delete_nodes()?;
            }
            match update {
                Update::Create(creations) => {
                    for row in &mut *rows {
                        self.scratch.budget.check()?;
                        self.create(creations, Nulls::Omit, row)?;
                    }
                }
                Update::Set(assignments) => self.assign(assignments, rows)?,
                Update::Delete { targets, is_detach } => {
                    for row in &mut *rows {
                        for target in self.context().evaluate_all(targets, row)? {
                            self.delete(&target, *is_detach)?;
                        }
                    }
                }
                Update::Merge(merge) => {
                    for row in std::mem::take(rows) {
                        self.scratch.budget.check()?;
                        rows.append(&mut self.merge(merge, row)?);
                    }
                }
            }
        }
        self.delete_nodes()
    }

    fn context(&self) -> Context<'_> {
        Context { is_updating: true, ..Context::new(self.state, self.scratch) }
    }

    fn merge(&mut self, merge: &Merge, mut row: Vec<Value>) -> Result<Vec<Vec<Value>>> {
        let mut matches = Vec::new();
        is_done(self.context().find_matches(&merge.moves, &mut row, &mut |row| {
            self.scratch.budget.reserve(if matches.is_empty() { 0 } else { size_of_val(row) })?;
            matches.push(row.to_vec());
            Ok(())
        }))?;
        if matches.is_empty() {
            self.create(&merge.creations, Nulls::Reject, &mut row)?;
            let mut created = vec![row];
            self.assign(&merge.on_create, &mut created)?;
            return Ok(created);
        }
        self.assign(&merge.on_match, &mut matches)?;
        Ok(matches)
    }

    fn create(&mut self, creations: &[Creation], nulls: Nulls, row: &mut [Value]) -> Result<()> {
        for creation in creations {
            match creation {
                Creation::Node { slot, labels, properties } => {
                    let mut node = Node {
                        labels: Vec::new(),
                        properties: self.new_properties(properties, nulls, row)?,
                    };
                    node.add_labels(labels.iter().cloned());
                    let id = self.state.store.new_id(EntityKind::Node)?;
                    self.set_node(id, Some(&node))?;
                    row[*slot] = Value::Node(id);
                }
                Creation::Edge { slot, kind, ends, properties } => {
                    let [source, target] = ends.map(|it| match &row[it] {
                        Value::Node(id) => self.context().reader.node(*id).map(|_| *id),
                        other => Err(other.mismatch(Type::NODE)),
                    });
                    let (kind, properties) =
                        (Name::clone(kind), self.new_properties(properties, nulls, row)?);
                    let edge = Edge { kind, source: source?, target: target?, properties };
                    let id = self.state.store.new_id(EntityKind::Relationship)?;
                    self.set_edge(id, Some(&edge))?;
                    row[*slot] = Value::Relationship(id);
                }
                Creation::Path(slot, path) => row[*slot] = self.context().evaluate(path, row)?,
            }
        }
        Ok(())
    }

    fn new_properties(&self, map: &Expr, nulls: Nulls, row: &mut [Value]) -> Result<Properties> {
        let (context, mut properties) = (self.context(), Properties::new());
        let entries = context.reader.properties(&context.evaluate(map, row)?)?;
        if let Some((key, _)) = entries.iter().find(|it| nulls == Nulls::Reject && it.1.is_null()) {
            let message = format!("MERGE cannot create the property `{key}`, because it is null");
            return Err(Error::new(ErrorClass::Semantic, "MergeReadOwnWrites", message));
        }
        update_properties(&mut properties, entries).map(|()| properties)
    }

    /// Applies a `SET` clause, whose expressions read the graph from before the clause.
    ///
    /// A row whose target an earlier row has changed is evaluated again. It would otherwise overwrite that change, and
    /// `SET n.count = n.count + 1` would count only one of the rows.
    fn assign(&mut self, assignments: &[Assignment<Expr>], rows: &mut [Vec<Value>]) -> Result<()> {
        let scratch = self.scratch;
        let mut memory = scratch.budget.lease(rows.len() * size_of::<Vec<Write<'_>>>())?;
        let mut pending = Vec::with_capacity(rows.len());
        for row in &mut *rows {
            let writes = self.evaluate(assignments, row)?;
            let bytes = |it: &Write<'_>| size_of::<Write<'_>>() + CHANGED_BYTES + it.value.bytes();
            memory.grow(writes.iter().map(bytes).sum())?;
            pending.push(writes);
        }
        let mut changed = BTreeSet::<(EntityKind, i64)>::new();
        for (row, mut writes) in rows.iter_mut().zip(pending) {
            scratch.budget.check()?;
            if writes.iter().filter_map(Write::entity).any(|it| changed.contains(&it)) {
                writes = self.evaluate(assignments, row)?;
            }
            for write in writes {
                changed.extend(write.entity());
                self.write(write)?;
            }
        }
        Ok(())
    }

    /// Evaluates the assignments whose target is not null.
    fn evaluate<'c>(
        &self,
        assignments: &'c [Assignment<Expr>],
        row: &mut [Value],
    ) -> Result<Vec<Write<'c>>> {
        self.scratch.budget.check()?;
        let context = self.context();
        let mut writes = Vec::with_capacity(assignments.len());
        for Assignment { target, change, value } in assignments {
            let target = context.evaluate(target, row)?;
            if target.is_null() {
                continue;
            }
            let value = match (change, context.evaluate(value, row)?) {
                // The value is only an id, and its properties may change before the write.
                (
                    Change::ReplaceProperties | Change::AddProperties,
                    source @ (Value::Node(_) | Value::Relationship(_)),
                ) => Value::map(context.reader.properties(&source)?)?,
                (_, value) => value,
            };
            writes.push(Write { target, change, value });
        }
        Ok(writes)
    }

    fn write(&mut self, Write { target, change, value }: Write<'_>) -> Result<()> {
        let context = self.context();
        let entries = match change {
            Change::Property(key) => Properties::from([(Name::clone(key), value)]),
            Change::ReplaceProperties | Change::AddProperties => {
                context.reader.properties(&value)?
            }
            Change::AddLabels(_) | Change::RemoveLabels(_) => Properties::new(),
        };
        let update = |properties: &mut Properties| {
            properties.retain(|_, _| *change != Change::ReplaceProperties);
            update_properties(properties, entries)
        };
        match (&target, change) {
            (Value::Node(id), _) => {
                let mut node = Rc::unwrap_or_clone(context.reader.node(*id)?);
                match change {
                    Change::AddLabels(labels) => node.add_labels(labels.iter().cloned()),
                    Change::RemoveLabels(labels) => node.labels.retain(|it| !labels.contains(it)),
                    _ => update(&mut node.properties)?,
                }
                self.set_node(*id, Some(&node))
            }
            (_, Change::AddLabels(_) | Change::RemoveLabels(_)) => Err(target.mismatch(Type::NODE)),
            (Value::Relationship(id), _) => {
                let mut edge = context.reader.edge(*id)?;
                update(&mut edge.properties)?;
                self.set_edge(*id, Some(&edge))
            }
            _ => Err(target.mismatch(Type::ENTITY)),
        }
    }

    fn delete(&mut self, target: &Value, is_detach: bool) -> Result<()> {
        self.scratch.budget.check()?;
        match target {
            Value::Null => {}
            Value::Node(id) => {
                let edges = if is_detach { self.edges_of(*id)? } else { Vec::new() };
                edges
                    .into_iter()
                    .try_for_each(|it| self.delete(&Value::Relationship(it), is_detach))?;
                if self.deleted_nodes.insert(*id) {
                    self.memory.grow(DELETION_BYTES)?;
                }
            }
            Value::Relationship(id) => {
                if let Some(edge) = self.state.store.edge(*id)? {
                    self.scratch.budget.reserve(DELETION_BYTES)?;
                    self.state.deleted_kinds.insert(*id, edge.kind);
                    self.set_edge(*id, None)?;
                }
            }
            Value::Path(ids) => {
                let kinds = [Value::Node, Value::Relationship].into_iter().cycle();
                kinds
                    .zip(ids.iter())
                    .try_for_each(|(kind, id)| self.delete(&kind(*id), is_detach))?;
            }
            other => return Err(other.mismatch(Type::ENTITY | Type::PATH)),
        }
        Ok(())
    }

    fn edges_of(&self, node: i64) -> Result<Vec<i64>> {
        Ok(self
            .context()
            .reader
            .hops(node, Direction::Either, &[], &[])?
            .iter()
            .map(|it| it.edge)
            .collect())
    }

    fn delete_nodes(&mut self) -> Result<()> {
        for id in std::mem::take(&mut self.deleted_nodes) {
            self.scratch.budget.check()?;
            if !self.edges_of(id)?.is_empty() {
                let message =
                    format!("the node with the id {id} still has relationships; use DETACH DELETE");
                return Err(Error::new(ErrorClass::Constraint, "DeleteConnectedNode", message));
            }
            if self.state.store.node(id)?.is_some() {
                self.set_node(id, None)?;
            }
        }
        Ok(())
    }

    fn set_node(&mut self, id: i64, node: Option<&Node>) -> Result<()> {
        self.state.changes += 1;
        self.state.store.set_node(id, node)
    }

    fn set_edge(&mut self, id: i64, edge: Option<&Edge>) -> Result<()> {
        self.state.changes += 1;
        self.state.store.set_edge(id, edge)
    }
}

impl Write<'_> {
    fn entity(&self) -> Option<(EntityKind, i64)> {
        match self.target {
            Value::Node(id) => Some((EntityKind::Node, id)),
            Value::Relationship(id) => Some((EntityKind::Relationship, id)),
            _ => None,
        }
    }
}

/// Sets properties. Null removes one.
fn update_properties(properties: &mut Properties, entries: Properties) -> Result<()> {
    let is_scalar = |value: &Value| value.kind().overlaps(STORABLE);
    for (key, value) in entries {
        match &value {
            Value::Null => properties.remove(&key),
            Value::List(items) if items.iter().all(is_scalar) => properties.insert(key, value),
            _ if is_scalar(&value) => properties.insert(key, value),
            _ => {
                let message =
                    format!("the property `{key}` must be {STORABLE}, or a list of these");
                return Err(Error::new(ErrorClass::Type, "InvalidPropertyType", message));
            }
        };
    }
    Ok(())
}
