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

MODULE = """CREATE MODULE bench AS $$
(deftransform totals {:from "input" :to "output"} [order]
  (when (pos? (:quantity order))
    (assoc order :total (* (:price order) (:quantity order)))))
$$"""
DEADLINE_SECONDS = 600


def cpu_seconds(process):
    with open(f"/proc/{process.pid}/stat") as file:
        fields = file.read().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def listening(process, listener):
    """Returns the address that a server prints for a listener."""
    for line in process.stdout:
        if found := re.search(rf"listening {listener} (\S+)", line):
            return found.group(1)
    sys.exit("a server has not started")


def measure(program, count, folder, processes):
    environment = {"HOME": folder, "XDG_CACHE_HOME": folder}

    def start(*arguments, **options):
        processes.append(subprocess.Popen([program, *arguments], env=environment, stdout=subprocess.PIPE, text=True, **options))
        return processes[-1]

    def run(*arguments, text=""):
        return subprocess.run([program, *arguments], env=environment, input=text, stdout=subprocess.PIPE, text=True, check=True).stdout

    server = start("serve", "--data-dir", f"{folder}/data", "--listen", "127.0.0.1:0", "--shards", "1",
                   "--http", "off", "--kafka", "off", "--redis", "off", "--log-level", "error", "--set", "cluster.listen=127.0.0.1:0")
    environment["PYRALOG__CLIENT__SERVERS"] = listening(server, "native")
    run("log", "create", "input")
    run("log", "create", "output")
    orders = ({"id": n, "customer": f"c{n % 1000}", "price": n % 97, "quantity": 1 + n % 3} for n in range(count))
    run("produce", "input", text="".join(json.dumps(order) + "\n" for order in orders))
    run("sql", f"CREATE DATABASE bench; USE bench; {MODULE}")

    core = max(os.sched_getaffinity(0))
    query = start("sql", "--serve", "--listen", "127.0.0.1:0", preexec_fn=lambda: os.sched_setaffinity(0, {core}))
    listening(query, "console")
    began, cpu_before = time.monotonic(), cpu_seconds(query)
    while [group["lag"] for group in json.loads(run("group", "list", "--json"))] != [0]:
        if time.monotonic() - began > DEADLINE_SECONDS:
            sys.exit("the transform has not finished")
        time.sleep(0.1)
    elapsed, cpu = time.monotonic() - began, cpu_seconds(query) - cpu_before

    found = run("sql", "--format", "csv", "SELECT count(*), count(DISTINCT id) FROM output").split()[-1]
    if found != f"{count},{count}":
        sys.exit(f"expected {count} distinct records, found {found}")
    print(f"{count} records in {elapsed:.2f} s: {count / elapsed:,.0f} a second, {count / cpu:,.0f} per CPU second of the query server")


def main():
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    processes = []
    with tempfile.TemporaryDirectory() as folder:
        try:
            measure(os.path.abspath(sys.argv[1]), int(sys.argv[2]) if sys.argv[2:] else 2_000_000, folder, processes)
        finally:
            for process in processes:
                process.kill()
                process.wait()


if __name__ == "__main__":
    main()
