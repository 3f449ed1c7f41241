"""The exceptions. The class of an exception shows whether a retry is safe."""


class Error(Exception):
    """The base class. Except for `RetriableError` and `OutcomeUnknownError`, repeating the call does not help.

    `code` is the server's error code, such as "LogExists", and `sqlstate` is the SQLSTATE of a failed query. Each is
    None if the server reported none.
    """

    def __init__(self, message: str, code: str | None = None, sqlstate: str | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.sqlstate = sqlstate


class RetriableError(Error):
    """The call failed for a temporary reason, and it is safe to repeat."""


class TransactionAbortedError(RetriableError):
    """The transaction is not committed. Repeat the whole transaction."""


class OutcomeUnknownError(Error):
    """The call may have taken effect. Repeating a write can create a duplicate."""


class DeliveryError(OutcomeUnknownError):
    """Some records of a producer failed, and others may be stored. `Delivery.result` has each record's outcome."""


class UsageError(Error, ValueError):
    """An argument is invalid, or the call is not allowed in the current state of the object."""


class AccessError(Error):
    """The login failed, or the account lacks a permission."""


class UnknownLogError(Error):
    """The log does not exist, or another log with the same name has replaced it."""


class LogExistsError(Error):
    """A log with this name already exists."""


class OutOfRangeError(Error):
    """The offset does not exist or was deleted. The partition pauses until `Consumer.seek` is called."""


class FencedError(Error):
    """Another process has taken over the transactional id or the consumer group. This process must stop."""


class VerificationError(Error):
    """The records do not match the server's checkpoint, or they cannot be verified."""


class QueryError(Error):
    """The query is invalid or failed, or its result is incomplete."""
