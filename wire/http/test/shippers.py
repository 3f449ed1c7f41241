"""Runs the manual's recipes for Debian's shippers, and sends the formats of other shippers.

The recipes for Telegraf and Fluent Bit, which Debian does not have, run if these programs are on the PATH.
"""

import gzip
import json
import shutil
import struct
import subprocess
import sys
import tempfile
import zlib
from collections.abc import Callable
from pathlib import Path

import cramjam
import msgpack  # type: ignore[import-untyped,unused-ignore]
from elasticsearch import Elasticsearch, helpers
from server import DEADLINE, Server, standalone, wait

MESSAGES = [f'message {number} with "quotes", [brackets] and \u00e4' for number in range(2500)]


def ship(root: Path, command: list[str], is_done: Callable[[], bool]) -> None:
    """Runs a shipper that was unpacked to `root` or has an absolute path, until its records have arrived."""
    libraries = [root / "usr/lib/syslog-ng", *root.glob("usr/lib/*-linux-gnu"), *root.glob("lib/*-linux-gnu")]
    environment = {"LD_LIBRARY_PATH": ":".join(map(str, libraries)), "LANG": "C.UTF-8"}
    with subprocess.Popen([root / "usr/sbin" / command[0], *command[1:]], env=environment) as process:
        try:
            wait(command[0], lambda: process.poll() is not None or is_done())
            assert process.poll() is None, f"{command[0]} has exited"
        finally:
            process.terminate()
            process.wait(DEADLINE)


def syslog_ng(server: Server, root: Path, scratch: Path) -> None:
    (scratch / "syslog-ng.conf").write_text(f"""@version: current
        options {{ use-dns(no); dns-cache(no); }};
        source s_src {{ file("{scratch}/input" flags(no-parse) log-iw-size(5000)); }};
        {server.recipe("syslog-ng", "text")}
        destination plain {{ http(url("http://{server.addresses["http"]}/logs/plain/records")); }};
        log {{ source(s_src); filter {{ message("^message . "); }}; destination(plain); }};
    """)
    [modules] = root.glob("usr/lib/syslog-ng/[0-9]*")
    files = [f"--{name}={scratch}/syslog-ng.{name}" for name in ("persist-file", "pidfile", "control")]
    command = ["syslog-ng", "-F", "--no-caps", f"--module-path={modules}", f"--cfgfile={scratch}/syslog-ng.conf"]
    ship(root, command + files, lambda: len(server.values("syslog")) >= 2500 and len(server.values("plain")) >= 10)
    assert [record["message"] for record in server.records("syslog")] == MESSAGES
    assert server.values("plain") == MESSAGES[:10]


def rsyslog(server: Server, root: Path, scratch: Path) -> None:
    (scratch / "rsyslog.conf").write_text(f"""global(workDirectory="{scratch}" net.enableDNS="off")
        module(load="imfile")
        input(type="imfile" file="{scratch}/input" tag="test")
        if $programname != "test" then stop
        {server.recipe("rsyslog", "text")}
    """)
    [modules] = root.glob("usr/lib/*/rsyslog")
    command = ["rsyslogd", "-n", f"-M{modules}/", f"-f{scratch}/rsyslog.conf", "-iNONE"]
    logs = "rsyslog", "elasticsearch"
    ship(root, command, lambda: all(len(server.values(log)) >= len(MESSAGES) for log in logs))
    for log in logs:
        assert [record["message"] for record in server.records(log)] == MESSAGES


def collectd(server: Server, root: Path, scratch: Path) -> None:
    (scratch / "collectd.conf").write_text(f"""Hostname "test"
        Interval 0.05
        BaseDir "{scratch}"
        PluginDir "{root}/usr/lib/collectd"
        TypesDB "{root}/usr/share/collectd/types.db"
        LoadPlugin memory
        {server.recipe("collectd", "text")}""")
    ship(root, ["collectd", "-f", "-C", f"{scratch}/collectd.conf"], lambda: len(server.values("collectd")) > 10)
    assert {(record["host"], record["plugin"]) for record in server.records("collectd")} == {("test", "memory")}


def winston_loki(server: Server, root: Path, scratch: Path) -> None:
    script = """
        const [host, json, input] = process.argv.slice(1), Loki = require("winston-loki");
        const transport = new Loki({ host, json: json === "True", labels: { job: "web" }, interval: 0.1 });
        const logger = require("winston").createLogger({ transports: [transport] });
        require("fs").readFileSync(input, "utf8").trimEnd().split("\\n").forEach((line) => logger.info(line));
        setInterval(() => {}, 1000);
    """

    def send(log: str, is_json: bool) -> None:
        host = f"http://{server.addresses['http']}/logs/{log}"
        modules = f"module.paths.push({json.dumps(str(root / 'node_modules'))});"
        command = [str(shutil.which("node")), "-e", modules + script, host, str(is_json), f"{scratch}/input"]
        server.run("log", "create", log)
        ship(root, command, lambda: len(server.values(log)) >= len(MESSAGES))
        records = server.records(log)
        lines = [record["line"].removesuffix(' {"level":"info"}').strip() for record in records]
        assert sorted(lines) == sorted(MESSAGES), records[0]
        assert {record["labels"]["level"] for record in records} == {"info"}

    send("loki_protobuf", is_json=False)
    send("loki_json", is_json=True)


