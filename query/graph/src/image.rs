//! The adjacency index: an immutable copy of a graph in memory, with the relationships of each node next to each other.
//!
//! Both directions are in compressed sparse row (CSR) form. A relationship takes 64 bytes and a node about 50, apart from
//! their properties, which stay encoded. An [`Overlay`] adds the ids of everything that has changed since the copy was made.
//! Readers take those from the store, so the index is never stale.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::budget::{Budget, Lease};
use crate::error::{Error, Result};
use crate::id_map::IdMap;
use crate::reader::readable;
use crate::store::{Edge, Hop, Node, Side, Store};
use crate::value::encoding::{push_bytes, push_length, take_bytes, take_length, take_text};
use crate::value::{Name, Properties, Value};

const NODE_BYTES: usize = size_of::<NodeEntry>() + 2 * size_of::<(i64, u32)>();
const EDGE_BYTES: usize = size_of::<EdgeEntry>() + 2 * (size_of::<Hop>() + size_of::<u32>());

/// An image with the later changes of its graph.
#[derive(Clone, Debug)]
pub struct Overlay {
    /// An earlier state of the graph.
    pub image: Arc<Image>,
    /// At least the differences between that state and the current one.
    pub changes: Arc<Changes>,
}

/// The ids for which an image may be outdated.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    /// The nodes that have been added, changed or deleted.
    pub nodes: BTreeSet<i64>,
    /// The relationships that have been added, changed or deleted.
    pub edges: BTreeSet<i64>,
    /// The nodes that have gained or lost a relationship.
    pub adjacent: BTreeSet<i64>,
}

/// One state of a graph.
#[derive(Debug, Default)]
pub struct Image {
    nodes: Vec<NodeEntry>,
    /// The position of each id in `nodes`.
    positions: IdMap,
    label_sets: Vec<Vec<Name>>,
    /// The relationships, sorted by id.
    edges: Vec<EdgeEntry>,
    kinds: Vec<Name>,
    /// For each node and relationship, the number of its properties, and then each key and encoded value with its length.
    properties: Vec<u8>,
    outgoing: Adjacency,
    incoming: Adjacency,
}

/// Builds an [`Image`] within the memory limit of a query.
#[derive(Debug)]
pub struct ImageBuilder<'a> {
    image: Image,
    label_sets: BTreeMap<Vec<Name>, u32>,
    kinds: BTreeMap<Name, u32>,
    budget: &'a Budget,
    memory: Lease<'a>,
}

#[derive(Clone, Copy, Debug)]
struct NodeEntry {
    id: i64,
    label_set: u32,
    properties: u32,
}

#[derive(Clone, Copy, Debug)]
struct EdgeEntry {
    id: i64,
    /// The positions of the source and the target.
    ends: [u32; 2],
    kind: u32,
    properties: u32,
}

/// One side of all nodes. The hops of a node are sorted like those of [`Store::hops`].
#[derive(Debug, Default)]
struct Adjacency {
    /// The position of the first hop of each node, and the end of the last.
    starts: Vec<u32>,
    hops: Vec<Hop>,
    /// The relationship type of each hop.
    kinds: Vec<u32>,
    /// For each relationship type, the labels that all of its hops reach.
    labels: Vec<Vec<Name>>,
}

impl Image {
    /// Returns the number of nodes and relationships.
    #[must_use]
    pub fn entities(&self) -> usize {
        self.nodes.len() + self.edges.len()
    }

