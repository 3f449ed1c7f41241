//! The aggregate functions `sum` and `avg` for vectors and tensors.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Int64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Signature, Volatility,
};
use pyralog_engine::error::external;
use pyralog_engine::tensors::{self, Budget, TensorColumn};
use pyralog_tensor::{Number, Reduction, TensorType, Total};

/// The function for values of one type. The planner merges equal calls, so equality ignores the budget.
#[derive(Debug)]
struct TotalFunction {
    reduction: Reduction,
    result: TensorType,
    signature: Signature,
    budget: Budget,
}

/// The state of one group.
#[derive(Debug)]
struct TotalAccumulator {
    total: Total,
    reduction: Reduction,
    result: TensorType,
    budget: Budget,
}

pub(super) fn function(
    reduction: Reduction,
    operand: TensorType,
    budget: &Budget,
) -> Arc<AggregateUDF> {
    let (result, signature) =
        (Total::result_type(reduction, operand), Signature::any(1, Volatility::Immutable));
    Arc::new(TotalFunction { reduction, result, signature, budget: budget.clone() }.into())
}

impl AggregateUDFImpl for TotalFunction {
    fn name(&self) -> &str {
        if self.reduction == Reduction::Sum { "elementwise_sum" } else { "elementwise_avg" }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(tensors::arrow_type(self.result))
    }

    fn accumulator(&self, _: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        let (reduction, result, budget) = (self.reduction, self.result, self.budget.clone());
        Ok(Box::new(TotalAccumulator { total: Total::default(), reduction, result, budget }))
    }

    fn state_fields(&self, call: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        let fields = [("sum", tensors::arrow_type(TensorType::ANY)), ("count", DataType::Int64)];
        Ok(fields
            .map(|(name, it)| Field::new(format!("{}[{name}]", call.name), it, true).into())
            .into())
    }
}

impl PartialEq for TotalFunction {
    fn eq(&self, other: &Self) -> bool {
        (self.reduction, self.result) == (other.reduction, other.result)
    }
}

impl Eq for TotalFunction {}

impl Hash for TotalFunction {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.name(), self.result).hash(state);
    }
}

impl TotalAccumulator {
    /// Adds sums, each of which stands for a number of values.
    fn add(&mut self, sums: &ArrayRef, count: impl Fn(usize) -> i64) -> crate::error::Result<()> {
        let sums = TensorColumn::of(sums).expect("the planner has checked the type");
        for (row, sum) in sums.values().enumerate() {
            let Some(sum) = sum? else { continue };
            // The engine accounts for a state only after it has been allocated.
            if self.total.count() == 0 {
                self.budget.reservation().try_grow(sum.count() * size_of::<Number>())?;
            }
            self.total.add(&sum, count(row))?;
        }
        Ok(())
    }

    fn value(&self, reduction: Reduction, to: TensorType) -> Result<ScalarValue> {
        let value = self.total.result(reduction, to).map_err(Into::into);
        ScalarValue::try_from_array(&tensors::collect(to, [value]).map_err(external)?, 0)
    }
}

impl Accumulator for TotalAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(&values[0], |_| 1).map_err(external)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        let counts = states[1].as_primitive::<Int64Type>();
        self.add(&states[0], |row| counts.value(row)).map_err(external)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![self.value(Reduction::Sum, TensorType::ANY)?, self.total.count().into()])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        self.value(self.reduction, self.result)
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.total.bytes()
    }
}
