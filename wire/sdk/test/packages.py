"""Tests the SDKs over JSON-RPC beyond the shared scenarios: the manual's examples, TLS, limits and silent servers.

Each argument is the directory of one language, in which `prepare` has written the programs `adapter` and `manual`, and
`checks`, which tests what the adapter cannot express, such as values of the wrong type.
These adapters extend the protocol: `connect` takes `ca`, `timeoutMs` and `heartbeatTimeoutMs`, `from` can be a time in
milliseconds, `seek` rewinds partition 0, and `abandon` reads only the first batch of a query.
"""

import json
import os
import secrets
import signal
import socket
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from adapter import ENVIRONMENT, Adapter, Json
from browser import check_browser
from deployment import DEADLINE, QueryServer, wait
from examples import blocks
from server import Server

PROGRAM, QUERY_PROGRAM = os.environ["PYRALOG"], os.environ["PYRALOG_QUERY"]
PASSWORD = secrets.token_hex(16)
# These are short enough to wait for, and long enough for a live server on a busy host.
TIMEOUTS = {"timeoutMs": 5000, "heartbeatTimeoutMs": 2500}


@dataclass
class Node:
    """A log server with one query server."""

    directory: Path
    server: Server
    query_server: QueryServer
    key: str


@contextmanager
def start(*, is_secured: bool) -> Iterator[Node]:
    """Runs a node, which has TLS and the account `ann` if it is secured."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory()))
        os.environ["HOME"] = str(directory)  # The first login is saved there.
        server = Server(PROGRAM, directory / "data", "integrity.checkpoint_interval=100ms")
        stack.callback(server.kill)
        server.start()
        address, data = ["--server", server.addresses["listen"]], ["--data-dir", str(directory / "data")]
        command = [QUERY_PROGRAM, "--serve", "--json", "--listen", "127.0.0.1:0", *address]
        if is_secured:
            subprocess.check_output([PROGRAM, "tls", "init", *data])
            subprocess.check_output(
                [PROGRAM, "user", "add", "ann", "--password-stdin", *address], input=PASSWORD.encode()
            )
            command = ["env", f"PYRALOG__SERVER__DATA_DIR={directory / 'data'}", *command]
        query_server = QueryServer(command)
        stack.callback(query_server.kill)
        query_server.start()
        yield Node(
            directory,
            server,
            query_server,
            json.loads(subprocess.check_output([PROGRAM, "key", "--json", *data]))["public_key"],
        )


def fails(adapter: Adapter, kind: str, **request: Json) -> None:
    adapter.send(request)
    response = adapter.receive()
    assert response.get("error", {}).get("kind") == kind, f"{request['op']}: expected {kind}, but got {response!s:.300}"


def records(count: int, length: int) -> list[Json]:
    return [{"key": None, "value": b64encode(b"x" * length).decode(), "headers": []}] * count


def check_manual(language: Path, plain: Node, secured: Node) -> None:
    addresses = {"ws": plain.query_server.url, "wss": secured.query_server.url.replace("ws:", "wss:")}
    environment = {**ENVIRONMENT, **addresses, "NOTARY_KEY": plain.key, "PYRALOG_PASSWORD": PASSWORD}
    output = subprocess.check_output(
        language / "manual", cwd=secured.directory / "data/tls", env=environment, text=True, timeout=DEADLINE
    )
    assert output == "".join(blocks(language.name, "text")), output


def check_api(language: Path, url: str) -> None:
    environment = {**ENVIRONMENT, "ws": url}
    result = subprocess.run(language / "checks", env=environment, capture_output=True, text=True, timeout=DEADLINE)
    assert result.returncode == 0, result.stdout + result.stderr


def check_tls(adapter: Adapter, secured: Node) -> None:
    """A certificate is accepted only if its authority is trusted."""
    login: Json = {
        "op": "connect",
        "urls": [secured.query_server.url.replace("ws:", "wss:")],
        "user": "ann",
        "password": PASSWORD,
    }
    fails(adapter, "unavailable", **login)
    adapter.call(**login, ca=(secured.directory / "data/tls/ca.pem").read_text())
    assert len(adapter.call(op="ids", count=2)) == 2


def check_limits(adapter: Adapter, url: str) -> None:
    """Large records span several requests in order, and oversized input fails without harming the connection."""
    fails(adapter, "invalid", op="connect", urls=["127.0.0.1:1"])
    adapter.call(op="connect", urls=[url])
    adapter.call(op="createLog", log="large", partitions=1)
    fails(adapter, "invalid", op="produce", log="large", records=records(1, 4_200_000))
    fails(adapter, "invalid", op="query", language="sql", text="SELECT 1" + " " * (9 << 20), readOnly=False)
    sent = records(2, 4_000_000) + records(1, 1)
    assert [it["offset"] for it in adapter.call(op="produce", log="large", records=sent)] == ["0", "1", "2"]
    adapter.call(op="subscribe", name="large", log="large", **{"from": "earliest"})
    assert [it["value"] for it in adapter.call(op="read", name="large", count=3)["records"]] == [
        it["value"] for it in sent
    ]


def check_seek(adapter: Adapter) -> None:
    """A group member can rewind, and a subscription can start at a time."""
    adapter.call(op="createLog", log="seek", partitions=1)
    adapter.call(op="produce", log="seek", records=records(1, 1))
    adapter.call(op="join", name="seek", group="seek", log="seek")
    for _ in range(2):
        wait("the record", lambda: len(adapter.call(op="poll", name="seek")["records"]) == 1)
        adapter.call(op="seek", name="seek")
    for ms, position in ((1_000_000_000_123, "0"), (4_000_000_000_000, "1")):
        adapter.call(op="subscribe", name="time", log="seek", **{"from": ms})
        adapter.call(op="produce", log="seek", records=records(int(position), 1))
        assert adapter.call(op="read", name="time", count=1)["records"][0]["offset"] == position


def check_cancellation(adapter: Adapter) -> None:
    """Abandoned results do not use up the 32 streams of a connection."""
    for _ in range(34):
        assert adapter.call(op="abandon", text="SELECT * FROM generate_series(1, 1000000000)")


def check_isolation(adapter: Adapter, url: str) -> None:
    """The client leaves a query server that responds to pings but has lost its log server."""
    with start(is_secured=False) as isolated:
        adapter.call(op="connect", urls=[isolated.query_server.url, url], **TIMEOUTS)
        isolated.server.kill()
        adapter.call(op="createCounter", counter="isolated")


def check_receipts(adapter: Adapter, key: str) -> None:
    """Verifies a receipt in each tree of up to 13 leaves, which reaches every branch of both proofs."""
    for offset in range(13):
        receipt = adapter.call(op="notarize", log="trees", content="", file="empty", note="")
        assert adapter.call(op="verify", receipt=receipt, content="", key=key)["offset"] == str(offset)


def check_receipt_syntax(adapter: Adapter, key: str) -> None:
    """Rejects the JSON that `pyralog verify` rejects, although a lenient parser reads the same values from it."""
    text = adapter.call(op="notarize", log="trees", content="", file='?":-1.0\\', note="")
    text = json.dumps(json.loads(text))
    adapter.call(op="verify", receipt=text, content="", key=key)
    for old, new in (
        ('{"format"', '{"name": "forged", "format"'),
        ('{"format"', '{"n\\u0061me": "forged", "format"'),
        ('{"checkpoint"', '{"checkpoint": "", "checkpoint"'),
        ('"name"', '"Name"'),
        ('"?', '"\\ud800'),
        ('"note": "", ', ""),
        ('"note": ""', '"note": null'),
        ('"length": 0, ', ""),
        *(('"length": 0', f'"length": {length}') for length in ("0.0", "0e0", "null")),
    ):
        assert old in text, old
        fails(adapter, "unverified", op="verify", receipt=text.replace(old, new), content="", key=key)


def check_silence(adapter: Adapter, query_server: QueryServer) -> None:
    """Calls end although no socket closes, and continue on a new connection where that is safe."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        adapter.call(op="connect", urls=[f"ws://127.0.0.1:{silent.getsockname()[1]}/rpc", query_server.url], **TIMEOUTS)
    adapter.call(op="createLog", log="silent", partitions=1)
    adapter.call(op="createCounter", counter="silent")
    adapter.call(op="subscribe", name="silent", log="silent", **{"from": "earliest"})
    adapter.call(op="join", name="silent", group="silent", log="silent")
    assert adapter.call(op="produce", log="silent", records=records(1, 1))[0]["offset"] == "0"
    query_server.drop_responses()
    assert adapter.call(op="produce", log="silent", records=records(1, 1))[0]["offset"] == "1"
    assert adapter.call(op="read", name="silent", count=2)["positions"] == ["2"]
    fails(adapter, "fenced", op="commit", name="silent")
    query_server.drop_responses()
    fails(adapter, "unknownOutcome", op="take", counter="silent", count=1)
    adapter.call(op="ids", count=1)
    assert query_server.process
    query_server.process.send_signal(signal.SIGSTOP)
    fails(adapter, "unknownOutcome", op="produce", log="silent", records=records(1, 1))


def main() -> None:
    for name in [it for it in os.environ if it.startswith(("PYRALOG_", "XDG_"))]:
        del os.environ[name]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # This ends the servers too.
    with start(is_secured=True) as secured:
        for language in map(Path, sys.argv[1:]):
            with start(is_secured=False) as plain, closing(Adapter(str(language / "adapter"))) as adapter:
                check_manual(language, plain, secured)
                if language.name == "typescript":
                    check_browser(
                        language / "page.js", plain.query_server.port, plain.key, plain.directory / "chromium"
                    )
                check_api(language, plain.query_server.url)
                check_tls(adapter, secured)
                check_limits(adapter, plain.query_server.url)
                check_receipts(adapter, plain.key)
                check_receipt_syntax(adapter, plain.key)
                check_seek(adapter)
                check_cancellation(adapter)
                check_isolation(adapter, plain.query_server.url)
                check_silence(adapter, plain.query_server)
            print(f"ok     {language.name}: manual, API checks, TLS, limits and silent servers", flush=True)


if __name__ == "__main__":
    main()
