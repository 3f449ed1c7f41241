//! Prints inspection reports as tables or as one JSON document.

use std::ops::Range;
use std::path::Path;

use pyralog_formats::quantity::{bytes_human, count_human, counted};
use pyralog_formats::time_spec::rfc3339;
use pyralog_log::batch::{BatchHeader, BodyKind, Codec};
use pyralog_log::ids::Timestamp;
use pyralog_log::inspect::{SegmentFileInfo, SegmentScanItem, SegmentScanReport};
use pyralog_log::merkle::SegmentRoot;
use pyralog_log::partition::PublishedCheckpoint;
use pyralog_log::recovery::{CorruptRange, SegmentFileAction};
use pyralog_log::segment::FilePosition;
use pyralog_text::exit::Failure;
use serde_json::{Value, json};

use super::data_dir::DataReport;
use super::partition::{
    IndexState, InspectDepth, MetadataFileState, PartitionReport, SegmentReport, header_word,
};
use super::root::RootReport;
use crate::output::{Output, TextStyle};

/// Returns a visitor that prints one line per batch if `wanted` is set, and nothing otherwise.
pub(super) fn batches(
    output: Output,
    wanted: bool,
) -> impl FnMut(SegmentFileInfo, &SegmentScanItem) -> Result<(), Failure> {
    move |found, seen| match seen {
        SegmentScanItem::Batch { header, position } if wanted => {
            batch(output, found, header, *position)
        }
        SegmentScanItem::Corruption(damage) if wanted && !output.json() => {
            output.line(&output.paint(TextStyle::Bad, &format!("damaged: {damage}")))
        }
        SegmentScanItem::Batch { .. } | SegmentScanItem::Corruption(_) => Ok(()),
    }
}

/// Prints the path of a directory as a heading.
pub(super) fn title(output: Output, dir: &Path) -> Result<(), Failure> {
    if output.json() {
        return Ok(());
    }
    output.line(&output.paint(TextStyle::Strong, &dir.display().to_string()))
}

fn batch(
    output: Output,
    found: SegmentFileInfo,
    header: &BatchHeader,
    position: FilePosition,
) -> Result<(), Failure> {
    let owner = header.owner;
    let (first, next) = (owner.base_offset, header.next_offset());
    if output.json() {
        return output.line(
            &json!({ "batch": {
                "segment": found.base.get(),
                "position": position.get(),
                "bytes": header.total_len(),
                "first": first.get(),
                "next": next.get(),
                "records": header.record_count,
                "epoch": owner.epoch.get(),
                "codec": codec(header),
                "append_time": time(owner.append_time),
                "scarab": owner.scarab_base,
                "session": header.session.map(|session| json!({
                    "id": session.id.get(),
                    "epoch": session.epoch,
                    "first_sequence": session.first_sequence,
                })),
            }})
            .to_string(),
        );
    }
    let session = header.session.map_or(String::new(), |session| {
        format!(
            "  session {:x}/{} from {}",
            session.id.get(),
            session.epoch,
            session.first_sequence
        )
    });
    output.line(&format!(
        "{first}..{next}  at {position}  {} bytes  {}  {}  epoch {}  {}{session}",
        header.total_len(),
        counted(header.record_count.into(), "record"),
        codec(header),
        owner.epoch,
        time(owner.append_time),
    ))
}

const fn codec(header: &BatchHeader) -> &'static str {
    match header.codec {
        Codec::None if matches!(header.body_kind, BodyKind::Kafka) => "kafka",
        Codec::None if matches!(header.body_kind, BodyKind::Encrypted) => "encrypted",
        Codec::None => "plain",
        Codec::Lz4 => "lz4",
        Codec::Zstd => "zstd",
    }
}