def elasticsearch_client(server: Server) -> None:
    server.run("log", "create", "bulk")
    client = Elasticsearch(f"http://{server.addresses['http']}/logs/bulk/elasticsearch", http_compress=True)
    assert client.info()["name"] == "pyralog"
    documents = [{"_index": "web", "@timestamp": "2026-03-01T10:00:00Z", "message": it} for it in MESSAGES]
    refused = [{"_index": "web", "@timestamp": "soon"}, {"_index": "web", "_op_type": "delete", "_id": "7"}]
    counts = helpers.bulk(client, [*refused, *documents], raise_on_error=False, stats_only=True)
    assert counts == (len(MESSAGES), len(refused)), counts
    assert server.records("bulk") == documents


def telegraf(program: str, server: Server, scratch: Path) -> None:
    (scratch / "telegraf.conf").write_text(f"""[agent]
        flush_interval = "200ms"
        skip_processors_after_aggregators = true
        [[inputs.tail]]
        files = ["{scratch}/input"]
        initial_read_offset = "beginning"
        max_undelivered_lines = 5000
        data_format = "value"
        data_type = "string"
        {server.recipe("Telegraf", "toml")}
        [[outputs.http]]
        url = "http://{server.addresses["http"]}/logs/influx/records"
    """)
    command = [program, "--quiet", "--config", f"{scratch}/telegraf.conf"]
    ship(scratch, command, lambda: all(len(server.values(log)) >= len(MESSAGES) for log in ("telegraf", "influx")))
    assert [record["fields"]["value"] for record in server.records("telegraf")] == MESSAGES
    assert [line.split(",")[0] for line in server.values("influx")] == ["tail"] * len(MESSAGES)


def fluent_bit(program: str, server: Server, scratch: Path) -> None:
    recipe = server.recipe("Fluent Bit", "text").replace("7480", server.addresses["http"].split(":")[1])
    outputs = [recipe, *(f"{recipe}    format {name}\n" for name in ("json", "json_lines", "json_stream"))]
    source = f"[INPUT]\n    name tail\n    path {scratch}/input\n    read_from_head on\n"
    (scratch / "fluent-bit.conf").write_text("".join([source, *outputs]))
    command, expected = [program, "-qq", "-c", f"{scratch}/fluent-bit.conf"], MESSAGES * len(outputs)
    ship(scratch, command, lambda: len(server.values("fluent")) >= len(expected))
    assert sorted(record["log"] for record in server.records("fluent") if record["date"] > 0) == sorted(expected)


def formats_of_other_shippers(server: Server) -> None:
    documents = [json.dumps({"date": 7.5, "log": message}) for message in MESSAGES[:3]]
    time = msgpack.ExtType(0, struct.pack(">II", 7, 500_000_000))
    bodies = [
        ("application/json", f"[{','.join(documents)}]".encode()),
        ("application/json", "".join(documents).encode()),
        ("application/x-ndjson", "\n".join(documents).encode()),
        ("text/plain; charset=utf-8", "\r\n".join(documents).encode()),
        ("application/msgpack", b"".join(msgpack.packb([[time, {}], {"log": it}]) for it in MESSAGES[:3])),
    ]
    encodings: dict[str, Callable[[bytes], bytes]] = {
        "identity": bytes,
        "gzip": gzip.compress,
        "deflate": zlib.compress,
        "zstd": lambda body: bytes(cramjam.zstd.compress(body)),
        "snappy": lambda body: bytes(cramjam.snappy.compress_raw(body)),
    }
    for kind, body in bodies:
        assert server.post("/logs/other/records", body, kind, Origin="http://a.example")[0] == 403
        for encoding, compress in encodings.items():
            status, response = server.post("/logs/other/records", compress(body), kind, Content_Encoding=encoding)
            assert status == 200, (kind, encoding, response)
    assert server.records("other") == [json.loads(it) for it in documents] * len(bodies) * len(encodings)


if __name__ == "__main__":
    with standalone(sys.argv[1]) as running, tempfile.TemporaryDirectory() as directory:
        (Path(directory) / "input").write_text("\n".join(MESSAGES) + "\n")
        for log in ("syslog", "plain", "rsyslog", "collectd", "other", "telegraf", "influx", "fluent", "elasticsearch"):
            running.run("log", "create", log)
        formats_of_other_shippers(running)
        elasticsearch_client(running)
        for shipper in (syslog_ng, rsyslog, collectd, winston_loki):
            shipper(running, Path(sys.argv[2]), Path(directory))
        for name, recipe in [("telegraf", telegraf), ("fluent-bit", fluent_bit)]:
            if found := shutil.which(name):
                recipe(found, running, Path(directory))
            print(f"{name}: {'ok' if found else 'skipped, because it is not installed'}")
    print("shippers: ok")
