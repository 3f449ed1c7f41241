"""Runs the programs in the manual's quick starts and compares their output with the pages.

The arguments are the server program, the directory in which the clients are installed, and the languages to test.
"""

import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from clients import PATIENCE, server

SUITE = Path(__file__).resolve().parent
PAGES = SUITE.parents[2] / "docs/start"
PAGE_ADDRESS = "127.0.0.1:9092"


def code_block(page: str, language: str) -> str:
    """Returns the page's only code block in the given language."""
    blocks: list[str] = re.findall(rf"^```{language}\n(.*?)^```$", page, re.DOTALL | re.MULTILINE)
    assert len(blocks) == 1, f"expected one {language} block, found {len(blocks)}"
    return blocks[0]


def prepare(language: str, clients: Path, directory: Path) -> list[str]:
    """Makes the suite's client available in `directory`. Returns a command that ends with the program's file name."""
    match language:
        case "python":
            return [sys.executable, "quickstart.py"]
        case "go":
            for file in ("go.mod", "go.sum"):
                shutil.copy(SUITE / file, directory)
            return ["go", "run", "main.go"]
        case "javascript":
            (directory / "node_modules").symlink_to(clients / "node/node_modules")
            return ["node", "quickstart.mjs"]
        case "java":
            options = ["-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
            return ["java", *options, "-cp", f"{clients}/jars/*", "QuickStart.java"]
    raise ValueError(f"there is no quick start for {language}")


def program_prints_the_documented_output(program: str, clients: Path, language: str) -> None:
    page = (PAGES / f"{language}.md").read_text()
    source, expected = code_block(page, language), code_block(page, "text")
    assert PAGE_ADDRESS in source, f"the {language} program does not connect to {PAGE_ADDRESS}"
    # Each page needs a new server, because all pages use the same topic and expect it to be empty.
    with tempfile.TemporaryDirectory() as directory, server(program, directory) as (address, _):
        command = prepare(language, clients, Path(directory))
        Path(directory, command[-1]).write_text(source.replace(PAGE_ADDRESS, address))
        output = subprocess.check_output(command, cwd=directory, text=True, timeout=4 * PATIENCE)
    assert output == expected, f"the {language} program printed {output!r}, but the page shows {expected!r}"


def main() -> None:
    program, clients, *languages = sys.argv[1:]
    for language in languages:
        began = time.monotonic()
        program_prints_the_documented_output(program, Path(clients).absolute(), language)
        print(f"quick start in {language} {time.monotonic() - began:.1f} s", flush=True)


if __name__ == "__main__":
    main()
