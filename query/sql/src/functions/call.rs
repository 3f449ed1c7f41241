//! A call of a declared function, as `DataFusion` executes it.

use std::any::Any;
use std::cell::RefCell;
use std::hash::{Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;
use std::{fmt, ops};

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{DataFusionError, ScalarValue};
use datafusion::logical_expr::{
    self as plan, ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl,
};
use pyralog_values::column::{Builder, Reader};
use pyralog_values::{Datum, Environment, Error, Modifier, Result, Type, check_interrupt};
use serde::{Deserialize, Serialize};

use super::{Declaration, Implementation, Volatility, built_in};
use crate::limits::INTERRUPT_ROWS;

/// A declaration with the types of one call. Two calls are equal if they compute the same.
#[derive(Clone)]
pub struct Call {
    /// The function.
    pub declaration: Arc<Declaration>,
    /// The types of the arguments.
    pub types: Vec<Type>,
    /// The type of the result. For a function that returns a set, it is an array.
    pub result: Type,
    /// The restriction that a cast applies.
    pub modifier: Modifier,
    /// The settings of the session. They have no time, so that calls of different statements are equal.
    pub environment: Environment,
    signature: plan::Signature,
}

/// The arguments of a call for one row. They are also a slice of datums.
pub struct Arguments<'a> {
    /// The call, with the types and the environment.
    pub call: &'a Call,
    values: &'a [Datum<'a>],
    compiled: &'a RefCell<Option<(String, Rc<dyn Any>)>>,
}

/// A call of a built-in function, as another query server receives it.
#[derive(Serialize, Deserialize)]
struct EncodedCall {
    name: String,
    overload: usize,
    types: Vec<Type>,
    result: Type,
    modifier: Modifier,
    zone: String,
}

impl Call {
    /// Creates a call.
    #[must_use]
    pub fn new(
        declaration: Arc<Declaration>,
        types: Vec<Type>,
        result: Type,
        environment: Environment,
    ) -> Self {
        // The call keeps its time zone, so a stable function of constants can be folded.
        let is_volatile = declaration.volatility == Volatility::Volatile;
        let volatility =
            if is_volatile { plan::Volatility::Volatile } else { plan::Volatility::Immutable };
        let arguments = vec![plan::TypeSignature::Nullary, plan::TypeSignature::VariadicAny];
        Self {
            declaration,
            types,
            result,
            modifier: Modifier::None,
            environment: Environment { now_us: None, ..environment },
            signature: plan::Signature::one_of(arguments, volatility),
        }
    }

    /// Returns the call that an expression is, with its arguments.
    #[must_use]
    pub fn of(expr: &Expr) -> Option<(&Self, &[Expr])> {
        let Expr::ScalarFunction(call) = expr else { return None };
        Some((call.func.inner().downcast_ref()?, &call.args))
    }

    /// Returns the expression that applies the call to arguments.
    #[must_use]
    pub fn apply(self, arguments: Vec<Expr>) -> Expr {
        ScalarUDF::from(self).call(arguments)
    }

    /// Serializes the call for a server of the same version. Returns `None` unless its function is built in.
    #[must_use]
    pub fn encode(&self) -> Option<Vec<u8>> {
        let name = self.declaration.signature.name.clone();
        let overload =
            built_in().named(&name).iter().position(|it| Arc::ptr_eq(it, &self.declaration))?;
        let (types, result) = (self.types.clone(), self.result.clone());
        let zone = self.environment.zone.to_string();
        serde_json::to_vec(&EncodedCall {
            name,
            overload,
            types,
            result,
            modifier: self.modifier,
            zone,
        })
        .ok()
    }

    /// Reverses [`Self::encode`].
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let call: EncodedCall = serde_json::from_slice(bytes).ok()?;
        let declaration = Arc::clone(built_in().named(&call.name).get(call.overload)?);
        let environment = Environment { zone: call.zone.parse().ok()?, now_us: None };
        Some(Self {
            modifier: call.modifier,
            ..Self::new(declaration, call.types, call.result, environment)
        })
    }

    /// Computes the results for a number of rows.
    ///
    /// # Errors
    /// Fails if the function does, or if the statement is interrupted.
    ///
    /// # Panics
    /// Panics if the binder replaces the calls of this function.
    pub fn evaluate(&self, arguments: &[ColumnarValue], rows: usize) -> Result<ArrayRef> {
        match &self.declaration.implementation {
            Implementation::Row(body) => self.map_rows(arguments, rows, &|row| {
                if row.iter().any(Datum::is_null) { Ok(Datum::Null) } else { body(row) }
            }),
            Implementation::RowWithNulls(body) => self.map_rows(arguments, rows, &**body),
            Implementation::Batch(body) => body(self, arguments, rows),
            _ => panic!("{self:?} has no computation of its own"),
        }
    }

    /// Applies a function to the arguments of each row, including those with nulls.
    ///
    /// # Errors
    /// Fails like [`Self::evaluate`].
    pub fn map_rows(
        &self,
        arguments: &[ColumnarValue],
        rows: usize,
        body: &dyn for<'a> Fn(&Arguments<'a>) -> Result<Datum<'a>>,
    ) -> Result<ArrayRef> {
        // A constant becomes an array of one row, which is read once.
        let arrays = arguments.iter().map(|it| match it {
            ColumnarValue::Array(array) => Ok(Arc::clone(array)),
            ColumnarValue::Scalar(value) => value.to_array().map_err(from_datafusion),
        });
        let arrays = arrays.collect::<Result<Vec<_>>>()?;
        let readers: Vec<_> =
            self.types.iter().zip(&arrays).map(|(own, it)| Reader::new(own, it)).collect();
        let (mut results, compiled) = (Builder::new(&self.result, rows), RefCell::default());
        let mut values = vec![Datum::Null; readers.len()];
        for row in 0..rows {
            if row % INTERRUPT_ROWS == 0 {
                check_interrupt()?;
            }
            for ((value, reader), array) in values.iter_mut().zip(&readers).zip(&arrays) {
                if row < array.len() {
                    *value = reader.get(row);
                }
            }
            results.push(&body(&Arguments {
                call: self,
                values: &values,
                compiled: &compiled,
            })?)?;
        }
        Ok(results.finish())
    }

    fn identity(&self) -> impl Eq + Hash {
        let zone =
            (self.declaration.volatility != Volatility::Immutable).then_some(self.environment.zone);
        (&self.declaration.signature.name, &self.types, &self.result, self.modifier, zone)
    }
}

