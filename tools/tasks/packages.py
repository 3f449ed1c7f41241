"""Tasks that build and check what we ship."""

from .commands import cargo, run
from .registry import task


@task("package.archive")
def archive(*arguments: str) -> None:
    """[DIRECTORY] Packs release builds of the three programs, or those in DIRECTORY, with the manual."""
    run("tools/install/archive", *arguments)


@task("package.crates")
def crates() -> None:
    """Builds the server and the client from the output of `cargo package`, and runs the client's examples."""
    run("tools/install/check-packages", env=cargo())
