#!/usr/bin/env python3
"""Measures Batuta against the Python that runs this script, its start-up, and its rate of JSON records.

Usage: compare.py target/release/examples/batuta
       compare.py target/release/pyralog batuta

All times are the CPU time of a whole process, and the best of several alternating runs, so other load matters little.
"""

import json
import resource
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import IO

HERE = Path(__file__).parent
BENCHMARKS = ["calls", "floats", "vectors", "words", "records"]
RUNS = 5
RECORDS = 300_000


def measure(command: list[str], source: IO[str] | None = None) -> tuple[float, bytes]:
    """Returns the CPU seconds and the output of a command."""
    if source:
        source.seek(0)
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    output = subprocess.run(command, stdin=source, stdout=subprocess.PIPE, check=True).stdout
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, output


def compare(batuta: list[str], name: str) -> None:
    commands = [[*batuta, "run", str(HERE / f"{name}.ba")], [sys.executable, str(HERE / "twins.py"), name]]
    ours, theirs = zip(*([measure(command) for command in commands] for _ in range(RUNS)), strict=True)
    (our_seconds, our_result), (their_seconds, their_result) = min(ours), min(theirs)
    if our_result != their_result:
        sys.exit(f"{name}: Batuta prints {our_result!r}, and Python {their_result!r}")
    speedup = their_seconds / our_seconds
    print(f"{name:10} Batuta {our_seconds:.3f} s, Python {their_seconds:.3f} s, speedup {speedup:.2f}")


def transform(batuta: list[str]) -> None:
    with tempfile.TemporaryFile("w+") as records:
        for number in range(RECORDS):
            order = {"id": number, "email": f"user{number}@example.com", "country": "pt", "quantity": number % 9}
            print(json.dumps(order | {"price": number % 400 / 4, "tags": ["new", "web"]}), file=records)
        size = records.tell() // RECORDS
        command = [*batuta, "run", "--each", "enrich", str(HERE / "transform.ba")]
        seconds, output = min(measure(command, records) for _ in range(RUNS))
    if output.count(b"\n") != RECORDS:
        sys.exit("the transform has lost records")
    print(f"transform  {RECORDS / seconds:,.0f} records of {size} bytes a second, from JSON to JSON")


def main() -> None:
    batuta = sys.argv[1:] or sys.exit(__doc__)
    print(f"Python {sys.version.split()[0]}")
    for name in BENCHMARKS:
        compare(batuta, name)
    commands = [[*batuta, "run", "--eval", "(+ 1 2)"], [sys.executable, "-c", "print(1 + 2)"]]
    ours, theirs = zip(*([measure(command)[0] for command in commands] for _ in range(4 * RUNS)), strict=True)
    print(f"start-up   Batuta {1000 * min(ours):.1f} ms, Python {1000 * min(theirs):.1f} ms")
    transform(batuta)


if __name__ == "__main__":
    main()
