"""Prints the rate and the CPU time of each interface beside its peer. Usage: table.py [ROUNDS [PATTERN]]

Each round measures Pyralog and then the peer, because the speed of a shared machine changes within seconds. The figures
are medians of the rounds. The pattern selects cases by their names.
"""

import re
import statistics
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache, partial

import loads
import servers
from loads import Sample, Shape
from servers import Servers

type Measure = Callable[[], list[Sample]]
type Load = Callable[[Servers, Shape, str, bool], Sample]

RUNNING = ExitStack()
SIZES = {1024: "1 KiB", 100: "100 B", 0: "mixed sizes"}
APPEND, READ, BOTH = ["append"], ["read"], ["append", "read"]


@dataclass(frozen=True)
class Case:
    """One row for each operation."""

    name: str
    operations: list[str]
    ours: Measure
    peer_name: str
    peer: Measure


@cache
def running[A](start: Callable[[ExitStack, A], Servers], argument: A) -> Servers:
    return start(RUNNING, argument)


def with_queries(stack: ExitStack, nodes: int) -> Servers:
    return servers.with_queries(stack, running(servers.pyralog, nodes))


def on_a_log(start: Callable[[ExitStack, int], Servers], shape: Shape, operations: list[str], *load: Load) -> Measure:
    """Appends to a new log with the first load, and reads it with the last one."""

    def measure() -> list[Sample]:
        target = running(start, shape.nodes)
        with target.log(shape.partitions, shape.nodes) as log:
            samples = {"append": load[0](target, shape, log, False)}
            if "read" in operations:
                samples["read"] = load[-1](target, shape, log, True)
        return [samples[it] for it in operations]

    return measure


def describe(client: str, shape: Shape) -> str:
    parts = {
        f"{shape.waiting} waiting for one record": shape.waiting,
        f"{shape.partitions:,} partitions": shape.partitions > 1,
        "three nodes": shape.nodes > 1,
        "Zstandard": shape.is_compressed,
        "TLS": shape.is_encrypted,
    }
    return ", ".join([client, SIZES[shape.size], *(text for text, applies in parts.items() if applies)])


FRANZ_GO = partial(loads.program, "go", "kafka")


def against_kafka(client: str, shape: Shape, operations: list[str], ours: Measure, peer: Load = FRANZ_GO) -> Case:
    return Case(describe(client, shape), operations, ours, "Kafka", on_a_log(servers.kafka, shape, operations, peer))


def rust(shape: Shape, operations: list[str]) -> Case:
    def measure() -> list[Sample]:
        return [loads.rust(running(servers.pyralog, shape.nodes), shape, it == "read") for it in operations]

    return against_kafka("Rust", shape, operations, measure)


def client(name: str, shape: Shape, operations: list[str], *load: Load, peer: Load = FRANZ_GO) -> Case:
    start = with_queries if name.endswith("SDK") else servers.pyralog
    return against_kafka(name, shape, operations, on_a_log(start, shape, operations, *load), peer)


def ceiling(name: str, scenario: str, limit: str, rate: Callable[[], float]) -> Case:
    ours = f"{scenario} --warm-up 1s"
    return Case(f"Rust, 1 KiB, {name}", APPEND, lambda: [loads.scenario(ours)], limit, lambda: [Sample(rate())])


def redis(name: str, operation: str, load: Callable[[Servers], Sample], is_synced: bool = False) -> Case:
    def measure(start: Callable[[ExitStack, bool], Servers]) -> Measure:
        return lambda: [load(running(start, is_synced))]

    return Case(f"Redis, {name}", [operation], measure(servers.space), "Valkey", measure(servers.valkey))


def redis_command(name: str, depth: int, size: int = 100, is_synced: bool = False) -> Case:
    load = partial(loads.redis_benchmark, name=name, depth=depth, size=size)
    return redis(SIZES[size] + f", {depth} in a pipeline" * (depth > 1) + ", synced" * is_synced, name, load, is_synced)


def sync_and_echo() -> float:
    limits = loads.ceilings()
    return 1e9 / (limits["disk-sync"] + limits["tcp-echo"])


