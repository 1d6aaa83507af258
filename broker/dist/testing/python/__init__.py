"""Starts a Kelda broker for a test. docs/test-broker.md is the manual."""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path

__all__ = ["EXECUTABLE", "Broker", "StartError"]

EXECUTABLE: Path = Path(__file__).with_name("kelda")
"""The `kelda` command of this package."""


class StartError(RuntimeError):
    """The broker did not start. The message has its log."""


class Broker:
    """A running broker and its schema registry, on free loopback ports.

    `stop`, the end of a `with` block or the death of this process removes the broker and its data.
    """

    bootstrap_servers: str
    schema_registry_url: str
    console_url: str

    def __init__(self, settings: Mapping[str, str | int | bool] | None = None) -> None:
        items = (settings or {}).items()
        lines = "".join(f"{_escape(name)}={_escape(_format(value))}\n" for name, value in items)
        self._process = subprocess.Popen(
            ["/bin/sh", EXECUTABLE.with_name("supervise.sh"), EXECUTABLE],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            # An application's KAFKA_* variables would configure the broker.
            env={name: os.environ[name] for name in ("PATH", "TMPDIR") if name in os.environ},
            # A signal to the test's process group must not prevent the removal.
            start_new_session=True,
        )
        try:
            assert self._process.stdin is not None and self._process.stdout is not None
            unwritten = f"{lines}\n".encode()
            # If the script has ended, its output has the reason.
            with contextlib.suppress(BrokenPipeError):
                while unwritten:
                    unwritten = unwritten[self._process.stdin.write(unwritten) :]
            with self._process.stdout as stdout:
                output = os.fsdecode(stdout.read())
            if not output.startswith("ready\n"):
                raise StartError(f"Kelda did not start:\n{output}")
            fields = output.split("\n")[1:5]
            self.bootstrap_servers, self.schema_registry_url, self.console_url, self._log = fields
        except BaseException:
            self.stop()
            raise

    def log(self) -> str:
        """Returns the log of the running broker."""
        return Path(self._log).read_text(errors="replace")

    def stop(self) -> None:
        """Kills the broker, and returns when its data is deleted. A second call does nothing."""
        stdin = self._process.stdin
        if stdin is not None and not stdin.closed:
            # Closing the pipe is not enough while a forked child has a copy of it.
            with stdin, contextlib.suppress(BrokenPipeError):
                stdin.write(b"\n")
        self._process.wait()

    def __enter__(self) -> Broker:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def _format(value: str | int | bool) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _escape(text: str) -> str:
    """Escapes text for a properties file."""

    def units(match: re.Match[str]) -> str:
        digits = match[0].encode("utf-16-be", "surrogatepass").hex()
        return "".join(f"\\u{digits[at : at + 4]}" for at in range(0, len(digits), 4))

    return re.sub(r"[^A-Za-z0-9._-]", units, text)
