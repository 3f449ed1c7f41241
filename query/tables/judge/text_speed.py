"""Measures searches in a log through the PostgreSQL port, with its index and with `enable_indexscan = off`.

Each line has a unique id, so the term dictionaries are as large as those of real logs. It fails if a rare word takes
more than 50 ms or more than a hundredth of a scan.
"""

import random
from argparse import Namespace
from collections.abc import Iterator
from statistics import median
from time import perf_counter

from servers import Connection, System
from text import run

MESSAGES = ["request completed", "cache miss for key", "connection refused by upstream", "retrying after timeout"]
RARE = "SELECT _offset, value FROM lines WHERE match(value, '{}')"
QUERIES = {
    "rare word": RARE.format("zeppelin"),
    "unique id": RARE.format("c0ffee00c0ffee00"),
    "absent word": RARE.format("unheard"),
    "rare and frequent": RARE.format("zeppelin info"),
    "prefix": RARE.format("zeppe*"),
    "fuzzy": RARE.format("zepelin~"),
    "address": "SELECT count(*) FROM lines WHERE match(value, '10.1.77.7')",
    "frequent word": "SELECT count(*) FROM lines WHERE match(value, 'refused')",
    "ranked": "SELECT _offset, bm25(value, 'zeppelin') FROM lines WHERE match(value, 'zeppelin') ORDER BY 2 DESC, 1",
}


def lines(numbers: range, total: int) -> Iterator[str]:
    """Generate lines of about 130 bytes. Ten of them have the rare word."""
    source = random.Random(numbers.start)
    for number in numbers:
        bits = source.getrandbits(64)
        trace = 0xC0FFEE00C0FFEE00 if number == total // 3 else bits
        message = "zeppelin sighted" if number % (total // 10) == total // 23 else MESSAGES[bits % 4]
        yield (
            f"2026-01-01T{number // 3600 % 24:02}:{number // 60 % 60:02}:{number % 60:02}Z INFO {message} "
            f"trace={trace:016x} ip=10.{bits >> 2 & 3}.{bits >> 8 & 255}.{bits >> 16 & 255} "
            f"path=/api/items/{bits >> 24 & 4095} ms={bits >> 40 & 511}"
        )


def measure(connection: Connection, sql: str, runs: int) -> tuple[list[float], object]:
    times = []
    for _ in range(runs):
        started = perf_counter()
        rows = connection.execute(sql).fetchall()
        times.append(1000 * (perf_counter() - started))
    return times, rows


def judge(ours: System, _: System, options: Namespace) -> int:
    total, failures = options.lines, 0
    run(ours, options, "log", "create", "lines", "--partitions", str(options.partitions))
    for start in range(0, total, 1_000_000):
        run(ours, options, "produce", "lines", lines=lines(range(start, min(total, start + 1_000_000)), total))
    # The second server would build its own files meanwhile.
    ours.query_servers[1].stop()
    with ours.connect() as indexed, ours.connect() as plain:
        plain.execute("SET enable_indexscan = off")
        plain.execute(QUERIES["absent word"])
        started = perf_counter()
        print(run(ours, options, "sql", "--max-time", "0", "CREATE INDEX ON lines USING inverted (value)"), end="")
        print(f"built in {perf_counter() - started:.1f} s:", *indexed.execute("SHOW INDEXES").fetchall())
        print(f"{'ms':20}{'first':>10}{'median':>10}{'scan':>10}{'ratio':>8}")
        for name, sql in QUERIES.items():
            (first, *times), found = measure(indexed, sql, 4 if name in ("frequent word", "fuzzy") else 12)
            scans, expected = measure(plain, sql, 2)
            ratio = min(scans) / median(times)
            print(f"{name:20}{first:10.1f}{median(times):10.1f}{min(scans):10.1f}{ratio:8.1f}")
            assert found == expected, name
            failures += name == "rare word" and (median(times) > 50 or ratio < 100)
    started = perf_counter()
    run(ours, options, "search", "lines", "zeppelin")
    print(f"pyralog search, in a new process: {1000 * (perf_counter() - started):.0f} ms")
    return failures
