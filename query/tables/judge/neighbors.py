"""Compares searches in vector indexes with exact ones in FAISS, while rows change and servers are killed."""

import json
from argparse import Namespace
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import faiss
import numpy as np
import psycopg
from numpy.typing import NDArray
from pgvector import Vector
from pgvector.psycopg import register_vector
from servers import Connection, System, wait
from text import run

type Vectors = NDArray[np.float32]
type Ids = NDArray[np.int64]
WANTED, DIMENSIONS, RECALL_MIN = 10, 24, 0.95
SPAN_RECORDS = 4096
OPERATORS = {"l2": "<->", "cosine": "<=>", "ip": "<#>"}
# Each condition, and the same for NumPy. Ids follow the clusters, so the last one selects rows that lie together.
FILTERS: dict[str, Callable[[Ids], Any]] = {
    "true": lambda ids: ids >= 0,
    "id % 10 = 3": lambda ids: ids % 10 == 3,
    "id % 100 = 7": lambda ids: ids % 100 == 7,
    "id % 1000 = 1": lambda ids: ids % 1000 == 1,
    "id + 0 < 300": lambda ids: ids < 300,
}


def exact(metric: str, vectors: Vectors, ids: Ids, queries: Vectors) -> tuple[Vectors, Ids]:
    """Return the distances and ids of the nearest rows, as the operators define them."""
    if metric == "cosine":
        vectors, queries = (it / np.linalg.norm(it, axis=1, keepdims=True) for it in (vectors, queries))
    kind = faiss.METRIC_L2 if metric == "l2" else faiss.METRIC_INNER_PRODUCT
    scores, positions = faiss.knn(queries, vectors, min(WANTED, len(ids)), metric=kind)
    return {"l2": np.sqrt(np.abs(scores)), "cosine": 1 - scores, "ip": -scores}[metric], ids[positions]


def load(connection: Connection, table: str, ids: Ids, vectors: Vectors) -> None:
    with connection.cursor().copy(f"COPY {table} (id, v) FROM STDIN") as copy:
        for key, vector in zip(ids, vectors, strict=True):
            copy.write_row((int(key), Vector(vector).to_text()))


