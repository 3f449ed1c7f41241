"""Statements in every query language, and database transactions."""

import ssl
from base64 import b64encode
from collections.abc import Iterable, Mapping
from contextlib import closing
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Literal, Self, TypedDict, Unpack

from ._client import FilePath
from ._query import authorization
from ._rpc import Connection, Endpoints
from .errors import Error, OutcomeUnknownError, RetriableError, TransactionAbortedError, UsageError

if TYPE_CHECKING:
    import pyarrow

type Value = str | int | float | bool | bytes | Decimal | datetime | list[Any] | dict[str, Any] | None


class Options(TypedDict, total=False):
    """The language of a statement, the graph or RDF store that it uses, and the named parameters of Cypher."""

    language: Literal["sql", "prql", "cypher", "sparql", "sparql-update", "batuta"]
    graph: str
    params: Mapping[str, Value]


class Database:
    """Reads and changes a database through the query servers at `urls`. It needs the extra `pyralog[query]`.

    Each statement or transaction has its own connection to the first server that accepts one, so threads and forked
    processes can share a `Database`, and it needs no closing. The other arguments are those of `QueryClient`.
    """

    def __init__(
        self,
        urls: str | Iterable[str] = "http://127.0.0.1:7490",
        name: str | None = None,
        *,
        user: str | None = None,
        password: str | None = None,
        token: str | None = None,
        ca_file: FilePath | None = None,
        timeout: float | None = None,
    ) -> None:
        listed = [urls] if isinstance(urls, str) else list(urls)
        schemes = {url.partition("://")[0] for url in listed}
        if schemes not in ({"http"}, {"https"}) or any("@" in url for url in listed):
            raise UsageError("expected URLs of the form http://host:port, or else of the form https://host:port")
        if ca_file is not None and schemes != {"https"}:
            raise UsageError("ca_file needs an https URL")
        tls = ssl.create_default_context(cafile=ca_file) if schemes == {"https"} else None
        sockets = ["ws" + url.removeprefix("http").rstrip("/") + "/rpc" for url in listed]
        self._endpoints, self._name = Endpoints(sockets, authorization(user, password, token), tls, timeout), name

    def query(self, text: str, *args: Value, **options: Unpack[Options]) -> pyarrow.Table:
        """Run a statement that only reads, and return its result. `args` are the values of $1, $2 and so on."""
        params = {**_statement(text, args, options), "database": self._name, "readOnly": True}
        with closing(Connection(self._endpoints)) as connection:
            return _table(connection, params, RetriableError)

    def execute(self, text: str, *args: Value, **options: Unpack[Options]) -> pyarrow.Table:
        """Run any statement as a transaction of its own. A change returns the column `count`."""
        params = {**_statement(text, args, options), "database": self._name}
        with closing(Connection(self._endpoints)) as connection:
            return _table(connection, params, OutcomeUnknownError)

    def graphql(
        self, query: str, variables: Mapping[str, Any] | None = None, *, read_only: bool = False
    ) -> dict[str, Any]:
        """Run a GraphQL query or mutation, and return the response with its `data` and `errors`."""
        params = {"query": query, "variables": dict(variables or {}), "database": self._name, "readOnly": read_only}
        with closing(Connection(self._endpoints)) as connection:
            return dict(
                connection.call("graphql.execute", params, RetriableError if read_only else OutcomeUnknownError)
            )

    def transaction(self) -> Transaction:
        """Begin a serializable transaction. As a context manager, it commits unless the block raises an exception."""
        connection = Connection(self._endpoints)
        try:
            return Transaction(
                connection, connection.call("transaction.begin", {"database": self._name}, RetriableError)
            )
        except BaseException:
            connection.close()
            raise


class Transaction:
    """A transaction from `Database.transaction`. After `TransactionAbortedError`, repeat the whole transaction."""

    def __init__(self, connection: Connection, identity: dict[str, str]) -> None:
        self._connection: Connection | None = connection
        self._identity = {"transactionId": identity["transactionId"]}

    def execute(self, text: str, *args: Value, **options: Unpack[Options]) -> pyarrow.Table:
        """Run a statement in the transaction. If the server reports an error, the transaction cannot commit."""
        return _table(self._open(), {**_statement(text, args, options), **self._identity}, TransactionAbortedError)

    def commit(self) -> None:
        """Commit. After `OutcomeUnknownError`, read the database to learn the outcome."""
        with closing(self._open()) as connection:
            self._connection = None
            connection.call("transaction.commit", self._identity, OutcomeUnknownError)

    def rollback(self) -> None:
        """Discard the changes, unless the transaction has ended."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *exception: object) -> None:
        if kind is None and self._connection is not None:
            self.commit()
        self.rollback()

    def _open(self) -> Connection:
        if self._connection is None:
            raise UsageError("the transaction has ended")
        return self._connection


def _table(connection: Connection, params: dict[str, Any], lost: type[Error]) -> pyarrow.Table:
    import pyarrow.ipc  # This comes first, so that a missing package cannot hide a change.

    data = connection.read_arrow(params, lost)
    return pyarrow.ipc.open_stream(data).read_all() if data else pyarrow.table({})


def _statement(text: str, args: Iterable[Value], options: Options) -> dict[str, Any]:
    if unknown := options.keys() - Options.__annotations__.keys():
        raise TypeError(f"unexpected keyword arguments: {sorted(unknown)}")
    params = {name: _encode(value) for name, value in options.get("params", {}).items()}
    return {**options, "text": text, "args": [_encode(value) for value in args], "params": params}


def _encode(value: Value) -> object:
    match value:
        case None | bool() | int() | str():
            return value
        case float():
            return {"float": repr(float(value))}
        case Decimal():
            return {"decimal": f"{value:f}"}
        case bytes():
            return {"bytes": b64encode(value).decode()}
        case datetime():
            elapsed = value.astimezone(UTC) - datetime(1970, 1, 1, tzinfo=UTC)
            return {"timestamp": str(elapsed // timedelta(microseconds=1))}
        case list() | dict():
            return {"json": value}
    raise TypeError(f"a parameter cannot be a {type(value).__name__}: pass text, and cast it in the query")
