"""Wall time and CPU time of benchmark steps, and the log server that the benchmarks share."""

import os
import resource
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from time import clock_gettime, perf_counter, process_time, sleep
from typing import Any, NamedTuple

import duckdb
import psycopg
from judge import started

# With these settings, the compression that follows a load starts before `settle` returns.
EARLY_COMPRESSION = {"PYRALOG__HOUSEKEEPING__COMPRESSION_DELAY": "1s", "PYRALOG__HOUSEKEEPING__INTERVAL": "1s"}


class Timing(NamedTuple):
    """The seconds that a step has taken."""

    wall: float
    cpu: float

    def __str__(self) -> str:
        """Format both times with a fixed width."""
        return f"{self.wall:6.3f} s ({self.cpu:6.3f} s CPU)"


def cpu_seconds() -> float:
    """Return the CPU time of this process, which contains DuckDB, and of its running and finished children."""
    children = Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()
    finished = resource.getrusage(resource.RUSAGE_CHILDREN)
    # This is the CPU clock of another process in Linux. The ticks in /proc are too coarse for a query of 30 ms.
    running = sum(clock_gettime(~int(child) << 3 | 2) for child in children)
    return process_time() + running + finished.ru_utime + finished.ru_stime


def timed(step: Callable[[], object]) -> Timing:
    """Run a step and return its times."""
    wall, cpu = perf_counter(), cpu_seconds()
    step()
    return Timing(perf_counter() - wall, cpu_seconds() - cpu)


def settle() -> None:
    """Wait until the servers have finished the work that follows a load, such as the compression of segments."""
    while timed(lambda: sleep(3)).cpu > 0.1:
        pass


def total(timings: list[Timing]) -> Timing:
    """Add up the times of several steps."""
    return Timing(sum(it.wall for it in timings), sum(it.cpu for it in timings))


def report(name: str, ours: Timing, theirs: Timing) -> None:
    """Print the times of both systems, and how many times as long Pyralog has taken."""
    ratios = f"{ours.wall / theirs.wall:.2f} ({ours.cpu / theirs.cpu:.2f} CPU)"
    print(f"{name:14}  Pyralog {ours}  DuckDB {theirs}  ratio {ratios}", flush=True)


def compare(name: str, ours: Callable[[], object], theirs: Callable[[], object], rounds: int) -> tuple[Timing, Timing]:
    """Run a step on both systems alternately. Print and return the best times."""
    times = [(timed(ours), timed(theirs)) for _ in range(rounds)]
    best = min(it[0] for it in times), min(it[1] for it in times)
    report(name, *best)
    return best


def reference(duck: duckdb.DuckDBPyConnection, sql: str) -> list[Any]:
    """Run a statement in DuckDB."""
    return duck.execute(sql).fetchall()


@contextmanager
def log_server(program: str, folder: str) -> Iterator[str]:
    """Start a log server and yield its address."""
    serve = [program, "serve", "--log-level", "warn", "--data-dir", f"{folder}/data", "--listen", "127.0.0.1:0"]
    with started([*serve, "--http", "off", "--redis", "off", "--kafka", "off"], "listening native") as server:
        yield server


@contextmanager
def query_server(command: list[str]) -> Iterator[Callable[[str], list[Any]]]:
    """Start `pyralog sql` as a server, and yield a function that runs a query without reusing aggregates."""
    serve = [*command, "--serve", "--listen", "127.0.0.1:0", "--postgres", "127.0.0.1:0"]
    with (
        started(serve, "listening postgres") as address,
        psycopg.connect(f"postgresql://{address}/pyralog", autocommit=True, prepare_threshold=None) as connection,
    ):
        connection.execute("SET enable_memoize = off")
        warnings: list[str | None] = []
        connection.add_notice_handler(lambda it: warnings.append(it.message_primary))
        yield lambda sql: connection.execute(sql.encode()).fetchall()
    assert not warnings, warnings
