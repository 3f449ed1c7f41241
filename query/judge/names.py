"""Compare the resolution of names with DuckDB's, in nested queries whose tables, columns and aliases share few names.

Every name has random letter case. A query that DuckDB rejects is skipped.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

import duckdb

WITH = """WITH p(id, Qty) AS (VALUES (1, 5), (2, 3), (3, 3), (4, 1)), q(ID, v) AS (VALUES (2, 4), (3, 1), (5, 2)),
r(qty, V, Id) AS (VALUES (1, 2, 6), (3, 5, 2), (2, 2, 1))"""
TABLES = {"p": ["id", "qty"], "q": ["id", "v"], "r": ["qty", "v", "id"]}
NAMES = ["id", "qty", "v", "n"]
# DuckDB accepts more, such as an alias in WHERE or in the select list.
REJECTED_SHARE_MAX = 0.06


@dataclass
class Table:
    """A table in FROM. Its name is empty if it has no alias."""

    sql: str
    name: str
    columns: list[str]


class Queries:
    """Generates the queries."""

    def __init__(self, random: Random) -> None:
        """Use this source of random numbers."""
        self.random = random

    def spell(self, name: str) -> str:
        """Return a name in any case."""
        return self.random.choice([name, name.upper(), name.capitalize()])

    def column(self, tables: list[Table]) -> str:
        """Return a column of one of the tables, sometimes with the name of that table."""
        table = self.random.choice(tables)
        name = self.spell(self.random.choice(table.columns))
        return f"{self.spell(table.name)}.{name}" if table.name and self.random.random() < 0.3 else name

    def table(self, alias: str, depth: int) -> Table:
        """Return a WITH query or a subquery."""
        if depth > 0 and self.random.random() < 0.4:
            sql, columns = self.select(depth - 1)
            alias = self.random.choice([alias, ""])
            return Table(f"({sql}) {self.spell(alias)}", alias, columns)
        name = self.random.choice(list(TABLES))
        return Table(f"{self.spell(name)} {self.spell(alias)}", alias, TABLES[name])

    def source(self, depth: int) -> tuple[str, list[Table]]:
        """Return a FROM clause and its tables."""
        first, second = (self.table(alias, depth) for alias in self.random.sample("abc", 2))
        shared = [name for name in first.columns if name in second.columns]
        if self.random.random() < 0.6 or not shared:
            return first.sql, [first]
        kind = self.random.choice(["", "LEFT", "RIGHT", "FULL", "SEMI"])
        using = f"{first.sql} {kind} JOIN {second.sql} USING ({self.spell(self.random.choice(shared))})"
        return self.random.choice([using, f"{first.sql}, {second.sql}"]), [first, second]

    def condition(self, tables: list[Table], depth: int) -> str:
        """Return a comparison, or a subquery that can use the columns of the tables."""
        if depth == 0 or self.random.random() < 0.4:
            return f"{self.column(tables)} + 1 > {self.column(tables)} * {self.random.randint(0, 1)} + 1"
        source, own = self.source(0)
        inner = f"FROM {source} WHERE {self.condition(tables + own, depth - 1)}"
        return self.random.choice(
            [f"EXISTS (SELECT 1 {inner})", f"{self.column(tables)} IN (SELECT {self.column(own)} {inner})"]
        )

    def select(self, depth: int) -> tuple[str, list[str]]:
        """Return a query and the names of its columns."""
        source, tables = self.source(depth)
        names = self.random.sample(NAMES, 2)
        a, b = (self.column(tables) for _ in range(2))
        x, y = map(self.spell, names)
        key, other = (self.column([*tables, Table("", "", names)]) for _ in range(2))
        outputs = ", ".join(map(self.spell, names))
        rest = f"FROM {source} WHERE {self.condition(tables, depth)}"
        forms = [
            f"SELECT 6 - {a} AS {x}, {b} AS {y} {rest}",
            f"SELECT 6 - {a} AS {x}, {b} AS {y} {rest} ORDER BY {key}, -{other}, {outputs} LIMIT 2",
            f"SELECT DISTINCT ON ({key}) {a} % 2 AS {x}, {b} AS {y} {rest} ORDER BY {key}, {outputs}",
            f"SELECT 6 - {a} AS {x}, {b} AS {y} {rest} QUALIFY rank() OVER (ORDER BY {key}) < 3",
            f"SELECT {a} % 2 AS {x}, max({b}) AS {y} {rest} GROUP BY {self.random.choice([a, x])}",
            f"SELECT 6 - {a} AS {x}, count(*) AS {y} {rest} GROUP BY {a} HAVING {key} > 1 AND min({b}) < 4",
            f"SELECT {a} AS {x}, {b} AS {y} {rest} UNION SELECT 3, 0 ORDER BY {outputs} LIMIT 3",
        ]
        return self.random.choice(forms), names


def compare(fetch: Callable[[str], list[list[object]]], random: Random, count: int) -> int:
    """Run the queries with `fetch` and in DuckDB. Return 1 if any results differ, or if too many are errors."""
    queries, duck = Queries(random), duckdb.connect()
    compared = rejected = different = 0
    while compared < count:
        sql = f"{WITH} {queries.select(2)[0]}"
        try:
            expected = sorted(str(list(row)) for row in duck.execute(sql).fetchall())
        except duckdb.Error:
            continue
        compared += 1
        try:
            found = sorted(map(str, fetch(sql)))
        except ValueError as error:
            found = [str(error)]
            if not re.search("panic|internal", found[0], re.IGNORECASE):
                rejected += 1
                continue
        if found != expected:
            different += 1
            print(f"{sql}\n  DuckDB:  {expected}\n  Pyralog: {found}\n")
    print(f"{count} queries on names: {different} differ, {rejected} are rejected")
    return int(different > 0 or rejected > 3 + count * REJECTED_SHARE_MAX)
