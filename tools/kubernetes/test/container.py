"""Runs one container process with the namespaces, file system, user and seccomp profile that an engine would give it.

`start` runs this file as the first process of a new PID namespace, which then isolates itself and executes the command.
"""

import ctypes
import json
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import IO, Any

INSTALL = Path(__file__).parents[2] / "install"
LIBC = ctypes.CDLL(None, use_errno=True)
NEW_MOUNTS, NEW_UTS, NEW_PIDS, NEW_NETWORK = 0x20000, 0x4000000, 0x20000000, 0x40000000
READ_ONLY, REMOUNT, BIND, RECURSIVE = 1, 32, 4096, 16384
SECCOMP_ALLOW, SECCOMP_ERRNO, SECCOMP_MASKED_EQUAL = 0x7FFF0000, 0x50000, 7
NONROOT = 65532

# The part of the engines' default profiles that matters to Pyralog.
DEFAULT_PROFILE = {
    "defaultAction": "SCMP_ACT_ALLOW",
    "syscalls": [{"action": "SCMP_ACT_ERRNO", "names": ["io_uring_setup", "io_uring_enter", "io_uring_register"]}],
}


@dataclass
class Container:
    command: list[str]
    environment: dict[str, str]
    hostname: str
    network: str
    # Each mount has a source, a target, and whether it is read-only.
    mounts: list[tuple[str, str, bool]]
    seccomp: dict[str, Any] | None
    user: int = NONROOT
    groups: list[int] = field(default_factory=lambda: [NONROOT])


@dataclass
class Image:
    """The files that the Containerfile would add, without a shell, on top of this host's shared libraries."""

    programs: dict[str, str]

    def mounts(self) -> list[tuple[str, str, bool]]:
        files = {f"/usr/local/bin/{name}": path for name, path in self.programs.items()}
        files["/usr/share/pyralog/seccomp.json"] = str(INSTALL / "seccomp.json")
        files |= {path: path for path in ("/lib", "/lib64") if Path(path).exists()}
        return [(source, target, True) for target, source in files.items()]

    def environment(self) -> dict[str, str]:
        lines = (INSTALL / "Containerfile").read_text().splitlines()
        declared = (line.removeprefix("ENV ").split("=", 1) for line in lines if line.startswith("ENV "))
        return {"PATH": "/usr/local/bin", **dict(declared)}


def start(container: Container, output: IO[bytes]) -> subprocess.Popen[bytes]:
    def spawn() -> subprocess.Popen[bytes]:
        check(LIBC.unshare(NEW_PIDS))
        command = [sys.executable, "-I", "-S", "-B", __file__]
        environment = {"CONTAINER": json.dumps(asdict(container))}
        return subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    # The new namespace applies to all later children of the calling thread, so each container needs its own thread.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(spawn).result()


def check(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def mount(source: str, target: Path, kind: str = "", flags: int = 0) -> None:
    if not target.exists():
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch() if Path(source).is_file() else target.mkdir()
    check(LIBC.mount(source.encode(), bytes(target), kind.encode(), flags, None))


def build_root(container: Container) -> Path:
    root = Path("/run/container")
    mount("tmpfs", root, "tmpfs")
    mount("proc", root / "proc", "proc")
    for name in ("dev", "sys"):
        mount(f"/{name}", root / name, flags=BIND | RECURSIVE)
    for source, target, is_read_only in container.mounts:
        mount(source, root / target[1:], flags=BIND)
        if is_read_only:
            mount(source, root / target[1:], flags=BIND | REMOUNT | READ_ONLY)
    (root / "etc/nsswitch.conf").write_text("hosts: files dns\n")
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
    mount("tmpfs", root, flags=REMOUNT | READ_ONLY)
    return root


def restrict(library: ctypes.CDLL, profile: dict[str, Any]) -> None:
    def action(name: str, errno: int) -> ctypes.c_uint32:
        return ctypes.c_uint32({"SCMP_ACT_ALLOW": SECCOMP_ALLOW, "SCMP_ACT_ERRNO": SECCOMP_ERRNO | errno}[name])

    library.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(library.seccomp_init(action(profile["defaultAction"], profile.get("defaultErrnoRet", 1))))
    for rule in profile["syscalls"]:
        arguments = rule.get("args", [])
        assert all(it["op"] == "SCMP_CMP_MASKED_EQ" for it in arguments)
        # The first word of struct scmp_arg_cmp holds the index and the operator.
        words = [w for it in arguments for w in (it["index"] | SECCOMP_MASKED_EQUAL << 32, it["value"], it["valueTwo"])]
        comparisons = (ctypes.c_uint64 * len(words))(*words)
        for name in rule["names"]:
            number = library.seccomp_syscall_resolve_name(name.encode())
            verdict = action(rule["action"], rule.get("errnoRet", 1))
            check(library.seccomp_rule_add_array(rules, verdict, number, len(arguments), comparisons))
    check(library.seccomp_load(rules))


def enter(container: Container) -> None:
    library = ctypes.CDLL("libseccomp.so.2")
    check(LIBC.setns(os.open(container.network, os.O_RDONLY), NEW_NETWORK))
    check(LIBC.unshare(NEW_MOUNTS | NEW_UTS))
    socket.sethostname(container.hostname)
    os.chroot(build_root(container))
    os.chdir("/")
    os.setgroups(container.groups)
    os.setgid(container.groups[0])
    os.setuid(container.user)
    if container.seccomp:
        restrict(library, container.seccomp)
    os.execve(f"{container.environment['PATH']}/{container.command[0]}", container.command, container.environment)


if __name__ == "__main__":
    enter(Container(**json.loads(os.environ["CONTAINER"])))
