"""Run the same queries on the same records in DuckDB and Pyralog, and compare the results.

Pyralog runs each query on three logs: one whose types every query infers again, one whose types are cached, and one
with most records in a columnar copy. On the second, the words of the query have random letter case.

Usage: judge.py PROGRAM [QUERIES] [SEED] [SERVERS]. Prints each query whose results differ, and then exits with code 1.
With several servers, every query is distributed if its plan allows that.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime, timedelta, timezone
from http.client import HTTPConnection
from itertools import zip_longest
from pathlib import Path
from random import Random
from time import monotonic
from typing import Any

import duckdb
import names
from questions import CODES, TABLE, WORDS, Questions, dialects

RECORDS = 1000
COLUMNS = {
    **dict.fromkeys(["id", "small", "score", "big", "late"], "BIGINT"),
    **dict.fromkeys(["name", "code"], "VARCHAR"),
    "is_new": "BOOLEAN",
    "place": "STRUCT(city VARCHAR)",
    "tags": "BIGINT[][]",
    "seen": "TIMESTAMPTZ",
}
COLD, COPIED = "cold", "copied"
# A copy has 65,536 offsets. Padding that is deleted afterwards leaves this many of them for the records.
COPIED_RECORDS = 650
Row = tuple[str, ...]


def records(random: Random) -> Iterator[str]:
    """Generate JSON lines with missing, null, nested, late and mixed fields, long integers and timestamps."""
    for number in range(RECORDS):
        record: dict[str, Any] = {"id": number, "small": random.randint(-5, 20), "is_new": random.random() < 0.5}
        if random.random() < 0.9:
            record["name"] = random.choice(WORDS)
        record["score"] = random.randint(0, 10**6) if random.random() < 0.8 else None
        record["place"] = {"city": random.choice(["Bern", "Oslo", "Zürich"])} if random.random() < 0.8 else {}
        record["code"] = random.choice(CODES)
        record["big"] = 2**62 + random.randint(0, 5)
        record["tags"] = [[random.randint(0, 5) for _ in range(random.randint(0, 2))] for _ in range(number % 3)]
        zone = timezone(timedelta(hours=random.choice([0, 2, -5])))
        record["seen"] = datetime.fromtimestamp(1_772_323_200 + 1800 * random.randint(0, 96), zone).isoformat()
        if 600 <= number < 620:
            record["late"] = number % 7
        yield json.dumps(record, ensure_ascii=random.random() < 0.5)


def cell(value: object) -> str:
    """Format a value for comparison. Floats are rounded, because averages differ in the last digits."""
    return f"{value:.9g}" if isinstance(value, float) else str(value)


def rows(answer: list[Any]) -> list[Row]:
    """Normalize and sort the rows, whose order is unspecified."""
    return sorted(tuple(cell(value) for value in row) for row in answer)


@contextmanager
def started(command: list[str], word: str) -> Iterator[str]:
    """Start a server and yield its listening address."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            line = next(line for line in process.stdout if word in line)
            yield line.split()[-1]
        finally:
            process.terminate()


class Pyralog:
    """A client of the query server's HTTP API."""

    def __init__(self, url: str) -> None:
        """Connect to the query server at `url`."""
        self.connection = HTTPConnection(url.removeprefix("http://").rstrip("/"))
        self.warnings = ""

    def ask(self, sql: str) -> list[Row]:
        """Run a query and return its sorted rows."""
        return rows(self.fetch(sql))

    def fetch(self, sql: str) -> list[Any]:
        """Run a query and return its rows as they are."""
        self.connection.request("POST", "/sql", sql.encode(), {"Content-Type": "application/sql"})
        response = self.connection.getresponse()
        answer, self.warnings = json.loads(response.read()), response.getheader("pyralog-warning", "")
        if "the query ran again" in self.warnings:
            print(f"{sql:.200}\n  {self.warnings}\n")
        if "error" in answer:
            message = answer["error"]["message"]
            raise ValueError(message)
        return list(answer["rows"])

    def wait_for_servers(self, count: int) -> None:
        """Wait until the server distributes queries to this many servers. It needs a log named `probe`."""
        deadline = monotonic() + 60
        while f"servers={count}," not in str(self.fetch("EXPLAIN ANALYZE SELECT count(*) FROM probe")):
            if monotonic() > deadline:
                raise TimeoutError(f"the flock does not have {count} servers: {self.warnings}")


class Flock:
    """Query servers that distribute every query. They end with the stack."""

    OPTIONS = "--flock", "judge", "--distribute-records", "0"

    def __init__(self, stack: ExitStack, program: str, server: str) -> None:
        """Prepare a flock on the log server `server`."""
        self.stack = stack
        self.processes: list[subprocess.Popen[str]] = []
        self.command = [program, "sql", "--serve", "--listen", "127.0.0.1:0", "--server", server]
        self.command += self.OPTIONS
        for command in (["log", "create", "probe"], ["produce", "probe"]):
            arguments = [program, *command, "--server", server]
            subprocess.run(arguments, input=b'{"a":1}\n', check=True, stdout=subprocess.DEVNULL)

    def start(self, *prefix: str) -> Pyralog:
        """Start a member, optionally through a command such as taskset, and return its client."""
        process = subprocess.Popen([*prefix, *self.command], stdout=subprocess.PIPE, text=True)
        self.stack.enter_context(process)
        self.stack.callback(process.terminate)
        self.processes.append(process)
        assert process.stdout is not None
        return Pyralog(process.stdout.readline().split()[-1])

    def start_all(self, count: int) -> Pyralog:
        """Start the members, and return a client of the first when it uses all."""
        client, *_ = [self.start() for _ in range(count)]
        client.wait_for_servers(count)
        return client


