//! The states of our own aggregate functions.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::marker::PhantomData;

use datafusion::arrow::datatypes::IntervalMonthDayNano;
use pyralog_tensor::{Reduction, Tensor, TensorType, Total};
use pyralog_values::{Datum, Error, Numeric, Result, Type, key, time};
use serde::{Deserialize, Serialize};

use super::accumulators::Aggregate;
use crate::functions::tensors::{encoded, tensor_type};

/// The computation of an aggregate function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Kind {
    Array,
    BitAnd,
    BitOr,
    BitXor,
    Count,
    First,
    Last,
    Max,
    Min,
    /// One of the [`FORMULAS`].
    Moments(usize),
    Sum,
    TensorMean,
    TensorSum,
    Variance {
        is_sample: bool,
    },
}

/// The state of one group. The default has no rows.
pub(super) trait Fold: Debug + Default + Send + Sync + 'static {
    /// Whether the state grows with the number of rows.
    const GROWS: bool = false;

    fn state_type(of: &Aggregate) -> Type;
    /// Adds the arguments of a row. `rank` sorts like its `ORDER BY`, and is empty without one.
    fn add(&mut self, of: &Aggregate, row: &[Datum<'_>], rank: &[u8]) -> Result<()>;
    /// Adds a state of later rows, which is not null.
    fn merge(&mut self, of: &Aggregate, state: &Datum<'_>) -> Result<()>;
    fn state(&self) -> Result<Datum<'_>>;
    fn finish(&self, of: &Aggregate) -> Result<Datum<'_>>;
    /// Returns the allocated bytes. It is called for each row.
    fn bytes(&self) -> usize {
        0
    }
}

impl Kind {
    /// Returns whether the order of the rows matters.
    pub(super) fn has_order(self) -> bool {
        matches!(self, Self::Array | Self::First | Self::Last)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Array => "array_agg",
            Self::BitAnd => "bit_and",
            Self::BitOr => "bit_or",
            Self::BitXor => "bit_xor",
            Self::Count => "count_values",
            Self::First => "first_value",
            Self::Last => "last_value",
            Self::Max => "max_value",
            Self::Min => "min_value",
            Self::Moments(index) => FORMULAS[index].0,
            Self::Sum => "sum_values",
            Self::TensorMean => "elementwise_avg",
            Self::TensorSum => "elementwise_sum",
            Self::Variance { is_sample: true } => "exact_var_samp",
            Self::Variance { is_sample: false } => "exact_var_pop",
        }
    }
}

/// Returns the bytes that a value takes once it owns its content.
pub(super) fn allocated(value: &Datum<'_>) -> usize {
    match value {
        Datum::Text(text) => text.len(),
        Datum::Bytes(bytes) => bytes.len(),
        Datum::Numeric(number) => number.scale() as usize / 2,
        Datum::List(items) => items.iter().map(|it| size_of_val(it) + allocated(it)).sum(),
        _ => 0,
    }
}

pub(super) fn record(types: impl IntoIterator<Item = Type>) -> Type {
    Type::Record(
        types.into_iter().enumerate().map(|(at, it)| (format!("f{}", at + 1), it)).collect(),
    )
}

fn owned(value: &Datum<'_>) -> Datum<'static> {
    value.borrowed().into_owned()
}

/// The number of rows without a null.
#[derive(Debug, Default)]
pub(super) struct Count(i64);

impl Fold for Count {
    fn state_type(_: &Aggregate) -> Type {
        Type::BigInt
    }

    fn add(&mut self, _: &Aggregate, row: &[Datum<'_>], _: &[u8]) -> Result<()> {
        self.0 += i64::from(!row.iter().any(Datum::is_null));
        Ok(())
    }

    fn merge(&mut self, _: &Aggregate, state: &Datum<'_>) -> Result<()> {
        self.0 += state.int();
        Ok(())
    }

    fn state(&self) -> Result<Datum<'_>> {
        Ok(self.0.into())
    }

    fn finish(&self, _: &Aggregate) -> Result<Datum<'_>> {
        self.state()
    }
}

/// The combination of all values that are not null by an associative operator.
#[derive(Debug, Default)]
pub(super) struct Reduced(Datum<'static>);

impl Fold for Reduced {
    fn state_type(of: &Aggregate) -> Type {
        of.result.clone()
    }

    fn add(&mut self, of: &Aggregate, row: &[Datum<'_>], _: &[u8]) -> Result<()> {
        row[0].non_null().map_or(Ok(()), |it| self.merge(of, it))
    }

    fn merge(&mut self, of: &Aggregate, new: &Datum<'_>) -> Result<()> {
        let order = || match (new, &self.0) {
            (Datum::Float(new), Datum::Float(old)) => new.total_cmp(old),
            (new, old) => key::compare(&of.result, new, old, &of.environment),
        };
        self.0 = match (of.kind, &self.0) {
            (_, Datum::Null) => owned(new),
            // As in `PostgreSQL`, the last of equal values wins, such as 1.00 after 1.0.
            (Kind::Min, _) if order().is_le() => owned(new),
            (Kind::Max, _) if order().is_ge() => owned(new),
            (Kind::BitAnd, old) => (old.int() & new.int()).into(),
            (Kind::BitOr, old) => (old.int() | new.int()).into(),
            (Kind::BitXor, old) => (old.int() ^ new.int()).into(),
            (Kind::Sum, Datum::Float(old)) => (old + new.float()).into(),
            (Kind::Sum, Datum::Numeric(old)) => old.add(new.numeric())?.into(),
            (Kind::Sum, Datum::Int(old)) => old
                .checked_add(new.int())
                .ok_or_else(|| Error::new("22003", "bigint out of range"))?
                .into(),
            (Kind::Sum, Datum::Interval(old)) => {
                let new = new.interval();
                let length = time::interval_length(*old) + time::interval_length(new);
                interval(
                    length,
                    old.months.saturating_add(new.months),
                    old.days.saturating_add(new.days),
                )?
            }
            _ => return Ok(()),
        };
        Ok(())
    }

    fn state(&self) -> Result<Datum<'_>> {
        Ok(self.0.borrowed())
    }

    fn finish(&self, _: &Aggregate) -> Result<Datum<'_>> {
        self.state()
    }

    fn bytes(&self) -> usize {
        allocated(&self.0)
    }
}

/// Returns the interval with a length. Hours that its nanoseconds cannot hold become days.
pub(super) fn interval(length: i128, months: i32, days: i32) -> Result<Datum<'static>> {
    let all_days = (length - time::interval_length(IntervalMonthDayNano::new(months, 0, 0)))
        / i128::from(time::DAY_US)
        / 1000;
    let mut candidates = [days]
        .into_iter()
        .chain(i32::try_from(all_days))
        .map(|days| time::interval_of_length(length, months, days));
    let exact = candidates.find(|it| time::interval_length(*it) == length);
    exact.map(Datum::from).ok_or_else(|| Error::new("22008", "interval out of range"))
}

