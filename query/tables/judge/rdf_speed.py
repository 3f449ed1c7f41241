"""Measures SPARQL beside pyoxigraph, with both stores on disk.

A ratio is Pyralog's time divided by the other's. pyoxigraph runs in this process, and Pyralog is reached over
HTTP. Both produce CSV.
"""

import random
import tempfile
from argparse import Namespace
from collections.abc import Iterator
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from statistics import geometric_mean

from graph_speed import medians, report, settle
from pyoxigraph import QueryResultsFormat, QuerySolutions, RdfFormat, Store
from servers import System
from speed import seconds

BASE = "http://example.com/"
# In a query, ME stands for a random person.
QUERIES = {
    "subject": "SELECT ?p ?o { ME ?p ?o }",
    "neighbours": "SELECT ?name ?age { ME :knows [ :name ?name; :age ?age ] }",
    "three steps from one": "SELECT (COUNT(DISTINCT ?d) AS ?n) { ME :knows/:knows/:knows ?d }",
    "star": "SELECT ?name ?age { ME :city ?c . ?p :city ?c; :name ?name; :age ?age FILTER(?age > 40) }",
    "optional": "SELECT ?p ?k { ME :city ?c . ?p :city ?c OPTIONAL { ?p :knows ?k . ?k :age 30 } }",
    "count": "SELECT (COUNT(*) AS ?n) { ?s ?p ?o }",
    "group": "SELECT ?c (COUNT(*) AS ?n) (MAX(?age) AS ?m) { ?p :city ?c; :age ?age } GROUP BY ?c",
    "most known": "SELECT ?k (COUNT(*) AS ?n) { ?p :knows ?k } GROUP BY ?k ORDER BY DESC(?n) ?k LIMIT 10",
    "text": "SELECT ?p { ?p :name ?name FILTER(REGEX(?name, '777$')) }",
    "reachable": "SELECT (COUNT(*) AS ?n) { <http://example.com/p1> :knows+ ?p }",
}


def triples(count: int) -> Iterator[str]:
    source = random.Random(1)
    for number in range(count):
        person = f"<{BASE}p{number}>"
        yield f"{person} <http://www.w3.org/1999/02/22-rdf-syntax-ns#type> <{BASE}Person> .\n"
        yield f'{person} <{BASE}name> "person {number}" .\n'
        yield f'{person} <{BASE}age> "{source.randrange(18, 80)}"^^<http://www.w3.org/2001/XMLSchema#integer> .\n'
        yield f"{person} <{BASE}city> <{BASE}c{source.randrange(500)}> .\n"
        yield from (f"{person} <{BASE}knows> <{BASE}p{it}> .\n" for it in source.sample(range(count), 6))


def run_ours(connection: HTTPConnection, path: str, query: str) -> list[bytes]:
    headers = {"Content-Type": "application/sparql-query", "Accept": "text/csv"}
    connection.request("POST", path, query.encode(), headers)
    return sorted(connection.getresponse().read().splitlines())


def run_theirs(store: Store, query: str) -> list[bytes]:
    solutions = store.query(query)
    assert isinstance(solutions, QuerySolutions)
    return sorted((solutions.serialize(format=QueryResultsFormat.CSV) or b"").splitlines())


def load(system: System, path: Path) -> None:
    with system.connect() as connection, path.open("rb") as file:
        connection.execute("CREATE RDF STORE people")
        with connection.cursor().copy("COPY people FROM STDIN (FORMAT ntriples)") as out:
            while piece := file.read(1 << 20):
                out.write(piece)


def judge(ours: System, _: System, options: Namespace) -> int:
    for idle in ours.query_servers[1:]:
        idle.stop()
    with tempfile.TemporaryDirectory() as directory:
        data, store = Path(directory, "people.nt"), Store(Path(directory, "store"))
        data.write_text("".join(triples(options.people)))
        print(f"{'milliseconds':24} {'Pyralog':>10} {'pyoxigraph':>10}    ratio")
        theirs = seconds(partial(store.bulk_load, path=data, format=RdfFormat.N_TRIPLES))
        store.optimize()
        report("load", [seconds(partial(load, ours, data)), theirs])
        connection, source, ratios = HTTPConnection("127.0.0.1", ours.http_port()), random.Random(2), []
        ask = partial(run_ours, connection, f"/sparql/{ours.database}/people")
        ask(QUERIES["count"])  # It starts the build of the copy in memory.
        settle(ours)
        connection.close()  # The server may have closed the idle connection. The next request opens another.
        for name, text in QUERIES.items():
            people = [source.randrange(options.people) for _ in range(41 if "ME" in text else 3)]
            queries = [f"PREFIX : <{BASE}> {text.replace('ME', f':p{it}')}" for it in people]
            ratios += report(name, medians([[partial(ask, it), partial(run_theirs, store, it)] for it in queries]))
        print(f"{'geometric mean':46} {geometric_mean(ratios):8.2f}")
    return 0
