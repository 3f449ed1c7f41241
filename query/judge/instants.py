"""Generates queries on the equality of timestamps in strings. `seen` has each instant with several offsets."""

from random import Random

# Each `{a}` and `{b}` is a different subset of the records, and `{t}` an expression of `seen`.
QUERIES = [
    "SELECT min(id) AS i, count(*) AS n FROM {a} GROUP BY {t}",
    "SELECT min(id) AS i, count(*) AS n, grouping(seen) AS g FROM {a} GROUP BY ROLLUP (is_new, seen)",
    "SELECT min(id) AS i FROM {a} GROUP BY {{k: seen, n: is_new}}",
    "SELECT n, count(*) AS c FROM (SELECT seen, count(*) AS n FROM {a} GROUP BY 1) "
    "WHERE seen > '2026-03-02T01:00:00+02:00' GROUP BY 1",
    "SELECT n, i FROM (SELECT {t} AS t, count(*) AS n, min(id) AS i FROM {a} GROUP BY 1 ORDER BY 1 NULLS LAST LIMIT 7)",
    "SELECT is_new, count(DISTINCT {t}) AS n, array_length(array_agg(DISTINCT seen), 1) AS l FROM {a} GROUP BY 1",
    "SELECT array_length(array_distinct(array_agg(seen)), 1) AS n FROM {a}",
    "SELECT count(*) AS n FROM (SELECT DISTINCT is_new, {t} FROM {a})",
    "SELECT id FROM (SELECT DISTINCT ON (seen) seen, id FROM {a} ORDER BY seen, id)",
    "SELECT count(*) AS n FROM (SELECT DISTINCT ON (seen) id FROM {a})",
    "SELECT count(*) AS n FROM (SELECT {t} AS t FROM {a} {set} SELECT seen FROM {b})",
    "SELECT id, count(*) OVER w AS n, lag(id) OVER w AS l FROM {a} WINDOW w AS (PARTITION BY {t} ORDER BY id)",
    "SELECT id, count(DISTINCT seen) OVER (PARTITION BY small) AS n FROM {a}",
    "SELECT a.id AS a, b.id AS b FROM {a} a {join} JOIN {b} b ON a.seen = b.seen",
    "SELECT a.id AS a, b.id AS b FROM {a} a {join} JOIN {b} b USING (seen)",
    "SELECT a.id AS a, b.id AS b FROM {a} a ASOF JOIN {b} b ON a.seen = b.seen AND a.id > b.id",
    "SELECT id, n FROM {a} a JOIN (SELECT seen, count(*) AS n FROM {b} GROUP BY 1) b USING (seen)",
    "SELECT id FROM {a} WHERE {t} {no} IN (SELECT seen FROM {b})",
    "SELECT id FROM {a} WHERE (is_new, seen) {no} IN (SELECT is_new, seen FROM {b})",
    "SELECT id FROM {a} a WHERE {no} EXISTS (SELECT 1 FROM {b} b WHERE b.seen = a.seen AND b.id <> a.id)",
    "SELECT id, (SELECT count(*) FROM {b} b WHERE b.seen = a.seen) AS n FROM {a} a",
    "SELECT id, array_has(l, seen) AS h, seen = ANY(l) AS e FROM {a}, (SELECT array_agg(seen) AS l FROM {b})",
    "SELECT a.id AS a, b.id AS b, a.seen <> b.seen AS u, a.seen IN (b.seen, NULL) AS i, [a.seen] = [b.seen] AS l, "
    "nullif(a.seen, b.seen) IS NULL AS n, CASE a.seen WHEN b.seen THEN 1 END AS c, "
    "a.seen IS DISTINCT FROM b.seen AS d FROM {a} a JOIN {b} b ON a.small = b.small",
]


def equal_instants(random: Random) -> str:
    """Return a query whose result depends on which timestamps are equal, but shows none of them."""
    a, b = (f"(SELECT * FROM events WHERE id % {random.randint(3, 9)} = {random.randint(0, 2)})" for _ in "ab")
    return random.choice(QUERIES).format(
        a=a,
        b=b,
        t=random.choice(["seen", "seen", "CASE WHEN small > 0 THEN seen END", "coalesce(seen, seen)"]),
        set=random.choice(["UNION", "INTERSECT", "EXCEPT", "INTERSECT ALL", "EXCEPT ALL"]),
        join=random.choice(["", "LEFT", "FULL"]),
        no=random.choice(["", "NOT"]),
    )