    /// Returns the size in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.nodes.len() * NODE_BYTES + self.edges.len() * EDGE_BYTES + self.properties.len()
    }

    /// Returns the ids of the nodes that have a label, or of all nodes.
    pub(crate) fn node_ids(&self, label: Option<&Name>) -> impl Iterator<Item = i64> {
        let is_wanted = |labels: &Vec<Name>| label.is_none_or(|it| labels.contains(it));
        let wanted: Vec<_> = self.label_sets.iter().map(is_wanted).collect();
        self.nodes.iter().filter(move |it| wanted[it.label_set as usize]).map(|it| it.id)
    }

    #[inline]
    fn position(&self, id: i64) -> Option<u32> {
        self.positions.get(id)?.try_into().ok()
    }

    fn node_entry(&self, id: i64) -> Option<&NodeEntry> {
        Some(&self.nodes[self.position(id)? as usize])
    }

    fn edge_entry(&self, id: i64) -> Option<&EdgeEntry> {
        // Ids are usually consecutive.
        let guess = id.checked_sub(self.edges.first()?.id).and_then(|it| it.try_into().ok());
        let guessed = guess.and_then(|it: usize| self.edges.get(it)).filter(|it| it.id == id);
        guessed.or_else(|| self.edges.get(self.edges.binary_search_by_key(&id, |it| it.id).ok()?))
    }

    pub(crate) fn labels(&self, id: i64) -> Option<&[Name]> {
        Some(&self.label_sets[self.node_entry(id)?.label_set as usize])
    }

    pub(crate) fn node(&self, id: i64) -> Result<Option<Node>> {
        let Some(entry) = self.node_entry(id) else { return Ok(None) };
        let labels = self.label_sets[entry.label_set as usize].clone();
        Ok(Some(Node { labels, properties: self.properties(entry.properties)? }))
    }

    pub(crate) fn edge(&self, id: i64) -> Result<Option<Edge>> {
        let Some(entry) = self.edge_entry(id) else { return Ok(None) };
        let [source, target] = entry.ends.map(|it| self.nodes[it as usize].id);
        let kind = Name::clone(&self.kinds[entry.kind as usize]);
        Ok(Some(Edge { kind, source, target, properties: self.properties(entry.properties)? }))
    }

    /// Returns a property of a node, or `None` if there is no such node.
    pub(crate) fn node_property(&self, id: i64, key: &str) -> Option<Result<Value>> {
        Some(self.property(self.node_entry(id)?.properties, key))
    }

    /// Returns a property of a relationship, or `None` if there is no such relationship.
    pub(crate) fn edge_property(&self, id: i64, key: &str) -> Option<Result<Value>> {
        Some(self.property(self.edge_entry(id)?.properties, key))
    }

    fn property(&self, start: u32, key: &str) -> Result<Value> {
        let input = &mut &self.properties[start as usize..];
        for _ in 0..take_length(input)? {
            let (found, mut value) = (take_bytes(input)?, take_bytes(input)?);
            if found == key.as_bytes() {
                return Value::decode(&mut value).and_then(|it| readable(key, it));
            }
        }
        Ok(Value::Null)
    }

    fn properties(&self, start: u32) -> Result<Properties> {
        let input = &mut &self.properties[start as usize..];
        (0..take_length(input)?)
            .map(|_| Ok((take_text(input)?.into(), Value::decode(&mut take_bytes(input)?)?)))
            .collect()
    }

    fn adjacency(&self, side: Side) -> &Adjacency {
        if side == Side::Outgoing { &self.outgoing } else { &self.incoming }
    }

    /// Returns whether all hops on a side that have the type `kind`, or any type, reach nodes with some labels.
    pub(crate) fn always_reaches(&self, side: Side, kind: Option<&str>, labels: &[Name]) -> bool {
        let has_all = |common: &Vec<Name>| labels.iter().all(|it| common.contains(it));
        let by_kind = &self.adjacency(side).labels;
        match kind.map(|kind| self.kinds.binary_search_by(|it| (**it).cmp(kind))) {
            Some(found) => found.is_ok_and(|kind| has_all(&by_kind[kind])),
            None => by_kind.iter().all(has_all),
        }
    }

    /// Returns the same hops as [`Store::hops`].
    pub(crate) fn hops(&self, node: i64, side: Side, kind: Option<&str>) -> &[Hop] {
        let Adjacency { starts, hops, kinds, .. } = self.adjacency(side);
        let Some(position) = self.position(node) else { return &[] };
        let all = starts[position as usize] as usize..starts[position as usize + 1] as usize;
        let (hops, kinds) = (&hops[all.clone()], &kinds[all]);
        match kind.map(|kind| self.kinds.binary_search_by(|it| (**it).cmp(kind))) {
            Some(Err(_)) => &[],
            Some(Ok(kind)) if self.kinds.len() > 1 => {
                let start = kinds.partition_point(|it| (*it as usize) < kind);
                &hops[start..kinds.partition_point(|it| *it as usize <= kind)]
            }
            _ => hops,
        }
    }
}

impl<'a> ImageBuilder<'a> {
    /// Starts an empty image.
    ///
    /// # Errors
    /// Fails if the query has no memory left.
    pub fn new(budget: &'a Budget) -> Result<Self> {
        let (image, label_sets, kinds) = Default::default();
        Ok(Self { image, label_sets, kinds, budget, memory: budget.lease(0)? })
    }

    /// Adds a node with a new id.
    ///
    /// # Errors
    /// Fails if the query has ended, or if the image is too large.
    pub fn add_node(&mut self, id: i64, node: &Node) -> Result<()> {
        let label_set = intern(&mut self.label_sets, &node.labels)?;
        let entry = NodeEntry { id, label_set, properties: self.add_properties(&node.properties)? };
        self.image.positions.insert(id, narrow(self.image.nodes.len())?.into());
        self.image.nodes.push(entry);
        Ok(())
    }

