"""The measurements of `tools/task bench.redis`. Keys have 16 bytes and values 100."""

import itertools
import json
import os
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import redis

PROGRAM, PEER, ROUNDS, VALUE = sys.argv[1], sys.argv[2], 3, "v" * 100


@dataclass
class Server:
    pid: int
    port: int
    client: Any

    def cpu_us(self) -> float:
        """With its children: Redis forks to rewrite its file."""
        ticks = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()[11:15]
        return sum(map(int, ticks)) * 1e6 / os.sysconf("SC_CLK_TCK")

    def resident(self) -> int:
        return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def fill(self, count: int, **expiry: int) -> None:
        for first in range(0, count, 500):
            with self.client.pipeline(transaction=False) as many:
                for key in range(first, first + 500):
                    many.set(f"{key:016}", VALUE, **expiry)
                many.execute()


@contextmanager
def start(
    is_ours: bool, evict: str = "lru", memory: int = 2**32, layout: tuple[int, int] = (1, 1)
) -> Iterator[Server]:
    """`memory` is the limit for the keys alone. `layout` has the numbers of shards and of partitions."""
    shards, partitions = layout
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with tempfile.TemporaryDirectory() as home:
        ours = [PROGRAM, "serve", "--json", "--data-dir", home, "--shards", str(shards), "--log-level", "error"]
        ours += ["--listen", "127.0.0.1:0", "--http", "off", "--kafka", "off", "--redis", f"127.0.0.1:{port}"]
        ours += ["--set", "server.spin=0s"]
        theirs = [PEER, "--bind", "127.0.0.1", "--port", str(port), "--dir", home, "--logfile", "log", "--save", ""]
        theirs += ["--maxmemory-policy", f"allkeys-{evict}"]
        with subprocess.Popen(
            ["taskset", "-c", f"0-{shards - 1}", *(ours if is_ours else theirs)], stdout=subprocess.PIPE
        ) as process:
            try:
                client: Any = redis.Redis(port=port, protocol=2)
                if is_ours and process.stdout:
                    create = [PROGRAM, "kv", "create", "s", "--server", json.loads(process.stdout.readline())["listen"]]
                    create += ["--database", "0", "--durability", "memory", "--evict", evict, "--memory", f"{memory}B"]
                    create += ["--partitions", str(partitions)]
                    subprocess.run(create, check=True, stdout=subprocess.DEVNULL)
                while not is_ours and process.poll() is None:
                    with suppress(redis.ConnectionError):
                        client.config_set("maxmemory", memory + client.info()["used_memory"])
                        break
                yield Server(process.pid, port, client)
            finally:
                process.kill()


def compare(what: str, units: list[str], measure: Callable[[bool], list[float]], rounds: int = ROUNDS) -> None:
    """Both in turn. Prints the medians."""
    results = [(measure(True), measure(False)) for _ in range(rounds)]
    for place, unit in enumerate(units):
        ours, theirs = (statistics.median(result[side][place] for result in results) for side in (0, 1))
        print(f"{what:<32} {unit:<16} {ours:>11,.2f} {theirs:>11,.2f} {ours / theirs:>6.2f}", flush=True)


def benchmark(server: Server, command: str, depth: int, count: int) -> list[float]:
    """Returns the rate, and the server's CPU time per command."""
    run = ["redis-benchmark", "-p", str(server.port), "-c", "50", "-d", "100", "-r", "100000", "--csv", "-t", command]
    before = server.cpu_us()
    report = subprocess.check_output([*run, "-P", str(depth), "-n", str(count)], text=True, stderr=subprocess.DEVNULL)
    return [float(report.splitlines()[-1].split('"')[3]), (server.cpu_us() - before) / count]


def load(what: str, first: Server, second: Server, command: str, depth: int) -> None:
    """Alternates between two servers in short rounds, so that both meet the same interference from other guests."""
    for server in (first, second):
        benchmark(server, "set", 64, 300_000)
    count = 40_000 if depth == 1 else 400_000
    compare(
        f"{what}, {command.upper()}, depth {depth}",
        ["a second", "us of CPU each"],
        lambda is_first: benchmark(first if is_first else second, command, depth, count),
        rounds=7,
    )


def shards() -> None:
    """Compares two shards with one, instead of Pyralog with Redis."""
    for partitions in (1, 2):
        with start(True, layout=(2, partitions)) as two, start(True) as one:
            load(f"{partitions} partitions", two, one, "get", 1)


def latency() -> None:
    def measure(is_ours: bool) -> list[float]:
        with start(is_ours) as server:
            run = ["memtier_benchmark", "-s", "127.0.0.1", "-p", str(server.port), "-t", "1", "-c", "50", "-d", "100"]
            run += ["--rate-limiting", "300", "--test-time", "6", "--key-maximum", "100000", "--hide-histogram"]
            told = subprocess.check_output(run, text=True, stderr=subprocess.DEVNULL)
            totals = next(line for line in told.splitlines() if line.startswith("Totals")).split()
            return [float(totals[5]), float(totals[6])]

    compare("15,000 a second", ["p50, ms", "p99, ms"], measure)


