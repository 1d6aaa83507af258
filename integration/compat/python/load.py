"""The load that README.md describes: load.py CLIENT ADDRESS --load PAUSE_MS ROLE..."""

import asyncio
import importlib
import itertools
import os
import sys
import threading
import time
from contextlib import closing

ABORT_INTERVAL = 5
HEARTBEAT_MS = 300


class Confluent:
    """Each library's class adapts its producer and consumer to the calls of Role."""

    fetches_stable_offsets = True

    def __init__(self, address, report):
        self.kafka, self.report = importlib.import_module("confluent_kafka"), report
        self.settings = {"bootstrap.servers": address, "error_cb": self.on_error}

    def on_error(self, error):
        if error.fatal():
            raise self.kafka.KafkaException(error)
        self.report("error", self.kafka.KafkaException(error))

    def kind(self, error):
        return error.args[0].name() if isinstance(error, self.kafka.KafkaException) else type(error).__name__

    def is_recoverable(self, error):
        return isinstance(error, self.kafka.KafkaException) and not error.args[0].fatal()

    def call(self, method, *arguments):
        """librdkafka asks the application to repeat a call after a retriable error."""
        while True:
            try:
                return method(*arguments)
            except self.kafka.KafkaException as error:
                if not error.args[0].retriable():
                    raise
                self.report("error", error)

    def producer(self, transactional_id):
        own = {"transactional.id": transactional_id} if transactional_id else {"enable.idempotence": True}
        return self.kafka.Producer({**self.settings, **own})

    def init(self, producer):
        self.call(producer.init_transactions)

    def send(self, producer, topic, values):
        errors = []
        for value in values:
            producer.produce(topic, value, value, on_delivery=lambda error, _: errors.append(error))
        producer.flush()
        for error in filter(None, errors):
            raise self.kafka.KafkaException(error)

    def send_offsets(self, producer, consumer, _group, offsets):
        offsets = [self.kafka.TopicPartition(*partition, offset) for partition, offset in offsets.items()]
        self.call(producer.send_offsets_to_transaction, offsets, consumer.consumer_group_metadata())

    def consumer(self, topic, protocol, **settings):
        if protocol == "consumer":
            del settings["heartbeat_interval_ms"]
        settings = {name.replace("_", "."): value for name, value in settings.items()}
        consumer = self.kafka.Consumer({**self.settings, **settings, "group.protocol": protocol})
        consumer.subscribe([topic])
        return consumer

    def poll(self, consumer):
        records, message = [], consumer.poll(1)
        while message is not None:
            if message.error():
                self.on_error(message.error())
            else:
                records.append((message.partition(), message.offset(), message.value()))
            message = consumer.poll(0)
        return records

    def commit(self, consumer):
        consumer.commit(asynchronous=False)

    def close(self, client):
        client.close()


class KafkaPython:
    fetches_stable_offsets = True

    def __init__(self, address, _report):
        self.kafka, self.address = importlib.import_module("kafka"), address

    def kind(self, error):
        name, cause = type(error).__name__, error.__cause__ or error.__context__
        if name == "KafkaError" and cause:
            return self.kind(cause)
        return str(error) if name == "KafkaError" else name

    def is_recoverable(self, error):
        return getattr(error, "retriable", False)

    def call(self, method, *arguments):
        return method(*arguments)

    def producer(self, transactional_id):
        return self.kafka.KafkaProducer(bootstrap_servers=self.address, enable_idempotence=True, transactional_id=transactional_id)

    def init(self, producer):
        producer.init_transactions()

    def send(self, producer, topic, values):
        for future in [producer.send(topic, value, value) for value in values]:
            future.get()

    def send_offsets(self, producer, consumer, _group, offsets):
        offsets = {self.kafka.TopicPartition(*at): self.kafka.OffsetAndMetadata(offset, "", -1) for at, offset in offsets.items()}
        producer.send_offsets_to_transaction(offsets, consumer.group_metadata())

    def consumer(self, topic, _protocol, **settings):
        return self.kafka.KafkaConsumer(topic, bootstrap_servers=self.address, **settings)

    def poll(self, consumer):
        return flatten(consumer.poll(timeout_ms=1000))

    def commit(self, consumer):
        self.call(consumer.commit)

    def close(self, client):
        client.close()


