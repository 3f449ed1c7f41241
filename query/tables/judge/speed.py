"""Measures both systems in one run, with fsync. A ratio above 1 means that Pyralog is faster."""

import re
import subprocess
from argparse import Namespace
from collections.abc import Callable
from functools import cache
from itertools import islice
from pathlib import Path
from time import perf_counter

from servers import System, postgres_program

# The steps `transactions` and `reads` need `init`. The steps `scan` and `changed` need `copy`.
STEPS = ["init", "transactions", "reads", "copy", "shuffled", "scan", "changed"]
SCAN = "SELECT category, count(*), sum(amount) FROM t GROUP BY category ORDER BY category"


def pgbench(system: System, *arguments: str) -> str:
    done = subprocess.run([postgres_program("pgbench"), *arguments, system.url()], text=True, capture_output=True)
    if done.returncode:
        raise RuntimeError(f"pgbench {arguments}: {done.stderr}")
    return done.stdout


def seconds(step: Callable[[], object]) -> float:
    started = perf_counter()
    step()
    return perf_counter() - started


def judge(ours: System, theirs: System, options: Namespace) -> int:
    results = []

    def initialize(system: System) -> float:
        return float(options.scale) * 100_000 / seconds(lambda: pgbench(system, "-i", "-q", "-s", str(options.scale)))

    def transactions(system: System, *arguments: str) -> float:
        output = pgbench(system, "-n", "-c", str(options.clients), "-j", "2", "-T", str(options.seconds), *arguments)
        if "retries" in output:
            retries = re.findall(r"number of (.*(?:retried|retries|failed).*)", output)
            print(f"  {'Pyralog' if system is ours else 'PostgreSQL'}:", "; ".join(retries))
        return float(re.findall(r"tps = ([\d.]+)", output)[0])

    @cache
    def chunks(stride: int) -> list[bytes]:
        """Prepare the input in advance, so that Python does not limit the load. A large prime stride shuffles it."""
        keys = (number * stride % options.rows for number in range(options.rows))
        lines = (f"{k}\t{k % 100}\t{k * 7 % 1000}\tnote {k}\n" for k in keys)
        return list(iter(lambda: "".join(islice(lines, 9999)).encode(), b""))

    def load(system: System, table: str, data: list[bytes]) -> float:
        with system.connect() as connection:
            connection.execute(f"CREATE TABLE {table} (k bigint PRIMARY KEY, category int, amount int, note text)")
            started = perf_counter()
            with connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                for chunk in data:
                    copy.write(chunk)
            return float(options.rows) / (perf_counter() - started)

    def scan(system: System, *preparations: str) -> float:
        with system.connect() as connection:
            for statement in preparations:
                connection.execute(statement)
            results.append(connection.execute(SCAN).fetchall())
            return float(options.rows) / min(seconds(lambda: connection.execute(SCAN)) for _ in range(3))

    changes = ("UPDATE t SET amount = 0 WHERE k % 2000 = 1", "DELETE FROM t WHERE k % 2000 = 1002")
    steps: dict[str, tuple[str, Callable[[System], float]]] = {
        "init": ("pgbench -i, rows/s", initialize),
        "transactions": ("pgbench, transactions/s", lambda it: transactions(it, "--max-tries", "1000")),
        "reads": ("point reads/s", lambda it: transactions(it, "-S", "-M", "prepared")),
        "copy": ("COPY, rows/s", lambda it: load(it, "t", chunks(1))),
        "shuffled": ("COPY shuffled, rows/s", lambda it: load(it, "shuffled", chunks(2_654_435_761))),
        "scan": ("grouped scan, rows/s", lambda it: scan(it, "ANALYZE t")),
        "changed": ("0.1 % changed, rows/s", lambda it: scan(it, *changes)),
    }
    for name, step in map(steps.__getitem__, options.steps):
        found, expected = step(ours), step(theirs)
        print(f"{name:24} Pyralog {found:12,.0f}  PostgreSQL {expected:12,.0f}  ratio {found / expected:.2f}")
    for server in ours.query_servers[:1]:
        status = Path(f"/proc/{server.child.pid}/status").read_text()
        print("peak resident memory of the query server:", int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) >> 10, "MiB")
    assert results[::2] == results[1::2], "the grouped scans returned different rows"
    return 0
