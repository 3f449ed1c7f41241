"""Compares `match` and `bm25` with a naive search in Python, on logs and tables, with and without indexes.

The rows come from a plain scan, so the judge needs no model of compaction. PostgreSQL takes no part.
"""

import json
import math
import random
import re
import subprocess
import threading
import time
from argparse import Namespace
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial

import psycopg
from servers import System, wait
from text_model import Collection, Operation, Phrase, Query, words

SETTINGS = ("housekeeping.interval=100ms", "compaction.dirty_percent=0")
TEXT = (
    "error errors Errored warn timeout timeouts connection connected connecting refused running runs ran dying user_id "
    "retry disk full the of a GET /api/v1/users main() it's Müller Mu\u0308ller STRASSE Straße café naïve ΟΔΟΣ οδός "
    "Привет 東京タワー 京都 データ 한국어 नमस्ते ภาษาไทย \uff26\uff55\uff4c\uff4c \U0001d400b 👍 C:\\temp\\new --verbose "
    '-1 ... (see "quoted" \x1b[31mfatal\x1b[0m line\nbreak '
    'tab\tbed time\xadout \u0643\u064e\u062a\u064e\u0628\u064e \u0643\u062a\u0628'
)
PIECES = TEXT.split(" ")


def line(source: random.Random) -> str:
    """Return a text with frequent words, near misses, and unique ids."""
    kinds: list[Callable[[], str]] = [
        lambda: PIECES[int(source.random() ** 2 * len(PIECES))],
        lambda: "".join(source.choices("abcé", k=source.randint(1, 6))),
        lambda: "10.0." + ".".join(str(source.randrange(12)) for _ in range(2)),
        lambda: f"user:{source.randrange(5000)}",
        lambda: f"{source.getrandbits(32):08x}-{source.getrandbits(16):04x}",
        lambda: "x" * source.randint(1020, 1030),
    ]
    return " ".join(it() for it in source.choices(kinds, [10, 3, 1, 1, 1, 0.002], k=source.randrange(8)))


def random_query(source: random.Random, texts: list[str], depth: int = 0) -> Query:
    if source.random() < 0.45 - 0.15 * depth:
        operator = source.choice(["AND", "AND", "OR", "OR", "NOT"])
        count = 1 if operator == "NOT" else source.randint(2, 3)
        return Operation(operator, tuple(random_query(source, texts, depth + 1) for _ in range(count)))
    while True:
        pieces = re.sub(r'\x1b\[\d+m|["(){]', " ", source.choice(texts)).split() or [""]
        start = source.randrange(len(pieces))
        text = " ".join(pieces[start : start + source.choice([1, 1, 1, 2, 3])])
        suffix = source.choice(["", "", "", "", "*", "~1", "~2"] if " " not in text else ["", "", "*"])
        text = text[: source.randint(1, len(text) + 1)] if suffix == "*" else text
        if words(text, "default") and (not suffix or (text[-1].isalnum() and len(text) < 30)):
            return Phrase(text.swapcase() if source.random() < 0.2 else text, suffix)


def render(source: random.Random, query: Query, parent: str = "OR") -> str:
    if isinstance(query, Phrase):
        is_plain = " " not in query.text and query.text[0].isalnum()
        is_bare = query.suffix.startswith("~") or (is_plain and source.random() < 0.9)
        return query.text.lstrip("-") + query.suffix if is_bare else f'"{query.text}{query.suffix}"'
    operands = [render(source, it, query.operator) for it in query.operands]
    if query.operator == "NOT":
        return source.choice(["NOT ", "-" if re.match('[a-z"(]', operands[0]) else "NOT "]) + operands[0]
    text = (" OR " if query.operator == "OR" else source.choice([" ", " AND "])).join(operands)
    return text if parent in ("OR", query.operator) and source.random() < 0.7 else f"({text})"


def run(system: System, options: Namespace, *arguments: str, lines: Iterable[str] = ()) -> str:
    """Run the command line with the cache directory of the first query server."""
    server = system.query_servers[0]
    environment = server.environment | {"HOME": str(server.directory)}
    environment["XDG_CACHE_HOME"] = str(server.directory / "cache")
    text = "".join(f"{it}\n" for it in lines).encode()
    done = subprocess.run([options.program, *arguments], input=text, env=environment, capture_output=True)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.decode()


def definitions(table: str, columns: list[tuple[str, str]]) -> list[str]:
    return [
        f'CREATE INDEX IF NOT EXISTS "by_{column}" ON {table} USING inverted ({column}) WITH (tokenizer={tokenizer})'
        for column, tokenizer in columns
    ]