/// Prints the report on a partition.
pub(super) fn partition(output: Output, report: &PartitionReport) -> Result<(), Failure> {
    if output.json() {
        return output.document(&partition_json(report));
    }
    title(output, &report.dir)?;
    output.line(&format!("checkpoint   {}", checkpoint_text(report)))?;
    let list = match &report.known {
        MetadataFileState::Missing => "none".to_owned(),
        MetadataFileState::Valid(known) => counted(known.len() as u64, "range"),
        MetadataFileState::Unusable(why) => format!("unusable: {why}"),
    };
    output.line(&format!("damaged list {list}"))?;
    output.line(&format!("manifest     {}", manifest_text(report)))?;
    if let Some(tree) = tree_text(report) {
        output.line(&format!("tree         {tree}"))?;
    }
    if let Some(missing) = report.missing_end() {
        let word = output.paint(TextStyle::Bad, "missing");
        let Range { start, end } = missing;
        output
            .line(&format!("{word} offsets {start} to {end} (exclusive), which the tree covers"))?;
    }
    if !report.quarantined.is_empty() {
        let bytes = report.quarantined.iter().map(|(_, bytes)| bytes).sum();
        let files = counted(report.quarantined.len() as u64, "file");
        output.line(&format!("quarantine   {files}, {}", bytes_human(bytes)))?;
    }
    for base in &report.reappeared {
        let word = output.paint(TextStyle::Bad, "obsolete");
        output.line(&format!(
            "{word} segment {base} was restored after compaction had merged it into another \
             segment: the next start moves it to quarantine"
        ))?;
    }
    segments(output, report)?;
    for segment in &report.segments {
        if let Some(survey) = &segment.scan {
            notes(output, segment, survey)?;
        }
    }
    for damage in report.damages() {
        output.line(&format!("{} {damage}", output.paint(TextStyle::Bad, "damaged")))?;
    }
    Ok(())
}

/// Prints the findings about a segment that its table row does not show.
fn notes(
    output: Output,
    segment: &SegmentReport,
    survey: &SegmentScanReport,
) -> Result<(), Failure> {
    let base = segment.found.base;
    if segment.moving {
        output.line(&format!(
            "segment {base} changed while it was read: a server is writing to it"
        ))?;
    }
    if let RootReport::Mismatch(root, altered) = &segment.root {
        let (word, hash) = (
            output.paint(TextStyle::Bad, "the records do not match the Merkle root"),
            root.node.hash,
        );
        let which = match altered.len() {
            0 => {
                "no batch differs from the Merkle tree, so the stored root is corrupt: a scrub \
                 repairs it"
            }
            _ => "the checksums are valid, so the ranges listed below were tampered with",
        };
        output.line(&format!("segment {base}: {word} {hash}; {which}"))?;
    }
    match survey.row {
        SegmentFileAction::Scan => {}
        SegmentFileAction::RepairHeader => {
            output.line(&format!("segment {base}: its header must be rewritten"))?;
        }
        SegmentFileAction::Quarantine => {
            output.line(&format!(
                "segment {base}: its content cannot be distinguished from stale data left in a \
                 reused file"
            ))?;
        }
    }
    if let Some(cut) = &survey.truncation {
        output.line(&format!(
            "segment {base} ends in incomplete writes at byte {}: the next start truncates the log at offset {}",
            cut.position, cut.offset
        ))?;
    }
    Ok(())
}

fn segments(output: Output, report: &PartitionReport) -> Result<(), Failure> {
    let read = report.segments.iter().any(|segment| segment.scan.is_some());
    let rows: Vec<Vec<String>> = report
        .segments
        .iter()
        .map(|segment| if read { row_read(segment) } else { row(segment) })
        .collect();
    if read {
        let header = [
            "SEGMENT",
            "NEXT",
            "BATCHES",
            "RECORDS",
            "BYTES",
            "FILE",
            "FIRST APPEND (UTC)",
            "LAST",
            "HEADER",
            "INDEX",
            "KEYS",
            "ROOT",
        ];
        return output.table(&header, &rows);
    }
    output.table(
        &["SEGMENT", "NEXT", "FILE", "CREATED (UTC)", "EPOCH", "HEADER", "INDEX", "KEYS", "ROOT"],
        &rows,
    )
}

fn row(segment: &SegmentReport) -> Vec<String> {
    let header = segment.header.as_ref();
    vec![
        segment.found.base.to_string(),
        segment.end.map_or("?".to_owned(), |end| end.to_string()),
        bytes_human(segment.found.len),
        header.map_or("?".to_owned(), |header| time(header.created)),
        header.map_or("?".to_owned(), |header| header.epoch.to_string()),
        if header.is_some() { "ok" } else { "damaged" }.to_owned(),
        index_state_text(&segment.index),
        index_state_text(&segment.keys),
        root_text(&segment.root),
    ]
}

