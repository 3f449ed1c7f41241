"""The life cycle that producers and consumers share."""

from collections.abc import Callable
from multiprocessing.util import Finalize
from typing import Self

from .errors import Error


class Resource:
    """A context manager that is also closed when it is garbage collected, and when its process exits."""

    def __init__(self, name: str, close: Callable[[], None]) -> None:
        # Unlike `weakref.finalize`, this also runs in a `multiprocessing` worker, which exits without `atexit`. It
        # never runs in a forked child of the process that created it.
        self._finalizer = Finalize(None, _close_implicitly, (name, close), exitpriority=0)

    def __del__(self) -> None:
        # A weak reference would miss an object that a late `atexit` handler has stored in a global variable.
        self._finalizer()

    def __enter__(self) -> Self:
        return self

    def _close(self, close: Callable[[], None]) -> None:
        # After an interrupt, such as Ctrl-C, the finalizer stays active, because the outcome has not been reported.
        if self._finalizer.still_active():
            try:
                close()
            except Error:
                self._finalizer.cancel()
                raise
            self._finalizer.cancel()


def _close_implicitly(name: str, close: Callable[[], None]) -> None:
    try:
        close()
    except BaseException as error:
        error.add_note(f"pyralog: {name} did not close cleanly")
        raise
