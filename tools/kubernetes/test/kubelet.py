"""Stands in for the kubelets of all hosts: it runs each scheduled pod from its spec, and reports the pod's status.

A field that this file does not implement fails the test. Resource limits, capabilities and image pulls are not applied.
"""

import base64
import json
import os
import re
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from http.client import HTTPConnection
from pathlib import Path

import container
from container import DEFAULT_PROFILE, Container, Image
from control_plane import PORT, Object, background
from network import GATEWAY
from provider import CORE, Provider

CONTAINER_FIELDS = """name image imagePullPolicy command args env resources ports securityContext volumeMounts lifecycle
    startupProbe livenessProbe readinessProbe terminationMessagePath terminationMessagePolicy"""
POD_FIELDS = """containers initContainers volumes securityContext hostname subdomain nodeName restartPolicy dnsPolicy
    terminationGracePeriodSeconds serviceAccount serviceAccountName automountServiceAccountToken enableServiceLinks
    affinity tolerations topologySpreadConstraints schedulerName priority preemptionPolicy"""
# The backoff of a container that keeps failing. A real kubelet waits between 10 s and 5 min.
RESTART_DELAY, RESTART_DELAY_MAX = 0.25, 4.0
TICK = 0.1


class Kubelet:
    def __init__(self, provider: Provider, images: dict[str, Image]) -> None:
        self.provider, self.images, self.api = provider, images, provider.api
        self.workers: dict[str, PodWorker] = {}
        # Called with the name of a pod that was deleted, before its process gets a signal.
        self.before_stop: Callable[[str], None] = lambda _: None
        self.secrets = self.api.watch(f"{CORE}/secrets")
        self.config_maps = self.api.watch(f"{CORE}/configmaps")
        self.pods = self.api.watch(f"{CORE}/pods", self.admit)

    def admit(self, pod: Object) -> None:
        if pod["spec"].get("nodeName") and pod["metadata"]["uid"] not in self.workers:
            worker = self.workers[pod["metadata"]["uid"]] = PodWorker(self, pod)
            background(worker.run)

    def worker(self, name: str) -> PodWorker:
        return self.workers[self.pods[name]["metadata"]["uid"]]

    def secret(self, name: str) -> dict[str, bytes]:
        return {key: base64.b64decode(value) for key, value in self.secrets[name]["data"].items()}


