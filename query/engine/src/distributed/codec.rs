//! Serializes the plan of a stage, and decides which plan nodes can be sent to another server.
//!
//! `datafusion-proto` sends only the name of a function, but a call also has types and a time zone. Each function is therefore sent
//! with its definition, and no name is looked up in a session. A stage that calls a function of a host runs on the coordinator.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use datafusion::arrow::datatypes::Schema;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, internal_datafusion_err, not_impl_datafusion_err, not_impl_err};
use datafusion::execution::{SessionStateDefaults, TaskContext};
use datafusion::logical_expr::{AggregateUDF, HigherOrderUDF, ScalarUDF, WindowUDF};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::DynamicFilterPhysicalExpr;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::union::InterleaveExec;
use datafusion::physical_plan::{
    ExecutionPlan, ExecutionPlanProperties as _, replace_children_if_necessary,
};
use datafusion_distributed::{BroadcastExec, DistributedCodec};
use datafusion_proto::physical_plan::to_proto::serialize_physical_expr_with_converter;
use datafusion_proto::physical_plan::{
    PhysicalExtensionCodec, PhysicalPlanDecodeContext, PhysicalPlanNodeExt as _,
    PhysicalProtoConverterExtension,
};
use datafusion_proto::protobuf::physical_plan_node::PhysicalPlanType as Node;
use datafusion_proto::protobuf::{PhysicalExprNode, PhysicalPlanNode};
use prost::Message as _;
use pyralog_sql::functions::{Call, decode_aggregate, encode_aggregate};

use crate::error::external;
use crate::log::Log;
use crate::rewrites::Counted;
use crate::rules::{Helper, OpaqueExec};
use crate::scan::Scan;
use crate::search::text::local_functions;

type Plan = Arc<dyn ExecutionPlan>;
type Expression = Arc<dyn PhysicalExpr>;

/// The first byte of an extension node, which selects its decoder.
const SCAN: u8 = 0;
const OPAQUE: u8 = 1;
const NETWORK: u8 = 2;

/// The first byte of the definition of a function.
const CALL: u8 = 0;
const COUNTED: u8 = 1;
const HELPER: u8 = 2;
const NAMED: u8 = 3;

/// The codec of one query on one server.
#[derive(Debug)]
pub(super) struct PlanCodec {
    /// The logs that the user may read, by identity.
    pub(super) logs: BTreeMap<String, Arc<Log>>,
    /// The options with which functions are called.
    pub(super) context: Arc<TaskContext>,
}

/// Serializes a plan without scans. Fails if it calls a function of a host.
pub(crate) fn encode_plan(plan: &Plan, context: &Arc<TaskContext>) -> Result<Vec<u8>> {
    PlanCodec { logs: BTreeMap::new(), context: Arc::clone(context) }.encode(plan)
}

impl PlanCodec {
    pub(super) fn encode(&self, plan: &Plan) -> Result<Vec<u8>> {
        Ok(self.execution_plan_to_proto(plan, self)?.encode_to_vec())
    }

    pub(super) fn decode(&self, bytes: &[u8]) -> Result<Plan> {
        let plan = PhysicalPlanNode::decode(bytes).map_err(external)?;
        self.proto_to_execution_plan(&plan, &PhysicalPlanDecodeContext::new(&self.context, self))
    }

    /// Returns whether a node that has inputs computes the same rows after it has been sent, and in any number of tasks.
    pub(super) fn is_portable(&self, node: &Plan) -> bool {
        if let Some(merge) = node.downcast_ref::<CoalescePartitionsExec>() {
            // With a limit, each task would keep different rows of a broadcast.
            return merge.input().is::<BroadcastExec>() && merge.fetch().is_none();
        }
        // A worker does not know the order of the rows from another stage, so it could choose another algorithm.
        let depends_on_order = node.downcast_ref::<AggregateExec>().is_some_and(|it| {
            node.output_ordering().is_some()
                || it.aggr_expr().iter().any(|call| !call.order_bys().is_empty())
        });
        node.is::<InterleaveExec>() || !depends_on_order && self.survives(node).unwrap_or(false)
    }

