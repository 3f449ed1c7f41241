"""Runs the examples of the manual, and compares their output with the page."""

import re
from pathlib import Path

import pytest
from servers import Server

PAGE = Path(__file__).parents[3] / "docs/clients/python.md"


def test_the_examples_print_the_documented_output(
    own_server: Server, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    source, expected = (
        "".join(re.findall(rf"^```{language}\n(.*?)^```$", PAGE.read_text(), re.DOTALL | re.MULTILINE))
        for language in ("python", "text")
    )
    monkeypatch.chdir(own_server.directory)
    with own_server.query_server() as (url, _):
        exec(source.replace("127.0.0.1:7400", own_server.address).replace("http://127.0.0.1:7490", url), {})
    assert expected
    assert capsys.readouterr().out == expected
