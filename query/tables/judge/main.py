"""Runs the judges of tables and transactions. Each judge prints its findings and returns their number."""

import argparse
import signal
import sys
import time
import traceback
from contextlib import ExitStack
from pathlib import Path

import agreement
import cypher
import dml
import expressions
import faults
import graph_speed
import hermitage
import jena
import migrations
import models
import neighbors
import orm
import rank_speed
import rdf_speed
import sparql
import speed
import tensor_files
import tensors
import text
import text_speed
import vector_speed
import vectors
import zarr_files
from servers import start_postgres, start_pyralog

JUDGES = {it.__name__: it.judge for it in (dml, expressions, hermitage, faults, migrations, orm, sparql, jena, cypher)}
JUDGES |= {it.__name__: it.judge for it in (vectors, tensors, tensor_files, text)}
JUDGES |= {it.__name__: it.judge for it in (zarr_files, neighbors, models, agreement)}
BENCHMARKS = {it.__name__: it.judge for it in (speed, graph_speed, rdf_speed, text_speed, rank_speed, vector_speed)}


def interrupt(*_: object) -> None:
    raise TimeoutError("the judge exceeded --timeout")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("judges", nargs="*", default=list(JUDGES), help=", ".join(JUDGES | BENCHMARKS))
    parser.add_argument("--program", default="target/debug/pyralog", help="pyralog-query must be beside it")
    parser.add_argument("--postgres", action="store_true", help="judge a second PostgreSQL instead of Pyralog")
    parser.add_argument("--pgvector", type=Path, help="vectors: the prefix of a PostgreSQL that has pgvector")
    for name, default, meaning in (
        ("timeout", 900, "the seconds after which a judge is interrupted"),
        ("seed", 1, "the first seed of the judges that generate their input"),
        ("seeds", 20, "dml: the number of scripts"),
        ("statements", 80, "dml: the number of statements in a script"),
        ("expressions", 400, "expressions: the number of random statements"),
        ("queries", 5000, "agreement: the number of queries"),
        ("datasets", 12, "jena: the number of datasets, each with 25 queries, 2 updates and 100 expressions"),
        ("graphs", 6, "cypher: the number of graphs, each with 80 queries and 9 updates"),
        ("tensors", 1000, "tensors: the number of random expressions"),
        ("documents", 8500, "text: the records of the log"),
        ("searches", 2, "text: the queries for each column at each stage"),
        ("lines", 10_000_000, "text_speed: the records of the log"),
        ("partitions", 1, "text_speed: its partitions"),
        ("articles", 3000, "rank_speed: the articles of 100 words"),
        ("neighbors", 3000, "neighbors: the vectors of a table"),
        ("transactions", 1400, "faults: the number of transactions"),
        ("kills", 6, "faults, models: the number of kills; six include every process"),
        ("migrated-rows", 20_000, "migrations: the rows of a table"),
        ("scale", 16, "speed: pgbench's scale"),
        ("clients", 16, "speed: pgbench's clients"),
        ("seconds", 20, "speed: the duration of a pgbench run"),
        ("rows", 10_000_000, "speed: the rows to load and scan"),
        ("wide-rows", 3_000_000, "speed: the rows of the step `memory`"),
        ("vectors", 200_000, "vector_speed: the vectors to search"),
        ("people", 100_000, "graph_speed, rdf_speed: the people, each with 24 relationships or 10 triples"),
    ):
        parser.add_argument(f"--{name}", type=int, default=default, help=meaning)
    parser.add_argument("--steps", nargs="+", choices=speed.STEPS, default=speed.STEPS, help="speed: what to measure")
    options = parser.parse_args()
    judges = JUDGES | BENCHMARKS
    if unknown := set(options.judges) - set(judges):
        parser.error(f"unknown judges: {unknown}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    signal.signal(signal.SIGALRM, interrupt)
    program, total = str(Path(options.program).resolve()), 0
    for name in options.judges:
        started = time.monotonic()
        settings = ["shared_buffers=1GB", "max_wal_size=8GB"] if name == "speed" else ["fsync=off"]
        installation = options.pgvector if name == "vectors" else None
        with ExitStack() as stack:
            # The timer repeats, because a judge that is interrupted still waits for its blocked threads.
            signal.setitimer(signal.ITIMER_REAL, options.timeout, 5)
            try:
                theirs = start_postgres(stack, *settings, installation=installation)
                if options.postgres:
                    ours = start_postgres(stack, *settings, installation=installation)
                else:
                    nodes, shards = 3 if name in ("faults", "models") else 1, 0 if name in BENCHMARKS else 1
                    ours = start_pyralog(stack, program, nodes, shards, text.SETTINGS if name == "text" else ())
                failures = judges[name](ours.create_database(name), theirs.create_database(name), options)
            except Exception:
                traceback.print_exc()
                failures = 1
            signal.setitimer(signal.ITIMER_REAL, 0)
        print(f"{name}: {failures} failures in {time.monotonic() - started:.0f} s", flush=True)
        total += failures
    return 1 if total else 0


if __name__ == "__main__":
    sys.exit(main())
