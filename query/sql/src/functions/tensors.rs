//! The operators and functions of vectors and tensors (`docs/models/tensors.md`).
//!
//! The type of a result depends on the shapes of the operands, so most names have a computation that no statement can call,
//! followed by the rewrites that determine its type.

use pyralog_tensor::vector::VectorFunction;
use pyralog_tensor::{
    Element, ElementFunction, Number, Operation, Operator, Reduction, Tensor, TensorType,
};
use pyralog_values::{Datum, Error, Result, Type, check_interrupt};

use super::{Arguments, Functions};
use crate::{Binder, Typed};

const OPERATORS: [(&str, Operator); 4] = [
    ("+", Operator::Add),
    ("-", Operator::Subtract),
    ("*", Operator::Multiply),
    ("/", Operator::Divide),
];

pub(super) fn declare(all: &mut Functions) {
    declare_vectors(all);
    for (name, operator) in OPERATORS {
        let pairs = ["tensor, tensor", "tensor, vector", "vector, tensor"];
        declare_operation(all, name, Operation::Arithmetic(operator, None), &pairs);
        let numbers = ["int2", "int4", "int8", "numeric", "float8"];
        declare_operation(
            all,
            name,
            Operation::Arithmetic(operator, Some(0)),
            &numbers.map(|it| format!("{it}, tensor")),
        );
        declare_operation(
            all,
            name,
            Operation::Arithmetic(operator, Some(1)),
            &numbers.map(|it| format!("tensor, {it}")),
        );
    }
    for (name, function) in [
        ("-", ElementFunction::Negate),
        ("abs", ElementFunction::Abs),
        ("round", ElementFunction::Round),
        ("sqrt", ElementFunction::Sqrt),
        ("exp", ElementFunction::Exp),
        ("ln", ElementFunction::Ln),
    ] {
        declare_operation(all, name, Operation::Map(function), &["tensor"]);
    }
    for (name, reduction) in [
        ("tensor_sum", Reduction::Sum),
        ("tensor_mean", Reduction::Mean),
        ("tensor_min", Reduction::Min),
        ("tensor_max", Reduction::Max),
        ("tensor_argmin", Reduction::ArgMin),
        ("tensor_argmax", Reduction::ArgMax),
    ] {
        declare_operation(all, name, Operation::Reduce(reduction), &["any", "any, int8"]);
    }
    for (name, operation) in
        [("tensor_reshape", Operation::Reshape), ("tensor_transpose", Operation::Transpose)]
    {
        declare_operation(all, name, operation, &["any", "any, int8...", "any, int8[]"]);
    }
    declare_operation(all, "tensor_matmul", Operation::Product, &["any, any"]);
    declare_operation(all, "@", Operation::Product, &["any, any"]);
    all.row("$tensor_shape(tensor) int8[]", |it| {
        Ok(Tensor::decode(it[0].bytes())?
            .shape()
            .iter()
            .map(|it| i64::try_from(*it).ok())
            .collect())
    });
    all.rewrite("tensor_shape(any) int8[]", |binder, mut it| {
        let tensor = operand(binder, it.remove(0), None)?;
        binder.call_as("$tensor_shape", vec![tensor], Type::BigInt.array())
    });
    // `call_as` takes the first declaration, whose parameters no call matches.
    all.row("$subscript() tensor", |it| {
        let integers: Vec<_> = it[2..].iter().map(Datum::int).collect();
        let subscript = Operation::Subscript(it.text(1).to_owned());
        result(
            &subscript
                .apply(&[Tensor::decode(it[0].bytes())?], &integers, |_| check_interrupt())?,
            &it.call.result,
        )
    })
    .partial();
    all.rewrite("$subscript(any, text) tensor", subscript);
    all.rewrite("$subscript(any, text, int8...) tensor", subscript);
}

