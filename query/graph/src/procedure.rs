//! Procedures, and the graph algorithms that are offered as such.
//!
//! An algorithm runs on a copy of the nodes and relationships that its options select, with the nodes numbered from zero.

use std::fmt;
use std::sync::Arc;

use crate::algorithms::{self, AlgorithmError, Csr};
use crate::budget::Lease;
use crate::error::{Error, Result};
use crate::reader::GraphReader;
use crate::syntax::Direction;
use crate::typing::Type;
use crate::value::{Name, Properties, Value};

/// The memory of a node and of a relationship while an algorithm runs, including its result.
const NODE_BYTES: usize = 192;
const EDGE_BYTES: usize = 48;

/// Returns the rows of a procedure for its arguments. An argument that the call omits is null.
pub type ProcedureBody =
    dyn Fn(&GraphReader<'_>, &[Value]) -> Result<Vec<Vec<Value>>> + Send + Sync;

/// A procedure, which `CALL` runs for each of its input rows.
#[derive(Clone)]
pub struct Procedure {
    /// The name, with its namespace.
    pub name: Name,
    /// The names and types of the arguments.
    pub inputs: Vec<(Name, Type)>,
    /// The number of arguments that are not optional.
    pub required: usize,
    /// The names and types of the result columns.
    pub outputs: Vec<(Name, Type)>,
    /// The implementation.
    pub body: Arc<ProcedureBody>,
}

/// The definition of an algorithm.
struct Algorithm {
    name: &'static str,
    /// The options in addition to `label` and `type`.
    options: &'static [&'static str],
    /// The result columns after `node`.
    outputs: &'static [(&'static str, Type)],
    /// Returns the values of these columns for each vertex, or none to omit it.
    run: fn(&Subgraph<'_>) -> Result<Vec<Vec<Value>>>,
}

/// The input of an algorithm.
struct Subgraph<'a> {
    reader: &'a GraphReader<'a>,
    options: Properties,
    /// The ids of the nodes in ascending order. The position of an id is its vertex.
    nodes: Vec<i64>,
    /// The id of each edge.
    edges: Vec<i64>,
    csr: Csr,
    _memory: Lease<'a>,
}

static ALGORITHMS: [Algorithm; 6] = [
    Algorithm {
        name: "graph.pagerank",
        options: &["direction", "damping", "iterations"],
        outputs: &[("score", Type::FLOAT)],
        run: |graph| {
            let damping = graph.option("damping", Type::NUMBER)?.as_float().unwrap_or(0.85);
            let (direction, iterations) = (graph.direction()?, graph.iterations()?);
            let scores = graph
                .run(|it| algorithms::page_rank(&graph.csr, direction, damping, iterations, it))?;
            Ok(scores.into_iter().map(|it| vec![it.into()]).collect())
        },
    },
    Algorithm {
        name: "graph.bfs",
        options: &["direction", "source"],
        outputs: &[("depth", Type::INTEGER)],
        run: |graph| {
            let (direction, source) = (graph.direction()?, graph.source()?);
            let depths = graph
                .run(|it| algorithms::breadth_first_search(&graph.csr, direction, source, it))?;
            Ok(depths
                .into_iter()
                .map(|it| it.map(|it| i64::from(it).into()).into_iter().collect())
                .collect())
        },
    },
    Algorithm {
        name: "graph.shortest_paths",
        options: &["direction", "source", "weight"],
        outputs: &[("distance", Type::FLOAT), ("previous", Type::INTEGER)],
        run: |graph| {
            let (direction, source, weights) =
                (graph.direction()?, graph.source()?, graph.weights()?);
            let paths = graph.run(|it| {
                algorithms::shortest_paths(&graph.csr, direction, source, &weights, it)
            })?;
            let rows =
                paths.distances.into_iter().zip(paths.predecessors).map(|(distance, previous)| {
                    let row = vec![distance.into(), previous.map(|it| graph.id(it.vertex)).into()];
                    if distance.is_finite() { row } else { Vec::new() }
                });
            Ok(rows.collect())
        },
    },
    Algorithm {
        name: "graph.components",
        options: &[],
        outputs: &[("component", Type::INTEGER)],
        run: |graph| {
            let components =
                graph.run(|it| algorithms::weakly_connected_components(&graph.csr, it))?;
            Ok(components.into_iter().map(|it| vec![graph.id(it)]).collect())
        },
    },
    Algorithm {
        name: "graph.communities",
        options: &["iterations"],
        outputs: &[("community", Type::INTEGER)],
        run: |graph| {
            let iterations = graph.iterations()?;
            let labels =
                graph.run(|it| algorithms::label_propagation(&graph.csr, iterations, it))?;
            Ok(labels.into_iter().map(|it| vec![graph.id(it)]).collect())
        },
    },
    Algorithm {
        name: "graph.clustering",
        options: &["direction"],
        outputs: &[("coefficient", Type::FLOAT)],
        run: |graph| {
            let direction = graph.direction()?;
            let values = graph
                .run(|it| algorithms::local_clustering_coefficient(&graph.csr, direction, it))?;
            Ok(values.into_iter().map(|it| vec![it.into()]).collect())
        },
    },
];

impl Procedure {
    /// Returns the graph algorithms. Each takes a map of options, and its first result column is `node`.
    pub fn algorithms() -> impl Iterator<Item = Self> {
        ALGORITHMS.iter().map(|algorithm| {
            let outputs = [("node", Type::NODE)].iter().chain(algorithm.outputs);
            Self {
                name: algorithm.name.into(),
                inputs: vec![("options".into(), Type::MAP)],
                required: 0,
                outputs: outputs.map(|(name, it)| (Name::from(*name), *it)).collect(),
                body: Arc::new(|reader, arguments| algorithm.call(reader, &arguments[0])),
            }
        })
    }

