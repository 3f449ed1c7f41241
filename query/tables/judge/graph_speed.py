"""Measures graphs beside Ladybug, and a join across models beside the same join of tables.

A ratio is Pyralog's time divided by the other's. Ladybug runs in this process, and Pyralog is reached on its
PostgreSQL port.
"""

import csv
import random
import sqlite3
import tempfile
from argparse import Namespace
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import geometric_mean, median
from time import perf_counter, sleep
from typing import Any

import ladybug
from servers import Connection, System
from speed import seconds

type Rows = list[tuple[Any, ...]]
FOLLOWS_PER_PERSON = 24
ONE = "MATCH (a:Person {id: $a})"
STEP = "-[:FOLLOWS]->"
# Ladybug has its own syntax for shortest paths.
QUERIES: dict[str, tuple[str, ...]] = {
    "person": (f"{ONE} RETURN a.name, a.age",),
    "neighbours": (f"{ONE}{STEP}(b:Person) RETURN b.name ORDER BY b.name",),
    "two steps from one": (f"{ONE}{STEP}(:Person){STEP}(c:Person) RETURN count(DISTINCT c.id)",),
    "three steps from one": (f"{ONE}{STEP}(:Person){STEP}(:Person){STEP}(:Person) RETURN count(*)",),
    "two steps from all": (f"MATCH (:Person){STEP}(:Person){STEP}(:Person) RETURN count(*)",),
    "three steps from all": (f"MATCH (:Person){STEP}(:Person){STEP}(:Person){STEP}(:Person) RETURN count(*)",),
    "most followed": (f"MATCH (:Person){STEP}(b:Person) RETURN b.id, count(*) AS n ORDER BY n DESC, b.id LIMIT 10",),
    "top cities": (
        f"MATCH (a:Person){STEP}(b:Person) WHERE a.age > 70"
        " RETURN b.city, count(*) AS n ORDER BY n DESC, b.city LIMIT 10",
    ),
    "shortest path": (
        f"{ONE}, (b:Person {{id: $b}}), p = shortestPath((a)-[:FOLLOWS*..20]->(b)) RETURN length(p)",
        f"{ONE}-[p:FOLLOWS* SHORTEST 1..20]->(b:Person {{id: $b}}) RETURN length(p)",
    ),
    "distances": (
        f"{ONE}, p = shortestPath((a)-[:FOLLOWS*..3]->(b:Person)) RETURN length(p) AS d, count(*) ORDER BY d",
        f"{ONE}-[p:FOLLOWS* SHORTEST 1..3]->(b:Person) RETURN length(p) AS d, count(*) ORDER BY d",
    ),
}
JOIN = "SELECT u.city, count(*) FROM people u {} WHERE u.age > 70 AND f.age < 30 GROUP BY 1 ORDER BY 1"


def generate(folder: Path, count: int) -> None:
    """Write people.csv and follows.csv. A few people have many followers.

    Nobody follows a follower, because Ladybug, unlike Cypher, counts the paths that repeat a relationship.
    """
    source, follows = random.Random(1), set[tuple[int, int]]()
    popularity = source.sample(range(count), count)
    while len(follows) < count * FOLLOWS_PER_PERSON:
        pair = source.randrange(count), popularity[int(count * source.random() ** 3)]
        if pair[0] != pair[1] and pair[::-1] not in follows:
            follows.add(pair)
    people = ((it, f"person {it}", source.randrange(18, 80), f"city {source.randrange(500)}") for it in range(count))
    for name, rows in ("people", people), ("follows", follows):
        with (folder / f"{name}.csv").open("w") as file:
            csv.writer(file, lineterminator="\n").writerows(rows)


def copy(connection: Connection, target: str, path: Path) -> None:
    with connection.cursor().copy(f"COPY {target} FROM STDIN (FORMAT csv)") as out, path.open("rb") as file:
        while piece := file.read(1 << 20):
            out.write(piece)


def load_tables(connection: Connection, folder: Path) -> None:
    connection.execute("CREATE TABLE people (id bigint PRIMARY KEY, name text, age bigint, city text)")
    connection.execute("CREATE TABLE follows (src bigint, dst bigint)")
    copy(connection, "people", folder / "people.csv")
    copy(connection, "follows", folder / "follows.csv")
    connection.execute(
        "CREATE PROPERTY GRAPH mapped VERTEX TABLES (people LABEL Person) EDGE TABLES (follows"
        " SOURCE KEY (src) REFERENCES people DESTINATION KEY (dst) REFERENCES people LABEL FOLLOWS NO PROPERTIES)"
    )


def load_native(connection: Connection, folder: Path) -> None:
    connection.execute("CREATE GRAPH native")
    connection.execute("ALTER TABLE native_edges ALTER type SET DEFAULT 'FOLLOWS'")
    connection.execute("""INSERT INTO native_nodes SELECT id, '["Person"]', row_to_json(people) FROM people""")
    copy(connection, "native_edges (src, dst)", folder / "follows.csv")
    connection.execute("CYPHER native $$ CREATE INDEX FOR (p:Person) ON (p.id) $$")


