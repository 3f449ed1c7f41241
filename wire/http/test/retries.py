"""Repeats requests with an idempotency key across restarts and a failover."""

import gzip
import json
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from server import Server, standalone, start_cluster, wait


def send(server: Server, key: str, numbers: range, query: str) -> tuple[int, int]:
    """Retries as a shipper does, and returns the number of recognized duplicates and the number of attempts."""
    body = gzip.compress(json.dumps([{"n": number} for number in numbers]).encode())
    responses: list[bytes] = []

    def attempt() -> bool:
        path = f"/logs/events/records?{query}"
        status, response = server.post(path, body, "application/json", Idempotency_Key=key, Content_Encoding="gzip")
        assert status == 200 or status >= 500, f"shippers discard their batch after {status}: {response!r}"
        responses.append(response)
        return status == 200

    wait(f"the append {key}", attempt)
    return int(json.loads(responses[-1])["duplicates"]), len(responses)


def append_new(server: Server, key: str, numbers: range, query: str = "") -> None:
    """Appends records for the first time. Only a repeated attempt may report duplicates."""
    duplicates, attempts = send(server, key, numbers, query)
    assert duplicates == 0 or attempts > 1, (key, duplicates)


def append(server: Server, key: str, numbers: range, query: str = "") -> int:
    return send(server, key, numbers, query)[0]


def stored(server: Server) -> list[int]:
    return sorted(record["n"] for record in server.records("events"))


def a_retry_is_recognized_after_a_crash(program: str) -> None:
    with standalone(program) as server:
        server.run("log", "create", "events", "--partitions", "3")
        requests = [("a", range(20_000), "key=n"), ("b", range(5), ""), ("b", range(5, 10), ""), ("c", range(5), "")]
        for request in requests:
            append_new(server, *request)
        server.kill()
        server.start()
        assert [append(server, *request) for request in requests] == [20_000, 5, 5, 5]
        assert stored(server) == sorted(number for _, numbers, _ in requests for number in numbers)


def a_retry_is_recognized_after_a_failover(program: str) -> None:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        first, second, third = start_cluster(program, Path(directory), stack)
        # Each node leads a partition, and each request has records for all partitions.
        first.run("log", "create", "events", "--partitions", "3")
        append_new(first, "before", range(100), "key=n")
        status, response = third.post("/v1/logs", b"", "application/x-protobuf")
        assert status in (200, 503), response
        first.kill()
        append(second, "during", range(100, 200), "key=n")
        assert append(second, "before", range(100), "key=n") == 100
        assert append(third, "during", range(100, 200), "key=n") == 100
        assert stored(third) == list(range(200))


if __name__ == "__main__":
    a_retry_is_recognized_after_a_crash(sys.argv[1])
    a_retry_is_recognized_after_a_failover(sys.argv[1])
    print("retries: ok")
