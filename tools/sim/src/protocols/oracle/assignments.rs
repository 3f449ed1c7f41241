//! Checks that a consumer group member cannot commit an offset for a partition that has been reassigned to another
//! member.

use crate::protocols::history::{Assignment, ProtocolHistory};

pub(super) fn check(history: &ProtocolHistory) -> Vec<String> {
    let violation = |old: &Assignment| {
        let commit = old.last_commit?;
        let new = history.assignments.iter().find(|new| {
            let is_later = old.received.ended < new.received.began;
            new.partition == old.partition
                && new.member != old.member
                && is_later
                && new.received.ended < commit
        })?;
        Some(format!("a commit at {commit:?} is accepted for {old:?} after {new:?}"))
    };
    history.assignments.iter().filter_map(violation).collect()
}
