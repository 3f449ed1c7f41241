"""Checks that other programs read the same rows from Iceberg tables as `pyralog consume` and SQL return."""

import argparse
import json
import os
import random
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

from lake import Lake, Server, wait
from readers import SPARK_JAR, Duckdb, Pyiceberg, Reader, Row, Spark

MANUAL = Path(__file__).parents[3] / "docs/clients/iceberg.md"
CHECKS = ["manual", "log", "table", "designs"]
FAST = "WITH (commit_interval = '200ms', archive = false)"
# The conditions make readers skip files by their bounds.
CONDITIONS: dict[str, Callable[[Row], bool]] = {
    "true": lambda _: True,
    "id >= 150 AND item < 'm'": lambda row: bool(row["id"] >= 150 and row["item"] < "m"),
}


def without_nulls(value: object) -> object:
    if isinstance(value, dict):
        return {key: without_nulls(inner) for key, inner in value.items() if inner is not None}
    if isinstance(value, datetime):
        return value.astimezone(UTC)
    return bytes(value) if isinstance(value, bytearray) else value


def order(row: Row) -> tuple[int, int]:
    return row["id"], row.get("_offset", 0)


def from_record(line: str) -> Row:
    """Return the row for a line of `pyralog consume`."""
    record = json.loads(line)
    headers = [{"key": "via", "value": it} for it in ("a", "b")]
    assert len(record["headers"]) == len(headers)
    system = {"_log_partition": record["partition"], "_offset": record["offset"], "_key": record["key"]}
    return system | {"_time": datetime.fromisoformat(record["time"]), "_headers": headers} | dict(record["value"])


def with_parsed_amount(row: Row) -> Row:
    """Parse the numbers in the column `amount`, whose type changes to double and then to string."""
    amount = row["amount"]
    return row | {"amount": json.loads(amount) if isinstance(amount, str) and amount != "unknown" else amount}


