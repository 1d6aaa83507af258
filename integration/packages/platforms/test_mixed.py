"""The two architectures replicate with each other, and open each other's data."""

import random
import time

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from systems import ARM, ARM_64K, LIMIT_S, X86

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
# Small records go through the journal, and large ones are written directly.
SIZES = [10, 100, 3_000, 150_000]


class Topic:
    """Remembers what was acknowledged in each of two partitions."""

    def __init__(self, servers, replicas):
        self.client, self.records = {"bootstrap.servers": servers, "log_level": 3}, [[], []]
        self.random = random.Random(1)
        admin = AdminClient(self.client)
        topic = NewTopic("t", 2, replica_assignment=replicas, config={"segment.bytes": 1 << 20})
        admin.create_topics([topic], request_timeout=LIMIT_S)["t"].result()

    def send(self, producer, records):
        def delivered(error, record):
            errors.append(error)
            records[record.partition()].append((record.offset(), record.value()))

        errors = []
        for partition in (0, 1):
            for size in SIZES:
                # Each codec can compress this to about a half.
                value = self.random.randbytes(size // 2) + bytes(size // 2)
                producer.produce("t", value, partition=partition, on_delivery=delivered)
        producer.flush(LIMIT_S)
        assert errors == [None] * 2 * len(SIZES)

    def write(self):
        """Writes with each codec, then aborts one transaction and commits another."""
        for codec in CODECS:
            self.send(Producer({**self.client, "enable.idempotence": True, "compression.type": codec}), self.records)
        producer = Producer({**self.client, "transactional.id": "writer"})
        producer.init_transactions(LIMIT_S)
        producer.begin_transaction()
        self.send(producer, [[], []])
        producer.abort_transaction(LIMIT_S)
        producer.begin_transaction()
        self.send(producer, self.records)
        consumer = self.consumer()
        producer.send_offsets_to_transaction(self.ends(), consumer.consumer_group_metadata(), LIMIT_S)
        producer.commit_transaction(LIMIT_S)
        consumer.close()
        # This also waits for the transaction's markers.
        self.check()

    def ends(self):
        return [TopicPartition("t", index, it[-1][0] + 1) for index, it in enumerate(self.records)]

    def consumer(self):
        return Consumer({**self.client, "group.id": "reader", "enable.auto.commit": False, "check.crcs": True})

    def check(self):
        """The committed records and the group's offsets are as acknowledged."""
        consumer, found = self.consumer(), [[], []]
        consumer.assign([TopicPartition("t", it, OFFSET_BEGINNING) for it in (0, 1)])
        for _ in range(sum(map(len, self.records))):
            record = consumer.poll(LIMIT_S)
            assert record is not None and record.error() is None
            found[record.partition()].append((record.offset(), record.value()))
        assert found == self.records
        committed = consumer.committed(self.ends(), LIMIT_S)
        assert [it.offset for it in committed] == [it.offset for it in self.ends()]
        consumer.close()

    def await_full_isrs(self):
        """Also those of the coordinators' topics."""
        admin, deadline = AdminClient(self.client), time.monotonic() + LIMIT_S
        while True:
            topics = admin.list_topics(timeout=LIMIT_S).topics
            partitions = [it for topic in topics.values() for it in topic.partitions.values()]
            if "t" in topics and all(len(it.isrs) == len(it.replicas) for it in partitions):
                return
            assert time.monotonic() < deadline
            admin.poll(0.2)

    def leaders(self):
        partitions = AdminClient(self.client).list_topics("t", LIMIT_S).topics["t"].partitions
        return [partitions[it].leader for it in (0, 1)]


@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize("first, second", [(X86, ARM), (ARM, X86), (X86, ARM_64K), (ARM_64K, X86)], ids=str)
def test_a_data_directory_moves_to_the_other_architecture_and_back(kelda, serve, first, second, end):
    node = serve(kelda(first)).ready()
    topic = Topic("localhost:9092", [[1], [1]])
    for system in (second, first):
        topic.write()
        getattr(node, end)()
        node = serve(kelda(system)).ready()
        topic.check()
    node.stop()


@pytest.mark.parametrize("controller, arm", [(X86, ARM), (ARM, ARM), (X86, ARM_64K), (ARM_64K, ARM_64K)], ids=str)
def test_each_architecture_follows_the_other_and_takes_over(kelda, serve, controller, arm):
    systems = {1: X86, 2: arm, 3: controller}

    def start(node):
        is_broker = node != 3
        return serve(kelda(systems[node]), {
            "node.id": node,
            "log.dirs": f"data-{node}",
            "process.roles": "broker" if is_broker else "controller",
            "listeners": f"{'PLAINTEXT' if is_broker else 'CONTROLLER'}://127.0.0.1:919{node}",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": "3@127.0.0.1:9193",
            "offsets.topic.replication.factor": 2,
            "transaction.state.log.replication.factor": 2,
            # Below the minimum, a new leader could not advance its high watermark.
            "transaction.state.log.min.isr": 1,
            "min.insync.replicas": 1,
        })

    nodes = {it: start(it) for it in systems}
    for node in nodes.values():
        node.ready()
    topic = Topic("127.0.0.1:9191,127.0.0.1:9192", [[1, 2], [2, 1]])
    for stopped, survivor in [(1, 2), (2, 1)]:
        topic.await_full_isrs()
        assert stopped in topic.leaders()
        topic.write()
        topic.await_full_isrs()
        nodes[stopped].stop()
        topic.check()
        assert topic.leaders() == [survivor, survivor]
        nodes[stopped] = start(stopped).ready()
    topic.await_full_isrs()
