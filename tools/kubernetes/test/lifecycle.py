"""Installs the chart, and takes the cluster through its life while a native and a Kafka client append records."""

import json
import os
import time
from pathlib import Path

from container import Image
from control_plane import ControlPlane, failures, wait
from kubelet import Kubelet
from network import Network
from provider import CORE, NAMESPACE, Provider
from release import DOMAIN, ROOT, TEST, Producer, Release, failure, manual, run

REPOSITORY = "registry.example.org/pyralog"


def shell(script: str) -> list[str]:
    return ["bash", "-euo", "pipefail", "-c", script]


def erase_token(release: Release) -> None:
    release.kubelet.api.call("PATCH", f"{CORE}/secrets/logs-join", {"data": None})


def install(release: Release) -> None:
    Path("values.yaml").write_text(manual("Install", "yaml"))
    command = manual("Install").replace("-f values.yaml", f"-f values.yaml -f {TEST}/values.yaml")
    run(shell(command))
    Path("login").write_text(manual("Connect") + 'echo "$PYRALOG_PASSWORD"')
    password = run(shell(". ./login")).strip()
    assert "log in" in failure(release.command("log", "list")), "a client without an account was accepted"
    os.environ.update(PYRALOG_USER="admin", PYRALOG_PASSWORD=password, PGPASSWORD=password)
    assert "requires TLS" in failure(release.outside("pyralog", "log", "list", "--server", f"logs-0.{DOMAIN}:7400"))
    release.expect_size(3)
    assert {it["rack"] for it in release.members().values()} == {"zone-0", "zone-1", "zone-2"}
    run(release.outside(*shell(manual("Outside clients"))))
    release.pyralog("log", "create", "kafka", "--partitions", "3")
    release.pyralog("log", "create", "single", "--partitions", "1", "--replicas", "1")
    release.pyralog("kv", "create", "cache", "--durability", "memory", "--partitions", "1")
    inside = manual("Run commands").split(" -- ")[1].split()
    assert "logs-2" in release.operator().execute(*inside)


def query_servers_share_work(release: Release) -> None:
    release.sql("CREATE DATABASE shop")
    release.sql("CREATE TABLE items (id INT PRIMARY KEY); INSERT INTO items VALUES (4711)", "shop")
    assert "4711" in release.sql("SELECT id FROM items", "shop")
    statement = "EXPLAIN ANALYZE SELECT _partition, count(*) FROM events GROUP BY 1"
    wait("a distributed query", lambda: "servers=2" in release.sql(statement))
    run(release.helm("query.replicas=1"))
    wait("the second query server to stop", lambda: "logs-query-1" not in release.kubelet.pods)
    assert "4711" in release.sql("SELECT id FROM items", "shop")


def scale_up_rebalances(release: Release) -> None:
    with release.crashing_operator("Scale", "RecordVolume", "Rebalance"):
        run(shell(manual("Scale")))
    release.expect_size(5)
    partitions = release.pyralog("partition", "list", "events")["partitions"]
    partitions += release.pyralog("partition", "list", "kafka")["partitions"]
    used = {replica["node"] for partition in partitions for replica in partition["replicas"]}
    assert used >= {release.members()[name]["node"] for name in ("logs-3", "logs-4")}, partitions


def scale_down_is_refused_below_the_replication_factor(release: Release) -> None:
    release.pyralog("log", "create", "wide", "--partitions", "1", "--replicas", "5")
    run(release.helm("nodes.replicas=3"))
    wait("the refusal", lambda: release.condition("Stalled")["status"] == "True")
    assert release.condition()["message"] == "cannot scale down to 3 nodes, because the log wide has 5 replicas"
    release.expect_size(5)
    assert "minimum" in failure(release.helm("nodes.replicas=2"))


def scale_down_removes_nodes_before_pods(release: Release) -> None:
    def check(pod: str) -> None:
        assert pod not in release.members(), f"{pod} was stopped while it was a member"

    release.kubelet.before_stop = check
    with release.crashing_operator("DrainNode", "RemoveNode", "Scale", "DeleteVolume"):
        release.pyralog("log", "delete", "wide", "--yes")
        run(release.helm())
        release.wait_until_reconciled()
        release.expect_size(3)
    release.kubelet.before_stop = lambda _: None


