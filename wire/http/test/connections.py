"""Checks that idle connections, long polls and stalled uploads do not block other clients."""

import json
import os
import resource
import socket
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection

from server import DEADLINE, Server, standalone, wait

# The listener uses an eighth of the file descriptors, so it needs this many to keep 1,024 connections open.
FILES = 8192
# More than the listener keeps open.
IDLE_CONNECTIONS = 1100
# Less than the listener's handshake timeout (10 s), its longest poll (20 s) and its idle timeout (30 s).
PROMPT = 8.0


def connect(server: Server, stack: ExitStack) -> HTTPConnection:
    return stack.enter_context(closing(HTTPConnection(server.addresses["http"], timeout=PROMPT)))


def get(connection: HTTPConnection, path: str) -> int:
    connection.request("GET", path)
    response = connection.getresponse()
    response.read()
    return response.status


def waiting_clients_block_nobody_and_are_not_evicted(server: Server) -> None:
    for log in ("quiet", "uploads"):
        server.run("log", "create", log)
    with ExitStack() as stack:
        uploads = [connect(server, stack) for _ in range(50)]
        for upload in uploads:
            upload.request(
                "POST", "/logs/uploads/records", b"1\n", {"Content-Type": "text/plain", "Content-Length": "4"}
            )
        wait("the first line of each upload", lambda: len(server.values("uploads")) == len(uploads))
        polls = [connect(server, stack) for _ in range(300)]
        for poll in polls:
            poll.request("GET", "/logs/quiet/records?wait=20s")
        for _ in range(IDLE_CONNECTIONS):
            assert get(connect(server, stack), "/healthz") == 200
        for path in ("/readyz", "/metrics", "/subjects", "/logs/uploads/records"):
            assert get(connect(server, stack), path) == 200, path
        assert server.post("/logs/quiet/records", b"wake up", "text/plain")[0] == 200
        assert [json.load(poll.getresponse())["value"] for poll in polls] == ["wake up"] * len(polls)
        for upload in uploads:
            upload.send(b"2\n")
            assert json.load(upload.getresponse())["records"] == 2


def connections_that_never_start_tls_block_nobody(server: Server) -> None:
    server.kill()
    subprocess.run([server.program, "tls", "init", *server.settings], check=True, capture_output=True, timeout=DEADLINE)
    server.start()
    host, port = server.addresses["http"].split(":")
    with ExitStack() as stack:
        for _ in range(IDLE_CONNECTIONS):
            stack.enter_context(socket.create_connection((host, int(port)), PROMPT))
        assert get(connect(server, stack), "/healthz") == 200


if __name__ == "__main__":
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    if 0 <= hard_limit < FILES:
        print(f"connections: skipped, because the hard limit of open files is below {FILES}")
        sys.exit(os.environ.get("CI") == "true")
    resource.setrlimit(resource.RLIMIT_NOFILE, (FILES, hard_limit))
    with standalone(sys.argv[1]) as running:
        waiting_clients_block_nobody_and_are_not_evicted(running)
        connections_that_never_start_tls_block_nobody(running)
    print("connections: ok")