def tcp() -> float:
    return loads.ceilings()["tcp-receive"] / 1024


def cases() -> Iterator[Case]:
    large, small = Shape(), Shape(size=100)
    yield ceiling("synced", "ingest-1k-synced", "disk", lambda: loads.sustained_writes() / 1024)
    yield ceiling("full memory log", "ingest-1k-memory-only", "TCP", tcp)
    yield ceiling("growing memory log", "ingest-1k-memory-only --memory-bytes 8GiB", "TCP", tcp)
    yield ceiling("one at a time", "single-synced", "sync, echo", sync_and_echo)
    for shape in large, small, Shape(is_compressed=True), Shape(is_encrypted=True):
        yield rust(shape, BOTH)
    for shape in Shape(size=0), Shape(partitions=64), Shape(partitions=1000):
        yield rust(shape, APPEND)
    for partitions in 1, 64, 1000:
        yield rust(Shape(waiting=64, partitions=partitions), APPEND)
    for shape in large, small:
        yield client("command line", shape, BOTH, loads.command_line, peer=loads.kcat)
    for shape in large, small:
        yield client("Kafka", shape, BOTH, FRANZ_GO)
    yield client("Kafka", Shape(waiting=1), APPEND, FRANZ_GO)
    yield client("Kafka after native appends", small, READ, loads.command_line, FRANZ_GO)
    for shape, operations in (large, BOTH), (small, BOTH), (Shape(waiting=1), APPEND):
        yield client("HTTP", shape, operations, partial(loads.program, "go", "http"))
    yield client("OTLP", Shape(size=0), APPEND, partial(loads.program, "go", "otlp"))
    languages = {"python": "Python", "go": "Go SDK", "java": "Java SDK", "node": "TypeScript SDK"}
    for language, name in languages.items():
        for shape in (large, small) if language in ("go", "java") else (Shape(size=0),):
            ours, theirs = (partial(loads.program, language, library) for library in ("sdk", "kafka"))
            yield client(name, shape, BOTH, ours, peer=theirs)
    for depth in 1, 16:
        yield from (redis_command(name, depth) for name in ("GET", "SET"))
    yield redis_command("SET", 16, size=1024)
    yield redis_command("SET", 1, is_synced=True)
    yield redis("BullMQ", "addBulk", loads.bullmq)
    for shape in Shape(nodes=3), Shape(nodes=3, waiting=64, partitions=64):
        yield rust(shape, APPEND)


def short(number: float | None) -> str:
    """Rounds to three digits above 100, and to two below."""
    if number is None:
        return ""
    return f"{float(f'{number:.3g}'):,.0f}" if number >= 99.5 else f"{number:.2g}"


def cells(pairs: list[tuple[float | None, float | None]]) -> str:
    """Returns the medians of both sides, and of their ratios."""
    ours, theirs = ([it for it in side if it] for side in zip(*pairs, strict=True))
    if not theirs:
        return short(statistics.median(ours))
    ratio = statistics.median(left / right for left, right in zip(ours, theirs, strict=True))
    return f"{short(statistics.median(ours))} / {short(statistics.median(theirs))} = **{short(ratio)}**"


def main(rounds: str = "3", pattern: str = "") -> None:
    print("| client and records | operation | peer | thousand records/s | client µs | server µs |\n" + "|---" * 6 + "|")
    for case in (it for it in cases() if re.search(pattern, it.name)):
        results = [(case.ours(), case.peer()) for _ in range(int(rounds))]
        for index, operation in enumerate(case.operations):
            pairs = [(ours[index], theirs[index]) for ours, theirs in results]
            rates = cells([(ours.rate / 1000, theirs.rate / 1000) for ours, theirs in pairs])
            clients = cells([(ours.client, theirs.client) for ours, theirs in pairs])
            cpu = cells([(ours.server, theirs.server) for ours, theirs in pairs])
            print(f"| {case.name} | {operation} | {case.peer_name} | {rates} | {clients} | {cpu} |", flush=True)


with RUNNING, loads.FILES:
    main(*sys.argv[1:])
