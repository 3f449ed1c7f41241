"""Compare stacks of windows, sorts and limits with DuckDB, in batches of four rows.

The optimizer omits a sort if it believes that the rows already have that order. Small batches make it spread
even a few rows over several threads, as it does with large inputs. The keys of one query mostly share a prefix, and
have many ties.

Usage: orders.py PROGRAM [QUERIES] [SEED]. Prints each query whose results differ, and then exits with code 1.
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path
from random import Random

import duckdb

KEYS = ["x", "y", "z"]
FILTERS = ["", "", " WHERE id % 7 <> 1", " WHERE id + x > 3"]
LIMITS = ["", " LIMIT 3", " LIMIT 3", " LIMIT 9 OFFSET 2"]
ORDERED = [
    "SELECT string_agg(v::TEXT, ',' {0}) FROM {rows}",
    "SELECT z, string_agg(id::TEXT, ',' {0}), any_value(id {0}), sum(v) FROM {rows} GROUP BY z ORDER BY z",
    "SELECT id, row_number() OVER ({0}), lag(v) OVER ({0}) FROM {rows} ORDER BY id",
    "SELECT id, row_number() OVER (PARTITION BY z {0}), sum(v) OVER () FROM {rows} ORDER BY id",
    "SELECT id, sum(v) OVER ({0} ROWS 2 PRECEDING) FROM {rows} ORDER BY id",
]
END = "end of result"


class Query:
    """A query that grows outwards. Each of its rows has another `id`."""

    def __init__(self, random: Random) -> None:
        self.random, self.source, self.columns = random, "t", ["id", *KEYS]
        self.order = [it + random.choice(["", "", " DESC"]) for it in random.sample(KEYS, len(KEYS))]

    def keys(self, is_total: bool) -> list[str]:
        """Return sort keys, which have no ties if `is_total`."""
        order = self.order if self.random.random() < 0.9 else self.order[::-1]
        return [*order[: self.random.randint(0, 2)], "id"] if is_total else order[: self.random.randint(1, 2)]

    def window(self) -> str:
        """Return a window call whose result does not depend on the order of ties."""
        is_total = self.random.random() < 0.5
        keys, calls = self.keys(is_total), ["sum(id)", "count(*)", "max(id)", "rank()"]
        call = self.random.choice(calls + ["row_number()", "lag(id, 1, 0)"] * is_total)
        is_partitioned = len(keys) > 1 and self.random.random() < 0.4
        partition = f"PARTITION BY {keys.pop(0).split()[0]}" if is_partitioned else ""
        frame = self.random.choice(["", "", "RANGE 1 PRECEDING"]) if len(keys) == 1 and call in calls[:3] else ""
        return f"({call} OVER ({partition} ORDER BY {', '.join(keys)} {frame}))::BIGINT"

    def enclose(self) -> None:
        """Add a query around this one."""
        random, old = self.random, ", ".join(self.columns)
        items = [old]
        for _ in range(random.choice([0, 1, 1, 2])):
            self.columns.append(f"w{len(self.columns)}")
            items.append(f"{self.window()}{random.choice(['', ' + id'])} AS {self.columns[-1]}")
        source = random.choice(
            [self.source] * 6
            + [
                f"(SELECT DISTINCT {old} FROM {self.source}) d",
                f"(SELECT a.* FROM (SELECT * FROM {self.source}) a JOIN t b ON a.id = b.id + 1) j",
                f"(SELECT * FROM {self.source} WHERE x < 2 UNION ALL SELECT * FROM {self.source} WHERE x >= 2) u",
            ]
        )
        sort = random.choice(
            [""] * 6
            + [f" ORDER BY {', '.join(self.keys(True))} LIMIT {it}" for it in ["30", "30 OFFSET 2"]]
            + [f" ORDER BY {', '.join(self.keys(False))}{it}" for it in ["", " LIMIT 100"]]
        )
        self.source = f"(SELECT {', '.join(items)} FROM {source}{random.choice(FILTERS)}{sort}) q"

    def inherit(self) -> tuple[str, str]:
        """Return a statement that relies on the order of a subquery, and its equivalent with an explicit order."""
        random, order = self.random, f"ORDER BY {', '.join(self.keys(True))}"
        rows = f"SELECT *, {self.columns[-1]} + 1 AS v FROM {self.source} {order}{random.choice(LIMITS)}"
        rows, statement = f"({rows}) s{random.choice(FILTERS)}", random.choice(ORDERED)
        return statement.format("", rows=f"(SELECT id, z, v FROM {rows}) r"), statement.format(order, rows=rows)

    def finish(self) -> str:
        """Return a statement whose rows have only one correct order."""
        last, limit, kind = self.columns[-1], self.random.choice(LIMITS), self.random.random()
        if kind < 0.2:
            keys, order = ", ".join(it.split()[0] for it in self.order[:2]), ", ".join(self.order[:2])
            return f"SELECT {keys}, sum({last}), count(*) FROM {self.source} GROUP BY {keys} ORDER BY {order}{limit}"
        if kind < 0.3:
            numbered = f"SELECT *, row_number() OVER (ORDER BY {self.order[0]}) AS n, id + 1 AS m FROM {self.source}"
            counted = f"SELECT n, m, count(*) OVER (ORDER BY {self.order[0]}) AS c FROM ({numbered}) n WHERE m > 0"
            return f"SELECT n, c FROM ({counted}) c ORDER BY n{limit}"
        return f"SELECT * FROM {self.source} ORDER BY {', '.join(self.keys(True))}{limit}"


def generate(random: Random) -> tuple[str, str]:
    """Return a random statement, in the forms for Pyralog and for DuckDB."""
    query = Query(random)
    for _ in range(random.randint(1, 3)):
        query.enclose()
    if random.random() < 0.25:
        return query.inherit()
    statement = query.finish()
    return statement, statement


def main(program: str, count: int = 300, seed: int = 1) -> int:
    """Run the queries, and return the exit code."""
    random, duck = Random(seed), duckdb.connect()
    rows = [{"id": it} | {key: random.randrange(4) for key in KEYS} for it in random.sample(range(60), 60)]
    queries, references = zip(*(generate(random) for _ in range(count)), strict=True)
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "t.jsonl"
        path.write_text("".join(json.dumps(it) + "\n" for it in rows))
        view = f"CREATE VIEW t AS SELECT id, x, y, z FROM '{path}';"
        duck.execute(view)
        expected = [duck.execute(it).fetchall() for it in references]
        script = f"SET datafusion.execution.batch_size = 4; {view}"
        script += "".join(f"{it}; SELECT '{END}';" for it in queries)
        output = subprocess.check_output([program, "sql", "--json", "--threads", "3"], input=script, text=True)
    found, differences = (tuple(json.loads(it).values()) for it in output.splitlines()), 0
    for sql, theirs in zip(queries, expected, strict=True):
        ours = list(iter(found.__next__, (END,)))
        if ours != theirs:
            differences += 1
            print(f"{sql}\n  ours:   {ours}\n  DuckDB: {theirs}\n")
    print(f"{count} queries on ordered rows: {differences} differ from DuckDB")
    return min(differences, 1)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], *map(int, sys.argv[2:])))
