"""Suites that lint, package and install our own clients, and test them against real servers."""

import shutil
from functools import cache
from pathlib import Path

from ..commands import ROOT, Word, cargo, debug_program, limit, quoted, run
from ..installs import TOOLS, Python, linters, python, require
from ..registry import declare, task

PACKAGE = ROOT / "wire/python"


def programs() -> dict[str, Word]:
    server = debug_program()
    return {"PYRALOG": server, "PYRALOG_QUERY": server.with_name("pyralog-query"), "PYRALOG_PROGRAMS": server.parent}


@cache
def wheel(profile: str = "dev") -> Python:
    """Returns an environment with the Python package, which the tests can import only from its wheel."""
    frames = "numpy==2.6.0 pandas==3.1.2 polars==2.2.0 pyarrow==27.0.0"
    checkers = "mypy==2.5.0 pytest==9.2.0 pytest-timeout==2.4.0"
    tools = python("python", f"confluent-kafka==2.16.2 maturin==1.17.3 websockets==17.4 {frames} {checkers}")
    programs_, wheels, config = tools.home / "bin", tools.home / "wheels", PACKAGE / "pyproject.toml"
    env = cargo("wire/python") | {"PATH": tools.env()["PATH"], "MYPY_CACHE_DIR": tools.home / "mypy"}
    run(programs_ / "mypy", "pyralog", "test", cwd=PACKAGE, env=env)
    run("cargo", "clippy", "--quiet", "--locked", "--", "-D", "warnings", cwd=PACKAGE, env=env)
    shutil.rmtree(wheels, ignore_errors=True)
    run(programs_ / "maturin", "build", "--quiet", "--profile", profile, "--out", wheels, cwd=PACKAGE, env=env)
    tools.install("--no-deps", "--force-reinstall", *wheels.glob("*.whl"))
    run(programs_ / "stubtest", "--mypy-config-file", config, "--concise", "pyralog._native", cwd=tools.home, env=env)
    return tools


@task("python.tests", gate="-k test_manual")
def python_tests(*arguments: str) -> None:
    """[PYTEST-OPTION...] Tests the wheel with kills, a failover, signals, `fork` and the manual's examples."""
    home = wheel().home
    pytest = home / "bin/pytest", "-q", "-p", "no:cacheprovider"
    run(*limit(15), *pytest, PACKAGE / "test", *arguments, cwd=home, env=programs() | {"PATH": wheel().env()["PATH"]})


@task("python.scenarios")
def python_scenarios(*arguments: str) -> None:
    """[--only SCENARIO] Runs the SDKs' shared scenarios with the wheel."""
    scenarios([wheel().home / "bin/python", PACKAGE / "test/sdk_adapter.py"], *arguments)


@task("sdk.rust")
def sdk_rust(*arguments: str) -> None:
    """[--only SCENARIO] Runs the shared scenarios with the Rust client."""
    scenarios([debug_program().parent / "examples/sdk_adapter"], *arguments)


def scenarios(adapter: list[Word], *arguments: str) -> None:
    linters().check_types("wire/sdk/test")
    linters().run("wire/sdk/test/harness.py", *arguments, quoted(*adapter), env=programs())


def sdk(language: str) -> Path:
    """Lints an SDK, and returns the directory in which it is installed."""
    directory = TOOLS / "sdk" / language
    directory.mkdir(parents=True, exist_ok=True)
    run(ROOT / "wire/sdk" / language / "test/prepare", cwd=directory)
    return directory


def declare_sdk(language: str, gate: str | None = None) -> None:
    def action(*arguments: str) -> None:
        directory = sdk(language)
        scenarios([directory / "adapter"], *arguments)
        if not arguments:
            require("chromium")
            linters().run("wire/sdk/test/packages.py", directory, env=programs())

    summary = "[--only SCENARIO] Lints and installs the SDK, and runs the scenarios and the manual's examples."
    declare(f"sdk.{language}", summary, action, gate)


declare_sdk("typescript", gate="--only records")
declare_sdk("go", gate="--only groups")
declare_sdk("java", gate="--only transactions")
