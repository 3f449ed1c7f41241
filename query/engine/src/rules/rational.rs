//! Evaluates arithmetic on decimals as fractions of unbounded integers, so that only the result is rounded.

use std::sync::Arc;

use bigdecimal::num_bigint::BigInt;
use bigdecimal::{Signed as _, Zero as _};
use datafusion::arrow::array::{Array as _, ArrayRef, AsArray as _, Decimal256Array, Float64Array};
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{DataType, Decimal256Type, DecimalType as _, i256};
use datafusion::arrow::error::ArrowError;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{
    ColumnarValue, Expr, Operator, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};

use super::quotients::wide_decimal;

/// The significant digits from which a double is parsed. It has at most 17.
const DOUBLE_DIGITS: u64 = 40;

/// An expression on the arguments of a [`Formula`], which its operands take in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Term {
    Operand,
    Negative(Box<Term>),
    Absolute(Box<Term>),
    Binary(Operator, Box<[Term; 2]>),
}

/// Arithmetic on integers and decimals.
#[derive(Clone, PartialEq)]
pub(super) struct Formula {
    term: Term,
    operands: Vec<Expr>,
}

/// The value of a formula as a decimal or a double.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Evaluate {
    term: Term,
    result: DataType,
    /// Whether the result will be rounded again. If it is inexact, it then never ends in 0 or 5, so that it cannot be
    /// taken for a tie or for a number with fewer places.
    is_intermediate: bool,
    signature: Signature,
}

/// The denominator is positive.
struct Fraction {
    numerator: BigInt,
    denominator: BigInt,
}

impl Formula {
    pub(super) fn operand(value: Expr) -> Self {
        Self { term: Term::Operand, operands: vec![value] }
    }

    pub(super) fn quotient(dividend: Expr, divisor: Expr) -> Self {
        Self::operand(dividend).binary(Operator::Divide, Self::operand(divisor))
    }

    /// Returns the formula of an expression that [`Self::rounded`] has returned.
    pub(super) fn of(expr: &Expr) -> Option<Self> {
        let Expr::ScalarFunction(call) = expr else { return None };
        let function = call.func.inner().downcast_ref::<Evaluate>()?;
        (!function.is_intermediate && function.result.is_decimal())
            .then(|| Self { term: function.term.clone(), operands: call.args.clone() })
    }

    pub(super) fn operands(&self) -> &[Expr] {
        &self.operands
    }

    pub(super) fn with_operands(self, operands: Vec<Expr>) -> Self {
        Self { operands, ..self }
    }

    pub(super) fn negative(self) -> Self {
        Self { term: Term::Negative(Box::new(self.term)), ..self }
    }

    pub(super) fn absolute(self) -> Self {
        Self { term: Term::Absolute(Box::new(self.term)), ..self }
    }

    /// Applies `+`, `-`, `*`, `/` or `%`.
    pub(super) fn binary(mut self, op: Operator, right: Self) -> Self {
        self.operands.extend(right.operands);
        Self { term: Term::Binary(op, Box::new([self.term, right.term])), ..self }
    }

    /// Returns the nearest decimal or double. A tie between decimals goes away from zero.
    pub(super) fn rounded(self, result: DataType) -> Expr {
        self.call(result, false)
    }

    /// Returns a decimal that behaves like the exact value in any rounding to fewer places.
    pub(super) fn intermediate(self, places: i8) -> Expr {
        self.call(wide_decimal(places), true)
    }

    fn call(self, result: DataType, is_intermediate: bool) -> Expr {
        let signature = Signature::variadic_any(Volatility::Immutable);
        ScalarUDF::from(Evaluate { term: self.term, result, is_intermediate, signature })
            .call(self.operands)
    }
}

impl Term {
    fn evaluate(&self, operands: &mut impl Iterator<Item = Fraction>) -> Result<Fraction> {
        match self {
            Self::Operand => Ok(operands.next().expect("a formula has an argument for each")),
            Self::Negative(term) => {
                term.evaluate(operands).map(|it| Fraction { numerator: -it.numerator, ..it })
            }
            Self::Absolute(term) => {
                term.evaluate(operands).map(|it| Fraction { numerator: it.numerator.abs(), ..it })
            }
            Self::Binary(op, terms) => {
                terms[0].evaluate(operands)?.apply(*op, terms[1].evaluate(operands)?)
            }
        }
    }
}

impl Fraction {
    fn apply(self, op: Operator, right: Self) -> Result<Self> {
        if op == Operator::Multiply {
            let numerator = self.numerator * right.numerator;
            return Ok(Self { numerator, denominator: self.denominator * right.denominator });
        }
        let (a, b) = (self.numerator * &right.denominator, right.numerator * &self.denominator);
        let numerator = match op {
            Operator::Plus => a + b,
            Operator::Minus => a - b,
            _ if b.is_zero() => return Err(ArrowError::DivideByZero.into()),
            Operator::Modulo => a % b,
            _ => return Ok(Self { numerator: a * b.signum(), denominator: b.abs() }),
        };
        Ok(Self { numerator, denominator: self.denominator * right.denominator })
    }

    /// Returns the value times `factor` as an integer.
    fn scaled(&self, factor: &BigInt, is_intermediate: bool) -> BigInt {
        let numerator = &self.numerator * factor;
        let truncated = &numerator / &self.denominator;
        let rest = numerator - &truncated * &self.denominator;
        let goes_up = if is_intermediate {
            (&truncated % 5_u8).is_zero()
        } else {
            rest.abs() * 2_u8 >= self.denominator
        };
        if goes_up { truncated + rest.signum() } else { truncated }
    }

