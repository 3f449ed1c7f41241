//! Point-in-time joins, against a search of all rows.

use quickcheck::Arbitrary as _;
use serde_json::json;

use crate::databases::Shop;

/// An entity, the time of an event, and the time at which it became known.
type Feature = (u8, i16, i16);

#[test]
fn an_asof_join_never_sees_a_feature_before_it_arrived() {
    let mut source = quickcheck::seeded(100);
    let mut below = |end| u8::arbitrary(&mut source) % end;
    let features: Vec<Feature> =
        (0..60).map(|_| (below(3), below(20).into(), below(30).into())).collect();
    let shop = Shop::new(
        "CREATE TABLE l AS SELECT i / 32 AS entity, i % 32 AS t FROM generate_series(0, 127) i",
    );
    let records = features.iter().map(|it| json!({ "entity": it.0, "at": it.1, "known": it.2 }));
    let incomplete = [json!({ "entity": 0, "at": 3 }), json!({ "entity": 1, "known": 3 })];
    let records: Vec<_> = records.chain(incomplete).map(|it| it.to_string()).collect();
    shop.served.fill("f", 1, records.iter().map(String::as_str));
    for (op, sign, gap) in [(">=", 1, 0), (">", 1, 1), ("<=", -1, 0), ("<", -1, 1)] {
        let expected = (0..128_u8).map(|row| {
            let (entity, t) = (row / 32, i16::from(row % 32));
            let is_visible = |it: &&Feature| {
                it.0 == entity && [it.1, it.2].iter().all(|it| sign * (t - it) >= gap)
            };
            let best =
                features.iter().filter(is_visible).max_by_key(|it| (sign * it.1, sign * it.2));
            best.map_or(format!("{t},,\n"), |it| format!("{t},{},{}\n", it.1, it.2))
        });
        let query = format!(
            "SELECT t, f.at, known FROM l ASOF LEFT JOIN f ON l.entity = f.entity AND t {op} f.at AND t {op} known ORDER BY l.entity, t"
        );
        shop.check(&query, &expected.collect::<String>());
    }
    let error = shop.run("SELECT t FROM l ASOF JOIN f ON t >= f.at AND t <= known").unwrap_err();
    assert!(error.contains("the same operator"), "{error}");
}