    /// Returns whether a node has the same expressions and columns after a round trip. Protobuf lacks some of their details.
    fn survives(&self, node: &Plan) -> Result<bool> {
        let placeholder = |input: &Plan| -> Plan {
            let partitions = input.output_partitioning().partition_count();
            Arc::new(EmptyExec::new(input.schema()).with_partitions(partitions))
        };
        let inputs = node.children().into_iter().map(placeholder).collect();
        let alone = replace_children_if_necessary(Arc::clone(node), inputs)?;
        let decoded = self.decode(&self.encode(&alone)?)?;
        Ok((decoded.schema(), decoded.fetch()) == (node.schema(), node.fetch())
            && expressions(&decoded)? == expressions(node)?)
    }
}

impl PhysicalProtoConverterExtension for PlanCodec {
    /// Accepts only nodes that compute. Other nodes could read and write the files of the server.
    fn proto_to_execution_plan(
        &self,
        plan: &PhysicalPlanNode,
        context: &PhysicalPlanDecodeContext<'_>,
    ) -> Result<Plan> {
        let computes = matches!(
            plan.physical_plan_type,
            Some(
                Node::Aggregate(_)
                    | Node::Cooperative(_)
                    | Node::CrossJoin(_)
                    | Node::Empty(_)
                    | Node::Extension(_)
                    | Node::Filter(_)
                    | Node::HashJoin(_)
                    | Node::Interleave(_)
                    | Node::LocalLimit(_)
                    | Node::Merge(_)
                    | Node::NestedLoopJoin(_)
                    | Node::Projection(_)
                    | Node::Repartition(_)
                    | Node::Sort(_)
                    | Node::Union(_)
                    | Node::Unnest(_),
            )
        );
        if !computes {
            return not_impl_err!("a worker does not run this plan node");
        }
        self.default_proto_to_execution_plan(plan, context)
    }

    fn execution_plan_to_proto(
        &self,
        plan: &Plan,
        _: &dyn PhysicalExtensionCodec,
    ) -> Result<PhysicalPlanNode> {
        PhysicalPlanNode::try_from_physical_plan_with_converter(Arc::clone(plan), self, self)
    }

    fn proto_to_physical_expr(
        &self,
        expr: &PhysicalExprNode,
        input: &Schema,
        context: &PhysicalPlanDecodeContext<'_>,
    ) -> Result<Expression> {
        self.default_proto_to_physical_expr(expr, input, context)
    }

    fn physical_expr_to_proto(
        &self,
        expr: &Expression,
        _: &dyn PhysicalExtensionCodec,
    ) -> Result<PhysicalExprNode> {
        serialize_physical_expr_with_converter(expr, self, self)
    }
}

