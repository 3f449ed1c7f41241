"""Installs other people's programs from package registries into the cache, once for each version."""

import getpass
import os
import shutil
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from .commands import CACHE, TaskError, Word, limit, output, run

TOOLS = CACHE / "tools"
MAVEN_PLUGIN = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0"
# The programs whose Debian package has another name.
DEBIAN_PACKAGES = {
    "ip": "iproute2",
    "mkfs.ext4": "e2fsprogs",
    "pg_createcluster": "postgresql",
    "psql": "postgresql-client",
    "redis-benchmark": "redis-tools",
    "redis-cli": "redis-tools",
    "tclsh": "tcl",
}
APT_DOWNLOAD = ("apt-get", "-qq", "-o", f"APT::Sandbox::User={getpass.getuser()}")


def installed(directory: Path, version: str, install: Callable[[], object]) -> Path:
    """Calls `install` to fill an empty directory, unless it has completed there for the same `version` text."""
    stamp = directory / ".installed"
    if not stamp.exists() or stamp.read_text() != version:
        if directory.exists():
            shutil.rmtree(directory)
        directory.mkdir(parents=True)
        install()
        stamp.write_text(version)
    return directory


@dataclass(frozen=True)
class Python:
    """A virtual environment. A suite keeps its other tools in the same directory, which is `sys.prefix`."""

    home: Path

    def env(self) -> dict[str, Word]:
        # Several suites share the helpers in `wire/http/test/server.py`.
        shared = Path("wire/http/test").resolve()
        path = f"{self.home}/bin:{os.environ['PATH']}"
        return {"VIRTUAL_ENV": self.home, "PATH": path, "PYTHONPATH": shared, "MYPYPATH": shared}

    def run(self, *arguments: Word, env: Mapping[str, Word] | None = None) -> None:
        run(*limit(60), self.home / "bin/python", *arguments, env={**self.env(), **(env or {})})

    def install(self, *requirements: Word) -> None:
        self.run("-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile", *requirements)

    def check_types(self, *arguments: Word) -> None:
        options = "--strict", "--no-error-summary", "--cache-dir", self.home / "mypy"
        mypy = linters().home / "bin/mypy"
        run(mypy, *options, "--python-executable", self.home / "bin/python", *arguments, env=self.env())


def python(name: str, requirements: str = "") -> Python:
    """Returns an environment with these requirements, which are separated by white space."""
    environment = Python(TOOLS / name)

    def install() -> None:
        run(sys.executable, "-m", "venv", environment.home)
        if requirements:
            environment.install(*requirements.split())

    installed(environment.home, " ".join([sys.version, *requirements.split()]), install)
    return environment


@cache
def linters() -> Python:
    return python("linters", "mypy==2.5.0 ruff==0.17.9")


def conda(prefix: Path, *packages: str) -> Path:
    """Returns the directory with the programs of these conda-forge packages."""
    create = "micromamba", "create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge"
    installed(prefix, " ".join(packages), lambda: run(*create, "--prefix", prefix / "env", *packages))
    return prefix / "env/bin"


def jars(directory: Path, pom: str) -> Path:
    """Returns a directory with the dependencies that a Maven project lists."""
    goal = f"{MAVEN_PLUGIN}:copy-dependencies", "-DincludeScope=runtime", f"-DoutputDirectory={directory}"
    return installed(directory, Path(pom).read_text(), lambda: run("mvn", "--quiet", "--batch-mode", "-f", pom, *goal))


def jar(directory: Path, artifact: str) -> None:
    """Copies one Maven artifact into a directory, under a name without the version."""
    goal = f"{MAVEN_PLUGIN}:copy", f"-Dartifact={artifact}", "-Dmdep.stripVersion", f"-DoutputDirectory={directory}"
    run("mvn", "--quiet", "--batch-mode", *goal)


def node(directory: Path, source: str) -> Path:
    """Copies a package's scripts into a directory and installs its dependencies there, outside the source tree."""

    def copy() -> None:
        for file in [*Path(source).glob("*.js"), *Path(source).glob("*.json")]:
            shutil.copy(file, directory)

    def install() -> None:
        copy()
        run("npm", "ci", "--silent", "--no-fund", "--no-audit", "--ignore-scripts", cwd=directory)

    installed(directory, Path(source, "package-lock.json").read_text(), install)
    copy()
    return directory


@cache
def update_apt() -> None:
    run("apt-get", "update", "-qq")


def require(*programs: str) -> None:
    """Installs the Debian package of each missing program."""
    missing = [DEBIAN_PACKAGES.get(program, program) for program in programs if not shutil.which(program)]
    if missing and os.geteuid() != 0:
        raise TaskError(f"this task needs Debian packages: sudo apt-get install {' '.join(missing)}")
    if missing:
        update_apt()
        run("apt-get", "install", "--yes", "-qq", *missing)


def unpacked(directory: Path, *groups: str) -> Path:
    """Unpacks groups of Debian packages with their missing dependencies. Installing them would start daemons."""

    def install() -> None:
        update_apt()
        for group in groups:
            plan = output("apt-get", "install", "--simulate", "--reinstall", "--no-install-recommends", *group.split())
            names = [line.split()[1] for line in plan.splitlines() if line.startswith("Inst ")]
            run(*APT_DOWNLOAD, "download", *names, cwd=directory)
        for package in directory.glob("*.deb"):
            run("dpkg", "--extract", package, directory)
            package.unlink()

    return installed(directory, ", ".join(groups), install)


def public_suites() -> dict[str, Word]:
    """Returns the environment that names the public test suites, which have their own licences and are not ours."""
    archives = Path(os.environ.get("PYRALOG_SUITE_ARCHIVES", "../shared/suites"))
    if "PYRALOG_SUITES" in os.environ or not archives.is_dir():
        return {}
    directory, names = CACHE / "suites", ["cypher", "graphalytics", "jsonpath", "json-patch", "sparql"]

    def install() -> None:
        for name in names:
            run("tar", "-xf", archives / f"{name}.tar.xz", "-C", directory)

    return {"PYRALOG_SUITES": installed(directory, " ".join(names), install)}
