"""Measures vector searches on the PostgreSQL port beside LanceDB and usearch, which run in this process.

Each system gets the smallest effort at which its recall reaches 0.95. The vectors are blends of real embeddings, those
of sentences of the manual, because embedding 200,000 texts would take an hour.
"""

import re
import tempfile
from argparse import Namespace
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from importlib import import_module
from pathlib import Path
from runpy import run_path
from statistics import median
from time import perf_counter

import numpy as np
import pyarrow  # type: ignore[import-untyped]
from neighbors import RECALL_MIN, WANTED, Ids, Vectors, connect, exact, load
from numpy.typing import NDArray
from pgvector import Vector
from servers import Connection, System

ROOT = Path(__file__).parents[3]
QUERIES, SENTENCES, SINGLE_INSERTS = 200, 2000, 5000
EFFORTS = (20, 24, 32, 40, 48, 64, 96, 128, 192, 256, 384, 512)
type Search = Callable[[Vectors], Iterable[int]]


def blended_embeddings(count: int, seed: int) -> Vectors:
    text = " ".join(path.read_text() for path in sorted((ROOT / "docs").rglob("*.md")))
    random = np.random.default_rng(seed)
    sentences = random.permutation(sorted(set(re.findall(r"[A-Z][a-z ,\n]{30,120}\.", text))))[:SENTENCES]
    real = run_path(str(ROOT / "query/examples/shop_search.py"))["embed"](sentences.tolist())
    blends = sum(weight * real[random.integers(0, len(real), count)] for weight in (1, 0.5, 0.3))
    return np.array(blends / np.linalg.norm(blends, axis=1, keepdims=True), dtype=np.float32)


def recall(search: Search, queries: Vectors, truth: Ids) -> float:
    return float(np.mean([len(set(search(it)) & set(ids)) for it, ids in zip(queries, truth, strict=True)])) / WANTED


def rates(searches: Sequence[Search], queries: Vectors) -> NDArray[np.float64]:
    """Return the queries per second of each search, as the median of interleaved rounds."""

    def rate(search: Search) -> float:
        started = perf_counter()
        for query in queries:
            search(query)
        return len(queries) / (perf_counter() - started)

    return np.array([median(it) for it in zip(*([rate(it) for it in searches] for _ in range(7)), strict=True)])


def tuned(name: str, with_effort: Callable[[int], Search], queries: Vectors, truth: Ids) -> Search:
    for effort in EFFORTS:
        if (reached := recall(search := with_effort(effort), queries, truth)) >= RECALL_MIN:
            break
    print(f"{name}: recall {reached:.3f} with {effort} candidates")
    return search


def our_search(connection: Connection, effort: int | None, condition: str = "") -> Search:
    connection.execute(f"SET hnsw.ef_search = {effort or 'DEFAULT'}")
    cursor, sql = connection.cursor(), f"SELECT id FROM items {condition} ORDER BY v <=> %b LIMIT {WANTED}"
    return lambda query: [row[0] for row in cursor.execute(sql, (Vector(query),), prepare=True)]


def usearch_searches(vectors: Vectors) -> Callable[[int], Search]:
    index = import_module("usearch.index").Index(ndim=vectors.shape[1], metric="cos", dtype="f32")
    index.add(np.arange(len(vectors)), vectors)

    def with_effort(effort: int) -> Search:
        index.expansion_search = effort
        return lambda query: index.search(query, WANTED, threads=1).keys.tolist()

    return with_effort


def lancedb_searches(vectors: Vectors, folder: str) -> Callable[[int], Search]:
    column = pyarrow.FixedSizeListArray.from_arrays(pyarrow.array(vectors.ravel()), vectors.shape[1])
    rows = pyarrow.table({"id": np.arange(len(vectors)), "vector": column})
    table = import_module("lancedb").connect(folder).create_table("items", rows)
    table.create_index(metric="cosine", index_type="IVF_HNSW_SQ", num_partitions=1, m=16, ef_construction=128)

    def search(effort: int, query: Vectors) -> list[int]:
        request = table.search(query).distance_type("cosine").ef(effort).select(["id", "_distance"]).limit(WANTED)
        return list(request.to_arrow()["id"].to_pylist())

    return lambda effort: partial(search, effort)