/// A parameter of type `vector` takes vectors of all element types as they are.
fn declare_vectors(all: &mut Functions) {
    for (name, operator, function) in [
        ("l2_distance", "<->", VectorFunction::L2),
        ("l1_distance", "<+>", VectorFunction::L1),
        ("cosine_distance", "<=>", VectorFunction::Cosine),
        ("vector_negative_inner_product", "<#>", VectorFunction::NegativeInnerProduct),
    ] {
        all.row(&format!("{name}(vector, vector) float8"), move |it| of_vectors(function, it))
            .partial();
        all.rewrite(&format!("{operator}(vector, vector) float8"), move |binder, it| {
            binder.call(name, it)
        });
    }
    all.row("inner_product(vector, vector) float8", |it| {
        of_vectors(VectorFunction::InnerProduct, it)
    })
    .partial();
    all.row("vector_dims(vector) int4", |it| of_vectors(VectorFunction::Dimensions, it));
    all.row("vector_norm(vector) float8", |it| of_vectors(VectorFunction::Norm, it));
    all.alias("l2_norm", "vector_norm");
    let arithmetic =
        OPERATORS[..3].iter().map(|it| (it.0, "vector, vector", VectorFunction::Arithmetic(it.1)));
    for (name, parameters, function) in arithmetic.chain([
        ("||", "vector, vector", VectorFunction::Concatenate),
        ("l2_normalize", "vector", VectorFunction::Normalize),
        ("subvector", "vector, int4, int4", VectorFunction::Subvector),
    ]) {
        all.row(&format!("$vector_{name}() vector"), move |it| of_vectors(function, it)).partial();
        all.rewrite(&format!("{name}({parameters}) vector"), move |binder, it| {
            let types = it.iter().map(|it| tensor_type(&it.sql_type)).filter(|it| it.is_vector());
            let common = types.reduce(|a, b| a.common(b).unwrap_or(a).refined(a).refined(b));
            let result = function.result_type(common.unwrap_or(TensorType::VECTOR))?;
            binder.call_as(&format!("$vector_{name}"), it, Type::Tensor(result))
        });
    }
}

fn declare_operation(
    all: &mut Functions,
    name: &str,
    operation: Operation,
    parameters: &[impl std::fmt::Display],
) {
    let count =
        if matches!(operation, Operation::Arithmetic(..) | Operation::Product) { 2 } else { 1 };
    let variant = if let Operation::Arithmetic(_, number) = operation {
        number.map_or("both", |it| ["left", "right"][it])
    } else {
        "of"
    };
    let internal = format!("${name}_{variant}_tensor");
    for list in parameters {
        let (operation, internal) = (operation.clone(), internal.clone());
        all.rewrite(&format!("{name}({list}) tensor"), move |binder, mut arguments| {
            let integers = arguments.split_off(count);
            let element = arguments.iter().find_map(|it| tensor_type(&it.sql_type).element());
            let number =
                if let Operation::Arithmetic(_, number) = operation { number } else { None };
            let convert = |(at, it)| {
                if number == Some(at) {
                    scalar(binder, it, element)
                } else {
                    operand(binder, it, element)
                }
            };
            let tensors =
                arguments.into_iter().enumerate().map(convert).collect::<Result<Vec<_>>>()?;
            let result = result_type(&operation, &tensors, &integers)?;
            binder.call_as(&internal, [tensors, integers].concat(), result)
        });
    }
    all.row(&format!("{internal}() tensor"), move |it| {
        let integers = it[count..].iter().flat_map(|it| {
            if let Datum::List(items) = it { &items[..] } else { std::slice::from_ref(it) }
        });
        let integers: Option<Vec<_>> = integers.map(|it| it.non_null().map(Datum::int)).collect();
        let integers = integers
            .ok_or_else(|| Error::new("22004", "a shape or a list of axes cannot contain null"))?;
        result(
            &operation.apply(&decoded(&it[..count])?, &integers, |_| check_interrupt())?,
            &it.call.result,
        )
    })
    .partial();
}

/// Returns the parameters of a tensor type. Nothing is known about any other type.
pub(super) fn tensor_type(own: &Type) -> TensorType {
    if let Type::Tensor(it) = own { *it } else { TensorType::ANY }
}

