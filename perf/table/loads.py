"""Runs one load against running servers, and measures its rate and CPU time.

The programs `load.*` and `Load.java` take a job as JSON. They run it once, print `warm`, wait for a line, run it again,
print `done`, and end with their input. So neither their start nor a compiler's warm-up is measured.
"""

import json
import mmap
import os
import random
import resource
import shlex
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

from servers import PROGRAM, Servers, cpu_seconds

FILES = tempfile.TemporaryDirectory()
WORDS = random.Random(1).randbytes(3000).hex(" ", 3).split()


@dataclass(frozen=True)
class Sample:
    """Records per second, and microseconds of CPU time per record."""

    rate: float
    client: float | None = None
    server: float | None = None


@dataclass(frozen=True)
class Shape:
    size: int = 1024
    """The size of a record, or 0 for log-normal sizes with a median of 300 B and up to 64 KiB."""
    partitions: int = 1
    waiting: int = 0
    """The number of producers that each wait for one record, or 0 for batches."""
    nodes: int = 1
    is_compressed: bool = False
    is_encrypted: bool = False

    @property
    def records(self) -> int:
        return min(self.waiting * 3200, 38_400) or (1_000_000 if self.size == 100 else 250_000)


@cache
def lines(size: int, count: int = 10_000) -> Path:
    """Returns a file of JSON records, which Zstandard compresses to about a third."""
    chance, path = random.Random(1), Path(FILES.name, f"{size}-{count}")
    if count > 10_000:
        path.write_bytes(lines(size).read_bytes() * (count // 10_000))
        return path
    with path.open("w") as file:
        for number in range(count):
            length = size or min(65_536, 30 + int(chance.lognormvariate(5.6, 1.3)))
            text = f'{{"id":{number},"text":"{" ".join(chance.choices(WORDS, k=length // 7 + 1))}'
            file.write(text[: length - 2] + '"}\n')
    return path


def measured(servers: Servers, records: int, client: Callable[[], float], work: Callable[[], object]) -> Sample:
    clocks = time.perf_counter, client, servers.cpu_seconds
    before = [clock() for clock in clocks]
    work()
    wall, *cpu = ((clock() - then) / records for clock, then in zip(clocks, before, strict=True))
    return Sample(1 / wall, cpu[0] * 1e6, cpu[1] * 1e6)


def command(servers: Servers, records: int, *words: str | Path, stdin: Path = Path(os.devnull)) -> Sample:
    """Measures a whole run of a program."""
    with stdin.open() as source:
        return measured(
            servers,
            records,
            lambda: sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]),
            lambda: subprocess.run(words, stdin=source, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, check=True),
        )


def program(language: str, library: str, servers: Servers, shape: Shape, log: str, is_read: bool) -> Sample:
    protocol = {"sdk": "listen" if language == "python" else "rpc", "otlp": "http"}.get(library, library)
    job = {
        "library": library,
        "address": servers.addresses["kafka-tls" if shape.is_encrypted else protocol],
        "ca": servers.ca if shape.is_encrypted else "",
        "log": log,
        "lines": str(lines(shape.size)),
        "records": shape.records,
        "producers": shape.waiting or 1,
        "partitions": shape.partitions,
        "isAlone": shape.waiting > 0,
        "isCompressed": shape.is_compressed,
        "isRead": is_read,
    }
    words = [*shlex.split(os.environ[f"LOAD_{language.upper()}"]), json.dumps(job)]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:

        def expect(word: str) -> None:
            assert client.stdout
            assert client.stdout.readline().strip() == word, f"{words} has failed"

        def again() -> None:
            print(file=client.stdin, flush=True)
            expect("done")

        expect("warm")
        return measured(servers, shape.records, lambda: cpu_seconds(client.pid), again)


def command_line(servers: Servers, shape: Shape, log: str, is_read: bool) -> Sample:
    action, records = "consume" if is_read else "produce", shape.records
    words = PROGRAM, action, log, "--server", servers.addresses["listen"]
    return command(servers, records, *words, stdin=lines(shape.size, records))


