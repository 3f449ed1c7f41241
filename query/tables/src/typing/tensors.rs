//! Plans the casts, operators and functions of vectors and tensors, and rejects such values in all other functions.
//!
//! Comparisons, sorting and grouping need nothing here, because the engine applies them to the keys of the values.

mod aggregate;
pub(crate) mod syntax;

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Float64Array, Int64Array, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::ScalarValue;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::functions::encoding::expr_fn::encode;
use datafusion::logical_expr::{
    AggregateUDF, ColumnarValue, Expr, Operator as SqlOperator, ScalarUDF, lit,
};
use pyralog_engine::Function;
use pyralog_engine::failure::Failure;
use pyralog_engine::padded::Form;
use pyralog_engine::tensors::{self, SUBSCRIPT, TensorColumn};
use pyralog_tensor::vector::VectorFunction;
use pyralog_tensor::{
    Element, ElementFunction, Number, Operation, Operator, Reduction, Tensor, TensorType,
};

use super::aggregates::SELECTING;
use super::coercion::{Operand, Typer, text};
use crate::column_type::ColumnType::{self, BigInt, Boolean, Double, Integer, Real, Text};
use crate::error::{Result, arrow, fail, unsupported};
use crate::json::JSONB;
use crate::scalar::tensor::{list_item, source_type};
use syntax::{LIST_FUNCTIONS, TENSOR_FUNCTIONS, VECTOR_FUNCTIONS};

/// The scalar functions that only move, compare or print their arguments.
const NEUTRAL: &str =
    "coalesce nullif greatest least concat concat_ws make_array named_struct struct arrow_typeof";
/// The same for functions of lists or structs that contain tensors.
const NEUTRAL_FOR_NESTED: &str =
    "array_element array_slice array_reverse array_to_string get_field";

/// The arguments of a call: tensors, followed by tensors of integers.
struct Arguments {
    tensors: Vec<Expr>,
    integers: Vec<Expr>,
}

fn no_function(name: &str) -> Failure {
    fail("42883", format!("there is no function or operator {name} for these arguments"))
        .hint("docs/models/tensors.md lists the operations on vectors and tensors")
}

