"""Generates queries of several layers, in which an optimizer can wrongly assume an order, a key or a constant.

Every layer has the integer columns a, b and c, so that names repeat. A limit always follows a total order.
"""

from itertools import count
from random import Random

COLUMNS = ["a", "b", "c"]
# The tables have nulls and duplicates.
TABLES = {
    "p": "nullif(small % 3, -1) AS a, score % 4 AS b, id % 2 AS c FROM events WHERE id < 9",
    "q": "id % 3 AS a, nullif(small % 4, 0) AS b, score % 3 AS c FROM events WHERE id BETWEEN 20 AND 26",
}
DIRECTIONS = ["NULLS LAST", "NULLS LAST", "NULLS FIRST", "DESC NULLS FIRST", "DESC NULLS LAST"]
LIMITS = ["LIMIT 1", "LIMIT 3", "LIMIT 4 OFFSET 1", "OFFSET 2", "LIMIT 50"]
FRAMES = ["1 PRECEDING AND 1 FOLLOWING", "CURRENT ROW AND UNBOUNDED FOLLOWING", "UNBOUNDED PRECEDING AND 1 PRECEDING"]


class Layers:
    """A generator of one query."""

    def __init__(self, random: Random) -> None:
        """Use `random` for all choices."""
        self.random = random
        self.pick = random.choice
        # The optimizer omits a sort only if an earlier one has the same direction.
        self.directions = self.pick([DIRECTIONS, [self.pick(DIRECTIONS)], DIRECTIONS[:1]])
        self.aliases = (f"t{number}" for number in count())

    def columns(self, table: str, number: int = 3) -> list[str]:
        """Return different columns in a random order."""
        return [f"{table}.{it}" for it in self.random.sample(COLUMNS, number)]

    def value(self, table: str) -> str:
        """Return an integer expression."""
        x, y = self.columns(table, 2)
        computed = [f"-{x}", f"{x} + {y}", f"{x} + 1", f"{x} % 2", f"coalesce({x}, {y})", f"nullif({x}, 2)", "1", "2"]
        return self.pick([x, self.pick(computed)])

    def condition(self, table: str, depth: int = 1) -> str:
        """Return a condition, which is often an equality."""
        (x, y), constant = self.columns(table, 2), self.pick("012")
        if depth > 0 and self.random.random() < 0.25:
            return f"({self.condition(table, 0)} {self.pick(['AND', 'OR'])} {self.condition(table, 0)})"
        return self.pick([f"{x} = {constant}", f"{x} = {y}", f"{x} IS NULL", f"{x} <> {constant}", f"{x} <= {y}"])

    def where(self, table: str) -> str:
        """Return a filter or nothing."""
        return self.pick(["", f" WHERE {self.condition(table)}"])

    def order(self, columns: list[str]) -> str:
        """Return sort keys."""
        return ", ".join(f"{it} {self.pick(self.directions)}" for it in columns)

    def outputs(self, values: list[str]) -> str:
        """Give three values the three names."""
        return ", ".join(f"{it} AS {name}" for it, name in zip(self.random.sample(values, 3), COLUMNS, strict=True))

    def aggregate(self, table: str) -> str:
        """Return a call of an aggregate function."""
        return self.pick(["count(*)", *(f"{it}({self.value(table)})" for it in ("count", "sum", "min", "max"))])

    def window(self, table: str) -> str:
        """Return a call of a window function whose result does not depend on the order of peers."""
        partition = self.pick(["", f"PARTITION BY {self.columns(table, 1)[0]} "])
        peers, total = (f"{partition}ORDER BY {self.order(self.columns(table, it))}" for it in (1, 3))
        call = self.pick(
            [
                f"rank() OVER ({peers})",
                f"{self.aggregate(table)} OVER ({self.pick([partition, peers])})",
                f"{self.aggregate(table)} OVER ({peers} RANGE BETWEEN {self.pick(FRAMES)})",
                f"{self.aggregate(table)} OVER ({total} ROWS BETWEEN {self.pick(FRAMES)})",
                f"{self.pick(['row_number()', f'lag({table}.a)'])} OVER ({total})",
            ]
        )
        return f"CAST({call} AS BIGINT)"

    def groups(self, source: str, table: str) -> str:
        """Return an aggregation with up to two keys."""
        keys = self.columns(table, self.pick([0, 1, 2, 2]))
        calls = [f"CAST({self.aggregate(table)} AS BIGINT)" for _ in range(3 - len(keys))]
        grouping = f" GROUP BY {self.pick(['{}', '{}', 'ROLLUP ({})', 'CUBE ({})'])}".format(", ".join(keys))
        return f"SELECT {self.outputs(keys + calls)} FROM {source}{self.where(table)}{grouping if keys else ''}"

    def relation(self, depth: int) -> str:
        """Return a table or a subquery."""
        if depth == 0:
            return self.pick(list(TABLES))
        t, u = next(self.aliases), next(self.aliases)
        source, other = f"{self.relation(depth - 1)} {t}", f"{self.relation(self.random.randrange(depth))} {u}"
        values = self.outputs([self.value(t) for _ in COLUMNS])
        match = f"{self.columns(t, 1)[0]} = {self.columns(u, 1)[0]}"
        side, either = self.pick(["", "", "LEFT", "RIGHT", "FULL"]), self.pick([t, u])
        joined = self.outputs([self.value(it) for it in (t, u, either)])
        combination = self.pick(["UNION ALL", "UNION ALL", "UNION", "EXCEPT", "INTERSECT ALL"])
        shapes = [
            f"SELECT {self.pick(['', 'DISTINCT '])}{values} FROM {source}{self.where(t)}",
            f"SELECT {self.outputs([*self.columns(t, 2), self.window(t)])} FROM {source}{self.where(t)}",
            self.groups(source, t),
            f"SELECT {joined} FROM {source} {side} JOIN {other} ON {match}{self.where(either)}",
            f"SELECT {values} FROM {source}{self.where(t)} {combination} SELECT * FROM {other}{self.where(u)}",
            f"SELECT * FROM {source} ORDER BY {self.order(self.columns(t))} {self.pick(LIMITS)}",
            f"SELECT * FROM {source} WHERE {self.pick(['', 'NOT '])}EXISTS (SELECT 1 FROM {other} WHERE {match})",
        ]
        return f"({self.random.choices(shapes, [2, 3, 3, 4, 2, 2, 1])[0]})"

    def query(self) -> str:
        """Return a query whose rows show their order."""
        tables = ", ".join(f"{name} AS (SELECT {text})" for name, text in TABLES.items())
        source, order = f"{self.relation(self.pick([2, 3]))} z{self.where('z')}", self.order(self.columns("z"))
        numbered = f"SELECT *, row_number() OVER (ORDER BY {order}) AS n FROM {source}"
        return f"WITH {tables} " + self.pick([numbered, f"SELECT * FROM {source} ORDER BY {order} {self.pick(LIMITS)}"])
