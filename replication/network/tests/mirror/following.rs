//! Tests that a mirror gets the records, settings and groups of its source, or reports why it cannot.

use std::fs;

use pyralog_client::{Record, TransactionConfig};

use crate::{FAST_CHECKPOINTS, MASTER_KEYS, Sites, connect};

#[test]
fn records_settings_partitions_and_groups_are_copied() {
    let sites = Sites::start(&[]);
    sites.run("east log create orders -p 2 --retention 7d; seq 100 | sed 's/.*/k& &/' | east produce orders --key-separator ' ' -H a=b
        east consume orders -g billing -n 30; east log create other");
    let mut follower = sites.follow("'orders*' --metrics 127.0.0.1:0");
    let metrics: serde_json::Value = serde_json::from_str(&follower.line()).unwrap();
    assert_eq!(sites.await_equal("orders"), 100);
    sites.fails("echo x | west produce orders", 1, "read-only");

    sites.run(
        "east log alter orders -p 3 --retention 3d; seq 5 | east produce orders -p 2
        east log create orders2; echo new | east produce orders2",
    );
    assert_eq!((sites.await_equal("orders"), sites.await_equal("orders2")), (105, 1));
    sites.until("west log describe orders | grep -w 3d");
    sites.await_status("west", r#""lag":0,"log":"orders","#);
    sites.fails("west log describe other", 1, "other");
    let scrape = format!("curl -sf http://{}/metrics", metrics["metrics"].as_str().unwrap());
    sites.until(&format!(
        r#"{scrape} | grep -Fx 'pyralog_network_mirror_records_total{{log="orders"}} 105'"#
    ));

    sites.until("west group list | grep billing");
    assert_eq!(
        sites.run("west consume orders -g billing | sort"),
        sites.run("east consume orders -g billing | sort")
    );
    sites.run("east group reset billing orders --to earliest");
    sites.until("west group list | grep billing | grep -w 105");
    sites.run("east consume orders -g shipping");
    sites.until("west group list | grep shipping");
    sites.run("east group delete shipping");
    sites.until("west group list > groups; ! grep shipping groups");
}

#[test]
fn kafka_batches_and_kafka_groups_are_copied() {
    let mut sites = Sites::start(&["--kafka", "127.0.0.1:0"]);
    for (name, server) in [("KAFKA_EAST", &sites.east[0]), ("KAFKA_WEST", &sites.west[0])] {
        sites.shell.set(name, server.ready["kafka"].as_str().unwrap());
    }
    sites.run(
        "for log in plain indexed; do east log create $log
            seq 1000 | kcat -P -b $KAFKA_EAST -t $log -z zstd -X enable.idempotence=true
            seq 1001 1010 | kcat -P -b $KAFKA_EAST -t $log -X transactional.id=t
        done
        east log alter indexed --key-index on
        kcat -b $KAFKA_EAST -G readers -X auto.offset.reset=earliest -e plain",
    );
    let _follower = sites.follow("plain indexed");
    assert_eq!((sites.await_equal("plain"), sites.await_equal("indexed")), (1010, 1010));
    let read = |site| {
        sites.run(&format!(
            "kcat -C -b $KAFKA_{site} -t plain -e -X check.crcs=true -f '%o %T %s\n'"
        ))
    };
    assert_eq!(read("WEST"), read("EAST"));
    sites.until("west group list | grep -E 'readers +plain +0 '");
    sites.run("echo last | east produce plain");
    sites.await_equal("plain");
    assert_eq!(
        sites.run("kcat -b $KAFKA_WEST -G readers -X auto.offset.reset=earliest -c 1 plain"),
        "last\n"
    );
}

#[test]
fn compacted_truncated_large_and_encrypted_logs_are_copied() {
    let sites = Sites::start(&[MASTER_KEYS, ["--set", "housekeeping.interval=50ms"]].concat());
    sites.run("east log create users --compact on --compaction-lag none --segment-age 1s
        for round in 1 2 3; do seq $round 9 | sed \"s/.*/& $round/\" | east produce users --key-separator ' '; done
        east log create cut; seq 10 | east produce cut; east log truncate cut -b 4 -y
        east log create empty; seq 10 | east produce empty; east log truncate empty -b 10 -y
        east log create large --large-records; head -c 9000000 /dev/zero | tr '\\0' x | east produce large
        east log alter large --large-records off
        east log create secret --encrypt main; echo confidential | east produce secret");
    sites.until("test $(east consume users | wc -l) = 9");
    let _follower = sites.follow("'*'");
    assert_eq!(["users", "cut", "large", "secret"].map(|log| sites.await_equal(log)), [9, 6, 1, 1]);
    sites.await_status("west", r#""ends":[10],"generation":1,"lag":0,"log":"empty""#);
    sites.run("echo 11 | east produce empty; ! grep -rq confidential $WEST_DATA/logs");
    assert_eq!(sites.await_equal("empty"), 1);
}

#[test]
fn a_mirror_that_has_missed_tombstones_is_reported_and_rebuilt() {
    let flags =
        ["housekeeping.interval=50ms", "compaction.dirty_percent=0"].map(|it| ["--set", it]);
    let mut sites = Sites::start(&[&flags.concat()[..], &["--kafka", "127.0.0.1:0"]].concat());
    sites.shell.set("KAFKA", sites.east[0].ready["kafka"].as_str().unwrap());
    // Compaction keeps the last batches of an idempotent producer, and kcat is not one.
    let put = |lines: &str| {
        sites.run(&format!("printf '{lines}' | kcat -P -Z -K ' ' -b $KAFKA -t users"))
    };
    sites.run("east log create users --compact on --compaction-lag none --segment-age 1s --tombstone-retention 1s");
    put(r"kept 1\nchanged 1\ndeleted 1\nrecreated 1\n");
    let follower = sites.follow("users");
    sites.await_equal("users");
    drop(follower);
    put(r"changed 2\ndeleted \nrecreated \nrecreated 2\n");
    sites.until("test $(east consume users --format json | wc -l) = 3");

    let problem = "missed the deletion of 1 keys";
    sites.run("east log alter users --tombstone-retention 1d");
    sites.fails("mirror promote users --source $EAST", 1, problem);
    let _follower = sites.follow("users");
    sites.await_status("west", problem);
    sites.run("mirror rejoin users --source $EAST");
    assert_eq!(sites.await_equal("users"), 3);
    sites.run("mirror promote users --source $EAST");
}

#[test]
fn records_that_the_source_deletes_too_early_are_reported() {
    let sites = Sites::start(&[]);
    sites.run("east log create orders; seq 3 | east produce orders");
    let follower = sites.follow("orders");
    sites.await_equal("orders");
    drop(follower);
    sites.run("seq 4 7 | east produce orders; echo 8 | east produce orders; east log truncate orders -b 7 -y");
    let _follower = sites.follow("orders");
    sites.await_status("west", r#""missed":4"#);
    sites.until("west consume orders | grep 8");
    assert_eq!(
        sites.run("west consume orders --format template --template '{offset}={value} '"),
        "0=1 1=2 2=3 7=8 "
    );
}

#[tokio::test]
async fn only_committed_transactions_are_copied_and_a_denied_one_takes_no_offset() {
    let sites = Sites::start(&[]);
    sites.run("east log create orders");
    let _follower = sites.follow("orders");
    let east = connect(&sites.east[0]).await;
    let mut producer =
        east.transactional_producer("t", TransactionConfig::default()).await.unwrap();
    for (value, commits) in [("a", true), ("b", false), ("c", true), ("d", false)] {
        producer.begin().await.unwrap();
        producer.send("orders", Record::new(value.as_bytes())).await.unwrap();
        producer.flush().await.unwrap();
        if commits { producer.commit().await } else { producer.abort().await }.unwrap();
    }
    sites.await_status("west", r#""ends":[8]"#);

    let west = connect(&sites.west[0]).await;
    let mut denied = west.transactional_producer("t", TransactionConfig::default()).await.unwrap();
    denied.begin().await.unwrap();
    denied.send("orders", Record::new(b"x")).await.unwrap();
    assert!(denied.flush().await.is_err());
    denied.abort().await.unwrap();
    sites.run("echo e | east produce orders");
    assert_eq!(sites.await_equal("orders"), 3);
    assert_eq!(sites.run("west consume orders"), "a\nc\ne\n");
}

#[test]
fn a_signed_log_is_verified_and_its_mirror_has_proofs() {
    let sites = Sites::start(&FAST_CHECKPOINTS);
    sites.run(
        "east log create orders --integrity signed; east log create plain
        for n in 1 2 3; do seq 10 | east produce orders; done
        east consume orders --verify every; east log truncate orders -b 15 -y",
    );
    let key = |site| {
        sites.run(&format!(
            "pyralog key --data-dir ${site}_DATA | grep -oE '[0-9a-f]{{64}}' | head -1"
        ))
    };
    let (east_key, west_key) = (key("EAST"), key("WEST"));
    let follower = sites.follow(&format!("orders --key {west_key}"));
    sites.await_status("west", "not a key that is trusted");
    drop(follower);
    assert_eq!(sites.run("west consume orders"), "");
    sites.fails(
        &format!("mirror rejoin plain --source $EAST --key {east_key}"),
        4,
        "does not sign",
    );

    let _follower = sites.follow(&format!("orders --key {east_key}"));
    sites.run("seq 5 | east produce orders");
    assert_eq!(sites.await_equal("orders"), 20);
    sites.run("mirror promote orders --source $EAST; echo last | west produce orders");
    assert_eq!(
        sites.run(&format!("west consume orders --verify every --key {west_key}")).lines().count(),
        21
    );
}

#[test]
fn an_altered_record_is_not_copied() {
    let mut sites = Sites::start(&FAST_CHECKPOINTS);
    sites.run(
        "east log create orders --integrity signed; echo first | east produce orders
        echo 'pay 100 to ann' | east produce orders; east consume orders --verify every",
    );
    sites.east[0].kill();
    let path = sites.run("grep -rl 'pay 100' $EAST_DATA/logs");
    let mut segment = fs::read(path.trim()).unwrap();
    let start = segment.windows(7).position(|it| it == b"pay 100").unwrap();
    // Adding the CRC32C polynomial keeps the checksum valid.
    for (byte, change) in segment[start..].iter_mut().zip([0xf1, 0x76, 0xec, 0x05, 0x01]) {
        *byte ^= change;
    }
    fs::write(path.trim(), segment).unwrap();
    sites.east[0].restart();
    assert_eq!(sites.run("east consume orders").lines().count(), 2);
    let _follower = sites.follow("orders");
    sites.await_status("west", "do not match the checkpoint");
    assert!(sites.run("west consume orders").lines().all(|it| it == "first"));
}

#[test]
fn a_recreated_source_is_followed_only_after_a_rejoin() {
    let sites = Sites::start(&[]);
    sites.run("east log create orders -p 2; seq 3 | east produce orders -p 1");
    let _follower = sites.follow("orders");
    sites.await_equal("orders");
    sites.run("east log delete orders -y; east log create orders; seq 11 15 | east produce orders");
    sites.await_status("west", "deleted and recreated");
    assert_eq!(sites.run("west consume orders"), "1\n2\n3\n");
    let aside = sites.run("mirror rejoin orders --source $EAST | grep -o 'orders.diverged-.*'");
    assert_eq!(sites.await_equal("orders"), 5);
    assert_eq!(sites.run(&format!("west consume {aside}")), "1\n2\n3\n");
}

#[test]
fn a_source_that_reuses_offsets_is_detected() {
    let mut sites = Sites::start(&[]);
    sites.run("east log create orders -d written; echo a | east produce orders");
    sites.east[0].kill();
    sites.run("cp -a --sparse=always $EAST_DATA copy");
    sites.east[0].restart();
    sites.run("echo b | east produce orders");
    let follower = sites.follow("orders");
    assert_eq!(sites.await_equal("orders"), 2);
    drop(follower);
    sites.east[0].kill();
    sites.run("rm -r $EAST_DATA/logs; mv copy/logs $EAST_DATA");
    sites.east[0].restart();
    sites.run("echo B | east produce orders; echo C | east produce orders");
    let _follower = sites.follow("orders");
    sites.await_status("west", "lost or replaced the record at offset 1");
    let aside = sites.run("mirror rejoin orders --source $EAST | grep -o 'orders.diverged-.*'");
    assert_eq!(sites.await_equal("orders"), 3);
    assert_eq!(sites.run(&format!("west consume {aside}")), "b\n");
}

#[test]
fn logs_that_cannot_be_mirrored_are_rejected() {
    let sites = Sites::start(&[]);
    sites.run("east log create cache --memory; east kv create space -d synced; east log create own; west log create own");
    sites.fails("mirror follow cache --source $EAST", 2, "in-memory");
    sites.fails("mirror follow space --source $EAST", 2, "key-value space");
    sites.run("east log create _db.shop --compact on");
    sites.fails("mirror follow _db.shop --source $EAST", 2, "database");
    sites.fails("mirror follow _positions --source $EAST", 2, "internal");
    sites.fails("mirror follow own --source $WEST", 2, "same cluster");
    sites.fails("mirror follow own", 2, "--source");
    sites.fails("mirror promote own --force", 1, "no mirror named own");
    sites.run("east log create zebra; echo z | east produce zebra");
    let _follower = sites.follow("'*'");
    sites.await_equal("zebra");
    sites.run("echo still writable | west produce own");
    sites.run("mirror promote '*' --force; echo promoted | west produce zebra");
    sites.fails("west log describe _db.shop", 1, "_db.shop");
}

#[test]
fn the_documented_grants_suffice_with_tls() {
    let mut sites = Sites::start(&[]);
    sites.run("pyralog tls init --data-dir $EAST_DATA");
    sites.east[0].restart();
    sites.run("east log create orders; seq 3 | east produce orders; east consume orders -g billing -n 1
        for site in east west; do $site user add admin; done
        echo source-password | east user add reader 'read:log:orders*' 'read:group:*' read:log:_schemas read:server --password-stdin
        echo local-password | west user add writer 'manage:log:orders*' manage:log:pyralog.mirrors manage:log:_schemas 'manage:group:*' --password-stdin");
    let login = "export PYRALOG_USER=writer PYRALOG_PASSWORD=local-password PYRALOG_SOURCE_USER=reader PYRALOG_SOURCE_PASSWORD";
    let (valid, ca) = (format!("{login}=source-password;"), "--source-ca $EAST_DATA/tls/ca.pem");
    sites.fails(
        &format!("{login}=wrong; mirror follow orders --source $EAST {ca}"),
        1,
        "the source",
    );
    let _follower = sites
        .shell
        .start(&format!("{valid} pyralog network mirror follow 'orders*' --source $EAST {ca}"));
    sites.until("west group list | grep billing");
    sites.await_equal("orders");
    let promote = format!("{valid} mirror promote orders --source $EAST {ca}");
    sites.fails(&promote, 1, "manage");
    sites.run("echo 4 | east produce orders; east grant reader 'manage:log:orders*'");
    sites.run(&promote);
    assert_eq!(sites.run("west consume orders -g billing"), "2\n3\n4\n");
}

#[test]
fn a_cluster_without_accounts_copies_protected_logs_only_on_request() {
    let sites = Sites::start(&[]);
    sites.run("east log create pay; echo 1 | east produce pay; echo a-password | east user add ann --password-stdin");
    let follow = "export PYRALOG_SOURCE_USER=ann PYRALOG_SOURCE_PASSWORD=a-password; pyralog network mirror follow pay -s $WEST --source $EAST";
    sites.fails(follow, 2, "this cluster has none");
    sites.fails("west log describe pay", 1, "pay");
    let _follower = sites.shell.start(&format!("{follow} --allow-anonymous"));
    sites.await_equal("pay");
}

#[test]
fn a_schema_id_names_the_same_schema_in_both_clusters() {
    let mut sites = Sites::start(&["--http", "127.0.0.1:0"]);
    for (name, server) in [("HTTP_EAST", &sites.east[0]), ("HTTP_WEST", &sites.west[0])] {
        sites.shell.set(name, server.ready["http"].as_str().unwrap());
    }
    let register = |site: &str, subject: &str, schema: &str| {
        let body = serde_json::json!({ "schema": format!("\"{schema}\"") });
        let reply = sites.run(&format!(
            "curl -sf -H 'Content-Type: application/json' -d '{body}' http://$HTTP_{site}/subjects/{subject}/versions"
        ));
        serde_json::from_str::<serde_json::Value>(&reply).unwrap()["id"].as_u64().unwrap()
    };
    let await_schema = |site: &str, id: u64, schema: &str| {
        sites.until(&format!("curl -sf http://$HTTP_{site}/schemas/ids/{id} | grep {schema}"));
    };
    sites.run("east log create orders; echo 1 | east produce orders");
    let first = register("EAST", "a", "int");
    let follower = sites.follow("orders");
    await_schema("WEST", first, "int");
    drop(follower);

    // The standby issues an id while it lacks the newest schema of the home.
    let (missed, own) = (register("EAST", "b", "long"), register("WEST", "c", "float"));
    assert!(own > missed, "{own}");
    register("EAST", "d", "double");
    register("WEST", "d", "string");
    let promote = "mirror promote orders --source $EAST";
    sites.fails(promote, 1, "ids {3} are not copied");
    sites.run("for permanent in false true; do curl -sf -X DELETE http://$HTTP_WEST/subjects/d?permanent=$permanent; done");
    sites.run(promote);
    await_schema("WEST", missed, "long");
    await_schema("WEST", 3, "double");

    let _follower = sites.follow_back("orders");
    await_schema("EAST", own, "float");
    assert_ne!(register("EAST", "e", "bytes"), register("WEST", "f", "boolean"));
}
