"""The client of the query server. Results arrive as Arrow streams over HTTP, and pyarrow decodes them."""

import json
import math
import os
import ssl
import warnings
from base64 import b64encode
from contextlib import suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from ._client import FilePath, check_login
from .errors import AccessError, Error, QueryError, RetriableError, UsageError

if TYPE_CHECKING:
    import pyarrow

type Parameter = str | int | float | bool | None

_INCOMPLETE = "the result is incomplete: the query failed or exceeded a limit, or the connection was lost"


class QueryClient:
    """Runs read-only queries on the query server (`pyralog sql --serve`). It needs the extra `pyralog[query]`.

    Each query has its own connection, so threads and forked processes can share a client, and it needs no closing.
    An "https" URL trusts the certificate authorities in `ca_file`, or those of the system. `timeout` limits each wait
    for the server.
    """

    def __init__(
        self,
        url: str = "http://127.0.0.1:7490",
        *,
        database: str | None = None,
        user: str | None = None,
        password: str | None = None,
        token: str | None = None,
        ca_file: FilePath | None = None,
        timeout: float | None = None,
    ) -> None:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname or "@" in parts.netloc or parts.query:
            raise UsageError("expected a URL of the form http://host:port or https://host:port")
        if ca_file is not None and parts.scheme != "https":
            raise UsageError("ca_file needs an https URL")
        self._host, self._path = parts.netloc, parts.path.rstrip("/") + "/sql"
        self._tls = ssl.create_default_context(cafile=ca_file) if parts.scheme == "https" else None
        self._database, self._timeout = database, timeout
        self._headers = {"Content-Type": "application/json", **authorization(user, password, token)}

    def query(self, sql: str, *parameters: Parameter) -> pyarrow.Table:
        """Run a query and return its whole result. The parameters are the values of $1, $2 and so on."""
        return self.stream(sql, *parameters).read_all()

    def stream(self, sql: str, *parameters: Parameter) -> pyarrow.RecordBatchReader:
        """Run a query and return an iterator over its record batches. Dropping the iterator cancels the query.

        The iterator raises `QueryError` if the result is cut off.
        """
        try:
            import pyarrow.ipc
        except ImportError as error:
            raise ImportError("queries need pyarrow: install pyralog with the extra `query`") from error
        for parameter in parameters:
            _check(parameter)
        # The server reads a fraction without an exponent as a decimal.
        arguments = ",".join(f"{it:.16e}" if isinstance(it, float) else json.dumps(it) for it in parameters)
        request = json.dumps({"sql": sql, "format": "arrow", "database": self._database})
        request = f'{request[:-1]}, "args": [{arguments}]}}'
        if self._tls is None:
            connection = HTTPConnection(self._host, timeout=self._timeout)
        else:
            connection = HTTPSConnection(self._host, timeout=self._timeout, context=self._tls)
        body = _ResultBody(connection)
        try:
            connection.request("POST", self._path, request.encode(), self._headers)
            body.response = response = connection.getresponse()
            if response.status != 200:
                raise _server_error(response.status, response.read())
            for warning in response.headers.get_all("Pyralog-Warning", []):
                warnings.warn(warning, stacklevel=2)
        except BaseException as error:
            body.close()  # This cancels the query, even if a traceback keeps `body` alive.
            if not isinstance(error, OSError | HTTPException):
                raise
            kind = Error if isinstance(error, ssl.SSLCertVerificationError) else RetriableError
            raise kind(f"no response from the query server at {self._host}: {error}") from error
        return pyarrow.ipc.open_stream(body)


class _ResultBody:
    """The file from which pyarrow reads a result.

    pyarrow accepts a stream that ends after any batch. This class also requires the end-of-stream marker.
    """

    response: HTTPResponse | None = None
    closed = False

    def __init__(self, connection: HTTPConnection) -> None:
        self._connection, self._process, self._is_complete = connection, os.getpid(), False

    def read(self, size: int) -> bytes:
        if self._process != os.getpid():
            raise UsageError("this result was opened before fork(): run the query again in the child process")
        if self._is_complete:
            return b""
        data = b""
        try:
            data = self.response.read(size) if self.response else b""
        except (OSError, HTTPException) as error:
            raise QueryError(_INCOMPLETE) from error
        finally:
            # Only the prefix of a message is read in parts of 4 bytes, and a length of 0 there ends the stream.
            self._is_complete = size == 4 and data == b"\0\0\0\0"
            # After an interrupt, the position in the stream is unknown, so later reads must fail too.
            if self._is_complete or len(data) < size:
                self.close()
        if len(data) < size:
            raise QueryError(_INCOMPLETE)
        return data

    def close(self) -> None:
        if self.response is not None:
            self.response.close()
            self.response = None
        self._connection.close()

    __del__ = close


def authorization(user: str | None, password: str | None, token: str | None) -> dict[str, str]:
    """Return the HTTP header for a login, if there is one."""
    if login := check_login(user, password, token):
        return {"Authorization": "Basic " + b64encode(":".join(login).encode()).decode()}
    return {} if token is None else {"Authorization": f"Bearer {token}"}


def _check(parameter: object) -> None:
    if parameter is not None and not isinstance(parameter, str | int | float):
        raise TypeError(f"a parameter cannot be a {type(parameter).__name__}: pass text, and cast it in the query")
    # JSON has no NaN or infinity, and the server would round a larger integer to a float.
    is_too_large = isinstance(parameter, int) and abs(parameter) >= 10**38
    if is_too_large or (isinstance(parameter, float) and not math.isfinite(parameter)):
        raise UsageError(f"a parameter cannot be {parameter}: pass text, and cast it in the query")


def _server_error(status: int, body: bytes) -> Error:
    kind = {401: AccessError, 403: AccessError, 503: RetriableError}.get(status, QueryError)
    with suppress(ValueError, LookupError, TypeError):  # A proxy may respond in another format.
        answer = json.loads(body)
        hint = f"\nhint: {answer['hint']}" if "hint" in answer else ""
        return kind(answer["error"]["message"] + hint, answer["error"]["code"], answer.get("sqlstate"))
    return kind(f"HTTP status {status}: {body[:200].decode(errors='replace')}")
