"""Compares random SPARQL queries, updates and expressions with Apache Jena.

Jena runs without its optimizer, so that it evaluates the algebra as the standard defines it. The generator avoids what
the standard leaves open: the order of incomparable terms, the lexical form of computed numbers, and times without a
zone. Its comments name the cases in which Jena departs from the standard. One remains: in about one query in a
thousand, Jena's MINUS removes too much if the rows of its left side bind different variables.
"""

import argparse
import json
import math
import shutil
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random
from typing import Any

from servers import Endpoint, Process, System, free_port, temporary_directory

XSD = "http://www.w3.org/2001/XMLSchema#"
PROLOGUE = f"PREFIX : <http://e/> PREFIX xsd: <{XSD}> "
NODES, GRAPHS, VARIABLES = [":a", ":b", ":c", ":d"], [":g", ":h", ":a"], ["?x", "?y", "?z", "?w"]
NUMBERS = ["0", "1", "2", "-3", "1.0", "2.5", "-0.5", "1e0", "2.5e1", '"01"^^xsd:int', '"1.5"^^xsd:float']
STRINGS = ['""', '"a"', '"ab"', '"b"@en', '"Ab c"@en-scouse', '"é.1"', '"1"']
TIMES = [
    f'"{it}"^^xsd:dateTime' for it in ("2024-02-29T23:30:00Z", "2024-03-01T00:30:00+01:00", "1999-12-31T00:00:01.5Z")
]
LITERALS = [*NUMBERS, *STRINGS, *TIMES, "true", "false"]
ALL_QUADS = "SELECT * { { ?s ?p ?o } UNION { GRAPH ?g { ?s ?p ?o } } }"
JENA_PATH = "/store"
COMPARISONS = ["=", "!=", "<", "<=", ">", ">="]


class JenaError(Exception):
    """Jena has failed with an internal error, so there is nothing to compare with."""


