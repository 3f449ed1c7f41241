//! Tests of the RDB file reader. `snapshots.txt` has files that real servers saved with `rdbchecksum no`.

use std::io::Cursor;

use pyralog_kv::{RdbError, RdbFile, RdbItem};

fn snapshots() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    include_str!("snapshots.txt").lines().filter_map(|line| {
        let (server, hex) = line.split_once(": ")?;
        let bytes =
            (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).ok());
        Some((server, bytes.collect::<Option<_>>()?))
    })
}

/// Returns the sorted commands that set expiry times, each after its database.
fn expiries(file: &[u8]) -> Result<Vec<String>, RdbError> {
    let (mut file, mut found) = (RdbFile::open(Cursor::new(file))?, Vec::new());
    while let Some(item) = file.next_item()? {
        let RdbItem::Key(key) = item else { continue };
        let commands = key.value.and_then(|it| it.into_commands(&key.name, key.expiry));
        for mut words in commands.unwrap_or_default() {
            match &*words[0] {
                b"restore" => words.truncate(3),
                b"pexpireat" | b"hpexpireat" => {}
                _ => continue,
            }
            found.push(format!("{} {}", key.database, words.join(&b' ').escape_ascii()));
        }
    }
    found.sort();
    Ok(found)
}

#[test]
fn keys_and_hash_fields_keep_their_expiry_times() {
    let with_fields = [
        "2 hpexpireat h 3000000000000 fields 1 f",
        "2 hpexpireat large 3000000000000 fields 1 f",
        "2 hpexpireat large 3000000000007 fields 1 g",
        "2 pexpireat h 4000000000000",
    ];
    assert_eq!(snapshots().count(), 3);
    for (server, file) in snapshots() {
        // `RESTORE` reads the field expiry times of Redis, but not those of Valkey.
        let expected: &[_] = match server {
            "Redis 6.2" => &["2 restore h 4000000000000"],
            "Redis 8.8" => &["2 restore h 4000000000000", "2 restore large 0"],
            _ => &with_fields,
        };
        assert_eq!(expiries(&file).unwrap(), expected, "{server}");
    }
}

#[test]
fn a_truncated_file_is_rejected_and_no_corruption_causes_a_panic() {
    for (server, file) in snapshots() {
        for at in 0..file.len() {
            // Without a checksum, the reader cannot notice that only the checksum's own bytes are missing.
            assert!(at >= file.len() - 8 || expiries(&file[..at]).is_err(), "{server} {at}");
            for byte in [0, 7, 0x3F, 0x80, 0x81, 0xC3, 0xF7, 0xFF] {
                let mut corrupt = file.clone();
                corrupt[at] = byte;
                drop(expiries(&corrupt));
            }
        }
    }
}
