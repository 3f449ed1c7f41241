"""Measures both systems in one run, with fsync. A ratio above 1 means that Pyralog is faster."""

import re
import subprocess
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path
from time import perf_counter

from servers import System, postgres_program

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
    # The input is prepared in advance, so that Python does not limit the load.
    chunks = [
        "".join(f"{k}\t{k % 100}\t{k * 7 % 1000}\tnote {k}\n" for k in range(at, min(at + 9999, options.rows))).encode()
        for at in range(0, options.rows, 9999)
    ]
    results = []

    def initialize(system: System) -> float:
        return float(options.scale) * 100_000 / seconds(lambda: pgbench(system, "-i", "-q", "-s", str(options.scale)))

    def transactions(system: System, *arguments: str) -> float:
        output = pgbench(system, "-n", "-c", str(options.clients), "-j", "2", "-T", str(options.seconds), *arguments)
        if "retries" in output:
            retries = re.findall(r"number of (.*(?:retried|retries|failed).*)", output)
            print(f"  {'Pyralog' if system is ours else 'PostgreSQL'}:", "; ".join(retries))
        return float(re.findall(r"tps = ([\d.]+)", output)[0])

    def load(system: System) -> float:
        with system.connect() as connection:
            connection.execute("CREATE TABLE t (k bigint PRIMARY KEY, category integer, amount integer, note text)")
            started = perf_counter()
            with connection.cursor().copy("COPY t FROM STDIN") as copy:
                for chunk in chunks:
                    copy.write(chunk)
            return float(options.rows) / (perf_counter() - started)

    def scan(system: System) -> float:
        with system.connect() as connection:
            connection.execute("ANALYZE t")
            results.append(connection.execute(SCAN).fetchall())
            return float(options.rows) / min(seconds(lambda: connection.execute(SCAN)) for _ in range(3))

    steps: dict[str, Callable[[System], float]] = {
        "pgbench -i, rows/s": initialize,
        "pgbench, transactions/s": lambda it: transactions(it, "--max-tries", "1000"),
        "point reads/s": lambda it: transactions(it, "-S", "-M", "prepared"),
        "COPY, rows/s": load,
        "grouped scan, rows/s": scan,
    }
    for name, step in steps.items():
        found, expected = step(ours), step(theirs)
        print(f"{name:24} Pyralog {found:12,.0f}  PostgreSQL {expected:12,.0f}  ratio {found / expected:.2f}")
    for server in ours.query_servers[:1]:
        status = Path(f"/proc/{server.child.pid}/status").read_text()
        print("peak resident memory of the query server:", int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) >> 10, "MiB")
    assert results[0] == results[1], "the grouped scans returned different rows"
    return 0
