"""Measure two query servers against one, each pinned to one core, and the export of JSON to Iceberg on one core.

Usage: scaling.py PROGRAM [EVENTS]. PROGRAM is as in speed.py. The host needs two idle cores. The export converts a
fifth of the events.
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

from judge import Flock, Pyralog, started
from speed import ROUNDS, events, questions
from timing import log_server, timed

# The appends span three commit intervals.
APPENDS, APPEND_SECONDS, LAG_SECONDS_MAX = 60, 0.25, 60


def seconds(client: Pyralog) -> list[float]:
    """Return the best time of each scan-and-aggregate query."""
    best = []
    for sql in questions("events", "date_part('hour', to_timestamp_micros(time_us))"):
        best.append(min(timed(partial(client.fetch, sql)).wall for _ in range(ROUNDS)))
        assert not client.warnings, client.warnings
    return best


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


def main(program: str, count: int = 5_000_000) -> None:
    """Generate and load the events, then run the benchmarks."""
    first, second = (["taskset", "--cpu-list", str(core)] for core in sorted(os.sched_getaffinity(0))[:2])
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        os.environ["XDG_CACHE_HOME"] = folder
        server, lines = stack.enter_context(log_server(program, folder)), events(count + APPENDS)

        def run(*command: str) -> None:
            subprocess.run([*command, "--server", server], check=True, stdout=subprocess.DEVNULL)

        def produce(records: int) -> int:
            file = Path(folder) / "events.ndjson"
            with file.open("w") as out:
                out.writelines(islice(lines, records))
            run(program, "produce", "events", str(file))
            return file.stat().st_size

        run(program, "log", "create", "events", "--partitions", "1")
        size, export = produce(count // 5), f"CREATE ICEBERG TABLE lake FROM events LOCATION '{folder}/lake/events'"
        took = timed(partial(run, *first, program, "sql", export))
        print(f"Iceberg conversion with schema inference: {size / 1e6 / took.wall:.1f} MB/s, {took}", flush=True)
        serve = [*first, "env", f"PYRALOG__QUERY__ICEBERG_ROOTS={folder}/lake", program, "sql", "--serve"]
        with started([*serve, "--listen", "127.0.0.1:0", "--server", server], "listening console"):
            found = lags(Path(folder) / "lake/events", partial(produce, 1))
        print(f"Iceberg lag: median {median(found):.1f} s, maximum {max(found):.1f} s", flush=True)

        produce(count - count // 5)
        run(program, "sql", "ANALYZE events")
        flock = Flock(stack, program, server)
        client = flock.start(*first)
        one = seconds(client)
        flock.start(*second)
        client.wait_for_servers(2)
        two = seconds(client)
        names = [*(f"query {number + 1}" for number in range(len(one))), "total"]
        for name, alone, shared in zip(names, [*one, sum(one)], [*two, sum(two)], strict=True):
            print(f"{name:8} one server {alone:6.3f} s, two servers {shared:6.3f} s, speedup {alone / shared:.2f}")


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