class Table:
    """A table with an index, and the vectors that it must have."""

    def __init__(self, connection: Connection, metric: str, kind: str, rows: int, seed: int) -> None:
        self.connection, self.metric, self.name = connection, metric, f"by_{metric}"
        self.random = np.random.default_rng(seed)
        self.centers = self.random.normal(0, 20, (20, DIMENSIONS))
        self.rows = dict(enumerate(self.draw(np.arange(rows) * 20 // rows)))
        # Many equal vectors must not cut off the others.
        self.rows |= dict.fromkeys(range(500, 700), self.rows[500])
        self.next_id = rows
        connection.execute(f"CREATE TABLE {self.name} (id int PRIMARY KEY, v {kind})")
        load(connection, self.name, *self.arrays())
        self.definition = f"CREATE INDEX ON {self.name} USING hnsw (v vector_{metric}_ops)"

    def draw(self, clusters: Ids) -> Vectors:
        """Return vectors of small integers, which every element type holds exactly."""
        drawn = self.centers[clusters] + self.random.normal(0, 12, (len(clusters), DIMENSIONS))
        return np.array(drawn.round().clip(-127, 127), dtype=np.float32)

    def arrays(self) -> tuple[Ids, Vectors]:
        return np.array(list(self.rows)), np.array(list(self.rows.values()))

    def change(self, queries: Vectors) -> None:
        """Delete or move the rows that the queries would find, and add nearer ones."""
        ids, vectors = self.arrays()
        nearest = np.unique(exact(self.metric, vectors, ids, queries)[1][:, :4]).tolist()
        self.connection.execute(f"DELETE FROM {self.name} WHERE id IN ({str(nearest[::2])[1:-1]})")
        for key in nearest[::2]:
            del self.rows[key]
        changed = {key: -self.rows[key] for key in nearest[1::2]} | dict(enumerate(queries, self.next_id))
        values = ", ".join(f"({key}, '{Vector(it).to_text()}')" for key, it in changed.items())
        upsert = "ON CONFLICT (id) DO UPDATE SET v = excluded.v"
        self.connection.execute(f"INSERT INTO {self.name} VALUES {values} {upsert}")
        self.rows |= changed
        self.next_id += len(queries)

    def sql(self, condition: str, query: str = "%(query)s") -> str:
        distance = f"v {OPERATORS[self.metric]} {query}"
        return f"SELECT id, {distance} AS distance FROM {self.name} WHERE {condition} ORDER BY distance LIMIT {WANTED}"

    def is_indexed(self, connection: Connection) -> bool:
        sql = self.sql("true", f"'{[1] * DIMENSIONS}'")
        return "SearchExec" in str(connection.execute(f"EXPLAIN {sql}").fetchall())

    def problems(self, connection: Connection, queries: Vectors, recall_min: float = RECALL_MIN) -> Iterator[str]:
        """Check the searches. A row counts as found if it is as near as the last of the exact ones."""
        (ids, vectors), hits = self.arrays(), []
        for condition, selects in FILTERS.items():
            truth = exact(self.metric, vectors[selects(ids)], ids[selects(ids)], queries)[0]
            for number, query in enumerate(queries):
                # A subquery takes the statement through the engine's planner.
                sql = self.sql(condition.replace("%", "%%"))
                sql = f"SELECT * FROM ({sql}) AS found ORDER BY distance" if number % 3 == 0 else sql
                found = connection.execute(sql, {"query": query}).fetchall()
                keys, distances = np.array([it[0] for it in found]), np.array([it[1] for it in found])
                if len(set(keys)) != truth.shape[1] or not set(keys) <= self.rows.keys() or not selects(keys).all():
                    yield f"{sql}: wrong rows {keys}"
                    continue
                current = exact(self.metric, np.array([self.rows[it] for it in keys]), keys, query[None])[0][0]
                if not np.allclose(distances, current, rtol=1e-4, atol=1e-4):
                    yield f"{sql}: the distances are {distances}, not {current}"
                hits.append(np.mean(distances <= truth[number, -1] + 1e-4 * (1 + abs(truth[number, -1]))))
        if np.mean(hits) < recall_min:
            yield f"{self.name}: the recall is {np.mean(hits):.3f}"


def connect(system: System, server: int) -> Connection:
    connection = system.connect(server)
    register_vector(connection)
    return connection


def rebuild_and_kill(system: System, table: Table) -> None:
    """Kill the second server while it updates an index."""

    def analyze() -> None:
        with suppress(psycopg.Error):
            connection.execute(f"ANALYZE {table.name}")

    with system.connect(1) as connection, ThreadPoolExecutor(1) as pool:
        pool.submit(analyze)
        table.connection.execute(f"SELECT count(*) FROM {table.name}")
        system.query_servers[1].restart()


def table_problems(system: System, table: Table) -> Iterator[str]:
    first, queries = table.connection, table.draw(table.random.integers(0, 20, 6))
    first.execute(table.definition)
    yield from [] if table.is_indexed(first) else ["the index is not used"]
    yield from table.problems(first, queries)
    with first.transaction():
        table.change(queries)
        yield from table.problems(first, queries[:3])
    rebuild_and_kill(system, table)
    table.change(queries)
    with connect(system, 1) as second:
        for _ in wait("the other server to use the index"):
            if table.is_indexed(second):
                break
        yield from table.problems(second, queries)
        second.execute("SET enable_indexscan = off")
        yield from ["an exact search uses the index"] if table.is_indexed(second) else []
        yield from table.problems(second, queries[:1], 1)
    first.execute(f"ANALYZE {table.name}")
    yield from table.problems(first, queries)


def log_problems(system: System, options: Namespace) -> Iterator[str]:
    """Search a log that has two index files, and records that no file covers."""
    random, ids = np.random.default_rng(options.seed), np.arange(2 * SPAN_RECORDS + 200)
    drawn = random.normal(0, 20, (20, DIMENSIONS))[random.integers(0, 20, len(ids) + 6)]
    vectors, queries = np.split((drawn + random.normal(0, 12, drawn.shape)).astype(np.float32), [len(ids)])
    records = (json.dumps({"id": key, "v": it}) for key, it in enumerate(vectors.tolist()))
    run(system, options, "log", "create", "points", "--partitions", "1")
    run(system, options, "produce", "points", lines=records)
    with connect(system, 0) as connection:
        for metric, operator in OPERATORS.items():
            connection.execute(f"CREATE INDEX of_{metric} ON points USING hnsw (v vector_{metric}_ops)")
            hits = []
            for condition, selects in FILTERS.items():
                truth = exact(metric, vectors[selects(ids)], ids[selects(ids)], queries)[1]
                for query, expected in zip(queries, truth, strict=True):
                    distance = f"v::vector {operator} '{Vector(query).to_text()}'"
                    sql = f"SELECT id FROM points WHERE {condition} ORDER BY {distance} LIMIT {WANTED}"
                    keys = np.array([it[0] for it in connection.execute(sql)])
                    if len(set(keys)) != len(expected) or not selects(keys).all():
                        yield f"{sql}: wrong rows {keys}"
                    hits.append(np.isin(expected, keys).mean())
            if f"{2 * SPAN_RECORDS} in index of_{metric}" not in str(connection.execute(f"EXPLAIN {sql}").fetchall()):
                yield f"the index of_{metric} is not used"
            if np.mean(hits) < RECALL_MIN:
                yield f"of_{metric}: the recall is {np.mean(hits):.3f}"


def judge(ours: System, _theirs: System, options: Namespace) -> int:
    problems: list[str] = []
    with connect(ours, 0) as connection:
        for metric, element in ("cosine", "f32"), ("l2", "i8"), ("ip", "f16"):
            table = Table(connection, metric, f"vector({DIMENSIONS}, {element})", options.neighbors, options.seed)
            problems += table_problems(ours, table)
    problems += log_problems(ours, options)
    print(f"seed {options.seed}, {options.neighbors} vectors in each of 3 tables, and a log", *problems[:10], sep="\n")
    return len(problems)
