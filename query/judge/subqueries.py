"""Generates queries that combine kinds of correlation, nodes above the correlation, and uses of the subquery."""

from random import Random

# Both tables have nulls, duplicates, and rows without a match in the other table.
TABLES = (
    "WITH a AS (SELECT id, nullif(small % 6, 2) AS k, score % 7 AS v FROM events WHERE id < 25), "
    "b AS (SELECT id, nullif(small % 5, 3) AS k, score % 6 AS v FROM events WHERE id BETWEEN 15 AND 45)"
)
CORRELATIONS = [
    "b.k = a.k",
    "a.k = b.k AND b.v > 1",
    "b.id = a.id",
    "b.k % 2 = a.v AND a.id > 5",
    "b.k = a.k AND b.v <> a.v",
    "b.v < a.k",
    "(b.k = a.k OR b.id = a.id)",
    "b.k IS NOT DISTINCT FROM a.k",
    "a.k > 1",
    "b.k = a.k AND EXISTS (SELECT 1 FROM b c WHERE c.v = b.k AND c.id > b.id)",
    "b.v IN (SELECT c.k FROM b c WHERE c.id = a.id)",
    "b.k = 1",
    "b.v > 99",
]
# These subqueries return at most one row.
SCALARS = [
    "SELECT count(*) AS x FROM b WHERE {}",
    "SELECT count(b.v) + 1 AS x FROM b WHERE {} LIMIT 1",
    "SELECT DISTINCT count(*) AS x FROM b WHERE {}",
    "SELECT count(*) AS x FROM b WHERE {} OFFSET 1",
    "SELECT coalesce(sum(b.v), a.v) AS x FROM b WHERE {}",
    "SELECT max(b.v + a.v) AS x FROM b WHERE {}",
    "SELECT max(b.v) AS x FROM b WHERE {} HAVING count(*) < 3",
    "SELECT count(*) AS x FROM b WHERE {} HAVING count(*) <= a.v",
    "SELECT count(*) AS x FROM (SELECT DISTINCT b.v FROM b WHERE {}) d",
    "SELECT b.v AS x FROM b WHERE {} ORDER BY b.id DESC LIMIT 1",
]
ROWS = [
    "SELECT b.v AS x FROM b WHERE {}",
    "SELECT DISTINCT b.v AS x FROM b WHERE {}",
    "SELECT b.v - a.k AS x FROM b WHERE {}",
    "SELECT b.v AS x FROM b WHERE {} ORDER BY b.id LIMIT 2 OFFSET 1",
    "SELECT count(*) AS x FROM b WHERE {} GROUP BY b.v HAVING count(*) > 1",
    "SELECT x FROM (SELECT rank() OVER (ORDER BY b.v NULLS LAST) AS x FROM b WHERE {}) w WHERE x > 1",
    "SELECT DISTINCT ON (b.k) b.v AS x FROM b WHERE {} ORDER BY b.k, b.id",
    "SELECT d.v AS x FROM b d JOIN (SELECT count(*) AS n FROM b WHERE {}) c ON c.n = d.k",
    "SELECT d.k AS x FROM b JOIN b d ON d.id = b.id + 1 WHERE {}",
    "SELECT d.v AS x FROM b LEFT JOIN b d ON d.id = b.id + a.k WHERE {}",
    "SELECT b.v AS x FROM b WHERE {} UNION SELECT k FROM b WHERE id < 18",
    "SELECT b.v AS x FROM b WHERE {} UNION ALL SELECT d.k FROM b d WHERE d.v = a.v UNION ALL SELECT a.k",
    "SELECT count(*) AS x FROM (SELECT a.v AS v UNION SELECT b.v FROM b WHERE {}) d",
    "SELECT b.v AS x FROM b WHERE {} EXCEPT ALL SELECT k FROM b WHERE id < 22",
    "SELECT b.v AS x FROM b WHERE {} INTERSECT ALL SELECT k FROM b WHERE id < 22",
]


def subquery(random: Random) -> str:
    """Return a query with a subquery."""
    condition = random.choice(CORRELATIONS)
    scalar, rows = (random.choice(shapes).format(condition) for shapes in (SCALARS, SCALARS + ROWS + ROWS))
    compare, negate = random.choice(["=", "<>", "<", ">="]), random.choice(["", "NOT "])
    test = random.choice(
        [
            f"{negate}EXISTS ({rows})",
            f"a.v {negate}IN ({rows})",
            f"a.v {compare} {random.choice(['ANY', 'ALL'])} ({rows})",
            f"a.v {compare} ({scalar})",
        ]
    )
    return f"{TABLES} " + random.choice(
        [
            f"SELECT a.id FROM a WHERE {test}",
            f"SELECT a.id FROM a WHERE a.id > 3 AND ({test} OR a.k = 1)",
            f"SELECT a.id, {test} AS t, ({scalar}) AS s FROM a",
            f"SELECT a.k, count(*) FILTER (WHERE {test}) AS n, sum(({scalar})) AS s FROM a GROUP BY 1",
            f"SELECT a.id FROM a ORDER BY ({scalar}) NULLS LAST, a.id LIMIT 9",
            f"SELECT a.id, e.id AS e FROM a JOIN b e ON e.k = a.k AND {test}",
            f"SELECT a.id, l.x FROM a, LATERAL ({rows}) l",
            f"SELECT a.id, l.x FROM a LEFT JOIN LATERAL ({rows}) l ON true",
        ]
    )
