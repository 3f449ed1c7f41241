"""Evaluates random tensor expressions in SQL and in NumPy, and compares element types, shapes, values and errors.

NumPy wraps integers around, so the judge repeats integer operations exactly, and expects an error if they overflow.
Sums, products and transcendental functions of floats are rounded differently, so they end an expression.
"""

import json
import operator
import random
import warnings
from argparse import Namespace
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
from servers import Endpoint, System

type Array = np.ndarray[Any, Any]
TYPES = {f"{kind}{8 * size}": np.dtype(f"{kind}{size}") for kind in "uif" for size in (1, 2, 4, 8)[kind == "f" :]}
NAMES = {dtype: name for name, dtype in TYPES.items()} | {np.dtype(bool): "bool"}
OPERATORS: dict[str, Callable[..., Any]] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "/": operator.truediv,
}
COLUMNS = 25
HEADERS = {"Content-Type": "application/sql"}


@dataclass
class Term:
    """An expression and its value, which is None if the expression must fail."""

    sql: str
    value: Array | None
    is_exact: bool = True


def json_value(array: Array) -> str:
    return json.dumps(array.tolist())


def checked(function: Callable[..., Any], *operands: object) -> Array | None:
    """Apply a function. Return None if NumPy rejects the operands, or if an integer overflows."""
    try:
        result = np.asarray(function(*operands))
    except (ValueError, IndexError):
        return None
    if all(np.asarray(it).dtype.kind in "iu" for it in (result, *operands)):
        exact = function(*(it.astype(object) if isinstance(it, np.ndarray) else it for it in operands))
        return result if np.array_equal(np.asarray(exact, dtype=object), result.astype(object)) else None
    return result


class Generator(random.Random):
    def shape(self) -> list[int]:
        return [self.choice([1, 2, 2, 3, 3, 4]) for _ in range(self.randint(1, 4))]

    def literal(self, shape: list[int]) -> Term:
        name = self.choice([*TYPES, "f32", "f64", "i32", "i64"])
        numbers = np.random.default_rng(self.getrandbits(32)).uniform(0 if name[0] == "u" else -9, 9, shape)
        value = np.array(numbers.round(2) * self.choice([1, 1, 1, 12])).astype(TYPES[name])
        if name[0] == "f" and value.size and self.random() < 0.1:
            value.flat[self.randrange(value.size)] = self.choice([np.nan, np.inf, -np.inf, -0.0])
        sql = f"'{json_value(value)}'::tensor<{name}>"
        if not value.size:
            sql = f"tensor_reshape('[]'::tensor<{name}>, {shape})"
        return Term(f"({sql})", value)

    def subscript(self, shape: tuple[int, ...]) -> tuple[str, tuple[Any, ...]]:
        def bound() -> int | None:
            return self.choice([None, None, self.randint(-5, 5)])

        items: list[Any] = [
            self.randint(-length, length - (self.random() > 0.03))
            if length and self.random() < 0.3
            else slice(bound(), bound(), self.choice([None, None, 1, 2, -1, -2, 7]))
            for length in shape[: self.randint(1, len(shape))]
        ]
        for extra in ..., None:
            if self.random() < 0.15:
                items.insert(self.randint(0, len(items)), extra)

        def text(item: object) -> str:
            if isinstance(item, slice):
                parts = [item.start, item.stop] + [item.step] * (item.step is not None)
                return ":".join("" if it is None else str(it) for it in parts)
            return "..." if item is ... else "NEWAXIS" if item is None else str(item)

        return ", ".join(map(text, items)), tuple(items)

    def arithmetic(self, sql: str, value: Array) -> Term:
        symbol = self.choice(list(OPERATORS))
        shape = [self.choice([it, it, 1]) for it in value.shape[self.randint(0, value.ndim - 1) :]]
        other = self.literal(self.shape() if self.random() < 0.05 else shape)
        number = self.choice([2, 3, 0, 0.5, 1.1])
        pair = [(sql, value), (other.sql, other.value) if self.random() < 0.7 else (str(number), number)]
        self.shuffle(pair)
        return Term(f"({pair[0][0]} {symbol} {pair[1][0]})", checked(OPERATORS[symbol], pair[0][1], pair[1][1]))

    def reduction(self, sql: str, value: Array) -> Term:
        name = self.choice(["sum", "mean", "min", "max", "argmin", "argmax"])
        axis = self.choice([None, self.randint(-value.ndim, value.ndim - (self.random() > 0.03))])
        result = checked(lambda it: getattr(np, name)(it, axis=axis), value)
        is_exact = name not in ("sum", "mean") or (name == "sum" and value.dtype.kind != "f")
        if result is not None and not is_exact:
            result = np.asarray(getattr(np, name)(value.astype(np.float64), axis=axis)).astype(result.dtype)
        return Term(f"tensor_{name}({sql}{'' if axis is None else f', {axis}'})", result, is_exact)

    def product(self, sql: str, value: Array) -> Term:
        inner = value.shape[-1] + (self.random() < 0.03)
        other = self.literal(self.choice([[inner], [inner, 2], [*value.shape[:-2], inner, 3], [2, 1, 1, inner, 2]]))
        assert other.value is not None
        result = checked(operator.matmul, value, other.value)
        if result is not None and result.dtype.kind == "f":
            result = np.asarray(value.astype(np.float64) @ other.value.astype(np.float64)).astype(result.dtype)
        return Term(f"({sql} @ {other.sql})", result, result is None or result.dtype.kind != "f")

    def extend(self, sql: str, value: Array) -> Term:
        match self.choice("aaassrrpptlf"):
            case "a":
                return self.arithmetic(sql, value)
            case "r":
                return self.reduction(sql, value)
            case "p":
                return self.product(sql, value)
            case "s":
                text, items = self.subscript(value.shape)
                return Term(f"{sql}[{text}]", checked(lambda it: it[items], value))
            case "t":
                axes = self.choice([[], self.sample(range(-value.ndim, 0), value.ndim)])
                return Term(f"tensor_transpose({sql}, {axes})", value.transpose(axes or None))
            case "l":
                shape = self.choice([[-1], [*reversed(value.shape)], [value.shape[-1], -1], [2, -1, 1]])
                return Term(f"tensor_reshape({sql}, {str(shape)[1:-1]})", checked(lambda it: it.reshape(shape), value))
        functions: dict[str, Any] = {"-": np.negative, "abs": np.abs, "sqrt": np.sqrt, "exp": np.exp, "ln": np.log}
        name = self.choice(list(functions))
        return Term(f"({name}({sql}))", checked(functions[name], value), name not in ("exp", "ln"))

    def term(self) -> Term:
        term = self.literal(self.shape())
        # Without a shape in its type, a value takes the paths that check shapes during execution.
        if term.value is not None and self.random() < 0.3:
            unknown = f"CAST(NULL AS tensor<{NAMES[term.value.dtype]}>)"
            term.sql = f"coalesce({unknown}, {term.sql})"
        for _ in range(self.randint(1, 4)):
            if term.value is not None and term.is_exact and term.value.ndim:
                term = self.extend(term.sql, term.value)
        return term


