//! Finds the distinct values of a batch, if it has few, without reading the bytes of long strings.
//!
//! Strings that Parquet has decoded from a dictionary share their bytes, so equal ones have equal views. That lasts through filters
//! and joins, and no plan has to know of a dictionary type. Equal values with different views only count as different.

use datafusion::arrow::array::{Array as _, ArrayRef, AsArray as _, UInt32Array};
use datafusion::arrow::buffer::ScalarBuffer;
use datafusion::arrow::compute::take;
use datafusion::arrow::datatypes::{ArrowNativeType, DataType};
use datafusion::common::Result;
use datafusion::physical_plan::aggregates::group_values::GroupValues;

use crate::limits::DICTIONARY_VALUES_MAX;

/// The slots of the hash table, of which at most a quarter is used.
const SLOTS: usize = 4 * DICTIONARY_VALUES_MAX;

/// A column as the numbers of its distinct values.
pub(super) struct Dictionary {
    /// For each row, the number of its value.
    pub(super) codes: Vec<u32>,
    /// For each number, a row that has the value.
    pub(super) rows: Vec<u32>,
}

impl Dictionary {
    /// Numbers the combinations of the values of some columns. Returns `None` if there are too many, or for other types.
    pub(super) fn of(columns: &[ArrayRef]) -> Option<Self> {
        let (first, rest) = columns.split_first()?;
        rest.iter().try_fold(Self::of_column(first)?, |all, column| {
            let next = Self::of_column(column)?;
            let pairs: Vec<u64> = all
                .codes
                .iter()
                .zip(&next.codes)
                .map(|(a, b)| u64::from(*a) << 32 | u64::from(*b))
                .collect();
            Self::of_keys(&pairs)
        })
    }

    /// Returns whether [`Self::of`] accepts a column of this type.
    pub(super) fn accepts(data_type: &DataType) -> bool {
        *data_type == DataType::Utf8View
            || matches!(data_type.primitive_width(), Some(2 | 4 | 8 | 16))
                && !matches!(data_type, DataType::Interval(_))
    }

    fn of_column(column: &ArrayRef) -> Option<Self> {
        fn bits<T: ArrowNativeType>(column: &ArrayRef) -> ScalarBuffer<T> {
            let data = column.to_data();
            ScalarBuffer::new(data.buffers()[0].clone(), data.offset(), data.len())
        }
        let mut dictionary =
            match Some(column.data_type()).filter(|it| Self::accepts(it))?.primitive_width() {
                None => Self::of_keys(column.as_string_view().views())?,
                Some(2) => Self::of_keys(&bits::<u16>(column))?,
                Some(4) => Self::of_keys(&bits::<u32>(column))?,
                Some(8) => Self::of_keys(&bits::<u64>(column))?,
                Some(_) => Self::of_keys(&bits::<u128>(column))?,
            };
        if let Some(valid) = column.nulls().filter(|it| it.null_count() > 0) {
            dictionary.separate_nulls(valid.iter());
        }
        Some(dictionary)
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "a hash takes any bits, and there are few codes and rows"
    )]
    fn of_keys<K: Copy + PartialEq + Into<u128>>(keys: &[K]) -> Option<Self> {
        let (mut slots, mut known) = (vec![u16::MAX; SLOTS], Vec::<K>::new());
        let (mut codes, mut rows) = (vec![0; keys.len()], Vec::new());
        for (row, (key, code)) in keys.iter().zip(&mut codes).enumerate() {
            let wide: u128 = (*key).into();
            // The factor is 2^64 divided by the golden ratio.
            let hash = (wide as u64 ^ ((wide >> 64) as u64).rotate_left(29))
                .wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let mut slot = (hash >> (u64::BITS - SLOTS.ilog2())) as usize;
            while let Some(other) = known.get(usize::from(slots[slot]))
                && other != key
            {
                slot = (slot + 1) % SLOTS;
            }
            if slots[slot] == u16::MAX {
                // A column that is mostly distinct is recognized after a few hundred rows.
                if known.len() >= DICTIONARY_VALUES_MAX.min(128 + row / 2) {
                    return None;
                }
                slots[slot] = known.len() as u16;
                known.push(*key);
                rows.push(row as u32);
            }
            *code = slots[slot].into();
        }
        Some(Self { codes, rows })
    }

    /// Gives the nulls their own number. Their slots can have the bits of any value.
    fn separate_nulls(&mut self, valid: impl Iterator<Item = bool>) {
        let (null, mut any_null) =
            (u32::try_from(self.rows.len()).expect("there are few values"), 0);
        for (row, (code, is_valid)) in (0..).zip(self.codes.iter_mut().zip(valid)) {
            if is_valid {
                self.rows[*code as usize] = row;
            } else {
                (*code, any_null) = (null, row);
            }
        }
        self.rows.push(any_null);
    }

    /// Returns the indexes that select one row for each value.
    pub(super) fn representatives(&self) -> UInt32Array {
        self.rows.clone().into()
    }
}

/// Sets `numbers` to the group of each row. If the rows have few distinct keys, only those are hashed.
pub(super) fn intern(
    groups: &mut dyn GroupValues,
    keys: &[ArrayRef],
    numbers: &mut Vec<usize>,
) -> Result<()> {
    let Some(dictionary) = Dictionary::of(keys) else { return groups.intern(keys, numbers) };
    let (rows, mut distinct) = (dictionary.representatives(), Vec::new());
    let keys = keys.iter().map(|it| take(it, &rows, None)).collect::<Result<Vec<_>, _>>()?;
    groups.intern(&keys, &mut distinct)?;
    numbers.clear();
    numbers.extend(dictionary.codes.iter().map(|it| distinct[*it as usize]));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use datafusion::arrow::array::{Int32Array, StringViewArray};
    use quickcheck::quickcheck;

    use super::*;

    quickcheck! {
        fn each_row_equals_the_representative_of_its_code(rows: Vec<(Option<u8>, Option<u8>)>) -> bool {
            let texts: StringViewArray = rows.iter().map(|it| Some("ab".repeat(usize::from(it.0? % 9)))).collect();
            let numbers: Int32Array = rows.iter().map(|it| Some(i32::from(it.1? % 3))).collect();
            let columns: [ArrayRef; 2] = [Arc::new(texts), Arc::new(numbers)];
            let columns = columns.map(|it| it.slice(rows.len().min(1), rows.len().saturating_sub(1)));
            let dictionary = Dictionary::of(&columns).unwrap();
            let (first, codes) = (dictionary.representatives(), UInt32Array::from(dictionary.codes));
            columns.iter().all(|it| take(&take(it, &first, None).unwrap(), &codes, None).unwrap() == Arc::clone(it))
        }
    }
}
