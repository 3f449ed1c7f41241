"""Consumers."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Literal, Self

from . import _native
from ._native import Record
from ._resource import Resource
from .errors import UsageError

type Position = Literal["earliest", "latest"] | int | datetime


class Consumer(Resource):
    """An iterator over the records of one log, in order within each partition.

    In a group without `exclusive`, requesting a record marks all earlier records as processed, and their offsets are
    committed automatically. Give each worker thread its own consumer. Any thread may close a consumer.
    """

    def __init__(self, native: _native.Consumer, log: str) -> None:
        super().__init__(f"the consumer of {log!r}", partial(native.close, failed=True))
        self._native = native

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Record:
        if records := self._native.poll(1, None):
            return records[0]
        raise StopIteration

    def poll(self, timeout: float | None = None) -> Record | None:
        """Return the next record. Returns None after `timeout`, or at the end if `stop_at_end` is set."""
        records = self._native.poll(1, timeout)
        return records[0] if records else None

    def batches(self, max_records: int = 1000) -> Iterator[list[Record]]:
        """Iterate over lists of records. Each list is from one partition, and is returned without waiting for more."""
        if max_records < 1:
            raise UsageError("max_records must be at least 1")
        return iter(lambda: self._native.poll(max_records, None) or [], [])

    def positions(self) -> dict[int, int]:
        """Return the offset of the next record in each partition whose position is known."""
        return self._native.positions()

    def seek(self, partition: int, to: Position) -> None:
        """Move a partition to an offset, to a create time, or to "earliest" or "latest"."""
        self._native.seek(partition, encode_position(to))

    def commit(self) -> None:
        """Commit the group's offsets for all records that this consumer has returned, and wait for the result."""
        self._native.commit()

    def close(self) -> None:
        """Close the consumer and leave its group. Unless it is `exclusive`, this commits the returned records."""
        self._close(partial(self._native.close, failed=False))

    def __exit__(self, kind: type[BaseException] | None, *exception: object) -> None:
        """Close the consumer. After an exception, the last record or list of records is not committed."""
        self._close(partial(self._native.close, failed=kind is not None))


def encode_position(position: Position) -> tuple[str, int]:
    if isinstance(position, datetime):
        return "#time", (position.astimezone(UTC) - datetime(1970, 1, 1, tzinfo=UTC)) // timedelta(microseconds=1)
    return (position, 0) if isinstance(position, str) else ("#offset", position)
