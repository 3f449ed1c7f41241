"""Run the 22 TPC-H queries on three query servers, and compare their results with DuckDB's.

Usage: flock.py PROGRAM [SCALE] [SEED]. Each query must use all servers, and its shuffled bytes are printed. Then some
queries run again while a random worker is killed at a random moment.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from random import Random
from threading import Timer
from time import perf_counter
from typing import Any

import duckdb
from judge import Flock
from timing import log_server, reference
from tpch import TOOLS, are_equal, load, queries

KILLS = 6


def differs(ours: list[Any], theirs: list[Any]) -> bool:
    """Compare two results row by row."""
    pairs = (pair for rows in zip(ours, theirs, strict=True) for pair in zip(*rows, strict=True))
    return len(ours) != len(theirs) or not all(are_equal(*pair) for pair in pairs)


def main(program: str, scale: str = "0.01", seed: str = "1") -> int:
    """Generate the data and compare the results. Return the exit code."""
    random, failures = Random(int(seed)), 0
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        os.environ["XDG_CACHE_HOME"] = folder
        subprocess.run([TOOLS / "bin/tpchgen-cli", "parquet", "--quiet", "-s", scale, "-o", folder], check=True)
        duck, server = duckdb.connect(), stack.enter_context(log_server(program, folder))
        load(program, server, folder, duck)
        flock = Flock(stack, program, server)
        client, timed, shuffled = flock.start_all(3), [], 0
        for number, sql in enumerate(queries(), 1):
            start = perf_counter()
            result, warnings = client.fetch(sql), client.warnings
            timed.append((number, sql, perf_counter() - start))
            is_wrong = differs(result, reference(duck, sql))
            summary = client.fetch(f"EXPLAIN ANALYZE {sql}")[0][1].splitlines()[0]
            failures += is_wrong or bool(warnings) or not re.match("servers=3,", summary)
            print(f"query {number}: {'WRONG' if is_wrong else 'equal'}, {timed[-1][2]:.2f} s, {summary:.80} {warnings}")
            shuffled += sum(map(int, re.findall(r"bytes_shuffled=(\d+)", summary)))
        print(f"total: {sum(it[2] for it in timed):.2f} s, {shuffled / 1e6:.1f} MB shuffled", flush=True)
        for number, sql, seconds in random.sample(timed, KILLS):
            victim = flock.processes.pop(random.randrange(1, len(flock.processes)))
            killer = Timer(random.uniform(0, seconds), victim.kill)
            killer.start()
            is_wrong = differs(client.fetch(sql), reference(duck, sql))
            killer.join()
            failures += is_wrong
            print(f"query {number} with a kill: {'WRONG' if is_wrong else 'equal'}, {json.dumps(client.warnings)}")
            flock.start()
            client.wait_for_servers(3)
    return min(failures, 1)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
