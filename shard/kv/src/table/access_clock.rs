//! The logical clock that measures how long ago a key was used.
//!
//! A cell has room for only 24 bits of access time, and eviction must tell apart keys that were used within the same
//! second. The clock therefore counts key accesses. A short history maps its ticks back to seconds.

/// The number of key accesses per tick. A tick has 24 bits, so it wraps after a billion accesses.
pub(super) const USES_PER_TICK: usize = 64;
const TICK_MASK: usize = (1 << 24) - 1;
/// The history merges intervals up to 1/32 of their age, so it covers 50 years with fewer than 1,500 entries.
const HISTORY_RESOLUTION: u64 = 32;
const HISTORY_MAX: usize = 2048;
/// The number of ticks before the first access. They represent the idle times of restored keys: the newer half has one
/// tick per second, and the older half one tick per `COARSE_SECONDS`, which covers six months.
const PAST_TICKS: usize = 1 << 16;
const FINE_SECONDS: u64 = PAST_TICKS as u64 / 2;
const COARSE_SECONDS: u64 = 512;

#[derive(Default)]
pub(super) struct AccessClock {
    uses: usize,
    /// Ticks in ascending order, each with the second in which it started.
    history: Vec<(usize, u64)>,
}

impl AccessClock {
    pub(super) fn tick(&self) -> usize {
        self.uses / USES_PER_TICK
    }

    /// Counts an access, and returns the tick to store in the key's cell.
    pub(super) fn record_access(&mut self) -> u32 {
        self.uses += 1;
        u32::try_from(self.tick() & TICK_MASK).expect("the tick was masked to 24 bits")
    }

    /// Returns the number of ticks since a stored tick.
    pub(super) fn age(&self, last_use: u32) -> usize {
        self.tick().wrapping_sub(last_use as usize) & TICK_MASK
    }

    /// Returns the second of the access that stored `last_use`. The error is about 3 % of the time since then.
    pub(super) fn second_of(&self, last_use: u32) -> u64 {
        let tick = self.tick().saturating_sub(self.age(last_use));
        let later = self.history.partition_point(|(start, _)| *start <= tick);
        let (start, second) = self.history[later.saturating_sub(1)];
        let back = start.saturating_sub(tick) as u64;
        second.saturating_sub(back + back.saturating_sub(FINE_SECONDS) * (COARSE_SECONDS - 1))
    }

    /// Returns the tick to store for an access in the past, at about `second`.
    pub(super) fn tick_at(&self, second: u64) -> u32 {
        let later = self.history.partition_point(|(_, start)| *start <= second);
        let (tick, start) = self.history[later.saturating_sub(1)];
        let back = start.saturating_sub(second);
        let back = back.min(FINE_SECONDS) + back.saturating_sub(FINE_SECONDS) / COARSE_SECONDS;
        let tick = tick.saturating_sub(usize::try_from(back).unwrap_or(usize::MAX));
        let tick = tick.max(self.tick().saturating_sub(TICK_MASK / 2));
        u32::try_from(tick & TICK_MASK).expect("the tick was masked to 24 bits")
    }

    /// Starts a new tick if the second has changed and the current tick is in use.
    pub(super) fn set_second(&mut self, now: u64) {
        match self.history.last_mut() {
            Some((_, second)) if *second >= now => {}
            Some((tick, second)) if *tick * USES_PER_TICK == self.uses => *second = now,
            _ => {
                self.uses = (self.tick() + 1).max(PAST_TICKS) * USES_PER_TICK;
                if self.history.len() >= HISTORY_MAX {
                    self.thin_history(now);
                }
                self.history.push((self.tick(), now));
            }
        }
    }

    /// Drops each entry whose neighbours are close to each other, relative to their age.
    fn thin_history(&mut self, now: u64) {
        let mut kept = vec![self.history[0]];
        for pair in self.history[1..].windows(2) {
            let (previous, next) = (kept[kept.len() - 1].1, pair[1].1);
            if next - previous > (now - next) / HISTORY_RESOLUTION {
                kept.push(pair[0]);
            }
        }
        kept.extend(self.history.last());
        self.history = kept;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bounded_history_dates_every_access() {
        let (mut clock, end) = (AccessClock::default(), 200_000);
        let access = |second| {
            clock.set_second(second);
            clock.record_access()
        };
        let ticks: Vec<_> = (0..end).map(access).collect();
        assert!(clock.history.len() <= HISTORY_MAX);
        for (second, tick) in (0..).zip(ticks) {
            assert!(second - clock.second_of(tick) <= (end - second) / 30, "{second}");
        }
    }
}
