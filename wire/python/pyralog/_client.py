"""The client of the log server."""

import os
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from typing import Any, Literal, Self
from weakref import ref

from . import _native
from ._consumer import Consumer, Position, encode_position
from ._producer import Producer, TransactionalProducer
from .errors import UsageError

type FilePath = str | os.PathLike[str]
type Compression = Literal["none", "lz4", "zstd"]

_native.cache_process_id()
os.register_at_fork(
    before=_native.forget_process_id, after_in_parent=_native.cache_process_id, after_in_child=_native.cache_process_id
)


def connect(
    addresses: str | Iterable[str] = "127.0.0.1:7400",
    *,
    user: str | None = None,
    password: str | None = None,
    token: str | None = None,
    tls: bool = False,
    ca_file: FilePath | None = None,
    certificate: tuple[FilePath, FilePath] | None = None,
    timeout: float = 30.0,
) -> Client:
    """Connect to the first server that responds. `addresses` is a list of "host:port", or one comma-separated string.

    Log in with `user` and `password`, with a `token`, or with `certificate`, the paths of a client certificate and of
    its key. `tls` trusts the system's certificate authorities, and `ca_file` only those in that file. `ca_file` and
    `certificate` also enable TLS. `timeout` limits each request.
    """
    listed = [it.strip() for it in (addresses.split(",") if isinstance(addresses, str) else addresses)]
    login = check_login(user, password, token)
    options = dict(login=login, token=token, tls=tls, ca_file=ca_file, certificate=certificate, timeout=timeout)
    return Client(_native.Client(listed, {**options}))


class Client:
    """A client of a server or cluster, from `connect`. It reconnects automatically, and threads can share it."""

    def __init__(self, native: _native.Client) -> None:
        self._native = native
        # This is not a `WeakSet`, because another thread may add a child while `close` iterates.
        self._children: set[ref[Any]] = set()

    def create_log(
        self,
        log: str,
        *,
        partitions: int = 1,
        durability: Literal["memory", "written", "synced"] = "synced",
        retention: float | None = None,
        compact: bool = False,
        integrity: Literal["none", "hash", "signed"] = "none",
        exist_ok: bool = False,
    ) -> None:
        """Create a log. With `exist_ok`, an existing log keeps its settings and does not raise `LogExistsError`.

        `retention` is the age at which records may be deleted. `compact` keeps only the newest record of each key.
        `integrity` enables verified reads.
        """
        options = dict(partitions=partitions, durability=durability, retention=retention, integrity=integrity)
        self._native.create_log(log, {**options, "compact": compact, "exist_ok": exist_ok})

    def list_logs(self, prefix: str = "") -> list[str]:
        """Return the sorted names of the logs that begin with `prefix`."""
        return self._native.list_logs(prefix)

    def delete_log(self, log: str) -> None:
        """Delete a log and its records."""
        self._native.delete_log(log)

    def ids(self, count: int = 1) -> list[int]:
        """Return ids that are unique in the cluster. Each call is one request."""
        return self._native.ids(count)

    def create_counter(self, counter: str) -> None:
        """Create a counter whose first number is 1, unless it exists."""
        self._native.create_counter(counter)

    def take_numbers(self, counter: str, count: int = 1) -> range:
        """Allocate consecutive numbers of a counter. After `OutcomeUnknownError`, a retry may skip numbers."""
        first = self._native.take_numbers(counter, count)
        return range(first, first + count)

    def notarize(self, content: bytes, *, name: str = "", note: str = "", log: str = "notary") -> str:
        """Append a commitment to `content` to a signed log, and return the receipt for `verify_receipt`.

        The content is not sent. The log is created if necessary, and the call waits for its next checkpoint.
        """
        return self._native.notarize(log, content, (name, note))

    def producer(
        self,
        log: str,
        *,
        acks: Literal["leader", "quorum", "all"] = "quorum",
        compression: Compression = "none",
        linger: float = 0.001,
        batch_bytes: int = 1 << 20,
        buffer_bytes: int = 64 << 20,
        delivery_timeout: float = 120.0,
    ) -> Producer:
        """Create a producer for a log.

        `acks` selects the replicas that must store a record. A batch is sent when it has `batch_bytes` or is `linger`
        old. `buffer_bytes` limits the unacknowledged records. A record is retried for `delivery_timeout`.
        """
        options = dict(acks=acks, compression=compression, linger=linger, delivery_timeout=delivery_timeout)
        native = self._native.producer(log, {**options, "batch_bytes": batch_bytes, "buffer_bytes": buffer_bytes})
        return self._adopt(Producer(native, log))

    def transactional_producer(
        self, transactional_id: str, *, timeout: float = 60.0, compression: Compression = "none"
    ) -> TransactionalProducer:
        """Create a transactional producer, which fences the previous producer with this id and ends its transaction.

        The server aborts a transaction that stays open for `timeout`.
        """
        native = self._native.transactional_producer(transactional_id, timeout, compression)
        return self._adopt(TransactionalProducer(native, transactional_id))

    def consumer(
        self,
        log: str,
        *,
        group: str | None = None,
        exclusive: bool = False,
        start: Position = "earliest",
        stop_at_end: bool = False,
        partitions: Sequence[int] | None = None,
        read_level: Literal["committed", "linearizable"] = "committed",
        verify: bool = False,
        keys: Sequence[str] = (),
        trust_file: FilePath | None = None,
    ) -> Consumer:
        """Create a consumer that reads from `start`, or from the committed offsets of `group` if it has any.

        The members of a group share the partitions and commit automatically. With `exclusive`, this consumer takes
        over the whole group and commits only on request. `stop_at_end` ends the iteration at the current end of each
        partition. A group member must be exclusive to use `stop_at_end`, `partitions`, `trust_file`, or an offset or a
        time as `start`.

        `verify` returns only records that are proven to be in the log. `keys` are the trusted public keys from
        `pyralog key`, and `trust_file` keeps the accepted checkpoints between runs.
        """
        if exclusive and group is None:
            raise UsageError("exclusive=True needs a group")
        if partitions is not None and len(partitions) == 0:
            raise UsageError("partitions is empty: pass None to read all partitions")
        options = dict(
            group=None if group is None else (group, exclusive),
            start=encode_position(start),
            stop_at_end=stop_at_end,
            partitions=() if partitions is None else partitions,
            read_level=read_level,
            verify=verify,
            keys=keys,
            trust_file=trust_file,
        )
        return self._adopt(Consumer(self._native.consumer(log, {**options}), log))

    def close(self) -> None:
        """Close the client's producers and consumers, and then the client."""
        self.__exit__(None, None, None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *exception: object) -> None:
        children = [child for reference in self._children.copy() if (child := reference())]
        with ExitStack() as stack:
            stack.callback(self._native.close)
            # Consumers close last, so that they see an exception from a producer and do not commit their last records.
            for child in sorted(children, key=lambda child: not isinstance(child, Consumer)):
                stack.push(lambda failure, *_, child=child: child.__exit__(failure or kind))

    def _adopt[Child: Producer | TransactionalProducer | Consumer](self, child: Child) -> Child:
        self._children.add(ref(child, self._children.discard))
        return child


def check_login(user: str | None, password: str | None, token: str | None) -> tuple[str, str] | None:
    if user is None and password is None:
        return None
    if user is None or password is None or token is not None:
        raise UsageError("pass either user and password, or token")
    return user, password
