"""Time the queries in `workloads` on Pyralog and on DuckDB's own tables, and compare their results.

`weblog` analyzes an access log, and `parcels` a star schema. Pyralog reads the same rows from logs of JSON records,
from tables, or from Parquet files. With files, DuckDB reads them too, and Pyralog's times include the start of `pyralog
sql`. `dashboard` repeats some queries on the access log while it grows. PROGRAM is as in speed.py.
"""

import argparse
import json
import math
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import datetime
from decimal import Decimal
from functools import partial
from pathlib import Path
from statistics import geometric_mean
from typing import Any

import duckdb
import psycopg
from judge import started
from timing import EARLY_COMPRESSION, Timing, log_server, reference, settle, timed

SOURCES = {"weblog": ["logs", "parquet"], "parcels": ["tables", "logs", "parquet"], "dashboard": ["logs"]}
DASHBOARD = "totals|by-status|by-host-method|by-country|by-agent|per-hour|error-rate|like-agent|browsers|histogram"
MACROS = """
CREATE MACRO scaled(count) AS ceil(count * {scale})::BIGINT;
CREATE MACRO draw(n, salt, count) AS (hash(hash(n) % 1000000007 * 64 + salt) % count::UBIGINT)::BIGINT;
CREATE MACRO skewed(n, salt, count) AS floor(count * pow(draw(n, salt, 1000000) / 1000000, 3))::BIGINT;
CREATE MACRO pick(n, salt, choices) AS choices[1 + draw(n, salt, len(choices))];
"""
type Fetch = Callable[[str], list[Any]]


def text_of(name: str) -> str:
    """Return a file of the directory `workloads`."""
    return (Path(__file__).parent / "workloads" / f"{name}.sql").read_text()


