#!/usr/bin/env python3
"""Measures ingest and single-record latency relative to the machine's ceilings.

    perf/ceilings/measure.py [PROGRAM [ROUNDS [SCENARIO]]]

The speed of a shared machine changes within seconds. Each round therefore measures the ceilings and then the scenarios,
all briefly, and the result is the median of the rounds' ratios.
"""

import json
import mmap
import os
import statistics
import subprocess
import sys
import tempfile
import time
from typing import Any

PROGRAM = sys.argv[1] if len(sys.argv) > 1 else "target/release/pyralog"
ROUNDS = int(sys.argv[2]) if len(sys.argv) > 2 else 7
# The arguments of each scenario, and the ceiling that it is compared with.
SCENARIOS = {
    "ingest-1k-memory-only": "tcp-receive",
    "ingest-1k-memory-only --memory-bytes 8GiB": "tcp-receive",
    "ingest-1k-synced": "sustained-writes",
    "single-memory": "tcp-echo",
    "single-synced": "disk-sync",
}


def bench(arguments: str) -> Any:  # noqa: ANN401
    with tempfile.TemporaryDirectory() as folder:
        return json.loads(subprocess.check_output([PROGRAM, "bench", *arguments.split(), "--json", "--out", folder]))


def measure(scenario: str) -> float:
    """Returns the median latency in nanoseconds for single records, and otherwise the bytes per second."""
    run = bench(f"run {scenario} --warm-up 1500ms --measure 1s --measure-bytes 0B")["runs"][0]
    if not scenario.startswith("single"):
        return float(run["totals"]["bytes"] / run["measured_seconds"])
    return float(statistics.median(ns for ns, count in run["latency"]["ack"]["buckets"] for _ in range(count)))


def sustained_writes() -> float:
    """Returns the rate of synced 2 MiB writes over a scenario's duration. A virtual disk is faster for short bursts."""
    with tempfile.NamedTemporaryFile() as file, mmap.mmap(-1, 2 << 20) as block:
        block.write(os.urandom(len(block)))
        disk, ends = os.open(file.name, os.O_WRONLY | os.O_DIRECT | os.O_DSYNC), [0.0]
        os.posix_fallocate(disk, 0, 2 << 30)
        began = time.monotonic()
        while ends[-1] < 2.5:
            os.write(disk, block)
            ends.append(time.monotonic() - began)
        os.close(disk)
        return float(len(block) * sum(end > 1.5 for end in ends))


rounds: dict[str, list[tuple[float, float]]] = {scenario: [] for scenario in sys.argv[3:] or SCENARIOS}
for _ in range(ROUNDS):
    ceilings = {it["name"]: statistics.median(it["samples"]) for it in bench("ceiling --seconds 3")["ceilings"]}
    for scenario, pairs in rounds.items():
        pairs.append((measure(scenario), ceilings.get(SCENARIOS[scenario]) or sustained_writes()))
for scenario, pairs in rounds.items():
    unit, scale = ("us", 1e3) if scenario.startswith("single") else ("MB/s", 1e6)
    ours, limit = (statistics.median(side) / scale for side in zip(*pairs, strict=True))
    ratios = [result / ceiling for result, ceiling in pairs]
    print(
        f"{scenario:<42} {ours:5.0f} {unit}, {SCENARIOS[scenario]} {limit:.0f} {unit}: "
        f"ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
    )