def upgrade_waits_for_partitions_and_restarts_one_node_at_a_time(release: Release) -> None:
    # One node cannot create its replica of a new log. The command reports that only if it asks that node.
    logs = release.kubelet.provider.volume("data-logs-1") / "data/logs"
    logs.chmod(0o555)
    run(
        release.outside(*shell("pyralog log create lagging --partitions 1 || true; echo one | pyralog produce lagging"))
    )
    before = {name: pod["metadata"]["uid"] for name, pod in release.node_pods().items()}
    run(shell(manual("Upgrade").replace(" --wait", "")))
    wait("the operator to wait", lambda: "log lagging: " in release.condition()["message"])
    assert before == {name: pod["metadata"]["uid"] for name, pod in release.node_pods().items()}
    assert all(member["state"] == "active" for member in release.members().values())
    order = []

    def check(pod: str) -> None:
        if pod in before:
            order.append(pod)
            states = {name: (it["health"], it["state"]) for name, it in release.members().items()}
            assert states == dict.fromkeys(before, ("alive", "active")) | {pod: ("alive", "draining")}, states

    release.kubelet.before_stop = check
    with release.crashing_operator("DrainNode", "EvictPod", "UndrainNode"):
        logs.chmod(0o755)
        release.wait_until_reconciled()
    release.kubelet.before_stop = lambda _: None
    assert order == ["logs-2", "logs-1", "logs-0"], order
    assert {pod["spec"]["containers"][0]["image"] for pod in release.node_pods().values()} == {f"{REPOSITORY}:0.3.1"}
    release.expect_size(3)


def a_faulty_upgrade_stops_at_one_node_and_rolls_back(release: Release) -> None:
    others = [release.kubelet.worker(name) for name in ("logs-0", "logs-1")]
    run(release.helm("settings.logs.partitions=0"))
    wait("a failing pod", lambda: any(it.name == "logs-2" and it.restarts > 2 for it in release.workers()))
    # A Secret that has changed since the target revision must neither block the rollback nor be reset by it.
    release.kubelet.api.call("PATCH", f"{CORE}/secrets/logs-accounts", {"stringData": {"flock": "rotated" * 5}})
    run(["helm", "rollback", "logs", "-n", NAMESPACE, "--wait"])
    assert release.kubelet.secret("logs-accounts")["flock"] == b"rotated" * 5
    release.wait_until_reconciled()
    assert not any(it.is_deleted() or it.restarts for it in others)


def eviction_respects_the_budget(release: Release) -> None:
    def evict(pod: str) -> int:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return int(release.kubelet.api.call("POST", f"{CORE}/pods/{pod}/eviction", eviction, allow=(429,))["code"])

    # The new pod also finds the modes that the kubelet sets for fsGroup, and an erased join token.
    volume = release.kubelet.provider.volume("data-logs-1")
    run(["chmod", "-R", "g+rw", str(volume / "data/keys"), str(volume / "data/cluster")])
    erase_token(release)
    evicted = release.kubelet.worker("logs-1")
    wait("the first eviction", lambda: evict("logs-1") == 201)
    assert evict("logs-2") == 429
    wait(
        "a new pod",
        lambda: any(it.name == "logs-1" and it is not evicted and it.is_ready() for it in release.workers()),
    )
    assert release.kubelet.secret("logs-join")["token"]


def a_killed_node_returns(release: Release) -> None:
    worker, before = release.kubelet.worker("logs-0"), release.members()["logs-0"]["node"]
    assert worker.process
    assert "Seccomp:\t2" in Path(f"/proc/{worker.process.pid}/status").read_text(), "the node has no seccomp filter"
    worker.process.kill()
    wait("the restart", lambda: worker.restarts == 1 and worker.is_ready())
    assert release.members()["logs-0"]["node"] == before


