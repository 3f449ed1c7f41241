"""Tasks that build and check what we ship."""

from .commands import PROGRAMS, build_incrementally, cargo, run
from .registry import task


@task("release")
def release() -> None:
    """Builds pyralog and pyralog-query into target/release, for benchmarks and users."""
    run("cargo", "build", "--locked", "--release", *PROGRAMS, env=cargo())


@task("optimized")
def optimized(program: str = "") -> None:
    """[PROGRAM] Builds the programs incrementally, for suites and profiles. They are slower than a release build."""
    print(f"export PYRALOG={build_incrementally(f'--bin={program}' if program else '--bins') / 'pyralog'}")


@task("package.archive")
def archive(*arguments: str) -> None:
    """[DIRECTORY] Packs release builds of the three programs, or those in DIRECTORY, with the manual."""
    run("tools/install/archive", *arguments)


@task("package.crates")
def crates() -> None:
    """Builds the server and the client from the output of `cargo package`, and runs the client's examples."""
    run("tools/install/check-packages", env=cargo())
