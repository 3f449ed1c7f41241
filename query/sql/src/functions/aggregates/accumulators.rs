//! Lets `DataFusion` execute a [`Fold`]: for one group, for many groups, and for a sliding frame.

use std::collections::VecDeque;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, BooleanArray, make_comparator};
use datafusion::arrow::compute::SortOptions;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::arrow::row::{RowConverter, SortField};
use datafusion::common::{self, ScalarValue};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature, Volatility,
};
use pyralog_tensor::Total;
use pyralog_values::column::{self, Builder, Reader};
use pyralog_values::key::{self, Purpose};
use pyralog_values::{Datum, Environment, Result, Type, check_interrupt};
use serde::{Deserialize, Serialize};

use super::folds::{
    Count, Distinct, FORMULAS, Fold, Kind, Listed, Moments, Picked, Reduced, Squares, allocated,
};
use crate::Invocation;
use crate::functions::to_datafusion;

/// A call of one of our own aggregate functions.
#[derive(Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Aggregate {
    pub(super) kind: Kind,
    pub(super) types: Vec<Type>,
    pub(super) result: Type,
    is_distinct: bool,
    pub(super) ignores_nulls: bool,
    #[serde(skip)]
    pub(super) environment: Environment,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Function {
    name: String,
    signature: Signature,
    call: Arc<Aggregate>,
}

/// Evaluates an expression in which a name stands for the fold of a call.
macro_rules! with_fold {
    ($call:expr, $fold:ident => $body:expr) => {
        match $call.kind {
            Kind::Array => with_fold!($call, Listed, $fold => $body),
            Kind::Count => with_fold!($call, Count, $fold => $body),
            Kind::First | Kind::Last => with_fold!($call, Picked, $fold => $body),
            Kind::Moments(_) => with_fold!($call, Moments, $fold => $body),
            Kind::TensorMean | Kind::TensorSum => with_fold!($call, Total, $fold => $body),
            Kind::Variance { .. } => with_fold!($call, Squares, $fold => $body),
            _ => with_fold!($call, Reduced, $fold => $body),
        }
    };
    ($call:expr, $plain:ty, $fold:ident => $body:expr) => {
        if $call.is_distinct {
            type $fold = Distinct<$plain>;
            $body
        } else {
            type $fold = $plain;
            $body
        }
    };
}

/// Serializes one of our own aggregate functions for a server of the same version. Returns `None` for any other.
#[must_use]
pub fn encode_aggregate(function: &AggregateUDF) -> Option<Vec<u8>> {
    let call = &*function.inner().downcast_ref::<Function>()?.call;
    serde_json::to_vec(&(call, call.environment.zone.to_string())).ok()
}

/// Reverses [`encode_aggregate`].
#[must_use]
pub fn decode_aggregate(bytes: &[u8]) -> Option<AggregateUDF> {
    let (mut call, zone): (Aggregate, String) = serde_json::from_slice(bytes).ok()?;
    call.environment.zone = zone.parse().ok()?;
    (!matches!(call.kind, Kind::Moments(index) if index >= FORMULAS.len()))
        .then(|| call.into_function())
}

impl Aggregate {
    pub(super) fn function(
        kind: Kind,
        types: Vec<Type>,
        result: Type,
        call: &Invocation,
        environment: Environment,
    ) -> Arc<AggregateUDF> {
        let (is_distinct, ignores_nulls) = (call.is_distinct, call.ignores_nulls);
        let environment = Environment { now_us: None, ..environment };
        Arc::new(
            Self { kind, types, result, is_distinct, ignores_nulls, environment }.into_function(),
        )
    }

    fn into_function(self) -> AggregateUDF {
        let name = [self.kind.name(), if self.is_distinct { "_distinct" } else { "" }].concat();
        Function {
            name,
            signature: Signature::variadic_any(Volatility::Immutable),
            call: Arc::new(self),
        }
        .into()
    }

