//! Tests that the order of joins changes no result.

use crate::databases::Shop;
use crate::files::Random;

pub(crate) const TABLES: &str = "USE shop;
    CREATE TABLE f (id INT PRIMARY KEY, a INT, b BIGINT, name TEXT);
    INSERT INTO f SELECT n, nullif(n % 41, 7), n % 300, 'a long name of number ' || n % 9 FROM generate_series(0, 11999) s (n);
    CREATE TABLE d (id INT PRIMARY KEY, a INT, b BIGINT, name TEXT);
    INSERT INTO d SELECT n, n % 40, nullif(n % 7, 3), 'a long name of number ' || n % 4 FROM generate_series(0, 299) s (n);
    CREATE TABLE e (id INT PRIMARY KEY, a INT, b BIGINT, name TEXT);
    INSERT INTO e SELECT n, n % 5, n * 2, 'a long name of number ' || n FROM generate_series(0, 39) s (n);
    ANALYZE f; UPDATE f SET a = 3 WHERE id % 1000 = 1;";

/// Returns a join of 3 to 6 tables. Each is connected to an earlier one by its key, and some have further conditions.
fn join(random: &mut Random) -> String {
    let (count, mut conditions) = (3 + random.below(4), Vec::new());
    let mut tables = vec!["f AS t0".to_owned()];
    for own in 1..count {
        let (other, third) = (random.below(own), random.below(own));
        tables.insert(random.below(own + 1), format!("{} AS t{own}", ["d", "e"][random.below(2)]));
        conditions.push(match random.below(4) {
            0 => format!("t{own}.id = t{other}.a"),
            1 => format!("t{other}.b = t{own}.id"),
            2 => format!("t{own}.id = t{other}.a + t{third}.b"),
            _ => format!("t{own}.id % 300 = t{other}.id % 20"),
        });
        conditions.extend(match random.below(8) {
            0 => Some(format!("t{own}.name = t{third}.name")),
            1 => Some(format!("t{own}.b < t{third}.b")),
            2 => Some(format!("(t{own}.a = 1 OR t{third}.a + t{other}.a > 9)")),
            3 => Some(format!("t{own}.a < 3")),
            _ => None,
        });
    }
    let [first, second] = [(); 2].map(|()| random.below(count));
    let (tables, conditions) = (tables.join(", "), conditions.join(" AND "));
    format!(
        "SELECT t{first}.name, count(*), sum(t{second}.b), sum(t0.id) FROM {tables} WHERE {conditions} GROUP BY 1 ORDER BY 1;"
    )
}

#[test]
fn ordered_joins_have_the_rows_of_the_written_order() {
    let (shop, mut random) = (Shop::new(TABLES), Random(7));
    let queries: String = (0..24).map(|_| join(&mut random)).collect();
    let written =
        shop.run(&format!("SET datafusion.optimizer.join_reordering = false; {queries}")).unwrap();
    assert!(written.lines().count() > 100, "{written}");
    assert_eq!(shop.run(&queries).unwrap(), written);
}

#[test]
fn a_join_that_multiplies_rows_is_put_off() {
    let shop = Shop::new(TABLES);
    let plan = shop.run("EXPLAIN SELECT count(*) FROM f AS x, f AS y, f AS z WHERE x.a = y.a AND z.id = x.id AND z.b = y.id").unwrap();
    let joins: Vec<_> = plan.lines().filter(|it| it.contains("HashJoinExec")).collect();
    assert!(joins.len() == 2 && joins[0].contains("(a@") && !joins[1].contains("(a@"), "{plan}");
}
