"""Commits transactions that change all six models while servers are killed, and checks that each is whole or absent."""

from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count

import psycopg
from servers import Connection, System, wait

SCHEMA = """
CREATE TABLE heartbeat (beats int); INSERT INTO heartbeat VALUES (0);
CREATE TABLE notes (id int PRIMARY KEY, body text); CREATE INDEX ON notes USING inverted (body);
CREATE TABLE tensors (id int PRIMARY KEY, v vector(2), t tensor<f32>[2, 2]);
CREATE INDEX ON tensors USING hnsw (v vector_l2_ops);
CREATE COLLECTION documents; CREATE KEYSPACE pairs; CREATE GRAPH network; CREATE RDF STORE facts
"""
# For each model, the change of transaction `#`, and a query for the transactions that it has.
MODELS = [
    ("INSERT INTO notes VALUES (#, 'note number#')", "SELECT id FROM notes WHERE match(body, 'note')"),
    ("INSERT INTO documents VALUES ('#', '{\"n\": #}')", "SELECT doc ->> 'n' FROM documents"),
    ("INSERT INTO pairs (key, value) VALUES ('#', 'x')", "SELECT key FROM pairs"),
    (
        "CYPHER network $$ CREATE (:Step {n: #})-[:TO]->(:End) $$",
        "SELECT n FROM CYPHER(network, 'MATCH (s:Step)-->(:End) RETURN s.n') AS steps (n int)",
    ),
    (
        "SPARQL facts $$ INSERT DATA { <urn:step> <urn:number> # } $$",
        "SELECT n FROM SPARQL(facts, 'SELECT ?n { <urn:step> <urn:number> ?n }')",
    ),
    ("INSERT INTO tensors VALUES (#, '[#,0]', '[[#,0],[0,1]]')", "SELECT t[0, 0]::int FROM tensors"),
]
COMMITS_BETWEEN_FAULTS = 8


class Workload:
    def __init__(self, system: System) -> None:
        self.system, self.numbers, self.is_running = system, count(1), True
        self.committed: set[int] = set()
        self.offered: set[int] = set()
        self.problems: list[str] = []

    def check(self, connection: Connection) -> None:
        """Compare the models in one snapshot."""
        committed = set(self.committed)
        with connection.transaction():
            found = [sorted(int(row[0]) for row in connection.execute(query)) for _, query in MODELS]
            newest = connection.execute("SELECT id FROM tensors ORDER BY v <-> '[4000,0]' LIMIT 1").fetchall()
        if any(it != found[0] for it in found) or [row[0] for row in newest] != found[0][-1:]:
            self.problems.append(f"the models differ: {found}, {newest}")
        if not committed <= set(found[0]) <= self.offered:
            self.problems.append(f"{committed} were committed and {self.offered} offered, but {found[0]} are stored")

    def client(self, server: int) -> None:
        while self.is_running:
            try:
                with self.system.connect(server) as connection:
                    number = next(self.numbers)
                    with connection.transaction():
                        for change, _ in MODELS:
                            connection.execute(change.replace("#", str(number)))
                        self.offered.add(number)
                    self.committed.add(number)
                    self.check(connection)
            except psycopg.Error as error:
                if (error.sqlstate or "")[:2] in ("0A", "22", "23", "42", "XX"):
                    raise
                self.reconnect(server)

    def reconnect(self, server: int) -> None:
        for _ in wait("a query server to respond"):
            with suppress(psycopg.Error), self.system.connect(server) as connection:
                connection.execute("SELECT beats FROM heartbeat")
                return


def judge(ours: System, _theirs: System, options: Namespace) -> int:
    with ours.connect() as connection:
        connection.execute(SCHEMA)
    workload = Workload(ours)
    with ThreadPoolExecutor(2) as pool:
        clients = [pool.submit(workload.client, server) for server in range(2)]
        try:
            for fault in [*(ours.faults * options.kills)[: options.kills], None]:
                target = len(workload.committed) + COMMITS_BETWEEN_FAULTS
                for _ in wait("commits"):
                    if len(workload.committed) >= target or any(it.done() for it in clients):
                        break
                if fault:
                    fault()
        finally:
            workload.is_running = False
        for client in clients:
            client.result()
    for server in range(2):
        with ours.connect(server) as connection:
            workload.check(connection)
    print(f"{options.kills} kills, {len(workload.committed)} transactions", *workload.problems[:3], sep="\n")
    return len(workload.problems)
