#!/usr/bin/env python3
"""Compares the replication modes and quorums of one partition with three replicas. It needs `ss`.

Usage: perf/replicas/modes.py [PROGRAM [NODES]]

Each figure is the median of three rounds, which alternate between the settings. The leader is the node that receives
the appends, and its traffic is given per appended byte.
"""

import json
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
NODES = int(sys.argv[2]) if len(sys.argv) > 2 else 5
MODES = ["direct", "chain", "copysets", "coordinator"]
SETTINGS = [(mode, "majority") for mode in MODES] + [("direct", "write-heavy"), ("direct", "all"), ("chain", "all")]
SERVE = "--shards 1 --log-level error --listen 127.0.0.1:0 --http off --kafka off --redis off --set server.pin=false"
LOG = "pyralog-bench"
ROUNDS = 3


def run(*arguments: str) -> dict[str, Any]:
    result: dict[str, Any] = json.loads(subprocess.check_output([PROGRAM, *arguments, "--json"]))
    return result


def traffic(pid: int) -> list[int]:
    """Returns the bytes that a process has sent over its open connections, and written to its disk."""
    sockets = subprocess.check_output(["ss", "--tcp", "--info", "--processes", "--oneline"], text=True)
    sent = re.findall(rf"pid={pid},.* bytes_acked:(\d+)", sockets)
    written = re.findall(r"\nwrite_bytes: (\d+)", Path(f"/proc/{pid}/io").read_text())
    return [sum(map(int, sent)), int(written[0])]


class Cluster:
    def __init__(self, stack: ExitStack) -> None:
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.pids: dict[int, int] = {}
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
        assert process.stdout
        ready = json.loads(process.stdout.readline())
        self.pids[ready["node"]] = process.pid
        return str(ready["listen"])

    def bench(self, scenario: str, mode: str, preset: str) -> tuple[dict[str, Any], list[float]]:
        """Runs a scenario. Returns its result, and the bytes that the leader sends and writes per appended byte."""
        command = [PROGRAM, "bench", "run", scenario, "--json", "--address", self.address, "--partitions", "1"]
        command += ["--server-pid", ",".join(map(str, self.pids.values())), "--replication", mode]
        command += ["--warm-up", "1s", "--measure", "2s", "--out", f"{self.folder}/results"]
        alter = [PROGRAM, "log", "alter", LOG, "--server", self.address, "--replicas", "3", "--preset", preset]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as bench:
            # The benchmark creates its own log, which gets its quorums during the warm-up.
            while subprocess.run(alter, capture_output=True, check=False).returncode:
                assert bench.poll() is None, "the benchmark has ended without a log"
            time.sleep(1)
            leader = self.pids[run("partition", "list", LOG, "--server", self.address)["partitions"][0]["leader"]]
            before = [traffic(bench.pid)[0], *traffic(leader)]
            time.sleep(1)
            after = [traffic(bench.pid)[0], *traffic(leader)]
            appended, sent, written = (last - first for last, first in zip(after, before, strict=True))
            return json.loads(bench.communicate()[0])["runs"][0], [sent / appended, written / appended]


def measure(cluster: Cluster, mode: str, preset: str) -> list[float]:
    ingest, copies = cluster.bench("ingest-1k-synced", mode, preset)
    single, _ = cluster.bench("single-synced", mode, preset)
    records = ingest["totals"]["records"]
    latency = statistics.median(second["p50"] for second in single["series"]) / 1e6
    return [records / ingest["measured_seconds"], ingest["server"]["cpu_seconds"] / records * 1e6, latency, *copies]


def main() -> None:
    with ExitStack() as stack:
        cluster = Cluster(stack)
        rounds = [[measure(cluster, *setting) for setting in SETTINGS] for _ in range(ROUNDS)]
    print("mode        quorums      records/s  CPU us/record  one record, ms  leader sends  leader writes")
    for (mode, preset), results in zip(SETTINGS, zip(*rounds, strict=True), strict=True):
        rate, cpu, latency, sent, written = map(statistics.median, zip(*results, strict=True))
        print(f"{mode:11} {preset:11} {rate:10.0f} {cpu:14.2f} {latency:15.2f} {sent:13.2f} {written:14.4f}")


if __name__ == "__main__":
    main()
