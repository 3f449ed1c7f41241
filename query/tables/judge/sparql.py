"""Runs the W3C's SPARQL 1.1 tests for queries, updates, result formats, RDFS entailment and both protocols."""

import argparse
import os
import re
from collections.abc import Iterable, Iterator
from decimal import Decimal
from http import HTTPStatus
from io import BytesIO
from pathlib import Path
from urllib.parse import urlparse

from rdflib import RDF, RDFS, BNode, Dataset, Graph, Literal, Namespace, URIRef
from rdflib.compare import isomorphic
from rdflib.query import Result
from rdflib.term import Node
from servers import Connection, Endpoint, System

MF, QT = (Namespace(f"http://www.w3.org/2001/sw/DataAccess/tests/test-{it}#") for it in ("manifest", "query"))
RS = Namespace("http://www.w3.org/2001/sw/DataAccess/tests/result-set#")
UT = Namespace("http://www.w3.org/2009/sparql/tests/test-update#")
HT, CNT = (Namespace(f"http://www.w3.org/2011/{it}#") for it in ("http", "content"))
MANIFESTS = [f"manifest-sparql11-{it}.ttl" for it in ("query", "update", "results")]
MANIFESTS += ["entailment/manifest.ttl", "protocol/manifest.ttl", "graph-store-protocol/manifest-indirect.ttl"]
REGIME = URIRef("http://www.w3.org/ns/sparql-service-description#entailmentRegime")
RDFS_REGIME = URIRef("http://www.w3.org/ns/entailment/RDFS")
RESULTS = {".srx": "application/sparql-results+xml", ".srj": "application/sparql-results+json"}
RESULTS |= {".tsv": "text/tab-separated-values", ".csv": "text/csv"}
# The tests that are known to fail, each with its cause.
KNOWN = {
    "post_get_post_get_indirect": "a multipart body is rejected",
    "post_get_new_graph": "a POST of triples that names no graph is rejected",
}


def path(node: Node | None) -> Path:
    return Path(urlparse(str(node)).path)


def value(term: Node) -> Node:
    """Return a term in one form. The standard fixes neither that of a number nor the case of a language."""
    if isinstance(term, Literal) and term.language:
        return Literal(str(term), term.language.lower())
    if isinstance(term, Literal) and isinstance(term.value, Decimal | float):
        return Literal(str(Decimal(str(term.value)).normalize()), datatype=term.datatype, normalize=False)
    return term


def as_graph(rows: Iterable[Iterable[tuple[str, Node | None]]], is_ordered: bool = False) -> Graph:
    """Return rows as a graph, so that an isomorphism can match their blank nodes."""
    graph = Graph()
    for number, row in enumerate(rows):
        graph.add((node := BNode(), RS["index"], Literal(number * is_ordered)))
        for name, term in row:
            if term is not None:
                graph.add((node, RS[name], value(term)))
    return graph


def solutions(data: bytes, media_type: str, is_ordered: bool) -> Graph:
    result = Result.parse(BytesIO(data), content_type=media_type)
    if result.type == "ASK":
        return as_graph([[("boolean", Literal(result.askAnswer))]])
    return as_graph((((str(name), term) for name, term in row.items()) for row in result.bindings), is_ordered)


def triples(graph: Graph) -> Graph:
    """Return a graph as rows. The graph may describe solutions."""
    if (None, RDF.type, RS.ResultSet) not in graph:
        return as_graph(zip("spo", it, strict=True) for it in graph)
    bindings = (graph.objects(it, RS.binding) for it in graph.objects(None, RS.solution))
    return as_graph([(str(graph.value(it, RS.variable)), graph.value(it, RS.value)) for it in row] for row in bindings)


