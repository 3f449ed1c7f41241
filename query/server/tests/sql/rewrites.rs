//! The laws of relational algebra on random bags with nulls. The engine runs each side of a law, and loops over the rows give
//! the expected result.

use std::collections::BTreeSet;

use crate::schemas::{Random, run, with_server};

type Row = Vec<Option<u64>>;
type Bag = Vec<Row>;

/// Queries that must all return the bag.
type Law = (&'static [&'static str], Bag);

fn texts(bag: &Bag) -> Vec<String> {
    let value = |it: &Option<u64>| it.map_or("NULL".to_owned(), |it| it.to_string());
    let mut rows: Vec<_> =
        bag.iter().map(|row| row.iter().map(value).collect::<Vec<_>>().join(",")).collect();
    rows.sort();
    rows
}

/// Returns the statements that fill a table `(a, b)` with random rows, and these rows.
fn fill(table: &str, random: &mut Random) -> (String, Bag) {
    let rows = 0..random.below(9);
    let bag: Bag = rows.map(|_| (0..2).map(|_| random.below(4).checked_sub(1)).collect()).collect();
    let inserts: Vec<_> = texts(&bag)
        .iter()
        .map(|row| format!("INSERT INTO {table} (a, b) VALUES ({row})"))
        .collect();
    (format!("DELETE FROM {table}; {}", inserts.join(";")), bag)
}

/// Keeps the rows in which a column is positive.
fn positive(bag: &Bag, column: usize) -> Bag {
    bag.iter().filter(|row| row[column] > Some(0)).cloned().collect()
}

fn project(bag: &Bag, map: impl Fn(&Row) -> Row) -> Bag {
    bag.iter().map(map).collect()
}

/// Joins on a column of `left` and the first column of `right`.
fn join(left: &Bag, column: usize, right: &Bag) -> Bag {
    let pairs = left.iter().flat_map(|l| right.iter().map(move |r| (l, r)));
    pairs
        .filter(|(l, r)| r[0].is_some() && l[column] == r[0])
        .map(|(l, r)| [&l[..], r].concat())
        .collect()
}

fn is_matched(row: &Row, right: &Bag) -> bool {
    !join(&vec![row.clone()], 0, right).is_empty()
}

fn left_join(left: &Bag, right: &Bag) -> Bag {
    let unmatched = left.iter().filter(|row| !is_matched(row, right));
    unmatched.map(|row| [&row[..], &[None, None]].concat()).chain(join(left, 0, right)).collect()
}

fn minus(mut left: Bag, right: &Bag) -> Bag {
    for row in right {
        left.iter().position(|it| it == row).map(|at| left.remove(at));
    }
    left
}

fn distinct(bag: &Bag) -> Bag {
    bag.iter().cloned().collect::<BTreeSet<_>>().into_iter().collect()
}

/// Sums the second column for each value of the first.
fn sums(bag: &Bag) -> Bag {
    let sum =
        |key| bag.iter().filter(|row| row[0] == key).filter_map(|row| row[1]).reduce(|a, b| a + b);
    distinct(&project(bag, |row| vec![row[0], sum(row[0])]))
}

#[rustfmt::skip]
fn laws(r: &Bag, s: &Bag, t: &Bag) -> Vec<Law> {
    let (both, added) = ([&r[..], s].concat(), project(r, |it| vec![it[0].zip(it[1]).map(|(a, b)| a + b)]));
    vec![
        (&["FROM r WHERE a > 0 AND b > 0", "FROM (FROM r WHERE a > 0) WHERE b > 0", "FROM (FROM r WHERE b > 0) WHERE a > 0"], positive(&positive(r, 0), 1)),
        (&["SELECT a FROM (SELECT b, a FROM r)", "SELECT a FROM r"], project(r, |it| vec![it[0]])),
        (&["FROM (SELECT a + b AS c FROM r) WHERE c > 0", "SELECT a + b FROM r WHERE a + b > 0"], positive(&added, 0)),
        (&["SELECT c * 2 FROM (SELECT a + b AS c FROM r)", "SELECT (a + b) * 2 FROM r"], project(&added, |it| vec![it[0].map(|c| c * 2)])),
        (&["FROM r JOIN s ON r.a = s.a WHERE r.b > 0", "FROM (FROM r WHERE b > 0) r JOIN s ON r.a = s.a"], positive(&join(r, 0, s), 1)),
        (&["FROM r LEFT JOIN s ON r.a = s.a WHERE r.b > 0", "FROM (FROM r WHERE b > 0) r LEFT JOIN s ON r.a = s.a"], positive(&left_join(r, s), 1)),
        (&["FROM r LEFT JOIN s ON r.a = s.a WHERE s.b > 0", "FROM r JOIN s ON r.a = s.a WHERE s.b > 0"], positive(&left_join(r, s), 3)),
        (&["FROM r LEFT JOIN s ON r.a = s.a WHERE s.b IS NULL"], left_join(r, s).into_iter().filter(|it| it[3].is_none()).collect()),
        (&["FROM r JOIN s ON r.a = s.a", "SELECT r.*, s.* FROM s JOIN r ON r.a = s.a", "FROM r, s WHERE r.a = s.a"], join(r, 0, s)),
        (&["FROM r JOIN s ON r.a = s.a JOIN t ON s.b = t.a", "FROM r JOIN (s JOIN t ON s.b = t.a) ON r.a = s.a"], join(&join(r, 0, s), 3, t)),
        (&["FROM (SELECT * FROM r UNION ALL SELECT * FROM s) WHERE a > 0", "FROM r WHERE a > 0 UNION ALL SELECT * FROM s WHERE a > 0"], positive(&both, 0)),
        (&["FROM (SELECT * FROM r EXCEPT ALL SELECT * FROM s) WHERE a > 0", "FROM r WHERE a > 0 EXCEPT ALL SELECT * FROM s"], positive(&minus(r.clone(), s), 0)),
        (&["SELECT b FROM (SELECT * FROM r UNION ALL SELECT * FROM s)", "SELECT b FROM r UNION ALL SELECT b FROM s"], project(&both, |it| vec![it[1]])),
        (&["SELECT b FROM (SELECT * FROM r UNION SELECT * FROM s)"], project(&distinct(&both), |it| vec![it[1]])),
        (&["FROM (SELECT a, sum(b) FROM r GROUP BY a) WHERE a > 0", "SELECT a, sum(b) FROM r WHERE a > 0 GROUP BY a"], positive(&sums(r), 0)),
        (&["SELECT r.a, sum(b) FROM r JOIN (SELECT DISTINCT a FROM s) k ON r.a = k.a GROUP BY r.a",
           "SELECT g.* FROM (SELECT a, sum(b) FROM r GROUP BY a) g JOIN (SELECT DISTINCT a FROM s) k ON g.a = k.a"],
            sums(&join(r, 0, &distinct(&project(s, |it| vec![it[0]]))))),
        (&["FROM r WHERE a IN (SELECT a FROM s)", "FROM r LEFT SEMI JOIN s ON r.a = s.a"], r.iter().filter(|it| is_matched(it, s)).cloned().collect()),
        (&["SELECT r.* FROM r, (SELECT 1)", "FROM r UNION ALL SELECT * FROM s WHERE false"], r.clone()),
        (&["FROM r JOIN (FROM s WHERE false) s ON r.a = s.a"], Bag::new()),
        (&["SELECT DISTINCT * FROM (SELECT DISTINCT * FROM r)", "SELECT DISTINCT * FROM r"], distinct(r)),
        (&["FROM (SELECT DISTINCT * FROM r ORDER BY a NULLS FIRST, b NULLS FIRST LIMIT 3) ORDER BY a NULLS FIRST, b NULLS FIRST LIMIT 2"],
            distinct(r).into_iter().take(2).collect()),
    ]
}

