//! Computes the trace that satisfies the constraints of [`crate::air`].

use std::ops::Range;

use p3_field::PrimeCharacteristicRing as _;
use p3_koala_bear::GenericPoseidon2LinearLayersKoalaBear as Layers;
use p3_matrix::dense::RowMajorMatrix;
use p3_poseidon2_air::generate_trace_rows;

use crate::air::{
    DISTANCE, DISTANCE_CARRIES, FLAGS, HASH, ROUND_CONSTANTS, RUNNING, SLACK, SLACK_CARRIES,
    SUM_CARRIES, WIDTH,
};
use crate::chain::{Chain, LIMB_BITS, Val};
use crate::statement::{DIGIT_BITS, Statement, Totals};

/// Hiding needs at least twice as many rows as a proof has queries and opened coordinates.
const ROWS_MIN: usize = 128;

/// Returns the height of the trace for a number of records.
pub(crate) fn rows(records: u32) -> usize {
    (records as usize).next_power_of_two().max(ROWS_MIN)
}

pub(crate) fn generate(
    statement: &Statement,
    mut chain: Chain,
    values: &[Option<i64>],
) -> RowMajorMatrix<Val> {
    let rows = rows(statement.totals.records);
    let mut inputs = Vec::with_capacity(rows);
    for value in values {
        inputs.push(chain.input(*value));
        chain.push(*value);
    }
    inputs.resize(rows, chain.input(None));
    let hashes = generate_trace_rows::<Val, Layers, 16, 3, 0, 4, 20>(inputs, &ROUND_CONSTANTS, 0);

    let (min, max) = (*statement.bounds.start(), *statement.bounds.end());
    let (mut cells, mut totals, mut sum) = (Val::zero_vec(rows * WIDTH), Totals::default(), 0);
    for (index, row) in cells.chunks_mut(WIDTH).enumerate() {
        row[HASH].copy_from_slice(&hashes.values[index * HASH.end..][..HASH.end]);
        let before = totals.elements(min).expect("the totals are of real records");
        if let Some(value) = values.get(index) {
            totals.push(*value, statement.totals.covered, &statement.bounds);
        }
        let running = totals.elements(min).expect("the totals are of real records");
        row[RUNNING].copy_from_slice(&running);
        for (at, column) in FLAGS.enumerate() {
            row[column] = running[at] - before[at];
        }
        let value = values.get(index).copied().flatten().unwrap_or(0);
        let distance = value.wrapping_sub(min).cast_unsigned();
        let slack = max.abs_diff(min).wrapping_sub(distance);
        for bit in 0..64 {
            row[DISTANCE.start + bit] = Val::from_u64((distance >> bit) & 1);
            row[SLACK.start + bit] = Val::from_u64((slack >> bit) & 1);
        }
        let (distance, min) = (u128::from(distance), u128::from(min.cast_unsigned()));
        let added = if row[FLAGS.end - 1] == Val::ONE { distance } else { 0 };
        set_carries(row, DISTANCE_CARRIES, [distance, min], (LIMB_BITS, 64));
        set_carries(row, SLACK_CARRIES, [distance, slack.into()], (LIMB_BITS, 64));
        set_carries(row, SUM_CARRIES, [sum, added], (DIGIT_BITS, 128));
        sum += added;
    }
    RowMajorMatrix::new(cells, WIDTH)
}

/// Stores the carry out of each digit of an addition.
fn set_carries(
    row: &mut [Val],
    columns: Range<usize>,
    terms: [u128; 2],
    (digit_bits, number_bits): (usize, usize),
) {
    for (at, carry) in row[columns].iter_mut().enumerate() {
        let base = 1 << number_bits.min((at + 1) * digit_bits);
        *carry = Val::from_bool(terms[0] % base + terms[1] % base >= base);
    }
}
