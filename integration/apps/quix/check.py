"""Quix Streams keeps running totals exactly once, across a failure and the loss of its state."""

from collections import Counter
from typing import Any

from quixstreams import Application, State
from support import BOOTSTRAP, Broker, assert_equal, consume, produce

ORDERS = [{"customer": f"c{number % 7}", "amount": number} for number in range(1000)]


class InjectedFailure(Exception):
    pass


def process(state_dir: str, count: int, fail_at: int | None = None) -> None:
    def add(order: dict[str, Any], state: State) -> int:
        if order["amount"] == fail_at:
            raise InjectedFailure
        total = state.get("total", 0) + order["amount"]
        state.set("total", total)
        return total

    app = Application(
        broker_address=BOOTSTRAP,
        consumer_group="totals",
        auto_offset_reset="earliest",
        processing_guarantee="exactly-once",
        # Only a clean stop commits, so the failing run aborts all its records.
        commit_interval=600,
        producer_extra_config={"linger.ms": 0, "transaction.timeout.ms": 600_000},
        state_dir=state_dir,
        loglevel="WARNING",
    )
    app.dataframe(app.topic("orders")).apply(add, stateful=True).to_topic(app.topic("totals"))
    app.run(count=count)


def main() -> None:
    broker = Broker({"orders": 3, "totals": 3})
    produce("orders", ((order["customer"], order) for order in ORDERS[:500]))
    process("first", 500)

    produce("orders", ((order["customer"], order) for order in ORDERS[500:]))
    try:
        process("first", 500, fail_at=999)
    except InjectedFailure:
        print("The InjectedFailure above is part of the check.", flush=True)
    else:
        raise AssertionError("the application did not reach the last order")

    # With an empty directory, the totals must come from the changelog topic.
    broker.kill_and_restart()
    process("second", 500)

    totals: Counter[str] = Counter()
    expected = []
    for order in ORDERS:
        totals[order["customer"]] += order["amount"]
        expected.append((order["customer"], totals[order["customer"]]))
    assert_equal(sorted(consume("totals"), key=lambda record: record[0]), sorted(expected))


if __name__ == "__main__":
    main()
