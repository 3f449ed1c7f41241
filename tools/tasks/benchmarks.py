"""Benchmarks that need more than `pyralog bench`: a peer, several servers, or alternating runs."""

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .commands import ROOT, cargo, output, release_program, run
from .installs import TOOLS, node, require
from .registry import declare, task
from .suites import clients, network, queries, server
from .tests import targets


def script(name: str, path: str, summary: str) -> None:
    """Declares a benchmark whose script needs no installed tools, and takes the server as its first argument."""
    declare(f"bench.{name}", summary, lambda *arguments: run(path, release_program(), *arguments))


script("ceilings", "perf/ceilings/measure.py", "[ROUNDS [SCENARIO...]] Ingest and latency against their ceilings.")
script("startup", "perf/startup/measure.sh", "[THOUSANDS] The time to start and to stop with many idle partitions.")
script("memory", "perf/memory/measure.py", "[MIB] The start and the peak memory of a memory-only server. Needs kcat.")
script("quota", "perf/quota/measure.sh", "[DURATION] The latency of an account beside one that exceeds its quota.")
script("tls", "perf/tls/measure.sh", "[ROUNDS [SECONDS]] The cost of TLS.")
script("encryption", "perf/encryption/measure.sh", "[ROUNDS [SECONDS]] The cost of encryption at rest.")
script("replicas", "perf/replicas/measure.sh", "[RATE] The CPU time of three replicas against one node. Needs perf.")
script("modes", "perf/replicas/modes.py", "[NODES] The replication modes and quorums. Needs ss.")
script("transforms", "perf/batuta/transform.py", "[RECORDS] A Batuta transform between two logs.")


@task("bench.instructions")
def instructions(*arguments: str) -> None:
    """[--write] Fails if the instruction count of an append differs from the stored one by more than 2 %."""
    require("valgrind")
    bench = "cargo", "bench", "--quiet", "--locked", "-p", "pyralog-perf", "--bench", "instructions"
    run(*bench, "--", "--count", *arguments, env=cargo())


@contextmanager
def edited(directory: Path) -> Iterator[None]:
    """Moves all code in a package's largest source file down by a line, so that Cargo compiles it again."""
    source = max(
        (it for it in directory.glob("src/**/*.rs") if "tests" not in str(it)), key=lambda it: it.stat().st_size
    )
    before = source.read_bytes()
    try:
        source.write_bytes(b"\n" + before)
        yield
    finally:
        source.write_bytes(before)


def seconds_of(*arguments: str) -> str:
    """Runs a task, and returns its duration."""
    began = time.monotonic()
    output(sys.executable, "tools/task", *arguments)
    return f"{time.monotonic() - began:.0f} s"


@task("bench.edit")
def edit(goal: str = "test", *packages: str) -> None:
    """[test|optimized [DIRECTORY...]] The time from an edit in each package to its test results, or to programs."""
    for package in packages or sorted({it.name.partition(":")[0] for it in targets()}):
        # With `--list`, the test binaries are built and run no tests.
        steps = [("test", f"{package}:", "--list"), ("test", f"{package}:")] if goal == "test" else [(goal,)]
        seconds_of(*steps[0])
        with edited(Path(package)):
            print(f"{package:<20}", " + ".join(seconds_of(*step) for step in steps), flush=True)


@task("bench.kafka")
def kafka(records: str = "2000000") -> None:
    """[RECORDS] Rates, latency and CPU time against Apache Kafka, with the client franz-go. Needs two cores."""
    program, client = release_program(), TOOLS / "kafka-benchmark"
    broker = server.kafka_tools().home / "jars"
    run("go", "-C", "perf/kafka", "vet", ".")
    run("go", "-C", "perf/kafka", "build", "-o", client, ".")
    run("taskset", "-c", "1", client, program, f"{broker}/*", records)


@task("bench.redis")
def redis(*parts: str) -> None:
    """[rates durable shards latency memory budget hits steps jobs] A space against redis-server, or against PEER."""
    python = server.redis_tools().home / "bin/python"
    env = {"BULLMQ": node(TOOLS / "redis-node", "wire/resp/test") / "bulk.js"}
    run("taskset", "-c", "1", python, "perf/kv/measure.py", release_program(), *parts, env=env)


@task("bench.python")
def python(*arguments: str) -> None:
    """[RECORDS [ROUNDS]] The Python client against confluent-kafka."""
    clients.wheel("release").run("perf/python/produce.py", release_program(), *arguments)


@task("bench.batuta")
def batuta() -> None:
    """Batuta's interpreter against Python."""
    run("perf/batuta/compare.py", release_program(), "batuta")


@task("bench.events")
def events(*arguments: str) -> None:
    """[EVENTS] Queries on JSON events against DuckDB."""
    queries.duckdb().run("query/judge/speed.py", release_program(), *arguments)


@task("bench.tpch")
def tpch(source: str = "parquet", *arguments: str) -> None:
    """[parquet|logs [SCALE [ROUNDS]]] TPC-H against DuckDB."""
    queries.duckdb().run("query/judge/tpch.py", release_program(), source, *arguments)


@task("bench.scaling")
def scaling(*arguments: str) -> None:
    """[EVENTS] Two query servers against one, and the export to Iceberg."""
    queries.duckdb().run("query/judge/scaling.py", release_program(), *arguments)


@task("bench.tables")
def tables(model: str = "speed", *arguments: str) -> None:
    """[speed|graph_speed|rdf_speed|text_speed|vector_speed [OPTION...]] A data model against its peer."""
    if model == "vector_speed":
        queries.drivers().install("lancedb==0.42.1", "usearch==2.26.6")
    queries.judge_tables(release_program(), model, *arguments)


@task("bench.iceberg")
def iceberg(*arguments: str) -> None:
    """[--records N] The export of a log to Iceberg."""
    queries.judge_iceberg(release_program(), "speed", *arguments)


@task("bench.graphql")
def graphql(*arguments: str) -> None:
    """[--users N --subscriptions N --rounds N --cpu N] GraphQL queries and subscriptions."""
    judge = node(TOOLS / "graphql", "query/graphql/judge")
    run("node", judge / "speed.js", "--program", release_program(), *arguments)


def network_programs() -> dict[str, Path]:
    return {"PYRALOG": release_program(), "PYRALOG_NETWORK": network.program()}


@task("bench.mirror")
def mirror() -> None:
    """The lag of a mirror, and the rate of its initial copy. GIB sets the amount of data."""
    run("perf/network/mirror", env=network_programs())


@task("bench.proofs")
def proofs() -> None:
    """The time to make and to verify zero-knowledge proofs."""
    run("perf/network/proofs", env=network_programs())


@task("bench.ledger")
def ledger(*arguments: str) -> None:
    """[OPTION...] A ledger of four members against CometBFT."""
    network.cargo_release("build", "--bins", "--example", "ledger-load")
    programs = release_program(), ROOT / network.WORKSPACE / "target/release"
    run("perf/network/ledger/compare.py", *programs, *arguments)
