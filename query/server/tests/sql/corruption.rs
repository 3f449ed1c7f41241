//! Corrupt files in the cache directory never change a result, and are rebuilt.

use std::fs;
use std::path::Path;

use serde_json::json;

use crate::copies::derived_files;
use crate::databases::Shop;
use crate::rpc::Rpc;

/// Flips a bit every few thousand bytes of the first half of the chosen files, and returns their number.
fn corrupt(cache: &Path, is_chosen: impl Fn(&Path) -> bool) -> usize {
    let files: Vec<_> = derived_files(cache).into_iter().filter(|it| is_chosen(it)).collect();
    for path in &files {
        // A compaction can have removed it.
        let Ok(mut bytes) = fs::read(path) else { continue };
        let half = bytes.len() / 2;
        bytes[..half].iter_mut().skip(100).step_by(3000).for_each(|it| *it ^= 4);
        fs::write(path, bytes).unwrap();
    }
    files.len()
}

#[test]
fn a_corrupt_columnar_file_is_noticed_and_written_again() {
    let shop =
        Shop::new("CREATE TABLE t (n BIGINT); INSERT INTO t SELECT value * 7919 FROM range(70000)");
    let records: Vec<_> = (0..4200).map(|it| format!("{{\"n\":{}}}", it * it)).collect();
    shop.served.fill("l", 1, records.iter().map(String::as_str));
    let is_parquet = |path: &Path| path.extension().is_some_and(|it| it == "parquet");
    for name in ["t", "l"] {
        let sql = format!("SELECT sum(n) FROM {name}");
        let expected = shop.run(&sql);
        for _ in 0..2 {
            shop.run(&format!("ANALYZE {name}")).unwrap();
            assert_eq!(shop.run(&sql), expected);
            assert!(corrupt(shop.cache.path(), is_parquet) > 0);
            let found = shop.run(&sql);
            assert!(found == expected || found.unwrap_err().contains("was corrupt"), "{name}");
            assert_eq!(shop.run(&sql), expected);
        }
    }
}

#[test]
fn a_server_replaces_a_local_copy_that_has_failed() {
    assert!((0..8).any(|_| fails_once_after_corruption()));
}

/// Returns `false` if a compaction has replaced the files before a query could read their damage.
fn fails_once_after_corruption() -> bool {
    let shop = Shop::new(
        "CREATE TABLE t (id INT PRIMARY KEY, s TEXT); INSERT INTO t SELECT value, repeat(md5(value::TEXT), 30) FROM range(9000)",
    );
    let program = shop.serve();
    let mut rpc = Rpc::on_shop(&program);
    assert_eq!(rpc.sql("INSERT INTO t VALUES (-1, '')"), json!([[1]]));
    assert!(corrupt(shop.cache.path(), |it| it.parent().unwrap().ends_with("tables")) > 0);
    let found = rpc.sql("SELECT count(s) FROM t");
    if found == json!([[9001]]) {
        return false;
    }
    assert_eq!(found, json!("58030"));
    assert_eq!(rpc.sql("INSERT INTO t VALUES (-2, '')"), json!([[1]]));
    assert_eq!(rpc.sql("SELECT count(s) FROM t"), json!([[9002]]));
    true
}