    /// Returns the types that the arguments may have. An integer is converted to a float.
    pub(crate) fn accepted_types(&self) -> impl Iterator<Item = Type> {
        self.inputs.iter().map(|it| if it.1 == Type::FLOAT { Type::NUMBER } else { it.1 })
    }
}

impl fmt::Debug for Procedure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name)
    }
}

impl Algorithm {
    fn call(&self, reader: &GraphReader<'_>, options: &Value) -> Result<Vec<Vec<Value>>> {
        let options =
            if options.is_null() { Properties::new() } else { reader.properties(options)? };
        let known = [&["label", "type"], self.options].concat();
        if let Some(name) = options.keys().find(|it| !known.contains(&&***it)) {
            let (algorithm, known) = (self.name, known.join(", "));
            return Err(Error::argument(format_args!(
                "{algorithm} has no option `{name}`; it has {known}"
            )));
        }
        let graph = Subgraph::read(reader, options)?;
        let rows = graph.nodes.iter().zip((self.run)(&graph)?).filter(|it| !it.1.is_empty());
        Ok(rows
            .map(|(id, values)| [Value::Node(*id)].into_iter().chain(values).collect())
            .collect())
    }
}

impl<'a> Subgraph<'a> {
    fn read(reader: &'a GraphReader<'a>, options: Properties) -> Result<Self> {
        let (label, kind) = (name_option(&options, "label")?, name_option(&options, "type")?);
        let (mut memory, mut nodes) = (reader.budget.lease(0)?, Vec::new());
        reader.store.prepare_overlay(reader.budget)?;
        reader.scan::<Error>(label.as_ref(), &mut |id| {
            memory.grow(NODE_BYTES).map(|()| nodes.push(id))
        })?;
        nodes.sort_unstable();
        let (count, mut edges, mut ends) = (vertex(nodes.len())?, Vec::new(), Vec::new());
        for (source, id) in (0..count).zip(&nodes) {
            reader.budget.check()?;
            for hop in reader.hops(*id, Direction::Outgoing, kind.as_slice(), &[])?.iter() {
                if let Ok(target) = nodes.binary_search(&hop.node) {
                    memory.grow(EDGE_BYTES)?;
                    edges.push(hop.edge);
                    ends.push((source, vertex(target)?));
                }
            }
        }
        let csr = Csr::new(count, &ends, &mut || reader.budget.check().is_ok())
            .map_err(Error::argument)?;
        Ok(Self { reader, options, nodes, edges, csr, _memory: memory })
    }

    fn run<T>(
        &self,
        algorithm: impl FnOnce(&mut dyn FnMut() -> bool) -> Result<T, AlgorithmError>,
    ) -> Result<T> {
        algorithm(&mut || self.reader.budget.check().is_ok()).map_err(Error::argument)
    }

    fn id(&self, vertex: u32) -> Value {
        self.nodes[vertex as usize].into()
    }

    fn option(&self, name: &str, expected: Type) -> Result<Value> {
        option(&self.options, name, expected)
    }

    fn direction(&self) -> Result<algorithms::Direction> {
        match name_option(&self.options, "direction")?.map(|it| it.to_lowercase()).as_deref() {
            None | Some("outgoing") => Ok(algorithms::Direction::Outgoing),
            Some("incoming") => Ok(algorithms::Direction::Incoming),
            Some("both") => Ok(algorithms::Direction::Both),
            Some(_) => Err(Error::argument("the direction is 'outgoing', 'incoming' or 'both'")),
        }
    }

    fn iterations(&self) -> Result<u32> {
        let Value::Integer(count) = self.option("iterations", Type::INTEGER)? else {
            return Ok(20);
        };
        count
            .try_into()
            .map_err(|_| Error::out_of_range("the number of iterations is out of range"))
    }

    fn source(&self) -> Result<u32> {
        let (Value::Node(id) | Value::Integer(id)) =
            self.option("source", Type::NODE | Type::INTEGER)?
        else {
            return Err(Error::argument("the option `source` needs a node or its id"));
        };
        let position = self.nodes.binary_search(&id);
        vertex(
            position.map_err(|_| {
                Error::argument(format_args!("the source {id} is not among the nodes"))
            })?,
        )
    }

    fn weights(&self) -> Result<Vec<f64>> {
        let Some(key) = name_option(&self.options, "weight")? else {
            return Ok(vec![1.0; self.edges.len()]);
        };
        let weights = self.edges.iter().map(|id| {
            self.reader.budget.check()?;
            let weight = self.reader.edge_property(*id, &key)?.as_float().filter(|it| *it >= 0.0);
            weight.ok_or_else(|| {
                Error::argument(format_args!(
                    "`{key}` of the relationship {id} is not a number of at least 0"
                ))
            })
        });
        weights.collect()
    }
}

fn option(options: &Properties, name: &str, expected: Type) -> Result<Value> {
    match options.get(name).cloned().unwrap_or_default() {
        value if value.kind().may_be(expected) => Ok(value),
        _ => Err(Error::wrong_type(format_args!("the option `{name}` must be {expected}"))),
    }
}

fn name_option(options: &Properties, name: &str) -> Result<Option<Name>> {
    Ok(option(options, name, Type::STRING)?.to_text().map(Name::from))
}

fn vertex(position: usize) -> Result<u32> {
    position
        .try_into()
        .map_err(|_| Error::limit("the graph of an algorithm", u32::MAX as usize, "nodes"))
}