def the_first_node_rejoins_after_losing_its_volume(release: Release) -> None:
    release.pyralog("log", "alter", "single", "--replicas", "3")
    wait("the new replicas", lambda: not release.pyralog("cluster", "moves")["moves"])
    before = release.members()["logs-0"]["node"]
    with release.crashing_operator("RemoveNode"):
        erase_token(release)
        run(shell(manual("Replace a lost volume")))
        wait("the refusal", lambda: any("a cluster exists" in it.read_text() for it in Path().glob("logs-0-*.log")))
        token = json.loads(release.kubelet.worker("logs-1").execute("pyralog", "--json", "cluster", "token"))["token"]
        release.kubelet.api.call("PATCH", f"{CORE}/secrets/logs-join", {"stringData": {"token": token}})
        wait("the removal", lambda: all(it["node"] != before for it in release.pyralog("cluster", "status")["members"]))
        release.wait_until_reconciled()
    release.expect_size(3)
    assert release.members()["logs-0"]["node"] != before


def an_ordinal_is_reused_even_with_a_stale_volume(release: Release) -> None:
    release.change("nodes.replicas=4")
    before = release.members()["logs-3"]["node"]
    run(release.helm("operator.paused=true"))
    wait("the pause", lambda: release.condition()["reason"] == "Paused")
    release.pyralog("cluster", "drain", "logs-3")
    release.pyralog("cluster", "remove", "logs-3")
    with release.crashing_operator("DeleteVolume"):
        release.change("operator.paused=false")
    release.expect_size(4)
    assert release.members()["logs-3"]["node"] != before


def events_describe_the_steps(release: Release) -> None:
    events = release.kubelet.api.call("GET", f"{CORE}/events?fieldSelector=involvedObject.kind=PyralogCluster")
    found = {(it["type"], it["reason"]) for it in events["items"]}
    expected = {("Normal", "RemoveNode"), ("Normal", "EvictPod"), ("Warning", "ScaleDownRefused")}
    assert found >= expected, found


def a_forced_replacement_keeps_the_nodes_and_the_token(release: Release) -> None:
    token, workers = release.kubelet.secret("logs-join"), list(map(release.kubelet.worker, release.node_pods()))
    assert "would stop Pyralog nodes" in failure([*release.helm(), "--force-replace", "--server-side=false"])
    release.change()
    assert release.kubelet.secret("logs-join") == token
    assert not any(it.is_deleted() for it in workers)


def deleted_secrets_are_not_regenerated(release: Release) -> None:
    for name in ("logs-ca", "logs-accounts"):
        secret = release.kubelet.secrets[name]
        release.kubelet.api.call("DELETE", f"{CORE}/secrets/{name}")
        assert f"the Secret {name} is missing" in failure(release.helm())
        del secret["metadata"]["resourceVersion"]
        release.kubelet.api.call("POST", f"{CORE}/secrets", secret)


def values_are_validated_and_quoted(_release: Release) -> None:
    template = ["helm", "template", "true", "tools/kubernetes/chart", "-n", "default"]
    assert "want string" in failure([*template, "--set=image.pullSecrets[0].name=reg"])
    for setting in ("kafka.listen=0.0.0.0:1", "redis.listen=0.0.0.0:1", "kafka.core_ports=true"):
        assert "cannot be set" in failure([*template, f"--set=settings.{setting}"])
    values = "priorityClassName=high,settings.redis.listen=off,tls.existingSecret=y,nodes.joinSecret=n"
    values += "".join(f",{it}.podLabels.a=b,{it}.serviceAccountAnnotations.c=d" for it in ("nodes", "query"))
    script = f"{' '.join(template)} --set {values} | kubectl create -n default --dry-run=server -o json -f -"
    created = run(shell(script))
    assert [created.count(it) for it in ('"priorityClassName": "high"', '"a": "b"', '"c": "d"')] == [4, 2, 2]


