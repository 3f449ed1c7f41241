//! Cypher's aggregates as accumulators of `DataFusion`.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _};
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{Result as PlanResult, ScalarValue};
use datafusion::logical_expr::{Accumulator, AggregateUDF, Volatility, create_udaf};
use hashbrown::HashSet;

use crate::error::{Error, Result};
use crate::plan::{Aggregate, AggregateFunction};
use crate::syntax::Arithmetic;
use crate::typing::Type;
use crate::value::{Value, to_float, truncate};

/// The state of an aggregate for one group.
#[derive(Debug)]
struct Fold {
    function: AggregateFunction,
    /// The keys of the values so far, for `DISTINCT`.
    seen: Option<HashSet<Vec<u8>>>,
    /// Values that give the same result as the input so far. For a sum or an extreme, one is enough.
    items: Vec<Value>,
    count: i64,
    /// The position of the first input row.
    first: Option<i64>,
    /// The states that have been spilled, each with its `first` and `count`. They return in any order.
    spilled: Vec<(i64, i64, Vec<u8>)>,
    bytes: usize,
}

/// Returns the function for an aggregate. Its arguments are the encoded value and the position of the row.
pub(crate) fn definition(&Aggregate { function, is_distinct, .. }: &Aggregate) -> AggregateUDF {
    create_udaf(
        "cypher",
        vec![DataType::LargeBinary, DataType::Int64],
        Arc::new(DataType::LargeBinary),
        Volatility::Immutable,
        Arc::new(move |_| {
            let (items, count, first, spilled, bytes) = Default::default();
            let seen = is_distinct.then(HashSet::new);
            Ok(Box::new(Fold { function, seen, items, count, first, spilled, bytes }))
        }),
        Arc::new(vec![DataType::Int64, DataType::Int64, DataType::LargeBinary]),
    )
}

impl Fold {
    fn add(&mut self, value: Value) -> Result<()> {
        if let Some(seen) = &mut self.seen {
            if !seen.insert(value.key()) {
                return Ok(());
            }
            self.bytes += 2 * size_of::<Vec<u8>>() + value.bytes();
        }
        self.count += 1;
        // With `DISTINCT`, a later merge must still be able to recognize each value.
        if self.seen.is_none()
            && let Some(combine) = self.combiner()
            && let Some(total) = self.items.last_mut()
        {
            *total = combine(std::mem::take(total), value)?;
            self.bytes = total.bytes();
        } else {
            self.bytes += value.bytes();
            self.items.push(value);
        }
        Ok(())
    }

    /// Returns the function that replaces two values with one, if the aggregate has one.
    fn combiner(&self) -> Option<fn(Value, Value) -> Result<Value>> {
        Some(match self.function {
            AggregateFunction::Min => {
                |left, right| Ok(std::cmp::min_by_key(left, right, Value::key))
            }
            AggregateFunction::Max => {
                |left, right| Ok(std::cmp::max_by_key(left, right, Value::key))
            }
            AggregateFunction::Sum => {
                |left, right| Arithmetic::Add.apply(summand(&left)?, summand(&right)?)
            }
            // The sum of integers could overflow although their average does not.
            AggregateFunction::Average => |left, right| {
                Arithmetic::Add
                    .apply(summand(&left.as_float().map_or(left, Value::Float))?, summand(&right)?)
            },
            _ => return None,
        })
    }

    /// Adds the spilled states in the order of their rows.
    fn restore(&mut self) -> Result<()> {
        let mut spilled = std::mem::take(&mut self.spilled);
        spilled.sort_unstable_by_key(|it| it.0);
        for (first, count, encoded) in spilled {
            let (mut input, total) = (&encoded[..], self.count + count);
            self.first.get_or_insert(first);
            while !input.is_empty() {
                self.add(Value::decode(&mut input)?)?;
            }
            self.count = if self.seen.is_some() { self.count } else { total };
        }
        Ok(())
    }