class Judge:
    def __init__(self, stack: ExitStack, arguments: argparse.Namespace) -> None:
        self.arguments, self.random, self.produced = arguments, random.Random(arguments.seed), 0
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="pyralog-judge-")))
        variables = {}
        if "s3" in arguments.checks:
            command = [sys.executable, "-m", "moto.server", "--host", "127.0.0.1", "--port", "0"]
            self.store = Server(command, {}, home / "moto.out", r"Running on (http://127.0.0.1:\d+)")
            stack.callback(self.store.kill)
            variables = {"AWS_ENDPOINT": self.store.address, "AWS_ALLOW_HTTP": "true", "AWS_REGION": "us-east-1"}
            variables |= {"AWS_ACCESS_KEY_ID": "judge", "AWS_SECRET_ACCESS_KEY": "judge"}
        self.lake = Lake(stack, arguments.program.resolve(), home, variables)
        self.pyiceberg, self.duckdb = Pyiceberg(self.lake), Duckdb(self.lake)
        self.spark = Spark(self.lake) if arguments.spark else None
        self.readers: list[Reader] = [self.pyiceberg, self.duckdb, *([self.spark] if self.spark else [])]

    def produce(self, log: str, count: int, extra: Callable[[], Row] = dict, *flags: str) -> None:
        lines = []
        for _ in range(count):
            self.produced += 1
            item = self.random.choice(["apple", "milk", "tea", "żur", "z" * 100])
            record = {"id": self.produced, "item": item, "amount": self.random.randrange(-99, 99), "user": {"age": 7}}
            lines.append(json.dumps(record | extra()))
        options = ["--format", "ndjson", "--key-field", "id", "--header", "via=a", "--header", "via=b"]
        self.lake.run("produce", log, *options, *flags, stdin="\n".join(lines))

    def compare(self, what: str, location: str, expected: list[Row], convert: Callable[[Row], Row]) -> None:
        for reader in self.readers:
            for catalog in (None, self.lake.catalog()):
                for condition, holds in CONDITIONS.items():
                    wanted = [without_nulls(it) for it in sorted(expected, key=order) if holds(it)]
                    # The version hint is written just after the commit.
                    for attempt, _ in enumerate(wait("the version hint", 0.5)):
                        rows = sorted(reader.read(location, catalog, condition), key=order)
                        found = [without_nulls(convert(it)) for it in rows]
                        if found == wanted or catalog or attempt == 4:
                            break
                    first = next((it for it in zip(found, wanted, strict=False) if it[0] != it[1]), None)
                    assert found == wanted, (what, reader, catalog, condition, len(found), len(wanted), first)
        print(f"{what}: {', '.join(type(it).__name__ for it in self.readers)} read the same {len(expected)} rows")

    def consume(self, log: str) -> list[Row]:
        return [from_record(it) for it in self.lake.run("consume", log, "-f", "ndjson-with-metadata").splitlines()]

    def compare_log(self, what: str, location: str) -> None:
        expected = self.consume(Path(location).name)
        self.lake.wait_for_rows(Path(location).name, len(expected))
        self.compare(what, location, expected, with_parsed_amount)

    def manual(self) -> None:
        replacements = {"/srv/lake": str(self.lake.root), "http://127.0.0.1:7490/iceberg": self.lake.catalog()}
        replacements |= {'"TOKEN"': repr(self.lake.token), "'TOKEN'": repr(self.lake.token)}
        for language, code in re.findall(r"```(sh|python)\n(.*?)```", MANUAL.read_text(), re.DOTALL):
            if "pyspark" in code and not self.spark:
                continue
            for old, new in replacements.items():
                code = code.replace(old, new)
            code = re.sub(r'"spark.jars.packages", "[^"]*"', f'"spark.jars", "{SPARK_JAR}"', code)
            command = ["bash", "-euc", code] if language == "sh" else [sys.executable, "-c", code]
            environment = self.lake.environment | {"PATH": f"{self.lake.program.parent}:{os.environ['PATH']}"}
            environment |= {"SPARK_LOCAL_IP": "127.0.0.1", "JAVA_HOME": os.environ.get("JAVA_HOME", "")}
            done = subprocess.run(command, env=environment, cwd=self.lake.home, text=True, capture_output=True)
            assert done.returncode == 0, code + done.stderr[-3000:]
        print("manual: the examples work")

    def evolve(self, log: str, location: str) -> None:
        self.lake.run("log", "create", log, "--partitions", "2")
        self.produce(log, 100)
        self.lake.sql(f"CREATE ICEBERG TABLE {log} FROM {log} LOCATION '{location}' {FAST}")
        self.compare_log("old records", location)
        user = {"age": 8, "tags": ["a", "b"], "visits": [{"day": 1}]}
        self.produce(log, 100, lambda: {"user": user, "paid": True, "amount": self.random.choice([2, 2.5])})
        self.lake.wait_for_rows(log, 200)
        self.produce(log, 100, lambda: {"amount": self.random.choice([3, 0.25, "unknown"]), "serial": 10**30})
        self.compare_log("schema changes", location)

    def kill_during_commit(self, location: Path, suffix: str) -> bool:
        """Kill both query servers when they write a file with this suffix. Return whether a commit was under way."""

        def names() -> set[str]:
            return {it.name for folder in ("data", "metadata") for it in (location / folder).iterdir()}

        before = names()
        self.produce(location.name, 20)
        for _ in wait(f"a new {suffix}", 0):
            if any(it.endswith(suffix) for it in names() - before):
                break
        for server in self.lake.servers:
            server.child.kill()
        for server in self.lake.servers:
            server.kill()
        started = max(int(match[1]) for it in names() if (match := re.match(r"(?:pyralog-|v)(\d+)", it)))
        is_interrupted = started > int((location / "metadata/version-hint.text").read_text())
        # The table is an earlier state of the log, even before any recovery.
        found = sorted((it["_log_partition"], it["_offset"]) for it in self.duckdb.read(str(location), None, "true"))
        ends = {partition: offset + 1 for partition, offset in found}
        assert found == [(partition, offset) for partition, end in ends.items() for offset in range(end)]
        for server in self.lake.servers:
            server.start()
        self.lake.wait_for_rows(location.name, len(self.consume(location.name)))
        return is_interrupted

    def log(self) -> None:
        location = self.lake.root / "events"
        self.evolve("events", str(location))
        for suffix in (".parquet", "m0.avro", "list.avro", ".metadata.json"):
            assert any(self.kill_during_commit(location, suffix) for _ in range(20)), "no kill interrupted a commit"
        self.compare_log("kill -9 at four points of a commit", str(location))
        for _ in wait("a merge"):
            snapshots = self.snapshots(location)
            if any(it["summary"]["operation"] == "replace" for it in snapshots):
                break
            self.produce("events", 20)
        self.compare_log("merged files", str(location))
        if self.spark:
            assert self.spark.count_appended(str(location), snapshots[0]["snapshot-id"]) == (
                len(self.consume("events")) - int(snapshots[0]["summary"]["total-records"])
            )
        self.expire("events", str(location))
        for _ in wait("the deletion of unreferenced files"):
            files = int(self.snapshots(location)[-1]["summary"]["total-data-files"])
            if len(list((location / "data").iterdir())) == files:
                break

    def snapshots(self, location: Path) -> list[dict[str, Any]]:
        url = f"{self.lake.catalog()}/v1/namespaces/pyralog/tables/{location.name}"
        with urlopen(Request(url, headers={"Authorization": f"Bearer {self.lake.token}"})) as response:
            return list(json.load(response)["metadata"]["snapshots"])

    def expire(self, log: str, location: str) -> None:
        self.lake.run("log", "truncate", log, "--partition", "0", "--before", "70", "--yes")
        self.lake.wait_for_rows(log, len(self.consume(log)))
        self.lake.sql(f"DROP ICEBERG TABLE {log}")
        options = "WITH (snapshot_retention = '0s', archive = false)"
        self.lake.sql(f"CREATE ICEBERG TABLE {log} FROM {log} LOCATION '{location}' {options}")
        assert len(self.snapshots(Path(location))) == 1
        self.compare_log("truncation and expiry", location)

    def designs(self) -> None:
        """Check an archive with three days of records, and a table with one row per key."""
        self.lake.run("log", "create", "days", "--partitions", "1")
        designs = {"days": "day(_time) WITH (", "keys": "month(_time) WITH (mode = 'upsert', "}
        for name, design in designs.items():
            self.lake.sql(f"CREATE ICEBERG TABLE {name} FROM days PARTITION BY {design}commit_interval = '200ms')")
        rows = []
        for amount in (1, 2.5):
            self.produced = 0 if amount == 1 else 100

            def extra(amount: float = amount) -> Row:
                return {"amount": amount, "at": f"2026-01-{self.random.choice([1, 30, 31]):02}T23:00:00-02:00"}

            self.produce("days", 200, extra, "--time-field", "at")
            rows += self.consume("days")
            self.lake.wait_for_rows("days", len(rows))
            self.lake.wait_for_rows("keys", self.produced)
            self.lake.run("log", "truncate", "days", "--partition", "0", "--before", str(len(rows)), "--yes")
        self.compare("an archive by days", str(self.lake.root / "days"), rows, dict)
        self.compare("upserts", str(self.lake.root / "keys"), list({it["id"]: it for it in rows}.values()), dict)
        # Readers evaluate this condition on the partition values.
        for reader in self.readers:
            found = reader.read(str(self.lake.root / "days"), None, "_time >= '2026-02-01T00:00:00+00:00'")
            assert 0 < len(found) == sum(it["_time"].month == 2 for it in rows), reader

    def manifests(self) -> None:
        """Check a table whose files fill a manifest that later snapshots keep."""
        self.lake.run("log", "create", "wide", "--partitions", "140")
        self.produce("wide", 1000)
        self.lake.sql("CREATE ICEBERG TABLE wide FROM wide")
        self.produce("wide", 10)
        self.lake.sql("REFRESH ICEBERG TABLE wide")
        self.compare_log("several manifests", str(self.lake.root / "wide"))

    def table(self) -> None:
        columns: list[tuple[str, str, object]] = [
            ("SMALLINT", "-2", -2),
            ("BOOLEAN", "true", True),
            ("REAL", "1.5", 1.5),
            ("NUMERIC(1, 0)", "7", Decimal(7)),
            ("NUMERIC(12, 2)", "-1.25", Decimal("-1.25")),
            ("NUMERIC(30, 2)", "1.25", Decimal("1.25")),
            ("NUMERIC", "1.50", "1.50"),
            ("CHAR(3)", "'a'", "a  "),
            ("BYTEA", r"'\x00ff'", b"\x00\xff"),
            ("DATE", "'2026-01-02'", date(2026, 1, 2)),
            ("TIME", "'10:11:12.5'", "10:11:12.5"),
            ("TIMESTAMP", "'2026-01-02 03:04:05'", datetime(2026, 1, 2, 3, 4, 5)),
            ("TIMESTAMPTZ", "'2026-01-02 03:04:05+01'", datetime(2026, 1, 2, 2, 4, 5, tzinfo=UTC)),
            ("INTERVAL", "'1 month 2 days'", "1 mon 2 days"),
            ("JSONB", "'[1]'", "[1]"),
            ("VECTOR(2)", "'[1,2]'", "[1,2]"),
        ]
        definitions = ", ".join(f"c{index} {it[0]}" for index, it in enumerate(columns))
        self.lake.sql(f"CREATE DATABASE shop; USE shop; CREATE TABLE t (id INT PRIMARY KEY, item TEXT, {definitions})")
        self.lake.sql(f"USE shop; CREATE ICEBERG TABLE typed FROM t {FAST}")
        location, typed = str(self.lake.root / "typed"), {f"c{index}": it[2] for index, it in enumerate(columns)}
        self.compare("an empty table", location, [], dict)
        values = ", ".join(f"({number}, 'a', {', '.join(it[1] for it in columns)})" for number in (1, 2, 200))
        self.lake.sql(f"USE shop; INSERT INTO t VALUES {values}")
        self.lake.wait_for_rows("typed", 3)
        self.lake.sql(
            "USE shop; DELETE FROM t WHERE id = 2; UPDATE t SET item = 'b' WHERE id = 200; "
            "ALTER TABLE t ALTER id TYPE BIGINT; ALTER TABLE t ALTER c0 TYPE TEXT; ALTER TABLE t DROP c1; "
            "INSERT INTO t (id, item) VALUES (300, 'c')"
        )
        self.lake.wait_for_rows("typed", 3)
        typed |= {"c0": "-2", "c1": None}
        expected = [{"id": 1, "item": "a"} | typed, {"id": 200, "item": "b"} | typed, {"id": 300, "item": "c"}]
        self.compare("a changed table with all types", location, expected, dict)

    def s3(self) -> None:
        urlopen(Request(f"{self.store.address}/lake", method="PUT")).close()
        self.pyiceberg.properties = {"s3.endpoint": self.store.address, "s3.region": "us-east-1"}
        self.pyiceberg.properties |= {"s3.access-key-id": "judge", "s3.secret-access-key": "judge"}
        self.duckdb.connection.sql(
            "CREATE SECRET (TYPE s3, KEY_ID 'judge', SECRET 'judge', REGION 'us-east-1', URL_STYLE 'path', "
            f"USE_SSL false, ENDPOINT '{self.store.address.removeprefix('http://')}')"
        )
        self.readers = [self.pyiceberg, self.duckdb]  # Spark would need the client library for S3.
        self.evolve("remote", "s3://lake/remote")
        self.expire("remote", "s3://lake/remote")

    def speed(self) -> None:
        self.lake.run("log", "create", "speed", "--partitions", "1")
        for start in range(0, self.arguments.records, 100_000):
            self.produce("speed", min(100_000, self.arguments.records - start), lambda: {"ms": self.random.random()})
        size, before = len(self.lake.run("consume", "speed")) / 1e6, os.times()
        # This location is outside the roots, so that no query server competes with the command.
        self.lake.sql(f"CREATE ICEBERG TABLE speed FROM speed LOCATION '{self.lake.home}/speed'")
        seconds = sum(os.times()[2:4]) - sum(before[2:4])
        print(f"throughput: {size:.1f} MB of JSON in {seconds:.1f} s of CPU time, {size / seconds:.1f} MB/s")
        self.lake.servers[1].kill()
        self.lake.run("log", "create", "tail", "--partitions", "1")
        self.lake.sql("CREATE ICEBERG TABLE tail FROM tail")
        acknowledged: list[float] = []
        lags: list[float] = []
        for _ in wait("the records to become visible"):
            if len(acknowledged) < 200:
                self.produce("tail", 10)
                acknowledged.append(time.monotonic())
            visible = int(self.snapshots(Path("tail"))[-1]["summary"]["total-records"]) // 10
            lags += [time.monotonic() - it for it in acknowledged[len(lags) : visible]]
            if len(lags) == 200:
                break
        print(f"lag of 200 appends: median {sorted(lags)[100]:.1f} s, maximum {max(lags):.1f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("checks", nargs="*", default=CHECKS, help="or manifests, s3, speed")
    parser.add_argument("--program", type=Path, default=Path("target/debug/pyralog"))
    parser.add_argument("--records", type=int, default=100_000, help="the size of the log for speed")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--spark", action="store_true")
    arguments = parser.parse_args()
    os.environ |= {"TZ": "UTC", "SPARK_LOCAL_IP": "127.0.0.1", "AWS_EC2_METADATA_DISABLED": "true"}
    time.tzset()
    with ExitStack() as stack:
        judge = Judge(stack, arguments)
        for check in arguments.checks:
            getattr(judge, check)()


if __name__ == "__main__":
    main()
