"""Provokes the isolation anomalies that Hermitage tests, and judges each schedule by its outcome.

A step is a transaction (a, b or c) and an action: `r1` reads row 1, `r?` reads the rows that match a predicate, `w1=5`
updates row 1, `i3` inserts a matching row, `c` commits and `x` rolls back. Rows 1 and 2 start at 0. A transaction
that fails with 40001 skips its remaining steps.
"""

from argparse import Namespace
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import product

import psycopg
from servers import WAIT_SECONDS, Connection, System
from servers import wait as poll


@dataclass
class Outcome:
    """The values that each transaction read, the committed transactions, and the final values by row."""

    reads: dict[str, list[int]] = field(default_factory=lambda: {name: [] for name in "abc"})
    committed: set[str] = field(default_factory=set)
    aborted: set[str] = field(default_factory=set)
    final: list[int] = field(default_factory=list)


def both_committed(outcome: Outcome) -> bool:
    return outcome.committed >= {"a", "b"}


ANOMALIES: dict[str, tuple[str, Callable[[Outcome], bool]]] = {
    "G0": ("aw1=1 bw1=2 bw2=2 aw2=1 ac bc", lambda it: it.final not in ([1, 1], [2, 2])),
    "G1a": ("aw1=1 br1 ax br1 bc", lambda it: any(it.reads["b"]) or any(it.final)),
    "G1b": ("aw1=1 br1 aw1=2 ac br1 bc", lambda it: 1 in it.reads["b"] or it.final != [2, 0]),
    "G1c": ("aw1=1 bw2=2 ar2 br1 ac bc", lambda it: any(it.reads["a"] + it.reads["b"])),
    "OTV": ("aw1=1 aw2=1 bw1=2 ac cr1 bw2=2 cr2 bc cr2 cr1 cc", lambda it: len(set(it.reads["c"])) > 1),
    "PMP": ("ar? bi3 bc ar? ac", lambda it: any(it.reads["a"])),
    "P4": ("ar1 br1 aw1=1 bw1=2 ac bc", both_committed),
    "G-single": ("ar1 bw1=2 bw2=2 bc ar2 ac", lambda it: any(it.reads["a"])),
    "G2-item": ("ar1 ar2 br1 br2 aw1=1 bw2=2 ac bc", both_committed),
    "G2": ("ar? br? ai3 bi4 ac bc", both_committed),
}
WRITE_SKEW = ("G2-item", "G2")


def execute(connection: Connection, step: str, outcome: Outcome) -> None:
    name, action, row = step[0], step[1], step[2:3]
    if name in outcome.aborted:
        return
    read = "SELECT count(*) FROM t WHERE v > 50" if row == "?" else f"SELECT v FROM t WHERE k = {row}"
    writes = {"w": f"UPDATE t SET v = {step[4:]} WHERE k = {row}", "i": f"INSERT INTO t VALUES ({row}, 99)"}
    try:
        cursor = connection.execute((writes | {"r": read, "c": "COMMIT", "x": "ROLLBACK"})[action])
    except psycopg.errors.SerializationFailure:
        outcome.aborted.add(name)
        connection.execute("ROLLBACK")
        return
    if action == "r":
        outcome.reads[name].append(cursor.fetchall()[0][0])
    if action == "c":
        outcome.committed.add(name)


def run(system: System, schedule: str, level: str, servers: int, *, locks: bool) -> Outcome:
    """Run a schedule. With `locks`, a step may wait for a lock while the other transactions continue."""
    outcome = Outcome()
    with ExitStack() as stack:
        admin = stack.enter_context(system.connect())
        admin.execute("DELETE FROM t")
        admin.execute("INSERT INTO t VALUES (1, 0), (2, 0)")
        clients = {name: stack.enter_context(system.connect(index % servers)) for index, name in enumerate("abc")}
        threads = {name: ThreadPoolExecutor(1) for name in clients}
        for client in clients.values():
            client.execute(f"BEGIN ISOLATION LEVEL {level}")
        steps = []
        for step in schedule.split():
            steps.append(threads[step[0]].submit(execute, clients[step[0]], step, outcome))
            blocked = f"SELECT 1 WHERE pg_blocking_pids({clients[step[0]].info.backend_pid}) <> '{{}}'"
            for _ in poll(f"step {step} of {schedule}"):
                if wait(steps[-1:], 0.05).done or (locks and admin.execute(blocked).fetchall()):
                    break
        for future in steps:
            future.result(WAIT_SECONDS)
        outcome.final = [row[0] for row in admin.execute("SELECT v FROM t ORDER BY k")]
    return outcome


def judge(ours: System, theirs: System, options: Namespace) -> int:
    for system in (ours, theirs):
        with system.connect() as connection:
            connection.execute("CREATE TABLE t (k integer PRIMARY KEY, v integer)")
    # The self-test: PostgreSQL permits exactly these anomalies at READ COMMITTED.
    outcomes = {name: run(theirs, it[0], "READ COMMITTED", 1, locks=True) for name, it in ANOMALIES.items()}
    weak = {name for name, outcome in outcomes.items() if ANOMALIES[name][1](outcome)}
    assert weak == {"OTV", "PMP", "P4", "G-single", *WRITE_SKEW}, weak
    failures = 0
    for name, level, servers in product(ANOMALIES, ("SERIALIZABLE", "REPEATABLE READ"), (1, 2)):
        schedule, occurs = ANOMALIES[name]
        outcome = run(ours, schedule, level, servers, locks=options.postgres)
        expected = level == "REPEATABLE READ" and name in WRITE_SKEW
        if occurs(outcome) != expected or not outcome.committed:
            failures += 1
            print(f"{name} {'must' if expected else 'must not'} occur at {level} on {servers} query servers,")
            print(f"  and a transaction must commit: {schedule}: {outcome}")
    return failures
