"""The Python client for Pyralog.

`connect` returns a client of the log server, `QueryClient` streams SQL results from the query server, `Database` runs
transactions and queries in every language, and `tensor` exposes a result column through DLPack.
All durations are in seconds. The manual is `docs/clients/python.md`.
"""

from ._client import Client, connect
from ._consumer import Consumer
from ._database import Database, Transaction
from ._native import Delivery, Record
from ._producer import Producer, TransactionalProducer
from ._query import QueryClient
from ._receipt import VerifiedReceipt, verify_receipt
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
    "Database",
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
    "Transaction",
    "TransactionAbortedError",
    "TransactionalProducer",
    "UnknownLogError",
    "UsageError",
    "VerificationError",
    "VerifiedReceipt",
    "connect",
    "tensor",
    "verify_receipt",
]