/// The first or the last value, with its rank.
#[derive(Debug, Default)]
pub(super) struct Picked(Option<(Vec<u8>, Datum<'static>)>);

impl Fold for Picked {
    fn state_type(of: &Aggregate) -> Type {
        record([Type::Bytea, of.result.clone()])
    }

    fn add(&mut self, of: &Aggregate, row: &[Datum<'_>], rank: &[u8]) -> Result<()> {
        let is_better =
            self.0.as_ref().is_none_or(|it| (rank < &it.0[..]) == (of.kind == Kind::First));
        if is_better && !(of.ignores_nulls && row[0].is_null()) {
            self.0 = Some((rank.to_vec(), owned(&row[0])));
        }
        Ok(())
    }

    fn merge(&mut self, of: &Aggregate, state: &Datum<'_>) -> Result<()> {
        self.add(of, &state.list()[1..], state.list()[0].bytes())
    }

    fn state(&self) -> Result<Datum<'_>> {
        Ok(self.0.as_ref().map(|it| vec![it.0[..].into(), it.1.borrowed()]).into())
    }

    fn finish(&self, _: &Aggregate) -> Result<Datum<'_>> {
        Ok(self.0.as_ref().map(|it| it.1.borrowed()).into())
    }

    fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |it| it.0.len() + allocated(&it.1))
    }
}

/// All values, with their ranks.
#[derive(Debug, Default)]
pub(super) struct Listed {
    items: Vec<(Box<[u8]>, Datum<'static>)>,
    bytes: usize,
}

impl Fold for Listed {
    const GROWS: bool = true;

    fn state_type(of: &Aggregate) -> Type {
        record([Type::Bytea, of.types[0].clone()]).array()
    }

    fn add(&mut self, of: &Aggregate, row: &[Datum<'_>], rank: &[u8]) -> Result<()> {
        if !(of.ignores_nulls && row[0].is_null()) {
            self.bytes += rank.len() + allocated(&row[0]);
            self.items.push((rank.into(), owned(&row[0])));
        }
        Ok(())
    }

    fn merge(&mut self, of: &Aggregate, state: &Datum<'_>) -> Result<()> {
        state.list().iter().try_for_each(|it| self.add(of, &it.list()[1..], it.list()[0].bytes()))
    }

    fn state(&self) -> Result<Datum<'_>> {
        Ok(self.items.iter().map(|it| vec![it.0[..].into(), it.1.borrowed()]).collect())
    }

