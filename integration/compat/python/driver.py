"""The features of features.tsv, once for all Python clients: driver.py CLIENT ADDRESS [FEATURE...]"""

import importlib
import os
import sys
import threading
import time
import traceback
import uuid
from typing import Any

from unsupported import Unsupported

# A feature's time, and that of one wait within it.
FEATURE_SECONDS = 60
PATIENCE = 30
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
MODULES = {"confluent-kafka": "confluent_client", "kafka-python": "kafka_python_client", "aiokafka": "aiokafka_client"}


def wait(condition, what):
    end = time.monotonic() + PATIENCE
    while time.monotonic() < end:
        found = condition()
        if found:
            return found
    raise AssertionError(f"timed out: {what}")


def equal(got, want, what):
    assert got == want, f"{what}: {str(got)[:200]} is not {str(want)[:200]}"


def records(prefix, count=40):
    """Keys, values, headers, times: null, empty and binary ones, and a large value."""
    base = int(time.time() * 1000) - 1_000_000
    made = []
    for n in range(count):
        key = {3: None, 4: b"", 5: b"\x00\xff\xfe"}.get(n, f"{prefix}-k{n}".encode())
        value = {6: None, 7: b"", 8: bytes(range(256)), 11: b"x" * 200_000}.get(n, f"{prefix}-v{n}".encode())
        headers = [("h", b"\x00\xff"), ("h", b"again"), ("empty", b"")] if n % 3 == 0 else []
        made.append((key, value, headers, base + n * 1000))
    return made


class Features:
    def __init__(self, name, client):
        self.name, self.client = name, client

    def topic(self, partitions=1):
        topic = self.unique()
        self.client.create(topic, partitions)
        return topic

    def create_topic(self):
        topic = self.topic(3)
        wait(lambda: topic in self.client.topics(), "the topic is listed")
        wait(lambda: self.client.partitions(topic) == 3, "it has 3 partitions")

    def produce(self, codec):
        topic, made = self.topic(), []
        for acks in ["all", "1", "0"]:
            batch = records(f"{codec}-{acks}")
            offsets = self.client.produce(topic, batch, codec, acks)
            if acks != "0":
                equal(offsets, list(range(len(made), len(made) + len(batch))), f"offsets with acks={acks}")
            made += batch
            wait(lambda: self.client.ends(topic)[1] >= len(made), f"the end of the log after acks={acks}")
        got = self.client.read(topic, 0, len(made))
        for n, (want, read) in enumerate(zip(made, got)):
            equal(read, (n, *want), f"record {n}")
        equal(self.client.ends(topic), (0, len(made)), "the ends of the log")

    def idempotence(self):
        topic = self.topic()
        made = [(b"k", f"v{n}".encode(), [], int(time.time() * 1000)) for n in range(300)]
        equal(self.client.produce(topic, made, "none", "all"), list(range(300)), "offsets")
        equal([read[2] for read in self.client.read(topic, 0, 300)], [record[1] for record in made], "values")
        equal(self.client.ends(topic), (0, 300), "the ends of the log")

    def unique(self):
        return f"{self.name}-{uuid.uuid4().hex[:8]}"

    def values(self, topic, count, isolation):
        """The first values that a reader of this isolation gets."""
        return [read[2].decode() for read in self.client.read(topic, None, count, isolation_level=isolation)]

    def transactions(self):
        topic, producer = self.topic(), self.client.transactional(self.unique())
        sent = [[f"{name}{n}" for n in range(50)] for name in ["a", "lost", "c"]]
        for values, end in zip(sent, [producer.commit, producer.abort, producer.commit]):
            producer.begin(topic, values)
            end()
        equal(self.values(topic, 100, "read_committed"), sent[0] + sent[2], "committed records")
        equal(self.values(topic, 150, "read_uncommitted"), sum(sent, []), "all records")

    def transaction_offsets(self):
        source, target, group = self.topic(4), self.topic(), self.unique()
        producer, member = self.client.transactional(self.unique()), self.client.member(group, source)
        for rounds, (name, end) in enumerate([("v", producer.commit), ("lost", producer.abort)], 1):
            self.send(source, [f"{name}{n}" for n in range(40)])
            values = []
            wait(lambda: values.extend(member.poll()) or len(values) >= 40, "the group reads all")
            producer.begin(target, [value.decode() for value in values])
            producer.offsets(member, group, source, 4, 10 * rounds)
            end()
        member.close()
        equal(sorted(self.values(target, 40, "read_committed")), sorted(f"v{n}" for n in range(40)), "what was sent on")
        equal(self.client.committed(group, source, 4), [10] * 4, "committed offsets")

    def transaction_fencing(self):
        topic, identity, kept = self.topic(), self.unique(), [f"v{n}" for n in range(10)]
        first = self.client.transactional(identity)
        first.begin(topic, ["lost"] * 10)
        second = self.client.transactional(identity)
        second.begin(topic, kept)
        try:
            first.commit()
        except Exception as error:
            assert self.client.is_fenced(error), f"{type(error).__name__}: {error}"
        else:
            raise AssertionError("the first still commits")
        second.commit()
        equal(self.values(topic, 10, "read_committed"), kept, "committed records")

    def filled(self, count=120):
        topic, made = self.topic(), records("seek", count)
        self.client.produce(topic, made, "none", "all")
        return topic, made

    def seek_offset(self):
        topic, made = self.filled()
        equal(self.client.read(topic, 77, 1)[0][:3], (77, *made[77][:2]), "the first record")

    def seek_timestamp(self):
        topic, made = self.filled()
        equal(self.client.offset_at(topic, made[20][3]), 20, "a record's own time")
        equal(self.client.offset_at(topic, made[20][3] + 1), 21, "a time between two")
        equal(self.client.offset_at(topic, made[-1][3] + 10_000_000), None, "a time after all")

    def send(self, topic, values):
        for partition in range(4):
            batch = [(None, value.encode(), [], int(time.time() * 1000)) for value in values[partition::4]]
            self.client.produce(topic, batch, "none", "all", partition)

    def drained(self, topic, group, values):
        """A member that has read and committed these."""
        self.send(topic, values)
        member, seen = self.client.member(group, topic), []
        wait(lambda: seen.extend(member.poll()) or len(seen) >= len(values), "one member reads all")
        equal(sorted(seen), sorted(value.encode() for value in values), "what one member reads")
        member.commit()
        return member

    def group_two_members(self):
        topic, group = self.topic(4), self.unique()
        first = self.drained(topic, group, [f"v{n}" for n in range(200)])
        equal(first.assignment(), 4, "partitions of the only member")
        second, one, two = self.client.member(group, topic), [], []

        def turn():
            one.extend(first.poll())
            two.extend(second.poll())
            return True

        wait(lambda: turn() and first.assignment() == 2 and second.assignment() == 2, "two members share")
        equal(one + two, [], "what is read again after a commit")
        more = [f"w{n}" for n in range(100)]
        self.send(topic, more)
        wait(lambda: turn() and len(one) + len(two) >= 100, "both read")
        equal(sorted(one + two), sorted(value.encode() for value in more), "what both read")
        equal((len(one), len(two)), (50, 50), "the shares")
        first.commit()
        second.commit()
        second.close()
        wait(lambda: one.extend(first.poll()) or first.assignment() == 4, "the first has all again")
        first.close()

    def group_resume(self):
        topic, group = self.topic(4), self.unique()
        self.drained(topic, group, [f"v{n}" for n in range(80)]).close()
        self.send(topic, ["last"])
        member, rest = self.client.member(group, topic), []
        wait(lambda: rest.extend(member.poll()) or rest, "a record is read")
        equal(rest, [b"last"], "what is read after a resume")
        member.commit()
        member.close()
        equal(self.client.committed(group, topic, 4), [21, 20, 20, 20], "committed offsets")

    def group_admin(self):
        topic, group = self.topic(4), self.unique()
        member = self.drained(topic, group, ["v"] * 4)
        assert group in self.client.groups(), "it is listed"
        equal(self.client.members(group), 1, "members in its description")
        member.close()
        wait(lambda: self.client.members(group) == 0, "it is empty")
        self.client.delete_group(group)
        wait(lambda: group not in self.client.groups(), "it is deleted")

    def delete_records(self):
        topic, _ = self.filled()
        self.client.delete_records(topic, 30)
        equal(self.client.ends(topic), (30, 120), "the ends of the log")
        equal(self.client.read(topic, None, 1)[0][0], 30, "the first record from the beginning")

    def create_partitions(self):
        topic = self.topic()
        self.client.grow(topic, 3)
        wait(lambda: self.client.partitions(topic) == 3, "it has 3 partitions")

    def configs(self):
        topic = self.topic()
        wait(lambda: topic in self.client.topics(), "the topic is listed")
        self.client.set_config(topic, "retention.ms", "123456")
        wait(lambda: self.client.config(topic, "retention.ms") == "123456", "the config is read back")

    def delete_topic(self):
        topic = self.topic()
        wait(lambda: topic in self.client.topics(), "the topic is listed")
        self.client.delete(topic)
        wait(lambda: topic not in self.client.topics(), "the topic is deleted")