    /// Returns the only row of a column that can change a minimum or a maximum, which is the last of equal ones.
    fn extreme_row(&self, column: &ArrayRef) -> Result<Option<usize>> {
        if !matches!(self.kind, Kind::Min | Kind::Max) || column.len() < 2 {
            return Ok(None);
        }
        let keys = key::array(&self.result, column, Purpose::Order, &self.environment)?;
        let options = SortOptions { descending: self.kind == Kind::Min, nulls_first: true };
        let order = make_comparator(&keys, &keys, options)?;
        Ok((0..column.len()).max_by(|a, b| order(*a, *b)))
    }

    /// Visits the index, the arguments and the rank of each row. The columns are the arguments, followed by the sort keys.
    fn visit(
        &self,
        order: &[SortOptions],
        columns: &[ArrayRef],
        mut visit: impl FnMut(usize, &[Datum<'_>], &[u8]) -> Result<()>,
    ) -> Result<()> {
        let (arguments, keys) = columns.split_at(self.types.len());
        let fields = keys
            .iter()
            .zip(order)
            .map(|(it, options)| SortField::new_with_options(it.data_type().clone(), *options));
        let ranks = (!order.is_empty())
            .then(|| RowConverter::new(fields.collect())?.convert_columns(keys))
            .transpose()?;
        let readers: Vec<_> =
            self.types.iter().zip(arguments).map(|(own, it)| Reader::new(own, it)).collect();
        let mut values = vec![Datum::Null; readers.len()];
        for row in 0..columns[0].len() {
            values.iter_mut().zip(&readers).for_each(|(value, reader)| *value = reader.get(row));
            visit(row, &values, ranks.as_ref().map_or(&[], |it| it.row(row).data()))?;
        }
        Ok(())
    }
}

impl AggregateUDFImpl for Function {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> common::Result<DataType> {
        Ok(self.call.result.arrow())
    }

    fn default_value(&self, result: &DataType) -> common::Result<ScalarValue> {
        if self.call.kind == Kind::Count { Ok(0_i64.into()) } else { ScalarValue::try_from(result) }
    }

    fn state_fields(&self, call: StateFieldsArgs<'_>) -> common::Result<Vec<FieldRef>> {
        let state = with_fold!(self.call, F => F::state_type(&self.call));
        Ok(vec![Field::new(format!("{}[state]", call.name), state.arrow(), true).into()])
    }

    /// The folds sort their own rows, so they get the sort keys without needing sorted input.
    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        if self.call.kind.has_order() {
            AggregateOrderSensitivity::Beneficial
        } else {
            AggregateOrderSensitivity::Insensitive
        }
    }

    fn with_beneficial_ordering(
        self: Arc<Self>,
        _: bool,
    ) -> common::Result<Option<Arc<dyn AggregateUDFImpl>>> {
        Ok(Some(self))
    }

    fn accumulator(&self, call: AccumulatorArgs<'_>) -> common::Result<Box<dyn Accumulator>> {
        with_fold!(self.call, F => Ok(Box::new(Groups::<F>::new(&self.call, &call, 1))))
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs<'_>) -> bool {
        true
    }

    fn create_groups_accumulator(
        &self,
        call: AccumulatorArgs<'_>,
    ) -> common::Result<Box<dyn GroupsAccumulator>> {
        with_fold!(self.call, F => Ok(Box::new(Groups::<F>::new(&self.call, &call, 0))))
    }

    fn create_sliding_accumulator(
        &self,
        _: AccumulatorArgs<'_>,
    ) -> common::Result<Box<dyn Accumulator>> {
        let (call, rows, older) = (Arc::clone(&self.call), VecDeque::new(), Vec::new());
        with_fold!(self.call, F => Ok(Box::new(Frame { call, rows, older, newer: F::default() })))
    }
}

fn scalar(own: &Type, value: Result<Datum<'_>>) -> common::Result<ScalarValue> {
    let array = check_interrupt().and(value).and_then(|it| column::collect(own, [it]));
    ScalarValue::try_from_array(&array.map_err(to_datafusion)?, 0)
}

/// The states of groups. As an [`Accumulator`], it has one.
#[derive(Debug)]
struct Groups<F> {
    call: Arc<Aggregate>,
    order: Vec<SortOptions>,
    states: Vec<F>,
    /// The bytes that the states have allocated.
    bytes: usize,
}

impl<F: Fold> Groups<F> {
    fn new(call: &Arc<Aggregate>, physical: &AccumulatorArgs<'_>, count: usize) -> Self {
        let order = physical
            .order_bys
            .iter()
            .filter(|_| call.kind.has_order())
            .map(|it| it.options)
            .collect();
        Self {
            call: Arc::clone(call),
            order,
            states: (0..count).map(|_| F::default()).collect(),
            bytes: 0,
        }
    }

