"""Runs an adapter, and exchanges JSON lines with it."""

import json
import os
import shlex
import signal
import subprocess
import threading
from contextlib import suppress
from queue import Empty, Queue
from typing import Any

type Json = Any

# Seconds for one request. An SDK retries for 60 seconds.
RESPONSE_TIMEOUT = 90.0

# The deployment changes the environment for its own commands.
ENVIRONMENT = dict(os.environ)


class Adapter:
    """An adapter, in a process group of its own because its command may start further processes."""

    def __init__(self, command: str) -> None:
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(
            shlex.split(command), stdin=pipe, stdout=pipe, env=ENVIRONMENT, process_group=0
        )
        self._lines: Queue[bytes] = Queue()
        threading.Thread(target=self._read, daemon=True).start()

    def send(self, request: Json) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps({"client": "main", **request}).encode() + b"\n")
        self._process.stdin.flush()

    def receive(self) -> Json:
        try:
            line = self._lines.get(timeout=RESPONSE_TIMEOUT)
        except Empty:
            raise AssertionError("the adapter did not respond") from None
        assert line, "the adapter has exited"
        return json.loads(line)

    def call(self, **request: Json) -> Json:
        """Returns the result of a request that must succeed."""
        self.send(request)
        response = self.receive()
        assert "error" not in response, f"{request['op']} failed: {response['error']}"
        return response.get("ok")

    def signal(self, number: signal.Signals) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, number)

    def close(self) -> None:
        self.signal(signal.SIGKILL)
        self._process.wait()

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            self._lines.put(line)
        self._lines.put(b"")
