//! Tests of the format without files. `query/iceberg/judge` checks it with other implementations.

use std::collections::BTreeSet;
use std::ops::Range;

use pyralog_iceberg::layout::{RetainedFiles, file_name};
use pyralog_iceberg::limits::{
    LOG_FILE_BYTES, MANIFEST_ENTRIES_MAX, METADATA_BYTES_MAX, TABLE_FILE_BYTES,
};
use pyralog_iceberg::{
    DataFile, Evolution, Extent, Field, Manifest, ManifestFile, Metrics, Operation, Position,
    Snapshot, TableMetadata, Type, plan_merges, plan_rewrites,
};
use serde_json::json;

fn table() -> TableMetadata {
    TableMetadata::new("file:///t".into(), ["a", "1-1"], 7)
}

fn file(offsets: Range<u64>, row_bytes: u64) -> DataFile {
    let (rows, bound) = (offsets.end - offsets.start, offsets.start.to_le_bytes().to_vec());
    let metrics =
        Metrics { values: [(1, rows)].into(), lower: [(1, bound)].into(), ..Metrics::default() };
    DataFile {
        path: format!("{offsets:?}"),
        rows,
        bytes: rows * row_bytes,
        metrics,
        extent: Extent::Offsets(0, offsets),
        period: None,
    }
}

fn add_snapshot(table: &mut TableMetadata, now_ms: u64, position: &Position) -> Snapshot {
    table.advance(now_ms);
    let snapshot = table.new_snapshot(2 * table.version(), Operation::Append, position);
    table.snapshots.push(snapshot.clone());
    snapshot
}

fn columns(table: &TableMetadata) -> String {
    let fields = table.schema().fields.iter();
    fields
        .map(|it| format!("{} {} {}", it.id, it.name, json!(it.data_type)))
        .collect::<Vec<_>>()
        .join(", ")
        .replace('"', "")
}

#[test]
fn a_column_is_widened_or_replaced() {
    let mut table = table();
    let mut evolve = |types: [Type; 2], mode| {
        let [a, b] = types;
        table.evolve(&[Field::new("a", a), Field::new("b", b)], mode);
        columns(&table)
    };
    let keep = Evolution::KeepColumns;
    assert_eq!(evolve([Type::Int, Type::Decimal(5, 2)], keep), "1 a int, 2 b decimal(5, 2)");
    assert_eq!(evolve([Type::Long, Type::Decimal(9, 2)], keep), "1 a long, 2 b decimal(9, 2)");
    assert_eq!(evolve([Type::Int, Type::Decimal(9, 3)], keep), "1 a long, 3 b decimal(9, 3)");
    assert_eq!(
        evolve([Type::Double, Type::Decimal(9, 3)], Evolution::DropColumns),
        "4 a double, 3 b decimal(9, 3)"
    );
}

#[test]
fn column_names_are_unique_in_any_case_and_not_reserved() {
    let (mut table, names) = (table(), ["_partition", "_file", "a", "A", "a.b", "a_b", ""]);
    let source = names.map(|name| Field::new(name, Type::Int));
    for _ in 0..2 {
        table.evolve(&source, Evolution::KeepColumns);
    }
    let (fields, expected) =
        (&table.schema().fields, ["_log_partition", "_file_", "a", "A_", "a_b", "a_b_", "_"]);
    assert_eq!(fields.iter().map(|it| &it.name).collect::<Vec<_>>(), expected);
    assert_eq!(
        (fields.iter().map(Field::source).collect(), table.schema().id),
        (names.to_vec(), 1)
    );
}

#[test]
fn metadata_survives_its_encoding() {
    let mut table = table();
    let nested =
        Type::List(0, Box::new(Type::Struct(vec![Field::new("x.y", Type::Decimal(38, 3))])));
    table.evolve(&[Field::new("a", nested)], Evolution::KeepColumns);
    let position = Position { offsets: vec![3, 0], revisions: vec![u64::MAX, 0] };
    add_snapshot(&mut table, 5, &position);
    let bytes = table.encode();
    let decoded = TableMetadata::decode(&bytes, 1).unwrap();
    assert_eq!((decoded.position(), decoded), (Some(position), table));
    assert!(TableMetadata::decode(&bytes, 2).is_err());
}

#[test]
fn a_snapshot_expires_only_after_its_successor_is_old() {
    let mut table = table();
    for now_ms in [10, 100, 50] {
        add_snapshot(&mut table, now_ms, &Position::default());
    }
    let mut times_after = |cutoff_ms| {
        table.expire(cutoff_ms);
        table.snapshots.iter().map(|it| it.timestamp_ms).collect::<Vec<_>>()
    };
    assert_eq!([99, 100, 1000].map(&mut times_after), [&[10, 100, 101][..], &[100, 101], &[101]]);
}

#[test]
fn snapshots_expire_early_in_oversized_metadata() {
    let (mut table, position) =
        (table(), Position { offsets: vec![u64::MAX; 50_000], revisions: Vec::new() });
    for now_ms in 0..10 {
        add_snapshot(&mut table, now_ms, &position);
    }
    assert!(table.encode().len() <= METADATA_BYTES_MAX);
    assert_eq!(
        table.snapshots.iter().map(|it| it.sequence_number).collect::<Vec<_>>(),
        (4..=10).collect::<Vec<_>>()
    );
}

