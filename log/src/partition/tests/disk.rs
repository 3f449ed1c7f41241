//! A simulated segment file that tears writes, loses unsynced data, and treats the blocks of a failed sync as clean.

const SECTOR: usize = 512;
const BLOCK: usize = 4096;

/// The synced and unsynced content of a simulated file.
#[derive(Clone, Debug, Default)]
pub(super) struct File {
    pub(super) generation: u64,
    /// The bytes on stable storage.
    pub(super) stable: Vec<u8>,
    /// The blocks that were written but are not on stable storage, oldest first.
    loose: Vec<UnsyncedBlock>,
    /// The number of blocks written so far.
    written: u64,
}

#[derive(Clone, Debug)]
struct UnsyncedBlock {
    number: u64,
    at: usize,
    bytes: Vec<u8>,
    /// Whether a sync that covered this block failed. No later sync writes the block.
    forsaken: bool,
}

/// The blocks that a sync covers: all blocks written before the sync started.
#[derive(Clone, Copy, Debug)]
pub(super) struct SyncCoverage(u64);

fn apply(bytes: &mut Vec<u8>, at: usize, write: &[u8]) {
    if bytes.len() < at + write.len() {
        bytes.resize(at + write.len(), 0);
    }
    bytes[at..at + write.len()].copy_from_slice(write);
}

impl File {
    /// Returns a recycled file whose existing content is `stable`.
    pub(super) fn recycled(generation: u64, stable: Vec<u8>) -> Self {
        Self { generation, stable, ..Self::default() }
    }

    /// Returns the content that a read sees, including unsynced blocks.
    pub(super) fn content(&self) -> Vec<u8> {
        let mut bytes = self.stable.clone();
        self.loose.iter().for_each(|block| apply(&mut bytes, block.at, &block.bytes));
        bytes
    }

    /// Returns whether all bytes before `end` would survive a power failure.
    pub(super) fn is_stable(&self, end: usize) -> bool {
        self.loose.iter().all(|block| block.at + BLOCK > end)
    }

    pub(super) fn write(&mut self, at: usize, write: &[u8]) {
        for (block, bytes) in write.chunks(BLOCK).enumerate() {
            let (number, at, bytes) = (self.written, at + block * BLOCK, bytes.to_vec());
            self.loose.push(UnsyncedBlock { number, at, bytes, forsaken: false });
            self.written += 1;
        }
    }

    /// Writes bytes directly to stable storage, like a synchronous write.
    pub(super) fn write_synced(&mut self, at: usize, write: &[u8]) {
        apply(&mut self.stable, at, write);
        self.loose.retain(|block| block.at < at || block.at >= at + write.len());
    }

    /// Applies a torn write: only a random subset of its sectors reaches the file.
    pub(super) fn tear(&mut self, at: usize, write: &[u8], random: &mut Random) {
        let mut torn = self.content();
        torn.resize(torn.len().max(at + write.len()), 0);
        for (number, sector) in write.chunks(SECTOR).enumerate() {
            if random.next().is_multiple_of(2) {
                apply(&mut torn, at + number * SECTOR, sector);
            }
        }
        self.write(at, &torn[at..at + write.len()]);
    }

    pub(super) const fn begin_sync(&self) -> SyncCoverage {
        SyncCoverage(self.written)
    }

    pub(super) fn finish_sync(&mut self, taken: SyncCoverage) {
        let due = |block: &UnsyncedBlock| block.number < taken.0 && !block.forsaken;
        for block in self.loose.clone().into_iter().filter(due) {
            apply(&mut self.stable, block.at, &block.bytes);
            self.loose.retain(|other| other.at != block.at || other.number > block.number);
        }
    }

    pub(super) fn fail_sync(&mut self, taken: SyncCoverage) {
        let due = self.loose.iter_mut().filter(|block| block.number < taken.0);
        due.for_each(|block| block.forsaken = true);
    }

    /// Simulates a power failure. Each unsynced sector survives at random, with a lower probability if its sync failed.
    pub(super) fn lose_power(&mut self, random: &mut Random) {
        for block in std::mem::take(&mut self.loose) {
            let of = if block.forsaken { 8 } else { 2 };
            for (number, sector) in block.bytes.chunks(SECTOR).enumerate() {
                if random.next().is_multiple_of(of) {
                    apply(&mut self.stable, block.at + number * SECTOR, sector);
                }
            }
        }
    }
}

/// The pseudo-random number generator of one test case.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 >> 11
    }
}
