#!/usr/bin/env python3
"""Measures the start of a memory-only server, and its peak resident memory while different loads replace each other.

Usage: measure.py PROGRAM [MIB]
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

PROGRAM = sys.argv[1]
LIMIT = int(sys.argv[2] if len(sys.argv) > 2 else 256) << 20


class Server:
    def __init__(self) -> None:
        command = [PROGRAM, "serve", "--json", "--memory-only", "--max-memory", f"{LIMIT}B", "--evict", "lru"]
        command += ["--shards", "2", "--log-level", "error", "--http", "off"]
        command += [word for name in ("listen", "kafka", "redis") for word in (f"--{name}", "127.0.0.1:0")]
        began = time.monotonic()
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        assert self.process.stdout
        self.addresses: dict[str, str] = json.loads(self.process.stdout.readline())
        self.start_seconds = time.monotonic() - began

    def take_peak(self) -> int:
        """Returns the highest resident memory since the last call, in bytes."""
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")
        return int(status.partition("VmHWM:")[2].split()[0]) << 10

    def log(self, name: str, size: int, partitions: int = 1, *, keys: int = 0, batch: int = 0) -> None:
        """Writes twice the limit through Kafka, with an optional number of keys and of records in a batch."""
        create = [PROGRAM, "log", "create", name, "--partitions", str(partitions), "--server", self.addresses["listen"]]
        subprocess.run(create + ["--compact", "on"] * bool(keys), check=True, stdout=subprocess.DEVNULL)
        kcat = ["kcat", "-b", self.addresses["kafka"], "-t", name]
        options = ["-X", f"batch.num.messages={batch}"] if batch else []
        with tempfile.TemporaryFile("w+") as lines:
            count = 2 * LIMIT // (size + (200 // batch if batch else 0))
            lines.writelines(f"{number % (keys or count)}={'v' * size}\n" for number in range(count))
            lines.seek(0)
            # A reader at the end of the log makes the server keep small write groups.
            reading = [*kcat, "-C", "-q", "-o", "end"]
            with subprocess.Popen(reading, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as reader:
                try:
                    subprocess.run([*kcat, "-P", "-K", "=", *options], stdin=lines, check=True)
                finally:
                    reader.kill()

    def cache(self, database: int, size: int, *command: str) -> None:
        """Writes twice the limit to a Redis database."""
        run = ["redis-benchmark", "-p", self.addresses["redis"].rpartition(":")[2], "--dbnum", str(database)]
        run += ["-P", "16", "-c", "8", "-r", str(10**9), "-n", str(2 * LIMIT // (size + 100)), *command, "v" * size]
        subprocess.run(run, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


LOADS: dict[str, Callable[[Server], None]] = {
    "one partition, 1 KB": lambda it: it.log("large", 1000),
    "a cache, 200 B": lambda it: it.cache(0, 200, "set", "__rand_int__"),
    "one partition, batches of 5 x 300 B": lambda it: it.log("small", 300, batch=5),
    "a second cache, 5 KB": lambda it: it.cache(1, 5000, "set", "__rand_int__"),
    "200 partitions, 500 B": lambda it: it.log("wide", 500, 200),
    "a third cache, hashes": lambda it: it.cache(2, 300, "hset", "__rand_int__", "field"),
    "a compacted log of half the limit": lambda it: it.log("table", 1000, 2, keys=LIMIT // 2100),
}

server = Server()
try:
    print(f"start: {server.start_seconds * 1000:.0f} ms, {server.take_peak() >> 20} MiB")
    for name, load in LOADS.items():
        load(server)
        print(f"{name:<40} {server.take_peak() / LIMIT:.2f} of the limit", flush=True)
finally:
    server.process.kill()
