//! The decision table for recovering an obelisk from the contents of its directory. This module does no I/O.

use super::sidecar::{Sidecar, SidecarState};
use crate::limits::STRIDE_MAX;

/// A generation file, whose length holds the counter's value.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Generation {
    pub(crate) number: u32,
    /// The file length, in bytes.
    pub(crate) len: u64,
}

/// The contents of an obelisk's directory.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct DirectoryContents {
    /// The generation files, in ascending order.
    pub(crate) generations: Vec<Generation>,
    pub(crate) sidecar: SidecarState,
    /// Whether the directory has the marker of a restore.
    pub(crate) is_restored: bool,
}

/// The outcome of recovery.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Decision {
    /// The obelisk has never issued a number, so it starts at zero.
    Create,
    /// The obelisk resumes at `value`.
    Resume { value: u64, sidecar: Sidecar },
    /// The obelisk's value is lower than it was before.
    RolledBack { found: u64, at_least: u64 },
    /// The obelisk had `value` in a backup, and its later value is unknown.
    Restored { value: u64 },
    /// The value cannot be verified, because the sidecar is missing or corrupt.
    Unverifiable,
    /// A newer release wrote the sidecar.
    NewerVersion { version: u16 },
}

impl DirectoryContents {
    /// Returns the decision from the matching row of this table:
    ///
    /// | generation files | sidecar | cause | decision |
    /// |---|---|---|---|
    /// | any | newer | an older release is reading the files | `NewerVersion` |
    /// | any | corrupt | a disk fault or tampering; never a crash, because replacement is atomic | `Unverifiable` |
    /// | none, or only an empty first one | missing | a new obelisk, or an interrupted creation | `Create` |
    /// | any others | missing | the sidecar was lost, so the stride is unknown | `Unverifiable` |
    /// | none | valid | the generation file was lost: it is always created before the sidecar | `RolledBack` |
    /// | value below the bound | valid | the file was truncated, or an old one was restored | `RolledBack` |
    /// | value at or above the bound, and the marker | valid | a restore from a backup | `Restored` |
    /// | value at or above the bound | valid | normal operation, or a crash at any point | `Resume` |
    pub(crate) fn decide(&self) -> Decision {
        let untouched = match self.generations[..] {
            [] => true,
            [only] => only == Generation { number: 0, len: 0 },
            _ => false,
        };
        match self.sidecar {
            SidecarState::NewerVersion { version } => Decision::NewerVersion { version },
            SidecarState::Missing if untouched => Decision::Create,
            SidecarState::Missing | SidecarState::Corrupt => Decision::Unverifiable,
            SidecarState::Valid(sidecar) => {
                let value = self.value(sidecar.stride);
                if self.generations.is_empty() || value < sidecar.bound {
                    Decision::RolledBack { found: value, at_least: sidecar.bound }
                } else if self.is_restored {
                    Decision::Restored { value }
                } else {
                    Decision::Resume { value, sidecar }
                }
            }
        }
    }

    /// Returns the highest value found in any of the files. An operator's raise must reach at least this value. Without
    /// a sidecar the stride is unknown, so this assumes the largest stride, which can only overestimate the value.
    pub(crate) fn value_at_least(&self) -> u64 {
        match self.sidecar {
            SidecarState::Valid(sidecar) => self.value(sidecar.stride).max(sidecar.bound),
            _ => self.value(STRIDE_MAX),
        }
    }

    /// Returns the highest value of any generation file.
    fn value(&self, stride: u64) -> u64 {
        // Saturate, because a value beyond `u64` was never issued. Such a value only means that no numbers are left.
        let value_of =
            |one: &Generation| u64::from(one.number).saturating_mul(stride).saturating_add(one.len);
        self.generations.iter().map(value_of).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::obelisk::Mode;

    const STRIDE: u64 = 64;

    /// The generation files, and the expected decisions without a sidecar and with each of three bounds.
    type Row = (&'static [(u32, u64)], [Decision; 4]);

    fn sound(bound: u64) -> SidecarState {
        SidecarState::Valid(Sidecar { stride: STRIDE, mode: Mode::Group, bound })
    }

    fn files(files: &[(u32, u64)]) -> Vec<Generation> {
        files.iter().map(|&(number, len)| Generation { number, len }).collect()
    }

    fn facts(generations: &[(u32, u64)], sidecar: SidecarState) -> DirectoryContents {
        DirectoryContents { generations: files(generations), sidecar, is_restored: false }
    }

    #[test]
    fn every_combination_of_facts_selects_the_row_of_the_table() {
        let newer = Decision::NewerVersion { version: 9 };
        let shorter = |found, at_least| Decision::RolledBack { found, at_least };
        let on = |value, bound| match sound(bound) {
            SidecarState::Valid(sidecar) => Decision::Resume { value, sidecar },
            _ => unreachable!(),
        };
        let rows: [Row; 8] = [
            (&[], [Decision::Create, shorter(0, 0), shorter(0, 70), shorter(0, 200)]),
            (&[(0, 0)], [Decision::Create, on(0, 0), shorter(0, 70), shorter(0, 200)]),
            (&[(0, 9)], [Decision::Unverifiable, on(9, 0), shorter(9, 70), shorter(9, 200)]),
            (&[(1, 0)], [Decision::Unverifiable, on(64, 0), shorter(64, 70), shorter(64, 200)]),
            (&[(1, 6)], [Decision::Unverifiable, on(70, 0), on(70, 70), shorter(70, 200)]),
            (
                &[(0, 63), (1, 5)],
                [Decision::Unverifiable, on(69, 0), shorter(69, 70), shorter(69, 200)],
            ),
            (&[(0, 63), (3, 8)], [Decision::Unverifiable, on(200, 0), on(200, 70), on(200, 200)]),
            // Another program extended the older file beyond the range of its generation. The highest value wins.
            (&[(0, 90), (1, 1)], [Decision::Unverifiable, on(90, 0), on(90, 70), shorter(90, 200)]),
        ];
        for (generations, decisions) in rows {
            let sidecars = [SidecarState::Missing, sound(0), sound(70), sound(200)];
            for (sidecar, decision) in sidecars.into_iter().zip(decisions) {
                let facts = facts(generations, sidecar);
                assert_eq!(facts.decide(), decision, "{facts:?}");
                let restored = match decision {
                    Decision::Resume { value, .. } => Decision::Restored { value },
                    other => other,
                };
                assert_eq!(DirectoryContents { is_restored: true, ..facts }.decide(), restored);
            }
            assert_eq!(facts(generations, SidecarState::Corrupt).decide(), Decision::Unverifiable);
            assert_eq!(
                facts(generations, SidecarState::NewerVersion { version: 9 }).decide(),
                newer
            );
        }
    }

    #[test]
    fn who_answers_for_it_goes_on_above_everything_that_was_found() {
        assert_eq!(facts(&[], SidecarState::Missing).value_at_least(), 0);
        assert_eq!(facts(&[(1, 6)], sound(7)).value_at_least(), 70);
        assert_eq!(facts(&[(1, 6)], sound(700)).value_at_least(), 700);
        assert_eq!(facts(&[(0, 6)], SidecarState::Corrupt).value_at_least(), 6);
        assert_eq!(facts(&[(1, 6)], SidecarState::Missing).value_at_least(), STRIDE_MAX + 6);
        assert_eq!(facts(&[(u32::MAX, 6)], SidecarState::Missing).value_at_least(), u64::MAX);
    }
}
