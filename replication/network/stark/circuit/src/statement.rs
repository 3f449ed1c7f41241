//! The public inputs of a proof.

use std::array::from_fn;
use std::ops::RangeInclusive;

use p3_field::{PrimeCharacteristicRing as _, PrimeField32 as _};

use crate::chain::{DIGEST, Digest, LIMBS, Val, limbs};

/// The number of records in one proof. The prover needs about 1 GiB of memory for this many.
pub const RECORDS_MAX: u32 = 1 << 16;

/// The sum is kept in digits of this width. Five digits hold a value, and the sixth holds the carries of all rows.
pub(crate) const DIGIT_BITS: usize = 13;
pub(crate) const DIGITS: usize = 6;

// No column of digits, and no column of carries times the base, can add up to the modulus. The equations of the sum
// therefore hold for integers, and the running digits need no range checks.
const _: () = assert!((RECORDS_MAX + 2) << DIGIT_BITS < Val::ORDER_U32 / 2);

/// The number of running totals: four counts and the digits of the sum.
pub(crate) const TOTALS: usize = 4 + DIGITS;
pub(crate) const PUBLIC_VALUES: usize = 2 * DIGEST + 2 * LIMBS + TOTALS;

/// The totals over consecutive records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of records between the two digests.
    pub records: u32,
    /// The number of records, from the first, that the other totals cover.
    pub covered: u32,
    /// The number of covered records without a value.
    pub missing: u32,
    /// The number of covered records whose value is within the bounds.
    pub count: u32,
    /// The sum of the values within the bounds.
    pub sum: i128,
}

/// The claim of a proof.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    /// The digest before the first record.
    pub first: Digest,
    /// The digest after the last record.
    pub last: Digest,
    /// The values that are counted and summed.
    pub bounds: RangeInclusive<i64>,
    /// The totals.
    pub totals: Totals,
    /// A hash of everything else that the proof is bound to.
    pub context: [u8; 32],
}

impl Totals {
    /// Adds a record. The covered records must come first.
    pub fn push(&mut self, value: Option<i64>, covered: u32, bounds: &RangeInclusive<i64>) {
        self.records += 1;
        if self.records > covered {
            return;
        }
        self.covered += 1;
        self.missing += u32::from(value.is_none());
        if let Some(value) = value.filter(|it| bounds.contains(it)) {
            self.count += 1;
            self.sum += i128::from(value);
        }
    }

    /// Returns the totals as the trace holds them, or `None` if they are impossible. The trace sums `value - min`, which
    /// is never negative.
    pub(crate) fn elements(&self, min: i64) -> Option<[Val; TOTALS]> {
        let counts = [self.records, self.covered, self.missing, self.count];
        let sum = self.sum.checked_sub(i128::from(self.count) * i128::from(min))?;
        let sum = u128::try_from(sum).ok().filter(|it| it >> 64 <= u128::from(RECORDS_MAX))?;
        let digit = |at: usize| match sum >> (at * DIGIT_BITS) {
            rest if at == DIGITS - 1 => Val::from_u128(rest),
            rest => Val::from_u128(rest % (1 << DIGIT_BITS)),
        };
        let element = |at| counts.get(at).map_or_else(|| digit(at - 4), |it| Val::from_u32(*it));
        counts.iter().all(|it| *it <= RECORDS_MAX).then(|| from_fn(element))
    }
}

impl Statement {
    /// Returns the public values of the constraints, or `None` if the statement is impossible.
    pub(crate) fn public_values(&self) -> Option<Vec<Val>> {
        let (min, max) = (*self.bounds.start(), *self.bounds.end());
        let totals = self.totals.elements(min).filter(|_| min <= max)?;
        let (min, span) = (limbs(min.cast_unsigned()), limbs(max.abs_diff(min)));
        Some([&self.first.0[..], &self.last.0, &min, &span, &totals].concat())
    }
}