fn row_read(segment: &SegmentReport) -> Vec<String> {
    let Some(survey) = &segment.scan else { return Vec::new() };
    let (first, last) = survey
        .appended
        .map_or(("-".to_owned(), "-".to_owned()), |(first, last)| (time(first), time(last)));
    vec![
        segment.found.base.to_string(),
        survey.end.to_string(),
        survey.batches.to_string(),
        survey.records.to_string(),
        bytes_human(survey.batch_bytes),
        bytes_human(segment.found.len),
        first,
        last,
        header_word(survey.state).to_owned(),
        index_state_text(&segment.index),
        index_state_text(&segment.keys),
        root_text(&segment.root),
    ]
}

/// Formats a segment root's state and the first digits of its hash.
fn root_text(root: &RootReport) -> String {
    let start = |root: &SegmentRoot| root.node.hash.to_string()[..16].to_owned();
    match root {
        RootReport::Missing => "-".to_owned(),
        RootReport::NotCompared(root) => start(root),
        RootReport::Matches(root) => format!("ok, {}", start(root)),
        RootReport::Mismatch(root, _) => format!("not {}", start(root)),
        RootReport::Unusable(why) => format!("unusable: {why}"),
    }
}

fn root_json(root: &RootReport) -> Value {
    let state = match root {
        RootReport::Missing => return Value::Null,
        RootReport::Unusable(why) => return json!({ "problem": why }),
        RootReport::NotCompared(_) => "not compared",
        RootReport::Matches(_) => "ok",
        RootReport::Mismatch(..) => "differs",
    };
    root.valid_root().map_or(Value::Null, |found| {
        json!({
            "hash": found.node.hash.to_string(),
            "first_batch": found.batches.start,
            "batches": found.batches.end - found.batches.start,
            "state": state,
        })
    })
}

fn index_state_text(aside: &IndexState) -> String {
    match aside {
        IndexState::Missing => "-".to_owned(),
        IndexState::Valid(entries) => format!("ok, {}", count_human(*entries)),
        IndexState::Incomplete(end) => format!("up to {end}"),
        IndexState::Unusable(why) => format!("unusable: {why}"),
    }
}

fn checkpoint_text(report: &PartitionReport) -> String {
    match &report.checkpoint {
        MetadataFileState::Missing => "none: the next start scans all segments".to_owned(),
        MetadataFileState::Unusable(why) => {
            format!("unusable: {why}; the next start scans all segments")
        }
        MetadataFileState::Valid(found) => format!(
            "{}, incarnation {}, {} closed segments, {} sessions, synced up to offset {} (byte {} of segment {})",
            if found.clean { "closed cleanly" } else { "open, or not closed cleanly" },
            found.incarnation,
            found.closed.len(),
            count_human(found.sessions as u64),
            found.offset,
            found.position,
            found.segment,
        ),
    }
}

fn manifest_text(report: &PartitionReport) -> String {
    let found = match &report.manifest {
        MetadataFileState::Missing => {
            return "none: no records were ever removed from the start of the log".to_owned();
        }
        MetadataFileState::Unusable(why) => {
            return format!("unusable: {why}; the partition cannot be opened");
        }
        MetadataFileState::Valid(found) => found,
    };
    let remote = match found.remote.len() {
        0 => String::new(),
        count => {
            let local = found.remote.iter().filter(|remote| remote.is_local).count();
            let segments = counted(count as u64, "segment");
            format!(", {segments} in the object store, {local} of them also local")
        }
    };
    let swap = found.swap.map_or(String::new(), |swap| {
        format!(", the segments with offsets {}..{} are being replaced", swap.first, swap.end)
    });
    format!("readable from offset {}{remote}{swap}", found.low)
}

/// Describes the published Merkle tree. Returns `None` for a log without proofs.
fn tree_text(report: &PartitionReport) -> Option<String> {
    let PublishedCheckpoint { checkpoint, signed } = match &report.tree {
        MetadataFileState::Missing => return None,
        MetadataFileState::Unusable(why) => {
            return Some(format!("unusable: {why}; the tree has stalled"));
        }
        MetadataFileState::Valid(found) => found,
    };
    let by = signed.map_or("unsigned".to_owned(), |signed| {
        format!("signed by {}", signed.key().fingerprint())
    });
    Some(format!(
        "{} batches up to offset {}, {by} at {}, root {}",
        checkpoint.tree_size,
        checkpoint.end_offset,
        time(checkpoint.time),
        checkpoint.tree().node.hash
    ))
}

