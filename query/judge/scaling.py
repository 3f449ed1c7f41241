"""Measure two query servers against one, each pinned to one core, and the conversion of JSON to Iceberg on one core.

Usage: scaling.py PROGRAM [EVENTS]. PROGRAM is as in speed.py. The host needs two idle cores.
"""

import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from judge import Flock, Pyralog
from speed import ROUNDS, events, questions
from timing import log_server, timed


def seconds(client: Pyralog) -> list[float]:
    """Return the best time of each scan-and-aggregate query."""
    queries = questions("events", "date_part('hour', to_timestamp_micros(time_us))")
    return [min(timed(partial(client.fetch, sql)).wall for _ in range(ROUNDS)) for sql in queries]


def main(program: str, count: int = 10_000_000) -> None:
    """Generate and load the events, then run the benchmarks."""
    first, second = (["taskset", "--cpu-list", str(core)] for core in sorted(os.sched_getaffinity(0))[:2])
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        os.environ["XDG_CACHE_HOME"] = folder
        file, server = Path(folder) / "events.ndjson", stack.enter_context(log_server(program, folder))
        with file.open("w") as out:
            out.writelines(events(count))

        def run(*command: str) -> None:
            subprocess.run([*command, "--server", server], check=True, stdout=subprocess.DEVNULL)

        run(program, "log", "create", "events", "--partitions", "1")
        run(program, "produce", "events", str(file))
        export = f"CREATE ICEBERG TABLE lake FROM events LOCATION '{folder}/lake'"
        took = timed(partial(run, *first, program, "sql", export))
        print(f"Iceberg conversion with schema inference: {file.stat().st_size / 1e6 / took.wall:.1f} MB/s, {took}")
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
