"""kafka-python."""

import queue
import threading

import kafka
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType, NewPartitions, NewTopic
from kafka.errors import InvalidProducerEpochError, ProducerFencedError
from kafka.net.sasl.oauth import AbstractTokenProvider
from kafka.structs import OffsetAndMetadata

import security

PATIENCE = 30


class Token(AbstractTokenProvider):
    def __init__(self, value):
        self.value = value

    def token(self):
        return self.value


SECURITY = security.keywords(Token)


def version():
    return f"kafka-python {kafka.__version__}"


class Member:
    """A consumer in a thread of its own: kafka-python forgets a rebalance that a short poll interrupts."""

    def __init__(self, make):
        self.values, self.commands, self.owned = queue.Queue(), queue.Queue(), 0
        threading.Thread(target=self.run, args=(make,), daemon=True).start()

    def run(self, make):
        consumer = make()
        while True:
            for messages in consumer.poll(timeout_ms=500).values():
                for message in messages:
                    self.values.put(message.value)
            self.owned = len(consumer.assignment())
            while not self.commands.empty():
                name, done = self.commands.get()
                getattr(consumer, name)()
                done.set()
                if name == "close":
                    return

    def ask(self, name):
        done = threading.Event()
        self.commands.put((name, done))
        assert done.wait(PATIENCE), f"{name} does not end"

    def poll(self):
        try:
            return [self.values.get(timeout=0.02)]
        except queue.Empty:
            return []

    def assignment(self):
        return self.owned

    def commit(self):
        self.ask("commit")

    def close(self):
        self.ask("close")


class Transactional:
    def __init__(self, address, identity):
        self.producer = KafkaProducer(bootstrap_servers=address, **SECURITY, transactional_id=identity, linger_ms=20)
        self.producer.init_transactions()

    def begin(self, topic, values):
        self.producer.begin_transaction()
        sent = [self.producer.send(topic, value.encode(), partition=0) for value in values]
        for future in sent:
            future.get(PATIENCE)

    def offsets(self, member, group, topic, partitions, offset):
        offsets = {TopicPartition(topic, n): OffsetAndMetadata(offset, "", -1) for n in range(partitions)}
        self.producer.send_offsets_to_transaction(offsets, group)

    def commit(self):
        self.producer.commit_transaction()

    def abort(self):
        self.producer.abort_transaction()


class Client:
    def __init__(self, address):
        self.address = address
        self.admin = KafkaAdminClient(bootstrap_servers=address, **SECURITY, bootstrap_timeout_ms=20_000)

    def consumer(self, **settings):
        return KafkaConsumer(bootstrap_servers=self.address, **SECURITY, fetch_max_wait_ms=50, enable_auto_commit=False, **settings)

    def create(self, topic, partitions):
        self.admin.create_topics([NewTopic(name=topic, num_partitions=partitions, replication_factor=1)])

    def delete(self, topic):
        self.admin.delete_topics([topic])

    def topics(self):
        return self.admin.list_topics()

    def partitions(self, topic):
        return len(self.admin.describe_topics([topic])[0]["partitions"])

    def grow(self, topic, count):
        self.admin.create_partitions({topic: NewPartitions(count)})

    def produce(self, topic, made, codec, acks, partition=0):
        producer = KafkaProducer(
            bootstrap_servers=self.address, **SECURITY, compression_type=None if codec == "none" else codec, linger_ms=20,
            acks=acks if acks == "all" else int(acks), enable_idempotence=acks == "all",
        )
        sent = [
            producer.send(topic, value, key, headers, partition=partition, timestamp_ms=timestamp)
            for key, value, headers, timestamp in made
        ]
        offsets = [future.get(PATIENCE).offset for future in sent]
        producer.close()
        return offsets

    def read(self, topic, offset, count, **settings):
        consumer, partition, got = self.consumer(**settings), TopicPartition(topic, 0), []
        consumer.assign([partition])
        if offset is None:
            consumer.seek_to_beginning(partition)
        else:
            consumer.seek(partition, offset)
        while len(got) < count:
            polled = consumer.poll(timeout_ms=PATIENCE * 1000)
            assert polled, f"only {len(got)} of {count} records"
            got += [(m.offset, m.key, m.value, list(m.headers), m.timestamp) for m in polled[partition]]
        consumer.close()
        return got

    def ends(self, topic):
        consumer, partition = self.consumer(), TopicPartition(topic, 0)
        ends = consumer.beginning_offsets([partition])[partition], consumer.end_offsets([partition])[partition]
        consumer.close()
        return ends

    def offset_at(self, topic, timestamp):
        consumer, partition = self.consumer(), TopicPartition(topic, 0)
        found = consumer.offsets_for_times({partition: timestamp})[partition]
        consumer.close()
        return found and found.offset

    def transactional(self, identity):
        return Transactional(self.address, identity)

    def is_fenced(self, error):
        return isinstance(error, (ProducerFencedError, InvalidProducerEpochError))

    def member(self, group, topic):
        settings = {"session_timeout_ms": 10_000, "heartbeat_interval_ms": 500, "auto_offset_reset": "earliest"}

        def make():
            consumer = self.consumer(group_id=group, **settings)
            consumer.subscribe([topic])
            return consumer

        return Member(make)

    def committed(self, group, topic, count):
        found = self.admin.list_group_offsets(group)
        found = found.get(group, found)
        return [found[TopicPartition(topic, n)].offset for n in range(count)]

    def groups(self):
        return {group["group_id"] for group in self.admin.list_groups()}

    def members(self, group):
        return len(self.admin.describe_groups([group])[group]["members"])

    def delete_group(self, group):
        self.admin.delete_groups([group])

    def delete_records(self, topic, offset):
        self.admin.delete_records({TopicPartition(topic, 0): offset})

    def set_config(self, topic, name, value):
        self.admin.alter_configs([ConfigResource(ConfigResourceType.TOPIC, topic, {name: value})])

    def config(self, topic, name):
        found = self.admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, topic)])
        return found["topic"][topic][name]["value"]
