"""Producers and transactions."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from . import _native
from ._consumer import Consumer
from ._native import Delivery
from ._resource import Resource
from .errors import Error, OutcomeUnknownError, UsageError

type Data = bytes | bytearray | str | None
type Headers = Mapping[str, Data] | Sequence[tuple[str, Data]]


class Producer(Resource):
    """Appends records to one log, exactly once and in order within each partition. Threads can share a producer.

    Once a record has failed, `send`, `flush` and `close` raise `DeliveryError`. Create a new producer to continue.
    """

    def __init__(self, native: _native.Producer, log: str) -> None:
        super().__init__(f"the producer of {log!r}, which may have undelivered records,", native.close)
        self._native = native

    def send(
        self,
        value: Data,
        *,
        key: Data = None,
        headers: Headers | None = None,
        partition: int | None = None,
        timestamp_us: int | None = None,
    ) -> Delivery:
        """Add a record to a batch, which is sent in the background. Waits only while the buffer is full.

        Text is encoded as UTF-8, and the value None is a tombstone. Without `partition`, the key selects the partition.
        `timestamp_us` is the create time in microseconds since the Unix epoch, and defaults to the current time.
        """
        pairs = None if headers is None else _pairs(headers)
        return self._native.send((value, key, pairs, partition, timestamp_us))

    def send_many(self, records: Iterable[Data | tuple[Data, Data]]) -> list[Delivery]:
        """Send each value or (key, value) pair. If the call fails, the records before the failure are still sent."""
        if isinstance(records, str | bytes | Mapping):
            raise TypeError(f"expected an iterable of values or (key, value) pairs, not {type(records).__name__}")
        pairs = (record if isinstance(record, tuple) else (None, record) for record in records)
        return [self._native.send((value, key, None, None, None)) for key, value in pairs]

    def flush(self, timeout: float | None = None) -> None:
        """Wait until all records are acknowledged. Raises `DeliveryError`, or `TimeoutError` after `timeout`."""
        self._native.flush(timeout)

    def close(self) -> None:
        """Flush and close the producer."""
        self._close(self._native.close)

    def __exit__(self, *exception: object) -> None:
        self.close()


class TransactionalProducer(Resource):
    """Writes to several logs, and commits a consumer's offsets, atomically. It runs one transaction at a time."""

    def __init__(self, native: _native.TransactionalProducer, transactional_id: str) -> None:
        super().__init__(f"the transactional producer {transactional_id!r}", native.close)
        self._native = native
        self._is_in_block = False

    @contextmanager
    def transaction(self, consumer: Consumer | None = None) -> Iterator[None]:
        """Run the block in a transaction, which commits at the end of the block and aborts after an exception.

        The transaction also commits the offsets of all records that `consumer` has returned. If the transaction fails,
        the consumer returns those records again. The consumer needs a group and `exclusive=True`.

        After `OutcomeUnknownError`, the transaction may be committed: call `commit` until it reports the outcome.
        """
        must_abort = True
        try:
            try:
                self._native.begin()
            except Error:
                must_abort = False  # Any transaction that is open or in doubt belongs to another block.
                raise
            self._is_in_block = True
            try:
                yield
            finally:
                self._is_in_block = False
            if consumer is not None:
                self._native.send_offsets(consumer._native)
            try:
                self._native.commit()
            except OutcomeUnknownError:
                must_abort = False
                raise
        except BaseException as error:
            if consumer is not None:
                consumer._native.rewind()
            try:
                if must_abort:
                    self._native.abort()
            except Error as failure:
                error.add_note(f"The abort also failed: {failure}")
            raise

    def send(
        self,
        log: str,
        value: Data,
        *,
        key: Data = None,
        headers: Headers | None = None,
        partition: int | None = None,
        timestamp_us: int | None = None,
    ) -> None:
        """Add a record for `log` to the open transaction. The other arguments are those of `Producer.send`."""
        pairs = None if headers is None else _pairs(headers)
        self._native.send(log, (value, key, pairs, partition, timestamp_us))

    def commit(self) -> None:
        """Repeat a commit whose outcome is unknown. Raises `TransactionAbortedError` if it is not committed."""
        if self._is_in_block:
            raise UsageError("a transaction commits at the end of its block, together with the consumer's offsets")
        self._native.commit()

    def close(self) -> None:
        """Abort the open transaction, if there is one, and close the producer."""
        self._close(self._native.close)

    def __exit__(self, *exception: object) -> None:
        self.close()


def _pairs(headers: Headers) -> Sequence[tuple[str, Data]]:
    return list(headers.items()) if isinstance(headers, Mapping) else headers