#[test]
fn both_sides_of_each_law_agree_with_a_naive_evaluator() {
    with_server(async |client, _, _| {
        for table in ["r", "s", "t"] {
            run(client, &format!("CREATE TABLE {table} (a INT, b INT)")).await.unwrap();
        }
        for seed in 0..6 {
            let mut random = Random(seed);
            let [r, s, t] = ["r", "s", "t"].map(|table| fill(table, &mut random));
            run(client, &[r.0, s.0, t.0].join(";")).await.unwrap();
            for (queries, expected) in laws(&r.1, &s.1, &t.1) {
                for query in queries {
                    let sql = format!(" {query}").replace("(FROM", "(SELECT * FROM");
                    let sql =
                        if query.starts_with("FROM") { format!("SELECT *{sql}") } else { sql };
                    let found = run(client, &sql).await.map(|mut rows| {
                        rows.sort();
                        rows
                    });
                    assert_eq!(found, Ok(texts(&expected)), "seed {seed}: {sql}");
                }
            }
        }
    });
}

/// A cone from any set is a family of cones from one element, each of which is a pair of rows with equal keys. So the join is
/// a pullback if its square commutes, and each such pair is the image of exactly one joined row.
#[test]
fn an_equi_join_is_a_pullback() {
    with_server(async |client, _, _| {
        run(
            client,
            "CREATE TABLE r (id SERIAL, a INT, b INT); CREATE TABLE s (id SERIAL, a INT, b INT)",
        )
        .await
        .unwrap();
        for seed in 0..6 {
            let mut random = Random(seed);
            run(client, &["r", "s"].map(|table| fill(table, &mut random).0).join(";"))
                .await
                .unwrap();
            let mut joined =
                run(client, "SELECT r.id, s.id FROM r JOIN s ON r.a = s.a").await.unwrap();
            let right = run(client, "SELECT id, a FROM s").await.unwrap();
            let mut cones = Vec::new();
            for left in run(client, "SELECT id, a FROM r").await.unwrap() {
                let (id, key) = left.split_once(',').unwrap();
                let others = right
                    .iter()
                    .filter_map(|it| it.split_once(','))
                    .filter(|it| it.1 == key && key != "NULL");
                cones.extend(others.map(|(other, _)| format!("{id},{other}")));
            }
            joined.sort();
            cones.sort();
            assert_eq!(joined, cones, "seed {seed}");
        }
    });
}

#[test]
fn explain_rewrite_names_only_the_rules_that_changed_the_plan() {
    with_server(async |client, _, _| {
        run(client, "CREATE TABLE r (a INT, b INT); CREATE TABLE s (a INT, b INT)").await.unwrap();
        for (condition, is_inner) in [("s.b > 0", true), ("s.b IS NULL", false)] {
            let sql = format!(
                "EXPLAIN REWRITE SELECT r.b FROM r LEFT JOIN s ON r.a = s.a WHERE {condition}"
            );
            let rows = client.query(&sql, &[]).await.unwrap();
            let column = |name| rows.iter().map(|row| row.get(name)).collect::<Vec<&str>>();
            let (rules, plans) = (column("rule"), column("plan"));
            assert_eq!(rules[0], "initial");
            assert_eq!(rules.contains(&"eliminate_outer_join"), is_inner, "{rules:?}");
            assert!(plans.windows(2).all(|pair| pair[0] != pair[1]), "{plans:?}");
        }
    });
}
