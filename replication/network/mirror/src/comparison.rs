//! Compares the records of a partition in two clusters, to detect a source that has lost records and reused their offsets,
//! or a mirror that has missed tombstones.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::ops::Range;

use pyralog_client::{Offset, PartitionId, StartFrom, Stored, StoredReader};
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
        if one.offset == other.offset && one.content != other.content {
            return Ok(Some(one.offset));
        }
        let earlier = if one.offset < other.offset { &mut left } else { &mut right };
        earlier.hashes.pop_front();
    }
    Ok(None)
}

/// Counts the keys whose last record in the mirror is a value, although the source has neither that record nor a later one.
pub(crate) async fn deleted_keys(
    mirror: &Site,
    source: &Site,
    log: &str,
    partition: PartitionId,
) -> Result<u64, Failure> {
    let bounds = async |site: &Site| {
        site.client.find_offset(log, partition, StartFrom::Earliest).await.at(site)
    };
    let open = |site, end| RecordHashes::open(site, log, partition, Offset::ZERO..end);
    let mut ours = open(mirror, bounds(mirror).await?.high).await?;
    let mut theirs = open(source, Offset::MAX).await?;
    let mut suspects = HashMap::new();
    while ours.peek().await?.is_some() || !suspects.is_empty() {
        let (one, other) = (ours.peek().await?, theirs.peek().await?);
        if let Some(one) = one.filter(|one| other.is_none_or(|it| one.offset < it.offset)) {
            match one.key {
                Some(key) if one.is_tombstone => suspects.remove(&key),
                key => key.and_then(|key| suspects.insert(key, one.offset)),
            };
            ours.hashes.pop_front();
        } else if let Some(other) = theirs.hashes.pop_front() {
            other.key.and_then(|key| suspects.remove(&key));
            ours.hashes.pop_front_if(|it| it.offset == other.offset);
        } else {
            break;
        }
    }
    if !suspects.is_empty() && (ours.has_corruption || theirs.has_corruption) {
        let text =
            format!("partition {partition} has corrupt records, so its keys cannot be compared");
        return Err(Failure::failed(text));
    }
    // A mirror may keep records that the source's retention has deleted.
    let low = bounds(source).await?.offset;
    Ok(suspects.into_values().filter(|offset| *offset >= low).count() as u64)
}

#[derive(Clone, Copy)]
struct RecordHash {
    offset: Offset,
    content: u64,
    key: Option<u64>,
    is_tombstone: bool,
}

/// The readable records in a range.
struct RecordHashes<'a> {
    site: &'a Site,
    reader: StoredReader,
    offsets: Range<Offset>,
    hashes: VecDeque<RecordHash>,
    has_corruption: bool,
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
        Ok(Self { site, reader, offsets, hashes: VecDeque::new(), has_corruption: false })
    }

    async fn peek(&mut self) -> Result<Option<RecordHash>, Failure> {
        while self.hashes.is_empty() && self.reader.position() < self.offsets.end {
            let stored = self.reader.next().await.at(self.site)?;
            self.has_corruption |= matches!(stored, Stored::Damaged { .. });
            match stored {
                Stored::Batches(read) => {
                    let mut decoder = Decoder::new();
                    for batch in Items::new(&read.bytes).batches().flatten() {
                        self.add(&batch, &mut decoder);
                    }
                    self.hashes.retain(|it| self.offsets.contains(&it.offset));
                }
                Stored::OutOfRange { low: next, .. } | Stored::Damaged { next, .. }
                    if next > self.reader.position() =>
                {
                    self.reader.seek(next);
                }
                _ => self.offsets.end = Offset::ZERO,
            }
        }
        Ok(self.hashes.front().copied())
    }

    fn add(&mut self, batch: &Batch<'_>, decoder: &mut Decoder) {
        let header = batch.header();
        let keyless =
            |offset, content| RecordHash { offset, content, key: None, is_tombstone: false };
        if header.flags.contains(Flags::CONTROL) {
            // A transaction marker differs from every record. Other control batches only stand for missing records.
            self.hashes.extend(header.outcome().map(|_| keyless(header.owner.base_offset, 0)));
        } else if let Ok(rows) = decoder.rows(batch) {
            self.hashes.extend(rows.iter().map(|row| {
                let headers: Vec<_> = row.headers.iter().collect();
                let content = hash((row.create_time.get(), row.key, row.value, headers));
                let (key, is_tombstone) = (row.key.map(hash), row.value.is_none());
                RecordHash { offset: row.offset, content, key, is_tombstone }
            }));
        } else {
            // The body is opaque, for example an Arrow stream.
            let last = Offset::new(header.next_offset().get() - 1);
            self.hashes.push_back(keyless(last, hash(batch.stored_body())));
        }
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
