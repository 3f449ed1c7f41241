//! Assignment of cores to CPUs.

use crate::machine::Pin;
use glommio::Placement;
use std::io;

/// The CPU affinity of one core's thread.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum CpuAffinity {
    /// The thread runs on this CPU only.
    Pinned(usize),
    /// The thread runs on any CPU that the process may use.
    Unpinned,
}

impl CpuAffinity {
    pub(super) fn placement(&self) -> Placement {
        match self {
            Self::Pinned(cpu) => Placement::Fixed(*cpu),
            Self::Unpinned => Placement::Unbound,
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
) -> io::Result<Vec<CpuAffinity>> {
    let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidInput, text);
    match pin {
        Pin::Auto if shards <= cpus.len() => {
            Ok(cpus[..shards].iter().map(|cpu| CpuAffinity::Pinned(*cpu)).collect())
        }
        Pin::Auto | Pin::None => Ok(vec![CpuAffinity::Unpinned; shards]),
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
        let seats = assign_cpus(&Pin::Auto, 2, &[3, 5, 7]).unwrap();
        assert_eq!(seats, fixed(&[3, 5]));
    }

    #[test]
    fn auto_does_not_pin_more_shards_than_cpus() {
        let seats = assign_cpus(&Pin::Auto, 3, &[0, 1]).unwrap();
        assert_eq!(seats, vec![CpuAffinity::Unpinned; 3]);
    }

    #[test]
    fn what_no_core_sits_on_is_spare_and_nothing_if_cores_float() {
        assert_eq!(find_spare_cpus(&fixed(&[3, 5]), &[1, 3, 5, 7]), [1, 7]);
        assert_eq!(find_spare_cpus(&fixed(&[3, 5]), &[3, 5]), [0; 0]);
        assert_eq!(find_spare_cpus(&[CpuAffinity::Unpinned], &[3, 5]), [0; 0]);
    }

    #[test]
    fn list_must_be_long_enough_and_allowed() {
        assert_eq!(assign_cpus(&Pin::List(vec![1]), 1, &[0, 1]).unwrap(), fixed(&[1]));
        assert!(assign_cpus(&Pin::List(vec![1]), 2, &[0, 1]).is_err());
        assert!(assign_cpus(&Pin::List(vec![9]), 1, &[0, 1]).is_err());
    }
}