    fn update(
        &mut self,
        columns: &[ArrayRef],
        group: impl Fn(usize) -> usize,
        filter: Option<&BooleanArray>,
    ) -> common::Result<()> {
        let added = self.call.visit(&self.order, columns, |row, values, rank| {
            if filter.is_none_or(|it| it.is_valid(row) && it.value(row)) {
                let state = &mut self.states[group(row)];
                let others = self.bytes - state.bytes();
                state.add(&self.call, values, rank)?;
                self.bytes = others + state.bytes();
            }
            Ok(())
        });
        added.map_err(to_datafusion)
    }

    fn merge(&mut self, column: &ArrayRef, group: impl Fn(usize) -> usize) -> common::Result<()> {
        let own = F::state_type(&self.call);
        let reader = Reader::new(&own, column);
        for row in (0..column.len()).filter(|it| column.is_valid(*it)) {
            let state = &mut self.states[group(row)];
            let others = self.bytes - state.bytes();
            state.merge(&self.call, &reader.get(row)).map_err(to_datafusion)?;
            self.bytes = others + state.bytes();
        }
        Ok(())
    }

    fn emit(
        &mut self,
        groups: EmitTo,
        own: &Type,
        value: impl for<'a> Fn(&'a F, &Aggregate) -> Result<Datum<'a>>,
    ) -> common::Result<ArrayRef> {
        let states = groups.take_needed(&mut self.states);
        let mut column = Builder::new(own, states.len());
        for state in states {
            self.bytes -= state.bytes();
            value(&state, &self.call).and_then(|it| column.push(&it)).map_err(to_datafusion)?;
        }
        Ok(column.finish())
    }
}

