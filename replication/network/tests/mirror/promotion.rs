//! Tests planned and forced promotions, and the return of an old home, while processes are killed.

use pyralog_client::{Record, TransactionConfig};
use pyralog_formats::batch::nothing_in;
use pyralog_network_testing::shell::code_blocks;
use pyralog_network_testing::{Server, eventually};

use crate::{MASTER_KEYS, Sites, cluster, connect};

/// Repeats a command with a growing time limit until it survives, so that it is killed at many of its steps. Calls
/// `between` after each kill, and returns the number of kills.
fn kill_at_each_step(sites: &Sites, command: &str, mut between: impl FnMut()) -> u32 {
    let mut limit_us = 2000;
    for kills in 0.. {
        let limited = format!(
            "timeout -s KILL {}.{:06} $PYRALOG_NETWORK mirror {command}",
            limit_us / 1_000_000,
            limit_us % 1_000_000
        );
        let finished = sites.shell.run(&limited);
        if !matches!(finished.code, None | Some(137)) {
            finished.succeeded();
            return kills;
        }
        between();
        limit_us += limit_us / 4;
    }
    unreachable!("the limit grows until the command finishes")
}

#[test]
fn the_manual_works() {
    let page = include_str!("../../../../docs/network/mirrors.md");
    let [follow, read, promote, follow_back, force, rejoin] =
        code_blocks(page, "sh").map(Sites::localize);
    let mut sites = Sites::start(&[]);
    sites.run(
        "east log create orders; seq 3 | east produce orders; east consume orders -g billing -n 2",
    );
    let _follower = sites.shell.start(&follow);
    sites.await_equal("orders");
    assert!(sites.run(&read).ends_with("1\n2\n3\n"));

    assert!(sites.run(&promote).contains("now the home, in generation 1"));
    assert!(sites.run(&promote).contains("already the home"));
    sites.fails("echo x | east produce orders", 1, "read-only");
    assert_eq!(
        sites.run("echo 4 | west produce orders >&2; west consume orders -g billing"),
        "3\n4\n"
    );
    let follower = sites.shell.start(&follow_back);
    sites.await_equal("orders");
    drop(follower);

    sites.run("echo lost | west produce orders");
    sites.west[0].kill();
    assert!(sites.run(&force).contains("partition 0 continues at offset 4"));
    sites.run("seq 5 6 | east produce orders");
    sites.west[0].restart();
    sites.await_status("west", "has diverged");
    sites.fails("echo x | west produce orders", 1, "read-only");
    let aside = sites.run(&format!("{rejoin} | grep -o 'orders.diverged-.*'"));
    assert_eq!(sites.await_equal("orders"), 6);
    assert_eq!(
        sites.run(&format!(
            "west consume --format template --template '{{offset}} {{value}}' {aside}"
        )),
        "4 lost"
    );
    assert_eq!(sites.status("west", "orders")["generation"], 2);

    // The prefix now also selects the diverged log, whose home is already `west`.
    let _follower = sites.shell.start(&follow_back);
    sites.await_equal(aside.trim());
    assert!(sites.run(&promote).contains("now the home, in generation 2"));
}

