"""Runs each generated query in every form, and compares all results with PostgreSQL's.

The forms are a table, a log and a Parquet file; literals and parameters; the point path and the general one; and the
plan with and without the optimizer. Only the command line reads files, and only it can turn the optimizer off.
"""

import json
import re
import subprocess
import tempfile
from argparse import Namespace
from collections import Counter
from collections.abc import Callable
from datetime import datetime
from itertools import count
from pathlib import Path
from random import Random

import pyarrow as pa  # type: ignore[import-untyped]
import pyarrow.parquet as pq  # type: ignore[import-untyped]
from dml import Result, for_psql
from expressions import execute
from scripts import Statement
from servers import System
from typed_queries import COLUMNS, Queries, rows

CONSTANT = re.compile("«(.*?)»")
# DataFusion executes DISTINCT and uncorrelated subqueries only after the optimizer has rewritten them.
NEEDS_OPTIMIZER = re.compile(r"Distinct should be replaced|does not support logical expression")


def with_literals(query: str, table: str) -> Statement:
    return Statement(CONSTANT.sub(r"\1", query).replace("{t}", table), None)


def with_parameters(query: str, table: str) -> Statement:
    """Leave the type of each parameter to the server."""
    numbers = count(1)
    sql = CONSTANT.sub(lambda _: f"${next(numbers)}", query).replace("{t}", table)
    return Statement(sql, [it.strip("'") for it in CONSTANT.findall(query)])


def as_text(query: str) -> str:
    """Return a query with one column, whose text is the same in all output formats."""
    # Pyralog has no negative zero.
    row = "replace(concat(quote_nullable(c), quote_nullable(d)), $$'-0'$$, $$'0'$$)"
    return f"SELECT {row} AS row FROM ({query}) AS result"


def agree(found: Result, expected: Result) -> bool:
    if found.is_error or expected.is_error:
        return found.is_error == expected.is_error
    return sorted(map(repr, found.details)) == sorted(map(repr, expected.details))  # type: ignore[call-overload]


def run_script(command: list[str], setup: str, queries: list[str]) -> list[Result]:
    """Run queries on the command line. After an error, continue with the next one."""
    results: list[Result] = []
    while len(results) < len(queries):
        script = setup + "".join(f"{it}; SELECT 1 AS end_of_result;" for it in queries[len(results) :][:200])
        done = subprocess.run(command, input=script, text=True, capture_output=True, check=False)
        lines: list[list[str]] = []
        for line in map(json.loads, done.stdout.splitlines()):
            if "end_of_result" in line:
                results.append(Result("", lines))
                lines = []
            else:
                lines.append([line["row"]])
        if done.returncode != 0:
            results.append(Result("error", done.stderr[:300], is_error=True))
    return results


def load(ours: System, theirs: System, pyralog: Callable[..., list[str]], file: Path, random: Random) -> None:
    records = rows(random)
    for system in (ours, theirs):
        with system.connect() as connection:
            connection.execute(f"CREATE TABLE t ({', '.join(map(' '.join, COLUMNS.items()))}, PRIMARY KEY (id))")
            insert = f"INSERT INTO t VALUES ({', '.join(['%s'] * len(COLUMNS))})"
            connection.cursor().executemany(insert, [list(it.values()) for it in records])
    lines = "".join(json.dumps(it) + "\n" for it in records)
    for command, text in ((["log", "create", "events", "--partitions", "2"], ""), (["produce", "events"], lines)):
        subprocess.run(pyralog(*command), input=text, text=True, check=True, capture_output=True)
    pq.write_table(pa.Table.from_pylist([it | {"at": datetime.fromisoformat(str(it["at"]))} for it in records]), file)


def judge(ours: System, theirs: System, options: Namespace) -> int:
    random, counts = Random(options.seed), Counter[str]()
    generator = Queries(random)
    queries = [generator.next() for _ in range(options.queries)]
    server = "--server", ours.query_servers[0].environment["PYRALOG__CLIENT__SERVERS"]

    def pyralog(*arguments: str) -> list[str]:
        return [options.program, *arguments, *server]

    def compare(form: str, statement: Statement, found: Result, expected: Result) -> None:
        if found.is_error and NEEDS_OPTIMIZER.search(str(found.details)) and form == "unoptimized":
            counts["need the optimizer"] += 1
        elif agree(found, expected):
            counts["fail in both" if found.is_error else form] += 1
        else:
            counts["different"] += 1
            print(f"{for_psql(statement)} -- {form}")
            print(f"-- found:    {found[:2]!s:.600}\n-- expected: {expected[:2]!s:.600}")

    with tempfile.TemporaryDirectory() as folder, ours.connect() as left, theirs.connect() as right:
        load(ours, theirs, pyralog, file := Path(folder) / "t.parquet", random)
        valid = []
        for query in queries:
            expected = execute(right, with_literals(query, "t"))
            forms = {"table": "t", "log": "events"}
            if " WHERE id = " in query:
                forms["general path"] = "(SELECT * FROM t OFFSET 0)"
            for form, table in forms.items():
                compare(form, statement := with_literals(query, table), execute(left, statement), expected)
            statement = with_parameters(query, "t")
            # PostgreSQL finds no type for some parameters. It is not a difference if Pyralog does.
            if not (inferred := execute(right, statement)).is_error:
                compare("parameters", statement, execute(left, statement), inferred)
            if not expected.is_error:
                valid.append(as_text(query))
        wanted = [execute(right, with_literals(it, "t")) for it in valid]
        for form, setup in (("file", ""), ("unoptimized", "SET datafusion.optimizer.max_passes = 0;")):
            statements = [with_literals(it, f"'{file}'") for it in valid]
            results = run_script(pyralog("sql", "--format", "json"), setup, [it.sql for it in statements])
            for statement, found, expected in zip(statements, results, wanted, strict=True):
                compare(form, statement, found, expected)
    print(f"{len(queries)} queries: {dict(counts.most_common())}")
    return counts["different"]