def attempt(run):
    """The outcome of one feature, on a thread that may hang."""
    outcome = []

    def body():
        try:
            run()
            outcome.append("ok")
        except Unsupported as why:
            outcome.append(f"unsupported\t{why}")
        except BaseException as error:
            traceback.print_exc()
            outcome.append("failed\t" + " ".join(f"{type(error).__name__}: {error}".split())[:300])

    thread = threading.Thread(target=body, daemon=True)
    thread.start()
    thread.join(FEATURE_SECONDS)
    return outcome[0] if outcome else f"failed\tno end within {FEATURE_SECONDS} s"


def print_records(client: Any, specs: list[str]) -> None:
    """Prints the first committed records of each TOPIC:COUNT."""
    for topic, count in (spec.split(":") for spec in specs):
        for offset, key, value, *_ in client.read(topic, None, int(count), isolation_level="read_committed"):
            print(offset, key.decode(), value.decode(), sep="\t", flush=True)


def main():
    name, address, wanted = sys.argv[1], sys.argv[2], sys.argv[3:]
    module = importlib.import_module(MODULES[name])
    if wanted[:1] == ["--read"]:
        print_records(module.Client(address), wanted[1:])
        os._exit(0)
    print(f"version\t{module.version()}", flush=True)
    features = ["create-topic", *[f"produce-{codec}" for codec in CODECS], "idempotence", "transactions",
                "transaction-offsets", "transaction-fencing", "seek-offset", "seek-timestamp", "group-two-members", "group-resume",
                "group-admin", "delete-records", "create-partitions", "configs", "delete-topic"]
    last_pass = time.monotonic()
    for feature in features:
        if wanted and feature not in wanted:
            continue

        def run():
            suite = Features(name, module.Client(address))
            if feature.startswith("produce-"):
                suite.produce(feature.removeprefix("produce-"))
            else:
                getattr(suite, feature.replace("-", "_"))()

        outcome = attempt(run) if time.monotonic() - last_pass < 140 else "failed\tno time is left"
        if outcome == "ok":
            last_pass = time.monotonic()
        print(f"{feature}\t{outcome}", flush=True)
    # Threads that hang, and clients that wait for a broker, do not keep the program.
    os._exit(0)


if __name__ == "__main__":
    main()