class PodWorker:
    def __init__(self, kubelet: Kubelet, pod: Object) -> None:
        self.kubelet, self.provider, self.metadata, self.spec = kubelet, kubelet.provider, pod["metadata"], pod["spec"]
        self.name: str = self.metadata["name"]
        self.directory = self.provider.directory / f"{self.name}-{self.metadata['uid'][:8]}"
        self.log = self.directory.with_suffix(".log")
        self.host: Path = self.provider.directory / self.spec["nodeName"]
        (self.main,) = self.spec["containers"]
        self.process: subprocess.Popen[bytes] | None = None
        self.network = self.address = self.token = ""
        self.restarts = 0
        self.reported: Object = {}

    def is_deleted(self) -> bool:
        metadata = self.kubelet.pods.get(self.name, {}).get("metadata", {})
        return metadata.get("uid") != self.metadata["uid"] or "deletionTimestamp" in metadata

    def is_ready(self) -> bool:
        return bool(self.reported and self.reported["containerStatuses"][0]["ready"])

    def run(self) -> None:
        initial = self.spec.get("initContainers", [])
        unknown = self.spec.keys() - set(POD_FIELDS.split())
        unknown |= {key for spec in [*initial, self.main] for key in spec} - set(CONTAINER_FIELDS.split())
        assert not unknown, f"{unknown} are not implemented"
        self.network, self.address = self.provider.network.attach()
        self.report("Pending")
        for spec in initial:
            while not self.is_deleted() and self.run_container(spec) != 0:
                time.sleep(RESTART_DELAY)
        delay = RESTART_DELAY
        while not self.is_deleted():
            was_killed = self.run_container(self.main) == -signal.SIGKILL
            self.restarts += 1
            self.report("Running")
            delay = RESTART_DELAY if was_killed else min(2 * delay, RESTART_DELAY_MAX)
            due = time.monotonic() + delay
            while time.monotonic() < due and not self.is_deleted():
                time.sleep(TICK)
        self.provider.network.detach(self.network)
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
        self.kubelet.api.call("DELETE", f"{CORE}/pods/{self.name}", options, allow=(404, 409))

    def run_container(self, spec: Object) -> int | None:
        """Returns the exit code, or None if a volume, a secret or the seccomp profile does not exist yet."""
        try:
            described = self.describe(spec)
        except (KeyError, FileNotFoundError) as missing:
            self.log.write_text(f"cannot start {spec['name']}: {missing!r}\n")
            return None
        with self.log.open("ab") as output:
            process = self.process = container.start(described, output)
        startup, liveness, readiness = (
            Probe(spec, kind, self.address) for kind in ("startup", "liveness", "readiness")
        )
        next_sync = time.monotonic()
        while process.poll() is None:
            has_started = startup.has_passed or startup.poll()
            if self.is_deleted() or startup.has_failed() or liveness.has_failed():
                self.stop(spec, process)
            elif spec is self.main:
                if has_started:
                    liveness.poll()
                self.report("Running", is_running=True, is_ready=has_started and readiness.poll())
            if time.monotonic() > next_sync:
                next_sync = time.monotonic() + 1
                with suppress(KeyError):  # The files of a deleted Secret stay.
                    self.mounts(spec)
            time.sleep(TICK)
        return process.returncode

    def stop(self, spec: Object, process: subprocess.Popen[bytes]) -> None:
        self.kubelet.before_stop(self.name)
        if "lifecycle" in spec:
            time.sleep(spec["lifecycle"]["preStop"]["sleep"]["seconds"])
        process.terminate()
        # A real kubelet would kill the process after this time. Here, the timeout fails the test.
        process.wait(self.spec["terminationGracePeriodSeconds"])

    def execute(self, *command: str) -> str:
        """Runs a command with the main container's network, files and environment, like `kubectl exec`."""
        path = self.directory / "exec"
        with path.open("wb") as output:
            code = container.start(replace(self.describe(self.main), command=list(command)), output).wait()
        assert code == 0, path.read_text()
        return path.read_text()

    def report(self, phase: str, is_running: bool = False, is_ready: bool = False) -> None:
        state: Object = {"running": {}, "waiting": None} if is_running else {"running": None, "waiting": {}}
        main = {"name": self.main["name"], "image": self.main["image"], "imageID": "", "restartCount": self.restarts}
        status = {
            "phase": phase,
            "podIP": self.address,
            "conditions": [{"type": "Ready", "status": str(is_ready)}],
            "containerStatuses": [{**main, "ready": is_ready, "state": state}],
        }
        if status != self.reported:
            self.reported = status
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            conditions = [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}]
            patch = {"metadata": {"uid": self.metadata["uid"]}, "status": {**status, "conditions": conditions}}
            self.kubelet.api.call("PATCH", f"{CORE}/pods/{self.name}/status", patch, allow=(404, 409))

    def describe(self, spec: Object) -> Container:
        image, security = self.kubelet.images[spec["image"]], self.spec["securityContext"] | spec["securityContext"]
        assert security["readOnlyRootFilesystem"] and (security["runAsUser"] or not security["runAsNonRoot"])
        variables = {"KUBERNETES_SERVICE_HOST": GATEWAY, "KUBERNETES_SERVICE_PORT": str(PORT)}

        def expand(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda match: variables.get(match[1], match[0]), text)

        for variable in spec.get("env", []):
            source = variable.get("valueFrom")
            variables[variable["name"]] = self.resolve(source) if source else expand(variable.get("value", ""))
        return Container(
            command=[expand(word) for word in spec["command"] + spec.get("args", [])],
            environment=image.environment() | variables,
            hostname=self.spec.get("hostname", self.name),
            network=self.network,
            mounts=[*image.mounts(), self.provider.network.resolver, *self.mounts(spec)],
            seccomp=self.profile(security["seccompProfile"]),
            user=security["runAsUser"],
            groups=[security["runAsGroup"], security["fsGroup"]],
        )

    def profile(self, reference: Object) -> Object | None:
        if reference["type"] == "Localhost":
            path = self.host / "var/lib/kubelet/seccomp" / reference["localhostProfile"]
            return dict(json.loads(path.read_text()))
        return {"RuntimeDefault": DEFAULT_PROFILE, "Unconfined": None}[reference["type"]]

    def resolve(self, source: Object) -> str:
        if reference := source.get("secretKeyRef"):
            return self.kubelet.secret(reference["name"])[reference["key"]].decode()
        path = source["fieldRef"]["fieldPath"].removeprefix("metadata.")
        label = re.fullmatch(r"labels\['(.*)'\]", path)
        return str(self.metadata["labels"].get(label[1], "") if label else self.metadata[path])

    def mounts(self, spec: Object) -> list[tuple[str, str, bool]]:
        volumes = {volume["name"]: volume for volume in self.spec["volumes"]}
        mounts = spec["volumeMounts"]
        return [(str(self.volume(volumes[it["name"]])), it["mountPath"], it.get("readOnly", False)) for it in mounts]

    def volume(self, volume: Object) -> Path:
        """Creates or updates a volume, and returns its directory."""
        ((kind, source),) = (item for item in volume.items() if item[0] != "name")
        path = self.directory / str(volume["name"])
        if kind == "hostPath":
            path = self.host / str(source["path"][1:])
            path.mkdir(parents=True, exist_ok=True)
            return path
        if kind == "persistentVolumeClaim":
            path = self.provider.volume(source["claimName"])
        path.mkdir(parents=True, exist_ok=True)
        os.chown(path, 0, self.spec["securityContext"]["fsGroup"])
        path.chmod(0o2775)
        for part in [] if kind in ("emptyDir", "persistentVolumeClaim") else source.get("sources", [{kind: source}]):
            for name, content in self.files(part).items():
                if not (path / name).exists() or (path / name).read_bytes() != content:
                    (path / ".new").write_bytes(content)
                    (path / ".new").chmod(source["defaultMode"])
                    (path / ".new").replace(path / name)
        return path

    def files(self, part: Object) -> dict[str, bytes]:
        ((kind, source),) = part.items()
        if kind == "serviceAccountToken":
            path = f"{CORE}/serviceaccounts/{self.spec['serviceAccountName']}/token"
            self.token = self.token or self.kubelet.api.call("POST", path, {"spec": {}})["status"]["token"]
            return {source["path"]: self.token.encode()}
        if kind == "downwardAPI":
            return {item["path"]: self.resolve(item).encode() for item in source["items"]}
        if kind == "configMap":
            data = {key: text.encode() for key, text in self.kubelet.config_maps[source["name"]]["data"].items()}
        else:
            assert kind == "secret", f"a volume of the kind {kind} is not implemented"
            data = self.kubelet.secret(source["secretName"])
        return {item["path"]: data[item["key"]] for item in source["items"]} if "items" in source else data


