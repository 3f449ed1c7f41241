//! Tests that true totals satisfy the constraints, and that altered traces, statements and proofs are rejected.

use std::ops::RangeInclusive;

use p3_air::check_all_constraints;
use p3_field::PrimeCharacteristicRing as _;
use p3_field::coset::TwoAdicMultiplicativeCoset;
use p3_matrix::dense::RowMajorMatrix;
use p3_uni_stark::{AirLayout, ConjecturedSecurity, OpeningShape, Proof, StarkSecurityParams};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::air::{FLAGS, RUNNING, TotalsAir, WIDTH};
use crate::chain::Val;
use crate::stark::{Challenge, Config, EXTENSION, fri_parameters, verify_unguarded};

const VALUES: [Option<i64>; 6] = [Some(7), None, Some(-20), Some(900), Some(-21), Some(5)];

fn chain() -> Chain {
    Chain::new(Digest::default(), &[9; 32])
}

fn statement(values: &[Option<i64>], covered: u32, bounds: RangeInclusive<i64>) -> Statement {
    let (mut totals, mut last) = (Totals::default(), chain());
    for value in values {
        totals.push(*value, covered, &bounds);
        last.push(*value);
    }
    Statement { first: chain().digest(), last: last.digest(), bounds, totals, context: [1; 32] }
}

fn holds(statement: &Statement, trace: &RowMajorMatrix<Val>) -> bool {
    let public = statement.public_values().unwrap();
    check_all_constraints(&TotalsAir, trace, &public, Some(1)).failures.is_empty()
}

#[test]
fn true_totals_satisfy_the_constraints() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut number = move || match rng.random_range(0..6) {
        0 => i64::MIN,
        1 => i64::MAX,
        2 => rng.random_range(-2..3),
        _ => rng.random::<i64>() >> rng.random_range(0..64),
    };
    for records in (1..=128).step_by(3).chain([128, 129]) {
        let values: Vec<_> =
            (0..records).map(|_| Some(number()).filter(|it| it % 5 != 1)).collect();
        let (one, other) = (number(), number());
        let statement = statement(&values, records - records % 4, one.min(other)..=one.max(other));
        assert!(holds(&statement, &trace::generate(&statement, chain(), &values)), "{statement:?}");
    }
}

#[test]
fn the_largest_sum_does_not_wrap() {
    let values = vec![Some(i64::MAX); RECORDS_MAX as usize];
    let statement = statement(&values, RECORDS_MAX, i64::MIN..=i64::MAX);
    assert_eq!(statement.totals.sum, i128::from(i64::MAX) << 16);
    assert!(holds(&statement, &trace::generate(&statement, chain(), &values)));
}

#[test]
fn every_cell_of_a_record_is_constrained() {
    let statement = statement(&VALUES, 5, -20..=899);
    let mut trace = trace::generate(&statement, chain(), &VALUES);
    for cell in 0..VALUES.len() * WIDTH {
        let original = trace.values[cell];
        trace.values[cell] = Val::ONE - original;
        assert!(!holds(&statement, &trace), "row {}, column {}", cell / WIDTH, cell % WIDTH);
        trace.values[cell] = original;
    }
}

#[test]
fn a_prover_cannot_choose_the_records_that_count() {
    let zeros = [Some(0), Some(0), None, Some(1)];
    let honest = statement(&zeros, 2, 0..=0);
    // Each case sets the flags of one row. The running totals and the claim are then adjusted to fit.
    let cases = [(0, [1, 1, 0, 0]), (0, [1, 1, 1, 0]), (0, [1, 0, 0, 0]), (2, [1, 1, 0, 1])];
    for (row, flags) in cases.into_iter().chain([(3, [1, 1, 0, 0])]) {
        let mut trace = trace::generate(&honest, chain(), &zeros);
        trace.values[row * WIDTH..][FLAGS].copy_from_slice(&flags.map(Val::from_u32));
        let mut counts = [0; 4];
        for row in trace.values.chunks_mut(WIDTH) {
            for (at, count) in counts.iter_mut().enumerate() {
                *count += u32::from(row[FLAGS.start + at] == Val::ONE);
                row[RUNNING.start + at] = Val::from_u32(*count);
            }
        }
        let [records, covered, missing, count] = counts;
        let totals = Totals { records, covered, missing, count, sum: 0 };
        assert!(!holds(&Statement { totals, ..honest.clone() }, &trace), "{row} {flags:?}");
    }
}

