"""Benchmark DuckDB and Pyralog with the same queries on the same events.

Usage: speed.py PROGRAM [EVENTS]. Measures raw text (a JSON Lines file and a log), then columnar data (a DuckDB
table and the log's copies). PROGRAM is a release build of `pyralog`, with `pyralog-query` in the same directory.
The first query on raw text includes schema inference. A log is written with direct I/O, so that query reads from the
disk. It is compared with DuckDB twice: with DuckDB's file in the page cache, and with that file evicted.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from random import Random

import duckdb
from timing import Timing, compare, log_server, query_server, reference, report, timed, total

ROUNDS = 3
KINDS = ["like", "like", "like", "follow", "follow", "post", "post", "share", "block"]
NEW = "WHERE kind = 'commit' AND item.operation = 'create'"


def questions(table: str, hour: str) -> list[str]:
    """Return the benchmark queries for a table."""
    return [
        f"SELECT item.kind AS k, count(*) AS n FROM {table} GROUP BY 1 ORDER BY 2 DESC",
        f"SELECT item.kind AS k, count(*) AS n, count(DISTINCT author) AS a FROM {table} {NEW} GROUP BY 1 ORDER BY 2",
        f"SELECT item.kind AS k, {hour} AS h, count(*) AS n FROM {table} {NEW} GROUP BY 1, 2 ORDER BY 2, 1",
        f"SELECT author, min(time_us) AS t FROM {table} {NEW} AND item.kind = 'post' GROUP BY 1 ORDER BY 2 LIMIT 3",
        f"SELECT author, max(time_us) - min(time_us) AS t FROM {table} {NEW} AND item.kind = 'post' "
        "GROUP BY 1 ORDER BY 2 DESC LIMIT 3",
    ]


def events(count: int) -> Iterator[str]:
    """Generate JSON lines of about 460 bytes. Authors are skewed, and an event's fields depend on its kind."""
    random = Random(1)
    for number in range(count):
        author, noise = int(200_000 * random.random() ** 3), f"{random.getrandbits(512):0128x}"
        time = 1_767_225_600_000_000 + number * 8640
        head = f'{{"author":"author:{author:024x}","time_us":{time},"kind":"{"commit" if number % 100 else "identity"}"'
        if number % 100 == 0:
            yield f'{head},"name":"{noise[:12]}.example"}}\n'
            continue
        kind, operation = random.choice(KINDS), "create" if number % 40 else "delete"
        subject = f'"subject":{{"id":"{noise}","at":"{noise[:50]}"}}'
        text = f'"text":"{noise} {noise[:60]}"' if kind == "post" else subject
        yield (
            f'{head},"item":{{"revision":"{noise[:13]}","operation":"{operation}","kind":"{kind}","key":"{noise[13:26]}",'
            f'"content":{{{text},"languages":["en"],"made":"2026-01-01T00:00:00.000Z"}},"id":"{noise[:60]}"}}}}\n'
        )


def measure(name: str, command: list[str], duck: duckdb.DuckDBPyConnection, table: str) -> Timing:
    """Compare a newly started query server with this DuckDB table. Return the time of its first query."""
    ours = questions("events", "date_part('hour', to_timestamp_micros(time_us))")
    theirs = questions(table, "hour(make_timestamp(time_us))")
    with query_server(command) as ask:
        ask_duck = partial(reference, duck)
        first, _ = compare(f"{name} first", partial(ask, ours[0]), partial(ask_duck, theirs[0]), 1)
        times = [
            compare(f"{name} {index + 1}", partial(ask, ours[index]), partial(ask_duck, theirs[index]), ROUNDS)
            for index in range(len(ours))
        ]
        report(f"{name} total", *(total(list(side)) for side in zip(*times, strict=True)))
    return first


def first_from_disk(file: Path) -> Timing:
    """Evict a file from the page cache, and time the first query of a new DuckDB on it."""
    with file.open() as opened:
        os.fsync(opened.fileno())
        os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    duck = duckdb.connect(config={"threads": 2})
    return timed(partial(reference, duck, questions(f"read_json('{file}')", "")[0]))


def main(program: str, count: int = 1_000_000) -> None:
    """Generate and load the events, then run the benchmark."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "events.ndjson"
        with file.open("w") as out:
            out.writelines(events(count))
        duck = duckdb.connect(f"{folder}/duck")
        duck.execute("SET threads = 2")
        with log_server(program, folder) as server:
            subprocess.run([program, "log", "create", "events", "--partitions", "1", "--server", server], check=True)
            subprocess.run([program, "produce", "events", str(file), "--server", server], check=True)
            sql = [program, "sql", "--server", server]
            os.environ["XDG_CACHE_HOME"] = "/proc/none"  # An unwritable cache directory disables copies.
            first = measure("raw", sql, duck, f"read_json('{file}')")
            report("first, disk", first, first_from_disk(file))
            os.environ["XDG_CACHE_HOME"] = folder
            analyze = partial(subprocess.run, [*sql, "ANALYZE events"], check=True)
            create = partial(reference, duck, f"CREATE TABLE events AS FROM read_json('{file}')")
            compare("to columns", analyze, create, 1)
            measure("columns", sql, duck, "events")


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
