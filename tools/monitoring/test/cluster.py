"""Runs every panel's query, the alerts and `pyralog top` against a loaded cluster of three nodes and a query server."""

import json
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import urllib.parse
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.error import HTTPError, URLError

import yaml
from alerts import CASES, MANUAL, RULES
from server import DEADLINE, Server, start_cluster, wait


class Prometheus:
    """A Prometheus server with the manual's configuration, and these targets for its jobs."""

    def __init__(self, stack: ExitStack, directory: Path, targets: dict[str, list[str]]) -> None:
        config = yaml.safe_load(MANUAL.read_text().split("```yaml\n")[1].split("```")[0])
        config |= {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(RULES.resolve())],
        }
        for job in config["scrape_configs"]:
            job["static_configs"] = [{"targets": targets[job["job_name"]]}]
        (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
        # Prometheus does not report the port that the kernel chooses.
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.address = f"127.0.0.1:{probe.getsockname()[1]}"
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", f"--web.listen-address={self.address}"]
        start(stack, ["prometheus", "--log.level=error", *flags], directory)

    def query(self, expression: str) -> list[Any]:
        url = f"http://{self.address}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        try:
            with urllib.request.urlopen(url, timeout=DEADLINE) as response:
                return list(json.load(response)["data"]["result"])
        except URLError as error:
            assert not isinstance(error, HTTPError) or error.code == 503, f"{expression}: {error}"
            return []  # Prometheus is starting.

    def has_number(self, expression: str) -> bool:
        return any(sample["value"][1] != "NaN" for sample in self.query(expression))

    def alerts(self) -> set[str]:
        return {sample["metric"]["alertname"] for sample in self.query("ALERTS")}


def start(stack: ExitStack, command: list[str], directory: Path) -> subprocess.Popen[str]:
    environment = {"XDG_CACHE_HOME": str(directory / "cache")}
    program = shutil.which(command[0]) or command[0]
    process = subprocess.Popen(
        [Path(program).resolve(), *command[1:]], cwd=directory, env=environment, stdout=subprocess.PIPE, text=True
    )
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


def workload(node: Server, queries: str, record_file: Path) -> Callable[[], None]:
    record_file.write_text("".join(f'{{"n": {number}}}\n' for number in range(300)))
    node.run("log", "create", "events", "--partitions", "3")
    node.run("kv", "create", "cache")

    def step() -> None:
        node.run("produce", "events", str(record_file), "--quiet")
        node.run("consume", "events", "--group", "report", "--max", "100")
        node.run("kv", "put", "cache", "key", "value")
        for sql in ("SELECT count(*) FROM events", "SELECT missing FROM events"):
            with suppress(HTTPError):
                urllib.request.urlopen(
                    urllib.request.Request(f"http://{queries}/sql", sql.encode(), {"Content-Type": "application/sql"})
                )
        with suppress(HTTPError):
            urllib.request.urlopen(f"http://{node.addresses['http']}/logs/events/records?from=99999999&partition=0")

    return step


def every_panel_has_data(prometheus: Prometheus, step: Callable[[], None]) -> None:
    def has_data(query: str) -> bool:
        found = prometheus.has_number(query)
        if not found:
            step()
        return found

    for path in sorted((RULES.parent / "dashboards").glob("*.json")):
        board = json.loads(path.read_text())
        marker = re.findall(r"label_values\((\w+), job\)", json.dumps(board["templating"]))[0]
        wait(marker, partial(has_data, marker))
        job = prometheus.query(marker)[0]["metric"]["job"]
        for panel in board["panels"]:
            query = panel["targets"][0]["expr"].replace("$job", job).replace("$instance", ".*")
            wait(query, partial(has_data, query.replace("$__rate_interval", "1m")))


def the_series_of_the_alert_tests_exist(prometheus: Prometheus) -> None:
    for selector in (selector for case in CASES.values() for selector in case):
        name = selector.partition("{")[0]
        labels = "".join(f'{label}!="",' for label in re.findall(r"(\w+)=", selector))
        # Only a server with TLS has a certificate.
        assert prometheus.query(f"{name}{{{labels}}}") or name == "pyralog_tls_certificate_expiry_seconds", selector


def top(node: Server) -> dict[str, Any]:
    return dict(json.loads(node.run("top", "--count", "1", "--interval", "1", "--json")))


def a_dead_node_is_noticed(prometheus: Prometheus, nodes: list[Server]) -> None:
    expected = {"PyralogProcessDown", "PyralogNodeUnreachable"}
    wait("no alerts", lambda: prometheus.alerts() <= {"PyralogSlowAppends", "PyralogOverloaded"})
    screen = top(nodes[0])
    assert [(row["name"], row["activity"] is None) for row in screen["nodes"]] == [(name, False) for name in "abc"], (
        screen
    )
    lag = json.loads(nodes[0].run("group", "list", "--json"))[0]["lag"]
    assert lag > 0 and screen["groups"] == [{"group": "report", "log": "events", "lag": lag}], screen
    nodes[2].kill()
    wait("alerts for a dead node", lambda: expected <= prometheus.alerts())
    screen = top(nodes[0])
    assert [row["activity"] is None for row in screen["nodes"]] == [False, False, True] and screen["nodes"][2][
        "problems"
    ], screen


def main(program: str) -> None:
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        directory = Path(name)
        nodes = start_cluster(program, directory, stack)
        serve = [
            program,
            "sql",
            "--serve",
            "--json",
            "--listen",
            "127.0.0.1:0",
            "--server",
            nodes[0].addresses["listen"],
        ]
        ready = start(stack, serve, directory).stdout
        assert ready is not None
        queries = re.findall(r"127\.0\.0\.1:\d+", ready.readline())[0]
        prometheus = Prometheus(
            stack, directory, {"pyralog": [it.addresses["http"] for it in nodes], "pyralog-query": [queries]}
        )
        step = workload(nodes[0], queries, directory / "records")
        step()
        every_panel_has_data(prometheus, step)
        the_series_of_the_alert_tests_exist(prometheus)
        a_dead_node_is_noticed(prometheus, nodes)


if __name__ == "__main__":
    main(sys.argv[1])
    print("dashboards: ok")