class Judge:
    def __init__(self, system: System, options: Namespace) -> None:
        self.system, self.options, self.source = system, options, random.Random(options.seed)
        self.failures = self.searches = self.matches = 0

    def execute(self, sql: str) -> list[tuple[object, ...]]:
        with self.system.connect() as connection:
            cursor = connection.execute(sql)
            return cursor.fetchall() if cursor.description else []

    def compare(self, stage: str, table: str, key: str, columns: list[tuple[str, str]]) -> None:
        """Run random queries on each column with its tokenizer."""
        for column, tokenizer in columns:
            rows = self.execute(f"SELECT {key}, {column} FROM {table}")
            texts = {str(key): None if text is None else str(text) for key, text in rows}
            collection, present = Collection(texts, tokenizer), [it for it in texts.values() if it]
            for _ in range(self.options.searches):
                query = random_query(self.source, present)
                text, arguments = render(self.source, query), f"{column}, %(text)s, '{tokenizer}'"
                sql = f"SELECT {key}, bm25({arguments}) FROM {table} WHERE match({arguments})"
                with self.system.connect() as connection:
                    found = [(str(key), score) for key, score in connection.execute(sql, {"text": text})]
                expected = collection.scores(query)
                wrong = [it for it in found if not math.isclose(it[1], expected.get(it[0], -1), rel_tol=1e-9)]
                missing = expected.keys() - dict(found).keys()
                self.searches, self.matches = self.searches + 1, self.matches + len(expected)
                if wrong or missing or len(found) != len(expected):
                    self.failures += 1
                    print(f"{stage}: {sql} with {text!r}: {len(found)} rows instead of {len(expected)}")
                    for name, score in [*wrong[:2], *((it, None) for it in sorted(missing)[:2])]:
                        print(f"  {texts.get(name)!r}: {score} instead of {expected.get(name)}")

    def kill_during(self, sql: str, has_started: Callable[[], bool]) -> None:
        def attempt() -> None:
            with suppress(psycopg.OperationalError):
                self.execute(sql)

        thread = threading.Thread(target=attempt)
        thread.start()
        next(None for _ in wait("a build to start") if has_started() or not thread.is_alive())
        self.system.query_servers[0].restart()
        thread.join()

    def await_index(self, table: str, columns: list[tuple[str, str]], pattern: str) -> None:
        """Only run queries, until their plans show that they use an index."""
        for column, tokenizer in columns:
            sql = f"SELECT 1 FROM {table} WHERE match({column}, 'nothing', '{tokenizer}')"
            for _ in wait(f"an index of {table}.{column}"):
                self.execute(sql)
                if re.search(pattern, str(self.execute(f"EXPLAIN {sql}"))):
                    break

    def append(self, keys: Iterable[int]) -> None:
        def record(key: int) -> str:
            message = self.source.choices([line(self.source), None, key], [50, 1, 1])[0]
            document = {"msg": message, "http": {"path": line(self.source)[:20]}, "pad": " " * 150}
            value = json.dumps(document, ensure_ascii=self.source.random() < 0.5)
            return f"{key}|" + (value if self.source.random() < 0.95 else "plain " + " ".join(value.split())[:60])

        run(self.system, self.options, "produce", "app", "--key-separator", "|", lines=map(record, keys))

    def logs(self) -> None:
        count, columns = self.options.documents, [("value", "default"), ("msg", "english"), ("http.path", "default")]
        command = partial(run, self.system, self.options, "log")
        compare = partial(self.compare, table="app", key="_offset", columns=columns)
        command("create", "app", "--partitions", "1", "--segment-size", "1MiB")
        self.append(range(count // 10))
        compare("without an index")
        self.append(self.source.choices(range(count), k=count - count // 10))
        create = definitions("app", columns)
        cache = self.system.query_servers[0].directory / "cache"
        self.kill_during(create[0], lambda: any(cache.glob("**/indexes/*/*.index")))
        for sql in create:
            self.execute(sql)
        self.append(self.source.sample(range(count), count // 10))
        compare("after kill -9")
        command("alter", "app", "--compact", "on")
        next(None for _ in wait("a compaction") if self.execute("SELECT count(*) FROM app") < [(count + count // 10,)])
        command("alter", "app", "--compact", "off")
        self.await_index("app", columns, r"\([1-9]\d* in index")
        command("truncate", "app", "--before", "77", "--yes")
        compare("after compaction and truncation")

    def tables(self) -> None:
        count, columns = self.options.documents // 3, [("title", "default"), ("body", "english")]

        def insert(keys: Iterable[int]) -> None:
            with self.system.connect() as connection, connection.cursor().copy("COPY notes FROM STDIN") as copy:
                for key in keys:
                    copy.write_row((key, line(self.source), line(self.source) if key % 20 else None))

        self.execute("CREATE TABLE notes (id INT PRIMARY KEY, title TEXT, body VARCHAR(9000))")
        insert(range(count // 4))
        self.compare("without an index", "notes", "id", columns)
        insert(range(count // 4, count))
        create = definitions("notes", columns)
        deadline = time.monotonic() + self.source.random() * 0.3
        self.kill_during(create[0], lambda: time.monotonic() > deadline)
        for sql in create:
            self.execute(sql)
        self.await_index("notes", columns, "by_(title|body)")
        self.execute("UPDATE notes SET title = body, body = title WHERE id % 7 = 0")
        self.execute("DELETE FROM notes WHERE id % 11 = 0")
        insert(range(count, count + 100))
        self.compare("after changes", "notes", "id", columns)
        self.system.query_servers[0].restart()
        self.compare("after kill -9", "notes", "id", columns)


def judge(ours: System, _: System, options: Namespace) -> int:
    if options.postgres:
        return 0
    state = Judge(ours, options)
    try:
        state.logs()
        state.tables()
    finally:
        print(f"{state.searches} searches with {state.matches} matches")
    return state.failures