#[test]
fn every_altered_statement_or_proof_is_rejected_without_a_panic() {
    let valid = statement(&VALUES, 5, -20..=899);
    assert_eq!(valid.totals, Totals { records: 6, covered: 5, missing: 1, count: 2, sum: -13 });
    let proof = prove(&valid, chain(), &VALUES, [2; 32]);
    assert!(verify(&valid, &proof));
    let changes: [fn(&mut Statement); 13] = [
        |it| it.first = it.last,
        |it| it.last = it.first,
        |it| it.bounds = -21..=899,
        |it| it.bounds = -20..=900,
        |it| it.context[0] = 0,
        |it| it.totals.records += 1,
        |it| it.totals.covered += 1,
        |it| it.totals.missing = 0,
        |it| it.totals.count += 1,
        |it| it.totals.sum += 1,
        |it| it.totals.sum = i128::MAX,
        // These add the modulus, which leaves the field elements unchanged.
        |it| it.totals.missing += 0x7f00_0001,
        |it| it.totals.sum += 0x7f00_0001 << 65,
    ];
    for change in changes {
        let mut statement = valid.clone();
        change(&mut statement);
        assert!(!verify_unguarded(&statement, &proof), "{statement:?}");
    }
    // The start and the end hold most of the lengths and the proofs of work.
    let mut rng = StdRng::seed_from_u64(3);
    let sampled: Vec<_> = (0..600).map(|_| rng.random_range(0..proof.len())).collect();
    for at in (0..110).chain(proof.len() - 160..proof.len()).chain(sampled) {
        let mut altered = proof.clone();
        altered[at] ^= 1 << rng.random_range(0..8);
        assert!(!verify_unguarded(&valid, &altered), "byte {at}");
        assert!(!verify_unguarded(&valid, &proof[..at]), "{at} bytes");
    }
    assert!(!verify_unguarded(&valid, &[&proof[..], &[0]].concat()));
}

#[test]
fn the_opened_values_are_masked() {
    // Without masks, the constant columns of this trace would open to their own values at every point.
    let values = [Some(7); 128];
    let statement = statement(&values, 128, 0..=9);
    let proof = prove(&statement, chain(), &values, [4; 32]);
    let opened = postcard::from_bytes::<Proof<Config>>(&proof).unwrap().opened_values;
    assert!(opened.random.is_some());
    for plain in [0, 1, 7].map(Challenge::from_u32) {
        assert!(!opened.trace_local.contains(&plain));
    }
}

#[test]
fn the_highest_trace_has_100_bits_of_conjectured_security() {
    let (fri, bits) = (fri_parameters(()), RECORDS_MAX.ilog2() as usize);
    let mut grinding = fri.grinding_sites();
    grinding.out_of_domain = stark::CHALLENGE_WORK_BITS;
    let parameters = StarkSecurityParams::from_air::<Val, Challenge, _>(
        fri.security_regime(),
        &TotalsAir,
        AirLayout::from_air::<Val>(&TotalsAir),
        TwoAdicMultiplicativeCoset::new(Val::ONE, bits).unwrap(),
        123,
        123,
        2,
        OpeningShape::hiding(EXTENSION),
        grinding,
    );
    let security = ConjecturedSecurity::compute_from_params(&parameters, bits + 1);
    assert!(security.security_bits >= 100, "{security:?}");
}
