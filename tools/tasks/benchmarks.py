"""Benchmarks that need more than `pyralog bench`: a peer, several servers, or alternating runs."""

import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .commands import ROOT, Word, cargo, output, quoted, release_program, run
from .installs import TOOLS, conda, node, require
from .registry import declare, task
from .suites import clients, network, queries, server
from .tests import targets


def script(name: str, path: str, summary: str) -> None:
    """Declares a benchmark whose script needs no installed tools, and takes the server as its first argument."""
    declare(f"bench.{name}", summary, lambda *arguments: run(path, release_program(), *arguments))


script("startup", "perf/startup/measure.sh", "[THOUSANDS] The time to start and to stop with many idle partitions.")
script("memory", "perf/memory/measure.py", "[MIB] The start and the peak memory of a memory-only server. Needs kcat.")
script("disk", "perf/disk/measure.py", "[FILE] The disk space of a log of text against zstd. Needs kcat.")
script("quota", "perf/quota/measure.sh", "[DURATION] The latency of an account beside one that exceeds its quota.")
script("encryption", "perf/encryption/measure.sh", "[ROUNDS [SECONDS]] The cost of encryption at rest.")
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


def valkey() -> Path:
    return conda(TOOLS / "valkey", "valkey-server=9.1") / "valkey-server"


def table_clients() -> dict[str, Word]:
    """Builds the programs that load the servers, and returns their commands and the peers for the table."""
    home, kafka = TOOLS / "table", server.kafka_tools().home
    (home / "node_modules").mkdir(parents=True, exist_ok=True)
    run("go", "-C", "perf/table", "vet", ".")
    run("go", "-C", "perf/table", "build", "-o", home / "go", ".")
    libraries = f"{clients.sdk('java')}/application/*:{kafka}/jars/*"
    run(
        "javac",
        "-Xlint:all,-classfile,-path",
        "-Werror",
        "-proc:none",
        "-cp",
        libraries,
        "-d",
        home,
        "perf/table/Load.java",
    )
    for project, name in (
        (clients.sdk("typescript") / "application", "pyralog"),
        (node(kafka / "node", "wire/kafka/test"), "kafkajs"),
    ):
        run("ln", "-sfn", project / "node_modules" / name, home / "node_modules" / name)
    return {
        "LOAD_GO": quoted(home / "go"),
        "LOAD_JAVA": quoted("java", "-Dslf4j.internal.verbosity=error", "-cp", f"{home}:{libraries}", "Load"),
        "LOAD_NODE": quoted("node", shutil.copy("perf/table/load.mjs", home)),
        "LOAD_PYTHON": "python perf/table/load.py",
        "BULLMQ": node(TOOLS / "redis-node", "wire/resp/test") / "bulk.js",
        "KAFKA_JARS": kafka / "jars/*",
        "VALKEY": valkey(),
    }


@task("bench.table")
def table(*arguments: str) -> None:
    """[ROUNDS [PATTERN]] Every interface against Apache Kafka, Valkey or the machine's ceiling. Needs two CPUs."""
    require("kcat", "redis-benchmark")
    env = {"PYRALOG": release_program(), **table_clients()}
    python = clients.wheel("release")
    python.check_types("perf/table")
    run("taskset", "-c", "1", python.home / "bin/python", "perf/table/table.py", *arguments, env=python.env() | env)


@task("bench.redis")
def redis(*parts: str) -> None:
    """[shards latency memory budget hits steps] The memory, hit rate and pauses of a space against Valkey."""
    python = server.redis_tools().home / "bin/python"
    run("taskset", "-c", "1", python, "perf/kv/measure.py", release_program(), valkey(), *parts)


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


@task("bench.queries")
def workloads(*arguments: str) -> None:
    """weblog|parcels|dashboard [logs|tables|parquet] [OPTION...] A hundred everyday queries against DuckDB."""
    queries.duckdb().run("query/judge/workloads.py", release_program(), *arguments)


@task("bench.scaling")
def scaling(*arguments: str) -> None:
    """[EVENTS] Two query servers against one, and the export to Iceberg."""
    queries.duckdb().run("query/judge/scaling.py", release_program(), *arguments)


@task("bench.tables")
def tables(model: str = "speed", *arguments: str) -> None:
    """[speed|graph_speed|rdf_speed|text_speed|rank_speed|vector_speed [OPTION...]] A data model against its peer."""
    if model == "rank_speed":
        queries.drivers().install("tantivy==0.27.0")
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