class Suite:
    """The tests of one manifest."""

    def __init__(self, manifest: Graph, connection: Connection, port: int, store: str) -> None:
        self.manifest, self.connection, self.store = manifest, connection, store
        self.sparql, self.graphs = (Endpoint(port, f"/{it}/sparql/{store}") for it in ("sparql", "rdf"))

    def files(self, node: Node | None) -> Iterator[tuple[Node | None, Node | None]]:
        """Yield the data files of a test, each with the name of its graph."""
        manifest = self.manifest
        yield from ((it, None) for it in manifest.objects(node, QT.data | UT.data))
        yield from ((it, it) for it in manifest.objects(node, QT.graphData))
        for it in manifest.objects(node, UT.graphData):
            yield manifest.value(it, UT.graph), manifest.value(it, RDFS.label)

    def load(self, node: Node | None) -> None:
        self.connection.execute(f"SPARQL {self.store} 'DROP ALL'")
        for file, graph in self.files(node):
            options = f"FORMAT {path(file).suffix[1:]}, BASE '{file}'" + f", GRAPH '{graph}'" * bool(graph)
            with self.connection.cursor().copy(f"COPY {self.store} FROM STDIN ({options})") as copy:
                copy.write(path(file).read_bytes())

    def passes(self, test: Node) -> bool:
        kind = str(self.manifest.value(test, RDF.type)).split("#")[1]
        action, result = self.manifest.value(test, MF.action), self.manifest.value(test, MF.result)
        if kind.endswith("ProtocolTest"):
            self.load(test)
            requests = self.manifest.items(self.manifest.value(action, HT.requests) or RDF.nil)
            return all(self.exchange(it) for it in requests)
        file = next(self.manifest.objects(action, QT.query | UT.request), action)
        text = f"BASE <{file}>\n{path(file).read_text()}"
        if "Syntax" in kind:
            status, _, body = self.sparql.send("update" if path(file).suffix == ".ru" else "query", text)
            return (status == 400 and b"invalid SPARQL" in body) == kind.startswith("Negative")
        self.load(action)
        return self.update(text, result) if kind == "UpdateEvaluationTest" else self.query(text, path(result))

    def query(self, text: str, file: Path) -> bool:
        if file.suffix in RESULTS:
            is_ordered = bool(re.search(r"ORDER BY[^}]*$", text, re.IGNORECASE))
            expected = solutions(file.read_bytes(), media_type := RESULTS[file.suffix], is_ordered)
            status, _, body = self.sparql.send("query", text, media_type)
            return status == 200 and isomorphic(solutions(body, media_type, is_ordered), expected)
        status, media_type, body = self.sparql.send("query", text)
        if status != 200:
            return False
        found = triples(Graph().parse(body)) if "turtle" in media_type else solutions(body, media_type, False)
        return isomorphic(found, triples(Graph().parse(file)))

    def update(self, text: str, result: Node | None) -> bool:
        expected = Dataset()
        for file, name in self.files(result):
            (expected.graph(URIRef(str(name))) if name else expected.default_graph).parse(path(file))
        default = expected.default_graph.identifier
        rows = (zip("spog", (s, p, o, None if g == default else g), strict=True) for s, p, o, g in expected.quads())
        status, _, _ = self.sparql.send("update", text)
        _, media_type, body = self.sparql.send("query", "SELECT * { { ?s ?p ?o } UNION { GRAPH ?g { ?s ?p ?o } } }")
        return status == 204 and isomorphic(solutions(body, media_type, False), as_graph(rows))

    def exchange(self, request: Node) -> bool:
        get = self.manifest.value
        response, content = get(request, HT.resp), get(request, HT.body)
        fields = self.manifest.items(get(request, HT.headers) or RDF.nil)
        headers = {str(get(it, HT.fieldName)): str(get(it, HT.fieldValue)) for it in fields}
        body = str(get(content, CNT.chars)).encode(str(get(content, CNT.characterEncoding))) if content else None
        url = urlparse(str(get(request, HT.absolutePath)))
        endpoint = self.graphs if url.path == "/gsp" else self.sparql
        status, media_type, data = endpoint.request(str(get(request, HT.methodName)), url.query, body, headers)
        names = (f"{status // 100}xx", HTTPStatus(status).phrase.replace(" ", ""))
        if not any(str(it).endswith(names) for it in self.manifest.objects(response, MF.expectedStatus)):
            return False
        if expected := get(get(response, HT.body), CNT.chars):
            return isomorphic(Graph().parse(data), Graph().parse(data=str(expected)))
        return not get(response, MF.expectedBoolean) or bool(Result.parse(BytesIO(data), content_type=media_type))


def tests(file: Path) -> Iterator[tuple[Graph, Node]]:
    """Yield the tests of a manifest, except those that need another entailment regime than RDFS."""
    manifest = Graph().parse(file)
    for included in manifest.objects(None, MF.include):
        for it in manifest.items(included):
            yield from tests(path(it))
    for entries in manifest.objects(None, MF.entries):
        for test in manifest.items(entries):
            regimes = manifest.value(manifest.value(test, MF.action), REGIME)
            if regimes is None or RDFS_REGIME in (regimes, *manifest.items(regimes)):
                yield manifest, test


def judge(ours: System, _: System, options: argparse.Namespace) -> int:
    if not ours.query_servers or "PYRALOG_SUITES" not in os.environ:
        print("skipped: it needs Pyralog and PYRALOG_SUITES")
        return 0
    root, failed = Path(os.environ["PYRALOG_SUITES"]) / "sparql/sparql/sparql11", set()
    with ours.connect() as connection:
        connection.execute("CREATE RDF STORE simple; CREATE RDF STORE rdfs WITH (entailment = 'rdfs')")
        for name in MANIFESTS:
            store, port = "rdfs" if name.startswith("entailment") else "simple", ours.http_port()
            results = [(str(test), Suite(it, connection, port, store).passes(test)) for it, test in tests(root / name)]
            failed |= {test.split("#")[1] for test, has_passed in results if not has_passed}
            print(f"{name}: {sum(it for _, it in results)} of {len(results)} pass")
    for test in sorted(failed ^ set(KNOWN)):
        print(f"{test} {'fails' if test in failed else 'passes, but is listed as a known failure'}")
    return len(failed ^ set(KNOWN))
