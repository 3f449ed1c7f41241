"""The Python client for Pyralog.

`connect` returns a client of the log server, `QueryClient` runs queries on the query server, and `tensor` exposes a
result column through DLPack. All durations are in seconds. The manual is `docs/clients/python.md`.
"""

from ._client import Client, connect
from ._consumer import Consumer
from ._native import Delivery, Record
from ._producer import Producer, TransactionalProducer
from ._query import QueryClient
from ._tensor import tensor
from .errors import (
    AccessError,
    DeliveryError,
    Error,
    FencedError,
    LogExistsError,
    OutcomeUnknownError,
    OutOfRangeError,
    QueryError,
    RetriableError,
    TransactionAbortedError,
    UnknownLogError,
    UsageError,
    VerificationError,
)

__all__ = [
    "AccessError",
    "Client",
    "Consumer",
    "Delivery",
    "DeliveryError",
    "Error",
    "FencedError",
    "LogExistsError",
    "OutOfRangeError",
    "OutcomeUnknownError",
    "Producer",
    "QueryClient",
    "QueryError",
    "Record",
    "RetriableError",
    "TransactionAbortedError",
    "TransactionalProducer",
    "UnknownLogError",
    "UsageError",
    "VerificationError",
    "connect",
    "tensor",
]
