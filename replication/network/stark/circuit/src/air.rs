//! The constraints on a trace that has one row for each record, followed by padding.
//!
//! A value is in the bounds if `(value - min) mod 2^64 <= max - min`. A row therefore holds the bits of that *distance*, and
//! the bits of `(max - min - distance) mod 2^64`, the *slack*. Adding them overflows exactly if the value is out of bounds.

use std::array::from_fn;
use std::borrow::Borrow as _;
use std::ops::Range;

use p3_air::{Air, AirBuilder, BaseAir, WindowAccess as _};
use p3_field::PrimeCharacteristicRing as _;
use p3_koala_bear::{
    GenericPoseidon2LinearLayersKoalaBear as Layers, KOALABEAR_POSEIDON2_RC_16_EXTERNAL_FINAL,
    KOALABEAR_POSEIDON2_RC_16_EXTERNAL_INITIAL, KOALABEAR_POSEIDON2_RC_16_INTERNAL,
};
use p3_poseidon2_air::{Poseidon2Air, Poseidon2Cols, RoundConstants, num_cols};
use p3_uni_stark::SubAirBuilder;

use crate::chain::{DIGEST, LIMB_BITS, LIMBS, Val};
use crate::statement::{DIGIT_BITS, DIGITS, PUBLIC_VALUES, TOTALS};

type HashAir = Poseidon2Air<Val, Layers, 16, 3, 0, 4, 20>;

pub(crate) const ROUND_CONSTANTS: RoundConstants<Val, 16, 4, 20> = RoundConstants::new(
    KOALABEAR_POSEIDON2_RC_16_EXTERNAL_INITIAL,
    KOALABEAR_POSEIDON2_RC_16_INTERNAL,
    KOALABEAR_POSEIDON2_RC_16_EXTERNAL_FINAL,
);

/// The columns of the permutation, which begin with its input.
pub(crate) const HASH: Range<usize> = 0..num_cols::<16, 3, 0, 4, 20>();
/// The totals up to and including this row.
pub(crate) const RUNNING: Range<usize> = after(HASH, TOTALS);
/// Whether the row is a record, is covered, is covered but has no value, and is counted. All further columns are bits too.
pub(crate) const FLAGS: Range<usize> = after(RUNNING, 4);
pub(crate) const DISTANCE: Range<usize> = after(FLAGS, 64);
pub(crate) const DISTANCE_CARRIES: Range<usize> = after(DISTANCE, LIMBS);
pub(crate) const SLACK: Range<usize> = after(DISTANCE_CARRIES, 64);
pub(crate) const SLACK_CARRIES: Range<usize> = after(SLACK, LIMBS);
pub(crate) const SUM_CARRIES: Range<usize> = after(SLACK_CARRIES, DIGITS - 1);
pub(crate) const WIDTH: usize = SUM_CARRIES.end;

const HASH_AIR: HashAir = Poseidon2Air::new(ROUND_CONSTANTS);

pub(crate) struct TotalsAir;

impl BaseAir<Val> for TotalsAir {
    fn width(&self) -> usize {
        WIDTH
    }

    fn num_public_values(&self) -> usize {
        PUBLIC_VALUES
    }
}

impl<AB: AirBuilder<F = Val>> Air<AB> for TotalsAir {
    fn eval(&self, builder: &mut AB) {
        HASH_AIR.eval(&mut SubAirBuilder::<AB, HashAir, AB::Var>::new(builder, HASH));
        let main = builder.main();
        let (row, next) = (main.current_slice(), main.next_slice());
        let public: [AB::Expr; PUBLIC_VALUES] = from_fn(|at| builder.public_values()[at].into());
        let (digests, public) = public.split_at(2 * DIGEST);
        let (bounds, totals) = public.split_at(2 * LIMBS);
        for bit in &row[FLAGS.start..] {
            builder.assert_bool(*bit);
        }
        constrain_chain(builder, row, next, digests);
        constrain_flags(builder, row, next, bounds);
        let increments = increments::<AB>(row).into_iter().zip(increments::<AB>(next));
        for ((column, total), (own, following)) in RUNNING.zip(totals).zip(increments) {
            builder.when_first_row().assert_eq(row[column], own);
            builder.when_transition().assert_eq(next[column], following + row[column]);
            builder.when_last_row().assert_eq(row[column], total.clone());
        }
    }
}

