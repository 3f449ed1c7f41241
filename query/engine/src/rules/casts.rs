//! Makes casts from text accept all the forms of times and numbers that comparisons accept, and casts between decimals and
//! floats exact.

use std::fmt::Display;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, BooleanArray, StringViewArray, make_array};
use datafusion::arrow::compute::kernels::cmp;
use datafusion::arrow::compute::kernels::zip::zip;
use datafusion::arrow::compute::{CastOptions, cast_with_options, nullif};
use datafusion::arrow::datatypes::{
    DataType, Decimal128Type, Decimal256Type, FieldRef, Float32Type, Float64Type,
};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, exec_err, plan_err};
use datafusion::logical_expr::{Cast, Expr, ExprSchemable as _, LogicalPlan, TryCast, cast};
use datafusion::optimizer::AnalyzerRule;
use datafusion::optimizer::analyzer::type_coercion::TypeCoercion;

use super::local_times::session_zone;
use super::text_casts::{normalize_default, normalize_text};
use super::{epochs, input_schema, rewrite_expressions};
use crate::function::conversion;
use crate::json::shortest_text;
use crate::mixed::fraction_digits;

/// The name of the field of a cast that coercion has not added, and which may therefore round.
const EXPLICIT: &str = "$explicit";

/// Coerces types, and makes it an error if that drops a field of a struct, or rounds a float or text to a decimal or an integer to a float.
/// [`super::operands`] avoids most of these roundings, but not those among the fields of structs.
#[derive(Debug)]
pub(super) struct CheckedCoercion;

impl AnalyzerRule for CheckedCoercion {
    fn analyze(&self, plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
        let plan = change_lossy_casts(plan, |cast, _| {
            if cast.field.name().is_empty() {
                cast.field = Arc::new((*cast.field).clone().with_name(EXPLICIT));
            }
            Ok(())
        })?;
        change_lossy_casts(TypeCoercion::new().analyze(plan, options)?, |cast, from| {
            if *cast.field.data_type() == DataType::Date32 {
                return epochs::convert_compared(&mut cast.expr, from);
            }
            check_fields(&from, cast.field.data_type())?;
            forbid_rounding(cast, from);
            Ok(())
        })
    }

    fn name(&self) -> &'static str {
        "type_coercion"
    }
}

/// Makes a cast from the type `from` fail for the values that it would round.
pub(super) fn forbid_rounding(cast: &mut Cast, from: DataType) {
    let to = cast.field.data_type().clone();
    let name = format!("fitting_places_of_{to}");
    let check = move |all: &ArrayRef| check_places(all, &to).map(|()| Arc::clone(all));
    *cast.expr =
        conversion(&name, [from.clone(), from], check).call(vec![std::mem::take(&mut *cast.expr)]);
}

/// Calls `change` with each cast that is not [`EXPLICIT`] and may lose something, and with the type of its operand. Such a cast drops
/// a field, goes from a type with floats or text to one with decimals, from long integers to the floats of a struct, or from an integer to a date.
fn change_lossy_casts(
    plan: LogicalPlan,
    change: fn(&mut Cast, DataType) -> Result<()>,
) -> Result<LogicalPlan> {
    let changed = plan.transform_up_with_subqueries(|node| {
        let schema = input_schema(&node);
        let each = |mut expr| {
            if let Expr::Cast(cast) = &mut expr
                && cast.field.name() != EXPLICIT
                && let to = cast.field.data_type()
                && let has_decimal = contains(to, DataType::is_decimal)
                && (has_decimal || to.is_nested() || *to == DataType::Date32)
                && let Ok(from) = cast.expr.get_type(&schema)
                && (has_decimal && contains(&from, has_free_places)
                    || has_floats_in_struct(to) && contains(&from, is_long_integer)
                    || *to == DataType::Date32 && from.is_integer()
                    || dropped_field(&from, to).is_some())
            {
                change(cast, from)?;
            }
            Ok(expr)
        };
        rewrite_expressions(node, each).map(Transformed::yes)
    });
    Ok(changed?.data)
}

/// Fails if a cast would drop a field of a struct.
pub(super) fn check_fields(from: &DataType, to: &DataType) -> Result<()> {
    let Some(name) = dropped_field(from, to) else { return Ok(()) };
    plan_err!(
        "two structs are combined, but only one has the field `{name}`\nselect the fields that both have"
    )
}

/// Returns a field of a struct, at any depth, for which the type `to` has no field of that name.
pub(super) fn dropped_field<'t>(from: &'t DataType, to: &DataType) -> Option<&'t str> {
    match (from, to) {
        (DataType::Struct(from), DataType::Struct(to)) => from.iter().find_map(|own| {
            let Some((_, target)) = to.find(own.name()) else { return Some(own.name().as_str()) };
            dropped_field(own.data_type(), target.data_type())
        }),
        (DataType::Struct(_) | DataType::Map(..), _) => None,
        _ => dropped_field(parts(from).first()?.data_type(), parts(to).first()?.data_type()),
    }
}

