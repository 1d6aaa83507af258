"""Starts the packaged binaries."""

import subprocess
from contextlib import ExitStack

import pytest
from systems import ARCHITECTURES, LIMIT_S, PACKAGES


@pytest.fixture(scope="session")
def binaries(tmp_path_factory):
    """The binary of each architecture's tarball."""
    found = {}
    for architecture in ARCHITECTURES:
        directory = tmp_path_factory.mktemp(architecture)
        [tarball] = (PACKAGES / architecture).glob("kelda-*.tar.gz")
        subprocess.run(["tar", "-xf", tarball, "-C", directory, "--strip-components=1"], check=True)
        found[architecture] = directory / "bin/kelda"
    return found


@pytest.fixture
def kelda(binaries):
    """The command that runs kelda on a system."""
    return lambda system: [*system.launcher(), binaries[system.architecture]]


@pytest.fixture
def spawn(tmp_path):
    """Starts a process that ends with the test."""
    with ExitStack() as stack:

        def spawn(command):
            process = stack.enter_context(subprocess.Popen(command, cwd=tmp_path))
            stack.callback(process.kill)
            return process

        yield spawn


class Node:
    """A running `kelda serve`. A node has the admin port 9400 plus its id."""

    def __init__(self, spawn, command, settings, file):
        self.command, self.admin = command, f"127.0.0.1:{9400 + settings.get('node.id', 1)}"
        settings = {
            "kelda.admin.listener": self.admin,
            "kelda.cores": 2,
            "group.initial.rebalance.delay.ms": 0,
            "offsets.topic.num.partitions": 2,
            "transaction.state.log.num.partitions": 2,
            **settings,
        }
        overrides = [f"--override={name}={value}" for name, value in settings.items()]
        self.process = spawn([*command, "serve", *([file] if file else []), *overrides])

    def ready(self):
        health = [*self.command, "health", "--admin", self.admin]
        for _ in range(LIMIT_S):
            if subprocess.run(health, capture_output=True, timeout=LIMIT_S).returncode == 0:
                return self
            with pytest.raises(subprocess.TimeoutExpired):
                self.process.wait(1)
        pytest.fail("the node did not become ready")

    def stop(self):
        self.process.terminate()
        assert self.process.wait(LIMIT_S) == 0

    def kill(self):
        self.process.kill()
        self.process.wait()


@pytest.fixture
def serve(spawn):
    return lambda command, settings=None, file=None: Node(spawn, command, settings or {}, file)
