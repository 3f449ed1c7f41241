//! Tests the decisions against a model of logs that are written, copied and promoted in random order.

use super::*;

/// A log with one partition. Each record is a unique number.
#[derive(Clone)]
struct ModelLog {
    identity: LogIdentity,
    state: LogState,
    records: Vec<u64>,
}

impl ModelLog {
    fn facts(&self) -> LogFacts {
        let ends = vec![self.records.len() as u64];
        LogFacts { identity: self.identity, state: self.state.clone(), ends }
    }

    fn follow(&mut self, source: &Self, records_max: usize) -> Plan {
        let decided = plan(&self.facts(), &source.facts());
        match (decided, self.state.role) {
            (Plan::Fence, _) => self.state.role = Role::mirror(0),
            (Plan::Attach | Plan::Copy, Role::Mirror(role)) => {
                assert!(source.records.starts_with(&self.records), "{decided:?} mixes histories");
                let role = MirrorRole { prefix_of: Some(source.identity), ..role };
                self.state = source.state.with_role(Role::Mirror(role));
                let missing = &source.records[self.records.len()..];
                self.records.extend(missing.iter().take(records_max));
            }
            _ => {}
        }
        decided
    }
}

fn home(cluster: u64) -> ModelLog {
    let identity = LogIdentity { cluster, log: 1 };
    ModelLog {
        identity,
        state: LogState::initial(identity, cluster.cast_signed()),
        records: Vec::new(),
    }
}

fn mirror(cluster: u64, of: &ModelLog) -> ModelLog {
    ModelLog { state: of.state.with_role(Role::mirror(0)), ..home(cluster) }
}

#[test]
fn a_log_copies_only_a_source_that_has_all_its_records() {
    let mut plans = Vec::new();
    for seed in 0..2000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let first = home(0);
        let mut logs = [mirror(1, &first), mirror(2, &first), mirror(3, &first), first];
        for step in 1..80 {
            let source = logs[random.usize(..4)].clone();
            let log = &mut logs[random.usize(..4)];
            match (random.u8(..20), log.state.role) {
                (0, Role::Mirror(_)) => {
                    log.state = log.state.with_new_generation(step, log.facts().ends);
                }
                (1, _) if log.identity != source.identity => {
                    let fork = log.state.fork(&source.state, 0);
                    let pairs = log.records.iter().zip(&source.records).zip(0..fork);
                    assert!(pairs.into_iter().all(|((a, b), _)| a == b), "seed {seed}");
                    *log = mirror(100 + step, &source);
                }
                (2..8, Role::Home) => log.records.push(step),
                _ if log.identity != source.identity => {
                    let decided = log.follow(&source, random.usize(..4));
                    if !plans.contains(&decided) {
                        plans.push(decided);
                    }
                }
                _ => {}
            }
        }
    }
    assert_eq!(plans.len(), 8, "{plans:?}");
}

#[test]
fn an_old_home_follows_unless_it_has_diverged() {
    for (records, expected) in [(5, Plan::Attach), (6, Plan::Reject(Obstacle::Diverged))] {
        let mut old = ModelLog { records: (0..records).collect(), ..home(1) };
        let state = old.state.with_new_generation(7, vec![5]);
        let mut new = ModelLog { state, records: (0..5).chain(20..30).collect(), ..home(2) };
        assert_eq!(new.follow(&old, 0), Plan::StayHome);
        assert_eq!([old.follow(&new, 0), old.follow(&new, 0)], [Plan::Fence, expected]);
    }
}

#[test]
fn an_independent_log_with_the_same_name_is_not_fenced() {
    assert_eq!(home(1).follow(&home(2), 0), Plan::Reject(Obstacle::Unrelated));
}

#[test]
fn a_restored_home_is_fenced_only_by_a_promotion() {
    let (original, promoted) = (home(1), home(1).state.stored_in(1));
    let restored = |state| ModelLog { state, ..home(2) };
    let standby = |state: LogState| ModelLog { state: state.stored_in(3), ..home(3) };
    for state in [LogState::initial(home(2).identity, 1), promoted] {
        let sources = [
            (mirror(3, &original), false),
            (standby(original.state.with_role(Role::Home)), true),
            (standby(original.state.with_new_generation(7, vec![0])), true),
            (standby(home(4).state.with_new_generation(7, vec![0])), false),
        ];
        for (source, is_fenced) in sources {
            assert_eq!(restored(state.clone()).follow(&source, 0) == Plan::Fence, is_fenced);
        }
        assert_ne!(original.clone().follow(&restored(state), 0), Plan::Fence);
    }
}

#[test]
fn a_long_history_fits_in_a_property_and_keeps_the_last_fork() {
    let mut state = home(1).state;
    for id in 0..5 {
        let starts = vec![1_000_000_000_000 + id; 1024];
        let next = state.with_new_generation(id, starts.clone());
        assert!(next.encode().len() <= STATE_BYTES_MAX);
        assert_eq!(state.fork(&next, 1023), starts[0]);
        state = LogState::decode(&next.encode()).unwrap();
    }
    assert_eq!(state.generation().number, 6);
    assert_eq!(LogState::decode(r#"{"role":"home","history":[]}"#), None);
}