impl<F: Fold> GroupsAccumulator for Groups<F> {
    fn update_batch(
        &mut self,
        columns: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> common::Result<()> {
        self.states.resize_with(count, F::default);
        self.update(columns, |row| groups[row], filter)
    }

    fn merge_batch(
        &mut self,
        columns: &[ArrayRef],
        groups: &[usize],
        count: usize,
    ) -> common::Result<()> {
        self.states.resize_with(count, F::default);
        self.merge(&columns[0], |row| groups[row])
    }

    fn evaluate(&mut self, groups: EmitTo) -> common::Result<ArrayRef> {
        self.emit(groups, &self.call.result.clone(), F::finish)
    }

    fn state(&mut self, groups: EmitTo) -> common::Result<Vec<ArrayRef>> {
        Ok(vec![self.emit(groups, &F::state_type(&self.call), |it, _| it.state())?])
    }

    fn convert_to_state(
        &self,
        columns: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> common::Result<Vec<ArrayRef>> {
        let states = (0..columns[0].len()).map(|_| F::default()).collect();
        let mut rows =
            Self { call: Arc::clone(&self.call), order: self.order.clone(), states, bytes: 0 };
        rows.update(columns, |row| row, filter)?;
        GroupsAccumulator::state(&mut rows, EmitTo::All)
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.states.capacity() * size_of::<F>() + self.bytes
    }
}

impl<F: Fold> Accumulator for Groups<F> {
    fn update_batch(&mut self, columns: &[ArrayRef]) -> common::Result<()> {
        match self.call.extreme_row(&columns[0]).map_err(to_datafusion)? {
            Some(row) => self.update(&[columns[0].slice(row, 1)], |_| 0, None),
            None => self.update(columns, |_| 0, None),
        }
    }

    fn merge_batch(&mut self, columns: &[ArrayRef]) -> common::Result<()> {
        self.merge(&columns[0], |_| 0)
    }

    fn evaluate(&mut self) -> common::Result<ScalarValue> {
        scalar(&self.call.result, self.states[0].finish(&self.call))
    }

    fn state(&mut self) -> common::Result<Vec<ScalarValue>> {
        Ok(vec![scalar(&F::state_type(&self.call), self.states[0].state())?])
    }

    fn size(&self) -> usize {
        GroupsAccumulator::size(self)
    }
}

/// The rows of a sliding frame, as a queue of two stacks. Each row is aggregated at most twice, and nothing is subtracted.
///
/// A fold that [grows](Fold::GROWS) has no stacks, and is applied to all rows for each result.
#[derive(Debug)]
struct Frame<F> {
    call: Arc<Aggregate>,
    /// The arguments of the newer rows.
    rows: VecDeque<Vec<Datum<'static>>>,
    /// For each older row, the state of that row and the older rows that follow it. The oldest row is last.
    older: Vec<Datum<'static>>,
    newer: F,
}

impl<F: Fold> Frame<F> {
    /// Makes all newer rows older ones.
    fn turn(&mut self) -> Result<()> {
        for row in self.rows.drain(..).rev() {
            let mut suffix = F::default();
            suffix.add(&self.call, &row, &[])?;
            self.older
                .last()
                .and_then(Datum::non_null)
                .map_or(Ok(()), |it| suffix.merge(&self.call, it))?;
            self.older.push(suffix.state()?.into_owned());
        }
        self.newer = F::default();
        Ok(())
    }

    fn total(&self) -> Result<F> {
        let mut all = F::default();
        if F::GROWS {
            self.rows.iter().try_for_each(|it| all.add(&self.call, it, &[]))?;
        } else {
            let newer = self.newer.state()?;
            self.older
                .last()
                .into_iter()
                .chain([&newer])
                .filter(|it| !it.is_null())
                .try_for_each(|it| all.merge(&self.call, it))?;
        }
        Ok(all)
    }
}

impl<F: Fold> Accumulator for Frame<F> {
    fn update_batch(&mut self, columns: &[ArrayRef]) -> common::Result<()> {
        let added = self.call.visit(&[], columns, |_, values, _| {
            self.rows.push_back(values.iter().map(|it| it.borrowed().into_owned()).collect());
            if F::GROWS { Ok(()) } else { self.newer.add(&self.call, values, &[]) }
        });
        added.map_err(to_datafusion)
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn retract_batch(&mut self, columns: &[ArrayRef]) -> common::Result<()> {
        for _ in 0..columns[0].len() {
            if F::GROWS {
                self.rows.pop_front();
            } else if self.older.is_empty() {
                self.turn().map_err(to_datafusion)?;
            }
            self.older.pop();
        }
        Ok(())
    }

    fn evaluate(&mut self) -> common::Result<ScalarValue> {
        scalar(&self.call.result, self.total().map_err(to_datafusion)?.finish(&self.call))
    }

    fn size(&self) -> usize {
        self.rows
            .iter()
            .flatten()
            .chain(&self.older)
            .map(|it| size_of_val(it) + allocated(it))
            .sum()
    }

    fn state(&mut self) -> common::Result<Vec<ScalarValue>> {
        common::internal_err!("a window has no partial state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> common::Result<()> {
        common::internal_err!("a window has no partial state")
    }
}
