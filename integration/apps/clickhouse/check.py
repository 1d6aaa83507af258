"""ClickHouse's Kafka table engine consumes and produces. chDB is ClickHouse as a library."""

import json
from typing import Any

from chdb.session import Session
from support import BOOTSTRAP, Broker, assert_equal, consume, produce, wait_until

EVENTS = [{"id": number, "name": f"événement {number}"} for number in range(10_000)]


def main() -> None:
    broker = Broker({"events": 3, "exported": 3})
    session = Session("clickhouse")

    def rows() -> list[Any]:
        text = str(session.query("SELECT * FROM stored ORDER BY id", "JSONEachRow"))
        return [json.loads(line) for line in text.splitlines()]

    def create_kafka_table(topic: str) -> None:
        session.query(f"""
            CREATE TABLE {topic} (id UInt32, name String)
            ENGINE = Kafka('{BOOTSTRAP}', '{topic}', 'clickhouse', 'JSONEachRow')
            SETTINGS kafka_flush_interval_ms = 500""")

    def load(start: int, end: int) -> None:
        """Starts a new consumer, which must resume at the group's committed offsets."""
        produce("events", ((str(event["id"]), event) for event in EVENTS[start:end]))
        create_kafka_table("events")
        session.query("CREATE MATERIALIZED VIEW loader TO stored AS SELECT * FROM events")
        wait_until(f"{end} rows", lambda: len(rows()) >= end)
        session.query("DROP TABLE events")
        session.query("DROP VIEW loader")
        assert_equal(rows(), EVENTS[:end])

    session.query("CREATE TABLE stored (id UInt32, name String) ENGINE = MergeTree ORDER BY id")
    load(0, 5000)
    broker.kill_and_restart()
    load(5000, len(EVENTS))

    create_kafka_table("exported")
    session.query("INSERT INTO exported SELECT * FROM stored")
    exported = [value for _, value in consume("exported")]
    assert_equal(sorted(exported, key=lambda event: event["id"]), EVENTS)
    session.close()


if __name__ == "__main__":
    main()
