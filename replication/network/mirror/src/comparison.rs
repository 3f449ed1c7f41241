//! Compares the records of a partition in two clusters, to detect a source that has lost records and reused their offsets.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::ops::Range;

use pyralog_client::{Offset, PartitionId, Stored, StoredReader};
use pyralog_formats::batch::{Batch, Decoder, Flags, Items};
use pyralog_network_program::Failure;

use crate::copier::TAIL_READ_BYTES;
use crate::site::{At as _, Site};

/// Returns the first offset in `offsets` at which both logs have a record, and the records differ. A missing record is
/// not a difference, because each cluster runs retention and compaction on its own schedule.
pub(crate) async fn first_difference(
    sites: [&Site; 2],
    log: &str,
    partition: PartitionId,
    offsets: Range<Offset>,
) -> Result<Option<Offset>, Failure> {
    let open = |site| RecordHashes::open(site, log, partition, offsets.clone());
    let (mut left, mut right) = (open(sites[0]).await?, open(sites[1]).await?);
    while let (Some(one), Some(other)) = (left.peek().await?, right.peek().await?) {
        if one.0 == other.0 && one.1 != other.1 {
            return Ok(Some(one.0));
        }
        let earlier = if one.0 < other.0 { &mut left } else { &mut right };
        earlier.hashes.pop_front();
    }
    Ok(None)
}

/// The offset and the hash of each readable record in a range.
struct RecordHashes<'a> {
    site: &'a Site,
    reader: StoredReader,
    offsets: Range<Offset>,
    hashes: VecDeque<(Offset, u64)>,
}

impl<'a> RecordHashes<'a> {
    async fn open(
        site: &'a Site,
        log: &str,
        partition: PartitionId,
        offsets: Range<Offset>,
    ) -> Result<Self, Failure> {
        let mut reader = site.client.stored(log, partition, offsets.start).await.at(site)?;
        reader.limit_bytes(TAIL_READ_BYTES);
        Ok(Self { site, reader, offsets, hashes: VecDeque::new() })
    }

    async fn peek(&mut self) -> Result<Option<(Offset, u64)>, Failure> {
        while self.hashes.is_empty() && self.reader.position() < self.offsets.end {
            match self.reader.next().await.at(self.site)? {
                Stored::Batches(read) => {
                    let mut decoder = Decoder::new();
                    for batch in Items::new(&read.bytes).batches().flatten() {
                        self.add(&batch, &mut decoder);
                    }
                    self.hashes.retain(|(offset, _)| self.offsets.contains(offset));
                }
                Stored::OutOfRange { low: next, .. } | Stored::Damaged { next, .. }
                    if next > self.reader.position() =>
                {
                    self.reader.seek(next);
                }
                _ => break,
            }
        }
        Ok(self.hashes.front().copied())
    }

    fn add(&mut self, batch: &Batch<'_>, decoder: &mut Decoder) {
        let header = batch.header();
        if header.flags.contains(Flags::CONTROL) {
            // A transaction marker differs from every record. Other control batches only stand for missing records.
            self.hashes.extend(header.outcome().map(|_| (header.owner.base_offset, 0)));
        } else if let Ok(rows) = decoder.rows(batch) {
            self.hashes.extend(rows.iter().map(|row| {
                let headers: Vec<_> = row.headers.iter().collect();
                (row.offset, hash((row.create_time.get(), row.key, row.value, headers)))
            }));
        } else {
            // The body is opaque, for example an Arrow stream.
            let last = Offset::new(header.next_offset().get() - 1);
            self.hashes.push_back((last, hash(batch.stored_body())));
        }
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
