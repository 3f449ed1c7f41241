"""The adapter that runs the shared SDK scenarios with this package. See `wire/sdk/scenarios/README.md`."""

import json
import sys
from base64 import b64decode, b64encode
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from itertools import islice
from typing import Any

import pyralog

type Json = Any

KINDS_OF_CODES = {"MemberFenced": "fenced", "UnknownCounter": "notFound"}
KINDS = {
    pyralog.RetriableError: "unavailable",
    pyralog.TransactionAbortedError: "conflict",
    pyralog.OutcomeUnknownError: "unknownOutcome",
    pyralog.AccessError: "access",
    pyralog.UnknownLogError: "notFound",
    pyralog.LogExistsError: "exists",
    pyralog.UsageError: "invalid",
    pyralog.VerificationError: "unverified",
}
VALUES: dict[str, Callable[[Json], object]] = {
    "int": int,
    "float": float,
    "decimal": Decimal,
    "bytes": b64decode,
    "timestamp": lambda it: datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=int(it)),
    "json": lambda it: it,
}


def decode(text: str | None) -> bytes | None:
    return None if text is None else b64decode(text)


def cell(value: object) -> object:
    if isinstance(value, bytes):
        return b64encode(value).decode()
    return str(value) if type(value) is int else value


def argument(value: Json) -> Json:
    return next(VALUES[kind](it) for kind, it in value.items()) if isinstance(value, dict) else value


def shown(record: pyralog.Record) -> Json:
    headers = [{"name": name, "value": cell(value)} for name, value in record.headers]
    location = {"partition": record.partition, "offset": str(record.offset)}
    return {**location, "key": cell(record.key), "value": cell(record.value), "headers": headers}


class Adapter:
    """The objects of one client. Each method is an operation, and takes the members of its request."""

    def __init__(self, servers: list[str], urls: list[str], **login: Json) -> None:
        self.client = pyralog.connect(servers, **login)
        self.database = partial(pyralog.Database, ["http" + url[2:].removesuffix("/rpc") for url in urls], **login)
        self.producers: dict[str, pyralog.Producer] = {}
        self.consumers: dict[str, pyralog.Consumer] = {}
        self.transactions: dict[str, pyralog.Transaction] = {}

    def close(self) -> None:
        self.client.close()

    def createLog(self, log: str, partitions: int) -> None:
        self.client.create_log(log, partitions=partitions)

    def produce(self, log: str, records: list[Json]) -> Json:
        producer = self.producers[log] = self.producers.get(log) or self.client.producer(log)
        deliveries = []
        for record in records:
            headers = [(it["name"], decode(it["value"])) for it in record["headers"]]
            key, value = decode(record["key"]), decode(record["value"])
            deliveries.append(producer.send(value, key=key, headers=headers, partition=record.get("partition")))
        return [{"partition": it.partition, "offset": str(it.result())} for it in deliveries]

    def subscribe(self, name: str, log: str, **request: Json) -> None:
        start = request["from"]
        consumer = self.consumers[name] = self.client.consumer(log, start="latest" if start == "latest" else "earliest")
        for partition, offset in enumerate(start if isinstance(start, list) else []):
            consumer.seek(partition, int(offset))

    def read(self, name: str, count: int) -> Json:
        records = [shown(it) for it in islice(self.consumers[name], count)]
        positions = self.consumers[name].positions()
        return {"records": records, "positions": [str(positions.get(it, 0)) for it in range(max(positions) + 1)]}

    def join(self, name: str, group: str, log: str) -> None:
        self.consumers[name] = self.client.consumer(log, group=group)

    def poll(self, name: str) -> Json:
        record = self.consumers[name].poll(0.2)
        return {"records": [shown(record)] if record else [], "partitions": list(self.consumers[name].positions())}

    def commit(self, name: str) -> None:
        self.consumers[name].commit()

    def leave(self, name: str) -> None:
        self.consumers.pop(name).close()

    def ids(self, count: int) -> Json:
        return [str(it) for it in self.client.ids(count)]

    def createCounter(self, counter: str) -> None:
        self.client.create_counter(counter)

    def take(self, counter: str, count: int) -> Json:
        return str(self.client.take_numbers(counter, count).start)

    def notarize(self, log: str, content: str, file: str, note: str) -> Json:
        return self.client.notarize(b64decode(content), name=file, note=note, log=log)

    def verify(self, receipt: str, content: str, key: str) -> Json:
        verified = pyralog.verify_receipt(receipt, b64decode(content), key)
        return {"partition": verified.partition, "offset": str(verified.offset)}

    def query(self, text: str, readOnly: bool, countOnly: bool = False, **options: Json) -> Json:
        database = self.database(name=options.pop("database", None))
        run = database.query if readOnly else database.execute
        if transaction := options.pop("transaction", None):
            run = self.transactions[transaction].execute
        params = {name: argument(it) for name, it in options.pop("params", {}).items()}
        args = map(argument, options.pop("args", []))
        table = run(text, *args, params=params, **options)
        if countOnly:
            return {"count": table.num_rows}
        return {"columns": table.column_names, "rows": [[cell(it) for it in row.values()] for row in table.to_pylist()]}

    def graphql(self, query: str, variables: Json, database: str, readOnly: bool) -> Json:
        return self.database(name=database).graphql(query, variables, read_only=readOnly)

    def begin(self, name: str, database: str) -> None:
        self.transactions[name] = self.database(name=database).transaction()

    def commitTransaction(self, name: str) -> None:
        self.transactions.pop(name).commit()

    def rollback(self, name: str) -> None:
        self.transactions.pop(name).rollback()


def main() -> None:
    adapters: dict[str, Adapter] = {}
    for line in sys.stdin:
        request = json.loads(line)
        operation, client = request.pop("op"), request.pop("client")
        response: Json = {"ok": None}
        try:
            if operation == "connect":
                adapters[client] = Adapter(**request)
            else:
                response = {"ok": getattr(adapters[client], operation)(**request)}
        except pyralog.Error as error:
            kind = KINDS_OF_CODES.get(error.code or "") or KINDS.get(type(error), "failed")
            response = {"error": {"kind": kind, "sqlstate": error.sqlstate, "message": str(error)}}
        print(json.dumps(response), flush=True)


if __name__ == "__main__":
    main()
