#!/usr/bin/env python3
"""Compares the closed segments of a web server's log with `zstd -3`, for each protocol and for single records.

Usage: measure.py PROGRAM [FILE]. Without a file of lines, it generates one.
"""

import json
import random
import subprocess
import sys
import tempfile
import time
from compression import zstd
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

PROGRAM = sys.argv[1]
SINGLE_RECORDS = 20_000


def generated(count: int) -> list[bytes]:
    rng, now, lines = random.Random(1), 1_800_000_000.0, []
    agents = [f"Mozilla/5.0 ({it}) Firefox/{n}.0" for it in ("X11; Linux", "Macintosh") for n in range(120, 140)]
    for _ in range(count):
        now += rng.expovariate(200)
        user = int(rng.paretovariate(0.3)) % 50_000
        event = {
            "time": f"{time.strftime('%FT%T', time.gmtime(now))}.{int(now % 1 * 1000):03}Z",
            "address": f"10.{user % 7}.{user // 256}.{user % 256}",
            "method": rng.choice(["GET"] * 8 + ["POST", "PUT"]),
            "path": f"/{rng.choice(['cart', 'items', 'search', 'users'])}/{rng.randrange(2000)}",
            "status": rng.choice([200] * 20 + [304, 404, 500]),
            "bytes": int(rng.lognormvariate(7, 1)),
            "agent": agents[user % len(agents)],
        }
        lines.append(json.dumps(event, separators=(",", ":")).encode() + b"\n")
    return lines


def post(address: str, log: str, bodies: list[bytes]) -> None:
    with closing(HTTPConnection(address)) as connection:
        for body in bodies:
            connection.request("POST", f"/logs/{log}/records", body, {"Content-Type": "text/plain"})
            response = connection.getresponse()
            assert response.status == 200, response.read()
            response.read()


def measure(addresses: dict[str, str], data: Path, lines: list[bytes]) -> None:
    def run(*arguments: str, text: bytes = b"") -> bytes:
        return subprocess.check_output([PROGRAM, *arguments, "--server", addresses["listen"]], input=text)

    def kafka(log: str, text: bytes, *options: str) -> None:
        subprocess.run(["kcat", "-P", "-b", addresses["kafka"], "-t", log, *options], input=text, check=True)

    single, alone = lines[:SINGLE_RECORDS], ["-X", "batch.num.messages=1", "-X", "max.in.flight=1"]
    print(f"{'writer':<20}{'text':>12}{'zstd -3':>12}{'segments':>12}{'ratio':>8}")
    for log in ("produce", "http", "kafka", "http_single", "kafka_single"):
        text = b"".join(single if log.endswith("single") else lines)
        run("log", "create", log, "--partitions", "1")
        match log:
            case "produce":
                run("produce", log, "--quiet", text=text)
            case "http" | "http_single":
                post(addresses["http"], log, single if log == "http_single" else [text])
            case _:
                kafka(log, text, *alone * (log == "kafka_single"))
        run("log", "alter", log, "--segment-age", "1s")
        directory = data / "logs" / str(json.loads(run("log", "describe", log, "--json"))["id"]) / "0"
        while not (closed := sorted(directory.glob("*.seg"))[:-1]) or not all(map(is_compressed, closed)):
            time.sleep(0.2)
        stored, reference = sum(it.stat().st_blocks * 512 for it in closed), len(zstd.compress(text, 3))
        print(f"{log:<20}{len(text):>12,}{reference:>12,}{stored:>12,}{stored / reference:>8.2f}", flush=True)


def is_compressed(segment: Path) -> bool:
    with segment.open("rb") as file:
        return file.read(4104).endswith(b"PYZIP001")


def main() -> None:
    lines = Path(sys.argv[2]).read_bytes().splitlines(keepends=True) if len(sys.argv) > 2 else generated(500_000)
    with tempfile.TemporaryDirectory() as data:
        command = [PROGRAM, "serve", "--json", "--data-dir", data, "--log-level", "error", "--redis", "off"]
        command += [word for name in ("listen", "kafka", "http") for word in (f"--{name}", "127.0.0.1:0")]
        command += ["--set", "housekeeping.interval=200ms", "--set", "housekeeping.compression_delay=2s"]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
            try:
                assert server.stdout
                measure(json.loads(server.stdout.readline()), Path(data), lines)
            finally:
                server.terminate()


main()
