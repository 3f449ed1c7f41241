"""Compares generated Cypher queries and updates with Ladybug, on a native graph and on a mapped copy of it.

Ladybug lets a match repeat a relationship, so its queries get conditions against that. It matches a loop twice in a
pattern without a direction, so only the graphs without loops get such patterns. It gives wrong results for variables
that range over several tables, so it keeps labels and types as properties. It loses rows of cycles, and some
filters that it moves into a pattern, so it gets all of these as one condition.
"""

import random
import re
from argparse import Namespace
from itertools import combinations, product

import ladybug
from graph_speed import Rows, run_ladybug
from servers import Connection, System

LABELS = ["A", "B"]
TYPES = ["S", "T"]
NODES = 10
ROUNDS = 4
QUERIES_PER_ROUND = 20


class Generator:
    """Each node and relationship has a unique property `k`, and usually a small number `n`."""

    def __init__(self, seed: int) -> None:
        self.random, self.has_loops, self.keys = random.Random(seed), seed % 2 == 1, 0

    def pick(self, *choices: str) -> str:
        return self.random.choice(choices)

    def properties(self) -> str:
        self.keys += 1
        return f"{{k: {self.keys}{self.pick('', ', n: 0', ', n: 1', ', n: 1', ', n: 2', ', n: 3')}}}"

    def node(self) -> str:
        return f"CREATE (:{self.pick(*LABELS)} {self.properties()})"

    def relationship(self) -> str:
        a, b = (self.random.choices if self.has_loops else self.random.sample)(range(1, NODES + 1), k=2)
        ends = f"(a {{k: {a}}}), (b {{k: {b}}})"
        return f"MATCH {ends} CREATE (a)-[:{self.pick(*TYPES)} {self.properties()}]->(b)"

    def update(self) -> str:
        key, number = self.random.randint(1, self.keys), self.pick("0", "1", "2", "NULL")
        return self.pick(
            self.relationship(),
            self.relationship(),
            f"MATCH (a) WHERE a.k % 4 = {key % 4} SET a.n = {number}",
            f"MATCH (a)-[r:{self.pick(*TYPES)}]->(b) WHERE a.k < b.k SET r.n = a.n + b.n",
            f"MATCH ()-[r:{self.pick(*TYPES)}]->() WHERE r.k % 7 = {key % 7} DELETE r",
            f"MATCH (a:{self.pick(*LABELS)} {{k: {key % NODES}}}) DETACH DELETE a",
            f"MERGE (a:A {{k: {-key % 3 - 3}}}) ON CREATE SET a.n = 1 ON MATCH SET a.n = {number}",
        )

    def condition(self, variables: list[str]) -> str:
        a, b = self.random.choices(variables, k=2)
        operator, number = self.pick("=", "<>", "<", ">="), self.random.randrange(3)
        simple = self.pick(
            f"{a}.n {operator} {number}",
            f"{a}.n {operator} {b}.n",
            f"{a}.k % 2 = {number % 2}",
            f"{a}.n IS NULL",
            f"{a}.n IN [0, 2]",
            f"coalesce({a}.n, 1) + {b}.k > 8",
        )
        if self.random.random() < 0.8:
            return simple
        return self.pick(f"NOT ({simple})", f"({simple} OR {self.condition(variables)})")

    def step(self, inside: str, node: str) -> str:
        arrows = [("-", "->"), ("-", "->"), ("<-", "-")] + [("-", "-")] * (not self.has_loops)
        left, right = self.random.choice(arrows)
        return f"{left}[{inside}]{right}({node}{self.pick('', '', ':A', ':B')})"

    def match(self) -> tuple[str, str, list[str]]:
        """Return a MATCH clause for Pyralog and for Ladybug, and its variables."""
        pattern, kind = f"(n0{self.pick('', ':A', ':B')})", self.pick("", ":S", ":T", ":S|T")
        if self.random.random() < 0.2:
            pattern += self.step(f"{kind}*{self.pick('1..2', '2..3', '1..4')}", "n1")
            return f"MATCH {pattern}", f"MATCH {pattern}", ["n0", "n1"]
        length = self.random.randint(1, 3)
        for index in range(1, length + 1):
            closes_cycle = index == length > 1 and self.random.random() < 0.2
            pattern += self.step(f"r{index}{self.pick('', '', ':S', ':T')}", "n0" if closes_cycle else f"n{index}")
        relationships = [f"r{index + 1}" for index in range(length)]
        variables = [it for it in ("n0", "n1", "n2", "n3") if it in pattern] + relationships
        conditions = ["true"] + [self.condition(variables) for _ in range(self.random.randrange(3))]
        distinct = [f"{a}.k <> {b}.k" for a, b in combinations(relationships, 2)]
        ours = f"MATCH {pattern} WHERE {' AND '.join(conditions)}"
        return ours, one_condition(pattern, conditions + distinct), variables

    def query(self) -> tuple[str, str]:
        ours, theirs, variables = self.match()
        if self.random.random() < 0.2:
            pattern, condition = f"(n1){self.step('o', 'm')}", self.condition(["o", "m"])
            ours += f" OPTIONAL MATCH {pattern} WHERE {condition}"
            theirs += f" OPTIONAL MATCH {pattern} WHERE {condition}"
            variables.append("m")
        a, b = self.random.choices(variables, k=2)
        rest = self.pick(
            "RETURN count(*)",
            "RETURN count(*)",
            "RETURN n0.n, count(*)",
            f"RETURN {a}.k AS x, count(*)",
            f"RETURN {a}.k AS x, {b}.n AS y",
            f"RETURN DISTINCT {a}.n AS x, {b}.n AS y",
            f"RETURN {a}.n AS x, min({b}.n), max({b}.k), count({b}.n), coalesce(sum({b}.n), 0), avg({b}.k)",
            f"RETURN count(DISTINCT {a}.k)",
            "WITH n0.k AS x, count(*) AS c WHERE c > 1 RETURN x, c ORDER BY c DESC, x SKIP 1 LIMIT 3",
            f"UNWIND [1, {a}.k] AS x RETURN CASE WHEN x > 5 THEN 'high' ELSE 'low' END AS y, count(*)",
        )
        return f"{ours} {rest}", f"{theirs} {rest}"


