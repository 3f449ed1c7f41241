"""Measures both systems in one run, with fsync. A ratio above 1 means that Pyralog is faster."""

import random
import re
import subprocess
from argparse import Namespace
from collections.abc import Callable
from functools import cache
from itertools import islice
from pathlib import Path
from time import perf_counter

from servers import Process, System, postgres_program, wait

# The steps `transactions` and `reads` need `init`. The steps `scan` and `changed` need `copy`.
STEPS = ["init", "transactions", "reads", "copy", "shuffled", "scan", "changed", "memory"]
MEMORY_MIB = 256
WIDE_ROW_BYTES = 900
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


def peak_mib(server: Process) -> int:
    status = Path(f"/proc/{server.child.pid}/status").read_text()
    return int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) >> 10


def memory(system: System, rows: int) -> int:
    """Print the peak memory of operations on a table of wide rows, and return how many of them exceed the limit."""
    server = system.query_servers[0]
    server.command += ["--max-memory", f"{MEMORY_MIB}MiB"]
    server.restart()

    def execute(sql: str) -> None:
        with system.connect() as connection:
            connection.execute(sql)

    def load() -> None:
        source = random.Random(1)
        with system.connect() as connection, connection.cursor().copy("COPY wide FROM STDIN") as copy:
            for key in range(rows):
                copy.write(f"{key}\t{key * 7919 % rows}\t{source.randbytes(WIDE_ROW_BYTES // 2).hex()}\n")

    def rebuild() -> None:
        server.restart_without_cache()
        execute("SELECT code FROM wide WHERE k = 1")

    def scan() -> None:
        with system.connect() as connection:
            totals = connection.execute("SELECT count(*), sum(length(body)) FROM wide").fetchall()
            assert totals == [(rows, rows * WIDE_ROW_BYTES)], totals

    def first_scan() -> None:
        scan()
        for _ in wait("the Parquet file"):
            if any(server.directory.glob(f"cache/**/columns/*-{rows}.*parquet")):
                break

    execute("CREATE TABLE wide (k bigint PRIMARY KEY, code bigint, body text)")
    operations: dict[str, Callable[[], None]] = {
        "COPY": load,
        "CREATE INDEX": lambda: execute("CREATE INDEX ON wide (code)"),
        "rebuild from the log": rebuild,
        "first scan": first_scan,
        "later scan": scan,
    }
    excesses = 0
    for name, operation in operations.items():
        # This resets the peak to the current size.
        Path(f"/proc/{server.child.pid}/clear_refs").write_text("5")
        print(f"{name:24} {seconds(operation):6.1f} s, peak resident memory {(peak := peak_mib(server))} MiB")
        excesses += peak > MEMORY_MIB
    return excesses


def judge(ours: System, theirs: System, options: Namespace) -> int:
    results = []
    # An idle query server also applies every load to its own copy, which would take CPU time from the next step.
    for idle in ours.query_servers[1:]:
        idle.stop()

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
    for name, step in (steps[it] for it in options.steps if it != "memory"):
        found, expected = step(ours), step(theirs)
        print(f"{name:24} Pyralog {found:12,.0f}  PostgreSQL {expected:12,.0f}  ratio {found / expected:.2f}")
    for server in ours.query_servers[:1]:
        print("peak resident memory of the query server:", peak_mib(server), "MiB")
    assert results[::2] == results[1::2], "the grouped scans returned different rows"
    return memory(ours, options.wide_rows) if "memory" in options.steps and ours.query_servers else 0