impl Typer<'_> {
    pub(super) fn tensor_type(&self, value: &Expr) -> Option<TensorType> {
        // The engine's own operators return no tensors, and the type of a long chain of operators is costly to find.
        let field = Some(value)
            .filter(|it| !matches!(it, Expr::BinaryExpr(_)))
            .and_then(|it| self.field(it));
        tensors::type_of(field?.data_type())
    }

    /// Returns whether a value is a vector or a tensor, or contains one.
    pub(super) fn has_tensors(&self, value: &Expr) -> bool {
        !matches!(value, Expr::BinaryExpr(_))
            && self.field(value).is_some_and(|it| tensors::has_tensors(it.data_type()))
    }

    /// Returns the replacement for an operator or a call, if it concerns vectors or tensors.
    pub(super) fn with_tensors(&self, expr: &mut Expr) -> Result<Option<Expr>> {
        // The engine has no `RANGE` frames over binary keys. Their hexadecimal text has the same order.
        if let Expr::WindowFunction(call) = expr {
            for key in call.params.order_by.iter_mut().map(|it| &mut it.expr) {
                if let Some(field) = self.tensor_type(key).and_then(|_| self.field(key)) {
                    *key = encode(Form::Value.expr(key.clone(), &field)?, lit("hex"));
                }
            }
        }
        match &*expr {
            Expr::BinaryExpr(it)
                if self.tensor_type(&it.left).or(self.tensor_type(&it.right)).is_some() =>
            {
                self.tensor_operator(it.op, &[(*it.left).clone(), (*it.right).clone()])
            }
            Expr::ScalarFunction(call) => self.tensor_function(call.name(), &call.args),
            Expr::AggregateFunction(it) if it.params.args.iter().any(|it| self.has_tensors(it)) => {
                let (mut call, params) = (it.clone(), &it.params);
                let is_distinct = params.distinct
                    && (it.func.name() != "array_agg" || !params.order_by.is_empty());
                let function = self.tensor_aggregate(it.func.name(), &params.args, is_distinct)?;
                Ok(function.map(|it| call.func = it).map(|()| Expr::AggregateFunction(call)))
            }
            Expr::WindowFunction(it) if it.params.args.iter().any(|it| self.has_tensors(it)) => {
                let (mut call, params) = (it.clone(), &it.params);
                let function =
                    self.tensor_aggregate(it.fun.name(), &params.args, params.distinct)?;
                if function.is_some() && !params.window_frame.is_ever_expanding() {
                    return Err(unsupported(
                        "sum or avg of vectors or tensors in a sliding window",
                    ));
                }
                Ok(function.map(|it| call.fun = it.into()).map(|()| Expr::WindowFunction(call)))
            }
            Expr::Unnest(it) => self.check_unnested(&it.expr).map(|()| None),
            _ => Ok(None),
        }
    }

    /// Rejects a vector or tensor in `unnest`, which would return its encoding.
    pub(super) fn check_unnested(&self, value: &Expr) -> Result<()> {
        self.tensor_type(value).map_or(Ok(()), |_| Err(no_function("unnest")))
    }

    /// Plans `<=>`. Without a vector, it is the engine's `IS NOT DISTINCT FROM`.
    pub(super) fn cosine_or_equality(&self, expr: Expr) -> Result<Expr> {
        match expr {
            Expr::BinaryExpr(it)
                if self.tensor_type(&it.left).or(self.tensor_type(&it.right)).is_some() =>
            {
                self.vector_call(
                    "cosine_distance",
                    VectorFunction::Cosine,
                    (&[*it.left, *it.right], &[]),
                )
            }
            other => self.operands(other),
        }
    }

    /// Replaces the engine's subscript of a list, if its operand is a tensor.
    pub(super) fn subscript(&self, expr: Expr) -> Result<Expr> {
        let Expr::ScalarFunction(call) = &expr else { return Ok(expr) };
        let (value, pattern, integers) = match (call.name(), &call.args[..]) {
            ("array_element", [value, Expr::ScalarFunction(it)]) if it.name() == SUBSCRIPT => {
                if self.tensor_type(value).is_none() {
                    return Err(fail(
                        "42804",
                        "only a tensor can have several subscripts, or a slice without a bound",
                    ));
                }
                (
                    value,
                    it.args.first().and_then(text).unwrap_or_default(),
                    it.args.get(1..).unwrap_or_default(),
                )
            }
            ("array_element", [value, index @ ..]) => (value, "x", index),
            ("array_slice", [value, bounds @ ..]) => (value, "x:x:x", bounds),
            _ => return Ok(expr),
        };
        match self.tensor_type(value) {
            None => Ok(expr),
            Some(it) if it.is_vector() => Err(fail("42804", "a vector has no subscripts")
                .hint("use subvector, or cast it to tensor")),
            Some(_) => {
                let operation = Operation::Subscript(pattern.to_owned());
                self.tensor_call(
                    &tensors::subscript_name(pattern),
                    operation,
                    (std::slice::from_ref(value), integers),
                )
            }
        }
    }

    pub(super) fn negate_tensor(&self, value: &Expr) -> Result<Expr> {
        self.tensor_function("negative", std::slice::from_ref(value))?
            .ok_or_else(|| no_function("-"))
    }

    /// Casts a value. What a tensor type leaves open is taken from the value, as far as that is known.
    pub(super) fn cast_to_tensor(&self, mut value: Expr, to: TensorType) -> Result<Expr> {
        if let Expr::Placeholder(parameter) = &mut value
            && parameter.field.is_none()
        {
            parameter.field =
                Some(Arc::new(Field::new("", tensors::arrow_type(to.without_shape()), true)));
        }
        // The engine reports the error of an expression that has no type.
        let Some(field) = self.field(&value) else { return Ok(value) };
        if *field.data_type() == JSONB {
            value = self.conversion(value, Text);
        }
        let source = match text(&value) {
            Some(text) => Some(Tensor::parse(text, to)?.exact_type()),
            None => source_type(field.data_type()),
        };
        let is_number =
            |it: &TensorType| to.is_vector() && it.shape().is_some_and(|it| it.is_empty());
        let source = source.filter(|it| !is_number(it)).ok_or_else(|| {
            let from = ColumnType::of_values(field.data_type())
                .map_or_else(|_| field.data_type().to_string(), |it| it.to_string());
            fail("42846", format!("a value of type {from} cannot be cast to {to}"))
        })?;
        let to = if to.is_vector() { to } else { to.refined(source) };
        let is_ready = tensors::type_of(field.data_type()) == Some(to)
            && !matches!(value, Expr::Placeholder(_));
        Ok(if is_ready { value } else { self.conversion(value, ColumnType::Tensor(to)) })
    }

    /// Gives an untyped value the element type of another operand.
    pub(super) fn resolve_tensor(&self, value: Expr, other: TensorType) -> Result<Expr> {
        let is_null = value.as_literal().is_some_and(ScalarValue::is_null);
        self.cast_to_tensor(value, if is_null { other } else { other.without_shape() })
    }

    /// Converts a vector, or a tensor with one axis, to the text of an array literal.
    pub(super) fn array_literal(&self, value: Expr, element: ColumnType) -> Expr {
        // The text of a narrower float would have too few digits for these types.
        let is_exact = element == Double || element.is_integer();
        self.call((format!("{element}_array_literal"), Text), vec![value], move |values| {
            let column = TensorColumn::of(&values[0]).ok_or_else(|| no_function("on tensors"))?;
            let texts = column.texts();
            let literal = |(tensor, text): (Result<Option<Tensor<'_>>>, Option<&str>)| {
                let Some(tensor) = tensor?.filter(|it| is_exact && it.shape().len() == 1) else {
                    return Ok(text.map(|it| it.replace('[', "{").replace(']', "}")));
                };
                let digits = tensor.numbers().map(|it| match it {
                    Number::Float(float) => float.to_string(),
                    Number::Integer(integer) => integer.to_string(),
                });
                Ok(Some(format!("{{{}}}", digits.collect::<Vec<_>>().join(","))))
            };
            Ok(Arc::new(column.values().zip(&texts).map(literal).collect::<Result<StringArray>>()?))
        })
    }

    fn tensor_operator(&self, op: SqlOperator, operands: &[Expr; 2]) -> Result<Option<Expr>> {
        use SqlOperator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
        let has_tensor =
            operands.iter().any(|it| self.tensor_type(it).is_some_and(|it| !it.is_vector()));
        let types = operands.each_ref().map(|it| self.type_of(it));
        let (name, number) =
            (op.to_string(), types.iter().position(|it| it.is_some_and(ColumnType::is_number)));
        let operator = match op {
            SqlOperator::Plus => Operator::Add,
            SqlOperator::Minus => Operator::Subtract,
            SqlOperator::Multiply => Operator::Multiply,
            SqlOperator::Divide => Operator::Divide,
            SqlOperator::StringConcat if types.iter().flatten().any(|it| it.is_text()) => {
                return Ok(None);
            }
            SqlOperator::StringConcat if !has_tensor => {
                return self
                    .vector_call("vector_concat", VectorFunction::Concatenate, (operands, &[]))
                    .map(Some);
            }
            Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom => {
                return Ok(None);
            }
            _ => return Err(no_function(&name)),
        };
        if !has_tensor {
            return self
                .vector_call(&name, VectorFunction::Arithmetic(operator), (operands, &[]))
                .map(Some);
        }
        let mut operands = operands.clone();
        if let Some(at) = number {
            let to = if types[at].is_some_and(ColumnType::is_integer) { BigInt } else { Double };
            // An integer literal beyond `bigint` is a decimal, but it can be an element of type `u64`.
            let may_be_unsigned = self
                .tensor_type(&operands[1 - at])
                .and_then(TensorType::element)
                .is_none_or(|it| it == Element::U64);
            operands[at] = match operands[at].as_literal() {
                Some(ScalarValue::Decimal128(Some(digits), _, 0))
                    if may_be_unsigned
                        && i64::try_from(*digits).is_err()
                        && u64::try_from(*digits).is_ok() =>
                {
                    self.cast_to_tensor(
                        lit(digits.to_string()),
                        TensorType::new(Some(Element::U64), None)?,
                    )?
                }
                _ => self.coerce(operands[at].clone(), to)?,
            };
        }
        // Functions with the same name are equal, but a number is promoted differently from a tensor.
        let name = if number.is_some() { format!("{name}number") } else { name };
        self.tensor_call(&name, Operation::Arithmetic(operator, number), (&operands, &[])).map(Some)
    }

    fn tensor_function(&self, name: &str, arguments: &[Expr]) -> Result<Option<Expr>> {
        let has_tensors = arguments.iter().any(|it| self.has_tensors(it));
        if let Some((_, function, vectors, integers)) =
            VECTOR_FUNCTIONS.into_iter().find(|it| it.0 == name)
            && (has_tensors
                || !LIST_FUNCTIONS.contains(&name)
                || arguments.iter().all(|it| self.operand(it) == Operand::Untyped))
        {
            let split = arguments.split_at_checked(vectors).filter(|it| it.1.len() == integers);
            return self
                .vector_call(name, function, split.ok_or_else(|| no_function(name))?)
                .map(Some);
        }
        if let Some((_, operation, tensors, integers)) =
            TENSOR_FUNCTIONS.iter().find(|it| it.0 == name)
        {
            let split = arguments.split_at_checked(*tensors).filter(|it| it.1.len() <= *integers);
            let result =
                self.tensor_call(name, operation.clone(), split.ok_or_else(|| no_function(name))?)?;
            return Ok(Some(if *operation == Operation::Shape {
                self.cast_array(result, BigInt)
            } else {
                result
            }));
        }
        let is_in = |names: &str| names.split(' ').any(|it| it == name);
        let is_nested = arguments.iter().all(|it| self.tensor_type(it).is_none());
        if !has_tensors
            || is_in(NEUTRAL)
            || name.contains("json")
            || is_nested && is_in(NEUTRAL_FOR_NESTED)
        {
            return Ok(None);
        }
        let function = match (name, arguments) {
            (_, [value]) if self.tensor_type(value).is_none_or(TensorType::is_vector) => {
                return Err(no_function(name));
            }
            ("negative", [_]) => ElementFunction::Negate,
            ("abs", [_]) => ElementFunction::Abs,
            ("round", [_]) => ElementFunction::Round,
            ("sqrt", [_]) => ElementFunction::Sqrt,
            ("exp", [_]) => ElementFunction::Exp,
            ("ln", [_]) => ElementFunction::Ln,
            _ => return Err(no_function(name)),
        };
        self.tensor_call(name, Operation::Map(function), (arguments, &[])).map(Some)
    }

    /// Returns the function that replaces an aggregate or window function, or `None` if that only selects or counts values.
    fn tensor_aggregate(
        &self,
        name: &str,
        arguments: &[Expr],
        is_distinct: bool,
    ) -> Result<Option<Arc<AggregateUDF>>> {
        match (name, arguments.first().and_then(|it| self.tensor_type(it))) {
            ("count" | "grouping", _) => Ok(None),
            _ if is_distinct => {
                Err(unsupported(format!("this form of {name}(DISTINCT …) for vectors or tensors")))
            }
            ("sum", Some(operand)) => {
                Ok(Some(aggregate::function(Reduction::Sum, operand, self.budget)))
            }
            ("avg", Some(operand)) => {
                Ok(Some(aggregate::function(Reduction::Mean, operand, self.budget)))
            }
            _ if name == "array_agg" || SELECTING.contains(&name) => Ok(None),
            _ => Err(no_function(name)),
        }
    }

    fn vector_call(
        &self,
        name: &str,
        function: VectorFunction,
        (operands, integers): (&[Expr], &[Expr]),
    ) -> Result<Expr> {
        if operands.iter().any(|it| self.type_of(it).is_some_and(ColumnType::is_number)) {
            return Err(no_function(name));
        }
        let vectors =
            operands.iter().filter_map(|it| self.tensor_type(it)).filter(|it| it.is_vector());
        let is_half = vectors.clone().any(|it| it.element() == Some(Element::F16));
        let to = TensorType::vector(if is_half { Element::F16 } else { Element::F32 }, None);
        // The kernels read `i8` directly.
        let convert = |value: &Expr| match self.tensor_type(value) {
            Some(own) if own.is_vector() && !is_half => Ok(value.clone()),
            _ => self.cast_to_tensor(value.clone(), to),
        };
        let tensors = operands.iter().map(convert).collect::<Result<Vec<_>>>()?;
        let types: Vec<_> = tensors.iter().filter_map(|it| self.tensor_type(it)).collect();
        let common = types.iter().copied().reduce(|a, b| a.common(b).unwrap_or(to)).unwrap_or(to);
        let result = function.result_type(types.into_iter().fold(common, TensorType::refined))?;
        let arguments = Arguments { tensors, integers: self.integers(name, integers, 0)? };
        Ok(self.map_rows(name, result, arguments, move |vectors, integers, memory| {
            let value = function.apply(vectors, integers, result)?;
            memory.try_grow(value.data().len())?;
            Ok(value)
        }))
    }

    fn tensor_call(
        &self,
        name: &str,
        operation: Operation,
        (operands, integers): (&[Expr], &[Expr]),
    ) -> Result<Expr> {
        let element =
            operands.iter().find_map(|it| self.tensor_type(it)).and_then(TensorType::element);
        let convert = |value: &Expr| {
            let is_untyped = matches!(self.operand(value), Operand::Untyped | Operand::Pending);
            self.cast_to_tensor(
                value.clone(),
                TensorType::new(element.filter(|_| is_untyped), None)?,
            )
        };
        let tensors = operands.iter().map(convert).collect::<Result<Vec<_>>>()?;
        let types: Vec<_> =
            tensors.iter().map(|it| self.tensor_type(it).unwrap_or(TensorType::ANY)).collect();
        let takes_list = matches!(operation, Operation::Reshape | Operation::Transpose);
        let integers = match integers {
            [Expr::ScalarFunction(list)] if takes_list && list.name() == "make_array" => &list.args,
            _ => integers,
        };
        let rank = usize::from(
            takes_list
                && matches!(integers, [list] if self.field(list).is_some_and(|it| list_item(it.data_type()).is_some())),
        );
        let constant =
            |it: &Expr| if let Some(ScalarValue::Int64(it)) = it.as_literal() { *it } else { None };
        let known: Vec<_> = integers.iter().map(constant).collect();
        let result = operation.result_type(&types, (rank == 0).then_some(&known[..]))?;
        let arguments = Arguments { tensors, integers: self.integers(name, integers, rank)? };
        Ok(self.map_rows(name, result, arguments, move |tensors, integers, memory| {
            operation.apply(tensors, integers, |bytes| Ok(memory.try_grow(bytes)?))
        }))
    }

    /// Converts integers to tensors without axes, or a list of integers to a tensor whose `rank` is 1.
    fn integers(&self, name: &str, values: &[Expr], rank: usize) -> Result<Vec<Expr>> {
        let to = TensorType::new(Some(Element::I64), Some(&vec![None; rank]))?;
        let convert = |value: &Expr| {
            let mut value = value.clone();
            match (self.operand(&value), &mut value) {
                (Operand::Pending, Expr::Placeholder(it)) => {
                    it.field = Some(Arc::new(Field::new("", DataType::Int64, true)));
                }
                (Operand::Typed(other), _) if !other.is_integer() => return Err(no_function(name)),
                _ => {}
            }
            self.cast_to_tensor(value, to)
        };
        values.iter().map(convert).collect()
    }

    /// Returns a call that computes each row without a null. A result without axes becomes an SQL number or boolean.
    fn map_rows(
        &self,
        name: &str,
        result: TensorType,
        Arguments { tensors, integers }: Arguments,
        body: impl Fn(&[Tensor<'_>], &[i64], &MemoryReservation) -> Result<Tensor<'static>>
        + Send
        + Sync
        + 'static,
    ) -> Expr {
        let to = match result.element().filter(|_| result.shape().is_some_and(|it| it.is_empty())) {
            None => ColumnType::Tensor(result),
            Some(Element::Bool) => Boolean,
            Some(Element::I32) => Integer,
            Some(Element::F64) => Double,
            Some(other) => {
                if other.is_float() {
                    Real
                } else {
                    BigInt
                }
            }
        };
        let (budget, count) = (self.budget.restarted(), tensors.len());
        let function = Function::new(name, to.field("", &self.time_zone), move |call| {
            // A constant is not repeated for each row.
            let is_constant = |it: &ColumnarValue| matches!(it, ColumnarValue::Scalar(_));
            let rows = if call.args.iter().all(is_constant) { 1 } else { call.number_rows };
            let arrays =
                call.args.iter().map(|it| Ok(it.to_array(1)?)).collect::<Result<Vec<_>>>()?;
            let columns = arrays
                .iter()
                .map(|it| TensorColumn::of(it).ok_or_else(|| no_function("on tensors")));
            let (columns, memory) = (columns.collect::<Result<Vec<_>>>()?, budget.reservation());
            let compute = |row: usize| {
                budget.check_time()?;
                let values = columns
                    .iter()
                    .zip(&call.args)
                    .map(|(it, source)| it.get(if is_constant(source) { 0 } else { row }));
                let Some(values) = values.collect::<Result<Option<Vec<_>>>>()? else {
                    return Ok(None);
                };
                let integers = values[count..].iter().flat_map(Tensor::numbers);
                let integers: Vec<_> =
                    integers.filter_map(|it| it.integer()?.try_into().ok()).collect();
                body(&values[..count], &integers, &memory).map(Some)
            };
            collect(to, (0..rows).map(compute))
        });
        ScalarUDF::from(function).call([tensors, integers].concat())
    }
}

/// Returns results as an array of a tensor, number or boolean type.
fn collect(
    to: ColumnType,
    values: impl Iterator<Item = Result<Option<Tensor<'static>>>>,
) -> Result<ArrayRef> {
    if let ColumnType::Tensor(to) = to {
        return tensors::collect(to, values);
    }
    let numbers =
        values.map(|it| Ok(it?.map(|it| it.get(0)))).collect::<Result<Vec<_>>>()?.into_iter();
    let target = to.arrow(&Arc::default());
    if target.is_floating() {
        // Arrow distinguishes the signs of zero and NaN.
        let float = |it: f64| if it.is_nan() { f64::NAN } else { it + 0.0 };
        return cast(
            &numbers.map(|it| Some(float(it?.float()))).collect::<Float64Array>(),
            &target,
        )
        .map_err(arrow);
    }
    let integer = |it: Number| {
        it.integer().and_then(|it| it.try_into().ok()).ok_or_else(|| to.out_of_range(it))
    };
    let integers =
        numbers.map(|it| it.map(integer).transpose()).collect::<Result<Vec<Option<i64>>>>()?;
    cast(&Int64Array::from(integers), &target).map_err(arrow)
}