impl<'a> Arguments<'a> {
    /// Returns an argument for as long as the result may borrow it.
    #[must_use]
    pub fn at(&self, position: usize) -> &'a Datum<'a> {
        &self.values[position]
    }

    /// Returns an argument that is text.
    #[must_use]
    pub fn text(&self, position: usize) -> &'a str {
        self.at(position).text()
    }

    /// Returns the settings of the session.
    #[must_use]
    pub fn environment(&self) -> &'a Environment {
        &self.call.environment
    }

    /// Compiles a pattern, unless the previous row had the same `source`.
    ///
    /// # Errors
    /// Fails if `compile` does.
    pub fn compiled<T: 'static>(
        &self,
        source: &str,
        compile: impl FnOnce() -> Result<T>,
    ) -> Result<Rc<T>> {
        let known =
            self.compiled.borrow().as_ref().filter(|it| it.0 == source).map(|it| Rc::clone(&it.1));
        if let Some(compiled) = known.and_then(|it| it.downcast().ok()) {
            return Ok(compiled);
        }
        check_interrupt()?;
        let compiled = Rc::new(compile()?);
        self.compiled.replace(Some((source.to_owned(), Rc::clone(&compiled) as _)));
        Ok(compiled)
    }
}

impl<'a> ops::Deref for Arguments<'a> {
    type Target = [Datum<'a>];

    fn deref(&self) -> &Self::Target {
        self.values
    }
}

impl ScalarUDFImpl for Call {
    fn name(&self) -> &str {
        &self.declaration.signature.name
    }

    fn signature(&self) -> &plan::Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> datafusion::common::Result<DataType> {
        Ok(self.result.arrow())
    }

    fn return_field_from_args(
        &self,
        _: ReturnFieldArgs<'_>,
    ) -> datafusion::common::Result<FieldRef> {
        // The optimizer takes cubic time for a long chain of calls, and never yields.
        check_interrupt().map_err(to_datafusion)?;
        Ok(Arc::new(Field::new(self.name(), self.result.arrow(), true)))
    }

    fn invoke_with_args(
        &self,
        call: ScalarFunctionArgs,
    ) -> datafusion::common::Result<ColumnarValue> {
        let is_constant = self.declaration.volatility != Volatility::Volatile
            && call.args.iter().all(|it| matches!(it, ColumnarValue::Scalar(_)));
        // The optimizer tests whether a condition rejects nulls by evaluating it on a column without a type.
        let typed =
            call.args.into_iter().zip(&self.types).map(|(value, own)| match value.data_type() {
                DataType::Null => ScalarValue::try_from(own.arrow()).map(Into::into),
                _ => Ok(value),
            });
        let arguments = typed.collect::<datafusion::common::Result<Vec<_>>>()?;
        let results = self
            .evaluate(&arguments, if is_constant { 1 } else { call.number_rows })
            .map_err(to_datafusion)?;
        if is_constant {
            ScalarValue::try_from_array(&results, 0).map(Into::into)
        } else {
            Ok(results.into())
        }
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}{:?} {:?}", self.name(), self.types, self.result)
    }
}

impl PartialEq for Call {
    fn eq(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }
}

impl Eq for Call {}

impl Hash for Call {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.identity().hash(state);
    }
}

/// Wraps an error so that a plan can propagate it.
#[must_use]
pub fn to_datafusion(error: Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// Converts an error of `DataFusion`. Unless it wraps one of ours or is about a limit, the binder has made an invalid plan.
#[must_use]
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub fn from_datafusion(error: DataFusionError) -> Error {
    match error.find_root() {
        DataFusionError::External(it) if let Some(own) = it.downcast_ref::<Error>() => own.clone(),
        DataFusionError::ResourcesExhausted(message) => Error::new("53200", message),
        DataFusionError::NotImplemented(message) => Error::new("0A000", message),
        other => Error::new("XX000", other.strip_backtrace()),
    }
}