def one_condition(pattern: str, conditions: list[str]) -> str:
    """Return a MATCH clause for Ladybug whose only condition also has the labels and types."""
    tags = [f"{variable}.tag = '{tag}'" for variable, tag in re.findall(r"(\w+):(\w)", pattern)]
    pattern, cycles = re.subn(r"(?<=.)\(n0\)", "(last)", re.sub(":[ABST]", "", pattern))
    return f"MATCH {pattern} WHERE coalesce({' AND '.join(conditions + tags + ['last.k = n0.k'] * cycles)}, false)"


def translated(text: str) -> str:
    """Turn labels and types into the property `tag` of Ladybug's tables N and R."""
    text = re.sub(r"(:[ST])?\*(\d..\d)", r"* TRAIL \2\1", text.replace(":S|T", ""))
    text = re.sub(r":([AB]) \{", r":N {tag: '\1', ", re.sub(r":([ST]) \{", r":R {tag: '\1', ", text))
    return re.sub(r":([ABST])\b", r" {tag: '\1'}", text)


def normalized(rows: Rows, query: str) -> list[list[float | str]]:
    values = [[str(it) if isinstance(it, str | None) else round(float(it), 9) for it in row] for row in rows]
    return values if "ORDER BY" in query else sorted(values, key=str)


def create(connection: Connection, peer: ladybug.Connection) -> None:
    """Create the graphs. The mapped one has a table for each label, and for each type and pair of labels."""
    connection.execute("CREATE GRAPH native")
    peer.execute("CREATE NODE TABLE N (k INT64 PRIMARY KEY, n INT64, tag STRING)")
    peer.execute("CREATE REL TABLE R (FROM N TO N, k INT64, n INT64, tag STRING)")
    for label in LABELS:
        connection.execute(f"CREATE TABLE {label} (k bigint PRIMARY KEY, n int)")
    edges = []
    for kind, a, b in product(TYPES, LABELS, LABELS):
        connection.execute(f"CREATE TABLE {kind}{a}{b} (src bigint, dst bigint, k bigint, n int)")
        ends = f"SOURCE KEY (src) REFERENCES {a} DESTINATION KEY (dst) REFERENCES {b}"
        edges.append(f"{kind}{a}{b} {ends} LABEL {kind}")
    vertices = ", ".join(f"{it} LABEL {it}" for it in LABELS)
    connection.execute(f"CREATE PROPERTY GRAPH mapped VERTEX TABLES ({vertices}) EDGE TABLES ({', '.join(edges)})")


def copy_to_tables(connection: Connection, peer: ladybug.Connection) -> None:
    queries = {it: f"MATCH (a:{it}) RETURN a.k, a.n" for it in LABELS}
    for kind, a, b in product(TYPES, LABELS, LABELS):
        queries[kind + a + b] = f"MATCH (a:{a})-[r:{kind}]->(b:{b}) RETURN a.k, b.k, r.k, r.n"
    for table, query in queries.items():
        connection.execute(f"DELETE FROM {table}")
        if rows := run_ladybug(peer, translated(query), {}):
            connection.execute(f"INSERT INTO {table} VALUES {', '.join(map(str, rows)).replace('None', 'NULL')}")


def compare(connection: Connection, seed: int) -> int:
    generator, peer, failures = Generator(seed), ladybug.Connection(ladybug.Database(max_num_threads=1)), 0
    create(connection, peer)
    updates = [generator.node() for _ in range(NODES)] + [generator.relationship() for _ in range(3 * NODES)]
    for number in range(ROUNDS):
        for update in updates:
            peer.execute(translated(update))
            connection.execute(f"CYPHER native $$ {update} $$")
        copy_to_tables(connection, peer)
        if number == 1:
            # An algorithm builds the adjacency index, which the later rounds read together with their changes.
            connection.execute("SELECT * FROM graph_components(native)")
        for ours, theirs in (generator.query() for _ in range(QUERIES_PER_ROUND)):
            expected = normalized(run_ladybug(peer, translated(theirs), {}), ours)
            for graph in "native", "mapped":
                found = normalized(connection.execute(f"CYPHER {graph} $$ {ours} $$").fetchall(), ours)
                if found != expected:
                    print(f"seed {seed}, round {number}, {graph}: {ours}\n  Pyralog: {found}\n  Ladybug: {expected}")
                    failures += 1
        updates = [generator.update() for _ in range(3)]
    return failures


def judge(ours: System, _: System, options: Namespace) -> int:
    if not ours.query_servers:
        print("skipped: it needs Pyralog")
        return 0
    failures = 0
    for seed in range(options.seed, options.seed + options.graphs):
        with ours.create_database(f"graphs{seed}").connect() as connection:
            failures += compare(connection, seed)
    return failures
