//! A look at some records of a log, from which its table gets its columns.

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use memchr::memmem;
use pyralog_client::ClientError;

use crate::bounds::ScanBounds;
use crate::cache::{Looks, QueryCache};
use crate::limits::{
    REQUESTS_MAX, SAMPLE_FETCH_BYTES, SAMPLE_PARTITIONS, SAMPLE_RECORDS, SEARCH_BYTES_MAX,
    SEARCH_STREAMS,
};
use crate::log::{Log, PartitionRange, read};
use crate::records::Batch;
use crate::shape::RecordSchema;
use crate::table::RecordSource;

/// What some of the oldest and some of the newest records are like.
///
/// # Errors
/// What any call can meet. Damaged records are left out: the query that meets them says so.
pub(crate) async fn look(log: &Log, cache: &QueryCache) -> Result<RecordSchema, ClientError> {
    let known = if log.is_lasting { cache.looks(&log.identity) } else { Looks::new() };
    let seen = places(&log.snapshot).into_iter().map(async |place| {
        let shape = match known.iter().find(|(known, _)| *known == place) {
            Some((_, shape)) => shape.clone(),
            None => look_at(log, &place).await?,
        };
        Ok::<_, ClientError>((place, shape))
    });
    let seen: Looks = stream::iter(seen).buffered(REQUESTS_MAX).try_collect().await?;
    // In the order of the places, so that the columns are always in the same one.
    let mut all = RecordSchema::default();
    for (_, shape) in &seen {
        all.widen(shape.clone());
    }
    if log.is_lasting && seen != known && log.registry.missed_schema().is_none() {
        cache.keep_looks(&log.identity, seen);
    }
    Ok(all)
}

/// What the first records are like that have a field of this name, which the look at some records did not find. Reads on until
/// there is one, or [`SEARCH_BYTES_MAX`].
///
/// # Errors
/// If the records cannot be read.
pub(crate) async fn look_for(
    origin: &dyn RecordSource,
    name: &str,
) -> datafusion::common::Result<RecordSchema> {
    let (mut shape, mut bytes, mut found) = (RecordSchema::default(), 0, false);
    let finder = memmem::Finder::new(name);
    let tasks = origin.tasks(&ScanBounds::default(), SEARCH_STREAMS).await?;
    let mut records = stream::select_all(tasks.iter().map(|task| task.start()));
    while let Some(batch) = records.next().await.transpose()? {
        batch.each(|record| {
            if record.document().is_some_and(|value| finder.find(value).is_some()) {
                shape.see(record);
                found = true;
            }
            true
        });
        bytes += batch.bytes();
        if found || bytes >= SEARCH_BYTES_MAX {
            break;
        }
    }
    Ok(shape)
}

/// The records that are looked at: both ends of evenly chosen partitions.
fn places(snapshot: &[std::ops::Range<u64>]) -> Vec<PartitionRange> {
    let filled: Vec<_> = (0_u32..).zip(snapshot).filter(|(_, range)| !range.is_empty()).collect();
    let step = filled.len().div_ceil(SAMPLE_PARTITIONS).max(1);
    let chosen: Vec<_> = filled.into_iter().step_by(step).collect();
    let share = (SAMPLE_RECORDS / 2 / chosen.len().max(1)) as u64;
    let ends = chosen.into_iter().flat_map(|(partition, range)| {
        let oldest = range.start..range.end.min(range.start + share);
        let newest = oldest.end.max(range.end.saturating_sub(share))..range.end;
        [oldest, newest].map(|range| PartitionRange::new(partition, range))
    });
    ends.filter(|piece| !piece.offsets.is_empty()).collect()
}

async fn look_at(log: &Log, place: &PartitionRange) -> Result<RecordSchema, ClientError> {
    let mut shape = RecordSchema::default();
    let mut consumer = read(&log.client, &log.name, place, Some(SAMPLE_FETCH_BYTES)).await?;
    match consumer.next().await {
        Ok(Some(batch)) => {
            let mut batch = Batch::fetched(batch, place.offsets.end);
            // The scan reports a registry that cannot be read.
            log.registry.decoder().decode(&mut batch).await.ok();
            batch.each(|record| {
                shape.see(record);
                true
            });
        }
        Ok(None) | Err(ClientError::Damaged { .. } | ClientError::Corrupt { .. }) => {}
        Err(error) => return Err(error),
    }
    Ok(shape)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_of_some_partitions_are_looked_at_and_nothing_twice() {
        let shown = |snapshot: &[std::ops::Range<u64>]| -> Vec<(u32, u64, u64)> {
            let places = places(snapshot).into_iter();
            let shown = places.map(|PartitionRange { partition, offsets }| {
                (partition.get(), offsets.start.get(), offsets.end.get())
            });
            shown.collect()
        };
        assert_eq!(shown(&[]), []);
        assert_eq!(shown(&[5..5, 7..9]), [(1, 7, 9)]);
        assert_eq!(shown(&[0..3000, 5..5]), [(0, 0, 2048), (0, 2048, 3000)]);
        assert_eq!(shown(&[0..9000, 5..5]), [(0, 0, 2048), (0, 6952, 9000)]);
        let many = shown(&vec![0..9000; 100]);
        assert_eq!(many.len(), 2 * 15);
        assert_eq!(many[2].0, 7);
    }
}
