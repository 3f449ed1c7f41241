"""Runs the bundled TypeScript package in Chromium, behind a proxy that gives the page and `/rpc` one origin."""

import os
import shutil
import socket
import subprocess
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from queue import Queue

from deployment import DEADLINE

FLAGS = "--headless --disable-gpu --disable-quic --no-first-run --disable-sync"
FLAGS += " --disable-background-networking --disable-component-update"


def copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(data)
        target.shutdown(socket.SHUT_RDWR)


def check_browser(bundle: Path, query_port: int, key: str, profile: Path) -> None:
    """Loads `typescript/test/page.ts`, and checks the report that it posts."""
    reports: Queue[str] = Queue()

    class Proxy(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path == "/rpc":
                with socket.create_connection(("127.0.0.1", query_port)) as server:
                    server.sendall(
                        f"{self.requestline}\r\n{self.headers}".replace("\r", "").replace("\n", "\r\n").encode()
                    )
                    threading.Thread(target=copy, args=(server, self.connection), daemon=True).start()
                    copy(self.connection, server)
            elif self.path == "/page.js":
                self.respond("text/javascript", bundle.read_bytes())
            else:
                self.respond("text/html", b'<script type="module" src="/page.js"></script>')

        def do_POST(self) -> None:
            reports.put(self.rfile.read(int(self.headers["Content-Length"])).decode())
            self.respond("text/plain", b"")

        def respond(self, kind: str, body: bytes) -> None:
            self.wfile.write(f"HTTP/1.0 200 OK\r\nContent-Type: {kind}\r\n\r\n".encode() + body)

    chromium = shutil.which("chromium")
    if not chromium:
        assert not os.environ.get("CI"), "chromium is not installed"
        print("skipped browser: chromium is not installed")
        return
    with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        command = [chromium, *FLAGS.split(), f"--user-data-dir={profile}", *["--no-sandbox"] * (os.geteuid() == 0)]
        with subprocess.Popen(
            [*command, f"http://127.0.0.1:{proxy.server_port}/#{key}"], stderr=subprocess.DEVNULL
        ) as browser:
            try:
                report = reports.get(timeout=DEADLINE)
            finally:
                browser.terminate()
                proxy.shutdown()
    assert report == "0,255 9223372036854775807 page AbortError", report
    print("ok     browser")
