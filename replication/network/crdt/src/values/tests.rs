//! Compares the types with their specifications, while states are lost, duplicated and reordered.

use std::collections::BTreeSet;

use super::*;

enum Operation {
    Count(i64),
    Add(String),
    /// The element, and the operations that the removal has observed.
    Remove(String, BTreeSet<usize>),
    /// The operations that the write has observed. Its value is its own number.
    Write(BTreeSet<usize>),
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Replica {
    counter: Counter,
    set: Set,
    register: Register,
    /// The numbers of the operations that this state contains.
    observed: BTreeSet<usize>,
}

impl Replica {
    fn merge(&mut self, other: Self) {
        self.counter.merge(other.counter);
        self.set.merge(other.set);
        self.register.merge(other.register);
        self.observed.extend(other.observed);
    }

    fn update(&mut self, writer: &str, number: usize, random: &mut fastrand::Rng) -> Operation {
        let (element, observed) = (random.u8(..4).to_string(), self.observed.clone());
        self.observed.insert(number);
        match random.u8(..4) {
            0 => {
                let amount = random.i64(-100..100);
                self.counter.add(writer, amount).unwrap();
                Operation::Count(amount)
            }
            1 => {
                self.set.add(writer, &element).unwrap();
                Operation::Add(element)
            }
            2 => {
                self.set.remove(&element);
                Operation::Remove(element, observed)
            }
            _ => {
                self.register.write(writer, random.u64(..20), Some(&number.to_string())).unwrap();
                Operation::Write(observed)
            }
        }
    }

    fn check(&self, operations: &[Operation]) {
        let known = || self.observed.iter().map(|number| (*number, &operations[*number]));
        let winner: Option<usize> = self.register.value().map(|it| it.parse().unwrap());
        let (mut sum, mut elements) = (0, BTreeSet::new());
        for (number, operation) in known() {
            match operation {
                Operation::Count(amount) => sum += i128::from(*amount),
                Operation::Add(added) => {
                    let is_removed = known().any(|(_, it)| {
                        matches!(it, Operation::Remove(element, seen) if element == added && seen.contains(&number))
                    });
                    elements.extend((!is_removed).then_some(added.as_str()));
                }
                Operation::Remove(..) => {}
                Operation::Write(seen) => assert!(!seen.contains(&winner.unwrap())),
            }
        }
        assert_eq!((self.counter.value(), self.set.elements().collect()), (sum, elements));
    }
}

#[test]
fn replicas_match_the_specification_and_converge() {
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut replicas, mut sent, mut operations) =
            (vec![Replica::default(); 4], vec![Replica::default()], Vec::new());
        for _ in 0..100 {
            let index = random.usize(..4);
            let replica = &mut replicas[index];
            if random.bool() {
                operations.push(replica.update(&index.to_string(), operations.len(), &mut random));
                sent.push(replica.clone());
            } else {
                replica.merge(sent[random.usize(..sent.len())].clone());
            }
            replica.check(&operations);
        }
        let mut last = replicas.clone();
        for replica in &mut replicas {
            random.shuffle(&mut last);
            for other in &last {
                replica.merge(other.clone());
            }
            replica.check(&operations);
        }
        assert!(replicas.iter().all(|it| *it == replicas[0]), "seed {seed}");
    }
}

#[test]
fn an_overflow_is_an_error_and_sums_are_exact() {
    let mut counter = Counter::default();
    for writer in ["a", "a", "b"] {
        counter.add(writer, i64::MAX).unwrap();
    }
    assert_eq!((counter.add("a", 2), counter.value()), (Err(Overflow), 3 * i128::from(i64::MAX)));
    let mut register = Register { time_us: u64::MAX, ..Register::default() };
    assert_eq!(register.write("a", 1, None), Err(Overflow));
}
