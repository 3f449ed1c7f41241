//! Makes scalar SQL functions from closures.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable as _, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, TypeSignature, Volatility,
};

use crate::bridge::check_time_limit;
use crate::computed::counted;
use crate::error::external;
use crate::failure::Failure;

type Body = dyn Fn(&ScalarFunctionArgs) -> Result<ArrayRef> + Send + Sync;

/// A scalar function that is defined by a closure.
///
/// Functions with the same name, signature and result are equal, so the name must identify what the closure computes.
pub struct Function {
    name: String,
    signature: Signature,
    /// Without it, the result has the type of the first argument.
    result: Option<FieldRef>,
    arguments_min: usize,
    /// Whether a call has the column name of its first argument.
    is_hidden: bool,
    body: Box<Body>,
}

/// Returns a function whose `body` gets arrays of one length. Without a `result` type, it has that of the first argument.
pub fn scalar_function(
    name: &str,
    signature: Signature,
    result: Option<DataType>,
    body: impl Fn(&[ArrayRef]) -> Result<ArrayRef> + Send + Sync + 'static,
) -> ScalarUDF {
    let result = result.map(|it| Field::new(name, it, true));
    let body = move |call: &ScalarFunctionArgs| body(&ColumnarValue::values_to_arrays(&call.args)?);
    Function::with_signature(name.to_owned(), signature, result, Box::new(body)).into()
}

/// Returns an immutable [`scalar_function`] from one type to another.
pub(crate) fn conversion(
    name: &str,
    [from, to]: [DataType; 2],
    body: impl Fn(&ArrayRef) -> Result<ArrayRef> + Send + Sync + 'static,
) -> ScalarUDF {
    let signature = Signature::exact(vec![from], Volatility::Immutable);
    scalar_function(name, signature, Some(to), move |arguments| body(&arguments[0]))
}

/// Calls a function on arrays of one length, outside a plan.
///
/// # Errors
/// Fails if the function does.
pub fn invoke(function: &ScalarUDF, arguments: &[ArrayRef], result: DataType) -> Result<ArrayRef> {
    let number_rows = arguments[0].len();
    let call = ScalarFunctionArgs {
        args: arguments.iter().cloned().map(Into::into).collect(),
        arg_fields: Vec::new(),
        number_rows,
        return_field: Arc::new(Field::new(function.name(), result, true)),
        config_options: Arc::default(),
    };
    function.inner().invoke_with_args(call)?.into_array(number_rows)
}

/// Gives a string that stands for a column the metadata of that column, which `CASE` drops. It holds types such as `json`.
pub(crate) fn with_metadata(value: Expr, column: &Field) -> Expr {
    if column.metadata().is_empty() || !column.data_type().is_string() {
        return value;
    }
    let field = column.clone().with_name("").with_nullable(true);
    let signature = Signature::exact(vec![column.data_type().clone()], Volatility::Immutable);
    let body = Box::new(|call: &ScalarFunctionArgs| call.args[0].to_array(call.number_rows));
    let function = Function::with_signature("with_type".to_owned(), signature, Some(field), body);
    ScalarUDF::from(function).call(vec![value])
}

/// Returns a call with the same result type, whose function gets what `change` makes of its invocation.
pub(crate) fn bind(
    call: &ScalarFunction,
    schema: &DFSchema,
    change: impl Fn(&mut ScalarFunctionArgs) + Send + Sync + 'static,
) -> Result<Expr> {
    let result = Expr::ScalarFunction(call.clone()).to_field(schema)?.1;
    let function = Arc::clone(&call.func);
    let bound = Function::with_signature(
        call.name().to_owned(),
        Signature::one_of(
            vec![TypeSignature::Nullary, TypeSignature::VariadicAny],
            function.signature().volatility,
        ),
        Some(Arc::unwrap_or_clone(result)),
        Box::new(move |call| {
            let mut changed = call.clone();
            change(&mut changed);
            function.invoke_with_args(changed)?.into_array(call.number_rows)
        }),
    );
    Ok(ScalarUDF::from(bound).call(call.args.clone()))
}

impl Function {
    /// Creates an immutable function whose arguments are not converted. `body` returns a value for each row, or one value if
    /// all arguments are constants.
    pub fn new(
        name: impl Into<String>,
        result: Field,
        body: impl Fn(&ScalarFunctionArgs) -> Result<ArrayRef, Failure> + Send + Sync + 'static,
    ) -> Self {
        let any = vec![TypeSignature::Nullary, TypeSignature::VariadicAny];
        let body = Box::new(move |call: &ScalarFunctionArgs| body(call).map_err(external));
        Self::with_signature(
            name.into(),
            Signature::one_of(any, Volatility::Immutable),
            Some(result),
            body,
        )
    }

    fn with_signature(
        name: String,
        signature: Signature,
        result: Option<Field>,
        body: Box<Body>,
    ) -> Self {
        Self {
            name,
            signature,
            result: result.map(Arc::new),
            arguments_min: 0,
            is_hidden: false,
            body,
        }
    }

    /// Sets whether equal arguments can give different results.
    #[must_use]
    pub fn with_volatility(mut self, volatility: Volatility) -> Self {
        self.signature.volatility = volatility;
        self
    }

    /// Makes a call with fewer arguments fail when it is planned.
    #[must_use]
    pub fn with_arguments_min(self, arguments_min: usize) -> Self {
        Self { arguments_min, ..self }
    }

    /// Gives a call the column name of its first argument.
    #[must_use]
    pub fn hidden(self) -> Self {
        Self { is_hidden: true, ..self }
    }

    /// Returns the result of a call, if its function is of this kind and has a fixed result.
    #[must_use]
    pub fn result_of(call: &ScalarFunction) -> Option<FieldRef> {
        call.func.inner().downcast_ref::<Self>()?.result.clone()
    }
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        &self.name
    }

    fn schema_name(&self, arguments: &[Expr]) -> Result<String> {
        let names: Vec<_> = arguments.iter().map(|it| it.schema_name().to_string()).collect();
        Ok(match &names[..] {
            [value, ..] if self.is_hidden => value.clone(),
            [left, right] if self.name.len() == 1 => format!("({left} {} {right})", self.name),
            _ => format!("{}({})", self.name, names.join(",")),
        })
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(self.result.as_ref().map_or_else(|| &arguments[0], |it| it.data_type()).clone())
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        // A chain of operators can become nested calls, for which each step of planning takes cubic time.
        check_time_limit()?;
        if call.arg_fields.len() < self.arguments_min {
            let text = format!("{} needs {} arguments", self.name, self.arguments_min);
            return Err(external(Failure::usage(text).with_sqlstate("42883")));
        }
        let first = || Field::new(&self.name, call.arg_fields[0].data_type().clone(), true).into();
        Ok(self.result.clone().unwrap_or_else(first))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        counted(self, call, &|call| {
            let result = (self.body)(&call)?;
            if result.len() == 1
                && call.args.iter().all(|it| matches!(it, ColumnarValue::Scalar(_)))
            {
                return ScalarValue::try_from_array(&result, 0).map(ColumnarValue::Scalar);
            }
            Ok(ColumnarValue::Array(result))
        })
    }
}

impl fmt::Debug for Function {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name)
    }
}

impl PartialEq for Function {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, &self.signature, &self.result)
            == (&other.name, &other.signature, &other.result)
    }
}

impl Eq for Function {}

impl Hash for Function {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // The elimination of common subexpressions compares only the names of functions whose hashes are equal.
        (&self.name, self.result.as_ref().map(|it| it.data_type())).hash(state);
    }
}