class Generator:
    """The source of the data and the requests of one seed."""

    def __init__(self, seed: int) -> None:
        self.random, self.names = Random(seed), 0

    def pick(self, *groups: list[str]) -> str:
        return self.random.choice(self.random.choice(groups))

    def any(self, *options: Callable[[], str]) -> str:
        return self.random.choice(options)()

    def some(self, item: Callable[[], str], most: int, separator: str = " ") -> str:
        return separator.join(item() for _ in range(self.random.randint(1, most)))

    def variable(self) -> str:
        return self.pick(VARIABLES)

    def fresh(self) -> str:
        self.names += 1
        return f"?v{self.names}"

    def data(self) -> str:
        def triples(count: int) -> str:
            links = [f"{self.pick(NODES)} {self.pick([':p', ':q'])} {self.pick(NODES)} ." for _ in range(count)]
            values = [f"{self.pick(NODES)} :v {self.pick(NUMBERS, LITERALS)} ." for _ in range(count // 2)]
            return " ".join(links + values)

        return (
            f"DROP ALL; INSERT DATA {{ {triples(12)} {' '.join(f'GRAPH {it} {{ {triples(5)} }}' for it in GRAPHS)} }}"
        )

    def path(self, depth: int = 2) -> str:
        if depth == 0:
            # Jena compares the literals at the ends of a path by value, so no path follows `:v` forwards.
            return self.pick([":p", ":q"], [":p", ":q", "^:p", "!:v", "!(:v|:p|^:v|^:q)"])
        left, right = self.path(depth - 1), self.path(self.random.randrange(depth))
        # Jena misses solutions of an inverted sequence between two variables.
        inverse = left if "/" in left else f"(^({left}))"
        return self.pick([f"({left}/{right})", f"({left}|{right})", inverse, f"(({left})+)", left])

    def triple(self) -> str:
        subject, node = (self.pick(VARIABLES, VARIABLES, VARIABLES, NODES) for _ in range(2))
        return self.any(
            lambda: f"{subject} {self.pick([':p', ':q'])} {node} .",
            lambda: f"{subject} {self.pick([':p', ':q', self.fresh()])} {self.pick([node, '[]'])} .",
            lambda: f"{subject} :v {self.variable()} .",
            lambda: f"{subject} {self.path()} {node} .",
            # Jena lets an empty path match a bound term that is not in the graph, unless it has a group of its own.
            lambda: f"{{ {subject} ({self.path(1)}){self.pick(['*', '?'])} {node} }}",
        )

    def condition(self, depth: int) -> str:
        simple: list[Callable[[], str]] = [
            lambda: f"{self.pick(['', '!'])}{self.pick(['BOUND', 'isIRI', 'isNumeric'])}({self.variable()})",
            lambda: f"{self.variable()} {self.pick(['=', '!='])} {self.pick(VARIABLES, NODES)}",
            lambda: f"{self.variable()} {self.pick(COMPARISONS)} {self.pick(NUMBERS, TIMES)}",
            lambda: f"{self.variable()} IN ({self.some(lambda: self.pick(NODES), 3, ', ')})",
        ]
        nested: list[Callable[[], str]] = [
            lambda: f"({self.condition(depth - 1)} {self.pick(['&&', '||'])} {self.condition(depth - 1)})",
            lambda: f"{self.pick(['', 'NOT'])} EXISTS {self.exists(depth - 1)}",
        ]
        return self.any(*simple, *nested * 2 * (depth > 0))

    def exists(self, depth: int) -> str:
        """Return a pattern for which the definitions of EXISTS by substitution and by initial bindings agree."""

        def link() -> str:
            return f"{self.variable()} {self.pick([':p', ':q', ':v', ':p+'])} {self.pick(VARIABLES, NODES)} ."

        rest = ["", link(), f"FILTER({self.condition(depth)})", f"OPTIONAL {{ {link()} }} FILTER({self.condition(0)})"]
        return f"{{ {link()} {self.pick(rest)} }}"

    def group(self, depth: int) -> str:
        def values() -> str:
            rows = self.some(lambda: f"({self.pick(NODES, ['UNDEF', ':e'])} {self.pick(NODES, ['UNDEF', '1'])})", 6)
            return f"VALUES ({' '.join(self.random.sample(VARIABLES, 2))}) {{ {rows} }}"

        def bind() -> str:
            target, value = self.variable(), f"COALESCE({self.variable()}, {self.pick(NODES, VARIABLES)})"
            first = f"{{ {self.triple().replace(target, ':a')} BIND({value} AS {target}) }}"
            return self.pick([first, f"BIND({self.pick([self.condition(depth), value])} AS {self.fresh()})"])

        nested: list[Callable[[], str]] = [
            lambda: f"OPTIONAL {self.group(depth - 1)}",
            lambda: f"{self.pick(['OPTIONAL', 'MINUS', ''])} {self.group(depth - 1)}",
            lambda: f"MINUS {self.group(depth - 1)}",
            lambda: f"{self.group(depth - 1)} UNION {self.group(depth - 1)}",
            lambda: f"GRAPH {self.pick(GRAPHS, [self.fresh(), self.variable(), ':e'])} {self.group(depth - 1)}",
            lambda: f"{{ {self.select(depth - 1)} }}",
        ]
        simple = [self.triple, self.triple, values, bind, lambda: f"FILTER({self.condition(depth)})"]
        first = self.triple() if self.random.random() < 0.8 else ""
        return f"{{ {first} {self.some(lambda: self.any(*simple, *nested * (depth > 0)), 1 + (depth > 0))} }}"

    def aggregate(self) -> str:
        argument = f"{self.pick(['', 'DISTINCT'])} {self.variable()}"
        # Jena has no maximum if a value is an error, and the standard does not choose among equal numbers.
        extreme = f"{self.pick(['MIN', 'MAX'])}(COALESCE({self.variable()} * 1e0, 0e0))"
        text = f"STRLEN(GROUP_CONCAT(COALESCE(STR({self.variable()}), '')))"
        return self.pick(["COUNT(*)", f"COUNT({argument})", f"SUM({argument})", f"AVG({argument})", extreme, text])

    def select(self, depth: int, dataset: str = "") -> str:
        pattern, names = f"{dataset} {self.group(depth)}", self.random.sample(VARIABLES, self.random.randint(1, 3))
        columns, keys = " ".join(names), " ".join(names[1:])
        texts = (f"COALESCE(CONCAT(STR({it}), STR(DATATYPE({it}))), STR({it}), '!')" for it in names)
        order = " ".join(f"{self.pick(['ASC', 'DESC'])}({it})" for it in texts)
        grouping = f"GROUP BY {keys} {self.pick(['', 'HAVING(COUNT(*) > 1)'])}" if keys else ""
        return self.any(
            lambda: f"SELECT * {pattern}",
            lambda: f"SELECT {self.pick(['', 'DISTINCT'])} {columns} {pattern}",
            lambda: f"SELECT {keys} ({self.aggregate()} AS {self.fresh()}) {pattern} {grouping}",
            lambda: f"SELECT {self.pick(['', 'DISTINCT'])} {columns} {pattern} ORDER BY {order} OFFSET 1 LIMIT 3",
        )

    def query(self) -> str:
        dataset = self.pick([""], [""], ["", "FROM :g FROM :h FROM NAMED :a FROM NAMED :g", "FROM :h FROM NAMED :h"])
        return self.pick([f"SELECT * {dataset} {self.group(2)}", self.select(2, dataset)])

    def update(self) -> str:
        def template() -> str:
            triple = f"{self.pick(VARIABLES, NODES)} {self.pick([':p', ':q'])} {self.variable()}"
            return f"{{ {self.pick([triple, f'GRAPH {self.pick(GRAPHS)} {{ {triple} }}'])} }}"

        return f"DELETE {template()} INSERT {template()} {self.pick(['', '', 'USING :g'])} WHERE {self.group(1)}"

    def number(self, depth: int) -> str:
        if depth == 0:
            return self.pick(NUMBERS, NUMBERS, NUMBERS, ["12345678901234567890123", "0.000125", '"a"', "?unbound"])
        return self.any(
            lambda: f"({self.number(depth - 1)} {self.pick(list('+-*/'))} {self.number(depth - 1)})",
            lambda: f"({self.number(depth - 1)} {self.pick(list('+-*/'))} {self.number(0)})",
            # Jena keeps a derived type such as xsd:int in a function of one number, where XPath returns xsd:integer.
            lambda: f"{self.pick(['ABS', 'CEIL', 'FLOOR', 'ROUND', '-'])}({self.number(0)} * 1)",
            lambda: f"xsd:{self.pick(['integer', 'decimal', 'double'])}({self.pick(NUMBERS, STRINGS, ['true'])})",
            lambda: f"STRLEN({self.string(depth - 1)})",
            lambda: f"{self.pick(['YEAR', 'MONTH', 'DAY', 'HOURS', 'MINUTES', 'SECONDS'])}({self.pick(TIMES)})",
            lambda: f"IF({self.boolean(depth - 1)}, {self.number(depth - 1)}, {self.number(0)})",
        )

    def string(self, depth: int) -> str:
        if depth == 0:
            return self.pick(STRINGS, STRINGS, STRINGS, [f"STR({self.pick(LITERALS, NODES)})", "1"])
        text, other = self.string(depth - 1), self.string(0)
        pattern, replacement = self.pick(["'(a)|b'", "'[^a]'", "'^.'", "'b+$'"]), self.pick(["''", "'$0$0'", "'x'"])
        return self.pick(
            [f"{it}({text}, {other})" for it in ("CONCAT", "STRBEFORE", "STRAFTER", "COALESCE")],
            [f"{it}({text})" for it in ("UCASE", "LCASE", "ENCODE_FOR_URI", "LANG", "MD5", "STR")],
            [f"SUBSTR({text}, {self.random.randint(1, 3)}{self.pick(['', ', 0', ', 2'])})"],
            [f"REPLACE({text}, {pattern}, {replacement}, {self.pick([repr(''), repr('i')])})"],
        )

    def boolean(self, depth: int) -> str:
        if depth == 0:
            # Jena orders IRIs, for which the standard has no operator.
            return f"({self.pick(LITERALS)} {self.pick(COMPARISONS)} {self.pick(LITERALS, LITERALS, NODES)})"
        return self.any(
            lambda: f"({self.number(depth - 1)} {self.pick(COMPARISONS)} {self.number(0)})",
            lambda: f"({self.boolean(depth - 1)} {self.pick(['&&', '||', '<'])} {self.boolean(depth - 1)})",
            lambda: f"(!({self.pick(LITERALS, NODES, [self.number(depth - 1)])}))",
            lambda: f"{self.pick(['CONTAINS', 'STRSTARTS', 'STRENDS'])}({self.string(depth - 1)}, {self.string(0)})",
            lambda: f"({self.number(0)} {self.pick(['IN', 'NOT IN'])} ({self.some(lambda: self.number(0), 3, ', ')}))",
            lambda: (
                f"LANGMATCHES(LANG({self.string(0)}), {self.pick([repr(it) for it in ('*', 'EN', 'en-Scouse', 'e')])})"
            ),
            lambda: f"(DATATYPE({self.number(depth)}) = xsd:{self.pick(['integer', 'decimal', 'double'])})",
        )


def normal(name: str, term: dict[str, str]) -> tuple[str, ...]:
    """Return a term in a comparable form. The variables `?vN` may have computed numbers."""
    datatype, text = term.get("datatype", "").removeprefix(XSD), term["value"]
    if name.startswith("v") and datatype in ("integer", "decimal", "float", "double") and math.isfinite(float(text)):
        # The precision of a quotient is up to the implementation.
        rounded = f"{round(float(text), 15) + 0:.{5 if datatype == 'float' else 9}g}"
        text = str(int(text)) if datatype == "integer" else rounded
    return name, term["type"], text, datatype, term.get("xml:lang", "").lower()


def send(endpoint: Endpoint, kind: str, text: str) -> bytes:
    status, _, body = endpoint.send(kind, PROLOGUE + text, "application/sparql-results+json")
    if status == 500 and endpoint.path == JENA_PATH:
        raise JenaError
    assert status < 300, f"{endpoint}: {body!r} for {text}"
    return body


def solutions(endpoint: Endpoint, query: str) -> list[dict[str, Any]]:
    body = send(endpoint, "query", query)
    try:
        return list(json.loads(body)["results"]["bindings"])
    except json.JSONDecodeError as error:
        # Jena truncates the result if it fails after the first row.
        raise (JenaError() if endpoint.path == JENA_PATH else error) from None


def differs(endpoints: list[Endpoint], query: str, context: str) -> bool:
    ours, theirs = (
        Counter(tuple(sorted(normal(*it) for it in row.items())) for row in solutions(endpoint, query))
        for endpoint in endpoints
    )
    if ours != theirs:
        print(f"{context}: {query}\n  only Pyralog: {list(ours - theirs)[:3]}\n  only Jena: {list(theirs - ours)[:3]}")
    return ours != theirs


def compare(endpoints: list[Endpoint], seed: int) -> int:
    generator, context = Generator(seed), f"seed {seed}"

    def update(text: str) -> None:
        for endpoint in endpoints:
            send(endpoint, "update", text)

    update(data := generator.data())
    failures, compared = 0, 0
    for number in range(27):
        change, query = ("", generator.query()) if number < 25 else (generator.update(), ALL_QUADS)
        with suppress(JenaError):
            if change:
                update(f"{data}; {change}")
            failures += differs(endpoints, query, f"{context} {change}")
            compared += 1
    assert compared >= 20, f"{context}: Jena has answered only {compared} requests"
    kinds = (generator.number, generator.string, generator.boolean)
    expressions = {f"v{it}": generator.random.choice(kinds)(it % 3) for it in range(100)}
    query = f"SELECT {' '.join(f'({text} AS ?{name})' for name, text in expressions.items())} {{}}"
    ours, theirs = ({normal(*it) for it in solutions(endpoint, query)[0].items()} for endpoint in endpoints)
    for name in sorted({it[0] for it in ours ^ theirs}):
        found = [[it[2:] for it in row if it[0] == name] for row in (ours, theirs)]
        print(f"{context}: {expressions.get(name)}\n  Pyralog: {found[0]}, Jena: {found[1]}")
        failures += 1
    return failures


def start_jena(stack: ExitStack) -> Endpoint:
    port, jar = free_port(), Path(sys.prefix, "jena-fuseki-server.jar")
    java = [shutil.which("java") or "java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", str(jar)]
    options = ["--localhost", f"--port={port}", "--set=arq:optimization=false", "--mem", JENA_PATH]
    server = Process(
        [*java, "org.apache.jena.fuseki.main.cmds.FusekiMainCmd", *options], temporary_directory(stack), "Start Fuseki"
    )
    stack.callback(server.stop)
    server.start()
    return Endpoint(port, JENA_PATH)


def judge(ours: System, _: System, options: argparse.Namespace) -> int:
    if not ours.query_servers:
        print("skipped: it needs Pyralog")
        return 0
    with ours.connect() as connection, ExitStack() as stack:
        connection.execute("CREATE RDF STORE store")
        endpoints = [Endpoint(ours.http_port(), "/sparql/jena/store"), start_jena(stack)]
        return sum(compare(endpoints, seed) for seed in range(options.seed, options.seed + options.datasets))
