"""aiokafka, driven from a loop of its own."""

import asyncio
import threading
import time

import aiokafka
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.abc import AbstractTokenProvider
from aiokafka.admin import AIOKafkaAdminClient, NewPartitions, NewTopic, RecordsToDelete
from aiokafka.admin.config_resource import ConfigResource, ConfigResourceType
from aiokafka.errors import ProducerFenced

import security
from unsupported import Unsupported

PATIENCE = 30


class Token(AbstractTokenProvider):
    def __init__(self, value):
        self.value = value

    async def token(self):
        return self.value


SECURITY = security.keywords(Token)


def version():
    return f"aiokafka {aiokafka.__version__}"


class Member:
    def __init__(self, client, consumer, topic):
        self.client, self.consumer = client, consumer
        consumer.subscribe([topic])

    def poll(self):
        polled = self.client.run(self.consumer.getmany(timeout_ms=50))
        return [message.value for messages in polled.values() for message in messages]

    def assignment(self):
        return len(self.consumer.assignment())

    def commit(self):
        self.client.run(self.consumer.commit())

    def close(self):
        self.client.run(self.consumer.stop())


class Transactional:
    def __init__(self, client, identity):
        self.run = client.run
        self.producer = client.run(client.started(lambda: AIOKafkaProducer(
            bootstrap_servers=client.address, **SECURITY, transactional_id=identity, linger_ms=20,
        )))

    def begin(self, topic, values):
        async def send():
            await self.producer.begin_transaction()
            for future in [await self.producer.send(topic, value.encode(), partition=0) for value in values]:
                await future

        self.run(send())

    def offsets(self, member, group, topic, partitions, offset):
        offsets = {TopicPartition(topic, n): offset for n in range(partitions)}
        self.run(self.producer.send_offsets_to_transaction(offsets, group))

    def commit(self):
        self.run(self.producer.commit_transaction())

    def abort(self):
        self.run(self.producer.abort_transaction())


class Client:
    def __init__(self, address):
        self.address, self.loop = address, asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()
        self.admin = self.run(self.started(lambda: AIOKafkaAdminClient(bootstrap_servers=address, **SECURITY)))

    def run(self, work):
        return asyncio.run_coroutine_threadsafe(work, self.loop).result(PATIENCE)

    @staticmethod
    async def started(make):
        """Its objects want to be made within the loop."""
        made = make()
        await made.start()
        return made

    def consumer(self, **settings):
        settings = {"bootstrap_servers": self.address, **SECURITY, "enable_auto_commit": False, "fetch_max_wait_ms": 50, **settings}
        return self.run(self.started(lambda: AIOKafkaConsumer(**settings)))

    def create(self, topic, partitions):
        self.run(self.admin.create_topics([NewTopic(topic, partitions, 1)]))

    def delete(self, topic):
        self.run(self.admin.delete_topics([topic]))

    def topics(self):
        return self.run(self.admin.list_topics())

    def partitions(self, topic):
        return len(self.run(self.admin.describe_topics([topic]))[0]["partitions"])

    def grow(self, topic, count):
        self.run(self.admin.create_partitions({topic: NewPartitions(count)}))

    def produce(self, topic, made, codec, acks, partition=0):
        producer = self.run(self.started(lambda: AIOKafkaProducer(
            bootstrap_servers=self.address, **SECURITY, compression_type=None if codec == "none" else codec, linger_ms=20,
            acks=acks if acks == "all" else int(acks), enable_idempotence=acks == "all",
        )))

        async def send():
            sent = [
                await producer.send(topic, value, key, partition, timestamp, headers)
                for key, value, headers, timestamp in made
            ]
            return [getattr(await future, "offset", None) for future in sent]

        offsets = self.run(send())
        self.run(producer.stop())
        return offsets

    def read(self, topic, offset, count, **settings):
        consumer, partition, got = self.consumer(**settings), TopicPartition(topic, 0), []

        async def place():
            consumer.assign([partition])
            if offset is None:
                await consumer.seek_to_beginning(partition)
            else:
                consumer.seek(partition, offset)

        self.run(place())
        end = time.monotonic() + PATIENCE
        while len(got) < count:
            polled = self.run(consumer.getmany(partition, timeout_ms=1000))
            got += [(m.offset, m.key, m.value, list(m.headers), m.timestamp) for m in polled.get(partition, [])]
            assert time.monotonic() < end, f"only {len(got)} of {count} records"
        self.run(consumer.stop())
        return got

    def ends(self, topic):
        consumer, partition = self.consumer(), TopicPartition(topic, 0)
        low = self.run(consumer.beginning_offsets([partition]))[partition]
        high = self.run(consumer.end_offsets([partition]))[partition]
        self.run(consumer.stop())
        return low, high

    def offset_at(self, topic, timestamp):
        consumer, partition = self.consumer(), TopicPartition(topic, 0)
        found = self.run(consumer.offsets_for_times({partition: timestamp}))[partition]
        self.run(consumer.stop())
        return found and found.offset

    def transactional(self, identity):
        return Transactional(self, identity)

    def is_fenced(self, error):
        return isinstance(error, ProducerFenced)

    def member(self, group, topic):
        settings = {"session_timeout_ms": 10_000, "heartbeat_interval_ms": 500, "auto_offset_reset": "earliest"}
        return Member(self, self.consumer(group_id=group, **settings), topic)

    def committed(self, group, topic, count):
        found = self.run(self.admin.list_consumer_group_offsets(group))
        return [found[TopicPartition(topic, n)].offset for n in range(count)]

    def groups(self):
        return {group[0] for group in self.run(self.admin.list_consumer_groups())}

    def members(self, group):
        described = self.run(self.admin.describe_consumer_groups([group]))[0].groups[0]
        return len(described[-2] if isinstance(described[-1], int) else described[-1])

    def delete_group(self, group):
        raise Unsupported("its admin client cannot delete groups")

    def delete_records(self, topic, offset):
        self.run(self.admin.delete_records({TopicPartition(topic, 0): RecordsToDelete(before_offset=offset)}))

    def set_config(self, topic, name, value):
        self.run(self.admin.alter_configs([ConfigResource(ConfigResourceType.TOPIC, topic, {name: value})]))

    def config(self, topic, name):
        answer = self.run(self.admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, topic)]))[0]
        for entry in answer.resources[0][4]:
            if entry[0] == name:
                return entry[1]