#[test]
fn commits_keep_full_manifests_and_every_file() {
    let (mut table, mut manifests, mut expected) =
        (table(), Vec::<Manifest>::new(), BTreeSet::new());
    for round in 0..12 {
        let mut snapshot = add_snapshot(&mut table, 0, &Position::default());
        let added: Vec<_> = (50 * round..50 * round + 50).map(|n| file(n..n + 1, 1)).collect();
        let removed: BTreeSet<_> =
            expected.iter().take(usize::from(round % 4 == 3)).cloned().collect();
        expected = &expected - &removed;
        expected.extend(added.iter().map(|it| it.path.clone()));
        let (kept, changed) = snapshot.change_files(&manifests, &removed, added);
        assert!(changed.concat().len() < 2 * MANIFEST_ENTRIES_MAX + 50);
        let written = changed.into_iter().map(|entries| {
            let (manifest, bytes) = Manifest::encode(String::new(), entries, &snapshot, &table);
            assert_eq!(Manifest::decode(manifest.file.clone(), &bytes).unwrap(), manifest);
            manifest
        });
        manifests = kept.into_iter().cloned().chain(written).collect();
        let mut paths: Vec<_> =
            manifests.iter().flat_map(Manifest::live).map(|it| &it.file.path).collect();
        paths.sort();
        assert_eq!(
            (paths, snapshot.totals()),
            (Vec::from_iter(&expected), [expected.len() as u64; 3])
        );
    }
}

#[test]
fn truncated_avro_files_are_rejected_and_corrupt_ones_cause_no_panic() {
    let mut table = table();
    let mut snapshot = add_snapshot(&mut table, 0, &Position::default());
    let entries = snapshot.change_files(&[], &BTreeSet::new(), vec![file(0..9, 1)]).1.concat();
    let (manifest, bytes) = Manifest::encode("m".into(), entries, &snapshot, &table);
    let list = ManifestFile::encode_list(&[&manifest.file], &snapshot);
    let decode_list = |bytes: &[u8]| {
        ManifestFile::decode_list(bytes, &snapshot).is_ok_and(|it| it == [manifest.file.clone()])
    };
    let decode_manifest = |bytes: &[u8]| Manifest::decode(manifest.file.clone(), bytes).is_ok();
    for (bytes, decodes) in
        [(list, &decode_list as &dyn Fn(&[u8]) -> bool), (bytes, &decode_manifest)]
    {
        assert!(decodes(&bytes));
        for at in 0..bytes.len() {
            assert!(!decodes(&bytes[..at]), "{at}");
            decodes(&[&bytes[..at], &[0xFF], &bytes[at + 1..]].concat());
        }
    }
}

#[test]
fn merges_keep_few_files_and_rewrite_each_row_a_few_times() {
    const ROW_BYTES: u64 = LOG_FILE_BYTES / 4000;
    let (mut files, mut rewritten, mut most) = (Vec::<DataFile>::new(), 0, 0);
    for offset in 0..10_000 {
        files.push(file(offset..offset + 1, ROW_BYTES));
        let before = files.clone();
        for group in plan_merges(before.iter()) {
            let Extent::Offsets(_, first) = &group[0].extent else { unreachable!() };
            let rows: u64 = group.iter().map(|it| it.rows).sum();
            files.retain(|it| !group.contains(&it));
            files.push(file(first.start..first.start + rows, ROW_BYTES));
            rewritten += rows;
        }
        most = most.max(files.iter().filter(|it| it.bytes < LOG_FILE_BYTES / 2).count());
    }
    assert!(most <= 20 && rewritten <= 60_000, "{most} small files, {rewritten} rewritten rows");
}

#[test]
fn a_rewrite_includes_small_neighbors() {
    let files =
        [1, TABLE_FILE_BYTES, TABLE_FILE_BYTES, TABLE_FILE_BYTES, 1].map(|it| file(0..1, it));
    let plan =
        |changed: &[usize]| plan_rewrites(&files.each_ref(), &changed.iter().copied().collect());
    assert_eq!(plan(&[1, 3]), [0..2, 3..5]);
    assert_eq!(plan(&[1, 2, 4]), [0..3, 4..5]);
}

#[test]
fn only_files_that_no_commit_can_add_are_garbage() {
    let name = |version, attempt| file_name(version, attempt, "data.parquet");
    let retained = RetainedFiles { current: 50, oldest: 40, names: [name(3, 0)].into() };
    let garbage = [name(3, 1), name(40, 0), "v18.metadata.json".into()];
    let needed =
        [name(3, 0), name(41, 0), name(51, 0), "v19.metadata.json".into(), "3-0.parquet".into()];
    assert_eq!(garbage.map(|it| retained.is_garbage(&it)), [true; 3]);
    assert_eq!(needed.map(|it| retained.is_garbage(&it)), [false; 5]);
}
