//! The aggregate functions `sum` and `avg`, which combine the corresponding elements of many values.

use crate::element::{Element, Number};
use crate::error::{Result, invalid};
use crate::operation::{Operator, Reduction};
use crate::tensor::Tensor;
use crate::tensor_type::{TensorType, shape_text};
use crate::vector;

/// The sum of values of one shape, and their number.
#[derive(Debug, Default)]
pub struct Total {
    shape: Vec<usize>,
    sums: Vec<Number>,
    count: i64,
}

impl Total {
    /// Returns the type of the sum or the mean of values of a type.
    #[must_use]
    pub fn result_type(reduction: Reduction, operand: TensorType) -> TensorType {
        if operand.is_vector() {
            return TensorType::vector(
                vector::computed_element(operand.element()),
                operand.dimensions(),
            );
        }
        let element = operand.element().map(|it| reduction.element(it));
        TensorType::new(element, operand.shape().as_deref()).unwrap_or(TensorType::ANY)
    }

    /// Adds the sum of `count` values.
    ///
    /// # Errors
    /// Fails if its shape differs from that of the earlier values.
    pub fn add(&mut self, sum: &Tensor<'_>, count: i64) -> Result<()> {
        if self.count == 0 {
            (self.shape, self.sums) = (sum.shape().to_vec(), vec![Number::Integer(0); sum.count()]);
        } else if self.shape != sum.shape() {
            let (known, new) = (shape_text(&self.shape), shape_text(sum.shape()));
            return Err(invalid(format!(
                "values of the shapes {known} and {new} cannot be aggregated"
            )));
        }
        for (total, number) in self.sums.iter_mut().zip(sum.numbers()) {
            *total = Operator::Add.numbers(*total, number)?;
        }
        self.count += count;
        Ok(())
    }

    /// Returns the number of values.
    #[must_use]
    pub fn count(&self) -> i64 {
        self.count
    }

    /// Returns the allocated bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of_val(&self.sums[..])
    }

    /// Returns the sum or the mean as a value of a type, or `None` if there are no values. An open element type has 64 bits.
    ///
    /// # Errors
    /// Fails if an element is out of range.
    pub fn result(&self, reduction: Reduction, to: TensorType) -> Result<Option<Tensor<'static>>> {
        if self.count == 0 {
            return Ok(None);
        }
        let (is_mean, count) = (reduction == Reduction::Mean, Number::Integer(self.count.into()));
        let element = match self.sums.first() {
            Some(Number::Integer(_)) if !is_mean => {
                to.element().filter(|it| it.is_unsigned()).unwrap_or(Element::I64)
            }
            _ => Element::F64,
        };
        let numbers = self
            .sums
            .iter()
            .map(|it| if is_mean { Operator::Divide.numbers(*it, count) } else { Ok(*it) });
        Tensor::collect(element, self.shape.clone(), numbers)?.cast(to).map(Some)
    }
}
