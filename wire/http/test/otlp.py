"""Checks the OTLP endpoints with OpenTelemetry's SDK and its generated Protobuf classes."""

import base64
import json
import math
import random
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

from google.protobuf.json_format import MessageToDict, Parse
from google.rpc.status_pb2 import Status  # type: ignore[import-untyped,unused-ignore]
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest, ExportLogsServiceResponse
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from server import DEADLINE, Server, standalone

# Generated messages and their descriptors are used through reflection.
Message = Any
Field = Any

PROTOBUF, JSON = "application/x-protobuf", "application/json"
REQUESTS = {
    "logs": ExportLogsServiceRequest,
    "traces": ExportTraceServiceRequest,
    "metrics": ExportMetricsServiceRequest,
}
RENAMED = {
    "as_double": "value",
    "as_int": "value",
    "aggregation_temporality": "temporality",
    "filtered_attributes": "attributes",
    "quantile_values": "quantiles",
    "entity_refs": "entities",
}


def random_scalar(rng: random.Random, field: Field) -> object:
    if field.enum_type:
        return rng.choice(field.enum_type.values).number
    choices: dict[int, list[object]] = {
        field.TYPE_STRING: ["", 'a"\\\n\u00e4\U0001f600', str(rng.random())],
        field.TYPE_BYTES: [rng.randbytes(8), rng.randbytes(16)],
        field.TYPE_BOOL: [False, True],
        field.TYPE_DOUBLE: [0.0, rng.random(), -rng.random() * 1e300, 5e-324, math.inf, math.nan],
        field.TYPE_INT64: [0, -(2**63), rng.getrandbits(63)],
        field.TYPE_SFIXED64: [0, -rng.getrandbits(63)],
        field.TYPE_SINT32: [-(2**31), rng.randint(-9, 9)],
        field.TYPE_FIXED64: [0, 2**64 - 1, rng.getrandbits(61)],
        field.TYPE_UINT64: [0, rng.getrandbits(64)],
    }
    return rng.choice(choices.get(field.type, [rng.getrandbits(32)]))


def fill(rng: random.Random, message: Message) -> None:
    """Sets most fields, except for the string table indexes that only profiles use."""
    message.SetInParent()
    fields = [field for field in message.DESCRIPTOR.fields if not field.name.endswith("strindex")]
    for field in rng.sample(fields, len(fields)):
        oneof = field.containing_oneof
        if rng.random() < 0.1 or (oneof and message.WhichOneof(oneof.name)):
            continue
        value = getattr(message, field.name)
        for index in range(rng.randint(1, 2) if field.is_repeated else 1):
            if field.message_type:
                item = value.add() if field.is_repeated else value
                fill(rng, item)
                if field.message_type.name == "KeyValue":
                    item.key += str(index)
            elif field.is_repeated:
                value.append(random_scalar(rng, field))
            else:
                setattr(message, field.name, random_scalar(rng, field))


def to_json(request: Message, *, enums_as_numbers: bool) -> bytes:
    def hex_ids(fields: dict[str, Any]) -> dict[str, Any]:
        return {name: base64.b64decode(it).hex() if name.endswith("Id") else it for name, it in fields.items()}

    text = json.dumps(MessageToDict(request, use_integers_for_enums=enums_as_numbers))
    return json.dumps(json.loads(text, object_hook=hex_ids), indent=1).encode()


def number(value: object) -> object:
    return json.dumps(value) if isinstance(value, float) and not math.isfinite(value) else value


def pairs(items: list[Message]) -> dict[str, object]:
    return {pair.key: any_value(pair.value) for pair in items}


def any_value(value: Message) -> object:
    match value.WhichOneof("value"):
        case None:
            return None
        case "array_value":
            return [any_value(item) for item in value.array_value.values]
        case "kvlist_value":
            return pairs(value.kvlist_value.values)
        case "bytes_value":
            return base64.b64encode(value.bytes_value).decode()
        case name:
            return number(getattr(value, name))


def stored_value(field: Field, value: Message) -> object:
    if field.message_type:
        return any_value(value) if field.message_type.name == "AnyValue" else columns(value)
    if field.name.endswith("_unix_nano"):
        return f"{datetime.fromtimestamp(value // 10**9, UTC):%Y-%m-%dT%H:%M:%S}.{value % 10**9:09}Z"
    if field.enum_type and field.name != "severity_number":
        return field.enum_type.values_by_number[value].name.split("_")[-1].lower()
    return value.hex() if isinstance(value, bytes) else number(value)


def columns(message: Message, *skipped: str, prefix: str = "") -> dict[str, Any]:
    """Returns the expected columns for the fields that are set."""
    found: dict[str, Any] = {}
    for field, value in message.ListFields():
        name = RENAMED.get(field.name, field.name.removesuffix("_unix_nano"))
        name = prefix + (name.removesuffix("_count") if name.startswith("dropped") else name)
        if field.name in skipped:
            continue
        if field.message_type and field.message_type.name == "KeyValue":
            found[name] = pairs(value)
        elif field.is_repeated:
            found[name] = [stored_value(field, item) for item in value]
        else:
            is_text = isinstance(value, float) and not math.isfinite(value)
            found[name + "_text" * is_text] = stored_value(field, value)
    return found


