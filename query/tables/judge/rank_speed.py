"""Measures the ten best articles for questions, against tantivy inside the client. The words follow Zipf's law."""

import random
from argparse import Namespace
from collections.abc import Callable
from importlib import import_module
from itertools import accumulate
from statistics import median
from time import perf_counter

from servers import System

BEST = (
    "SELECT id FROM articles WHERE match(body, %(words)s, 'english') "
    "ORDER BY bm25(body, %(words)s, 'english') DESC LIMIT 10"
)
QUESTIONS = 200


def median_ms(questions: list[str], ask: Callable[[str], object]) -> float:
    times = []
    for question in questions:
        started = perf_counter()
        ask(question)
        times.append(1000 * (perf_counter() - started))
    return median(times)


def tantivy_search(articles: list[str]) -> Callable[[str], object]:
    tantivy = import_module("tantivy")
    index = tantivy.Index(tantivy.SchemaBuilder().add_text_field("body", tokenizer_name="en_stem").build())
    writer = index.writer(num_threads=1)
    for article in articles:
        writer.add_document(tantivy.Document(body=article))
    writer.commit()
    index.reload()
    searcher = index.searcher()
    return lambda question: searcher.search(index.parse_query(question, ["body"]), 10, count=False)


def judge(ours: System, _: System, options: Namespace) -> int:
    source = random.Random(options.seed)
    words = ["".join(source.choices("bdklmnprstaeiou", k=7)) for _ in range(30_000)]
    weights = list(accumulate(1 / rank for rank in range(1, len(words) + 1)))
    articles = [" ".join(source.choices(words, cum_weights=weights, k=100)) for _ in range(options.articles)]
    questions = [" OR ".join(source.choices(words, cum_weights=weights, k=7)) for _ in range(QUESTIONS)]
    with ours.connect() as connection:
        connection.execute("CREATE TABLE articles (id int PRIMARY KEY, body text)")
        with connection.cursor().copy("COPY articles FROM STDIN") as copy:
            for row in enumerate(articles):
                copy.write_row(row)
        connection.execute("CREATE INDEX ON articles USING inverted (body) WITH (tokenizer = 'english')")
        ranked = median_ms(questions, lambda it: connection.execute(BEST, {"words": it}).fetchall())
        request = median_ms(questions, lambda _: connection.execute("SELECT id FROM articles WHERE id = 1").fetchall())
    peer = median_ms(questions, tantivy_search(articles))
    print(f"Pyralog {ranked:.2f} ms, one request {request:.2f} ms, tantivy {peer:.2f} ms")
    return 0