impl PhysicalExtensionCodec for PlanCodec {
    fn try_decode(
        &self,
        bytes: &[u8],
        inputs: &[Plan],
        context: &TaskContext,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Plan> {
        match (bytes, inputs) {
            ([SCAN, scan @ ..], []) => {
                let context = PhysicalPlanDecodeContext::new(context, self);
                let condition = |bytes: &[u8], input: &Schema| {
                    let expr = PhysicalExprNode::decode(bytes).ok()?;
                    self.proto_to_physical_expr(&expr, input, &context).ok()
                };
                Ok(Arc::new(Scan::decode(scan, &self.logs, condition)?))
            }
            ([OPAQUE], [input]) => Ok(OpaqueExec::above(Arc::clone(input))),
            ([NETWORK, node @ ..], _) => DistributedCodec.try_decode(node, inputs, context, self),
            _ => Err(internal_datafusion_err!("a plan has an unknown node")),
        }
    }

    fn try_encode(
        &self,
        node: Plan,
        bytes: &mut Vec<u8>,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<()> {
        if let Some(scan) = node.downcast_ref::<Scan>() {
            // A condition only prunes row groups, so a scan is correct without it.
            let condition =
                |it: &Expression| Some(self.physical_expr_to_proto(it, self).ok()?.encode_to_vec());
            bytes.push(SCAN);
            bytes.extend(scan.encode(condition)?);
        } else if node.is::<OpaqueExec>() {
            bytes.push(OPAQUE);
        } else {
            bytes.push(NETWORK);
            DistributedCodec.try_encode(node, bytes, self)?;
        }
        Ok(())
    }

    fn try_encode_udf(&self, function: &ScalarUDF, bytes: &mut Vec<u8>) -> Result<()> {
        let inner = function.inner();
        if let Some(Counted(counted)) = inner.downcast_ref() {
            bytes.push(COUNTED);
            return self.try_encode_udf(counted, bytes);
        }
        let (kind, definition) =
            match (inner.downcast_ref::<Call>(), inner.downcast_ref::<Helper>()) {
                (Some(call), _) => (CALL, call.encode()),
                (_, Some(helper)) => (HELPER, serde_json::to_vec(helper).ok()),
                _ => (
                    NAMED,
                    named_function(function.name())
                        .filter(|it| **it == *function)
                        .map(|_| Vec::new()),
                ),
            };
        bytes.push(kind);
        bytes.extend(definition.ok_or_else(|| unknown(function.name()))?);
        Ok(())
    }

    fn try_decode_udf(&self, name: &str, bytes: &[u8]) -> Result<Arc<ScalarUDF>> {
        let function = match bytes {
            [COUNTED, inner @ ..] if inner.first() != Some(&COUNTED) => {
                Some(Arc::new(Counted(self.try_decode_udf(name, inner)?).into()))
            }
            [CALL, call @ ..] => Call::decode(call).map(|it| Arc::new(it.into())),
            [HELPER, helper @ ..] => {
                serde_json::from_slice::<Helper>(helper).ok().map(|it| Arc::new(it.into()))
            }
            [NAMED] => named_function(name),
            _ => None,
        };
        function.ok_or_else(|| unknown(name))
    }

    fn try_encode_udaf(&self, function: &AggregateUDF, bytes: &mut Vec<u8>) -> Result<()> {
        if named_aggregate(function.name()).is_some_and(|it| *it == *function) {
            bytes.push(NAMED);
        } else {
            bytes.push(CALL);
            bytes.extend(encode_aggregate(function).ok_or_else(|| unknown(function.name()))?);
        }
        Ok(())
    }

    fn try_decode_udaf(&self, name: &str, bytes: &[u8]) -> Result<Arc<AggregateUDF>> {
        let function = if let [CALL, call @ ..] = bytes {
            decode_aggregate(call).map(Arc::new)
        } else {
            named_aggregate(name)
        };
        function.ok_or_else(|| unknown(name))
    }

    fn try_encode_udwf(&self, function: &WindowUDF, _: &mut Vec<u8>) -> Result<()> {
        let known = SessionStateDefaults::default_window_functions();
        known
            .iter()
            .any(|it| **it == *function)
            .then_some(())
            .ok_or_else(|| unknown(function.name()))
    }

    fn try_encode_higher_order_function(&self, it: &HigherOrderUDF, _: &mut Vec<u8>) -> Result<()> {
        Err(unknown(it.name()))
    }
}

/// Returns a function of `DataFusion` or of text search.
fn named_function(name: &str) -> Option<Arc<ScalarUDF>> {
    static ALL: LazyLock<Vec<Arc<ScalarUDF>>> = LazyLock::new(|| {
        local_functions()
            .map(Arc::new)
            .into_iter()
            .chain(SessionStateDefaults::default_scalar_functions())
            .collect()
    });
    ALL.iter().find(|it| it.name() == name).cloned()
}

fn named_aggregate(name: &str) -> Option<Arc<AggregateUDF>> {
    static ALL: LazyLock<Vec<Arc<AggregateUDF>>> =
        LazyLock::new(SessionStateDefaults::default_aggregate_functions);
    ALL.iter().find(|it| it.name() == name).cloned()
}

fn unknown(name: &str) -> datafusion::common::DataFusionError {
    not_impl_datafusion_err!("a worker does not have the function {name}")
}

/// Returns the expressions of a node, except the filter that a sort with a limit maintains for itself.
fn expressions(node: &Plan) -> Result<Vec<Expression>> {
    let mut all = Vec::new();
    node.apply_expressions(&mut |it| {
        all.extend(
            it.downcast_ref::<DynamicFilterPhysicalExpr>().is_none().then(|| Arc::clone(it)),
        );
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(all)
}
