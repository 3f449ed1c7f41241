"""Runs the end-to-end tests as the first process of the namespaces that `tools/task kubernetes.cluster` creates."""

import os
import subprocess
import sys
from pathlib import Path

import compose
import lifecycle
from container import Image
from network import Network

LOG_LINES_SHOWN = 12
LOGS_SHOWN = 12


def main(directory: Path, *programs: str) -> None:
    server, previous, query, operator = programs
    shared = {"pyralog-query": query, "pyralog-operator": operator}
    images = [Image({"pyralog": previous, **shared}), Image({"pyralog": server, **shared})]
    os.chdir(directory)
    Path("pyralog").symlink_to(server)
    path = f"{directory}:{os.environ['PATH']}"
    os.environ.clear()
    os.environ.update(PATH=path, HOME=str(directory), KUBECONFIG="/dev/null")
    network = Network(directory)
    try:
        compose.main(network, images[1])
        lifecycle.main(directory, network, images)
    except Exception:
        for log in sorted(directory.glob("*.log"), key=lambda it: it.stat().st_mtime)[-LOGS_SHOWN:]:
            print(f"== {log.name}", *log.read_text().splitlines()[-LOG_LINES_SHOWN:], sep="\n", flush=True)
        subprocess.run(["kubectl", "get", "pods,pvc,events", "--all-namespaces"], check=False)
        raise


if __name__ == "__main__":
    main(Path(sys.argv[1]), *sys.argv[2:])
