"""Run the 22 TPC-H queries on Pyralog and DuckDB, and compare their times and results.

Usage: tpch.py PROGRAM parquet|logs [SCALE] [ROUNDS]. With `parquet`, both systems read the same files, and each
time includes that of the row `start`, in which Pyralog only starts and defines the tables. With `logs`,
a query server reads the columnar copies of logs with JSON records, and DuckDB reads its own tables. PROGRAM is as in
speed.py. The data comes from tpchgen-cli. The query texts come from Trino's TPC-H library, which Maven downloads.
"""

import json
import math
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import duckdb
from timing import EARLY_COMPRESSION, Timing, compare, log_server, query_server, reference, report, settle, total

TABLES = ["region", "nation", "supplier", "customer", "part", "partsupp", "orders", "lineitem"]
TOOLS = Path(sys.prefix)


def queries() -> Iterator[str]:
    """Yield the queries in order. The view of query 15 becomes a common table expression."""
    if not (TOOLS / "tpch.jar").exists():
        artifact = ["-Dartifact=io.trino.tpch:tpch:1.2", "-Dmdep.stripVersion", f"-DoutputDirectory={TOOLS}"]
        subprocess.run(["mvn", "--quiet", "dependency:copy", *artifact], check=True)
    with ZipFile(TOOLS / "tpch.jar") as jar:
        for number in range(1, 23):
            sql = jar.read(f"io/trino/tpch/queries/q{number}.sql").decode().split("\n", 1)[1]
            sql = re.sub(r"(?i)decimal '([\d.]+)'", r"CAST('\1' AS DECIMAL(15, 2))", sql)
            sql = re.sub(r"date\(('[\d-]+')\)", r"DATE \1", sql)
            yield re.sub(r"(?s)CREATE OR REPLACE VIEW (\w+) AS(.*?);", r"WITH \1 AS (\2)", sql)


def are_equal(ours: object, theirs: object) -> bool:
    """Compare two values. DuckDB computes the averages and quotients of decimals as doubles."""
    if isinstance(theirs, float | Decimal) and isinstance(ours, int | float | Decimal):
        return math.isclose(ours, theirs, rel_tol=1e-9)
    return str(ours) == str(theirs)


def run_command(command: list[str], definitions: str, sql: str) -> list[Any]:
    """Run a query in a new process. A query server does not read files."""
    output = subprocess.run([*command, "--format", "json", definitions + sql], check=True, stdout=subprocess.PIPE)
    # Parsing each line separately would take Python as long as a short query with many rows takes.
    return [row.values() for row in json.loads(b"[" + b",".join(output.stdout.splitlines()) + b"]")]


def run(name: str, ours: Callable[[], list[Any]], theirs: Callable[[], list[Any]], rounds: int) -> list[Timing]:
    """Time a query on both systems, and raise an error if the results differ."""
    results: dict[str, list[Any]] = {}
    times = compare(name, lambda: results.update(ours=ours()), lambda: results.update(theirs=theirs()), rounds)
    for rows in zip(results["ours"], results["theirs"], strict=True):
        if not all(are_equal(*values) for values in zip(*rows, strict=True)):
            raise ValueError(f"the results differ: {rows}")
    return list(times)


def load(program: str, server: str, folder: str, duck: duckdb.DuckDBPyConnection) -> None:
    """Copy each Parquet file to a DuckDB table, and to a log with columnar copies."""
    for table in TABLES:
        duck.execute(f"CREATE TABLE {table} AS FROM '{folder}/{table}.parquet'")
        duck.execute(f"COPY {table} TO '{folder}/rows.ndjson' (FORMAT json)")
        create = ["log", "create", table, "--partitions", "1"]
        for command in (create, ["produce", table, f"{folder}/rows.ndjson"], ["sql", f"ANALYZE {table}"]):
            subprocess.run([program, *command, "--server", server], check=True, stdout=subprocess.DEVNULL)


def main(program: str, storage: str, scale: str = "1", rounds: str = "3") -> int:
    """Generate the data and run the benchmark. Return the exit code."""
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        os.environ |= {"XDG_CACHE_HOME": folder, **EARLY_COMPRESSION}
        subprocess.run([TOOLS / "bin/tpchgen-cli", "parquet", "--quiet", "-s", scale, "-o", folder], check=True)
        duck = duckdb.connect(f"{folder}/duck", config={"threads": 2})
        command, tables = [program, "sql", "--max-memory", "4GiB"], ""
        if storage == "logs":
            server = stack.enter_context(log_server(program, folder))
            load(program, server, folder, duck)
            settle()
            fetch = stack.enter_context(query_server([*command, "--server", server]))
        else:
            for table in TABLES:
                duck.execute(f"CREATE VIEW {table} AS FROM '{folder}/{table}.parquet'")
                tables += f"CREATE EXTERNAL TABLE {table} STORED AS PARQUET LOCATION '{folder}/{table}.parquet';"
            fetch = partial(run_command, command, tables)
            run("start", partial(fetch, "SELECT 1"), partial(reference, duck, "SELECT 1"), int(rounds))
        times, failures = [], 0
        for number, sql in enumerate(queries(), 1):
            try:
                times.append(run(f"query {number}", partial(fetch, sql), partial(reference, duck, sql), int(rounds)))
            except (ValueError, subprocess.CalledProcessError) as error:
                failures += 1
                print(f"query {number} failed: {str(error)[-200:]}", flush=True)
        report("total", *(total(list(side)) for side in zip(*times, strict=True)))
        return min(failures, 1)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