def load_ladybug(connection: ladybug.Connection, folder: Path) -> None:
    connection.execute("CREATE NODE TABLE Person (id INT64 PRIMARY KEY, name STRING, age INT64, city STRING)")
    connection.execute("CREATE REL TABLE FOLLOWS (FROM Person TO Person)")
    connection.execute(f"COPY Person FROM '{folder}/people.csv'")
    connection.execute(f"COPY FOLLOWS FROM '{folder}/follows.csv'")


def run_ours(connection: Connection, graph: str, query: str, parameters: dict[str, int]) -> Rows:
    using = ", ".join(f"{name} => %({name})s" for name in parameters)
    statement = f"CYPHER {graph} $$ {query} $$ {using and 'USING'} {using}"
    return connection.execute(statement, parameters, prepare=True).fetchall()


def run_ladybug(connection: ladybug.Connection, query: str, parameters: dict[str, int]) -> Rows:
    result = connection.execute(query, parameters)
    assert not isinstance(result, list)
    return [tuple(row) for row in result.get_all()]


def medians(rounds: Sequence[Sequence[Callable[[], object]]]) -> list[float]:
    """Run the calls of each round in turn, check that they agree, and return the median seconds of each position.

    The first round is not counted.
    """
    times: list[list[float]] = []
    for calls in rounds:
        times.append([])
        results = []
        for call in calls:
            started = perf_counter()
            results.append(call())
            times[-1].append(perf_counter() - started)
        assert all(it == results[0] for it in results), [str(it)[:300] for it in results]
    return [median(column) for column in zip(*times[1:], strict=True)]


def settle(system: System) -> None:
    """Wait until the query server has finished its background work."""
    status, before = Path(f"/proc/{system.query_servers[0].child.pid}/stat"), 0
    while (ticks := sum(map(int, status.read_text().split()[13:15]))) > before + 5:
        before = ticks
        sleep(0.5)


def report(name: str, times: Sequence[float]) -> list[float]:
    """Print the times in milliseconds, and return the ratios of all but the last to the last."""
    ratios = [it / times[-1] for it in times[:-1]]
    print(f"{name:24}", *(f"{it * 1000:10.2f}" for it in times), *(f"{it:8.2f}" for it in ratios))
    return ratios


def compare_queries(connection: Connection, peer: ladybug.Connection, people: int) -> None:
    source, ratios = random.Random(2), []
    connection.prepare_threshold = 0
    for name, texts in QUERIES.items():
        rounds = []
        for _ in range(41 if "$a" in texts[0] else 8):
            parameters = {it: source.randrange(people) for it in "ab" if f"${it}" in texts[0]}
            ours = [partial(run_ours, connection, it, texts[0], parameters) for it in ("native", "mapped")]
            rounds.append([*ours, partial(run_ladybug, peer, texts[-1], parameters)])
        ratios.append(report(name, medians(rounds)))
    connection.prepare_threshold = None
    print(f"{'geometric mean':57}", *(f"{geometric_mean(it):8.2f}" for it in zip(*ratios, strict=True)))


def export_and_join(connection: Connection, query: str) -> Rows:
    """Join in another system, which first receives the graph's rows."""
    other = sqlite3.connect(":memory:")
    other.execute("CREATE TABLE people (id INTEGER PRIMARY KEY, age, city)")
    other.execute("CREATE TABLE follows (src, dst)")
    other.executemany("INSERT INTO people VALUES (?, ?, ?)", connection.execute("SELECT id, age, city FROM people"))
    other.executemany("INSERT INTO follows VALUES (?, ?)", connection.execute("SELECT src, dst FROM follows"))
    return other.execute(query).fetchall()


def compare_joins(connection: Connection) -> None:
    connection.execute("ANALYZE people; ANALYZE follows")
    pattern = JOIN.format(f"JOIN GRAPH mapped (u){STEP}(f)")
    tables = JOIN.format("JOIN follows e ON e.src = u.id JOIN people f ON f.id = e.dst")
    calls = [partial(lambda query: connection.execute(query).fetchall(), it) for it in (pattern, tables)]
    report("pattern, tables", medians([calls] * 12))
    report("export, pattern", [seconds(partial(export_and_join, connection, tables)), seconds(calls[0])])


def judge(ours: System, _: System, options: Namespace) -> int:
    for idle in ours.query_servers[1:]:
        idle.stop()
    with tempfile.TemporaryDirectory() as directory, ours.connect() as connection:
        folder = Path(directory)
        generate(folder, options.people)
        peer = ladybug.Connection(ladybug.Database(folder / "ladybug"))
        theirs = seconds(partial(load_ladybug, peer, folder))
        # A load ends when a query has built the adjacency index.
        index = f"MATCH (){STEP}() RETURN count(*)"
        mapped = seconds(partial(load_tables, connection, folder))
        mapped += seconds(partial(run_ours, connection, "mapped", index, {}))
        settle(ours)
        native = seconds(partial(load_native, connection, folder))
        native += seconds(partial(run_ours, connection, "native", index, {}))
        print(f"{'milliseconds':24} {'native':>10} {'mapped':>10} {'Ladybug':>10}   ratios")
        report("load", [native, mapped, theirs])
        settle(ours)
        compare_queries(connection, peer, options.people)
        compare_joins(connection)
    return 0
