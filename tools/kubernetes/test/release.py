"""Operates one Helm release as its administrator would, from a host outside the Kubernetes cluster."""

import json
import re
import shlex
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from control_plane import DEADLINE, Object, background, failures, wait
from kubelet import Kubelet, PodWorker
from provider import NAMESPACE

TEST = Path(__file__).parent
ROOT = TEST.parents[2]
DOMAIN = "logs.example.org"
KAFKA_CLIENT = [sys.executable, str(TEST / "kafka_client.py")]
# The pause between two records of a producer. Every step of the operator takes much longer.
RECORD_INTERVAL = 0.25


def manual(heading: str, language: str = "sh") -> str:
    """Returns the first code block of a section of the manual."""
    section = (ROOT / "docs/operate/kubernetes.md").read_text().split(f"# {heading}\n")[1]
    return section.split(f"```{language}\n")[1].split("```")[0]


def run(command: list[str]) -> str:
    try:
        result = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE)
    finally:
        assert not failures, failures[0]
    assert result.returncode == 0, f"{shlex.join(command)}: {result.stderr}"
    return result.stdout


def failure(command: list[str]) -> str:
    result = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE)
    assert result.returncode != 0, f"{shlex.join(command)} has succeeded"
    return result.stderr


class Release:
    def __init__(self, kubelet: Kubelet) -> None:
        self.kubelet, self.outside = kubelet, kubelet.provider.network.outside

    def helm(self, *values: str, verb: str = "upgrade") -> list[str]:
        command = ["helm", verb, "logs", "tools/kubernetes/chart", "-n", NAMESPACE]
        command += ["--reuse-values"] if verb == "upgrade" else ["-f", "values.yaml", "-f", str(TEST / "values.yaml")]
        return [*command, *(f"--set={value}" for value in values)]

    def change(self, *values: str, verb: str = "upgrade") -> None:
        run([*self.helm(*values, verb=verb), "--wait"])

    def command(self, *arguments: str) -> list[str]:
        servers = ",".join(f"logs-{ordinal}.{DOMAIN}:7400" for ordinal in range(3))
        return self.outside("pyralog", f"--set=client.servers={servers}", "--set=client.ca=ca.pem", *arguments)

    def pyralog(self, *arguments: str) -> Any:  # noqa: ANN401 - the JSON of any command
        return json.loads(run(self.command("--json", *arguments)))

    def kafka(self, *arguments: str) -> list[str]:
        return self.outside(*KAFKA_CLIENT, *arguments, *manual("Outside clients", "properties").split())

    def sql(self, statement: str, database: str = "pyralog") -> str:
        server = f"host=logs-query.{DOMAIN} port=5433 dbname={database} sslmode=verify-full sslrootcert=ca.pem"
        return run(self.outside("psql", server, "-U", "admin", "-c", statement))

    def members(self) -> dict[str, Object]:
        members = self.pyralog("cluster", "status")["members"]
        by_name = {member["name"]: member for member in members}
        assert len(by_name) == len(members), members
        return by_name

    def expect_size(self, size: int) -> None:
        names = {f"logs-{ordinal}" for ordinal in range(size)}
        states = {name: (member["health"], member["state"]) for name, member in self.members().items()}
        assert states == dict.fromkeys(names, ("alive", "active")), states
        wait("the surplus pods to end", lambda: self.node_pods().keys() == names)
        claims = {f"data-{name}" for name in names}
        wait("the surplus volumes to be deleted", lambda: self.kubelet.provider.claims.keys() == claims)

    def node_pods(self) -> dict[str, Object]:
        return {name: pod for name, pod in self.kubelet.pods.copy().items() if re.fullmatch(r"logs-\d+", name)}

    def condition(self, kind: str = "Ready") -> Object:
        cluster = self.kubelet.api.call("GET", f"/apis/pyralog.io/v1alpha1/namespaces/{NAMESPACE}/pyralogclusters/logs")
        if cluster["status"]["observedGeneration"] != cluster["metadata"]["generation"]:
            return {"status": "Unknown", "reason": "", "message": ""}
        return dict(next(it for it in cluster["status"]["conditions"] if it["type"] == kind))

    def wait_until_reconciled(self) -> None:
        wait("the condition Ready", lambda: self.condition()["status"] == "True")

    def uninstall(self) -> None:
        run(["helm", "uninstall", "logs", "-n", NAMESPACE])
        wait("all pods to end", lambda: not self.kubelet.pods)

    def workers(self) -> list[PodWorker]:
        """Returns the workers of all pods that have existed, oldest first."""
        return list(self.kubelet.workers.copy().values())

    def operator(self) -> PodWorker:
        return [it for it in self.workers() if it.name.startswith("logs-operator")][-1]

    @contextmanager
    def crashing_operator(self, *actions: str) -> Iterator[None]:
        """Kills the operator when it starts a step and when it has finished one, once for each distinct step."""
        seen: set[str] = set()
        is_done = threading.Event()
        offsets = {self.operator().log: self.operator().log.stat().st_size}

        def crash() -> None:
            while not is_done.wait(0.01):
                worker = self.operator()
                with suppress(FileNotFoundError):
                    text = worker.log.read_text()[offsets.get(worker.log, 0) :]
                    steps = set(re.findall(r"\w+ (?:started|finished): .*\n", text))
                    # The API server blocks the budget for two minutes if an eviction request is cancelled halfway.
                    steps = {step for step in steps if not step.startswith("EvictPod started")}
                    if worker.process and not steps <= seen:
                        worker.process.kill()
                        seen.update(steps)

        background(crash)
        yield
        is_done.set()
        assert {step.split()[0] for step in seen} >= set(actions), seen


class Producer:
    """Feeds consecutive numbers to a command that fails unless every one of them is acknowledged."""

    def __init__(self, command: list[str]) -> None:
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0)
        self.count, self.is_done = 0, threading.Event()
        background(self.feed)

    def feed(self) -> None:
        assert self.process.stdin
        while not self.is_done.wait(RECORD_INTERVAL):
            self.process.stdin.write(b"%d\n" % self.count)
            self.count += 1
        self.process.stdin.close()

    def finish(self) -> list[int]:
        self.is_done.set()
        assert self.process.wait(DEADLINE) == 0 and self.count > 0
        return list(range(self.count))