def queries(workload: str, pattern: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the text of each query whose name matches."""
    for name, sql in re.findall(r"(?ms)^-- (\S+)\n(.*?);$", text_of(workload)):
        if re.fullmatch(pattern, name):
            yield name, sql


def are_equal(ours: object, theirs: object) -> bool:
    """Compare two values. DuckDB computes the averages and quotients of decimals as doubles."""
    if isinstance(theirs, float | Decimal) and isinstance(ours, int | float | Decimal | str):
        return math.isclose(float(ours), theirs, rel_tol=1e-7)
    if isinstance(theirs, datetime) and isinstance(ours, str):
        return datetime.fromisoformat(ours) == theirs
    return ours == theirs or str(ours) == str(theirs)


def difference(ours: list[Any], theirs: list[Any]) -> str | None:
    """Describe the first difference between two results."""
    if len(ours) != len(theirs):
        return f"{len(ours)} rows instead of {len(theirs)}"
    pairs = zip(ours, theirs, strict=True)
    return next((f"{a} instead of {b}" for a, b in pairs if not all(map(are_equal, a, b, strict=True))), None)


class Bench:
    """DuckDB, a log server and a query server, which have their files in one directory and end with the stack."""

    def __init__(self, stack: ExitStack, program: str, folder: str) -> None:
        """Start the servers."""
        os.environ |= {"XDG_CACHE_HOME": folder, **EARLY_COMPRESSION}
        self.program, self.folder = program, folder
        self.duck = duckdb.connect(f"{folder}/duck", config={"threads": 2})
        self.duck.execute("SET TimeZone = 'UTC'")
        os.environ["PYRALOG__CLIENT__SERVERS"] = stack.enter_context(log_server(program, folder))
        self.sql = [program, "sql", "--max-memory", "4GiB", "--threads", "2"]
        serve = [*self.sql, "--serve", "--listen", "127.0.0.1:0", "--postgres", "127.0.0.1:0"]
        host, port = stack.enter_context(started(serve, "listening postgres")).split(":")
        self.postgres = psycopg.connect(host=host, port=port, dbname="pyralog", autocommit=True, prepare_threshold=None)
        stack.enter_context(self.postgres)

    def fetch(self, sql: str) -> list[Any]:
        """Run a query on the query server."""
        return self.postgres.execute(sql.encode()).fetchall()

    def fetch_once(self, definitions: str, sql: str) -> list[Any]:
        """Run a query in a new process."""
        printed = subprocess.run([*self.sql, "--format", "csv", definitions + sql], check=True, capture_output=True)
        return [[cell or None for cell in line.split(",")] for line in printed.stdout.decode().splitlines()[1:]]

    def command(self, *arguments: str) -> None:
        """Run a command of `pyralog`."""
        subprocess.run([self.program, *arguments], check=True, stdout=subprocess.DEVNULL)

    def produce(self, log: str, rows: str) -> None:
        """Append the rows of a DuckDB query to a log."""
        options = "FORMAT json, TIMESTAMPFORMAT '%Y-%m-%dT%H:%M:%S.%gZ'"
        self.duck.execute(f"COPY ({rows}) TO '{self.folder}/rows.ndjson' ({options})")
        self.command("produce", log, f"{self.folder}/rows.ndjson")

    def load(self, table: str, source: str) -> None:
        """Copy a table of DuckDB to Pyralog."""
        if source == "logs":
            self.command("log", "create", table, "--partitions", "1")
            self.produce(table, f"FROM {table}")
            self.command("sql", f"ANALYZE {table}")
        elif source == "tables":
            columns = [f"{name} {kind}" for name, kind, *_ in reference(self.duck, f"DESCRIBE {table}")]
            columns[0] += " PRIMARY KEY"
            self.postgres.execute(f"CREATE TABLE {table} ({', '.join(columns)})".encode())
            self.duck.execute(f"COPY {table} TO '{self.folder}/rows.csv' (HEADER false)")
            with self.postgres.cursor().copy(f"COPY {table} FROM STDIN (FORMAT csv)".encode()) as copy:
                copy.write(Path(f"{self.folder}/rows.csv").read_bytes())
            self.postgres.execute(f"ANALYZE {table}".encode())
        else:
            self.duck.execute(f"COPY {table} TO '{self.folder}/{table}.parquet'; DROP TABLE {table}")
            self.duck.execute(f"CREATE VIEW {table} AS FROM '{self.folder}/{table}.parquet'")

    def prepare(self, workload: str, source: str, scale: float) -> Fetch:
        """Generate and load the data, unless the directory has it. Return the function that runs a query on it."""
        tables = re.findall(r"CREATE TABLE (\w+)", text_of(f"{workload}.data"))
        if not reference(self.duck, "SHOW TABLES"):
            self.duck.execute(MACROS.format(scale=scale) + text_of(f"{workload}.data") + "CHECKPOINT")
            for table in tables:
                self.load(table, source)
        define = "CREATE EXTERNAL TABLE {0} STORED AS PARQUET LOCATION '{1}/{0}.parquet';"
        definitions = "".join(define.format(it, self.folder) for it in tables)
        return partial(self.fetch_once, definitions) if source == "parquet" else self.fetch

    def grow(self, count: int) -> None:
        """Append as many requests again, one day later, on both systems."""
        rows = f"SELECT * REPLACE (ts + interval '1 day' AS ts) FROM requests ORDER BY requests.ts DESC LIMIT {count}"
        self.produce("requests", rows)
        self.duck.execute(f"INSERT INTO requests {rows}")


def measure(fetch: Fetch, theirs: Fetch, sql: str, rounds: int) -> tuple[Timing, Timing]:
    """Run a query on both systems alternately, and return the best times. Raise an error if the results differ."""
    results: list[list[Any]] = [[], []]
    steps = [lambda: results.__setitem__(0, fetch(sql)), lambda: results.__setitem__(1, theirs(sql))]
    times = [(timed(steps[0]), timed(steps[1])) for _ in range(rounds)]
    if found := difference(*results):
        raise ValueError(found)
    return min(it[0] for it in times), min(it[1] for it in times)


def run(bench: Bench, options: argparse.Namespace) -> int:
    """Run a workload, and return the number of queries that have failed."""
    is_dashboard = options.workload == "dashboard"
    workload = "weblog" if is_dashboard else options.workload
    fetch = bench.prepare(workload, options.source, options.scale)
    settle()
    if not is_dashboard:
        # Each round must read the rows, as the first run of a query does.
        bench.postgres.execute("SET enable_memoize = off")
    chosen, ratios = list(queries(workload, DASHBOARD if is_dashboard else options.only)), {}
    # DuckDB's `~` must match the whole text.
    theirs: Fetch = lambda sql: reference(bench.duck, re.sub(r"(\w+) ~ ('.*?')", r"regexp_matches(\1, \2)", sql))  # noqa: E731
    for _ in range(options.rounds if is_dashboard else 0):
        for _, sql in chosen:
            fetch(sql)
        bench.grow(round(20_000 * options.scale))
    for name, sql in chosen:
        try:
            ours, duck = measure(fetch, theirs, sql, 1 if is_dashboard else options.rounds)
        except (ValueError, psycopg.Error, subprocess.CalledProcessError) as error:
            print(f"{name:22} failed: {str(error)[-300:]}", flush=True)
            continue
        ratios[name] = ours.wall / duck.wall
        times = f"{ours.wall * 1000:7.1f} ms ({ours.cpu * 1000:5.0f} CPU)  DuckDB {duck.wall * 1000:6.1f} ms"
        print(f"{name:22} {times} ({duck.cpu * 1000:4.0f} CPU)  ratio {ratios[name]:5.2f}", flush=True)
    worst = sorted(ratios, key=ratios.__getitem__, reverse=True)[:5]
    summary = {"geometric mean": geometric_mean(ratios.values()), **{it: ratios[it] for it in worst}}
    print(json.dumps({name: round(ratio, 2) for name, ratio in summary.items()}))
    return len(chosen) - len(ratios)


def main() -> int:
    """Run the benchmark, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("workload", choices=SOURCES)
    parser.add_argument("source", nargs="?", choices=SOURCES["parcels"])
    parser.add_argument("--scale", type=float, default=1, help="the factor for the sizes of the large tables")
    parser.add_argument("--rounds", type=int, default=3, help="the runs of each query, of which the fastest counts")
    parser.add_argument("--only", default=".*", help="a pattern for the names of the queries")
    parser.add_argument("--keep", help="a directory that keeps the data of this workload and source for later runs")
    options = parser.parse_args()
    options.source = options.source or SOURCES[options.workload][0]
    if options.source not in SOURCES[options.workload]:
        parser.error(f"the sources of {options.workload} are {', '.join(SOURCES[options.workload])}")
    with ExitStack() as stack:
        folder = options.keep or stack.enter_context(tempfile.TemporaryDirectory())
        Path(folder).mkdir(exist_ok=True)
        return min(run(Bench(stack, options.program, folder), options), 1)


if __name__ == "__main__":
    sys.exit(main())
