"""Joins the examples of a page of the manual into one program. `examples.py LANGUAGE` prints that program."""

import re
import sys
from pathlib import Path

PAGES = Path(__file__).resolve().parents[3] / "docs/clients"
GO_IMPORTS = "".join(f'\t"{name}"\n' for name in ("crypto/tls", "crypto/x509", "errors", "os", "strings", "time"))
# The language of the code blocks, the end of the first example, and the expression for an environment variable.
SYNTAX = {
    "typescript": ("ts", "client.close();\n", r'(process.env.\1 ?? "")'),
    "go": ("go", "}\n", r'os.Getenv("\1")'),
    "java": ("java", "    }\n  }\n}\n", r'System.getenv("\1")'),
}


def blocks(language: str, fence: str) -> list[str]:
    return re.findall(f"^```{fence}\n(.*?)^```", (PAGES / f"{language}.md").read_text(), re.DOTALL | re.MULTILINE)


def program(language: str) -> str:
    """Returns the program, which reads its addresses from the variables `ws` and `wss`."""
    fence, end, variable = SYNTAX[language]
    first, *rest = blocks(language, fence)
    assert first.endswith(end) and rest
    text = first.removesuffix(end).replace("import (\n", "import (\n" + GO_IMPORTS) + "".join(rest) + end
    return re.sub(r'"(wss?)://[^"]*"', variable, text)


if __name__ == "__main__":
    print(program(sys.argv[1]))
