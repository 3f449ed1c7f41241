"""Moves replicas and leaders in a cluster with Kafka's own tools."""

import json
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from failover import DEADLINE, Cluster, wait
from servers import JARS


def tool(cluster: Cluster, name: str, *arguments: str) -> str:
    """Runs one of Kafka's tools against the first node, and returns its output even if it fails."""
    command = ["java", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{JARS}/*"]
    command += [f"org.apache.kafka.tools.{name}", "--bootstrap-server", cluster.addresses["a"]["kafka"], *arguments]
    result = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE, check=False)
    return result.stdout + result.stderr


def reassign(cluster: Cluster, replicas: list[int], *arguments: str) -> str:
    plan = cluster.folder / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": "t", "partition": 0, "replicas": replicas}]}))
    return tool(cluster, "reassign.ReassignPartitionsCommand", "--reassignment-json-file", str(plan), *arguments)


def elect(cluster: Cluster) -> str:
    return tool(cluster, "LeaderElectionCommand", "--election-type", "preferred", "--topic", "t", "--partition", "0")


def expect(wanted: str, output: str) -> None:
    assert wanted in output, output


def replicas_and_leaders_move(cluster: Cluster) -> None:
    """The nodes a, b and c are the brokers 1, 2 and 3."""
    cluster.ask("log", "create", "t", "--replicas", "2")
    cluster.ask("partition", "move", "t", "0", "--to", "a,b")
    expect("the number of different nodes must be 2", reassign(cluster, [1, 2, 3], "--execute"))

    # A move does not start while one of the current replicas is down.
    cluster.kill("b")
    cluster.ask("partition", "move", "t", "0", "--to", "c,a", "--no-wait")
    listed = tool(cluster, "reassign.ReassignPartitionsCommand", "--list")
    expect("t-0: replicas: 3,1,2. adding: 3. removing: 2.", listed)
    expect("Successfully cancelled", reassign(cluster, [3, 1], "--cancel", "--preserve-throttles"))
    assert cluster.ask("cluster", "moves")["moves"] == []
    cluster.start("b")
    wait("node b", lambda: all(it["health"] == "alive" for it in cluster.ask("cluster", "status")["members"]))

    expect("Successfully started", reassign(cluster, [3, 1], "--execute"))
    wait("the end of the move", lambda: not cluster.ask("cluster", "moves")["moves"])
    expect("t-0 is completed", reassign(cluster, [3, 1], "--verify", "--preserve-throttles"))
    cluster.ask("partition", "transfer", "t", "0", "--to", "a")
    expect("Successfully completed leader election", elect(cluster))
    assert cluster.leader("t", 0) == "c"
    expect("Valid replica already elected", elect(cluster))


if __name__ == "__main__":
    with ExitStack() as stack:
        nodes = Cluster(sys.argv[1], Path(stack.enter_context(tempfile.TemporaryDirectory())))
        stack.callback(nodes.close)
        nodes.found()
        replicas_and_leaders_move(nodes)
    print("replicas_and_leaders_move", flush=True)