def without_the_operator_a_scale_down_needs_confirmation(release: Release) -> None:
    assert "cannot change in an upgrade" in failure(release.helm("operator.enabled=false"))
    certificate = {"metadata": {"name": "own"}, "data": release.kubelet.secrets["logs-tls"]["data"]}
    release.kubelet.api.call("POST", f"{CORE}/secrets", certificate)
    release.uninstall()
    values = "operator.enabled=false,nodes.replicas=4,query.replicas=0,image.tag=0.3.1"
    release.change(values, "tls.existingSecret=own,accounts.existingSecret=logs-accounts", verb="install")
    assert "drain and remove the nodes from logs-3" in failure(release.helm("nodes.replicas=3"))
    release.expect_size(4)
    run(release.outside(*shell(manual("Without the operator").split("helm")[0])))
    run(shell("helm" + manual("Without the operator").split("helm")[1]))
    release.expect_size(3)
    assert "set it to 0" in failure(release.helm("nodes.replicas=4"))


def pods_meet_the_restricted_security_level(release: Release) -> None:
    namespace = {"metadata": {"name": "strict", "labels": {"pod-security.kubernetes.io/warn": "restricted"}}}
    release.kubelet.api.call("POST", "/api/v1/namespaces", namespace)
    script = "helm template logs tools/kubernetes/chart -n strict --set seccomp.install=false"
    run(shell(f"{script} | kubectl create -n strict --dry-run=server --warnings-as-errors -f -"))


def a_new_installation_serves_the_old_data_inside_kubernetes(release: Release, records: list[int]) -> None:
    release.uninstall()
    release.change("external.domain=,query.replicas=0,image.tag=0.3.1", verb="install")
    server = f"--server=logs.{NAMESPACE}.svc.cluster.local:7400"
    output = release.operator().execute("pyralog", "consume", "events", "--from=earliest", server)
    assert sorted(map(int, output.split())) == records
    assert all(service["spec"]["type"] == "ClusterIP" for service in release.kubelet.provider.services.values())
    print("ok a new installation serves the old data inside Kubernetes")


def main(directory: Path, network: Network, images: list[Image]) -> None:
    Path("tools").symlink_to(ROOT / "tools")
    api = ControlPlane(directory)
    tags = {f"{REPOSITORY}:{tag}": image for tag, image in zip(("0.3.0", "0.3.1"), images, strict=True)}
    release = Release(Kubelet(Provider(api, network, directory), tags))
    install(release)
    os.environ.update(PYRALOG__CLIENT__SERVERS=f"logs-0.{DOMAIN}:7400", PYRALOG__CLIENT__CA="ca.pem")
    native = Producer(release.command("produce", "events", "--quiet", "--delivery-timeout", "3min"))
    kafka = Producer(release.kafka("produce", "kafka"))
    for scenario in (
        pods_meet_the_restricted_security_level,
        values_are_validated_and_quoted,
        query_servers_share_work,
        scale_up_rebalances,
        scale_down_is_refused_below_the_replication_factor,
        scale_down_removes_nodes_before_pods,
        upgrade_waits_for_partitions_and_restarts_one_node_at_a_time,
        a_faulty_upgrade_stops_at_one_node_and_rolls_back,
        eviction_respects_the_budget,
        a_killed_node_returns,
        the_first_node_rejoins_after_losing_its_volume,
        an_ordinal_is_reused_even_with_a_stale_volume,
        events_describe_the_steps,
        a_forced_replacement_keeps_the_nodes_and_the_token,
        deleted_secrets_are_not_regenerated,
        without_the_operator_a_scale_down_needs_confirmation,
    ):
        started = time.monotonic()
        scenario(release)
        assert not failures, failures[0]
        print(f"ok {scenario.__name__} ({time.monotonic() - started:.0f} s)", flush=True)
    for producer, consume in (
        (native, release.command("consume", "events", "--from", "earliest")),
        (kafka, release.kafka("consume", "kafka")),
    ):
        acknowledged = producer.finish()
        assert sorted(map(int, run(consume).split())) == acknowledged
        print(f"ok each of {len(acknowledged)} acknowledged records was read once")
    a_new_installation_serves_the_old_data_inside_kubernetes(release, list(range(native.count)))
