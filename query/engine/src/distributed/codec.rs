//! Serializes the plan of a stage, and decides which plan nodes can be sent to another server.
//!
//! `datafusion-proto` sends only the name of a function, but this engine has different functions with the same name. A call is
//! therefore sent with the index of its function among the [candidates](portable_functions) that any server can construct. A
//! function that equals none of them cannot be encoded, and no name is looked up in a session.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::datatypes::{Field, FieldRef, Schema};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, internal_datafusion_err, not_impl_datafusion_err, not_impl_err};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{AggregateUDF, HigherOrderUDF, TypeSignature};
use datafusion::physical_expr::expressions::{CastExpr, DynamicFilterPhysicalExpr};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::union::InterleaveExec;
use datafusion::physical_plan::{
    ExecutionPlan, ExecutionPlanProperties as _, replace_children_if_necessary,
};
use datafusion_distributed::{BroadcastExec, DistributedCodec};
use datafusion_proto::physical_plan::from_proto::parse_physical_exprs;
use datafusion_proto::physical_plan::to_proto::{
    serialize_physical_expr_with_converter, serialize_physical_exprs,
};
use datafusion_proto::physical_plan::{
    PhysicalExtensionCodec, PhysicalPlanDecodeContext, PhysicalPlanNodeExt as _,
    PhysicalProtoConverterExtension,
};
use datafusion_proto::protobuf::physical_expr_node::ExprType;
use datafusion_proto::protobuf::physical_plan_node::PhysicalPlanType as Node;
use datafusion_proto::protobuf::{
    self, PhysicalExprNode, PhysicalExtensionExprNode, PhysicalPlanNode, PhysicalScalarUdfNode,
};
use prost::Message as _;

use crate::error::external;
use crate::log::Log;
use crate::rules::{OpaqueExec, portable_aggregates, portable_functions};
use crate::scan::Scan;

type Plan = Arc<dyn ExecutionPlan>;
type Expression = Arc<dyn PhysicalExpr>;

/// The first byte of an extension node, which selects its decoder.
const SCAN: u8 = 0;
const OPAQUE: u8 = 1;
const NETWORK: u8 = 2;

/// The codec of one query on one server.
#[derive(Debug)]
pub(super) struct PlanCodec {
    /// The logs that the user may read, by identity.
    pub(super) logs: BTreeMap<String, Arc<Log>>,
    /// The options with which functions are called.
    pub(super) context: Arc<TaskContext>,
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

    fn decode_call(
        &self,
        call: &PhysicalScalarUdfNode,
        input: &Schema,
        context: &PhysicalPlanDecodeContext<'_>,
    ) -> Result<Expression> {
        let definition = call.fun_definition.as_deref().and_then(<[u8]>::split_first);
        let (index, result) = definition.ok_or_else(|| unknown(&call.name))?;
        let result = decode_field(result)?;
        let (arguments, options) = (
            parse_physical_exprs(&call.args, context, input, self)?,
            self.context.session_config().options(),
        );
        let argument = arguments.first().and_then(|it| it.data_type(input).ok());
        let candidates =
            portable_functions(&call.name, (argument.as_ref(), result.data_type()), options);
        let function = candidates.get(usize::from(*index)).ok_or_else(|| unknown(&call.name))?;
        let (function, options) = (Arc::clone(function), Arc::clone(options));
        Ok(Arc::new(ScalarFunctionExpr::new(&call.name, function, arguments, result, options)))
    }

    fn encode_call(&self, call: &ScalarFunctionExpr) -> Result<PhysicalExprNode> {
        let (name, options) = (call.name(), self.context.session_config().options());
        let argument = match &call.fun().signature().type_signature {
            TypeSignature::Exact(types) => types.first(),
            _ => None,
        };
        let candidates = portable_functions(name, (argument, call.return_type()), options);
        let mut definition = vec![index_of(&candidates, call.fun()).ok_or_else(|| unknown(name))?];
        // The metadata of the result has the class of its text, which `datafusion-proto` would drop.
        definition.extend(encode_field(&call.return_field(&Schema::empty())?)?);
        let call = PhysicalScalarUdfNode {
            name: name.to_owned(),
            args: serialize_physical_exprs(call.args(), self, self)?,
            fun_definition: Some(definition),
            ..PhysicalScalarUdfNode::default()
        };
        Ok(PhysicalExprNode { expr_id: None, expr_type: Some(ExprType::ScalarUdf(call)) })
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
        match &expr.expr_type {
            Some(ExprType::ScalarUdf(call)) => self.decode_call(call, input, context),
            Some(ExprType::Extension(PhysicalExtensionExprNode { expr: field, inputs }))
                if let [value] = &inputs[..] =>
            {
                let value = self.proto_to_physical_expr(value, input, context)?;
                Ok(Arc::new(CastExpr::new_with_target_field(value, decode_field(field)?, None)))
            }
            _ => self.default_proto_to_physical_expr(expr, input, context),
        }
    }

    fn physical_expr_to_proto(
        &self,
        expr: &Expression,
        _: &dyn PhysicalExtensionCodec,
    ) -> Result<PhysicalExprNode> {
        if let Some(call) = expr.downcast_ref() {
            return self.encode_call(call);
        }
        // Every cast that the user has written has a target field, of which `datafusion-proto` would send only the type.
        let cast = expr.downcast_ref::<CastExpr>().filter(|it| it.target_metadata().is_some());
        let Some(cast) = cast else {
            return serialize_physical_expr_with_converter(expr, self, self);
        };
        let cast = PhysicalExtensionExprNode {
            expr: encode_field(cast.target_field())?,
            inputs: vec![self.physical_expr_to_proto(cast.expr(), self)?],
        };
        Ok(PhysicalExprNode { expr_id: None, expr_type: Some(ExprType::Extension(cast)) })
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

    fn try_encode_udaf(&self, function: &AggregateUDF, bytes: &mut Vec<u8>) -> Result<()> {
        let index = index_of(&portable_aggregates(function.name()), function);
        index.map(|it| bytes.push(it)).ok_or_else(|| unknown(function.name()))
    }

    fn try_decode_udaf(&self, name: &str, bytes: &[u8]) -> Result<Arc<AggregateUDF>> {
        let found =
            bytes.first().and_then(|it| portable_aggregates(name).into_iter().nth((*it).into()));
        found.ok_or_else(|| unknown(name))
    }

    fn try_encode_higher_order_function(&self, it: &HigherOrderUDF, _: &mut Vec<u8>) -> Result<()> {
        Err(unknown(it.name()))
    }
}

fn encode_field(field: &FieldRef) -> Result<Vec<u8>> {
    Ok(protobuf::Field::try_from(&**field)?.encode_to_vec())
}

fn decode_field(bytes: &[u8]) -> Result<FieldRef> {
    Ok(Field::try_from(&protobuf::Field::decode(bytes).map_err(external)?)?.into())
}

fn index_of<T: PartialEq>(candidates: &[Arc<T>], function: &T) -> Option<u8> {
    candidates.iter().position(|it| **it == *function)?.try_into().ok()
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
