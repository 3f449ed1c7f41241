//! Tests the rules that depend on time, which the tests of the commands cannot control.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use pyralog_formats::hex::to_hex;
use pyralog_network_snark_circuit::{ProvingKey, Witness};
use serde_json::json;

use super::Arrival::{Appended, Submitted};
use super::*;
use crate::members::Change;
use crate::rules::FORMAT;

fn second(number: i64) -> Timestamp {
    Timestamp::new(number * SECOND_US)
}

fn identity(secret: u8) -> String {
    to_hex(&Element::from_digest(&[secret; 32]).identity().encode())
}

#[test]
fn a_proof_is_valid_only_for_its_log_period_value_and_members() {
    let key = ProvingKey::generate([1; 32]);
    let rules_of = |log: &str| {
        let definition = json!({
            "format": FORMAT, "log": log, "log_id": 1, "limit": 1, "period_seconds": 1000, "start_us": 0,
            "verifying_key": BASE64_STANDARD.encode(key.encode_verifying_key()),
        });
        Rules::parse(&definition.to_string()).unwrap()
    };
    let (rules, mut members) = (rules_of("reports"), Members::default());
    members.apply(2, second(0), &Change::Add(vec![identity(1), identity(2)]));
    let secret = Element::from_digest(&[2; 32]);
    let nullifier = secret.nullifier(rules.scope(5), 0);
    let statement = rules.statement(members.tree.root(), 5, nullifier, b"yes");
    let witness = Witness { secret, position: 1, siblings: members.tree.siblings(1), slot: 0 };
    let proof = to_hex(&key.prove(&rules.verifier, &statement, &witness, [2; 32]).unwrap());
    let valid = Envelope { version: 2, period: 5, nullifier: to_hex(&nullifier.encode()), proof };

    members.apply(3, second(10), &Change::Add(vec![identity(3)]));
    let check = |members: &Members, arrival| check_proof(&rules, members, &valid, b"yes", arrival);
    let is_open = |arrival| check(&members, arrival) != Err(Rejection::WrongPeriod);
    let edges = [false, true, true, false];
    assert_eq!([4939, 4940, 6059, 6060].map(|it| is_open(Submitted(second(it)))), edges);
    assert_eq!([4699, 4700, 6299, 6300].map(|it| is_open(Appended(second(it)))), edges);

    let now = Submitted(second(5999));
    assert_eq!(check(&members, now), Ok(()));
    let altered = [
        check_proof(&rules_of("survey"), &members, &valid, b"yes", now),
        check_proof(&rules, &members, &valid, b"no", now),
        check_proof(&rules, &members, &Envelope { period: 6, ..valid.clone() }, b"yes", now),
        check_proof(&rules, &members, &Envelope { version: 3, ..valid.clone() }, b"yes", now),
    ];
    assert_eq!(altered, [Err(Rejection::InvalidProof); 4]);

    members.apply(4, second(5100), &Change::Remove(vec![identity(1)]));
    let outdated = Err(Rejection::OutdatedGroup);
    let arrivals = [Submitted(second(5050)), Appended(second(5400)), Appended(second(5401))];
    assert_eq!(arrivals.map(|it| check(&members, it)), [outdated, Ok(()), outdated]);
}

#[test]
fn a_nullifier_is_used_once_and_a_closed_period_stays_closed() {
    let envelope = Envelope { version: 2, period: 5, nullifier: identity(1), proof: String::new() };
    let mut used = Nullifiers::default();
    used.insert(&envelope, b"yes", 7);
    used.close_before(5);
    let capitals = Envelope { nullifier: identity(1).to_uppercase(), ..envelope.clone() };
    assert_eq!(used.check(&capitals, b"no"), Err(Rejection::Used { offset: 7, is_retry: false }));
    assert_eq!(used.check(&envelope, b"yes"), Err(Rejection::Used { offset: 7, is_retry: true }));
    used.close_before(6);
    assert_eq!(used.check(&envelope, b"yes"), Err(Rejection::Used { offset: 7, is_retry: true }));
    let unused = Envelope { nullifier: identity(2), ..envelope.clone() };
    assert_eq!(used.check(&unused, b"yes"), Err(Rejection::WrongPeriod));
    used.close_before(7);
    used.close_before(0);
    assert_eq!(used.check(&envelope, b"no"), Err(Rejection::WrongPeriod));
}

#[test]
fn a_new_member_takes_a_vacant_leaf() {
    let mut members = Members::default();
    members.apply(2, second(0), &Change::Add([1, 2, 1, 3].map(identity).into()));
    members.apply(3, second(0), &Change::Remove([2, 9].map(identity).into()));
    members.apply(4, second(0), &Change::Add([4, 5].map(identity).into()));
    let leaves: Vec<_> = members.tree.leaves().iter().map(|it| to_hex(&it.encode())).collect();
    assert_eq!(leaves, [1, 4, 3, 5].map(identity));
}