pub(super) fn encoded(tensor: &Tensor<'_>) -> Datum<'static> {
    let mut bytes = Vec::new();
    tensor.encode(&mut bytes);
    bytes.into()
}

fn decoded<'a>(values: &'a [Datum<'_>]) -> Result<Vec<Tensor<'a>>> {
    values.iter().map(|it| Ok(Tensor::decode(it.bytes())?)).collect()
}

fn constant(tensor: &Tensor<'_>) -> Result<Typed> {
    Typed::constant(&encoded(tensor), Type::Tensor(tensor.exact_type()))
}

/// Converts an operand to a tensor. A literal without a type adopts the element type of the other operand.
fn operand(binder: &mut Binder<'_>, value: Typed, element: Option<Element>) -> Result<Typed> {
    let is_untyped =
        value.sql_type == Type::Text || value.sql_type == Type::Tensor(TensorType::ANY);
    let (mut shape, mut leaf) = (Vec::new(), &value.sql_type);
    while let Some(inner) = leaf.element() {
        shape.push(None);
        leaf = inner;
    }
    let to = match leaf {
        _ if is_untyped && value.literal().is_some() => TensorType::new(element, None)?,
        Type::Tensor(own) if shape.is_empty() => {
            return Ok(if own.is_vector() {
                Typed::new(value.expr, Type::Tensor(TensorType::ANY.refined(*own)))
            } else {
                value
            });
        }
        Type::Tensor(own) => TensorType::new(own.element(), None)?,
        Type::Boolean => TensorType::new(Some(Element::Bool), Some(&shape))?,
        Type::Real => TensorType::new(Some(Element::F32), Some(&shape))?,
        own if own.is_number() => TensorType::new(
            Some(if own.is_integer() { Element::I64 } else { Element::F64 }),
            Some(&shape),
        )?,
        _ => TensorType::ANY,
    };
    let tensor = binder.cast(value, &Type::Tensor(to))?;
    if let Some(Datum::Bytes(bytes)) = tensor.literal() {
        constant(&Tensor::decode(&bytes)?)
    } else {
        Ok(tensor)
    }
}

/// Converts an SQL number to a tensor without axes.
fn scalar(binder: &mut Binder<'_>, value: Typed, element: Option<Element>) -> Result<Typed> {
    // An integer literal beyond `bigint` is a decimal, but it can be an element of type `u64`.
    if let Some(Datum::Numeric(number)) = value.literal()
        && let Ok(integer) = number.to_string().parse::<u64>()
        && element.is_none_or(|it| it == Element::U64)
    {
        return constant(&Tensor::collect(
            Element::U64,
            Vec::new(),
            [Ok(Number::Integer(integer.into()))],
        )?);
    }
    let to = if value.sql_type.is_integer() { Type::BigInt } else { Type::Double };
    let value = binder.cast(value, &to)?;
    operand(binder, value, None)
}

fn subscript(binder: &mut Binder<'_>, arguments: Vec<Typed>) -> Result<Typed> {
    match (&arguments[0].sql_type, arguments[1].literal()) {
        (Type::Tensor(own), Some(Datum::Text(pattern))) if !own.is_vector() => {
            let result = result_type(
                &Operation::Subscript(pattern.into_owned()),
                &arguments[..1],
                &arguments[2..],
            )?;
            binder.call_as("$subscript", arguments, result)
        }
        (Type::Tensor(_), _) => Err(Error::new("42804", "a vector has no subscripts")
            .hint("use subvector, or cast it to tensor")),
        _ => Err(Error::new(
            "42804",
            "only a tensor can have several subscripts, or a slice with a step",
        )),
    }
}

/// Returns the type of a result. One without axes is an SQL number or boolean.
fn result_type(operation: &Operation, tensors: &[Typed], integers: &[Typed]) -> Result<Type> {
    let constant = |it: &Datum<'_>| it.non_null().map(Datum::int);
    let known: Option<Vec<_>> = match integers {
        [list] if list.sql_type.element().is_some() => list
            .literal()
            .as_ref()
            .and_then(Datum::non_null)
            .map(|it| it.list().iter().map(constant).collect()),
        _ => Some(integers.iter().map(|it| constant(&it.literal()?)).collect()),
    };
    let types: Vec<_> = tensors.iter().map(|it| tensor_type(&it.sql_type)).collect();
    let result = operation.result_type(&types, known.as_deref())?;
    Ok(match result.element().filter(|_| result.shape().is_some_and(|it| it.is_empty())) {
        None => Type::Tensor(result),
        Some(Element::Bool) => Type::Boolean,
        Some(Element::I32) => Type::Integer,
        Some(Element::F64) => Type::Double,
        Some(other) if other.is_float() => Type::Real,
        Some(_) => Type::BigInt,
    })
}

fn result(tensor: &Tensor<'_>, to: &Type) -> Result<Datum<'static>> {
    if matches!(to, Type::Tensor(_)) {
        return Ok(encoded(tensor));
    }
    Ok(match tensor.get(0) {
        Number::Float(float) => float.into(),
        Number::Integer(integer) if *to == Type::Boolean => (integer != 0).into(),
        Number::Integer(integer) => {
            i64::try_from(integer).map_err(|_| Error::new("22003", "bigint out of range"))?.into()
        }
    })
}

fn of_vectors(function: VectorFunction, arguments: &Arguments<'_>) -> Result<Datum<'static>> {
    let (vectors, integers) =
        arguments.split_at(arguments.partition_point(|it| matches!(it, Datum::Bytes(_))));
    let (integers, to) =
        (integers.iter().map(Datum::int).collect::<Vec<_>>(), &arguments.call.result);
    result(&function.apply(&decoded(vectors)?, &integers, tensor_type(to))?, to)
}
