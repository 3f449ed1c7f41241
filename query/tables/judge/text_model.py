"""A naive full-text search that follows the manual: words by regular expressions, matches by a scan, and BM25."""

import json
import math
import re
import unicodedata
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache

import snowballstemmer  # type: ignore[import-untyped]

STEMMER = snowballstemmer.stemmer("english")
UNSPACED = re.compile("[\u0e00-\u0eff\u3005-\u30ff\u3400-\u9fff]")
IGNORED = re.compile("[\xad\u0300-\u036f\u064b-\u065f\u0670\ufe00-\ufe0f]")
ESCAPES = re.compile(r'(?:\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])+')
WORD_BYTES_MAX = 1024


@cache
def normalize(word: str, tokenizer: str) -> str:
    word = IGNORED.sub("", unicodedata.normalize("NFKD", word).casefold())
    word = word.encode()[:WORD_BYTES_MAX].decode(errors="ignore")
    return str(STEMMER.stemWord(word)) if tokenizer == "english" else word


@cache
def character_class(character: str) -> str:
    category = "M" if character == "\xad" else unicodedata.category(character)[0]
    return "m" if category == "M" else " " if category not in "LN" else "u" if UNSPACED.match(character) else "w"


@cache
def words(text: str, tokenizer: str) -> tuple[str, ...]:
    if re.match(r'\s*\{\s*"', text):
        text = ESCAPES.sub(lambda it: str(json.loads(f'"{it[0]}"')), text)
    text = re.sub(r"\x1b\[[0-9;]*m", " ", text)
    found = re.finditer("um*|w[wm]*", "".join(map(character_class, text)))
    return tuple(normalize(text[it.start() : it.end()], tokenizer) for it in found)


def is_within(a: str, b: str, edits: int) -> bool:
    """Return whether this many insertions, deletions, substitutions and swaps of neighbors turn a into b."""
    while a and b and a[0] == b[0]:
        a, b = a[1:], b[1:]
    if a == b or edits == 0 or abs(len(a) - len(b)) > edits:
        return a == b
    rests = [(a[1:], b), (a, b[1:]), (a[1:], b[1:])] + [(a[2:], b[2:])] * (a[:2] == b[:2][::-1])
    return any(is_within(x, y, edits - 1) for x, y in rests)


@dataclass(frozen=True)
class Phrase:
    """Adjacent words. `suffix` is empty, `*` or `~N`, and applies to the last one."""

    text: str
    suffix: str = ""


@dataclass(frozen=True)
class Operation:
    operator: str
    operands: tuple[Phrase | Operation, ...]


Query = Phrase | Operation
Term = tuple[str, str]


class Collection:
    """The values of a column by key."""

    def __init__(self, texts: dict[str, str | None], tokenizer: str) -> None:
        self.tokenizer = tokenizer
        self.documents = {key: words(text, tokenizer) for key, text in texts.items() if text is not None}
        self.vocabulary = {word for document in self.documents.values() for word in document}

    def terms(self, phrase: Phrase) -> list[Term]:
        *first, last = words(phrase.text, self.tokenizer)
        return [*((word, "") for word in first), (last, phrase.suffix)]

    def expand(self, term: Term) -> set[str]:
        word, suffix = term
        if suffix == "*":
            return {it for it in self.vocabulary if it.startswith(word)}
        return {it for it in self.vocabulary if is_within(word, it, int(suffix[1:]))} if suffix else {word}

    def matches(self, query: Query) -> set[str]:
        if isinstance(query, Phrase):
            sets = [self.expand(it) for it in self.terms(query)]
            return {
                key
                for key, document in self.documents.items()
                if not sets[-1].isdisjoint(document)
                for start in range(len(document) - len(sets) + 1)
                if all(document[start + index] in it for index, it in enumerate(sets))
            }
        first, *rest = map(self.matches, query.operands)
        if query.operator == "NOT":
            return set(self.documents) - first
        return first.union(*rest) if query.operator == "OR" else first.intersection(*rest)

    def wanted(self, query: Query, is_wanted: bool = True) -> Iterator[Term]:
        if isinstance(query, Phrase):
            yield from self.terms(query) if is_wanted else ()
            return
        for operand in query.operands:
            yield from self.wanted(operand, is_wanted != (query.operator == "NOT"))

    def scores(self, query: Query) -> dict[str, float]:
        """Return the BM25 score of each match."""
        scores, count = dict.fromkeys(self.matches(query), 0.0), len(self.documents)
        average = max(1, sum(map(len, self.documents.values()))) / max(1, count)
        for term in map(self.expand, set(self.wanted(query))):
            having = sum(not term.isdisjoint(it) for it in self.documents.values())
            rarity = math.log(1 + (count - having + 0.5) / (having + 0.5))
            for key in scores:
                frequency, length = sum(it in term for it in self.documents[key]), len(self.documents[key])
                scores[key] += rarity * frequency * 2.2 / (frequency + 1.2 * (0.25 + 0.75 * length / average))
        return scores
