//! Tests the transaction state against a model: a plain list of all appended batches.

use quickcheck::{Arbitrary, Gen, QuickCheck};

use super::*;
use crate::batch::Session;
use crate::testing::header;

/// One transactional batch or marker of a producer session.
#[derive(Clone, Copy, Debug)]
struct Sent {
    session: u64,
    outcome: Option<Outcome>,
    /// The action after this batch: 0 rolls back all unsettled batches, 1 to 3 settle them, and other values do
    /// nothing.
    then: u8,
}

impl Arbitrary for Sent {
    fn arbitrary(g: &mut Gen) -> Self {
        let outcomes = [None, None, None, Some(Outcome::Aborted), Some(Outcome::Committed)];
        Self {
            session: u64::from(u8::arbitrary(g) % 3) + 1,
            outcome: *g.choose(&outcomes).unwrap(),
            then: u8::arbitrary(g) % 8,
        }
    }
}

fn batch(offset: u64, sent: Sent) -> BatchHeader {
    let control = if sent.outcome.is_some() { Flags::CONTROL } else { Flags::NONE };
    let first_sequence = sent.outcome.map_or(offset, |outcome| outcome as u64);
    BatchHeader {
        flags: Flags::TRANSACTIONAL.with(control),
        session: Some(Session { id: SessionId::new(sent.session), epoch: 0, first_sequence }),
        ..header(Offset::new(offset), 0, 0)
    }
}

/// Returns the offset at which readers stop and the offsets that they skip, once all of `log` is settled.
fn expected(log: &[Sent]) -> (Option<u64>, Vec<u64>) {
    let (mut open, mut aborted) = (None, Vec::new());
    for (at, sent) in log.iter().enumerate() {
        let mut later = log[at..].iter().filter(|later| later.session == sent.session);
        match later.find_map(|later| later.outcome) {
            None => open = open.or(Some(at as u64)),
            Some(Outcome::Aborted) => aborted.push(at as u64),
            Some(Outcome::Committed) => {}
        }
    }
    (open, aborted)
}

fn comes_back(transactions: &Transactions) {
    let mut builder = Builder::new(*b"PYTEST01", 1);
    transactions.encode(&mut builder);
    let bytes = builder.finish();
    let mut fields = Fields::open(&bytes, *b"PYTEST01", 1).unwrap();
    let restored = Transactions { commit_end: transactions.end, ..transactions.clone() };
    assert_eq!(Transactions::decode(&mut fields), Ok(restored));
}

#[test]
fn readers_stop_before_what_is_open_and_step_over_what_was_aborted() {
    fn property(all: Vec<Sent>) {
        let (mut log, mut settled) = (Vec::new(), 0);
        let mut transactions = Transactions::default();
        for sent in all {
            transactions.note(&batch(log.len() as u64, sent));
            log.push(sent);
            match sent.then {
                0 => {
                    log.truncate(settled);
                    transactions.roll_back(Offset::new(settled as u64));
                }
                1..4 => settled = log.len(),
                _ => {}
            }
            transactions.settle(Offset::new(settled as u64), Offset::ZERO);
            comes_back(&transactions);
            // Recording a batch a second time changes nothing.
            if let Some(first) = log.first() {
                let before = transactions.clone();
                transactions.note(&batch(0, *first));
                assert_eq!(transactions, before);
            }
            let (open, aborted) = expected(&log[..settled]);
            let recent = (settled < log.len()).then_some(settled as u64);
            assert_eq!(transactions.stop().map(Offset::get), open.or(recent));
            let is_aborted =
                |at: &u64| transactions.has_aborted(&(Offset::new(*at)..Offset::new(*at + 1)));
            // An abort marker that ends no transaction adds no aborted range.
            let found: Vec<u64> = (0..log.len() as u64).filter(is_aborted).collect();
            let is_record = |at: &&u64| log[usize::try_from(**at).unwrap()].outcome.is_none();
            assert!(found.iter().all(|at| aborted.contains(at)), "{found:?} {aborted:?}");
            assert!(aborted.iter().filter(is_record).all(|at| found.contains(at)));
        }
    }
    QuickCheck::new().tests(300).quickcheck(property as fn(Vec<Sent>));
}

#[test]
fn what_was_compacted_away_is_forgotten_and_the_rest_is_not() {
    let mut transactions = Transactions::default();
    let mut add = |offset, outcome| {
        transactions.note(&batch(offset, Sent { session: 1, outcome, then: 0 }));
    };
    (0..9).for_each(|offset| add(offset, None));
    add(9, Some(Outcome::Aborted));
    transactions.settle(Offset::new(10), Offset::ZERO);
    transactions.forget(&(Offset::new(2)..Offset::new(5)));
    let pieces = [0..2, 5..10].map(|piece: Range<u64>| piece.start.into()..piece.end.into());
    assert_eq!(transactions.aborted, pieces);
}
