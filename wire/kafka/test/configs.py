"""Checks that topic configs hold in a cluster, and survive restarts and a backup."""

import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from failover import Cluster, wait
from scenarios import DELETE, SET, TOPIC, Run, advertised_versions, batch, error_codes
from servers import pyralog

NEWEST = 99
CONCURRENT = {"a": "flush.ms=1", "b": "segment.jitter.ms=2", "c": "preallocate=true"}


def connect(address: str) -> Run:
    return Run(address, advertised_versions(address), NEWEST)


def explicit_configs(address: str) -> set[str]:
    run = connect(address)
    [result] = run.call("DescribeConfigs", Resources=[{"ResourceType": TOPIC, "ResourceName": run.name("t")}])[
        "Results"
    ]
    return {f"{it['Name']}={it['Value']}" for it in result["Configs"] if it["ConfigSource"] == 1}


def last_errors(run: Run) -> set[object]:
    return error_codes(run.responses.popitem()[1])


def configure(cluster: Cluster) -> set[str]:
    """Changes the configs of a topic through all nodes, and returns the configs that the topic must have."""
    runs = {node: connect(it["kafka"]) for node, it in cluster.addresses.items()}
    run = runs["b"]

    def quorum() -> int:
        return int(cluster.ask("partition", "list", run.name("t"))["partitions"][0]["quorum"])

    for factor, codes in [(4, {38}), (3, set())]:
        run.create("t", "flush.ms=0", "dry run", ReplicationFactor=factor, validateOnly=True)
        assert last_errors(run) == codes
    kept = ["max.message.bytes=1000", "cleanup.policy=compact", "retention.ms=5"]
    configs = [dict(zip(["Name", "Value"], it.split("="), strict=True)) for it in [*kept, "min.insync.replicas=3"]]
    topic = run.topic("t", NumPartitions=1, ReplicationFactor=3, Configs=configs)
    assert not error_codes(run.call("CreateTopics", Topics=[topic]))
    assert quorum() == 3
    run.alter("reset", "t", (DELETE, "min.insync.replicas"))
    assert (last_errors(run), quorum()) == (set(), 2)
    with ThreadPoolExecutor() as threads:
        list(threads.map(lambda node: runs[node].alter("concurrent", "t", (SET, CONCURRENT[node])), runs))
    assert not any(map(last_errors, runs.values()))
    return {*kept, *CONCURRENT.values()}


def main(program: str, directory: Path) -> None:
    with closing(Cluster(program, directory)) as cluster:
        cluster.found()
        expected = configure(cluster)
        for node in "abc":
            cluster.kill(node)
        for node in "abc":
            cluster.start(node)
        nodes = cluster.addresses.values()
        wait("the configs on all nodes", lambda: all(explicit_configs(it["kafka"]) == expected for it in nodes))
        cluster.leader(f"t-{NEWEST}", 0)
        cluster.ask("backup", str(directory / "backup"))
        cluster.run("restore", str(directory / "backup"), "--data-dir", str(directory / "data"))
    with pyralog(program, directory, 1) as address:
        assert explicit_configs(address) == expected
        run = connect(address)
        run.versions["Produce"] = range(12, 13)  # the last version that names topics
        run.produce("too large", "t", batch(bytes(1000)))
        assert last_errors(run) == {10}
    print("topic configs hold in a cluster, after a restart and after a restore")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(sys.argv[1], Path(temporary))
