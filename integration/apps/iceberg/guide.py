"""The commands and files of docs/iceberg.md, so that the check uses what the guide shows."""

import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from support import wait_until

DOCS = Path(__file__).parents[3] / "docs"
EXAMPLE = DOCS / "examples/iceberg"


@dataclass(frozen=True)
class Step:
    """A block of commands, with its output if the guide shows one."""

    commands: str
    output: str | None

    def _attempt(self) -> tuple[bool, str]:
        result = subprocess.run(["bash", "-ec", self.commands], capture_output=True, text=True)
        is_as_shown = result.returncode == 0 and self.output in (None, result.stdout.strip())
        return is_as_shown, result.stdout + result.stderr

    def run(self) -> None:
        is_as_shown, printed = self._attempt()
        assert is_as_shown, f"{self.commands}\nprinted:\n{printed}"

    def repeat_until_as_shown(self) -> None:
        try:
            wait_until("the guide's output", lambda: self._attempt()[0])
        except TimeoutError:
            self.run()


def steps() -> list[Step]:
    page = (DOCS / "iceberg.md").read_text()
    section = page.split("\n## Copy a topic into a table\n")[1].split("\n## ")[0]
    assert (EXAMPLE / "connector.json").read_text() in section, "the guide shows another connector"
    blocks = re.finditer(r"```sh\n(.*?)\n```\n(?:\n```text\n(.*?)\n```)?", section, re.DOTALL)
    return [Step(block[1], block[2]) for block in blocks]


def step(word: str) -> Step:
    """Returns the only step whose commands contain the word."""
    (found,) = (it for it in steps() if word in it.commands)
    return found


def copy_example(directory: Path) -> None:
    """Makes a copy of the example, with what install.sh installed for it."""
    shutil.copytree(EXAMPLE, directory, ignore=shutil.ignore_patterns("libs", "plugins", "venv"))
    for name in ("libs", "plugins", "venv"):
        (directory / name).symlink_to(Path(sys.prefix).parent / name)