    /// Adds a relationship with a new id.
    ///
    /// # Errors
    /// Fails like [`Self::add_node`], or if one of its nodes has not been added.
    pub fn add_edge(&mut self, id: i64, edge: &Edge) -> Result<()> {
        let ends = (self.image.position(edge.source), self.image.position(edge.target));
        let (Some(source), Some(target)) = ends else {
            return Err(Error::argument(format_args!(
                "a node of the relationship {id} is missing"
            )));
        };
        let kind = intern(&mut self.kinds, &edge.kind)?;
        let properties = self.add_properties(&edge.properties)?;
        self.image.edges.push(EdgeEntry { id, ends: [source, target], kind, properties });
        Ok(())
    }

    fn add_properties(&mut self, properties: &Properties) -> Result<u32> {
        self.budget.check()?;
        self.memory.cover(self.image.bytes())?;
        let (out, mut encoded) = (&mut self.image.properties, Vec::new());
        let start = narrow(out.len())?;
        push_length(out, properties.len());
        for (key, value) in properties {
            encoded.clear();
            value.encode(&mut encoded);
            push_bytes(out, key.as_bytes());
            push_bytes(out, &encoded);
        }
        Ok(start)
    }

    /// Builds the adjacency lists.
    ///
    /// # Errors
    /// Fails if the query has ended.
    pub fn finish(self) -> Result<Image> {
        let mut image = self.image;
        image.label_sets.resize(self.label_sets.len(), Vec::new());
        for (labels, number) in self.label_sets {
            image.label_sets[number as usize] = labels;
        }
        // The types are numbered again, in the order of their names.
        let mut ranks = vec![0; self.kinds.len()];
        for (rank, (kind, number)) in (0..).zip(self.kinds) {
            ranks[number as usize] = rank;
            image.kinds.push(kind);
        }
        image.edges.iter_mut().for_each(|edge| edge.kind = ranks[edge.kind as usize]);
        image.edges.sort_unstable_by_key(|edge| edge.id);
        image.edges.shrink_to_fit();
        image.properties.shrink_to_fit();
        image.outgoing = Adjacency::build(&image, 0, self.budget)?;
        image.incoming = Adjacency::build(&image, 1, self.budget)?;
        Ok(image)
    }
}

impl Adjacency {
    /// Groups the relationships by one of their ends, with a counting sort.
    fn build(image: &Image, end: usize, budget: &Budget) -> Result<Self> {
        let mut starts = vec![0; image.nodes.len() + 1];
        image.edges.iter().for_each(|edge| starts[edge.ends[end] as usize] += 1);
        (1..starts.len()).for_each(|node| starts[node] += starts[node - 1]);
        let (mut hops, mut kinds) =
            (vec![Hop::default(); image.edges.len()], vec![0; image.edges.len()]);
        let (mut label_sets, mut last) = (vec![BTreeSet::new(); image.kinds.len()], None);
        for edge in &image.edges {
            let position = &mut starts[edge.ends[end] as usize];
            *position -= 1;
            let NodeEntry { id: node, label_set, .. } = image.nodes[edge.ends[1 - end] as usize];
            (kinds[*position as usize], hops[*position as usize]) =
                (edge.kind, Hop { node, edge: edge.id });
            if last.replace((edge.kind, label_set)) != last {
                label_sets[edge.kind as usize].insert(label_set as usize);
            }
        }
        let mut sorted = Vec::new();
        for range in starts.windows(2).map(|it| it[0] as usize..it[1] as usize) {
            budget.check()?;
            sorted.extend(range.clone().map(|it| (kinds[it], hops[it])));
            sorted.sort_unstable();
            range.zip(sorted.drain(..)).for_each(|(at, entry)| (kinds[at], hops[at]) = entry);
        }
        let common = |sets: BTreeSet<usize>| {
            let mut sets = sets.into_iter().map(|it| &image.label_sets[it]);
            let mut labels = sets.next().cloned().unwrap_or_default();
            sets.for_each(|other| labels.retain(|it| other.contains(it)));
            labels
        };
        Ok(Self { starts, hops, kinds, labels: label_sets.into_iter().map(common).collect() })
    }
}

impl From<Image> for Overlay {
    fn from(image: Image) -> Self {
        Self { image: Arc::new(image), changes: Arc::default() }
    }
}

impl Store for Overlay {
    fn overlay(&self) -> Option<&Overlay> {
        Some(self)
    }
}

/// Returns the number of a key, which is its rank in the order of arrival.
fn intern<K: Ord + Clone>(numbers: &mut BTreeMap<K, u32>, key: &K) -> Result<u32> {
    if let Some(known) = numbers.get(key) {
        return Ok(*known);
    }
    narrow(numbers.len()).inspect(|next| _ = numbers.insert(key.clone(), *next))
}

fn narrow(position: usize) -> Result<u32> {
    position.try_into().map_err(|_| Error::limit("a graph in memory", 4, "GiB of properties"))
}
