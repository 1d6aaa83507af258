"""The pytest fixture `kelda`."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from . import Broker


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "kelda(settings): broker settings for the fixture `kelda`")


@pytest.fixture
def kelda(request: pytest.FixtureRequest) -> Iterator[Broker]:
    """A new Kelda broker and its schema registry. The report of a failed test has the broker's log."""
    settings: dict[str, str | int | bool] = {}
    # A test's marker overrides those of its class and its module.
    for marker in reversed(list(request.node.iter_markers("kelda"))):
        settings.update(*marker.args, **marker.kwargs)
    with Broker(settings) as broker:
        yield broker
        # The test may have stopped the broker.
        with contextlib.suppress(FileNotFoundError):
            request.node.add_report_section("teardown", "kelda log", broker.log())