class Probe:
    """One probe of a running container. A probe that the spec omits always passes."""

    def __init__(self, owner: Object, kind: str, address: str) -> None:
        self.spec: Object = owner.get(f"{kind}Probe", {})
        self.ports = {port["name"]: port["containerPort"] for port in owner.get("ports", [])}
        self.address, self.has_passed, self.failures, self.due = address, not self.spec, 0, 0.0

    def has_failed(self) -> bool:
        return bool(self.spec and self.failures >= self.spec["failureThreshold"])

    def poll(self) -> bool:
        """Runs the probe if it is due. Returns whether it has passed, and is below its failure threshold."""
        if self.spec and time.monotonic() >= self.due:
            self.due = time.monotonic() + self.spec["periodSeconds"]
            self.failures = 0 if self.attempt() else self.failures + 1
            self.has_passed = self.has_passed or self.failures == 0
        return self.has_passed and not self.has_failed()

    def attempt(self) -> bool:
        action, timeout = self.spec.get("httpGet") or self.spec["tcpSocket"], self.spec["timeoutSeconds"]
        with suppress(OSError):
            if "path" not in action:
                socket.create_connection((self.address, self.ports[action["port"]]), timeout).close()
                return True
            with closing(HTTPConnection(self.address, self.ports[action["port"]], timeout)) as connection:
                connection.request("GET", action["path"])
                return connection.getresponse().status < 400
        return False