def load(program: str, server: str, lines: list[str]) -> None:
    """Create the three logs with the same records."""

    def run(*arguments: str, text: str = "") -> None:
        command = [program, *arguments, "--server", server]
        subprocess.run(command, input=text, text=True, check=True, stdout=subprocess.DEVNULL)

    for log, durability in [(COLD, "written"), (TABLE, "synced")]:
        run("log", "create", log, "--partitions", "3", "--durability", durability)
        run("produce", log, text="".join(lines))
    padding = 2**16 - COPIED_RECORDS
    run("log", "create", COPIED, "--partitions", "1")
    run("produce", COPIED, text='{"id":0}\n' * padding + "".join(lines))
    run("sql", f"ANALYZE {COPIED}")
    run("log", "truncate", COPIED, "--yes", "--before", str(padding))


def main(program: str, questions: int = 1000, seed: int = 1, servers: int = 1) -> int:
    """Load the records into both systems and compare the results of generated queries."""
    random = Random(seed)
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "events.ndjson"
        lines = [line + "\n" for line in records(random)]
        file.write_text("".join(lines))
        os.environ["XDG_CACHE_HOME"] = folder
        duck = duckdb.connect()
        duck.execute("SET TimeZone = 'UTC'")
        duck.execute(f"CREATE TABLE {TABLE} AS SELECT * FROM read_json('{file}', columns = {COLUMNS})")
        serve = [program, "serve", "--log-level", "warn", "--listen", "127.0.0.1:0", "--http", "off"]
        serve += ["--redis", "off", "--kafka", "off"]
        serve += ["--data-dir", f"{folder}/data"]
        with started(serve, "listening native") as server:
            load(program, server, lines)
            console = [program, "sql", "--serve", "--listen", "127.0.0.1:0", "--server", server]
            with ExitStack() as stack:
                if servers > 1:
                    pyralog = Flock(stack, program, server).start_all(servers)
                else:
                    pyralog = Pyralog(stack.enter_context(started(console, "listening console")))
                assert f"({COPIED_RECORDS} copied)" in str(pyralog.ask(f"EXPLAIN SELECT * FROM {COPIED}"))
                failed = compare(pyralog, duck, Questions(random), questions)
                return failed | names.compare(pyralog.fetch, random, questions // 4)


def attempt(pyralog: Pyralog, sql: str) -> list[Row] | None:
    """Return the rows of a query, or its error as a row. Return None for a documented limit of Pyralog."""
    try:
        return pyralog.ask(sql)
    except ValueError as error:
        limits = ["overflow", "out of range", "the subquery is not supported"]  # DuckDB sums in 128 bits.
        return None if any(limit in str(error).lower() for limit in limits) else [(str(error),)]


def in_any_case(sql: str) -> str:
    """Change the case of words at random, except in quotes and in the names of nested fields."""
    random = Random(sql)

    def change(word: re.Match[str]) -> str:
        if word[0][0] in "'\"" or (sql[word.start() - 1] == "." and word[0] not in COLUMNS):
            return word[0]
        return random.choice([word[0].lower(), word[0].upper(), word[0].title()])

    return re.sub(r"""'[^']*'|"[^"]*"|\b[A-Za-z_]\w*""", change, sql)


def compare(pyralog: Pyralog, duck: duckdb.DuckDBPyConnection, questions: Questions, count: int) -> int:
    """Run `count` queries on both systems and print the differences. Return the exit code."""
    differences = refused = 0
    for _ in range(count):
        sql, reference = dialects(questions.next())
        try:
            right = rows(duck.execute(reference).fetchall())
        except duckdb.Error:
            refused += 1  # DuckDB failed, for example on an overflow, so there is no reference result.
            continue
        texts = {COLD: sql.replace(TABLE, COLD), TABLE: in_any_case(sql), COPIED: sql.replace(TABLE, COPIED)}
        results = {log: attempt(pyralog, text) for log, text in texts.items()}
        if all(found is None for found in results.values()):
            refused += 1
            continue
        for log, found in results.items():
            if found != right:
                differences += 1
                other = next((pair for pair in zip_longest(found or [], right) if pair[0] != pair[1]), None)
                print(f"{texts[log]}\n  {len(found or [])} rows, DuckDB {len(right)}; first difference: {other}\n")
                break
    print(f"{count} queries: {differences} differ from DuckDB, {refused} reach a limit or fail in DuckDB")
    return min(differences, 1)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], *map(int, sys.argv[2:])))
