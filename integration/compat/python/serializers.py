"""The checks of registry-features.tsv with Confluent's serializers: serializers.py CLIENT ADDRESS [FEATURE...]"""

import base64
import json
import os
import sys
import time
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pool, json_format, message_factory, timestamp_pb2
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import Message

import confluent_client
import security
from driver import attempt, equal

Record = dict[str, Any]
Config = dict[str, bool]

# The fields of a record determine its schema.
FIRST: Record = {"item": "skyr ð", "amount": 3}
WIDER: Record = {**FIRST, "note": "chilled"}
RETYPED: Record = {**FIRST, "amount": "three"}
NESTED: Record = {**FIRST, "customer": {"city": "Vík"}}

LOGIN: dict[str, str] = json.loads(Path(security.DIRECTORY, "settings.json").read_text()) if security.DIRECTORY else {}


def registry(password: str | None = LOGIN.get("password")) -> SchemaRegistryClient:
    """A new client, whose cache is empty."""
    login = {"basic.auth.user.info": f"{LOGIN['user']}:{password}"} if password else {}
    return SchemaRegistryClient({"url": os.environ["COMPAT_REGISTRY"], "ssl.ca.location": LOGIN.get("ca"), **login})


def refusal(status: int, call: Callable[[], object]) -> str:
    """The message of the error with which the registry must reject the call."""
    try:
        call()
    except SchemaRegistryError as error:
        equal(error.http_status_code, status, str(error))
        return error.error_message
    raise AssertionError(f"expected status {status}, but the call succeeded")


def schema_id(data: bytes) -> int:
    return int.from_bytes(data[1:5], "big")


class Checks:
    """The checks on one new topic. A subclass supplies the format."""

    def __init__(self, name: str, kafka: confluent_client.Client) -> None:
        self.kafka, self.topic = kafka, f"{name}-{uuid.uuid4().hex[:8]}"
        self.subject = f"{self.topic}-value"
        self.context = SerializationContext(self.topic, MessageField.VALUE)
        kafka.create(self.topic, 1)

    def schema(self, record: Record) -> Schema:
        raise NotImplementedError

    def encode(self, record: Record, config: Config | None = None) -> bytes:
        raise NotImplementedError

    def decode(self, data: bytes, expected: Record) -> Record:
        raise NotImplementedError

    def with_customer(self, kind: str, order: Record, name: str, customer: Record | None) -> Schema:
        """The schema `order`, with a reference to `customer` if that is given."""
        if customer is None:
            return Schema(json.dumps(order), kind)
        subject = f"{self.topic}-customer"
        registry().register_schema(subject, Schema(json.dumps(customer), kind))
        return Schema(json.dumps(order), kind, [SchemaReference(name, subject, 1)])

    def round_trip(self, values: list[bytes], records: list[Record], versions: list[int]) -> None:
        """Sends the values through the topic, and checks their content and their schemas' versions."""
        self.kafka.produce(self.topic, [(None, it, [], int(time.time() * 1000)) for it in values], "none", "1")
        consumed = self.kafka.read(self.topic, 0, len(values), group_id=self.topic)
        for (_, _, value, *_), record, version in zip(consumed, records, versions, strict=True):
            equal(self.decode(value, record), record, "the decoded record")
            equal(schema_id(value), registry().get_version(self.subject, version).schema_id, "the schema id")
        equal(registry().get_versions(self.subject), sorted(set(versions)), "the versions")

    def register(self) -> None:
        self.round_trip([self.encode(FIRST), self.encode(FIRST)], [FIRST, FIRST], [1, 1])

    def references(self) -> None:
        self.round_trip([self.encode(NESTED)], [NESTED], [1])
        equal(len(registry().get_latest_version(self.subject).schema.references), 1, "the references")

    def evolution(self) -> None:
        first = self.encode(FIRST)
        equal(registry().test_compatibility(self.subject, self.schema(WIDER)), True, "compatible")
        self.round_trip([first, self.encode(WIDER)], [FIRST, WIDER], [1, 2])

    def rejection(self) -> None:
        self.encode(FIRST)
        equal(registry().test_compatibility(self.subject, self.schema(RETYPED)), False, "compatible")
        message = refusal(409, lambda: self.encode(RETYPED))
        assert "amount" in message, message
        equal(registry().get_versions(self.subject), [1], "the versions")

    def latest(self) -> None:
        first = self.encode(FIRST)
        self.encode(WIDER)
        latest = self.encode(WIDER, {"auto.register.schemas": False, "use.latest.version": True})
        self.round_trip([first, latest], [FIRST, WIDER], [1, 2])

    def lookup(self) -> None:
        config = {"auto.register.schemas": False}
        self.register_source()
        refusal(404, lambda: self.encode(WIDER, config))
        self.round_trip([self.encode(FIRST, config)], [FIRST], [1])

    def register_source(self) -> None:
        """Registers the schema of FIRST as a deployment pipeline would: from a formatted source file."""
        schema = self.schema(FIRST)
        source = json.dumps(json.loads(schema.schema_str), indent=2)
        registry().register_schema(self.subject, Schema(source, schema.schema_type))

    def access(self) -> None:
        refusal(401, registry("wrong").get_subjects)
        refusal(403, lambda: registry().register_schema(f"other-{self.subject}", self.schema(FIRST)))