    fn result(&mut self) -> Result<Value> {
        self.restore()?;
        let mut items = std::mem::take(&mut self.items).into_iter();
        let total = match self.combiner().zip(self.combiner().and_then(|_| items.next())) {
            Some((combine, first)) => Some(items.try_fold(first, combine)?),
            None => None,
        };
        match (self.function, total) {
            (AggregateFunction::Tally | AggregateFunction::Count, _) => Ok(self.count.into()),
            (AggregateFunction::Collect, _) => Value::list(items),
            (AggregateFunction::Sum, total) => {
                summand(&total.unwrap_or(Value::Integer(0))).cloned()
            }
            (AggregateFunction::Average, Some(total)) => {
                Arithmetic::Divide.apply(summand(&total)?, &to_float(self.count).into())
            }
            (
                AggregateFunction::Average | AggregateFunction::Min | AggregateFunction::Max,
                total,
            ) => Ok(total.into()),
            (AggregateFunction::SampleDeviation, _) => deviation(items.as_slice(), self.count - 1),
            (AggregateFunction::PopulationDeviation, _) => deviation(items.as_slice(), self.count),
            (function, _) => percentile(function, items.as_slice()),
        }
    }
}

impl Accumulator for Fold {
    fn update_batch(&mut self, columns: &[ArrayRef]) -> PlanResult<()> {
        self.first =
            self.first.or(columns[1].as_primitive::<Int64Type>().values().first().copied());
        let mut values = columns[0].as_binary::<i64>().iter().flatten();
        Ok(values.try_for_each(|mut encoded| self.add(Value::decode(&mut encoded)?))?)
    }

    fn state(&mut self) -> PlanResult<Vec<ScalarValue>> {
        self.restore()?;
        let mut encoded = Vec::new();
        self.items.iter().for_each(|it| it.encode(&mut encoded));
        let first = self.first.unwrap_or(i64::MAX);
        Ok(vec![first.into(), self.count.into(), ScalarValue::LargeBinary(Some(encoded))])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> PlanResult<()> {
        let [firsts, counts] = [0, 1].map(|it| states[it].as_primitive::<Int64Type>());
        for (index, encoded) in states[2].as_binary::<i64>().iter().enumerate() {
            let encoded = encoded.unwrap_or_default().to_vec();
            self.bytes += encoded.len();
            self.spilled.push((firsts.value(index), counts.value(index), encoded));
        }
        Ok(())
    }

    fn evaluate(&mut self) -> PlanResult<ScalarValue> {
        let mut encoded = Vec::new();
        self.result()?.encode(&mut encoded);
        Ok(ScalarValue::LargeBinary(Some(encoded)))
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.bytes
    }
}

fn summand(value: &Value) -> Result<&Value> {
    match value {
        Value::Integer(_) | Value::Float(_) => Ok(value),
        Value::Temporal(it) if it.0.type_name() == "Duration" => Ok(value),
        _ => Err(Error::wrong_type(format_args!(
            "only numbers and durations have a sum, not {}",
            value.kind()
        ))),
    }
}

fn number(value: &Value) -> Result<f64> {
    value.as_float().ok_or_else(|| value.mismatch(Type::NUMBER))
}

fn deviation(items: &[Value], degrees_of_freedom: i64) -> Result<Value> {
    // Welford's method, which does not subtract large sums.
    let (mut mean, mut squares) = (0.0, 0.0);
    for (count, item) in (1..).zip(items) {
        let distance = number(item)? - mean;
        mean += distance / to_float(count);
        squares += distance * (number(item)? - mean);
    }
    Ok((squares / to_float(degrees_of_freedom.max(1))).sqrt().into())
}

/// Returns a percentile of pairs of a value and the wanted fraction.
fn percentile(function: AggregateFunction, pairs: &[Value]) -> Result<Value> {
    let (mut values, mut fraction) = (Vec::new(), 0.0);
    for pair in pairs {
        let Value::List(pair) = pair else { return Err(pair.mismatch(Type::LIST)) };
        fraction = number(&pair[1])?;
        if !(0.0..=1.0).contains(&fraction) {
            return Err(Error::out_of_range("a percentile must be between 0 and 1"));
        }
        if !pair[0].is_null() {
            values.push((pair[0].key(), number(&pair[0])?, &pair[0]));
        }
    }
    values.sort_by(|left, right| left.0.cmp(&right.0));
    let Ok(count @ 1..) = i64::try_from(values.len()) else { return Ok(Value::Null) };
    let at =
        |rank: f64| &values[truncate(rank).and_then(|it| it.try_into().ok()).unwrap_or(0_usize)];
    if function == AggregateFunction::DiscretePercentile {
        return Ok(at((fraction * to_float(count)).ceil() - 1.0).2.clone());
    }
    let rank = fraction * to_float(count - 1);
    let (below, above) = (at(rank.floor()).1, at(rank.ceil()).1);
    Ok(if rank.fract() > 0.0 { below + (above - below) * rank.fract() } else { below }.into())
}
