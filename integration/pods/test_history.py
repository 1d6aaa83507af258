"""The checker must find each kind of anomaly."""

import pytest

from history import Transaction, anomalies

WRITTEN = [
    Transaction("a", 1, True, 0.1),
    Transaction("b", 1, True, 0.1),
    Transaction("a", 2, False, 0.1),
    Transaction("a", 3, True, 0.1),
]
RIGHT = ["a:1", "b:1", "a:3"]


def test_producers_may_interleave_differently_in_each_partition():
    assert anomalies(WRITTEN, 2, {0: RIGHT, 1: ["a:1", "a:3", "b:1"]}) == []


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        (["a:1", "b:1"], "1 lost, first a:3"),
        (["a:1", "a:1", "b:1", "a:3"], "1 duplicated, first a:1"),
        (["a:1", "b:1", "a:2", "a:3"], "1 aborted, first a:2"),
        ([*RIGHT, "a:4"], "1 unknown, first a:4"),
        (["a:3", "b:1", "a:1"], "1 reordered, first a:1"),
    ],
)
def test_an_anomaly_is_named(keys, expected):
    assert anomalies(WRITTEN, 2, {0: RIGHT, 1: keys}) == [f"partition 1: {expected}"]


def test_an_unread_partition_has_lost_everything():
    assert anomalies(WRITTEN, 2, {0: RIGHT}) == ["partition 1: 3 lost, first a:1"]
