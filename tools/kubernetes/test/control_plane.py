"""Starts a real etcd, API server, controller manager and scheduler, and sends requests to that API server only."""

import json
import os
import secrets
import ssl
import subprocess
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import closing, suppress
from http.client import HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any

from network import GATEWAY, SERVICE_RANGE

PORT = 6443
ETCD = "http://127.0.0.1:2379"
# Helm's own limit for --wait. The slowest step takes over two minutes on a host that is busy with other work.
DEADLINE = 300.0
CONTROLLERS = (
    "statefulset,deployment,replicaset,daemonset,disruption,endpointslice,garbagecollector,serviceaccount,"
    "persistentvolume-binder,pvc-protection,pv-protection,root-ca-cert-publisher"
)

Object = dict[str, Any]
failures: list[str] = []


def background(work: Callable[[], object]) -> None:
    """Runs `work` in a thread. An exception fails the next `wait`."""

    def run() -> None:
        try:
            work()
        except Exception:
            failures.append(traceback.format_exc())

    threading.Thread(target=run, daemon=True).start()


def wait(what: str, is_true: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE
    while not is_true():
        assert not failures, failures[0]
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)


class ControlPlane:
    def __init__(self, directory: Path) -> None:
        self.directory, self.token = directory, secrets.token_hex()
        self.certificate, self.kubeconfig = directory / "api.crt", directory / "kubeconfig"
        key = directory / "api.key"
        subject = f"-subj /CN=kubernetes -addext subjectAltName=IP:{GATEWAY} -keyout {key} -out {self.certificate}"
        request = f"openssl req -x509 -newkey rsa:2048 -nodes {subject}"
        subprocess.run(request.split(), check=True, capture_output=True)
        self.tls = ssl.create_default_context(cafile=self.certificate)
        (directory / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        self.write_kubeconfig()
        self.start(f"""etcd --data-dir /run/etcd --listen-client-urls {ETCD} --advertise-client-urls {ETCD}
            --listen-peer-urls http://127.0.0.1:2380""")
        self.start(f"""kube-apiserver --etcd-servers {ETCD} --secure-port {PORT}
            --bind-address {GATEWAY} --advertise-address {GATEWAY} --endpoint-reconciler-type none
            --tls-cert-file {self.certificate} --tls-private-key-file {key} --token-auth-file {directory}/tokens
            --service-account-key-file {key} --service-account-signing-key-file {key} --service-account-issuer test
            --service-cluster-ip-range {SERVICE_RANGE} --authorization-mode RBAC --enable-priority-and-fairness=false
            --disable-admission-plugins TaintNodesByCondition --feature-gates PodTopologyLabelsAdmission=true""")
        wait("the API server", self.is_ready)
        shared = f"--kubeconfig {self.kubeconfig} --leader-elect=false --secure-port 0"
        self.start(f"kube-scheduler {shared}")
        self.start(f"""kube-controller-manager {shared} --controllers {CONTROLLERS} --root-ca-file {self.certificate}
            --pvclaimbinder-sync-period 1s""")

    def write_kubeconfig(self) -> None:
        cluster = {"server": f"https://{GATEWAY}:{PORT}", "certificate-authority": str(self.certificate)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(
            json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": "test", **config})
        )
        os.environ["KUBECONFIG"] = str(self.kubeconfig)

    def start(self, command: str) -> None:
        """Starts a process that ends with the test's PID namespace."""
        name = command.split()[0]
        with (self.directory / f"{name}.log").open("wb") as output:
            process = subprocess.Popen(command.split(), stdout=output, stderr=output, env={**os.environ, "GOGC": "400"})
        background(lambda: failures.append(f"{name} has exited with code {process.wait()}"))

    def is_ready(self) -> bool:
        with suppress(OSError), closing(self.send("GET", "/readyz")) as response:
            return response.status == 200
        return False

    def send(self, method: str, path: str, body: Object | None = None) -> HTTPResponse:
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind, "Connection": "close"}
        connection = HTTPSConnection(GATEWAY, PORT, context=self.tls)
        connection.request(method, path, json.dumps(body) if body else None, headers)
        return connection.getresponse()

    def call(self, method: str, path: str, body: Object | None = None, allow: tuple[int, ...] = ()) -> Object:
        with self.send(method, path, body) as response:
            result: Object = json.load(response)
        assert response.status < 300 or response.status in allow, f"{method} {path}: {result}"
        return result

    def watch(self, path: str, on_change: Callable[[Object], None] = lambda _: None) -> dict[str, Object]:
        """Returns the objects of a collection by name, and keeps them up to date."""
        listing = self.call("GET", path)
        objects = {it["metadata"]["name"]: it for it in listing["items"]}

        def follow() -> None:
            for line in self.send("GET", f"{path}?watch=1&resourceVersion={listing['metadata']['resourceVersion']}"):
                event = json.loads(line)
                objects[event["object"]["metadata"]["name"]] = event["object"]
                if event["type"] == "DELETED":
                    del objects[event["object"]["metadata"]["name"]]
                on_change(event["object"])
            raise AssertionError(f"the watch of {path} has ended")

        background(follow)
        return objects