fn has_free_places(data_type: &DataType) -> bool {
    data_type.is_floating() || data_type.is_string()
}

fn has_floats_in_struct(data_type: &DataType) -> bool {
    contains(data_type, |it| {
        matches!(it, DataType::Struct(_)) && contains(it, DataType::is_floating)
    })
}

fn is_long_integer(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Int64 | DataType::UInt64 | DataType::Decimal128(_, 0))
}

pub(super) fn parts(data_type: &DataType) -> &[FieldRef] {
    use DataType::{FixedSizeList, LargeList, List, Map, Struct};
    match data_type {
        List(it) | LargeList(it) | FixedSizeList(it, _) | Map(it, _) => std::slice::from_ref(it),
        Struct(fields) => fields,
        _ => &[],
    }
}

pub(crate) fn contains(data_type: &DataType, test: fn(&DataType) -> bool) -> bool {
    test(data_type) || parts(data_type).iter().any(|it| contains(it.data_type(), test))
}

/// Fails if a number or text has more places than the decimal at its position in `to`, or if an integer or a float there would round a number.
fn check_places(values: &ArrayRef, to: &DataType) -> Result<()> {
    if let DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) = *to
        && (has_free_places(values.data_type())
            || matches!(*values.data_type(), DataType::Decimal128(_, own) | DataType::Decimal256(_, own) if own > scale))
    {
        let texts = cast_with_options(values, &DataType::Utf8View, &CastOptions::default())?;
        let mut texts = texts.as_string_view().iter().flatten();
        if let Some(text) = texts.find(|it| fraction_digits(it) > Some(scale.into())) {
            return exec_err!(
                "{text} is combined with a decimal, and has more places than its {scale}\ncast both to DOUBLE, or to a decimal with more places"
            );
        }
    }
    let from = values.data_type();
    if to.is_floating() && is_long_integer(from)
        || to.is_integer() && (from.is_floating() || from.is_decimal())
    {
        let convert = |values: &ArrayRef, to: &DataType| {
            cast_with_options(values, to, &CastOptions::default())
        };
        let rounded = cmp::distinct(&convert(&convert(values, to)?, values.data_type())?, values)?;
        if let Some(row) = rounded.values().set_indices().next() {
            let number = array_value_to_string(values, row)?;
            if to.is_integer() {
                return exec_err!("{number} has a fraction, but its field is an integer\nround it");
            }
            return exec_err!(
                "{number} is combined with a float, which would round it\ncast both to DOUBLE, or to a decimal"
            );
        }
    }
    let is_struct = matches!(from, DataType::Struct(_));
    let own = parts(values.data_type()).iter().zip(values.to_data().child_data().to_vec());
    own.enumerate().try_for_each(|(index, (field, values))| {
        let Some(to) = counterpart(from, index, to) else { return Ok(()) };
        let (values, options) = (make_array(values), CastOptions::default());
        if let (true, DataType::Float64, &DataType::Decimal128(_, scale)) = (is_struct, field.data_type(), to)
            && *cast_with_options(&values, to, &options)? != *shortest_decimals(&values, (to, scale), &options)?
        {
            return exec_err!("the field `{}` is a double with too many digits for a decimal\ncast it in the struct", field.name());
        }
        check_places(&values, to)
    })
}

/// The rule that corrects casts. It needs coerced types.
#[derive(Debug)]
pub(super) struct CorrectCasts;

impl AnalyzerRule for CorrectCasts {
    fn analyze(&self, plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
        let rewrite = |node| rewrite(node, session_zone(options)).map(Transformed::yes);
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "correct_casts"
    }
}

fn rewrite(node: LogicalPlan, session_zone: Option<&str>) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    rewrite_expressions(node, |mut expr| {
        if let Expr::WindowFunction(call) = &mut expr {
            normalize_default(call, &schema, session_zone)?;
        }
        let is_try = matches!(expr, Expr::TryCast(_));
        let (Expr::Cast(Cast { expr: value, field })
        | Expr::TryCast(TryCast { expr: value, field })) = &mut expr
        else {
            return Ok(expr);
        };
        let to = field.data_type();
        if *to == DataType::Float32
            && let Ok(from) = value.get_type(&schema)
            && (from.is_string() || matches!(from, DataType::Float64 | DataType::Decimal256(..)))
        {
            **value = fitting_real(std::mem::take(value), from, is_try);
        }
        if (to.is_floating() || to.is_decimal())
            && let Ok(from) = value.get_type(&schema)
            && let Some(exact) = convert_number(
                value,
                [from, to.clone()],
                CastOptions { safe: is_try, ..CastOptions::default() },
            )
        {
            **value = exact;
            return Ok(expr);
        }
        normalize_text(value, to, &schema, session_zone)?;
        Ok(expr)
    })
}

