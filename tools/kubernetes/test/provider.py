"""Stands in for a cloud provider: it registers hosts, provisions volumes, and implements Services and DNS."""

import threading
from functools import partial
from pathlib import Path

from control_plane import ControlPlane, Object
from network import PUBLIC_PREFIX, Address, Network

NAMESPACE = "pyralog"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
HOSTS = 5
ZONES = 3
SERVICE_LABEL = "kubernetes.io/service-name"
HOST_ANNOTATION = "external-dns.alpha.kubernetes.io/hostname"


class Provider:
    def __init__(self, api: ControlPlane, network: Network, directory: Path) -> None:
        self.api, self.network, self.directory = api, network, directory
        self.lock = threading.Lock()
        for number in range(HOSTS):
            name = f"host-{number}"
            labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": f"zone-{number % ZONES}"}
            status = {"allocatable": {"cpu": "16", "memory": "64Gi", "pods": "110"}}
            api.call("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})
        self.claims = api.watch(f"{CORE}/persistentvolumeclaims", self.provision)
        self.slices = api.watch(f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices", self.update)
        self.services = api.watch(f"{CORE}/services", self.update)

    def volume(self, claim: str) -> Path:
        return self.directory / str(self.claims[claim]["spec"]["volumeName"])

    def provision(self, claim: Object) -> None:
        name = f"pvc-{claim['metadata']['uid']}"
        if (self.directory / name).exists():
            return
        (self.directory / name / "lost+found").mkdir(parents=True)
        spec = {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": claim["spec"]["resources"]["requests"],
            "claimRef": {key: claim["metadata"][key] for key in ("namespace", "name", "uid")},
            "hostPath": {"path": str(self.directory / name)},
        }
        self.api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})

    def endpoints(self, service: str) -> list[tuple[Object, Object]]:
        """Returns the ready endpoints of a Service, each with its slice."""
        slices = [it for it in self.slices.copy().values() if service == it["metadata"]["labels"][SERVICE_LABEL]]
        return [(end, it) for it in slices for end in it["endpoints"] or [] if end["conditions"]["ready"]]

    def backends(self, service: str, port: str) -> list[Address]:
        endpoints = self.endpoints(service)
        return [(end["addresses"][0], p["port"]) for end, it in endpoints for p in it["ports"] if p["name"] == port]

    def update(self, _changed: Object) -> None:
        with self.lock:
            private, public = [], []
            for name, service in self.services.copy().items():
                spec, host = service["spec"], f"{name}.{NAMESPACE}.svc.cluster.local"
                if spec["clusterIP"] == "None":
                    private += [(end["addresses"][0], f"{end['hostname']}.{host}") for end, _ in self.endpoints(name)]
                    continue
                private.append((spec["clusterIP"], host))
                addresses = [spec["clusterIP"]]
                if spec["type"] == "LoadBalancer":
                    addresses.append(self.expose(service))
                    public.append((addresses[1], service["metadata"]["annotations"][HOST_ANNOTATION]))
                for address in addresses:
                    for port in spec["ports"]:
                        self.network.forward((address, port["port"]), partial(self.backends, name, port["name"]))
            self.network.records = {name: address for address, name in private + public}
            self.network.publish(public)

    def expose(self, service: Object) -> str:
        address = PUBLIC_PREFIX + str(service["spec"]["clusterIP"].split(".")[3])
        if not service["status"]["loadBalancer"]:
            status = {"status": {"loadBalancer": {"ingress": [{"ip": address}]}}}
            self.api.call("PATCH", f"{CORE}/services/{service['metadata']['name']}/status", status, allow=(404,))
        return address
