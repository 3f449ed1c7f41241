"""A JSON-RPC connection to a query server that runs one request at a time. See `docs/reference/json-rpc.md`."""

import json
import ssl
import warnings
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from .errors import (
    AccessError,
    Error,
    OutcomeUnknownError,
    QueryError,
    RetriableError,
    TransactionAbortedError,
    UsageError,
)

_EXCEPTIONS: dict[str, type[Error]] = {
    "unavailable": RetriableError,
    "unknownOutcome": OutcomeUnknownError,
    "conflict": TransactionAbortedError,
    "access": AccessError,
    "invalid": UsageError,
}

# The server's limit, in bytes. It closes the connection after a much larger message, which would look like a failover.
_MESSAGE_BYTES_MAX = 1 << 20

# The bytes of a binary message that precede its part of the Arrow stream.
_STREAM_ID_BYTES = 8


@dataclass(frozen=True, repr=False)
class Endpoints:
    """The query servers, and how to connect to them."""

    urls: Sequence[str]
    headers: dict[str, str]
    tls: ssl.SSLContext | None
    timeout: float | None


class Connection:
    """A connection to the first query server that accepts it."""

    def __init__(self, endpoints: Endpoints) -> None:
        try:
            from websockets import InvalidStatus, InvalidURI, WebSocketException
            from websockets.sync.client import connect
        except ImportError as error:
            raise ImportError("databases need websockets: install pyralog with the extra `query`") from error
        self._timeout, self._failures = endpoints.timeout, (OSError, WebSocketException)
        problems = []
        for url in endpoints.urls:
            try:
                self._socket = connect(
                    url, ssl=endpoints.tls, additional_headers=endpoints.headers, proxy=None, max_size=None
                ).__enter__()
                return
            except InvalidURI as error:
                raise UsageError(str(error)) from error
            except ssl.SSLCertVerificationError as error:
                raise Error(f"{url}: {error}") from error
            except self._failures as error:
                if isinstance(error, InvalidStatus) and error.response.status_code in (401, 403):
                    raise AccessError(f"{url}: {error.response.body.decode(errors='replace').strip()}") from None
                problems.append(f"{url}: {error}")
        raise RetriableError("no query server accepts a connection: " + "; ".join(problems))

    def call(self, method: str, params: dict[str, Any], lost: type[Error]) -> Any:  # noqa: ANN401
        """Return the result of a request. Raises `lost` if the connection fails."""
        request = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}, allow_nan=False)
        if len(request) > _MESSAGE_BYTES_MAX:
            raise UsageError("a statement with its parameters can have at most 1 MiB")
        response = json.loads(self._exchange(request, lost))
        _raise_error(response)
        return response["result"]

    def read_arrow(self, params: dict[str, Any], lost: type[Error]) -> bytearray:
        """Return the Arrow stream of a statement, which is empty if the statement has no result."""
        stream = self.call("query.arrow", params, lost)["streamId"]
        ack = json.dumps({"jsonrpc": "2.0", "method": "stream.ack", "params": {"streamId": stream, "credit": 1}})
        data, message = bytearray(), self._exchange(None, lost)
        while isinstance(message, bytes):
            data += memoryview(message)[_STREAM_ID_BYTES:]
            message = self._exchange(ack, lost)
        end = json.loads(message)["params"]
        _raise_error(end)
        for warning in end.get("warnings", []):
            warnings.warn(warning, stacklevel=4)
        return data

    def close(self) -> None:
        self._socket.close()

    def _exchange(self, message: str | None, lost: type[Error]) -> str | bytes:
        """Send a message, and receive the next one."""
        try:
            if message is not None:
                self._socket.send(message)
            return self._socket.recv(self._timeout)
        except BaseException as error:
            self._socket.close_socket()  # A later request must not receive the response to this one.
            if isinstance(error, self._failures):
                raise lost(f"no response from the query server: {error}") from error
            raise


def _raise_error(message: dict[str, Any]) -> None:
    if error := message.get("error"):
        data = error.get("data", {})
        hint = f"\nhint: {data['hint']}" if "hint" in data else ""
        raise _EXCEPTIONS.get(data.get("kind"), QueryError)(error["message"] + hint, None, data.get("sqlstate"))