#[tokio::test]
async fn a_forced_promotion_reports_losses_clamps_groups_and_fences_the_follower() {
    let mut sites = Sites::start(&["--set", "integrity.checkpoint_interval=1h"]);
    // The follower sees the second batch, but cannot copy it without another checkpoint.
    sites.run("east log create orders --integrity signed; echo 0 | east produce orders; east consume orders --verify every
        seq 5 | east produce orders; east consume orders -g billing");
    let _follower = sites.follow("orders");
    sites.await_status("west", r#""lag":5"#);
    sites.until("west group list | grep billing");
    sites.east[0].kill();
    sites.fails("mirror promote orders --source $EAST", 3, "--force");
    let report = sites.run("mirror promote orders --force");
    for line in [
        "at least 5 later offsets",
        "billing had reached offset 6 in partition 0, and resumes at 1",
        "generation 2",
    ] {
        assert!(report.contains(line), "{report}");
    }
    let late = connect(&sites.west[0])
        .await
        .append_stored("orders", 0.into(), nothing_in(1.into()..2.into()))
        .await;
    assert!(late.unwrap_err().to_string().contains("was promoted"));
    assert_eq!(
        sites.run("echo new | west produce orders >&2; west consume orders -g billing"),
        "new\n"
    );
}

#[tokio::test]
async fn a_planned_promotion_waits_for_an_open_transaction_and_has_one_successor() {
    let mut sites = Sites::start(&[]);
    let third = Server::start(&[]);
    sites.shell.set("THIRD", third.address());
    sites.run("east log create orders; for site in $WEST $THIRD; do pyralog network mirror rejoin orders -s $site --source $EAST; done");
    let east = connect(&sites.east[0]).await;
    let mut producer =
        east.transactional_producer("t", TransactionConfig::default()).await.unwrap();
    producer.begin().await.unwrap();
    producer.send("orders", Record::new(b"open")).await.unwrap();
    producer.flush().await.unwrap();
    sites.fails("mirror promote orders --source $EAST --timeout 100ms", 3, "open transaction");
    producer.commit().await.unwrap();
    sites.fails(
        "pyralog network mirror promote orders -s $THIRD --source $EAST",
        1,
        "not the home",
    );
    assert_eq!(
        sites.run("mirror promote orders --source $EAST > /dev/null; west consume orders"),
        "open\n"
    );

    // The old home still holds the first ticket of `west`, which must not be valid again.
    sites.run("pyralog network mirror promote orders -s $THIRD --source $WEST");
    sites.fails("mirror promote orders --source $EAST", 1, "not the home");
}

#[test]
fn killed_promotions_lose_no_acknowledged_record() {
    let sites = Sites::start(&[]);
    sites.run("east log create orders -p 2; mirror rejoin orders --source $EAST");
    let _followers = (sites.follow("orders"), sites.follow_back("orders"));
    let mut acknowledged = 0;
    for (old, new) in [("$EAST", "$WEST"), ("$WEST", "$EAST")] {
        let kills =
            kill_at_each_step(&sites, &format!("promote orders -s {new} --source {old}"), || {
                let accepts = |site| {
                    sites.shell.run(&format!("echo x | pyralog produce orders -s {site}")).code
                        == Some(0)
                };
                let accepted = [new, old].map(accepts);
                assert_ne!(accepted, [true, true]);
                acknowledged += usize::from(accepted.contains(&true));
            });
        assert!(kills > 0);
    }
    assert_eq!(sites.await_equal("orders"), acknowledged);
}

#[test]
fn a_killed_forced_promotion_and_a_killed_rejoin_keep_the_diverged_records() {
    let sites = Sites::start(&[]);
    sites.run(
        "east log create orders -p 2; for p in 0 1; do seq 3 | east produce orders -p $p; done",
    );
    let follower = sites.follow("orders");
    sites.await_equal("orders");
    drop(follower);
    sites.run("for p in 0 1; do echo old$p | east produce orders -p $p; done");
    kill_at_each_step(&sites, "promote orders --force -s $WEST", || ());
    sites.run("seq 4 6 | west produce orders -p 1; west log truncate orders -p 0 -b 2 -y");
    kill_at_each_step(&sites, "rejoin orders -s $EAST --source $WEST", || ());
    let _follower = sites.follow_back("orders");
    assert_eq!(sites.await_equal("orders"), 7);
    assert!(
        sites
            .run("east consume $(east log list | grep -o 'orders.expired-[0-9]*')")
            .starts_with("1\n2\n")
    );
    assert_eq!(sites.status("east", "orders")["generation"], 2);
    assert_eq!(
        sites.run("east consume $(east log list | grep -o 'orders.diverged-[0-9]*') | sort"),
        "old0\nold1\n"
    );
}

#[test]
fn following_survives_kills_of_every_process() {
    let mut sites = Sites::start(&[]);
    sites.run("east log create orders -p 3; seq 12000 > input");
    let mut producer = sites.shell.start("pyralog produce orders input --rate 3000 -s $EAST");
    let (mut follower, _second) = (sites.follow("orders"), sites.follow("orders"));
    for round in 0..6 {
        sites.until(&format!("test $(west consume orders | wc -l) -gt {}", round * 1500));
        match round % 3 {
            0 => drop(std::mem::replace(&mut follower, sites.follow("orders"))),
            1 => sites.east[0].restart(),
            _ => sites.west[0].restart(),
        }
    }
    assert_eq!(producer.wait(), Some(0));
    assert_eq!(sites.await_equal("orders"), 12000);
}

#[test]
fn clusters_follow_and_promote_with_a_node_down_on_each_side() {
    let mut sites = Sites::of(cluster(), cluster());
    for site in ["east", "west"] {
        sites.until(&format!(
            "test $({site} cluster status --json | grep -o 'voter.:true' | wc -l) = 3"
        ));
    }
    sites.run("east log create orders -p 3 --replicas 3; for p in 0 1 2; do seq 100 | east produce orders -p $p; done");
    let _follower = sites.follow("orders");
    assert_eq!(sites.await_equal("orders"), 300);
    sites.run("east log create early --replicas 3; echo one | east produce early");
    let early = sites.follow("early");
    sites.await_equal("early");
    sites.until("mirror promote early --source $EAST");
    drop(early);
    sites.east[0].kill();
    sites.west[0].kill();
    sites.run("for p in 0 1 2; do seq 100 | east produce orders -p $p; done; east consume orders -g billing");
    assert_eq!(sites.await_equal("orders"), 600);
    let refusal = sites.until(
        "(mirror promote orders --source $EAST 2>&1 || true) | grep -o -- '--ignore-node [0-9]*'",
    );
    assert!(!sites.run("east log describe orders").contains("read-only"));
    sites.until(&format!("mirror promote orders --source $EAST {refusal}"));
    sites.fails("echo x | east produce orders", 1, "read-only");
    sites.until("echo new | west produce orders");
    assert_eq!(sites.run("west consume orders -g billing"), "new\n");
}

#[test]
fn mistaken_commands_change_nothing() {
    let sites = Sites::start(&[]);
    sites.run(
        "east log create orders -p 1; seq 3 | east produce orders; west log create orders -p 1",
    );
    let swapped = "pyralog network mirror rejoin orders -s $EAST --source $WEST";
    sites.fails(swapped, 2, "would replace the writable log");
    sites.run("mirror rejoin orders --source $EAST; east log create orders2");
    sites.fails("mirror promote 'orders*' --source $EAST", 1, "orders2, which has no mirror");
    sites.run("echo 4 | east produce orders");

    sites.run("mirror promote orders --force; east log delete orders --yes; east log create orders -p 1; seq 3 | east produce orders");
    sites.fails("mirror rejoin orders --source $EAST --yes", 1, "older generation");
    sites.run(&format!("{swapped} --yes"));
    sites.fails("echo x | east produce orders", 1, "read-only");
}

#[test]
fn a_chain_of_mirrors_reports_unknown_losses_and_two_homes() {
    let (mut sites, home) = (Sites::start(&[]), Server::start(&[]));
    sites.shell.set("NORTH", home.address());
    sites.run("pyralog log create orders -p 1 -s $NORTH; seq 3 | pyralog produce orders -s $NORTH");
    let _first = sites
        .shell
        .start("pyralog network mirror follow orders --interval 100ms -s $EAST --source $NORTH");
    let _second = sites.follow("orders");
    sites.await_status("west", r#""ends":[3],"generation":1,"lag":0"#);
    sites.fails("mirror promote orders --source $EAST", 1, "the source is not the home");
    assert!(sites.run("mirror promote orders --force").contains("the source was itself a mirror"));
    sites.run("east network mirror promote orders --force");
    sites.await_status("west", "both clusters accept writes");
}

#[test]
fn a_mirror_whose_creation_is_killed_is_related_to_its_source() {
    let sites = Sites::start(&[]);
    sites.run("east log create orders; echo 1 | east produce orders");
    kill_at_each_step(&sites, "rejoin orders --source $EAST", || {
        let back = "pyralog network mirror rejoin orders -s $EAST --source $WEST";
        sites.run(&format!("if west log describe orders; then {back} | grep 'is the home'; fi"));
    });
}

#[test]
fn a_new_mirror_is_never_writable() {
    let sites = Sites::start(&MASTER_KEYS);
    sites.run("for n in 1 2 3 4; do east log create orders$n; east log create orders$((n + 4)) --encrypt main; done");
    let _follower = sites.follow("'orders*'");
    let all = "for n in $(seq 8); do if echo x | west produce orders$n > /dev/null; then echo accepted; fi; done";
    eventually("all mirrors", || {
        assert_eq!(sites.run(all), "");
        (sites.run("mirror status --json").lines().count() == 8).then_some(())
    });
}

#[test]
fn an_old_home_that_was_restored_from_a_backup_is_fenced() {
    for promotion in ["--force", "--source $EAST"] {
        let mut sites = Sites::start(&[]);
        sites.run("east log create orders; seq 3 | east produce orders; east backup saved");
        let follower = sites.follow("orders");
        sites.await_equal("orders");
        drop(follower);
        sites.run(&format!("mirror promote orders {promotion}; echo 4 | west produce orders"));
        sites.east[0].kill();
        sites.run(
            "find $EAST_DATA -mindepth 1 -delete; pyralog restore saved --data-dir $EAST_DATA",
        );
        sites.east[0].restart();
        let _follower = sites.follow_back("orders");
        sites.await_status("east", r#""role":"fenced""#);
        sites.fails("echo x | east produce orders", 1, "read-only");
        sites.run("east network mirror rejoin orders --source $WEST");
        assert_eq!(sites.await_equal("orders"), 4);
    }
}
