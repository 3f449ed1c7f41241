"""Suites for the deployment files: Kubernetes, Compose, alerts and dashboards."""

import os
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from ..commands import Word, debug_program, run
from ..installs import TOOLS, Python, conda, installed, python, require, unpacked
from ..registry import task

OPERATOR = "tools/kubernetes/operator"
GO = {"CGO_ENABLED": "0", "GOFLAGS": "-buildvcs=false -trimpath"}


def helm() -> Path:
    return conda(TOOLS / "helm", "kubernetes-helm=4.2.0")


@task("kubernetes.chart", gate="")
def chart() -> None:
    """Lints the Helm chart."""
    values = "seccomp.type=Unconfined,nodes.onePerHost=false"
    lint = helm() / "helm", "lint", "--quiet", "--strict", "tools/kubernetes/chart", "--set", values
    run(*lint, env={"KUBECONFIG": os.devnull})


@task("kubernetes.operator")
def operator() -> None:
    """Lints the operator, and runs its unit tests."""
    directory, package = TOOLS / "staticcheck", "honnef.co/go/tools/cmd/staticcheck@v0.8.2"
    installed(directory, package, lambda: run("go", "install", package, env={**GO, "GOBIN": directory}))
    run("go", "mod", "tidy", "-diff", cwd=OPERATOR, env=GO)
    run("go", "vet", ".", cwd=OPERATOR, env=GO)
    run(directory / "staticcheck", ".", cwd=OPERATOR, env=GO)
    run("go", "test", ".", cwd=OPERATOR, env=GO)


@task("kubernetes.cluster")
def cluster(previous: str = "") -> None:
    """[SERVER-TO-UPGRADE-FROM] Tests the chart, the operator and the Compose file with a real API server, as root."""
    require("ip", "openssl", "psql")
    packages = "docker-compose=5.5.1", "etcd=3.4.16", "kubernetes-client=1.34.3", "kubernetes-server=1.34.3"
    tools, server = python("kubernetes", "confluent-kafka==2.16.2"), debug_program()
    tools.check_types("tools/kubernetes/test")
    path = f"{conda(TOOLS / 'kubernetes-programs', *packages)}:{helm()}:{os.environ['PATH']}"
    # The new network namespace has no route to any other host, and all processes end with the first one.
    unshare = "unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"
    private_run = "sh", "-c", 'mount -t tmpfs tmpfs /run && exec "$@"', "sh"
    with TemporaryDirectory() as scratch:
        run("go", "build", "-o", f"{scratch}/operator", ".", cwd=OPERATOR, env=GO)
        programs = server, Path(previous or server).resolve(), server.with_name("pyralog-query"), f"{scratch}/operator"
        main = tools.home / "bin/python", Path("tools/kubernetes/test/main.py").resolve(), scratch
        run(*unshare, *private_run, *main, *programs, env={"PATH": f"{tools.home}/bin:{path}"})


@cache
def monitoring() -> tuple[Python, dict[str, Word]]:
    """Returns the environment of the monitoring scripts, and the variables that add Debian's Prometheus to it."""
    requirements = "grafana-foundation-sdk==1769699379!11.6.0 pyyaml==6.0.5 types-pyyaml==6.0.12.20261230"
    tools = python("monitoring", requirements)
    tools.check_types("--follow-untyped-imports", "--allow-untyped-calls", "tools/monitoring")
    return tools, {"PATH": f"{unpacked(TOOLS / 'prometheus', 'prometheus')}/usr/bin:{tools.env()['PATH']}"}


@task("monitoring.alerts", gate="")
def alerts() -> None:
    """Makes each alert fire in promtool, and compares the dashboards with their generator (UPDATE_GOLDEN=1)."""
    tools, env = monitoring()
    with TemporaryDirectory() as scratch:
        written = "tools/monitoring/dashboards" if "UPDATE_GOLDEN" in os.environ else scratch
        tools.run("tools/monitoring/dashboards.py", written)
        run("diff", "-r", written, "tools/monitoring/dashboards")
    tools.run("tools/monitoring/test/alerts.py", env=env)


@task("monitoring.panels")
def panels() -> None:
    """Scrapes a loaded cluster with Prometheus, and checks that each panel's query returns data."""
    tools, env = monitoring()
    tools.run("tools/monitoring/test/cluster.py", debug_program(), env=env)