    fn to_double(&self) -> f64 {
        // A digit takes more than three bits.
        let zeros = self.denominator.bits().saturating_sub(self.numerator.bits()) / 3;
        let places = u32::try_from(DOUBLE_DIGITS + zeros).expect("a statement has a limited size");
        let digits = self.scaled(&BigInt::from(10).pow(places), true);
        format!("{digits}e-{places}").parse().expect("it is a number")
    }
}

impl Evaluate {
    fn evaluate(&self, arguments: &[ArrayRef]) -> Result<ArrayRef> {
        let options = CastOptions { safe: false, ..CastOptions::default() };
        let columns = arguments.iter().map(|it| {
            let places = places(it.data_type());
            let values = cast_with_options(it, &widest(places), &options)?;
            Ok((values.as_primitive::<Decimal256Type>().clone(), power_of_ten(places)))
        });
        let columns = columns.collect::<Result<Vec<_>>>()?;
        let rows = 0..arguments[0].len();
        let value = |row| {
            let mut operands = columns.iter().map(|(values, denominator)| {
                let numerator = BigInt::from_signed_bytes_le(&values.value(row).to_le_bytes());
                Fraction { numerator, denominator: denominator.clone() }
            });
            let is_valid = columns.iter().all(|it| it.0.is_valid(row));
            is_valid.then(|| self.term.evaluate(&mut operands)).transpose()
        };
        if !self.result.is_decimal() {
            let doubles = rows.map(|row| Ok(value(row)?.map(|it| it.to_double())));
            return Ok(Arc::new(doubles.collect::<Result<Float64Array>>()?));
        }
        let places = places(&self.result);
        let (factor, shift) = (power_of_ten(places), self.shift(arguments));
        let unscaled = rows.map(|row| {
            if let (Some(shift), [(dividend, _), (divisor, _)]) = (shift, &columns[..])
                && dividend.is_valid(row)
                && divisor.is_valid(row)
                && let Some(quotient) = divide(dividend.value(row), divisor.value(row), shift)
            {
                return Ok(Some(quotient));
            }
            value(row)?.map(|it| narrow(&it.scaled(&factor, self.is_intermediate))).transpose()
        });
        let decimals = unscaled.collect::<Result<Decimal256Array>>()?;
        Ok(cast_with_options(&decimals.with_data_type(widest(places)), &self.result, &options)?)
    }

    /// Returns the factor of the dividend, if the formula is one quotient. Most are, and [`divide`] needs no allocations.
    fn shift(&self, arguments: &[ArrayRef]) -> Option<i256> {
        let (Term::Binary(Operator::Divide, terms), [dividend, divisor]) = (&self.term, arguments)
        else {
            return None;
        };
        let [result, dividend, divisor] = [&self.result, dividend.data_type(), divisor.data_type()]
            .map(|it| i16::from(places(it)));
        let is_plain = **terms == [Term::Operand, Term::Operand] && !self.is_intermediate;
        let exponent = u32::try_from(result + divisor - dividend).ok().filter(|_| is_plain)?;
        i256::from(10).checked_pow(exponent)
    }
}

impl ScalarUDFImpl for Evaluate {
    fn name(&self) -> &'static str {
        "round_quotient"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.result.clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let result = self.evaluate(&ColumnarValue::values_to_arrays(&call.args)?)?;
        if call.args.iter().all(|it| matches!(it, ColumnarValue::Scalar(_))) {
            return ScalarValue::try_from_array(&result, 0).map(ColumnarValue::Scalar);
        }
        Ok(ColumnarValue::Array(result))
    }
}

/// Returns the nearest integer to `dividend * shift / divisor`, unless the divisor is zero or a decimal cannot hold the product.
fn divide(dividend: i256, divisor: i256, shift: i256) -> Option<i256> {
    let dividend = dividend.checked_mul(shift).filter(fits)?;
    let truncated = dividend.checked_div(divisor)?;
    let rest = (dividend - truncated * divisor).wrapping_abs();
    let goes_up = rest >= divisor.wrapping_abs() - rest;
    Some(if goes_up { truncated + dividend.signum() * divisor.signum() } else { truncated })
}

fn fits(number: &i256) -> bool {
    Decimal256Type::is_valid_decimal_precision(*number, Decimal256Type::MAX_PRECISION)
}

fn places(number: &DataType) -> i8 {
    match number {
        DataType::Decimal32(_, scale @ 0..)
        | DataType::Decimal64(_, scale @ 0..)
        | DataType::Decimal128(_, scale @ 0..)
        | DataType::Decimal256(_, scale @ 0..) => *scale,
        _ => 0,
    }
}

fn widest(places: i8) -> DataType {
    DataType::Decimal256(Decimal256Type::MAX_PRECISION, places)
}

fn power_of_ten(places: i8) -> BigInt {
    BigInt::from(10).pow(places.unsigned_abs().into())
}

/// Fails if a number has more digits than any decimal.
fn narrow(number: &BigInt) -> Result<i256> {
    let (digits, mut bytes) =
        (number.to_signed_bytes_le(), [if number.is_negative() { 0xff } else { 0 }; 32]);
    let value = bytes.get_mut(..digits.len()).map(|it| it.copy_from_slice(&digits));
    let value = value.map(|()| i256::from_le_bytes(bytes));
    let error = || ArrowError::ArithmeticOverflow("an expression of decimals".to_owned());
    Ok(value.filter(fits).ok_or_else(error)?)
}