def kcat(servers: Servers, shape: Shape, log: str, is_read: bool) -> Sample:
    options = f"-C -c {shape.records} -X queued.max.messages.kbytes=2000000 -X queued.min.messages=10000000"
    words = "kcat", "-b", servers.addresses["kafka"], "-t", log, *(options if is_read else "-P").split()
    return command(servers, shape.records, *words, stdin=lines(shape.size, shape.records))


def redis_benchmark(servers: Servers, name: str, depth: int, size: int) -> Sample:
    port, count = servers.addresses["redis"].partition(":")[2], 60_000 if depth == 1 else 600_000
    words = ["redis-benchmark", "-p", port, "-c", "50", "-d", str(size), "-r", "100000"]
    command(servers, 1, *words, "-t", "set", "-P", "64", "-n", "300000")
    return command(servers, count, *words, "-t", name, "-P", str(depth), "-n", str(count))


def bullmq(servers: Servers) -> Sample:
    words = "node", os.environ["BULLMQ"], servers.addresses["redis"].partition(":")[2]
    sample = command(servers, 50_000, *words, "add", "50000")
    command(servers, 1, *words, "drain")
    return sample


def bench(arguments: str) -> Any:  # noqa: ANN401
    """Runs `pyralog bench`, which places its own server and load on the CPUs."""
    with tempfile.TemporaryDirectory() as folder:
        words = ["taskset", "-c", "0,1", PROGRAM, "bench", *arguments.split(), "--json", "--out", folder]
        return json.loads(subprocess.run(words, capture_output=True, check=True).stdout)


def scenario(arguments: str) -> Sample:
    run = bench(f"run {arguments} --measure 1500ms --measure-bytes 0B")["runs"][0]
    records = run["totals"]["records"]
    cpu = (run[side]["cpu_seconds"] * 1e6 / records for side in ("generator", "server"))
    return Sample(records / run["measured_seconds"], *cpu)


def rust(servers: Servers, shape: Shape, is_read: bool) -> Sample:
    size = f"{shape.size}B" if shape.size else "lognormal:300B,1.3,64KiB"
    words = [f"--record-size {size} --payload compressible:3 -p {shape.partitions} --load-cpus 1 --warm-up 1s"]
    words += [f"--address {servers.addresses['listen']} --server-pid {','.join(map(str, servers.pids))}"]
    words += ["--codec zstd"] * shape.is_compressed + [f"--ca {servers.ca}"] * shape.is_encrypted
    if is_read:
        return scenario(f"catch-up --fill 1GiB {' '.join(words)}")
    if shape.waiting:
        words += [f"--producers {shape.waiting} --partitioner {'fixed' if shape.partitions <= 64 else 'spread'}"]
        return scenario(f"single-synced {' '.join(words)}")
    return scenario(f"ingest-{'100b' if shape.size == 100 else '1k'}-synced {' '.join(words)}")


def ceilings() -> dict[str, float]:
    """Returns the machine's limits, in bytes per second or in nanoseconds."""
    return {it["name"]: statistics.median(it["samples"]) for it in bench("ceiling --seconds 3")["ceilings"]}


def sustained_writes() -> float:
    """Returns the bytes per second of synced 2 MiB writes, after the burst that a virtual disk takes faster."""
    with tempfile.NamedTemporaryFile() as file, mmap.mmap(-1, 2 << 20) as block:
        block.write(os.urandom(len(block)))
        disk, ends = os.open(file.name, os.O_WRONLY | os.O_DIRECT | os.O_DSYNC), [0.0]
        os.posix_fallocate(disk, 0, 4 << 30)
        began = time.monotonic()
        while ends[-1] < 2.5:
            os.write(disk, block)
            ends.append(time.monotonic() - began)
        os.close(disk)
        return len(block) * sum(end > 1 for end in ends) / 1.5