def memory() -> None:
    def measure(is_ours: bool) -> list[float]:
        with start(is_ours) as server:
            server.fill(500)
            before = server.resident()
            server.fill(1_000_000)
            return [(server.resident() - before) / 1e6]

    compare("a million keys", ["resident B each"], measure, rounds=1)


def budget() -> None:
    """Peak growth of resident memory relative to a limit of 32 MiB, while values of one kind replace another kind."""
    limit, small = 32 << 20, {f"field-{number}": number for number in range(4)}
    # Each kind has its approximate size in memory, and a function that writes one key.
    kinds: dict[str, tuple[int, Callable[[Any, str], object]]] = {
        "200 B": (250, lambda many, key: many.set(key, "v" * 200)),
        "3 KB": (3000, lambda many, key: many.set(key, "v" * 3000)),
        "10 KB": (10_000, lambda many, key: many.set(key, "v" * 10_000)),
        "50 KB": (50_000, lambda many, key: many.set(key, "v" * 50_000)),
        "hashes": (600, lambda many, key: many.hset(key, mapping=small)),
        "sorted sets": (700, lambda many, key: many.zadd(key, small)),
        "lists": (500, lambda many, key: many.rpush(key, *small)),
    }
    changes = [("200 B", "3 KB"), ("3 KB", "200 B"), ("3 KB", "hashes"), ("3 KB", "50 KB"), ("200 B", "50 KB")]
    for old, new in [*changes, ("hashes", "10 KB"), ("sorted sets", "10 KB"), ("lists", "10 KB")]:

        def measure(is_ours: bool, names: tuple[str, str] = (old, new)) -> list[float]:
            with start(is_ours, memory=limit) as server:
                server.fill(500)
                before, peak = server.resident(), 0
                for name in names:
                    size, write = kinds[name]
                    step = 100_000 // size
                    for first in range(0, 2 * limit // size, step):
                        with server.client.pipeline(transaction=False) as many:
                            for key in range(first, first + step):
                                write(many, f"{name}:{key:010}")
                            many.execute()
                        peak = max(peak, server.resident())
                return [(peak - before) / limit]

        compare(f"{new} after {old}", ["of the limit"], measure, rounds=1)


def hits() -> None:
    """A trace on a million keys, with a cache of 16 MiB that is filled where it misses. Its second half counts."""
    chance, keys = random.Random(1), 1_000_000
    zipf = chance.choices(range(keys), [rank**-0.9 for rank in range(1, keys + 1)], k=2_000_000)
    traces = {
        "Zipf": zipf,
        "Zipf and scans": [keys + at if at % 400_000 >= 300_000 else key for at, key in enumerate(zipf)],
        "shifting Zipf": [key + at // 400_000 * 20_000 for at, key in enumerate(zipf)],
    }
    for (name, trace), evict in itertools.product(traces.items(), ["lru", "lfu"]):

        def measure(is_ours: bool, trace: list[int] = trace, evict: str = evict) -> list[float]:
            with start(is_ours, evict=evict, memory=16 << 20) as server:
                missed = 0
                for first in range(0, len(trace), 200):
                    names = [f"{key:016}" for key in trace[first : first + 200]]
                    absent = [name for name, value in zip(names, server.client.mget(names), strict=True) if not value]
                    missed += len(absent) if first >= len(trace) // 2 else 0
                    if absent:
                        server.client.mset(dict.fromkeys(absent, VALUE))
                return [100 - 200 * missed / len(trace)]

        compare(f"{name}, {evict}", ["% hits"], measure, rounds=1)


def steps() -> None:
    """The longest that a million keys hold our core, as the server counts it."""
    with start(True) as server:
        client = server.client

        def longest(what: str, work: Callable[[], object]) -> None:
            client.config_resetstat()
            work()
            print(f"{what:<32} longest step, us {client.info()['longest_step_us']:>11,}", flush=True)

        def until_empty() -> bool:
            while client.info()["used_memory"] > 2**20:
                time.sleep(0.1)
            return True

        longest("writing", lambda: server.fill(1_000_000, exat=int(time.time()) + 60))
        longest("scanning", lambda: sum(1 for _ in client.scan_iter(count=10**6)))
        longest("expiring in one second", until_empty)
        server.fill(1_000_000)
        longest("flushing", lambda: client.flushdb() and until_empty())


print(f"{'':<49} {'pyralog':>11} {Path(PEER).name[:11]:>11}  ratio")
for part in (shards, latency, memory, budget, hits, steps):
    if part.__name__ in sys.argv[3:] or (not sys.argv[3:] and part != latency):
        part()
