"""Measure two query servers against one, each pinned to one core, and the export of JSON to Iceberg on one core.

Usage: scaling.py PROGRAM [EVENTS]. PROGRAM is as in speed.py. The host needs two idle cores, and 700 bytes of
temporary space for each event. Two references show what the host allows: one query server on both cores, and DuckDB
converting the exported events to Parquet on one thread.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import islice
from pathlib import Path
from statistics import median
from time import monotonic, sleep

import duckdb
from judge import Flock, started
from speed import events, questions
from timing import compare, log_server, query_server, reference, timed

# The appends span three commit intervals.
APPENDS, APPEND_SECONDS, LAG_SECONDS_MAX = 60, 0.25, 60
# The first round fills the caches.
ROUNDS = 6
# The events in one file. The first file is exported.
FILE_EVENTS = 1_000_000


def seconds(clients: list[Callable[[str], object]], sql: str) -> list[float]:
    """Return the best time of a query on each server. They take turns, because the speed of a host can drift."""
    rounds = [[timed(partial(it, sql)).wall for it in clients] for _ in range(ROUNDS)]
    return [min(it) for it in zip(*rounds, strict=True)]


def exported_rows(table: Path) -> int:
    """Return the number of rows in the current snapshot of an Iceberg table."""
    version = (table / "metadata/version-hint.text").read_text().strip()
    metadata = json.loads((table / f"metadata/v{version}.metadata.json").read_text())
    [current] = [it for it in metadata["snapshots"] if it["snapshot-id"] == metadata["current-snapshot-id"]]
    return int(current["summary"]["total-records"])


def lags(table: Path, append_one: Callable[[], object]) -> list[float]:
    """Append records at a steady rate, and return the seconds until each is in the table."""
    before, deadline = exported_rows(table), monotonic() + APPENDS * APPEND_SECONDS + LAG_SECONDS_MAX
    acknowledged: list[float] = []
    found: list[float] = []
    while len(found) < APPENDS:
        assert monotonic() < deadline, f"only {len(found)} of {APPENDS} appends were exported"
        if len(acknowledged) < APPENDS:
            append_one()
            acknowledged.append(monotonic())
        sleep(APPEND_SECONDS)
        found += [monotonic() - it for it in acknowledged[len(found) : exported_rows(table) - before]]
    return found


def main(program: str, count: int = 20 * FILE_EVENTS) -> None:
    """Generate and load the events, then run the benchmarks."""
    first, second = (["taskset", "--cpu-list", str(core)] for core in sorted(os.sched_getaffinity(0))[:2])
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        # One server can then cache all columns.
        os.environ |= {"XDG_CACHE_HOME": folder, "PYRALOG__QUERY__MAX_MEMORY": "6GiB"}
        server, lines = stack.enter_context(log_server(program, folder)), events(count + APPENDS)
        file = Path(folder) / "events.ndjson"

        def run(*command: str) -> None:
            subprocess.run([*command, "--server", server], check=True, stdout=subprocess.DEVNULL)

        def produce(records: int) -> None:
            with file.open("w") as out:
                out.writelines(islice(lines, records))
            run(program, "produce", "events", str(file))

        run(program, "log", "create", "events", "--partitions", "1")
        produce(min(count, FILE_EVENTS))
        export = f"CREATE ICEBERG TABLE lake FROM events LOCATION '{folder}/lake/events'"
        copy = f"COPY (FROM read_json('{file}')) TO '{folder}/duck.parquet' (COMPRESSION zstd)"
        duck = duckdb.connect(config={"threads": 1})
        took, _ = compare("to Parquet", partial(run, *first, program, "sql", export), partial(reference, duck, copy), 1)
        print(f"Iceberg conversion with schema inference: {file.stat().st_size / 1e6 / took.wall:.1f} MB/s", flush=True)
        serve = [*first, "env", f"PYRALOG__QUERY__ICEBERG_ROOTS={folder}/lake", program, "sql", "--serve"]
        with started([*serve, "--listen", "127.0.0.1:0", "--server", server], "listening console"):
            found = lags(Path(folder) / "lake/events", partial(produce, 1))
        print(f"Iceberg lag: median {median(found):.1f} s, maximum {max(found):.1f} s", flush=True)

        for start in range(FILE_EVENTS, count, FILE_EVENTS):
            produce(min(count - start, FILE_EVENTS))
        run(program, "sql", "ANALYZE events")
        serve, flock = [program, "sql", "--server", server], Flock(stack, program, server)
        one, both = (stack.enter_context(query_server([*it, *serve])) for it in (first, []))
        two = stack.enter_context(query_server([*first, *serve, *Flock.OPTIONS]))
        flock.start(*second).wait_for_servers(2)
        while "servers=2," not in str(two("EXPLAIN ANALYZE SELECT count(*) FROM probe")):
            sleep(0.1)
        queries = questions("events", "date_part('hour', to_timestamp_micros(time_us))")
        times = {f"query {number}": seconds([one, two, both], sql) for number, sql in enumerate(queries, 1)}
        times["total"] = [sum(it) for it in zip(*times.values(), strict=True)]
        for name, (alone, shared, cores) in times.items():
            speedups = f"speedup {alone / shared:.2f}; one server on both cores {alone / cores:.2f}"
            print(f"{name:8} one server {alone:6.3f} s, two servers {shared:6.3f} s, {speedups}")


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
