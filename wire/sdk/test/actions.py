"""The actions of the harness. A step `{"do":"killLeader","log":"a"}` calls `kill_leader(log="a")`."""

import json
import random
import signal
import subprocess
from base64 import b64decode, b64encode
from collections.abc import Iterator
from pathlib import Path
from tempfile import mkdtemp

from adapter import Adapter, Json
from deployment import DEADLINE, Deployment, wait

# The distinct keys of numbered records. They reach every partition of the scenarios' logs.
KEYS = 11


def numbered(first: int, count: int) -> list[Json]:
    """Returns records whose values are consecutive numbers."""
    return [{"key": f"key-{number % KEYS}", "value": str(number)} for number in range(first, first + count)]


def encode(record: Json) -> Json:
    """Converts a record of a scenario file to the adapter's form."""

    def base64(text: str | None) -> str | None:
        return None if text is None else b64encode(text.encode("latin-1")).decode()

    headers = [{**header, "value": base64(header["value"])} for header in record.get("headers", [])]
    return {**record, "key": base64(record.get("key")), "value": base64(record["value"]), "headers": headers}


class Actions:
    def __init__(self, deployment: Deployment, adapter: Adapter) -> None:
        self._deployment, self._adapter = deployment, adapter
        # The location that a producer has reported for each value.
        self.locations: dict[str, tuple[int, int]] = {}

    def drop_responses(self) -> None:
        """Discards everything that the query servers send on the open connections."""
        for query_server in self._deployment.query_servers:
            query_server.drop_responses()

    def kill_query_server(self) -> None:
        """Kills the query server that has received the most recent request."""
        max(self._deployment.query_servers, key=lambda it: it.last_request).kill()

    def pause_leader(self, log: str) -> None:
        """Suspends the leader of the log's first partition."""
        leader = self._deployment.paused = self._deployment.leader(log)
        assert leader and leader.process, "the partition has no leader"
        leader.process.send_signal(signal.SIGSTOP)

    def kill_leader(self, log: str) -> None:
        """Kills the leader of the log's first partition. A suspended leader is killed once it has a successor."""
        if leader := self._deployment.paused:
            wait("a new leader", lambda: self._deployment.leader(log) not in (leader, None))
        leader = leader or self._deployment.leader(log)
        assert leader, "the partition has no leader"
        leader.kill()

    def restart(self) -> None:
        """Starts the servers that were killed."""
        self._deployment.restart()

    def await_records(self, log: str, count: int) -> None:
        """Waits until a log has at least `count` records."""
        sql = f'SELECT count(*) >= {count} FROM "{log}"'
        wait(f"{count} records", lambda: self._deployment.rows(sql) == [[True]])

    def await_rows(self, database: str, sql: str, rows: Json) -> None:
        """Waits until a query returns these rows."""
        wait(f"the rows {rows}", lambda: self._deployment.rows(sql, database) == rows)

    def produce_each(self, log: str, first: int, count: int) -> None:
        """Produces numbered records in separate batches, so that a subscription needs more credit."""
        for record in numbered(first, count):
            self._adapter.call(op="produce", log=log, records=[encode(record)])

    def consume_natively(self, log: str, group: str | None = None) -> Json:
        """Reads a log to its end with `pyralog consume`."""
        lines = self._deployment.run("consume", log, "--format", "json", *(["--group", group] if group else []))
        return {"records": [encode(json.loads(line)) for line in lines.splitlines()]}

    def check_numbered(self, reads: list[Json], first: int, count: int) -> None:
        """Checks that reads have each numbered record once, in order, and where its producer has reported it."""
        records = [record for read in reads for record in read["records"]]
        numbers = [int(b64decode(record["value"])) for record in records]
        assert sorted(numbers) == list(range(first, first + count)), f"lost or repeated records: {numbers}"
        newest: dict[int, tuple[int, int]] = {}
        for number, record in zip(numbers, records, strict=True):
            partition, offset = location = record["partition"], int(record["offset"])
            assert self.locations.get(record["value"], location) == location, f"record {number} has moved"
            last_number, last_offset = newest.get(partition, (-1, offset - 1))
            assert number > last_number and offset == last_offset + 1, f"record {number} is out of order"
            newest[partition] = number, offset

    def balance(self, members: dict[str, str], partitions: int) -> None:
        """Polls members, given with their clients, until they share the partitions evenly. No record may arrive."""

        def is_balanced() -> bool:
            polls = [self._adapter.call(op="poll", name=name, client=client) for name, client in members.items()]
            assert not any(poll["records"] for poll in polls), f"unexpected records: {polls}"
            is_even = all(len(poll["partitions"]) == partitions // len(members) for poll in polls)
            return is_even and sorted(it for poll in polls for it in poll["partitions"]) == list(range(partitions))

        wait("a balanced group", is_balanced)

    def drain(self, members: dict[str, str], count: int) -> Json:
        """Polls members until they have returned `count` records."""
        records: list[Json] = []

        def is_complete() -> bool:
            for name, client in members.items():
                while len(records) < count and (
                    new := self._adapter.call(op="poll", name=name, client=client)["records"]
                ):
                    records.extend(new)
            return len(records) >= count

        wait(f"{count} records", is_complete)
        return {"records": records}

    def expire_members(self, group: str) -> None:
        """Suspends the adapter and the query servers until the group has removed its members."""

        def send(number: signal.Signals) -> None:
            self._adapter.signal(number)
            for query_server in self._deployment.query_servers:
                assert query_server.process
                query_server.process.send_signal(number)

        send(signal.SIGSTOP)
        try:
            wait("an empty group", lambda: not self._deployment.json("group", "describe", group)[0]["members"])
        finally:
            send(signal.SIGCONT)

    def check_ids(self, lists: list[list[str]], count: int) -> None:
        """Checks that there are `count` distinct ids, which are too large for a double."""
        ids = {it for ids in lists for it in ids}
        assert len(ids) == count, f"{len(ids)} distinct ids"
        assert all(isinstance(it, str) and 2**53 < int(it) < 2**64 for it in ids), f"invalid ids: {sorted(ids)[:3]}"

    def notarize_natively(self, log: str, content: str) -> str:
        """Returns a receipt from `pyralog notarize`."""
        file = self._write(content)
        self._deployment.run("notarize", str(file), "--log", log)
        return file.with_suffix(".receipt").read_text()

    def verify_natively(self, receipt: str, content: str) -> None:
        """Checks a receipt with `pyralog verify`."""
        file = self._write(content)
        file.with_suffix(".receipt").write_text(receipt)
        command = [self._deployment.program, "verify", f"{file}.receipt", str(file), "--key", self._deployment.key]
        subprocess.check_output(command, timeout=DEADLINE)

    def mutate_receipt(self, receipt: str, content: str) -> None:
        """Checks that the SDK rejects every mutation of a valid receipt."""
        for what, mutated in mutations(receipt):
            self._adapter.send({"op": "verify", "receipt": mutated, "content": content, "key": self._deployment.key})
            response = self._adapter.receive()
            assert response.get("error", {}).get("kind") == "unverified", f"{what}: {response}"

    def _write(self, content: str) -> Path:
        file = Path(mkdtemp(dir=self._deployment.directory), "content")
        file.write_bytes(b64decode(content))
        return file


def mutations(text: str) -> Iterator[tuple[str, str]]:
    """Yields the description and the text of receipts with one change each, which reach every byte of the proofs."""
    receipt, dice = json.loads(text), random.Random(58)
    for malformed in ["", "null", "[]", "{}", text[: len(text) // 2]]:
        yield f"the text {malformed[:20]!r}", malformed
    changes = {"format": "pyralog receipt 2", "name": "other", "note": "", "length": receipt["length"] + 1, "extra": 1}
    for field, value in changes.items():
        yield f"another {field}", json.dumps({**receipt, field: value})
    fields = [(receipt, it) for it in ("blake3", "salt", "record_proof", "checkpoint")]
    for parent, field in [*fields, (receipt["before"], "checkpoint"), (receipt["before"], "consistency")]:
        digits = parent[field]
        variants = {"truncated": digits[:-2], "extended": digits + "00", "empty": "", "not hex": "zz" + digits[2:]}
        for position in range(len(digits) // 2):
            data = bytearray.fromhex(digits)
            data[position] ^= 1 << dice.randrange(8)
            variants[f"byte {position}"] = data.hex()
        for what, parent[field] in variants.items():
            yield f"{field}{'' if parent is receipt else ' of before'}, {what}", json.dumps(receipt)
        parent[field] = digits