def index_bytes(system: System) -> int:
    return sum(it.stat().st_size for it in system.query_servers[0].directory.glob("cache/**/search/*"))


def judge(ours: System, theirs: System, options: Namespace) -> int:
    everything = blended_embeddings(options.vectors + SINGLE_INSERTS + QUERIES, options.seed)
    vectors, added, queries = np.split(everything, [options.vectors, -QUERIES])
    ids = np.arange(len(vectors))
    truth = exact("cosine", vectors, ids, queries)[1]
    ours.query_servers[1].stop()
    with connect(ours, 0) as connection, tempfile.TemporaryDirectory() as folder:
        connection.execute(f"CREATE TABLE items (id int PRIMARY KEY, v vector({vectors.shape[1]}))")
        load(connection, "items", ids, vectors)
        started = perf_counter()
        connection.execute("CREATE INDEX ON items USING hnsw (v vector_cosine_ops)")
        explain = f"EXPLAIN SELECT id FROM items ORDER BY v <=> '{Vector(queries[0]).to_text()}' LIMIT 1"
        while "SearchExec" not in str(connection.execute(explain).fetchall()):
            connection.execute("CREATE INDEX IF NOT EXISTS items_v_idx ON items USING hnsw (v vector_cosine_ops)")
        print(f"built in {perf_counter() - started:.0f} s")
        # Without a threshold, psycopg ignores `prepare=True`. This is its default.
        connection.prepare_threshold = 5
        recalls = []
        for divisor in 1, 10, 100, 1000:
            search = our_search(connection, None, f"WHERE id %% {divisor} = 0")
            expected = exact("cosine", vectors[::divisor], ids[::divisor], queries[:20])[1]
            started = perf_counter()
            recalls.append(recall(search, queries[:20], expected))
            print(f"1 row in {divisor}: recall {recalls[-1]:.3f}, {(perf_counter() - started) * 50:.1f} ms")
        systems = {"usearch": usearch_searches(vectors), "LanceDB": lancedb_searches(vectors, folder)}
        systems["Pyralog"] = partial(our_search, connection)
        searches = [tuned(name, it, queries, truth) for name, it in systems.items()]
        (bare, lance, own), size = rates(searches, queries), index_bytes(ours)
        print(f"{own:.0f}/s: {own / lance:.2f} of LanceDB's {lance:.0f}, {own / bare:.2f} of usearch's {bare:.0f}")
        with theirs.connect() as postgres:
            cursor, postgres.prepare_threshold = postgres.cursor(), 5
            (floor,) = rates([lambda _: [row[0] for row in cursor.execute("SELECT 1", prepare=True)]], queries)
        print(f"the same driver runs SELECT 1 on PostgreSQL at {floor:.0f}/s")
        for key, vector in enumerate(added, len(vectors)):
            connection.execute("INSERT INTO items VALUES (%s, %b)", (key, Vector(vector)), prepare=True)
        started = perf_counter()
        while index_bytes(ours) < size * (1 + SINGLE_INSERTS / len(vectors) / 2) and perf_counter() < started + 120:
            searches[-1](queries[0])
        print(f"the index has the {SINGLE_INSERTS} single inserts after {perf_counter() - started:.0f} s of queries")
        bare_after, after = rates(searches[::2], queries)
        growth = index_bytes(ours) / size / (1 + SINGLE_INSERTS / len(vectors))
        print(f"it then has {growth:.2f} of its size per row, and {after / bare_after / (own / bare):.2f} of its speed")
    return sum(it < RECALL_MIN for it in recalls)
