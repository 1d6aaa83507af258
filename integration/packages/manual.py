"""Follows a page of the manual in the current directory, as a reader would: manual.py PAGE...

The `sh` blocks of the pages run in order in one shell. A block in another language that begins with
its file name is saved. The lines of a `text` block must be in the output of the `sh` block before it.
A block after `<!-- From FILE -->` must be an excerpt of that file, apart from its indentation.
A broker in the foreground gets a terminal of its own, and replaces the previous one.
"""

import re
import shlex
import subprocess
import sys
from collections import Counter
from pathlib import Path

BLOCK = re.compile(r"(?ms)^(<!-- The tests (?:install|skip)[^\n]*\n)?```(\w+)\n(.*?)^```$")
EXCERPT = re.compile(r"(?ms)^<!-- From (\S+) -->\n```\w+\n(.*?)^```$")
FILE_NAME = re.compile(r"(?:#|//) ([\w.]+\.\w+)\n")
FOREGROUND = re.compile(r"(?m)^((?:\w+=\S+ )*(?:make run|kelda serve)(?:[^#&\\\n]|\\\n)*)(?:#.*)?$")
# These take many minutes, and have make targets or a test of their own.
ELSEWHERE = re.compile(r"(?m)^(?:make dist|make test|docker compose)\b.*$")
PREAMBLE = """set -eo pipefail
in_terminal() {
  if [ -n "${terminal:-}" ]; then kill "$terminal"; wait "$terminal" || true; fi
  env "$@" >&2 &
  terminal=$!
  until "$KELDA_BIN" health 2> /dev/null; do kill -0 "$terminal"; sleep 0.1; done
}"""


def stale_excerpts(page: Path) -> list[str]:
    """Returns the excerpts that their files do not contain."""

    def unindented(text: str) -> str:
        return re.sub(r"(?m)^[ \t]+", "", f"\n{text}")

    return [
        f"in {name}: {excerpt}"
        for name, excerpt in EXCERPT.findall(page.read_text(encoding="utf-8"))
        if unindented(excerpt) not in unindented((page.parent / name).read_text(encoding="utf-8"))
    ]


def follow(text: str) -> list[str]:
    """Returns the expected lines that are missing. Raises an error if a command fails."""
    script, expected = [PREAMBLE], {}
    for is_skipped, language, body in BLOCK.findall(text):
        if language == "sh" and not is_skipped:
            commands = ELSEWHERE.sub(":", FOREGROUND.sub(r"in_terminal \1", body))
            # A block may change the directory.
            output = Path(f"output-{len(script)}").absolute()
            script.append(f"{{\n{commands}}} > {shlex.quote(str(output))}")
        elif language == "text":
            expected[output] = Counter(body.splitlines())
        elif name := FILE_NAME.match(body):
            script.append(f"printf %s {shlex.quote(body)} > {name[1]}")
    if len(script) == 1:
        return ["a shell block"]
    try:
        subprocess.run(["bash", "-xc", "\n".join(script)], stdin=subprocess.DEVNULL, check=True)
    finally:
        for path in sorted(Path().glob("output-*"), key=lambda it: (len(it.name), it.name)):
            print(path.read_text(), end="")
    found = {path: Counter(path.read_text().splitlines()) for path in expected}
    return [line for path, lines in expected.items() for line in lines - found[path]]


if __name__ == "__main__":
    pages = [Path(name) for name in sys.argv[1:]]
    missing = [excerpt for page in pages for excerpt in stale_excerpts(page)]
    missing = missing or follow("".join(page.read_text(encoding="utf-8") for page in pages))
    sys.exit(f"missing: {missing}" if missing else 0)
