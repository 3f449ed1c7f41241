//! Computes variances, covariances, correlations and regressions from one state.
//!
//! `DataFusion` computes `corr` of groups from raw sums of squares, which cancel. Its other states round their means when they are
//! merged, so a constant gets a small variance, and a quotient by that is noise instead of null.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Float64Type};
use datafusion::common::cast::as_float64_array;
use datafusion::common::{Result, ScalarValue};
use datafusion::functions_aggregate::all_default_aggregate_functions;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature};

/// Computes a result from the state of at least one row.
type Formula = fn(&Moments) -> Option<f64>;

/// The name and the formula of each function. The argument of a function with only one is both `x` and `y`.
const FORMULAS: [(&str, Formula); 15] = [
    ("var", Moments::sample_covariance),
    ("var_pop", |it| Some(it.sxy / it.count)),
    ("stddev", |it| it.sample_covariance().map(f64::sqrt)),
    ("stddev_pop", |it| Some((it.sxy / it.count).sqrt())),
    ("covar_samp", Moments::sample_covariance),
    ("covar_pop", |it| Some(it.sxy / it.count)),
    ("corr", Moments::correlation),
    ("regr_avgx", |it| Some(it.mean_x)),
    ("regr_avgy", |it| Some(it.mean_y)),
    ("regr_intercept", |it| Some(it.mean_y - it.slope()? * it.mean_x)),
    ("regr_r2", |it| {
        it.slope().map(|slope| if it.syy == 0.0 { 1.0 } else { slope * it.sxy / it.syy })
    }),
    ("regr_slope", Moments::slope),
    ("regr_sxx", |it| Some(it.sxx)),
    ("regr_sxy", |it| Some(it.sxy)),
    ("regr_syy", |it| Some(it.syy)),
];

/// Returns the functions that replace the built-in ones.
pub(crate) fn statistics() -> impl Iterator<Item = Arc<AggregateUDF>> {
    all_default_aggregate_functions().into_iter().filter_map(|built_in| {
        let formula = FORMULAS.iter().position(|it| it.0 == built_in.name())?;
        Some(Arc::new(Statistic { built_in, formula }.into()))
    })
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Statistic {
    /// The replaced function, which still computes the calls with `DISTINCT`.
    built_in: Arc<AggregateUDF>,
    /// An index into [`FORMULAS`].
    formula: usize,
}

impl AggregateUDFImpl for Statistic {
    fn name(&self) -> &str {
        self.built_in.name()
    }

    fn aliases(&self) -> &[String] {
        self.built_in.aliases()
    }

    fn signature(&self) -> &Signature {
        self.built_in.signature()
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn state_fields(&self, call: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        if call.is_distinct {
            return self.built_in.state_fields(call);
        }
        let field = |it| Field::new(format!("{}[{it}]", call.name), DataType::Float64, true).into();
        Ok(["count", "mean_x", "mean_y", "sxx", "syy", "sxy"].map(field).into())
    }

    fn accumulator(&self, call: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        if call.is_distinct {
            return self.built_in.accumulator(call);
        }
        Ok(Box::new(MomentsAccumulator(Moments::default(), FORMULAS[self.formula].1)))
    }
}

/// The means of two variables, and the sums of the products of their deviations from these.
#[derive(Debug, Default)]
struct Moments {
    count: f64,
    mean_x: f64,
    mean_y: f64,
    sxx: f64,
    syy: f64,
    sxy: f64,
}

impl Moments {
    /// Adds other rows by the pairwise formulas of Chan et al. Equal means stay exact.
    fn merge(&mut self, other: &Self) {
        if other.count == 0.0 {
            return;
        }
        let share = other.count / (self.count + other.count);
        let weight = self.count * share;
        let (dx, dy) = (other.mean_x - self.mean_x, other.mean_y - self.mean_y);
        self.count += other.count;
        self.mean_x += dx * share;
        self.mean_y += dy * share;
        self.sxx += other.sxx + weight * dx * dx;
        self.syy += other.syy + weight * dy * dy;
        self.sxy += other.sxy + weight * dx * dy;
    }

    /// Adds one row by Welford's method.
    fn add(&mut self, x: f64, y: f64) {
        let (dx, dy) = (x - self.mean_x, y - self.mean_y);
        self.count += 1.0;
        self.mean_x += dx / self.count;
        self.mean_y += dy / self.count;
        self.sxx += dx * (x - self.mean_x);
        self.syy += dy * (y - self.mean_y);
        self.sxy += dx * (y - self.mean_y);
    }

    fn sample_covariance(&self) -> Option<f64> {
        (self.count > 1.0).then(|| self.sxy / (self.count - 1.0))
    }

    fn slope(&self) -> Option<f64> {
        (self.sxx != 0.0).then(|| self.sxy / self.sxx)
    }

    fn correlation(&self) -> Option<f64> {
        let product = self.sxx * self.syy;
        let spread =
            if product.is_normal() { product.sqrt() } else { self.sxx.sqrt() * self.syy.sqrt() };
        (spread != 0.0).then(|| (self.sxy / spread).clamp(-1.0, 1.0))
    }
}

#[derive(Debug)]
struct MomentsAccumulator(Moments, Formula);

impl Accumulator for MomentsAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let (ys, xs) =
            (as_float64_array(&values[0])?, as_float64_array(&values[values.len() - 1])?);
        for (x, y) in xs.iter().zip(ys).filter_map(|(x, y)| x.zip(y)) {
            self.0.add(x, y);
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        for row in 0..states[0].len() {
            let [count, mean_x, mean_y, sxx, syy, sxy] =
                std::array::from_fn(|it| states[it].as_primitive::<Float64Type>().value(row));
            self.0.merge(&Moments { count, mean_x, mean_y, sxx, syy, sxy });
        }
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let Moments { count, mean_x, mean_y, sxx, syy, sxy } = self.0;
        Ok([count, mean_x, mean_y, sxx, syy, sxy].map(ScalarValue::from).into())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(ScalarValue::Float64(Some(&self.0).filter(|it| it.count > 0.0).and_then(self.1)))
    }

    fn size(&self) -> usize {
        size_of_val(self)
    }
}