def agrees(term: Term, type_name: str, found: object, shape: list[int]) -> bool:
    expected = term.value
    assert expected is not None
    if shape != list(expected.shape):
        return False
    # A result without axes can be an SQL number.
    if type_name.startswith("tensor") and not type_name.startswith(f"tensor<{NAMES[expected.dtype]}>"):
        return False
    actual = np.array(found, dtype=object).astype(expected.dtype).reshape(shape)
    if term.is_exact:
        return bool(np.array_equal(actual, expected, equal_nan=True))
    return bool(np.allclose(actual, expected, rtol=4 * np.finfo(expected.dtype).eps, atol=1e-9, equal_nan=True))


def judge(ours: System, _theirs: System, options: Namespace) -> int:
    if options.postgres:
        return 0
    warnings.simplefilter("ignore", RuntimeWarning)
    generator, endpoint = Generator(options.seed), Endpoint(ours.http_port(), "/sql")
    counts: Counter[str] = Counter()

    def compare(terms: list[Term]) -> None:
        # The text of an empty tensor does not show its shape.
        items = [f"{it.sql} AS v{at}" for at, it in enumerate(terms)]
        empty = [at for at, it in enumerate(terms) if it.value is not None and not it.value.size]
        items += [f"tensor_shape({terms[at].sql}) AS s{at}" for at in empty]
        status, _, body = endpoint.request("POST", "", f"SELECT {', '.join(items)}".encode(), HEADERS)
        if status != 200 and len(terms) > 1:
            compare(terms[: len(terms) // 2])
            compare(terms[len(terms) // 2 :])
            return
        result = json.loads(body)
        for at, term in enumerate(terms):
            if status != 200 or term.value is None:
                is_equal, found = status != 200 and term.value is None, result
            else:
                row, type_name = result["rows"][0], result["columns"][at]["type"]
                shape = row[len(terms) + empty.index(at)] if at in empty else list(np.shape(row[at]))
                is_equal, found = agrees(term, type_name, row[at], shape), (type_name, shape, row[at])
            counts["different" if not is_equal else "equal" if status == 200 else "equal errors"] += 1
            if not is_equal:
                print(f"SELECT {term.sql}\n-- found:    {found}\n-- expected: {term.value!r}")

    terms = [generator.term() for _ in range(options.tensors)]
    valid = [it for it in terms if it.value is not None]
    for start in range(0, len(valid), COLUMNS):
        compare(valid[start : start + COLUMNS])
    for term in terms:
        if term.value is None:
            compare([term])
    print(f"compared {counts.total()} expressions: {dict(counts.most_common())}")
    return counts["different"]