fn tree_json(report: &PartitionReport) -> Value {
    match &report.tree {
        MetadataFileState::Missing => Value::Null,
        MetadataFileState::Unusable(why) => json!({ "problem": why }),
        MetadataFileState::Valid(PublishedCheckpoint { checkpoint, signed }) => json!({
            "cluster": checkpoint.cluster,
            "batches": checkpoint.tree_size,
            "end_offset": checkpoint.end_offset.get(),
            "root": checkpoint.tree().node.hash.to_string(),
            "time": time(checkpoint.time),
            "public_key": signed.map(|signed| signed.key().to_string()),
            "missing": report.missing_end().map(|range| [range.start.get(), range.end.get()]),
        }),
    }
}

/// Prints the report on a data directory.
pub(super) fn data(
    output: Output,
    report: &DataReport,
    depth: InspectDepth,
) -> Result<(), Failure> {
    if output.json() {
        return output.document(&data_json(report));
    }
    let identity = report.identity.map_or("identity unknown".to_owned(), |found| {
        format!(
            "node {}, cluster {}, created {}",
            found.node_id,
            found.cluster_id,
            time(Timestamp::new(found.created_us))
        )
    });
    output.line(&format!(
        "{}  {identity}",
        output.paint(TextStyle::Strong, &report.dir.display().to_string())
    ))?;
    let unnamed =
        if super::is_member(&report.dir) { "(a cluster's log)" } else { "(not in the catalog)" };
    let mut rows = Vec::new();
    for (log, partitions) in &report.logs {
        let name = log.entry.as_ref().map_or(unnamed, |entry| &entry.name);
        if partitions.is_empty() {
            let mut row = vec![name.to_owned(), log.id.to_string()];
            row.extend(["-", "-", "-", "-", "-", "in memory"].map(str::to_owned));
            rows.push(row);
        }
        for (partition, found) in log.partitions.iter().zip(partitions) {
            rows.push(partition_row(name, &log.id.to_string(), &partition.to_string(), found));
        }
    }
    rows.push(partition_row("(catalog)", "0", "0", &report.catalog));
    output
        .table(&["LOG", "ID", "PARTITION", "FIRST", "NEXT", "SEGMENTS", "SIZE", "STATE"], &rows)?;
    for (log, partitions) in &report.logs {
        let name = log.entry.as_ref().map_or(unnamed, |entry| &entry.name);
        for (partition, found) in log.partitions.iter().zip(partitions) {
            for damage in found.damages() {
                let word = output.paint(TextStyle::Bad, "damaged");
                output.line(&format!("{word} {name} partition {partition}: {damage}"))?;
            }
        }
    }
    if depth == InspectDepth::Summary {
        output.note("records were not read: use --verify to check them");
    }
    Ok(())
}

fn partition_row(name: &str, id: &str, partition: &str, found: &PartitionReport) -> Vec<String> {
    let offset = |offset: Option<pyralog_log::ids::Offset>| {
        offset.map_or("-".to_owned(), |at| at.to_string())
    };
    vec![
        name.to_owned(),
        id.to_owned(),
        partition.to_owned(),
        offset(found.low()),
        if found.has_exact_end() { offset(found.end()) } else { "?".to_owned() },
        found.segments.len().to_string(),
        bytes_human(found.bytes()),
        state(found),
    ]
}

/// Returns a short summary of a partition's state.
fn state(found: &PartitionReport) -> String {
    let mut words = Vec::new();
    match found.damages().len() {
        0 => {}
        count => words.push(counted(count as u64, "damaged range")),
    }
    if found.changed_during_read() {
        words.push("changed while it was read".to_owned());
    }
    if found.segments.is_empty() {
        words.push("empty".to_owned());
    }
    if let MetadataFileState::Unusable(why) = &found.manifest {
        words.push(format!("manifest unusable: {why}"));
    }
    if let MetadataFileState::Unusable(why) = &found.tree {
        words.push(format!("tree unusable: {why}"));
    }
    if found.missing_end().is_some() {
        words.push("records covered by the Merkle tree are missing".to_owned());
    }
    for base in &found.reappeared {
        words.push(format!("segment {base} was restored after it had been merged into another"));
    }
    match &found.checkpoint {
        MetadataFileState::Valid(checkpoint) if checkpoint.clean => {
            words.push("closed cleanly".to_owned());
        }
        MetadataFileState::Valid(_) => words.push("open, or not closed cleanly".to_owned()),
        MetadataFileState::Missing => {}
        MetadataFileState::Unusable(why) => words.push(format!("checkpoint unusable: {why}")),
    }
    words.join(", ")
}