class Aiokafka(KafkaPython):
    fetches_stable_offsets = False

    def __init__(self, address, _report):
        self.kafka, self.address, self.loop = importlib.import_module("aiokafka"), address, asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def call(self, method, *arguments):
        return asyncio.run_coroutine_threadsafe(method(*arguments), self.loop).result()

    def start(self, kind, *topics, **settings):
        async def start():
            client = kind(*topics, bootstrap_servers=self.address, **settings)
            try:
                await client.start()
            except Exception:
                await client.stop()
                raise
            return client

        return self.call(start)

    def producer(self, transactional_id):
        return self.start(self.kafka.AIOKafkaProducer, enable_idempotence=True, transactional_id=transactional_id)

    def init(self, producer):
        """start() has initialized the transactions."""

    def send(self, producer, topic, values):
        async def send():
            await asyncio.gather(*[await producer.send(topic, value, value) for value in values])

        self.call(send)

    def send_offsets(self, producer, _consumer, group, offsets):
        offsets = {self.kafka.TopicPartition(*partition): offset for partition, offset in offsets.items()}
        self.call(producer.send_offsets_to_transaction, offsets, group)

    def consumer(self, topic, _protocol, **settings):
        return self.start(self.kafka.AIOKafkaConsumer, topic, **settings)

    def poll(self, consumer):
        return flatten(self.call(lambda: consumer.getmany(timeout_ms=1000)))

    def close(self, client):
        self.call(client.stop)


def flatten(polled):
    return [(record.partition, record.offset, record.value) for records in polled.values() for record in records]


LIBRARIES = {"confluent-kafka": Confluent, "kafka-python": KafkaPython, "aiokafka": Aiokafka}


class Role:
    def __init__(self, client, address, pause, name):
        self.library, self.pause, self.name = LIBRARIES[client](address, self.report), pause, name
        self.input, self.output, self.id = f"{client}-input", f"{client}-output", f"{client}-{name}"
        self.numbers, self.open = itertools.count(time.time_ns() // 1000), []

    def print(self, *fields):
        os.write(1, ("\t".join([self.name, *fields]).replace("\n", " ") + "\n").encode())

    def report(self, severity, error):
        self.print(severity, self.library.kind(error), repr(error))

    def run(self):
        while True:
            time.sleep(self.pause)
            with closing(self):
                try:
                    {"producer": self.produce, "transform": self.transform}.get(self.name, self.consume)()
                except Exception as error:
                    self.report("fatal", error)

    def close(self):
        while self.open:
            self.succeeds(lambda: self.library.close(self.open.pop()))

    @staticmethod
    def succeeds(cleanup):
        """A cleanup that fails only repeats the error that caused it."""
        try:
            cleanup()
        except Exception:
            return False
        return True

    def producer(self, transactional_id):
        self.open.append(self.library.producer(transactional_id))
        return self.open[-1]

    def member(self, protocol, isolation_level):
        self.open.append(self.library.consumer(
            self.input, protocol, group_id=self.id, enable_auto_commit=False, auto_offset_reset="earliest",
            heartbeat_interval_ms=HEARTBEAT_MS, isolation_level=isolation_level,
        ))
        return self.open[-1]

    def produce(self):
        producer = self.producer(None)
        for value in map(str, self.numbers):
            try:
                self.library.send(producer, self.input, [value.encode()])
                self.print("acked", value)
            except Exception as error:
                if not self.library.is_recoverable(error):
                    raise
                self.report("error", error)
            time.sleep(self.pause)

    def consume(self):
        consumer = self.member(self.name, "read_uncommitted")
        while True:
            records = self.library.poll(consumer)
            for _, _, value in records:
                self.print("consumed", value.decode())
            try:
                if records:
                    self.library.commit(consumer)
            except Exception as error:
                self.report("error", error)

    def transform(self):
        """Returns after a failed transaction, so that a new consumer resumes at the committed offsets."""
        library, offsets = self.library, {}
        producer = self.producer(self.id)
        library.init(producer)
        consumer = self.member("classic", "read_committed")

        def write(values, end):
            library.call(producer.begin_transaction)
            library.send(producer, self.output, values)
            library.send_offsets(producer, consumer, self.id, offsets)
            library.call(end)

        for count in itertools.count(1):
            values = self.take(consumer, offsets)
            try:
                if count % ABORT_INTERVAL == 0:
                    write([b"aborted"], producer.abort_transaction)
                write(values, producer.commit_transaction)
                self.print("committed", str(len(values)))
            except Exception as error:
                if not self.succeeds(lambda: library.call(producer.abort_transaction)):
                    raise
                self.report("error", error)
                return

    def take(self, consumer, offsets):
        """Waits for records, and advances the offsets past them."""
        values = []
        while not values:
            for partition, offset, value in self.library.poll(consumer):
                # Without KIP-447, a rebalance can return to the offset before the last transaction.
                if self.library.fetches_stable_offsets or offset >= offsets.get((self.input, partition), 0):
                    offsets[self.input, partition] = offset + 1
                    values.append(value)
        return values


if __name__ == "__main__":
    client_name, bootstrap, _, pause_ms, *roles = sys.argv[1:]
    threads = [threading.Thread(target=Role(client_name, bootstrap, int(pause_ms) / 1000, role).run) for role in roles]
    for thread in threads:
        thread.start()
    # asyncio's executor refuses work once the main thread has ended.
    threads[0].join()
