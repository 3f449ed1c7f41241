//! Tests that a dataset converges in two clusters.

use pyralog_network_testing::shell::code_blocks;

use crate::Sites;

#[test]
fn the_manual_works_and_values_converge_after_a_partition() {
    let page = include_str!("../../../../docs/network/multi-writer.md");
    let [create, follow, update, read] = code_blocks(page, "sh").map(Sites::localize);
    let [expected] = code_blocks(page, "text");
    let sites = Sites::start(&[]);
    let connect = || follow.lines().map(|line| sites.shell.start(line)).collect::<Vec<_>>();
    let converge = || {
        sites.until(
            "east network crdt dump shop > e; west network crdt dump shop > w; cmp e w; cat e",
        )
    };
    sites.run(&create);
    let followers = connect();
    sites.run(&update);
    converge();
    assert_eq!(sites.run(&read).trim(), expected);
    sites.fails("east network crdt create shop --site west", 1, "already the site east");
    sites.fails("east network crdt register get shop nothing", 5, "no value");
    sites.fails("east network crdt counter get unknown stock", 1, "no dataset");

    drop(followers);
    sites.run("for site in east west; do for n in 1 2 3 4 5; do $site network crdt counter add shop stock & done; done; wait
        east network crdt set add shop cart tea; west network crdt set remove shop cart tea
        west network crdt set add shop cart rice
        east network crdt register put shop banner Open; west network crdt register delete shop banner");
    let _followers = connect();
    let expected = r#"{"type":"counter","key":"stock","value":17}
{"type":"register","key":"banner","value":null}
{"type":"set","key":"cart","value":["rice","tea"]}
"#;
    assert_eq!(converge(), expected);
}

#[test]
fn updates_on_both_sides_of_a_forced_promotion_are_kept() {
    let sites = Sites::start(&[]);
    sites.run("east network crdt create shop --site east; east network crdt counter add shop n 1");
    let follower = sites.follow("'crdt.*'");
    sites.await_equal("crdt.shop.east");
    sites.fails("west network crdt counter add shop n", 1, "only mirrors");
    drop(follower);
    sites.run(
        "east network crdt counter add shop n 10
        mirror promote 'crdt.*' --force; west network crdt counter add shop n 100
        east network mirror rejoin 'crdt.*' --source $WEST",
    );
    let _followers = (sites.follow("'crdt.*'"), sites.follow_back("'crdt.*'"));
    sites.until(
        "for site in east west; do test $($site network crdt counter get shop n) = 111; done",
    );
}