    fn finish(&self, _: &Aggregate) -> Result<Datum<'_>> {
        let mut sorted: Vec<_> = self.items.iter().collect();
        sorted.sort_by_key(|it| &it.0);
        Ok(if sorted.is_empty() {
            Datum::Null
        } else {
            sorted.into_iter().map(|it| it.1.borrowed()).collect()
        })
    }

    fn bytes(&self) -> usize {
        self.bytes + self.items.capacity() * size_of::<(Box<[u8]>, Datum<'_>)>()
    }
}

/// The different rows, to which another fold is applied in their order.
#[derive(Debug, Default)]
pub(super) struct Distinct<F> {
    /// The rank and the arguments of each row, by the key of the arguments.
    rows: BTreeMap<Vec<u8>, Vec<Datum<'static>>>,
    bytes: usize,
    fold: PhantomData<F>,
}

impl<F: Fold> Fold for Distinct<F> {
    const GROWS: bool = true;

    fn state_type(of: &Aggregate) -> Type {
        record([Type::Bytea].into_iter().chain(of.types.clone())).array()
    }

    fn add(&mut self, of: &Aggregate, row: &[Datum<'_>], rank: &[u8]) -> Result<()> {
        let mut key = Vec::new();
        of.types
            .iter()
            .zip(row)
            .for_each(|(own, it)| key::write(own, it, &of.environment, &mut key));
        self.rows.entry(key).or_insert_with_key(|key| {
            let row: Vec<_> =
                [rank.to_vec().into()].into_iter().chain(row.iter().map(owned)).collect();
            self.bytes += 2 * size_of_val(key)
                + key.len()
                + size_of_val(&row[..])
                + row.iter().map(allocated).sum::<usize>();
            row
        });
        Ok(())
    }

    fn merge(&mut self, of: &Aggregate, state: &Datum<'_>) -> Result<()> {
        state.list().iter().try_for_each(|it| self.add(of, &it.list()[1..], it.list()[0].bytes()))
    }

    fn state(&self) -> Result<Datum<'_>> {
        Ok(self
            .rows
            .values()
            .map(|it| it.iter().map(Datum::borrowed).collect::<Datum<'_>>())
            .collect())
    }

    fn finish(&self, of: &Aggregate) -> Result<Datum<'_>> {
        let mut all = F::default();
        self.rows.values().try_for_each(|it| all.add(of, &it[1..], it[0].bytes()))?;
        Ok(all.finish(of)?.into_owned())
    }

