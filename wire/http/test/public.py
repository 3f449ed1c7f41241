"""Writes to a public log with the manual's client, and overloads the log."""

import hashlib
import itertools
import json
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from server import DEADLINE, Server, standalone

MANUAL = Path(__file__).parents[3] / "docs/network/public-logs.md"


def offer(server: Server, bits: int = 0) -> dict[str, Any]:
    with urllib.request.urlopen(f"http://{server.addresses['http']}/public/notary?bits={bits}") as response:
        return dict(json.load(response))


def solve(offered: dict[str, Any]) -> str:
    proofs = (f"{offered['challenge']}.{nonce}" for nonce in itertools.count())
    return next(p for p in proofs if int(hashlib.sha256(p.encode()).hexdigest(), 16) >> (256 - offered["bits"]) == 0)


def append(server: Server, proof: str, value: str) -> int:
    return server.post(f"/public/notary?proof={proof}", value.encode(), "text/plain")[0]


def the_client_of_the_manual_appends(server: Server) -> None:
    client = MANUAL.read_text().split("```python\n")[1].split("```")[0]
    url = f"http://{server.addresses['http']}/public/notary"
    subprocess.run([sys.executable, "-c", client, url], check=True, timeout=DEADLINE, stdout=subprocess.DEVNULL)
    assert server.values("notary") == ["hello"]


def a_crash_does_not_make_a_proof_new(server: Server) -> None:
    proof = solve(offer(server))
    assert append(server, proof, "once") == 200
    server.kill()
    server.start()
    assert append(server, proof, "twice") == 403


def a_flood_is_limited_and_more_work_gets_through(server: Server) -> None:
    before = server.values("notary")
    writers = [(solve(offer(server)), f"easy {number}") for number in range(40)] + [(solve(offer(server, 18)), "hard")]
    with ThreadPoolExecutor(len(writers)) as pool:
        statuses = list(pool.map(lambda writer: append(server, *writer), writers))
    assert set(statuses) == {200, 429} and statuses[-1] == 200, statuses
    accepted = [value for (_, value), status in zip(writers, statuses, strict=True) if status == 200]
    assert sorted(server.values("notary")) == sorted(before + accepted)


if __name__ == "__main__":
    with standalone(sys.argv[1]) as running:
        running.run("log", "create", "notary")
        running.run("log", "alter", "notary", "--public", "1")
        the_client_of_the_manual_appends(running)
        a_crash_does_not_make_a_proof_new(running)
        a_flood_is_limited_and_more_work_gets_through(running)
    print("public logs: ok")