class Avro(Checks):
    def schema(self, record: Record) -> Schema:
        types = {str: {"type": "string", "default": ""}, int: {"type": "int"}, dict: {"type": "shop.Customer"}}
        fields = [{"name": name, **types[type(value)]} for name, value in record.items()]
        order = {"type": "record", "name": "Order", "namespace": "shop", "fields": fields}
        customer = {**order, "name": "Customer", "fields": [{"name": "city", "type": "string"}]}
        return self.with_customer("AVRO", order, "shop.Customer", customer if "customer" in record else None)

    def encode(self, record: Record, config: Config | None = None) -> bytes:
        return AvroSerializer(registry(), self.schema(record), conf=config)(record, self.context)

    def decode(self, data: bytes, expected: Record) -> Record:
        return AvroDeserializer(registry())(data, self.context)


class Json(Checks):
    def schema(self, record: Record) -> Schema:
        types = {str: {"type": "string"}, int: {"type": "integer"}, dict: {"$ref": "customer.json"}}
        properties = {name: types[type(value)] for name, value in record.items()}
        order = {"title": "Order", "type": "object", "properties": properties, "additionalProperties": False}
        customer = {**order, "title": "Customer", "properties": {"city": types[str]}}
        return self.with_customer("JSON", order, "customer.json", customer if "customer" in record else None)

    def encode(self, record: Record, config: Config | None = None) -> bytes:
        return JSONSerializer(self.schema(record), registry(), conf=config)(record, self.context)

    def decode(self, data: bytes, expected: Record) -> Record:
        return JSONDeserializer(None, schema_registry_client=registry())(data, self.context)


class Protobuf(Checks):
    """Order is the second message of its file, so records carry a message index. Customer imports a built-in file."""

    def message(self, record: Record) -> type[Message]:
        """The class that protoc would generate."""
        pool = descriptor_pool.DescriptorPool()
        pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)

        def add(file: str, imports: list[str], messages: dict[str, dict[str, Record]]) -> None:
            header = {"name": f"{self.topic}/{file}", "package": "shop", "syntax": "proto3"}
            descriptor = FileDescriptorProto(**header, dependency=imports)
            for message, fields in messages.items():
                added = descriptor.message_type.add(name=message)
                for number, (name, kind) in enumerate(fields.items(), 1):
                    added.field.add(name=name, number=number, label="LABEL_OPTIONAL", **kind)
            pool.AddSerializedFile(descriptor.SerializeToString())

        customer = {"type": "TYPE_MESSAGE", "type_name": ".shop.Customer"}
        since = {"type": "TYPE_MESSAGE", "type_name": ".google.protobuf.Timestamp"}
        types = {str: {"type": "TYPE_STRING"}, int: {"type": "TYPE_INT32"}, dict: customer}
        add("customer.proto", [timestamp_pb2.DESCRIPTOR.name], {"Customer": {"city": types[str], "since": since}})
        imports = [f"{self.topic}/customer.proto"] if "customer" in record else []
        add("order.proto", imports, {"Ping": {}, "Order": {name: types[type(it)] for name, it in record.items()}})
        return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))

    def schema(self, record: Record) -> Schema:
        return Schema(base64.b64encode(self.message(record).DESCRIPTOR.file.serialized_pb).decode(), "PROTOBUF")

    def register_source(self) -> None:
        source = 'syntax = "proto3"; package shop; message Ping {} message Order { string item = 1; int32 amount = 2; }'
        registry().register_schema(self.subject, Schema(source, "PROTOBUF"))

    def encode(self, record: Record, config: Config | None = None) -> bytes:
        message = self.message(record)
        return ProtobufSerializer(message, registry(), config)(message(**record), self.context)

    def decode(self, data: bytes, expected: Record) -> Record:
        deserializer = ProtobufDeserializer(self.message(expected), schema_registry_client=registry())
        return json_format.MessageToDict(deserializer(data, self.context))


def main() -> None:
    name, address, *wanted = sys.argv[1:]
    print(f"version\t{confluent_client.version()}", flush=True)
    kafka = confluent_client.Client(address)
    checks = [Checks.register, Checks.references, Checks.evolution, Checks.rejection, Checks.latest, Checks.lookup]
    features = {f"{kind.__name__.lower()}-{it.__name__}": (kind, it) for kind in [Avro, Protobuf, Json] for it in checks}
    if "password" in LOGIN:
        features["access"] = (Avro, Checks.access)
    last_pass = time.monotonic()
    for feature, (kind, check) in features.items():
        if not wanted or feature in wanted:
            has_time = time.monotonic() - last_pass < 240
            outcome = attempt(lambda: check(kind(name, kafka))) if has_time else "failed\tno time is left"
            if outcome == "ok":
                last_pass = time.monotonic()
            print(f"{feature}\t{outcome}", flush=True)
    # A check that timed out may still hold a client open.
    os._exit(0)


if __name__ == "__main__":
    main()
