"""confluent-kafka, over librdkafka."""

import confluent_kafka
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic,
)

import security

PATIENCE = 30


def version():
    return f"confluent-kafka {confluent_kafka.version()}, librdkafka {confluent_kafka.libversion()[0]}"


def result(futures):
    for future in futures.values():
        return future.result(PATIENCE)


class Member:
    def __init__(self, consumer, topic):
        self.consumer = consumer
        consumer.subscribe([topic])

    def poll(self):
        message = self.consumer.poll(0.05)
        return [] if message is None or message.error() else [message.value()]

    def assignment(self):
        return len(self.consumer.assignment())

    def commit(self):
        self.consumer.commit(asynchronous=False)

    def close(self):
        self.consumer.close()


class Transactional:
    def __init__(self, settings, identity):
        self.producer = Producer({**settings, "transactional.id": identity, "linger.ms": 20})
        self.producer.init_transactions(PATIENCE)

    def begin(self, topic, values):
        self.producer.begin_transaction()
        for value in values:
            self.producer.produce(topic, value, partition=0)
        assert self.producer.flush(PATIENCE) == 0, "not all is sent"

    def offsets(self, member, group, topic, partitions, offset):
        offsets = [TopicPartition(topic, n, offset) for n in range(partitions)]
        self.producer.send_offsets_to_transaction(offsets, member.consumer.consumer_group_metadata(), PATIENCE)

    def commit(self):
        self.producer.commit_transaction(PATIENCE)

    def abort(self):
        self.producer.abort_transaction(PATIENCE)


class Client:
    def __init__(self, address):
        self.settings = {"bootstrap.servers": address, **security.librdkafka()}
        self.admin = AdminClient(self.settings)

    def consumer(self, **extra):
        config = {"group.id": "unused", "enable.auto.commit": False, "check.crcs": True, "fetch.wait.max.ms": 50}
        return Consumer({**self.settings, **config, **{name.replace("_", "."): value for name, value in extra.items()}})

    def create(self, topic, partitions):
        result(self.admin.create_topics([NewTopic(topic, partitions, 1)]))

    def delete(self, topic):
        result(self.admin.delete_topics([topic]))

    def topics(self):
        return self.admin.list_topics(timeout=PATIENCE).topics

    def partitions(self, topic):
        described = result(self.admin.describe_topics(confluent_kafka.TopicCollection([topic])))
        return len(described.partitions)

    def grow(self, topic, count):
        result(self.admin.create_partitions([NewPartitions(topic, count)]))

    def produce(self, topic, made, codec, acks, partition=0):
        producer = Producer({**self.settings, "compression.type": codec, "acks": acks, "linger.ms": 20, "enable.idempotence": acks == "all"})
        offsets = [None] * len(made)

        def noted(n):
            def delivered(error, message):
                assert error is None, error
                offsets[n] = message.offset()
            return delivered

        for n, (key, value, headers, timestamp) in enumerate(made):
            producer.produce(topic, value, key, partition, headers=headers, timestamp=timestamp, on_delivery=noted(n))
        assert producer.flush(PATIENCE) == 0, "not all was delivered"
        return offsets

    def read(self, topic, offset, count, **settings):
        consumer, got = self.consumer(**settings), []
        consumer.assign([TopicPartition(topic, 0, confluent_kafka.OFFSET_BEGINNING if offset is None else offset)])
        while len(got) < count:
            message = consumer.poll(PATIENCE)
            assert message is not None, f"only {len(got)} of {count} records"
            assert message.error() is None, message.error()
            got.append((message.offset(), message.key(), message.value(), message.headers() or [], message.timestamp()[1]))
        consumer.close()
        return got

    def ends(self, topic):
        consumer = self.consumer()
        ends = consumer.get_watermark_offsets(TopicPartition(topic, 0), timeout=PATIENCE)
        consumer.close()
        return ends

    def offset_at(self, topic, timestamp):
        consumer = self.consumer()
        found = consumer.offsets_for_times([TopicPartition(topic, 0, timestamp)], timeout=PATIENCE)[0].offset
        consumer.close()
        return None if found == confluent_kafka.OFFSET_END else found

    def transactional(self, identity):
        return Transactional(self.settings, identity)

    def is_fenced(self, error):
        return isinstance(error, confluent_kafka.KafkaException) and error.args[0].code() == confluent_kafka.KafkaError._FENCED

    def member(self, group, topic):
        settings = {"session_timeout_ms": 10_000, "heartbeat_interval_ms": 500, "auto_offset_reset": "earliest"}
        return Member(self.consumer(group_id=group, **settings), topic)

    def committed(self, group, topic, count):
        asked = ConsumerGroupTopicPartitions(group, [TopicPartition(topic, n) for n in range(count)])
        return [partition.offset for partition in result(self.admin.list_consumer_group_offsets([asked])).topic_partitions]

    def groups(self):
        return {group.group_id for group in self.admin.list_consumer_groups().result(PATIENCE).valid}

    def members(self, group):
        return len(result(self.admin.describe_consumer_groups([group])).members)

    def delete_group(self, group):
        result(self.admin.delete_consumer_groups([group]))

    def delete_records(self, topic, offset):
        result(self.admin.delete_records([TopicPartition(topic, 0, offset)]))

    def set_config(self, topic, name, value):
        entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=[entry])
        result(self.admin.incremental_alter_configs([resource]))

    def config(self, topic, name):
        return result(self.admin.describe_configs([ConfigResource(ConfigResource.Type.TOPIC, topic)]))[name].value
