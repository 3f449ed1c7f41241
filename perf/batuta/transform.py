#!/usr/bin/env python3
"""Measures a Batuta transform between two logs: perf/batuta/transform.py PATH/TO/pyralog [RECORDS]

`pyralog-query` must be in the same directory. The script starts both servers, with the query server on one core.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

MODULE = """CREATE MODULE bench AS $$
(deftransform totals {:from "input" :to "output"} [order]
  (when (pos? (:quantity order))
    (assoc order :total (* (:price order) (:quantity order)))))
$$"""
SERVE = "serve --listen 127.0.0.1:0 --shards 1 --http off --kafka off --redis off --set cluster.listen=127.0.0.1:0"
DEADLINE_SECONDS = 600


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(program: str, count: int, stack: ExitStack) -> None:
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    environment = {"HOME": folder, "XDG_CACHE_HOME": folder}

    def start(listener: str, *command: str) -> tuple[int, str]:
        """Starts a server, and returns its process id and the address of a listener."""
        process = stack.enter_context(subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True))
        stack.callback(process.kill)
        for line in process.stdout or []:
            if found := re.search(rf"listening {listener} (\S+)", line):
                return process.pid, found.group(1)
        sys.exit("a server has not started")

    def run(*arguments: str, text: str = "") -> str:
        return subprocess.check_output([program, *arguments], env=environment, input=text, text=True)

    _, address = start("native", program, *SERVE.split(), "--data-dir", f"{folder}/data", "--log-level", "error")
    environment["PYRALOG__CLIENT__SERVERS"] = address
    run("log", "create", "input")
    run("log", "create", "output")
    orders = ({"id": n, "customer": f"c{n % 1000}", "price": n % 97, "quantity": 1 + n % 3} for n in range(count))
    run("produce", "input", text="".join(json.dumps(order) + "\n" for order in orders))
    run("sql", f"CREATE DATABASE bench; USE bench; {MODULE}")

    pinned = ["taskset", "--cpu-list", str(max(os.sched_getaffinity(0)))]
    pid, _ = start("console", *pinned, program, "sql", "--serve", "--listen", "127.0.0.1:0")
    began, cpu_before = time.monotonic(), cpu_seconds(pid)
    while [group["lag"] for group in json.loads(run("group", "list", "--json"))] != [0]:
        if time.monotonic() - began > DEADLINE_SECONDS:
            sys.exit("the transform has not finished")
        time.sleep(0.1)
    elapsed, cpu = time.monotonic() - began, cpu_seconds(pid) - cpu_before

    environment["XDG_CACHE_HOME"] = "/proc/none"  # No background process writes copies into the folder.
    found = run("sql", "--format", "csv", "SELECT count(*), count(DISTINCT id) FROM output").split()[-1]
    if found != f"{count},{count}":
        sys.exit(f"expected {count} distinct records, found {found}")
    print(f"{count / elapsed:,.0f} records a second, {count / cpu:,.0f} per CPU second of the query server")


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    with ExitStack() as stack:
        measure(str(Path(sys.argv[1]).resolve()), int(sys.argv[2]) if sys.argv[2:] else 2_000_000, stack)


if __name__ == "__main__":
    main()