def item_records(signal: str, item: Message) -> Iterator[dict[str, Any]]:
    if signal == "logs":
        yield {"time": columns(item).get("observed_time")} | columns(item)
    elif signal == "traces":
        start, end, status = item.start_time_unix_nano, item.end_time_unix_nano, columns(item.status)
        derived = {"status": status.get("code"), "status_message": status.get("message")}
        yield columns(item) | derived | {"duration_ns": end - start if start and end else None}
    elif kind := item.WhichOneof("data"):
        data = getattr(item, kind)
        for point in data.data_points:
            own = {"metric_" * name.startswith("value") + name: it for name, it in columns(point).items()}
            yield columns(item, kind) | columns(data, "data_points") | {"type": kind} | own


def expected_records(signal: str, request: Message) -> Iterator[dict[str, Any]]:
    name = signal.replace("traces", "spans")
    for group in getattr(request, f"resource_{name}"):
        resource = columns(group.resource, prefix="resource_") | {"resource_schema_url": group.schema_url}
        resource["resource"] = resource.pop("resource_attributes", None)
        for scoped in getattr(group, f"scope_{name}"):
            scope = columns(scoped.scope, prefix="scope_") | {"scope_schema_url": scoped.schema_url}
            scope["scope"] = scope.pop("scope_name", None)
            for item in getattr(scoped, name.replace("logs", "log_records")):
                yield from (resource | scope | record for record in item_records(signal, item))


def assert_same(found: object, expected: object) -> None:
    """Compares two values. A column for a field that is not set may be missing, or may have a default value."""
    if isinstance(found, dict) and isinstance(expected, dict):
        for name in found.keys() | expected.keys():
            if expected.get(name) in (None, "") and name not in found:
                continue
            if name in expected:
                default = found[name] in ("unset", None) and expected[name] in (None, "")
                assert_same(None if default else found[name], None if default else expected[name])
            else:
                assert found[name] in (None, 0, "unspecified", {"offset": 0}), (name, found[name])
    elif isinstance(found, list) and isinstance(expected, list):
        for pair in zip(found, expected, strict=True):
            assert_same(*pair)
    else:
        assert found == expected and type(found) is type(expected), (found, expected)


def every_field_is_stored_alike_from_both_encodings(server: Server) -> None:
    rng = random.Random(1)
    for signal, request_type in REQUESTS.items():
        expected: list[dict[str, Any]] = []
        for log in ("protobuf", "json"):
            server.run("log", "create", f"{signal}-{log}")
        for round_number in range(25):
            request = request_type()
            fill(rng, request)
            expected += expected_records(signal, request)
            text = to_json(request, enums_as_numbers=round_number % 2 == 0)
            assert server.post(f"/logs/{signal}-json/v1/{signal}", text, JSON) == (200, b"{}")
            binary = request.SerializeToString()
            assert server.post(f"/logs/{signal}-protobuf/v1/{signal}", binary, PROTOBUF) == (200, b"")
        found = server.records(f"{signal}-protobuf")
        assert len(found) > 30 and found == server.records(f"{signal}-json")
        assert_same(found, expected)


def responses_are_otlp_messages(server: Server) -> None:
    server.run("log", "create", "large")
    request = ExportLogsServiceRequest()
    records = request.resource_logs.add().scope_logs.add().log_records
    for text in ("x" * (4 << 20), "small"):
        records.add().body.string_value = text
    binary = server.post("/logs/large/v1/logs", request.SerializeToString(), PROTOBUF)[1]
    document = server.post("/logs/large/v1/logs", to_json(request, enums_as_numbers=True), JSON)[1]
    response = ExportLogsServiceResponse.FromString(binary)
    assert response.partial_success.rejected_log_records == 1
    assert response == Parse(document, ExportLogsServiceResponse())
    assert [record["body"] for record in server.records("large")] == ["small"] * 2
    status, body = server.post("/logs/large/v1/logs", b"\x0a\x05", PROTOBUF)
    assert status == 400 and "truncated" in Status.FromString(body).message
    status, body = server.post("/logs/absent/v1/logs", b"{}", JSON)
    assert status == 404 and "log create absent" in Parse(body, Status()).message
    assert server.post("/v1/logs", b"{}", JSON, Origin="http://a.example")[0] == 403


def the_recipe_in_the_manual_works(server: Server) -> None:
    variables = dict(word.split("=") for word in server.recipe("OpenTelemetry", "sh").split("export ")[1].split())
    for compression in ("none", "gzip", "deflate"):
        environment = variables | {"OTEL_EXPORTER_OTLP_COMPRESSION": compression}
        script = server.recipe("OpenTelemetry", "python")
        subprocess.run([sys.executable, "-c", script], env=environment, check=True, timeout=DEADLINE)
    rows = server.run("sql", "--format", "csv", server.recipe("OpenTelemetry", "sql")).splitlines()
    assert rows == ["service,body,name,route"] + ["shop,card declined,checkout,/pay"] * 3, rows
    query = "SELECT name, type, sum(metric_value) FROM otel_metrics GROUP BY 1, 2"
    assert server.run("sql", "--format", "csv", query).splitlines()[1:] == ["orders,sum,9"]


if __name__ == "__main__":
    with standalone(sys.argv[1]) as running:
        every_field_is_stored_alike_from_both_encodings(running)
        responses_are_otlp_messages(running)
        the_recipe_in_the_manual_works(running)
    print("OTLP: ok")
