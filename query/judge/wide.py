"""Compare joins, windows, sorts and `unnest` with DuckDB, on rows whose width grows from bytes to 300 kB.

Under a low memory limit, the operators change their batch size several times during each of these queries.

Usage: wide.py PROGRAM [SEED]. Prints each query whose results differ, and then exits with code 1.
"""

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from random import Random

import duckdb

# The number of rows and the largest text of each part of a table.
PARTS = {"a": [(9000, 10), (700, 2000), (60, 30_000), (8, 300_000), (500, 10)], "b": [(40, 10), (2, 400)]}
PARTITIONED = "SET datafusion.optimizer.hash_join_single_partition_threshold"
MODES = [(1, ""), (2, ""), (3, f"{PARTITIONED} = 0; {PARTITIONED}_rows = 0;")]


def lines(random: Random, parts: list[tuple[int, int]]) -> Iterator[str]:
    """Generate the JSON lines of a table. Some keys of each table are null, repeated, or missing in the other."""
    widths = [random.randint(width // 2, width) for rows, width in parts for _ in range(rows)]
    for number, width in enumerate(widths):
        key = random.randrange(30) + len(parts) if random.random() < 0.9 else None
        text, items = random.choice("abcdef") * width, [number] * random.randrange(4)
        yield json.dumps({"id": number, "k": key, "s": text, "l": items, "o": {"t": text[:20], "n": width}}) + "\n"


def queries() -> Iterator[str]:
    """Generate queries for an integer `n` and a text `s`."""
    for left, right in [("a", "b"), ("b", "a")]:
        for condition in ["a.k = b.k", "a.k = b.k AND a.s < b.s", "a.k + b.k = 15"]:
            for kind in ["INNER", "LEFT", "RIGHT", "FULL"]:
                outputs = "coalesce(a.id, 7) * coalesce(b.id, 3) AS n, coalesce(a.s, b.s) AS s"
                yield f"SELECT {outputs} FROM {left} {kind} JOIN {right} ON {condition}"
            for test in ["EXISTS", "NOT EXISTS", "id < 5 OR EXISTS"]:
                yield f"SELECT id AS n, s FROM {left} WHERE {test} (SELECT 1 FROM {right} WHERE {condition})"
        yield f"SELECT id AS n, s FROM {left} WHERE s NOT IN (SELECT s FROM {right})"
        yield f"SELECT a.id * b.id AS n, a.s FROM {left}, {right} WHERE b.id < 3"
    yield "SELECT unnest(l) AS n, s FROM a"
    yield "SELECT e + n AS n, s || t AS s FROM (SELECT unnest(o), s, unnest(l) FROM a) u(t, n, s, e)"
    yield "SELECT x + coalesce(y, 1) AS n, s FROM (SELECT unnest([id, k]) AS y, s, unnest(l) AS x FROM a)"
    yield "SELECT count(*) AS n, s FROM a GROUP BY s"
    yield "SELECT id AS n, s FROM a ORDER BY s, id OFFSET 5000"
    for window in ["PARTITION BY id % 2000", "PARTITION BY id - id % 7"]:
        for frame in ["", "ORDER BY id", "ORDER BY id ROWS BETWEEN 2 PRECEDING AND 1 FOLLOWING"]:
            yield f"SELECT id + sum(k) OVER w AS n, max(s) OVER w AS s FROM a WINDOW w AS ({window} {frame})"
        for call in ["lag(s, 2)", "first_value(s)"]:
            for number in ["rank()", "ntile(3)"]:
                outputs = f"id * ({number} OVER w)::BIGINT AS n, {call} OVER w AS s"
                yield f"SELECT {outputs} FROM a WINDOW w AS ({window} ORDER BY id)"
    # These partitions and frames span many batches.
    for frame in [
        "ROWS BETWEEN 5 PRECEDING AND 2 PRECEDING",
        "ROWS BETWEEN 3 FOLLOWING AND 900 FOLLOWING",
        "RANGE BETWEEN 700 PRECEDING AND 40 PRECEDING",
        "GROUPS BETWEEN 1 PRECEDING AND 2 FOLLOWING",
    ]:
        window = "PARTITION BY id < 9730 ORDER BY id"
        outputs = f"sum(k) OVER (w {frame}) * coalesce(lead(k, 30) OVER w, 1) AS n, lag(s, 9) OVER w AS s"
        yield f"SELECT {outputs} FROM a WINDOW w AS ({window})"


def main(program: str, seed: int = 1) -> int:
    """Run all queries in each mode, and return the exit code."""
    random, duck, differences = Random(seed), duckdb.connect(), 0
    digests = [f"SELECT count(*), sum(n), count(s), sum(n * (length(s) + ascii(s))) FROM ({it})" for it in queries()]
    with tempfile.TemporaryDirectory() as folder:
        tables = ""
        for name, parts in PARTS.items():
            (Path(folder) / f"{name}.jsonl").write_text("".join(lines(random, parts)))
            duck.execute(f"CREATE TABLE {name} AS FROM '{folder}/{name}.jsonl'")
            tables += f"CREATE TEMP TABLE {name} AS SELECT * FROM '{folder}/{name}.jsonl';"
        expected = [duck.execute(it).fetchone() for it in digests]
        for threads, settings in MODES:
            command = [program, "sql", "--json", "--max-memory", "64MiB", "--threads", str(threads)]
            output = subprocess.check_output(command, input=settings + tables + ";".join(digests), text=True)
            found = [tuple(json.loads(it).values()) for it in output.splitlines()]
            for sql, ours, theirs in zip(digests, found, expected, strict=True):
                if ours != theirs:
                    differences += 1
                    print(f"{sql}\n  {threads} threads: {ours}, DuckDB {theirs}\n")
    print(f"{len(digests) * len(MODES)} queries on wide rows: {differences} differ from DuckDB")
    return min(differences, 1)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], *map(int, sys.argv[2:])))
