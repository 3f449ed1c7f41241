//! Makes a plan forget that the columns of `GROUP BY` or `DISTINCT` are unique.
//!
//! `DataFusion` uses this to omit a `DISTINCT`, further group keys and further sort keys. It still does so after `unnest` or a join has
//! repeated the rows.

use std::cmp::Ordering;
use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{DFSchemaRef, FunctionalDependencies, Result};
use datafusion::logical_expr::{Expr, Extension, LogicalPlan, UserDefinedLogicalNodeCore};
use datafusion::optimizer::AnalyzerRule;

/// Adds a [`Keyless`] node above `unnest` and below each node that would use keys, if the input has keys or can get them from the optimizer.
#[derive(Debug)]
pub(crate) struct ForgetKeys;

impl AnalyzerRule for ForgetKeys {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        use LogicalPlan::{Aggregate, Distinct, Unnest};
        let find_keys = |it: &LogicalPlan| {
            let is_found = has_keys(it) || matches!(it, Aggregate(_) | Distinct(_));
            Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        };
        let mut is_changed = false;
        let changed = plan.transform_up_with_subqueries(|mut node| {
            let mut forget = |rows: LogicalPlan| {
                if rows.apply_with_subqueries(find_keys)? != TreeNodeRecursion::Stop {
                    return Ok(Transformed::no(rows));
                }
                is_changed = true;
                let node = Arc::new(Keyless::new(rows)?);
                Ok(Transformed::yes(LogicalPlan::Extension(Extension { node })))
            };
            if matches!(node, Unnest(_)) {
                node = forget(node)?.data;
            } else if uses_keys(&node) {
                node = node.map_children(forget)?.data;
            }
            if is_changed {
                node.recompute_schema().map(Transformed::yes)
            } else {
                Ok(Transformed::no(node))
            }
        });
        Ok(changed?.data)
    }

    fn name(&self) -> &'static str {
        "forget_keys"
    }
}

fn uses_keys(node: &LogicalPlan) -> bool {
    match node {
        LogicalPlan::Aggregate(it) => !it.group_expr.is_empty(),
        LogicalPlan::Sort(it) => it.expr.len() > 1,
        _ => matches!(node, LogicalPlan::Distinct(_)),
    }
}

fn has_keys(plan: &LogicalPlan) -> bool {
    !plan.schema().functional_dependencies().is_empty()
}

fn without_keys(plan: &LogicalPlan) -> Result<DFSchemaRef> {
    let schema = plan.schema().as_ref().clone();
    schema.with_functional_dependencies(FunctionalDependencies::empty()).map(Arc::new)
}

/// The rows of its input, with a schema that has no keys. The optimizer would derive them again for any other node.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Keyless {
    input: LogicalPlan,
    schema: DFSchemaRef,
}

impl Keyless {
    fn new(input: LogicalPlan) -> Result<Self> {
        Ok(Self { schema: without_keys(&input)?, input })
    }
}

impl PartialOrd for Keyless {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        self.input.partial_cmp(&other.input)
    }
}

impl UserDefinedLogicalNodeCore for Keyless {
    fn name(&self) -> &'static str {
        "Keyless"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn prevent_predicate_push_down_columns(&self) -> HashSet<String> {
        HashSet::new()
    }

    fn necessary_children_exprs(&self, outputs: &[usize]) -> Option<Vec<Vec<usize>>> {
        Some(vec![outputs.to_vec()])
    }

    fn fmt_for_explain(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Keyless")
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<Self> {
        Self::new(inputs.swap_remove(0))
    }
}
