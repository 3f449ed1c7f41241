//! Tests that corruption is always reported and never skipped, and pins the bytes of the file formats.

use futures_util::future::LocalBoxFuture;
use pyralog_runtime::file;

use super::*;
use crate::raft::encoding::encode;
use crate::raft::encoding::tests::hex_of;

/// Stores Raft group 3 with a vote, an entry, and a snapshot of the earlier entries.
async fn fill() {
    let store = open().await;
    let (group, last) = (GroupId::new(3), log_id(1, 6));
    let mut log = store.group(group);
    log.save_vote(&vote(5)).await.unwrap();
    store.save_snapshot(group, snapshot(last)).await.unwrap();
    log.purge(last).await.unwrap();
    append(&mut log, vec![entry(1, 7, 100)]).await.unwrap();
    store.close().await;
}

async fn change(path: &str, change: impl Fn(&mut Vec<u8>)) {
    let path = Path::new(ROOT).join(path);
    let mut bytes = file::read_small(&path, RAFT_SEGMENT_BYTES.try_into().unwrap()).await.unwrap();
    change(&mut bytes);
    file::write_small_atomic(&path, bytes).await.unwrap();
}

const SEGMENT: &str = "log/00000000000000000000.seg";

#[test]
fn the_formats_keep_their_bytes() {
    let group = GroupId::new(3);
    let term_node = "0200000000000000 0100000000000000";
    let id = format!("{term_node} 0700000000000000");
    let check = |change, expected: &str| {
        assert_eq!(
            hex_of(&encode(&(group, change))),
            format!("0103000000{}", expected.replace(' ', ""))
        );
    };
    check(Change::Vote(vote(2)), &format!("00 {term_node} 00"));
    check(Change::Committed(Some(log_id(2, 7))), &format!("01 01 {id}"));
    check(Change::Append(entry(2, 7, 1)), &format!("02 {id} 01 01000000 07"));
    check(Change::Truncate(None), "03 00");
    check(Change::Purge(log_id(2, 7)), &format!("04 {id}"));
    check(Change::Remove, "05");
    let host = Host::new(1);
    assert!(host.run_process(|| async {
        fill().await;
        let file = file::read_small(Path::new(ROOT).join("snapshots/3"), 1000).await.unwrap();
        let members = "00 00000000 00000000";
        let last = "01 0100000000000000 0100000000000000 0600000000000000";
        let content = format!("{} 01 {last} {members} 02000000 abcd", hex_of(b"PYRSNP01"));
        assert_eq!(hex_of(&file[..file.len() - 4]), content.replace(' ', ""));
    }));
}

#[test]
fn a_store_that_may_have_forgotten_something_does_not_open() {
    // The vote is the first record. It is in the second page, after the 4 KiB header.
    let spoil_vote = async || change(SEGMENT, |file| file[4096 + 64 + 260] ^= 1).await;
    let spoil_snapshot = async || change("snapshots/3", |file| file[20] ^= 1).await;
    let cut_snapshot = async || change("snapshots/3", |file| file.truncate(3)).await;
    let remove_snapshot =
        async || file::remove_file(Path::new(ROOT).join("snapshots/3")).await.unwrap();
    let remove_log = async || {
        file::remove_dir_all(Path::new(ROOT).join("log")).await.unwrap();
        file::remove_file(Path::new(ROOT).join("log.end")).await.unwrap();
    };
    // Without its checkpoint, the partition cannot tell that its only segment had records.
    let shorten_log = async || {
        change(SEGMENT, |file| file.truncate(4096)).await;
        file::remove_file(Path::new(ROOT).join("log/checkpoint")).await.unwrap();
    };
    let cases: [(&str, &dyn Fn() -> LocalBoxFuture<'static, ()>); 6] = [
        ("the log ends at record 0", &|| Box::pin(shorten_log())),
        ("log is damaged", &|| Box::pin(spoil_vote())),
        ("snapshots/3 is damaged: its checksum", &|| Box::pin(spoil_snapshot())),
        ("snapshots/3 is damaged: its checksum", &|| Box::pin(cut_snapshot())),
        ("the snapshot of Raft group 3 is missing", &|| Box::pin(remove_snapshot())),
        ("the log is missing", &|| Box::pin(remove_log())),
    ];
    for (seed, (expected, spoil)) in (0..).zip(cases) {
        let host = Host::new(seed);
        assert!(host.run_process(fill));
        assert!(host.run_process(|| {
            let spoil = spoil();
            async move {
                spoil.await;
                let error = try_open(Sizes::default()).await.unwrap_err().to_string();
                assert!(error.contains(expected), "{error}");
                assert!(error.contains("let it join again"), "{error}");
            }
        }));
    }
}
