//! Assignment of cores to CPUs.

use crate::machine::Pin;
use glommio::{CpuSet, Placement};
use std::io;
use std::time::Duration;

/// The CPU affinity of one core's thread.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum CpuAffinity {
    /// The thread runs on this CPU only.
    Pinned(usize),
    /// The thread runs on any CPU that the process may use.
    Unpinned,
    /// The thread may run on any CPU that the process may use. The CPUs are listed explicitly, because glommio disables
    /// spinning for an unbound executor.
    CpuSet(Vec<usize>),
}

impl CpuAffinity {
    pub(super) fn placement(&self) -> Placement {
        match self {
            Self::Pinned(cpu) => Placement::Fixed(*cpu),
            Self::Unpinned => Placement::Unbound,
            Self::CpuSet(cpus) => match CpuSet::online() {
                Ok(online) => Placement::Fenced(online.filter(|place| cpus.contains(&place.cpu))),
                // If the CPU topology is unreadable, the core still runs but does not spin.
                Err(_) => Placement::Unbound,
            },
        }
    }
}

/// Returns the CPUs that no core is pinned to. Returns an empty list if any core is unpinned.
pub(crate) fn find_spare_cpus(seats: &[CpuAffinity], cpus: &[usize]) -> Vec<usize> {
    if !seats.iter().all(|seat| matches!(seat, CpuAffinity::Pinned(_))) {
        return Vec::new();
    }
    cpus.iter().copied().filter(|cpu| !seats.contains(&CpuAffinity::Pinned(*cpu))).collect()
}

/// Returns the CPU affinity of each of `shards` cores. `cpus` lists the CPUs that the process may use, in ascending
/// order.
///
/// # Errors
/// Fails if a listed CPU is not allowed, or if the list has fewer CPUs than there are shards.
pub(crate) fn assign_cpus(
    pin: &Pin,
    shards: usize,
    cpus: &[usize],
    spin: Duration,
) -> io::Result<Vec<CpuAffinity>> {
    let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidInput, text);
    match pin {
        Pin::Auto if shards <= cpus.len() => {
            Ok(cpus[..shards].iter().map(|cpu| CpuAffinity::Pinned(*cpu)).collect())
        }
        // Spinning cores that share a CPU would slow each other down.
        Pin::Auto => Ok(vec![CpuAffinity::Unpinned; shards]),
        Pin::None if spin.is_zero() || cpus.is_empty() => Ok(vec![CpuAffinity::Unpinned; shards]),
        Pin::None => Ok(vec![CpuAffinity::CpuSet(cpus.to_vec()); shards]),
        Pin::List(list) if list.len() < shards => {
            Err(invalid(format!("only {} CPUs are listed for {shards} shards", list.len())))
        }
        Pin::List(list) => match list.iter().find(|cpu| !cpus.contains(cpu)) {
            Some(cpu) => Err(invalid(format!(
                "cpu {cpu} is not among the cpus that this process may use: {cpus:?}"
            ))),
            None => Ok(list[..shards].iter().map(|cpu| CpuAffinity::Pinned(*cpu)).collect()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fixed(cpus: &[usize]) -> Vec<CpuAffinity> {
        cpus.iter().map(|cpu| CpuAffinity::Pinned(*cpu)).collect()
    }

    #[test]
    fn auto_pins_shard_i_on_the_ith_allowed_cpu() {
        let seats = assign_cpus(&Pin::Auto, 2, &[3, 5, 7], Duration::ZERO).unwrap();
        assert_eq!(seats, fixed(&[3, 5]));
    }

    #[test]
    fn auto_does_not_pin_more_shards_than_cpus() {
        let seats = assign_cpus(&Pin::Auto, 3, &[0, 1], Duration::from_micros(50)).unwrap();
        assert_eq!(seats, vec![CpuAffinity::Unpinned; 3]);
    }

    #[test]
    fn unpinned_cores_that_spin_are_fenced_to_every_allowed_cpu() {
        let spin = Duration::from_micros(50);
        assert_eq!(
            assign_cpus(&Pin::None, 1, &[0, 1], spin).unwrap(),
            vec![CpuAffinity::CpuSet(vec![0, 1])]
        );
        assert_eq!(
            assign_cpus(&Pin::None, 1, &[0, 1], Duration::ZERO).unwrap(),
            vec![CpuAffinity::Unpinned]
        );
    }

    #[test]
    fn what_no_core_sits_on_is_spare_and_nothing_if_cores_float() {
        assert_eq!(find_spare_cpus(&fixed(&[3, 5]), &[1, 3, 5, 7]), [1, 7]);
        assert_eq!(find_spare_cpus(&fixed(&[3, 5]), &[3, 5]), [0; 0]);
        assert_eq!(find_spare_cpus(&[CpuAffinity::Unpinned], &[3, 5]), [0; 0]);
    }

    #[test]
    fn list_must_be_long_enough_and_allowed() {
        assert_eq!(
            assign_cpus(&Pin::List(vec![1]), 1, &[0, 1], Duration::ZERO).unwrap(),
            fixed(&[1])
        );
        assert!(assign_cpus(&Pin::List(vec![1]), 2, &[0, 1], Duration::ZERO).is_err());
        assert!(assign_cpus(&Pin::List(vec![9]), 1, &[0, 1], Duration::ZERO).is_err());
    }
}