fn time(time: Timestamp) -> String {
    rfc3339(time.get())
}

fn data_json(report: &DataReport) -> Value {
    let logs = report.logs.iter().map(|(log, partitions)| {
        json!({
            "id": log.id.get(),
            "name": log.entry.as_ref().map(|entry| &entry.name),
            "partitions": log.partitions.iter().zip(partitions).map(|(partition, found)| {
                json!({ "partition": partition.get(), "found": partition_json(found) })
            }).collect::<Value>(),
        })
    });
    json!({
        "dir": report.dir.display().to_string(),
        "node": report.identity.map(|found| found.node_id),
        "cluster": report.identity.map(|found| found.cluster_id),
        "catalog_problem": report.catalog_problem,
        "catalog": partition_json(&report.catalog),
        "logs": logs.collect::<Value>(),
    })
}

fn partition_json(report: &PartitionReport) -> Value {
    let checkpoint = match &report.checkpoint {
        MetadataFileState::Missing => Value::Null,
        MetadataFileState::Unusable(why) => json!({ "problem": why }),
        MetadataFileState::Valid(found) => json!({
            "log": found.log.get(),
            "partition": found.partition.get(),
            "clean": found.clean,
            "incarnation": found.incarnation.get(),
            "segment": found.segment.get(),
            "position": found.position.get(),
            "offset": found.offset.get(),
            "closed": found.closed.len(),
            "sessions": found.sessions,
        }),
    };
    json!({
        "dir": report.dir.display().to_string(),
        "checkpoint": checkpoint,
        "manifest": match &report.manifest {
            MetadataFileState::Missing => Value::Null,
            MetadataFileState::Unusable(why) => json!({ "problem": why }),
            MetadataFileState::Valid(found) => json!({
                "low": found.low.get(),
                "remote": found.remote.len(),
                "swap": found.swap.is_some(),
            }),
        },
        "tree": tree_json(report),
        "put_back": report.reappeared.iter().map(|base| base.get()).collect::<Value>(),
        "segments": report.segments.iter().map(segment_json).collect::<Value>(),
        "damaged": report.damages().iter().map(corruption_json).collect::<Value>(),
        "quarantined": report.quarantined.iter().map(|(name, _)| name.as_str()).collect::<Value>(),
        "moving": report.changed_during_read(),
    })
}

fn segment_json(segment: &SegmentReport) -> Value {
    let header = segment.header.as_ref();
    let read = segment.scan.as_ref().map(|survey| {
        json!({
            "batches": survey.batches,
            "records": survey.records,
            "bytes": survey.batch_bytes,
            "end_position": survey.end_position.get(),
            "first_append": survey.appended.map(|(first, _)| time(first)),
            "last_append": survey.appended.map(|(_, last)| time(last)),
            "largest_create_time": survey.created_max.map(time),
            "cut": survey.truncation.as_ref().map(|cut| json!({ "offset": cut.offset.get(), "position": cut.position.get() })),
        })
    });
    json!({
        "base": segment.found.base.get(),
        "next": segment.end.map(pyralog_log::ids::Offset::get),
        "file_bytes": segment.found.len,
        "created": header.map(|header| time(header.created)),
        "epoch": header.map(|header| header.epoch.get()),
        "header": header.is_some(),
        "index": index_state_text(&segment.index),
        "keys": index_state_text(&segment.keys),
        "root": root_json(&segment.root),
        "read": read,
        "moving": segment.moving,
    })
}

fn corruption_json(damage: &CorruptRange) -> Value {
    json!({
        "segment": damage.segment.get(),
        "first": damage.offsets.start.get(),
        "next": damage.offsets.end.get(),
        "from_byte": damage.positions.start.get(),
        "to_byte": damage.positions.end.get(),
    })
}
