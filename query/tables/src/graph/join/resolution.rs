//! Finds the one table that the labels and the neighbors of each node and edge of a pattern allow.

use std::collections::BTreeMap;

use super::{Aliases, Element, NODE};
use crate::error::{Result, fail, unsupported};
use crate::graph::schema::identifier;
use crate::graph::{EdgeTable, ElementTable, Graph};

/// An edge table, and whether its source is on the right of the pattern.
type Orientation = (usize, bool);

/// The tables that a pattern uses in a graph.
pub(super) struct Resolution<'a> {
    pub(super) graph: &'a Graph,
    /// The vertex table of each variable.
    nodes: BTreeMap<&'a str, usize>,
    /// For the position of each edge, its table in one or both orientations.
    edges: BTreeMap<usize, Vec<Orientation>>,
}

impl Element {
    fn allows(&self, table: &ElementTable) -> bool {
        self.labels.is_empty()
            || self
                .labels
                .iter()
                .any(|it| table.labels.iter().any(|own| own.eq_ignore_ascii_case(it)))
    }
}

impl<'a> Resolution<'a> {
    pub(super) fn new(
        graph: &'a Graph,
        elements: &'a [Element],
        aliases: &Aliases,
    ) -> Result<Self> {
        if graph.is_native() {
            return Err(unsupported("a pattern in SQL for a native graph")
                .hint("use the table function CYPHER"));
        }
        let (mut nodes, mut edges) =
            (BTreeMap::<&str, Vec<usize>>::new(), BTreeMap::<usize, Vec<Orientation>>::new());
        for (position, element) in elements.iter().enumerate() {
            let (variable, bound) = (element.variable.as_str(), aliases.get(&element.variable));
            if element.kind == NODE {
                let tables =
                    nodes.entry(variable).or_insert_with(|| (0..graph.vertices.len()).collect());
                tables.retain(|it| {
                    let table = &graph.vertices[*it].element;
                    element.allows(table) && bound.is_none_or(|it| *it == table.table)
                });
            } else if bound.is_some()
                || elements.iter().filter(|it| it.variable == variable).count() > 1
            {
                return Err(fail(
                    "42712",
                    format!("the edge `{variable}` has a name that is already in use"),
                ));
            } else {
                let tables =
                    (0..graph.edges.len()).filter(|it| element.allows(&graph.edges[*it].element));
                let excluded = |is_reversed| if is_reversed { "->" } else { "<-" };
                let orientations = tables.flat_map(|it| [(it, false), (it, true)]);
                edges.insert(
                    position,
                    orientations.filter(|it| element.kind != excluded(it.1)).collect(),
                );
            }
        }
        // Each round passes what is known about a table along the pattern, in both directions.
        let positions: Vec<_> = edges.keys().copied().collect();
        for &position in
            positions.iter().chain(positions.iter().rev()).cycle().take(4 * positions.len())
        {
            let neighbors = [position - 1, position + 1]
                .map(|it| elements.get(it).map_or("", |it| &it.variable));
            let vertex = |(table, is_reversed): Orientation, side: usize| {
                graph.edges[table].ends[side ^ usize::from(is_reversed)].vertex
            };
            let candidates = edges.entry(position).or_default();
            candidates.retain(|it| {
                (0..2).all(|side| {
                    nodes.get(neighbors[side]).is_some_and(|all| all.contains(&vertex(*it, side)))
                })
            });
            for (side, neighbor) in neighbors.into_iter().enumerate() {
                nodes
                    .entry(neighbor)
                    .or_default()
                    .retain(|table| candidates.iter().any(|it| vertex(*it, side) == *table));
            }
        }
        let is_single = |it: &Vec<Orientation>| it.iter().all(|other| other.0 == it[0].0);
        if nodes.values().any(Vec::is_empty) {
            return Err(fail(
                "42P01",
                format!("no tables of the graph `{}` fit the pattern", graph.name),
            ));
        } else if nodes.values().any(|it| it.len() > 1) || !edges.values().all(is_single) {
            return Err(unsupported("a node or edge in SQL that several tables fit")
                .hint("add a label, or use the table function CYPHER"));
        }
        Ok(Self {
            graph,
            nodes: nodes.into_iter().map(|(variable, it)| (variable, it[0])).collect(),
            edges,
        })
    }

    /// Returns the name of the table of an element, and the SQL for its rows.
    pub(super) fn source(
        &self,
        position: usize,
        variable: &str,
        source: impl Fn(&ElementTable) -> String,
    ) -> (&'a str, String) {
        let Some(orientations) = self.edges.get(&position) else {
            let element = &self.graph.vertices[self.nodes[variable]].element;
            return (&element.table, source(element));
        };
        let EdgeTable { element, ends } = &self.graph.edges[orientations[0].0];
        if orientations.len() == 1 {
            return (&element.table, source(element));
        }
        // An edge without a direction occurs once in each, unless it is a loop.
        let [forward, backward] = [0, 1].map(|first| {
            let sides = (0..2).flat_map(|side| {
                ends[side ^ first].columns.iter().enumerate().map(move |it| (side, it))
            });
            let keys: Vec<_> = sides
                .map(|(side, (index, it))| {
                    format!("{} AS {}", identifier(it), end_column(side, index))
                })
                .collect();
            format!("SELECT *, {} FROM {}", keys.join(", "), source(element))
        });
        let pairs = ends[0].columns.iter().zip(&ends[1].columns);
        let differences: Vec<_> =
            pairs.map(|it| format!("{} <> {}", identifier(it.0), identifier(it.1))).collect();
        (
            &element.table,
            format!("({forward} UNION ALL {backward} WHERE {})", differences.join(" OR ")),
        )
    }

    /// Returns the conditions that join the edges with their nodes, each with its two variables.
    pub(super) fn links<'e>(&self, elements: &'e [Element]) -> Vec<([&'e str; 2], String)> {
        let mut links = Vec::new();
        for (&position, orientations) in &self.edges {
            let ((table, is_reversed), edge) =
                (orientations[0], elements[position].variable.as_str());
            for (side, node) in [position - 1, position + 1]
                .map(|it| elements[it].variable.as_str())
                .into_iter()
                .enumerate()
            {
                let end = &self.graph.edges[table].ends[side ^ usize::from(is_reversed)];
                for (index, (column, key)) in
                    end.columns.iter().zip(&self.graph.vertices[end.vertex].key).enumerate()
                {
                    let column = if orientations.len() == 1 {
                        identifier(column)
                    } else {
                        end_column(side, index)
                    };
                    links.push((
                        [edge, node],
                        format!(
                            "{}.{column} = {}.{}",
                            identifier(edge),
                            identifier(node),
                            identifier(key)
                        ),
                    ));
                }
            }
        }
        links
    }
}

/// Returns the name of a column of the key that an edge without a direction has for its left or right node.
fn end_column(side: usize, index: usize) -> String {
    format!("\"${} {index}\"", ["left", "right"][side])
}
