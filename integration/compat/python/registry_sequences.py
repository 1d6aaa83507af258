"""Sends seeded sequences of requests to a schema registry, and prints them with its responses.

Usage: registry_sequences.py HOST:PORT FIRST_SEED END_SEED > FILE

Each line is one sequence, in a context of its own. The registry must not have these contexts yet.
The tests of `kelda-schema` replay such a file; see integration/README.md.
"""

import copy
import http.client
import json
import random
import sys
from typing import Any

Json = Any
LEVELS = ["NONE"] + [
    direction + reach
    for direction in ["BACKWARD", "FORWARD", "FULL"]
    for reach in ["", "_TRANSITIVE"]
]
NAMES = ["a", "b", "c", "d"]
# A GUID is a digest of the schema's text, so a recording does not need the text.
UNRECORDED = {"message", "messages", "schema", "ts"}


class Avro:
    name = "AVRO"
    reference = "shop.Money"

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng

    def shared(self) -> str:
        fields = [{"name": "cents", "type": "long"}]
        return json.dumps({"type": "record", "name": "shop.Money", "fields": fields})

    def member(self, name: str) -> Json:
        symbols = self.rng.sample("XYZ", self.rng.randint(1, 3))
        kind, default = self.rng.choice(
            [
                ("int", 0),
                ("long", 1),
                ({"type": "string"}, ""),
                (["null", "string"], None),
                ({"type": "array", "items": "int"}, []),
                ({"type": "enum", "name": name.upper(), "symbols": symbols}, symbols[0]),
                ({"type": "long", "x": 1, "logicalType": "timestamp-millis"}, 0),
            ]
        )
        return {"type": kind} | ({"default": default} if self.rng.random() < 0.7 else {})

    def text(self, members: dict[str, Json], refers: bool, style: int) -> str:
        fields = [{"name": name} | member for name, member in members.items()]
        fields += [{"name": "price", "type": ["null", self.reference], "default": None}] * refers
        record = {"type": "record", "name": "Order", "namespace": "shop", "fields": fields}
        return json.dumps(record | ({"doc": "d"} if style == 1 else {}), sort_keys=style == 2)


class Protobuf:
    name = "PROTOBUF"
    reference = "money.proto"

    def __init__(self, rng: random.Random) -> None:
        self.rng, self.syntax = rng, rng.choice([2, 3, 3])

    def shared(self) -> str:
        return 'syntax = "proto3"; package shop; message Money { int64 cents = 1; }'

    def member(self, name: str) -> Json:
        scalars = ["int32", "int64", "sint32", "fixed32", "bool", "string", "bytes", "double"]
        kind = self.rng.choice([*scalars, "Line", ".shop.Order.Line", "State", "map<string, Line>"])
        plain = "" if self.syntax == 3 else "required"
        label = self.rng.choice([plain, plain, "optional", "optional", "repeated", "oneof"])
        option = self.rng.choice(["", "", "", " [deprecated = true]", f' [json_name = "j{name}"]'])
        declaration = f"{kind} {name} = {NAMES.index(name) + 1}{option};"
        return ["" if kind.startswith("map") else label, declaration]

    def text(self, members: dict[str, Json], refers: bool, style: int) -> str:
        fields = [" ".join(it) for it in members.values() if it[0] != "oneof"]
        choices = " ".join(it[1] for it in members.values() if it[0] == "oneof")
        fields += [f"oneof choice {{ {choices} }}"] * bool(choices)
        fields += ["optional Money price = 9;"] * refers
        nested = ["enum State { NEW = 0; DONE = 1; }", "message Line { optional string sku = 1; }"]
        body = " ".join(nested + fields if style == 2 else ["reserved 20;", *fields, *nested])
        head = f'syntax = "proto{self.syntax}"; // A comment.\npackage shop;'
        head += ' import "money.proto";' * refers
        head += ' option java_package = "x"; option go_package = "y";' * (style == 1)
        return f"{head} message Order {{ {body} }}" + " message Note {}" * (style == 3)


