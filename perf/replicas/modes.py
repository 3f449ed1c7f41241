#!/usr/bin/env python3
"""Compares the replication modes and quorums of a log on one cluster. Needs `ss`.

Usage: perf/replicas/modes.py [PROGRAM [NODES]]

Each figure is the median of three rounds, which alternate between the settings.
"""

import json
import operator
import re
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

PROGRAM = sys.argv[1] if len(sys.argv) > 1 else "target/release/pyralog"
NODES = int(sys.argv[2]) if len(sys.argv) > 2 else 3
MODES = ["direct", "chain", "copysets", "coordinator"]
SETTINGS = [(mode, "majority") for mode in MODES] + [("direct", "write-heavy"), ("direct", "all"), ("chain", "all")]
SERVE = "--shards 1 --log-level error --listen 127.0.0.1:0 --http off --kafka off --redis off --set server.pin=false"
ROUNDS = 3


def run(*arguments: str) -> dict[str, Any]:
    result: dict[str, Any] = json.loads(subprocess.check_output([PROGRAM, *arguments, "--json"]))
    return result


class Cluster:
    def __init__(self, stack: ExitStack) -> None:
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.pids: list[str] = []
        token = run("cluster", "init", "--data-dir", f"{self.folder}/0")["token"]
        self.address = self.serve(stack, 0)
        for node in range(1, NODES):
            run("cluster", "join", "--server", self.address, "--token", token, "--data-dir", f"{self.folder}/{node}")
            self.serve(stack, node)

    def serve(self, stack: ExitStack, node: int) -> str:
        command = [PROGRAM, "serve", "--json", "--data-dir", f"{self.folder}/{node}", *SERVE.split()]
        command += ["--set", "server.spin=0s", "--set", "cluster.listen=127.0.0.1:0"]
        process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        stack.callback(process.terminate)
        self.pids.append(str(process.pid))
        assert process.stdout
        return str(json.loads(process.stdout.readline())["listen"])

    def traffic(self, counter: str) -> list[int]:
        """Returns the sum of a TCP counter over the open connections of each node."""
        sockets = subprocess.check_output(["ss", "--tcp", "--info", "--processes", "--oneline"], text=True)
        return [sum(map(int, re.findall(rf"pid={pid},.* {counter}:(\d+)", sockets))) for pid in self.pids]

    def bench(self, scenario: str, mode: str, preset: str) -> tuple[dict[str, Any], float]:
        """Runs a scenario on one partition. Returns its result, and the leader's sent bytes per appended byte."""
        command = [PROGRAM, "bench", "run", scenario, "--json", "--address", self.address, "--partitions", "1"]
        command += ["--server-pid", ",".join(self.pids), "--warm-up", "2s", "--measure", "3s"]
        command += ["--retention-bytes", "1GiB", "--out", f"{self.folder}/results"]
        alter = [PROGRAM, "log", "alter", "pyralog-bench", "--server", self.address, "--replication", mode]
        alter += ["--replicas", str(NODES), "--preset", preset]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as bench:
            # The benchmark creates its own log, which gets its settings during the warm-up.
            while subprocess.run(alter, capture_output=True, check=False).returncode:
                assert bench.poll() is None, "the benchmark has ended without a log"
            time.sleep(1)
            before, received = self.traffic("bytes_acked"), sum(self.traffic("bytes_received"))
            time.sleep(2)
            busiest = max(map(operator.sub, self.traffic("bytes_acked"), before))
            appended = (sum(self.traffic("bytes_received")) - received) / NODES
            return json.loads(bench.communicate()[0])["runs"][0], busiest / appended


def measure(cluster: Cluster, mode: str, preset: str) -> list[float]:
    ingest, copies = cluster.bench("ingest-1k-synced", mode, preset)
    single, _ = cluster.bench("single-synced", mode, preset)
    records = ingest["totals"]["records"]
    latency = statistics.median(second["p50"] for second in single["series"]) / 1e6
    return [records / ingest["measured_seconds"], ingest["server"]["cpu_seconds"] / records * 1e6, copies, latency]


def main() -> None:
    with ExitStack() as stack:
        cluster = Cluster(stack)
        rounds = [[measure(cluster, *setting) for setting in SETTINGS] for _ in range(ROUNDS)]
    print("mode    quorums      records/s  CPU us/record  copies sent by the leader  one synced record, ms")
    for (mode, preset), results in zip(SETTINGS, zip(*rounds, strict=True), strict=True):
        rate, cpu, copies, latency = map(statistics.median, zip(*results, strict=True))
        print(f"{mode:7} {preset:11} {rate:10.0f} {cpu:14.2f} {copies:26.2f} {latency:22.2f}")


if __name__ == "__main__":
    main()
