//! Lowers a plan to a logical plan of `DataFusion`: its sort and its aggregation, and between them a node for each pipeline.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::common::{DFSchemaRef, Result};
use datafusion::functions_aggregate::expr_fn::{min, sum};
use datafusion::logical_expr::{
    Aggregate, Expr, Extension, LogicalPlan, Sort, UserDefinedLogicalNodeCore, ident,
};

use crate::physical::aggregate;
use crate::physical::output::{self, KEY, POSITION, ROW};
use crate::plan::{AggregateFunction, Output, Pipeline, Plan};

/// The node of a pipeline. It has no expressions of `DataFusion`, so no rule can move one across an update.
#[derive(Clone, Debug)]
pub(crate) struct PipelineNode {
    pub(crate) pipeline: Arc<Pipeline>,
    /// The seed of its random numbers, which also identifies the node.
    pub(crate) seed: u64,
    pub(crate) schema: DFSchemaRef,
    inputs: Vec<LogicalPlan>,
}

pub(crate) fn lower(plan: &Plan) -> Result<LogicalPlan> {
    lower_pipeline(&plan.root, plan, &mut fastrand::Rng::with_seed(plan.seed))
}

fn lower_pipeline(
    pipeline: &Arc<Pipeline>,
    plan: &Plan,
    seeds: &mut fastrand::Rng,
) -> Result<LogicalPlan> {
    let inputs = pipeline.inputs.iter().map(|it| lower_pipeline(it, plan, seeds));
    let node = PipelineNode {
        inputs: inputs.collect::<Result<_>>()?,
        pipeline: Arc::clone(pipeline),
        seed: seeds.u64(..),
        schema: Arc::new(output::schema(&pipeline.output, plan).try_into()?),
    };
    let rows = LogicalPlan::Extension(Extension { node: Arc::new(node) });
    Ok(match &pipeline.output {
        Output::Rows(_) | Output::Columns(_) => rows,
        Output::Sorted { fetch, .. } => LogicalPlan::Sort(Sort {
            expr: vec![ident(KEY).sort(true, true)],
            input: Arc::new(rows),
            fetch: fetch.map(|it| it.max(1)),
        }),
        Output::Groups { keys, aggregates } => {
            let (mut groups, mut calls) = (Vec::new(), Vec::new());
            if !keys.is_empty() {
                groups.push(ident(KEY));
                // Equal keys can come from different values, such as 1 and 1.0. Any of them stands for the group.
                calls.push(min(ident(ROW)));
            }
            for (index, it) in aggregates.iter().enumerate() {
                let argument = ident(index.to_string());
                calls.push(match it.function {
                    AggregateFunction::Tally => sum(argument),
                    _ => aggregate::definition(it).call(vec![argument, ident(POSITION)]),
                });
            }
            LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(rows), groups, calls)?)
        }
    })
}

impl UserDefinedLogicalNodeCore for PipelineNode {
    fn name(&self) -> &'static str {
        "Pipeline"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        self.inputs.iter().collect()
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Pipeline")
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        Ok(Self { inputs, ..self.clone() })
    }
}

impl PartialEq for PipelineNode {
    fn eq(&self, other: &Self) -> bool {
        self.seed == other.seed
    }
}

impl Eq for PipelineNode {}

impl PartialOrd for PipelineNode {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        self.seed.partial_cmp(&other.seed)
    }
}

impl Hash for PipelineNode {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.seed.hash(state);
    }
}