class JsonSchema:
    name = "JSON"
    reference = "money.json"

    def __init__(self, rng: random.Random) -> None:
        self.rng, self.is_closed = rng, rng.random() < 0.6
        self.draft = rng.choice([{}, {}, {"$schema": "https://json-schema.org/draft/2020-12/schema"}])

    def shared(self) -> str:
        return json.dumps({"type": "object", "properties": {"cents": {"type": "integer"}}})

    def value(self, depth: int) -> Json:
        rng, size = self.rng, self.rng.randint(1, 3)
        if depth > 0 and rng.random() < 0.4:
            inner = [self.value(depth - 1) for _ in range(size)]
            return rng.choice(
                [
                    {"oneOf": inner},
                    {"anyOf": inner},
                    {"type": "array", "items": inner[0]},
                    {"type": "object", "properties": {"x": inner[0]}},
                    {"type": "object", "additionalProperties": inner[0]},
                ]
            )
        return rng.choice(
            [
                {},
                {"type": "string"},
                {"type": "string", "maxLength": size},
                {"type": "string", "enum": NAMES[:size]},
                {"type": ["string", "null"]},
                {"type": "integer"},
                {"type": "number", "minimum": size},
                {"type": "null"},
                {"const": size},
            ]
        )

    def member(self, _name: str) -> Json:
        default = {"default": "a"} if self.rng.random() < 0.3 else {}
        return [self.value(1) | default, self.rng.random() < 0.25]

    def text(self, members: dict[str, Json], refers: bool, style: int) -> str:
        properties = {name: member[0] for name, member in members.items()}
        properties |= {"price": {"$ref": self.reference}} if refers else {}
        required = [name for name, member in members.items() if member[1]]
        schema = self.draft | {"type": "object", "properties": properties, "required": required}
        schema |= {"additionalProperties": False} if self.is_closed != (style == 3) else {}
        return json.dumps(schema | ({"title": "t"} if style == 1 else {}), sort_keys=style == 2)


def recorded(value: Json, dropped: set[str]) -> Json:
    if isinstance(value, list):
        return [recorded(it, dropped) for it in value]
    if isinstance(value, dict):
        return {name: it for name, it in value.items() if name not in dropped}
    return value


