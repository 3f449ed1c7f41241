//! Tests that the shortcuts in scans, groupings and windows change no result.

use crate::databases::Shop;
use crate::joins::TABLES;

#[test]
fn the_extremes_of_a_whole_table_are_those_of_one_group() {
    let shop = Shop::new(TABLES);
    let values = [
        "nullif(a, 3)::float8 - 9",
        "CASE a WHEN 5 THEN 'NaN'::real ELSE b END",
        "b::numeric / (a + 1)",
        "ARRAY[a, b]",
        "NULL::float8",
    ];
    let extremes = values.map(|it| format!("min({it}), max({it})")).join(", ");
    let grouped = shop
        .run(&format!("SELECT {extremes}, bool_and(a > 0), bool_or(a > 39) FROM f GROUP BY id < 0"))
        .unwrap();
    assert_eq!(
        shop.run(&format!("SELECT {extremes}, bool_and(a > 0), bool_or(a > 39) FROM f")).unwrap(),
        grouped
    );
}

#[test]
fn expressions_and_groups_of_repeated_strings_count_each_row() {
    let shop = Shop::new(TABLES);
    let groups = "SELECT CASE WHEN name LIKE '%r 1' THEN 'one' WHEN upper(name) ~ '[23]$' THEN 'few' END, a IS NULL, count(*), sum(id)
        FILTER (WHERE b < 9) FROM f WHERE name NOT ILIKE 'A%8' GROUP BY 1, 2 ORDER BY 1, 2;
        SELECT name, a, count(*), min(b) FROM f GROUP BY 1, 2 ORDER BY 1, 2;
        SELECT count(*), sum(n) FROM (SELECT id / 2 * b, count(*) AS n FROM f GROUP BY 1) AS many";
    let expected = shop.run(&format!("SET datafusion.execution.target_partitions = 1; SET datafusion.execution.batch_size = 100; {groups}"));
    assert_eq!(shop.run(groups), expected);
    shop.check("SELECT count(*) FROM f WHERE name LIKE '%r 1'", "\n1334\n");
    shop.check("ALTER TABLE f ADD COLUMN later INT; SELECT count(*), count(later) FROM f WHERE later IS NULL", "\n12000,0\n");
}

#[test]
fn a_repeated_aggregation_with_a_common_expression_is_computed_once() {
    let sums =
        "SELECT a, sum(b::float8) AS total FROM f WHERE length(name) BETWEEN 3 AND 30 GROUP BY a";
    let sql = format!(
        "EXPLAIN WITH s AS ({sums}) SELECT a FROM s WHERE total = (SELECT max(total) FROM s)"
    );
    let plan = Shop::new(TABLES).run(&sql).unwrap();
    assert_eq!(plan.matches("RepeatedExec").count(), 2, "{plan}");
}

#[test]
fn the_first_rows_of_windows_are_preselected_with_their_ties() {
    let shop = Shop::new(TABLES);
    for (call, is_preselected) in [
        ("row_number() OVER (PARTITION BY name ORDER BY b DESC, id)", true),
        ("row_number() OVER (ORDER BY id DESC)", true),
        ("rank() OVER (PARTITION BY b % 3, name ORDER BY a DESC)", true),
        ("rank() OVER (PARTITION BY a ORDER BY (b % 2 - 1) * 0::float8, name)", true),
        ("rank() OVER (PARTITION BY id / 2 ORDER BY a NULLS FIRST)", true),
        ("dense_rank() OVER (PARTITION BY name ORDER BY b)", false),
    ] {
        let sql = |place: &str, limit: &str| {
            format!(
                "SELECT count(*), sum(id), sum(place) FROM (SELECT id, {call} AS place FROM f) AS r WHERE {place} {limit};"
            )
        };
        let all = |place| shop.run(&(sql(place, "= 2") + &sql(place, "< 50"))).unwrap();
        assert_eq!(all("place"), all("abs(place)"), "{call}");
        let plan = shop.run(&format!("EXPLAIN ANALYZE {}", sql("place", "<= 3"))).unwrap();
        assert_eq!(plan.contains("TopRows"), is_preselected, "{plan}");
    }
}
