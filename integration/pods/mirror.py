"""A mirror from one release to another, and its promotion."""

from load import TOPIC, Load, create_topic
from namespace import until
from scenario import Scenario


def mirror(scenario: Scenario) -> None:
    source, copy = scenario.release(), scenario.release("kelda-copy")
    scenario.namespace.apply("Secret", "kelda-mirrors", stringData={"old.properties": f"bootstrap.servers={source.host}:9092\n"})
    source.install(scenario.image.values())
    copy.install({**scenario.image.values(), "mirror": {"secretName": "kelda-mirrors"}})
    source.await_healthy()
    copy.await_healthy()
    create_topic(source)
    load = Load(scenario.client(source))

    with load.step("first copy"):
        copy.kelda("mirror", "check", "old", "--topics", TOPIC)
        copy.kelda("mirror", "create", "old", "--topics", TOPIC)
        until("copied records", lambda: all(it["end_offset"] for it in copy.partitions(TOPIC)))

    with load.step("an eviction on each side"):
        evicted = {it: it.uids()[f"{it.name}-1"] for it in (source, copy)}
        for release in evicted:
            release.evict(f"{release.name}-1")
        for release, uid in evicted.items():
            release.await_healthy(gone=frozenset([uid]))
    transactions = load.finish()

    copy.kelda("mirror", "status", "old", "--wait")
    copy.kelda("mirror", "promote", "old")
    load = Load(scenario.client(copy), "promoted")
    with load.step("writes after the promotion"):
        copy.kelda("mirror", "delete", "old")
    load.finish(transactions)