class Sequence:
    def __init__(self, connection: http.client.HTTPConnection, seed: int) -> None:
        self.connection, self.rng, self.context = connection, random.Random(seed), f":.s{seed}:"
        formats: list[Any] = [Avro, Protobuf, JsonSchema]
        self.format = formats[seed % 3](self.rng)
        self.members = {name: self.format.member(name) for name in NAMES[:2]}
        self.bodies: list[Json] = []
        self.guids: list[str] = []
        self.steps: list[Json] = []
        self.imported, self.printed = 100, ""

    def send(self, method: str, path: str, body: Json = None, unstable: str = "") -> Json:
        text = None if body is None else json.dumps(body)
        self.connection.request(method, path, text, {"Content-Type": "application/json"})
        response = self.connection.getresponse()
        value = json.load(response)
        kept = recorded(value, UNRECORDED | set(unstable.split()))
        self.steps.append([method, path, body, response.status, kept])
        return value

    def body(self) -> Json:
        """An earlier schema, or the last one with a change."""
        rng = self.rng
        if self.bodies and rng.random() < 0.4:
            return copy.deepcopy(rng.choice(self.bodies))
        name = rng.choice(NAMES)
        if name in self.members and rng.random() < 0.3:
            del self.members[name]
        elif rng.random() < 0.85:
            self.members[name] = self.format.member(name)
        refers, style = rng.random() < 0.15, rng.choice([0] * 7 + [1, 2, 3])
        text = self.format.text(self.members, refers, style)
        body = {"schemaType": self.format.name, "schema": text[: -1 if rng.random() < 0.02 else None]}
        if refers:
            reference = {"name": self.format.reference, "subject": "money"}
            body["references"] = [reference | {"version": rng.choice([1, "1", -1])}]
        if rng.random() < 0.12:
            properties = rng.choice([{"major": "1"}, {"major": "2"}, {"confluent:reserved": "d"}])
            body["metadata"] = {"properties": properties}
        self.bodies.append(body)
        return copy.deepcopy(body)

    def flags(self, **chances: float) -> str:
        return "?" + "&".join(f"{it}=true" for it in chances if self.rng.random() < chances[it])

    def register(self, subject: str) -> None:
        rng, body = self.rng, self.body()
        if rng.random() < 0.08:
            body["version"] = rng.choice([-1, -1, 50])
        path = f"/subjects/{subject}/versions{self.flags(normalize=0.15)}"
        guid = self.send("POST", path, body, "deleted").get("guid")
        self.guids += [guid] * bool(guid)

    def configure(self, subject: str) -> None:
        rng = self.rng
        if rng.random() < 0.25:
            self.send(rng.choice(["GET", "DELETE"]), f"/config/{subject}")
            return
        more = rng.choice(
            [
                {},
                {},
                {"normalize": rng.choice([True, False, None])},
                {"compatibilityPolicy": rng.choice(["LENIENT", "STRICT"])},
                {"compatibilityGroup": rng.choice(["major", None])},
                {"validateFields": True},
            ]
        )
        level = rng.choice([*LEVELS, "SIDEWAYS"])
        self.send("PUT", f"/config/{subject}", {"compatibility": level} | more)

    def change_mode(self, subject: str) -> None:
        mode = self.rng.choice(["READONLY", "READWRITE", "IMPORT", None])
        if mode is None:
            self.send(self.rng.choice(["GET", "DELETE"]), f"/mode/{subject}")
            return
        self.send("PUT", f"/mode/{subject}?force=true", {"mode": mode})
        if mode == "IMPORT":
            self.imported += 10
            text = self.printed.replace("cents", f"cents{self.imported}")
            body = {"schemaType": self.format.name, "schema": text, "id": self.imported}
            self.send("POST", f"/subjects/{subject}/versions", body, "deleted")
            self.send("DELETE", f"/mode/{subject}")

    def read(self, subject: str, version: int) -> None:
        rng, deleted = self.rng, self.flags(deleted=0.4)
        by_id = f"/schemas/ids/{rng.randint(1, 5)}"
        paths = [
            f"/subjects/{subject}/versions{self.flags(deleted=0.4, deletedAsNegative=0.2)}&limit=0",
            f"/subjects/{subject}/versions/{version}{deleted}",
            f"/subjects/{subject}/versions/latest",
            f"/subjects/{self.context}money/versions/1/referencedby{deleted}",
            f"/subjects{self.flags(deleted=0.3, deletedOnly=0.3)}&subjectPrefix={self.context}",
            f"/schemas{deleted}&subjectPrefix={self.context}",
            f"{by_id}/subjects{deleted}&subject={self.context}",
        ]
        if rng.random() < 0.8:
            self.send("GET", rng.choice(paths))
        elif self.guids:
            path = rng.choice([f"{by_id}?subject={self.context}", f"/schemas/guids/{self.guids[-1]}"])
            # Any of the versions that have the schema may stand for it, in any context.
            if "guids" not in path or not any(it[0] == "DELETE" for it in self.steps):
                self.send("GET", path, None, "subject version deleted")

    def run(self) -> list[Json]:
        rng = self.rng
        shared = {"schemaType": self.format.name, "schema": self.format.shared()}
        path = f"/subjects/{self.context}money/versions"
        self.printed = self.send("POST", path, shared, "deleted")["schema"]
        for _ in range(20):
            subject = self.context + rng.choice(["orders"] * 3 + ["copies"])
            version, kind = rng.randint(1, 3), rng.random()
            if kind < 0.4:
                self.register(subject)
            elif kind < 0.47:
                self.send("POST", f"/subjects/{subject}{self.flags(normalize=0.2)}", self.body())
            elif kind < 0.6:
                against = rng.choice(["", "/latest", f"/{version}"]) + self.flags(verbose=0.3)
                self.send("POST", f"/compatibility/subjects/{subject}/versions{against}", self.body())
            elif kind < 0.7:
                subject = rng.choice([subject] * 5 + [f"{self.context}money"])
                target = rng.choice(["", f"/versions/{version}"]) + self.flags(permanent=0.4)
                self.send("DELETE", f"/subjects/{subject}{target}")
            elif kind < 0.8:
                self.configure(subject)
            elif kind < 0.84:
                self.change_mode(subject)
            else:
                self.read(subject, version)
        return self.steps


def main() -> None:
    address, first, end = sys.argv[1:]
    connection = http.client.HTTPConnection(address, timeout=60)
    for seed in range(int(first), int(end)):
        print(json.dumps(Sequence(connection, seed).run(), separators=(",", ":")))


if __name__ == "__main__":
    main()
