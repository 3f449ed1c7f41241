"""A Kafka client that encodes and decodes messages from Kafka's own schemas, which are in the kafka-clients jar.

Decoding is strict: a response fails if it has bytes left over, or a null where its version allows none.
"""

import io
import json
import re
import socket
import struct
import zipfile
from typing import Any

from servers import JARS

Message = dict[str, Any]
NUMBERS = {"bool": "?", "int8": "b", "int16": "h", "uint16": "H", "int32": "i", "int64": "q", "float64": "d"}

with zipfile.ZipFile(next(JARS.glob("kafka-clients-*.jar"))) as jar:
    texts = [jar.read(name).decode() for name in jar.namelist() if re.fullmatch(r"common/message/\w+\.json", name)]
SCHEMAS: dict[str, Message] = {it["name"]: it for it in (json.loads(re.sub(r"(?m)^\s*//.*", "", it)) for it in texts)}
NAMES = {it["apiKey"]: name.removesuffix("Request") for name, it in SCHEMAS.items() if it["type"] == "request"}


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def read_varint(source: io.BytesIO) -> int:
    [byte] = source.read(1)
    return byte if byte < 128 else byte & 127 | read_varint(source) << 7


class Codec:
    """Encodes and decodes one version of one message."""

    def __init__(self, name: str, version: int) -> None:
        self.schema, self.version = SCHEMAS[name], version
        self.is_flexible = self.is_in(self.schema["flexibleVersions"])
        self.common = {it["name"]: it for it in self.schema.get("commonStructs", [])}

    def is_in(self, versions: str) -> bool:
        first, _, last = versions.replace("+", "-999").partition("-")
        return versions != "none" and int(first) <= self.version <= int(last or first)

    def fields(self, owner: Message) -> list[Message]:
        declared = owner.get("fields") or self.common[owner["type"]]["fields"]
        return [it for it in declared if self.is_in(it["versions"]) and "tag" not in it]

    def write(self, field: Message, value: Any) -> bytes:  # noqa: ANN401
        """Encodes a field or a whole message. Values that this version lacks are ignored."""
        kind = field["type"]
        if kind in NUMBERS:
            return struct.pack(">" + NUMBERS[kind], value)
        if kind == "uuid":
            return bytes(value)
        if kind in ("string", "bytes", "records") or kind.startswith("[]"):
            value = value.encode() if isinstance(value, str) else value
            length = -1 if value is None else len(value)
            head = varint(length + 1) if self.is_flexible else struct.pack(">h" if kind == "string" else ">i", length)
            element = {**field, "type": kind[2:], "nullableVersions": "none"}
            return head + (value if isinstance(value, bytes) else b"".join(self.write(element, x) for x in value or []))
        if value is None:
            return b"\xff"
        parts = [self.write(it, value.get(it["name"], self.default(it))) for it in self.fields(field)]
        return b"\1" * self.is_in(field.get("nullableVersions", "none")) + b"".join(parts) + b"\0" * self.is_flexible

    def default(self, field: Message) -> object:
        if field["type"] in NUMBERS:
            return int(str(field.get("default", 0)).lower().replace("true", "1").replace("false", "0"), 0)
        if field.get("default") == "null" or self.is_in(field.get("nullableVersions", "none")):
            return None
        return bytes(16) if field["type"] == "uuid" else b""

    def read(self, field: Message, source: io.BytesIO) -> Any:  # noqa: ANN401
        kind, is_nullable = field["type"], self.is_in(field.get("nullableVersions", "none"))
        if kind in NUMBERS:
            return struct.unpack(">" + NUMBERS[kind], source.read(struct.calcsize(NUMBERS[kind])))[0]
        if kind == "uuid":
            return struct.unpack("16s", source.read(16))[0]
        if kind in ("string", "bytes", "records") or kind.startswith("[]"):
            plain = {"type": "int16" if kind == "string" else "int32"}
            length = read_varint(source) - 1 if self.is_flexible else self.read(plain, source)
            if length < 0:
                assert is_nullable, f"{field['name']} is null in version {self.version} of {self.schema['name']}"
                return None
            if kind.startswith("[]"):
                element = {**field, "type": kind[2:], "nullableVersions": "none"}
                return [self.read(element, source) for _ in range(length)]
            [content] = struct.unpack(f"{length}s", source.read(length))
            return content.decode() if kind == "string" else content
        if is_nullable and source.read(1) == b"\xff":
            return None
        message = {it["name"]: self.read(it, source) for it in self.fields(field)}
        for _ in range(read_varint(source) if self.is_flexible else 0):
            read_varint(source)
            source.read(read_varint(source))
        return message


class Connection:
    """A connection with one request in flight at a time."""

    def __init__(self, address: str) -> None:
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)), 60)
        self.reader = self.socket.makefile("rb")

    def exchange(self, frame: bytes) -> bytes | None:
        """Sends a frame. Returns the response frame, or `None` if the server closes the connection."""
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)
        length = self.reader.read(4)
        return self.reader.read(int.from_bytes(length)) if length else None

    def call(self, api: str, version: int, request: Message) -> Message:
        encoder, decoder = Codec(f"{api}Request", version), Codec(f"{api}Response", version)
        head = struct.pack(">hhih4s", encoder.schema["apiKey"], version, 7, 4, b"test") + b"\0" * encoder.is_flexible
        frame = self.exchange(head + encoder.write(encoder.schema, request))
        assert frame is not None, f"the server closed the connection after {api} {version}: {request}"
        head = b"\0\0\0\7" + b"\0" * (decoder.is_flexible and api != "ApiVersions")
        assert frame.startswith(head), f"the response to {api} {version} has an invalid header"
        source = io.BytesIO(frame[len(head) :])
        response: Message = decoder.read(decoder.schema, source)
        assert not source.read(), f"the response to {api} {version} has bytes left over"
        return response
