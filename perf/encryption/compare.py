"""Compares the results of `pyralog bench` in a folder: those called `plain` with those of another name.

    compare.py FOLDER NAME
"""

import json
import statistics
import sys
from pathlib import Path


def medians(name: str) -> tuple[float, float]:
    """Megabytes a second, and the server's milliseconds for each."""
    runs = [json.loads(path.read_text())["runs"][0] for path in Path(sys.argv[1]).glob(f"{name}-*/result.json")]
    rates = [run["totals"]["bytes"] / 1e6 / run["measured_seconds"] for run in runs]
    costs = [run["server"]["cpu_seconds"] * 1e9 / run["totals"]["bytes"] for run in runs]
    return statistics.median(rates), statistics.median(costs)


for work in "write", "read":
    (rate, cpu), (other_rate, other_cpu) = medians(f"{work}-plain"), medians(f"{work}-{sys.argv[2]}")
    print(
        f"{work:5}  throughput {other_rate / rate:.2f} of plain ({other_rate:.0f} against {rate:.0f} MB/s), "
        f"server CPU {other_cpu / cpu:.2f} times ({other_cpu:.2f} against {cpu:.2f} ms per MB)"
    )
