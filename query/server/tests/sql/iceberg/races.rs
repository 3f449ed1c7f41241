//! Events between the start of an update and its commit.

use std::time::Duration;

use pyralog_engine::iceberg::{IcebergDefinition, IcebergTable, LogExport, is_commit_conflict};
use pyralog_query::{Bridge, Failure};

use super::Lake;

/// Loads the table and opens the log `a`, calls `pause`, and then updates the table and cleans it up.
fn update_after(lake: &Lake, pause: impl FnOnce()) -> Result<(), Failure> {
    let definition = IcebergDefinition {
        database: None,
        source: "a".into(),
        location: lake.path("").display().to_string(),
        commit_interval: Duration::ZERO,
        snapshot_retention: Duration::ZERO,
        is_archive: false,
        error: None,
    };
    let (bridge, mut opened) = (Bridge::start(1).unwrap(), None);
    let session = &mut lake.shop.served.session().0;
    let open = async {
        let mut table = IcebergTable::open(session, &definition).await?;
        table.load().await?;
        opened = Some((table, LogExport::open(session, "a").await?.unwrap()));
        Ok(())
    };
    bridge.run(None, Box::pin(open))?;
    pause();
    let (mut table, log) = opened.unwrap();
    bridge.run(None, log.update(session, &mut table))?;
    bridge.run(None, Box::pin(table.clean()))
}

fn lake_with_backlog() -> Lake {
    let lake = Lake::new();
    lake.append(1, 0..2);
    lake.create("a", "WITH (archive = false)");
    lake.append(1, 2..6);
    lake
}

#[test]
fn the_loser_of_a_commit_deletes_its_files() {
    let lake = lake_with_backlog();
    let failure = update_after(&lake, || update_after(&lake, || ()).unwrap()).unwrap_err();
    assert!(is_commit_conflict(&failure), "{failure}");
    assert_eq!(lake.numbers(), [0, 1, 2, 3, 4, 5]);
    lake.assert_no_garbage();
}

#[test]
fn a_writer_that_pauses_until_its_version_is_deleted_has_no_effect() {
    let lake = lake_with_backlog();
    let overtake = || {
        for n in 6..46 {
            lake.append(1, n..n + 1);
            update_after(&lake, || ()).unwrap();
        }
        assert!(!lake.path("metadata/v3.metadata.json").exists());
    };
    assert!(is_commit_conflict(&update_after(&lake, overtake).unwrap_err()));
    update_after(&lake, || ()).unwrap();
    assert_eq!(lake.numbers(), (0..46).collect::<Vec<_>>());
    lake.assert_no_garbage();
}

#[test]
fn retention_may_overtake_an_update() {
    let lake = lake_with_backlog();
    update_after(&lake, || lake.shop.served.truncate("a", 0, 4)).unwrap();
    assert_eq!(lake.numbers(), [0, 1, 4, 5]);
    lake.refresh();
    assert_eq!(lake.numbers(), [4, 5]);
}

#[test]
fn the_records_of_a_log_that_is_replaced_during_an_update_are_not_committed() {
    let lake = lake_with_backlog();
    let replace = || {
        lake.shop.served.delete("a");
        lake.append(1, 10..20);
    };
    update_after(&lake, replace).unwrap_err();
    assert_eq!(lake.numbers(), [0, 1]);
}
