//! The names and the syntax of the operations on vectors and tensors.

use std::ops::ControlFlow;
use std::sync::LazyLock;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::logical_expr::ScalarUDF;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, BinaryOperator as Op, Expr, ObjectName, Subscript, VisitorMut,
};
use pyralog_engine::statement::{call, dotted, try_visit};
use pyralog_engine::tensors::{MATRIX_PRODUCT, SAFETENSORS, SUBSCRIPT, zarr_store};
use pyralog_engine::{Function, format_extension};
use pyralog_tensor::vector::VectorFunction;
use pyralog_tensor::{Operation, Reduction, TensorType};

use crate::dialect::{binary, last_name, literal, take};
use crate::error::unsupported;
use crate::typing::{Marker, Request};

/// The functions on vectors, each with its numbers of vectors and integers.
pub(super) const VECTOR_FUNCTIONS: [(&str, VectorFunction, usize, usize); 10] = [
    ("l2_distance", VectorFunction::L2, 2, 0),
    ("l1_distance", VectorFunction::L1, 2, 0),
    ("cosine_distance", VectorFunction::Cosine, 2, 0),
    ("inner_product", VectorFunction::InnerProduct, 2, 0),
    ("vector_negative_inner_product", VectorFunction::NegativeInnerProduct, 2, 0),
    ("vector_dims", VectorFunction::Dimensions, 1, 0),
    ("vector_norm", VectorFunction::Norm, 1, 0),
    ("l2_norm", VectorFunction::Norm, 1, 0),
    ("l2_normalize", VectorFunction::Normalize, 1, 0),
    ("subvector", VectorFunction::Subvector, 1, 2),
];

/// The functions that the engine also has for lists.
pub(super) const LIST_FUNCTIONS: [&str; 2] = ["cosine_distance", "inner_product"];

/// The functions on tensors, each with its number of tensors and its greatest number of integers.
pub(super) static TENSOR_FUNCTIONS: [(&str, Operation, usize, usize); 10] = [
    ("tensor_sum", Operation::Reduce(Reduction::Sum), 1, 1),
    ("tensor_mean", Operation::Reduce(Reduction::Mean), 1, 1),
    ("tensor_min", Operation::Reduce(Reduction::Min), 1, 1),
    ("tensor_max", Operation::Reduce(Reduction::Max), 1, 1),
    ("tensor_argmin", Operation::Reduce(Reduction::ArgMin), 1, 1),
    ("tensor_argmax", Operation::Reduce(Reduction::ArgMax), 1, 1),
    ("tensor_reshape", Operation::Reshape, 1, usize::MAX),
    ("tensor_transpose", Operation::Transpose, 1, usize::MAX),
    ("tensor_matmul", Operation::Product, 2, 0),
    ("tensor_shape", Operation::Shape, 1, 0),
];

/// The custom operators, each with the function that it calls.
const OPERATORS: [(&str, &str); 4] = [
    ("<->", "l2_distance"),
    ("<+>", "l1_distance"),
    ("<#>", "vector_negative_inner_product"),
    (MATRIX_PRODUCT, "tensor_matmul"),
];

fn own_functions() -> impl Iterator<Item = &'static str> {
    let names =
        VECTOR_FUNCTIONS.into_iter().map(|it| it.0).chain(TENSOR_FUNCTIONS.iter().map(|it| it.0));
    names.filter(|it| !LIST_FUNCTIONS.contains(it)).chain([SUBSCRIPT])
}

/// Returns the functions that make the names known to the planner. Each call is replaced once the types of its arguments are known.
pub(crate) fn placeholders() -> Vec<ScalarUDF> {
    static ALL: LazyLock<Vec<ScalarUDF>> = LazyLock::new(|| {
        let placeholder = |name: &'static str| {
            let usage = if name == SUBSCRIPT { "this subscript without a tensor" } else { name };
            let result = Field::new("", DataType::Int64, true);
            Function::new(name, result, move |_| {
                Err(unsupported(format!("in this place, {usage}")))
            })
        };
        own_functions().map(|name| placeholder(name).into()).collect()
    });
    ALL.clone()
}

/// Returns whether a statement has a type, an operator, a function or a file that exists only for vectors, tensors and file references.
#[must_use]
pub fn uses_tensors(mut statement: Statement) -> bool {
    struct Search;
    impl VisitorMut for Search {
        type Break = ();

        fn pre_visit_relation(&mut self, name: &mut ObjectName) -> ControlFlow<()> {
            let is_tensors =
                |it: &str| format_extension(it) == SAFETENSORS || zarr_store(it).is_some();
            let is_file = name.0.len() == 1 && is_tensors(&dotted(name));
            if is_file { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        }

        fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
            let is_found = match expr {
                Expr::Cast { data_type, .. } => {
                    TensorType::parse(&data_type.to_string().to_lowercase()).is_some()
                }
                Expr::Function(function) => {
                    let name = last_name(&function.name);
                    own_functions().chain(crate::file_reference::NAMES).any(|it| it == name)
                }
                Expr::BinaryOp { op: Op::Custom(name), .. } => {
                    OPERATORS.iter().any(|it| it.0 == name)
                }
                _ => false,
            };
            if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        }
    }
    try_visit(&mut statement, &mut Search).is_err()
}

/// Makes `<=>` bind more tightly than a comparison before it, as in `PostgreSQL`. The parser takes it for a comparison.
pub(in crate::typing) fn regroup(expr: &mut Expr) {
    if let Expr::BinaryOp { left: comparison, op: Op::Spaceship, right: last } = expr
        && let Expr::BinaryOp { left, op, right } = &mut **comparison
        && matches!(op, Op::Eq | Op::NotEq | Op::Lt | Op::LtEq | Op::Gt | Op::GtEq)
    {
        *expr = binary(take(left), op.clone(), binary(take(right), Op::Spaceship, take(last)));
    }
}

impl Marker<'_> {
    /// Like [`Self::request`], for the operators and subscripts that may have vectors or tensors as operands.
    pub(in crate::typing) fn tensor_request(&self, expr: &mut Expr) -> Option<Request> {
        match expr {
            Expr::BinaryOp { op: Op::Spaceship, .. } => Some(Request::CosineOrEquality),
            Expr::BinaryOp { left, op: Op::Custom(name), right } => {
                let (_, function) = OPERATORS.iter().find(|it| it.0 == name)?;
                *expr = call(function, vec![take(left), take(right)]);
                Some(Request::Operands)
            }
            Expr::CompoundFieldAccess { root, access_chain }
                if access_chain.last().is_some_and(is_position) =>
            {
                // The planner needs the type of each operand in a chain, so each subscript is planned on its own.
                if let [.., before, _] = &access_chain[..]
                    && is_position(before)
                {
                    let access_chain = access_chain.drain(..access_chain.len() - 1).collect();
                    **root = Expr::CompoundFieldAccess { root: Box::new(take(root)), access_chain };
                    let request = self.tensor_request(root)?;
                    self.wrap(root, &request);
                }
                Some(Request::Subscript)
            }
            _ => None,
        }
    }
}

/// Returns whether an access selects by position, and not by name.
fn is_position(access: &AccessExpr) -> bool {
    match access {
        AccessExpr::Subscript(Subscript::Index { index }) => {
            literal(index).is_none_or(|it| it.try_as_str().is_none())
        }
        other => matches!(other, AccessExpr::Subscript(_)),
    }
}