/// Links each row to the next. A padding row passes its digest on unchanged.
fn constrain_chain<AB: AirBuilder>(
    builder: &mut AB,
    row: &[AB::Var],
    next: &[AB::Var],
    digests: &[AB::Expr],
) {
    let hash: &Poseidon2Cols<AB::Var, 16, 3, 0, 4, 20> = row[HASH].borrow();
    for at in 0..DIGEST {
        let digest = row[FLAGS.start] * hash.ending_full_rounds[3].post[at] + row[at];
        builder.when_first_row().assert_eq(row[at], digests[at].clone());
        builder.when_transition().assert_eq(next[at], digest.clone());
        builder.when_last_row().assert_eq(digest, digests[DIGEST + at].clone());
    }
}

/// Leaves the prover no choice of flags, once the numbers of records and of covered records are fixed.
fn constrain_flags<AB: AirBuilder>(
    builder: &mut AB,
    row: &[AB::Var],
    next: &[AB::Var],
    bounds: &[AB::Expr],
) {
    let [is_record, is_covered, is_missing, is_counted] = from_fn(|at| row[FLAGS.start + at]);
    let has_value = row[DIGEST + LIMBS];
    builder.assert_bool(has_value);
    builder.when(is_covered).assert_one(is_record);
    builder.when_transition().when(next[FLAGS.start]).assert_one(is_record);
    builder.when_transition().when(next[FLAGS.start + 1]).assert_one(is_covered);
    builder.assert_eq(is_missing, is_covered - is_covered * has_value);
    let is_within = AB::Expr::ONE - row[SLACK_CARRIES.end - 1];
    builder.assert_eq(is_counted, is_within * (is_covered - is_missing));

    // These are the additions `distance + min = value` and `distance + slack = max - min`, limb by limb.
    for at in 0..LIMBS {
        let distance = digit::<AB>(&row[DISTANCE], LIMB_BITS, at);
        let slack = digit::<AB>(&row[SLACK], LIMB_BITS, at);
        let width = LIMB_BITS.min(64 - at * LIMB_BITS);
        let carried = |columns: Range<usize>| carried::<AB>(&row[columns], width, at);
        let value = distance.clone() + bounds[at].clone() + carried(DISTANCE_CARRIES);
        builder.assert_eq(value, row[DIGEST + at]);
        builder.assert_eq(distance + slack + carried(SLACK_CARRIES), bounds[LIMBS + at].clone());
    }
}

/// Returns the amount that a row adds to each running total.
fn increments<AB: AirBuilder>(row: &[AB::Var]) -> [AB::Expr; TOTALS] {
    from_fn(|at| match at.checked_sub(FLAGS.len()) {
        None => row[FLAGS.start + at].into(),
        Some(at) => {
            digit::<AB>(&row[DISTANCE], DIGIT_BITS, at) * row[FLAGS.end - 1]
                + carried::<AB>(&row[SUM_CARRIES], DIGIT_BITS, at)
        }
    })
}

/// Returns digit `at` of a number whose bits are given, the lowest first.
fn digit<AB: AirBuilder>(bits: &[AB::Var], width: usize, at: usize) -> AB::Expr {
    let bits = bits.chunks(width).nth(at).unwrap_or_default();
    bits.iter().rfold(AB::Expr::ZERO, |higher, bit| higher.double() + *bit)
}

/// Returns the carry into digit `at`, minus the value of the carry out of it.
fn carried<AB: AirBuilder>(carries: &[AB::Var], width: usize, at: usize) -> AB::Expr {
    let carry = |at: usize| carries.get(at).map_or(AB::Expr::ZERO, |it| (*it).into());
    at.checked_sub(1).map_or(AB::Expr::ZERO, carry) - carry(at) * AB::F::from_u32(1 << width)
}

const fn after(previous: Range<usize>, columns: usize) -> Range<usize> {
    previous.end..previous.end + columns
}