    fn bytes(&self) -> usize {
        self.bytes
    }
}

/// Computes a result from the moments of at least one row.
type Formula = fn(&Moments) -> Option<f64>;

/// The statistics of floats. The argument of a function with only one is both `x` and `y`.
pub(super) const FORMULAS: [(&str, Formula); 15] = [
    ("var_samp", Moments::sample_covariance),
    ("var_pop", |it| Some(it.sxy / it.count)),
    ("stddev_samp", |it| it.sample_covariance().map(f64::sqrt)),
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

/// The means of two variables, and the sums of the products of their deviations from these. Raw sums of squares would cancel.
#[derive(Debug, Default)]
pub(super) struct Moments {
    count: f64,
    mean_x: f64,
    mean_y: f64,
    sxx: f64,
    syy: f64,
    sxy: f64,
}

impl Moments {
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

impl Fold for Moments {
    fn state_type(_: &Aggregate) -> Type {
        Type::Double.array()
    }

    /// Uses Welford's method.
    fn add(&mut self, _: &Aggregate, row: &[Datum<'_>], _: &[u8]) -> Result<()> {
        let (Some(Datum::Float(y)), Some(Datum::Float(x))) = (row.first(), row.last()) else {
            return Ok(());
        };
        let (dx, dy) = (x - self.mean_x, y - self.mean_y);
        self.count += 1.0;
        self.mean_x += dx / self.count;
        self.mean_y += dy / self.count;
        self.sxx += dx * (x - self.mean_x);
        self.syy += dy * (y - self.mean_y);
        self.sxy += dx * (y - self.mean_y);
        Ok(())
    }

    /// Uses the pairwise formulas of Chan et al. Equal means stay exact, so a constant has no variance.
    fn merge(&mut self, _: &Aggregate, state: &Datum<'_>) -> Result<()> {
        let [count, mean_x, mean_y, sxx, syy, sxy] =
            std::array::from_fn(|it| state.list()[it].float());
        let share = count / (self.count + count);
        let (weight, dx, dy) = (self.count * share, mean_x - self.mean_x, mean_y - self.mean_y);
        self.count += count;
        self.mean_x += dx * share;
        self.mean_y += dy * share;
        self.sxx += sxx + weight * dx * dx;
        self.syy += syy + weight * dy * dy;
        self.sxy += sxy + weight * dx * dy;
        Ok(())
    }

    fn state(&self) -> Result<Datum<'_>> {
        let Self { count, mean_x, mean_y, sxx, syy, sxy } = *self;
        Ok(if count > 0.0 {
            [count, mean_x, mean_y, sxx, syy, sxy].into_iter().collect()
        } else {
            Datum::Null
        })
    }

    fn finish(&self, of: &Aggregate) -> Result<Datum<'_>> {
        Ok(match of.kind {
            Kind::Moments(index) if self.count > 0.0 => FORMULAS[index].1(self).into(),
            _ => Datum::Null,
        })
    }
}

/// The number of exact values, their sum, and the sum of their squares.
#[derive(Debug, Default)]
pub(super) struct Squares {
    /// The totals of the integers of 32 bits, which cannot overflow in 2^63 rows.
    small: [i128; 3],
    others: Option<[Numeric; 3]>,
}

impl Squares {
    fn plus_others(&self, new: [Numeric; 3]) -> Result<[Numeric; 3]> {
        let Some([count, sum, squares]) = &self.others else { return Ok(new) };
        Ok([count.add(&new[0])?, sum.add(&new[1])?, squares.add(&new[2])?])
    }

    fn totals(&self) -> Result<Option<[Numeric; 3]>> {
        if self.small[0] == 0 {
            return Ok(self.others.clone());
        }
        self.plus_others(self.small.map(|it| Numeric::new(it, 0))).map(Some)
    }
}

impl Fold for Squares {
    fn state_type(_: &Aggregate) -> Type {
        Type::Numeric.array()
    }

    fn add(&mut self, _: &Aggregate, row: &[Datum<'_>], _: &[u8]) -> Result<()> {
        let value = match &row[0] {
            Datum::Null => return Ok(()),
            Datum::Int(integer) if i32::try_from(*integer).is_ok() => {
                let [count, sum, squares] = self.small;
                self.small = [
                    count + 1,
                    sum + i128::from(*integer),
                    squares + i128::from(integer * integer),
                ];
                return Ok(());
            }
            Datum::Int(integer) => &Numeric::from(*integer),
            other => other.numeric(),
        };
        self.others =
            Some(self.plus_others([Numeric::from(1_i64), value.clone(), value.mul(value)?])?);
        Ok(())
    }

    fn merge(&mut self, _: &Aggregate, state: &Datum<'_>) -> Result<()> {
        self.others =
            Some(self.plus_others(std::array::from_fn(|it| state.list()[it].numeric().clone()))?);
        Ok(())
    }

    fn state(&self) -> Result<Datum<'_>> {
        Ok(self.totals()?.map(Datum::from_iter).into())
    }

    fn finish(&self, of: &Aggregate) -> Result<Datum<'_>> {
        let Some([count, sum, squares]) = &self.totals()? else { return Ok(Datum::Null) };
        let freedom =
            count.sub(&i64::from(of.kind == Kind::Variance { is_sample: true }).into())?;
        let (spread, zero) = (count.mul(squares)?.sub(&sum.mul(sum)?)?, Numeric::from(0_i64));
        if freedom == zero {
            return Ok(Datum::Null);
        }
        Ok(if spread == zero { zero } else { spread.div(&count.mul(&freedom)?)? }.into())
    }
}

impl Fold for Total {
    fn state_type(_: &Aggregate) -> Type {
        record([Type::Tensor(TensorType::ANY), Type::BigInt])
    }

    fn add(&mut self, _: &Aggregate, row: &[Datum<'_>], _: &[u8]) -> Result<()> {
        row[0].non_null().map_or(Ok(()), |it| Ok(self.add(&Tensor::decode(it.bytes())?, 1)?))
    }

    fn merge(&mut self, _: &Aggregate, state: &Datum<'_>) -> Result<()> {
        Ok(self.add(&Tensor::decode(state.list()[0].bytes())?, state.list()[1].int())?)
    }

    fn state(&self) -> Result<Datum<'_>> {
        Ok(self
            .result(Reduction::Sum, TensorType::ANY)?
            .map(|it| vec![encoded(&it), self.count().into()])
            .into())
    }

    fn finish(&self, of: &Aggregate) -> Result<Datum<'_>> {
        let reduction = if of.kind == Kind::TensorSum { Reduction::Sum } else { Reduction::Mean };
        Ok(self.result(reduction, tensor_type(&of.result))?.as_ref().map(encoded).into())
    }

    fn bytes(&self) -> usize {
        self.bytes()
    }
}