/// Returns the type that a cast gives to a part of a nested value, unless it drops that part.
pub(super) fn counterpart<'t>(
    from: &DataType,
    index: usize,
    to: &'t DataType,
) -> Option<&'t DataType> {
    let named = |part: &FieldRef| parts(to).iter().find(|it| it.name() == part.name());
    let is_by_name = parts(from).iter().any(|it| named(it).is_some());
    let found = if is_by_name { named(&parts(from)[index]) } else { parts(to).get(index) };
    found.map(|it| it.data_type())
}

/// Makes the numbers that a `REAL` would turn into infinity an error, or null for `TRY_CAST`.
fn fitting_real(value: Expr, from: DataType, is_try: bool) -> Expr {
    let name = if is_try { "try_fitting_real" } else { "fitting_real" };
    let check = conversion(name, [from.clone(), from], move |all| {
        let reals = cast_with_options(all, &DataType::Float32, &CastOptions::default())?;
        let mut are_large = vec![false; all.len()];
        for (row, real) in reals.as_primitive::<Float32Type>().iter().enumerate() {
            // Infinity itself is spelled without digits.
            are_large[row] = real.is_some_and(f32::is_infinite)
                && array_value_to_string(all, row)?.contains(|it: char| it.is_ascii_digit());
        }
        if !is_try && are_large.contains(&true) {
            return exec_err!("a number is out of range for the type REAL\nuse DOUBLE");
        }
        Ok(nullif(all, &BooleanArray::from(are_large))?)
    });
    check.call(vec![value])
}

/// Returns an exact conversion between a float and a decimal of more than 15 digits.
pub(super) fn convert_number(
    value: &Expr,
    [from, to]: [DataType; 2],
    options: CastOptions<'static>,
) -> Option<Expr> {
    use DataType::{Decimal128, Decimal256, Float64};
    // The simplifier changes the type of a product with zero.
    let typed = if from.is_decimal() { cast(value.clone(), from.clone()) } else { value.clone() };
    let function = match (&from, &to) {
        // Arrow divides two rounded floats, and turns 1.5 with 44 decimal places into 1.4999999999999998.
        (&(Decimal128(16.., scale @ 0..=22) | Decimal256(16.., scale @ 0..=22)), Float64) => {
            conversion("nearest_double", [from, to], move |it| Ok(nearest_doubles(it, scale)))
        }
        (Decimal128(16.., _) | Decimal256(16.., _), float) if float.is_floating() => {
            return Some(cast(value.clone(), DataType::Utf8));
        }
        (Float64, &(Decimal128(16.., scale) | Decimal256(16.., scale))) => {
            let name = format!("{}shortest_{to}", if options.safe { "try_" } else { "" });
            conversion(&name, [from, to.clone()], move |it| {
                shortest_decimals(it, (&to, scale), &options)
            })
        }
        _ => return None,
    };
    Some(function.call(vec![typed]))
}

/// Converts decimals with a scale of at most 22, whose power of ten is a double.
#[expect(clippy::cast_precision_loss, reason = "a double holds the integer")]
fn nearest_doubles(decimals: &ArrayRef, scale: i8) -> ArrayRef {
    let divisor = 10_i128.pow(scale.unsigned_abs().into()) as f64;
    let divided =
        |it: i128| (it.unsigned_abs() < 1 << f64::MANTISSA_DIGITS).then(|| it as f64 / divisor);
    let parsed = |it: &dyn Display| format!("{it}e-{scale}").parse().expect("it is a number");
    Arc::new(match decimals.as_primitive_opt::<Decimal128Type>() {
        Some(all) => all.unary::<_, Float64Type>(|it| divided(it).unwrap_or_else(|| parsed(&it))),
        None => decimals
            .as_primitive::<Decimal256Type>()
            .unary(|it| it.to_i128().and_then(divided).unwrap_or_else(|| parsed(&it))),
    })
}

/// Converts doubles as their shortest texts read. Arrow multiplies by a power of ten, which invents the digits after the 15th.
fn shortest_decimals(
    all: &ArrayRef,
    (to, scale): (&DataType, i8),
    options: &CastOptions<'_>,
) -> Result<ArrayRef> {
    let doubles = all.as_primitive::<Float64Type>();
    let exact_end = 10_f64.powi(f64::DIGITS.cast_signed() - i32::from(scale));
    let is_long = |it: f64| it.is_finite() && it.abs() >= exact_end;
    let are_long = BooleanArray::from_unary(doubles, is_long);
    let short = cast_with_options(&nullif(all, &are_long)?, to, options)?;
    if are_long.true_count() == 0 {
        return Ok(short);
    }
    let texts = doubles.iter().map(|it| it.filter(|it| is_long(*it)).map(shortest_text));
    let long = cast_with_options(&texts.collect::<StringViewArray>(), to, options)?;
    Ok(zip(&are_long, &long, &short)?)
}
