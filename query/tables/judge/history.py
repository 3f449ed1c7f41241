"""Checks a list-append history for strict serializability.

Every appended value is unique, so a read reveals the order of all earlier appends to its key. That order gives the
write-write, write-read and read-write dependencies. Together with real-time order, they must not form a cycle.
"""

from collections import defaultdict
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Literal

type Status = Literal["committed", "aborted", "unknown"]
type Operation = tuple[int, int | list[int]]


@dataclass
class Transaction:
    """An operation is a key with either an appended value or the list that was read."""

    operations: list[Operation]
    status: Status = "committed"
    start: float = 0
    end: float = 1


def check(history: list[Transaction], final: dict[int, list[int]]) -> list[str]:
    """Return the anomalies. `final` holds the lists as read after all transactions have ended."""
    problems = [f"duplicate: key {key}: {it}" for key, it in final.items() if len(set(it)) < len(it)]
    writers = {op: i for i, it in enumerate(history) for op in it.operations if isinstance(op[1], int)}
    visible = {(key, value) for key, values in final.items() for value in values}
    if unwritten := visible - set(writers):
        return [f"unwritten: {unwritten}"]
    # A transaction of unknown status has committed if any of its appends is visible.
    applied = {writers[it] for it in visible}
    problems += [f"aborted but visible: {history[i]}" for i in applied if history[i].status == "aborted"]
    committed = applied | {i for i, it in enumerate(history) if it.status == "committed"}
    problems += [f"lost: {op} of {history[i]}" for op, i in writers.items() if i in committed and op not in visible]
    edges: dict[int, dict[int, str]] = defaultdict(dict)
    for key, values in final.items():
        for earlier, later in pairwise(values):
            edges[writers[key, later]][writers[key, earlier]] = "ww"
    for i in committed:
        for position, (key, read) in enumerate(history[i].operations):
            if isinstance(read, int):
                continue
            order = final.get(key, [])
            own = [it for k, it in history[i].operations[:position] if k == key and isinstance(it, int)]
            if read != order[: len(read)] or read[len(read) - len(own) :] != own:
                problems.append(f"incompatible read: key {key} ends as {order}: {history[i]}")
                continue
            if read:
                edges[i][writers[key, read[-1]]] = "wr"
            if len(read) < len(order):
                edges[writers[key, order[len(read)]]].setdefault(i, "rw")
    acknowledged = [i for i in committed if history[i].status == "committed"]
    for i in committed:
        # A predecessor that ended before another predecessor started is implied by transitivity.
        before = [j for j in acknowledged if history[j].end < history[i].start]
        latest = max((history[j].start for j in before), default=0)
        edges[i] = {j: "real time" for j in before if history[j].end >= latest} | edges[i]
    try:
        TopologicalSorter({i: set(it) - {i} for i, it in edges.items()}).prepare()
    except CycleError as error:
        problems.append("cycle:" + "".join(f"\n  {history[a]} -{edges[b][a]}->" for a, b in pairwise(error.args[1])))
    return problems


def self_test() -> None:
    t = Transaction
    cases: list[tuple[str, list[Transaction], dict[int, list[int]]]] = [
        ("", [t([(0, 1)], "unknown"), t([(0, [])], start=2, end=3), t([(0, 2)], "unknown")], {0: [1]}),
        ("duplicate", [t([(0, 1)])], {0: [1, 1]}),
        ("unwritten", [], {0: [1]}),
        ("lost", [t([(0, 1)])], {}),
        ("lost", [t([(0, 1), (1, 2)], "unknown")], {0: [1]}),
        ("aborted but visible", [t([(0, 1)], "aborted")], {0: [1]}),
        ("incompatible", [t([(0, 1)], "aborted"), t([(0, [1])])], {}),
        ("incompatible", [t([(0, 1), (0, [])])], {0: [1]}),
        ("-ww->", [t([(0, 1), (1, 2)]), t([(0, 3), (1, 4)])], {0: [1, 3], 1: [4, 2]}),
        ("-wr->", [t([(0, 1), (1, [2])]), t([(1, 2), (0, [1])])], {0: [1], 1: [2]}),
        ("-rw->", [t([(0, []), (1, 1)]), t([(1, []), (0, 2)])], {0: [2], 1: [1]}),
        ("-real time->", [t([(0, 1)]), t([(0, [])], start=2, end=3)], {0: [1]}),
    ]
    for expected, history, final in cases:
        found = "".join(check(history, final))
        assert expected in found if expected else not found, (expected, found)
